"""Progress and result of a fetch. Field names are keys of the admin API's JSON."""

from collections.abc import Mapping
from pathlib import Path

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.structs import Frozen, field


class FetchProgress(Frozen):
    instances: int
    instances_total: int
    bytes: int
    bytes_total: int
    by_member: Mapping[NodeId, int] = field(default_factory=dict)
    """Verified bytes from each holder."""
    waiting_for: Mapping[str, str] = field(default_factory=dict)
    """Why the fetch waits, by the name of each holder that it cannot reach now."""


class FetchDone(Frozen):
    study_uid: str
    instances: int
    """Visible instances of the study in this archive."""
    bytes: int
    """Bytes received from other members."""
    from_members: Mapping[NodeId, int]
    """The number of instances from each member.

    An instance counts for the member that sent its last chunk.
    """
    already_here: bool
    """Whether nothing had to be fetched."""
    partial: bool
    """Whether some instances could not be fetched, see `missing`."""
    missing: tuple[str, ...]
    """Up to 100 SOP Instance UIDs of instances that could not be fetched."""
    missing_total: int
    conflicts: int
    took_us: Micros
    exported_to: Path | None = None
    exported: int = 0
    """Files of the study in `exported_to`, including those that existed with the same content."""
    unheard: tuple[NodeId, ...] = ()
    """Members that did not answer completely and may have more of the study."""
    names: Mapping[NodeId, str] = field(default_factory=dict)
    absences: tuple[str, ...] = ()
    """Which studies are out of reach because of the `unheard` members, in sentences."""
    covered: tuple[NodeId, ...] = ()
    """The `unheard` members whose studies were all searched at others."""

    @property
    def may_have_more(self) -> list[NodeId]:
        return [node for node in self.unheard if node not in self.covered]


FetchEvent = FetchProgress | FetchDone


class NoHolderFound(Unavailable):
    """No member that answered has the requested study."""

    def __init__(self, what: str, mend: str, *, silent: int) -> None:
        """`silent` is the number of members that did not answer and may have it."""
        super().__init__(what, mend)
        self.silent = silent


class MayBeWithheld(NoHolderFound):
    """No member shows the requested study, but some owners do not let this clinic browse."""


class ManifestMissing(NoHolderFound):
    """A holder of the requested study has answered, but without a manifest of it."""


class StudyLost(NoHolderFound):
    """No member that answered has the requested study, and one says that it has lost it."""
