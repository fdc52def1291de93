"""`Visibility`: the studies that searches hide, and the Issuer of Patient ID that they show."""

from collections.abc import Callable, Collection, Mapping
from threading import Lock

from meshpacs.archive.context import Storage
from meshpacs.archive.index.search import Issuers
from meshpacs.common.any_of import AnyOf
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component


class Visibility(Component):
    """The facts about studies and owners that only a running node knows, and tells its archive."""

    _storage: Storage
    _issuer: str
    _issuers: Callable[[], Mapping[NodeId, str]]

    def __post_init__(self) -> None:
        self._successors: Callable[[], Mapping[NodeId, Collection[NodeId]]] = dict
        self.erased_origins: Callable[[str], Collection[NodeId]] = lambda _study_uid: ()
        """Returns the origins that have erased their part of a study."""
        self.misfiled: dict[str, set[NodeId]] = {}
        """The studies whose patient an owner has denied, and who still sees each."""
        self.locked: frozenset[str] = frozenset()
        """The studies with a correction that the node cannot read. Nobody sees them."""
        self.returned: Callable[[], frozenset[str]] = frozenset
        """The erased studies that have come back, and that nobody has accepted."""
        self._locking = Lock()

    def set_locked(self, study_uid: str, *, is_locked: bool) -> bool:
        """Add a study to `locked`, or remove it. Returns whether that is a change."""
        with self._locking:
            if is_changed := is_locked != (study_uid in self.locked):
                self.locked ^= {study_uid}
        return is_changed

    def set_successors(
        self, node: NodeId, successors: Callable[[], Mapping[NodeId, Collection[NodeId]]]
    ) -> None:
        """Tell the archive who has taken over whose studies; see `Issuers`.

        Studies then keep their Issuer of Patient ID after a handover. `successors` is called in
        worker threads.
        """
        self._storage.node = node
        self._successors = successors

    def predecessors(self) -> list[NodeId]:
        """The nodes that have handed their studies over to this one."""
        return self.issuers().predecessors

    def issuers(self) -> Issuers:
        """The present state of all this, for one search."""
        node = self._storage.node
        return Issuers(
            self._issuer, self._issuers(), node, self._successors(), self.erased_origins,
            AnyOf(self.misfiled, self.locked, self.returned()),
        )  # fmt: skip
