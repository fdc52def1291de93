"""`StudyRules`: the decisions of other features that replication follows."""

from collections.abc import Awaitable, Callable, Collection

from meshpacs.archive.archive import Archive
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.structs import Frozen
from meshpacs.node.ownership.ownership import Ownership


class StudyRules(Frozen, kw_only=True):
    """Functions for worker threads. Studies are named by their UID."""

    ownership: Ownership
    is_held: Callable[[str], bool]
    """Whether a study has a legal hold."""
    is_erased: Callable[[str], bool]
    """Whether instances of a study were erased at all members. They may have been stored again."""
    restricted: Callable[[], Collection[str]]
    """The studies that no other clinic may have."""
    still_lost: Callable[[Collection[str]], tuple[str, ...]]
    """The given lost studies that are neither back in the archive nor erased."""
    sign: Callable[[str], object]
    """Signs this node's manifest of a study, which proves what it has received."""
    verified_by: Callable[[NodeId, str, Collection[Digest]], Awaitable[Collection[Digest]]]
    """Async: has a member verify contents, and returns the intact ones; None if it cannot."""

    def must_stay(self, study_uid: str) -> bool:
        """Whether a study has a legal hold, or this clinic must look after it."""
        return self.is_held(study_uid) or self.ownership.looks_after(study_uid)

    def is_given_up(self, study_uid: str, archive: Archive) -> bool:
        """Whether an erasure has left this clinic nothing of a study to look after.

        Without manifests, as on a new disk, the erasure may have been about other instances.
        """
        return (
            self.is_erased(study_uid)
            and bool(archive.absent_studies([study_uid]) and archive.manifests.of(study_uid))
            and not self.ownership.looks_after(study_uid)
        )
