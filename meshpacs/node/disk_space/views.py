"""Results of the deletion of old studies."""

from enum import StrEnum

from meshpacs.common.structs import Mutable, field


class KeptFor(StrEnum):
    """Why an old study is not deleted."""

    RETENTION = "retention"
    HOLD = "hold"
    COPIES = "copies"
    """Too few other clinics have a lease, are online, and can read their copy."""
    RESTRICTION = "restriction"
    """No other clinic may have it."""
    OWNERS = "owners"
    """Another clinic owns a part of it."""
    VERSIONS = "versions"
    """It has inactive versions of instances, which no lease covers."""
    WORK = "work"
    """It is being read, or needed for a draft, question, link, appointment, forwarding, result,
    storage commitment or collection."""


class OldStudiesView(Mutable, kw_only=True):
    """The old studies that were deleted to make room, or would be. Days are YYYY-MM-DD."""

    deleted: bool
    studies: int = 0
    bytes: int = 0
    waiting: int = 0
    """Further studies that first get another copy. The node then deletes them by itself."""
    waiting_bytes: int = 0
    oldest: str = ""
    """With `newest`, the range of the dates of `studies` and `waiting`."""
    newest: str = ""
    kept: dict[KeptFor, int] = field(default_factory=dict)
    """The number of studies that were passed over, by the first reason that was found."""
    unreachable: tuple[str, ...] = ()
    """If studies were kept for their copies: the allowed holders that cannot be reached."""
    was_enough_free: bool = False
    """Whether the space that was asked for was free before."""
    lacking_bytes: int = 0
    """How much less space than was asked for is free once the `waiting` ones are gone, too."""
    least: int
    """The copies that each study needs at other clinics."""
    backup_days: int
    """For so many days after its next run, a backup keeps the deleted studies."""
    in_backup_until: str
    """The first day on which a backup can drop them."""

    def note_day(self, day: str) -> None:
        """Widen the range of dates by that of a selected study."""
        self.oldest = min(self.oldest or day, day)
        self.newest = max(self.newest, day)
