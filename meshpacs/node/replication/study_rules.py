"""`StudyRules`: the decisions of other features that replication follows."""

from collections.abc import Awaitable, Callable, Collection

from meshpacs.archive.archive import Archive
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.structs import Frozen


class StudyRules(Frozen, kw_only=True):
    """Functions for worker threads. Studies are named by their UID."""

    owns: Callable[[str], bool]
    """Whether this clinic owns instances of a study, wherever their bytes are, or has additions."""
    added_to: Callable[[str], NodeId | None]
    """The origin of a study to which this clinic has only received additions."""
    owners_left: Callable[[str], Collection[NodeId]]
    """The owners that have not erased their part of a study. It reads all manifests."""
    owner_of: Callable[[NodeId], NodeId]
    """The member that owns an origin's studies now. For any thread."""
    is_held: Callable[[str], bool]
    """Whether a study has a legal hold."""
    is_erased: Callable[[str], bool]
    """Whether instances of a study were erased at all members. They may have been stored again."""
    restricted: Callable[[], Collection[str]]
    """The studies that no other clinic may have."""
    is_incomplete: Callable[[str], bool]
    """Whether a study has new instances here while it lacks some of this clinic's older ones."""
    still_lost: Callable[[Collection[str]], tuple[str, ...]]
    """The given lost studies that are neither back in the archive nor erased."""
    sign: Callable[[str], object]
    """Signs this node's manifest of a study, which proves what it has received."""
    verified_by: Callable[[NodeId, str, Collection[Digest]], Awaitable[Collection[Digest] | None]]
    """Async: has a member verify contents, and returns the intact ones; None if it cannot."""

    def owners(self, study_uid: str, archive: Archive) -> list[NodeId]:
        """The present owners of a study, by the manifests that are here."""
        return sorted({self.owner_of(origin) for origin in archive.listed_origins(study_uid)})

    def must_stay(self, study_uid: str) -> bool:
        """Whether a study has a legal hold, or this clinic owns some of it."""
        return self.is_held(study_uid) or self.owns(study_uid)

    def is_given_up(self, study_uid: str, archive: Archive) -> bool:
        """Whether an erasure has left this clinic nothing of a study to look after.

        Without manifests, as on a new disk, the erasure may have been about other instances.
        """
        return (
            self.is_erased(study_uid)
            and bool(archive.absent_studies([study_uid]) and archive.manifests(study_uid))
            and not self.owns(study_uid)
        )
