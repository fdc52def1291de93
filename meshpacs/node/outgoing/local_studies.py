"""`LocalStudies`: what this archive has of a study, and whether another member's state adds to it.

A state is only a digest and a count. It is known to add nothing if this archive has or had the same
state, or if a holder has listed its instances before. Otherwise its holder must be dialled.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from meshpacs.common import limits
from meshpacs.common.cache import Cache, unchanging
from meshpacs.common.disk import DiskFull
from meshpacs.common.ids import Digest, Micros
from meshpacs.common.instances import InstanceEntry, StudyState, study_root
from meshpacs.common.structs import Component, Frozen
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.fetching.study_listing import list_study
from meshpacs.node.core.context import NodeContext

CACHED_S = 300.0
"""Seconds for which a study's entries stay in memory if the index does not change."""

MAX_COMPARED = 8_192
"""Compared pairs of states that are remembered, plus the series in which they differ."""

COMPARED_S = 86_400.0


class LocalStudy(Frozen, kw_only=True):
    """One study in this archive, at one moment."""

    root: Digest
    """The `study_root` of `stored`."""
    stored: tuple[InstanceEntry, ...]
    """The visible instances, in the order of their arrival."""
    present: tuple[InstanceEntry, ...]
    """The instances that a retrieval can send from here, in the versions that manifests list."""
    lacking: tuple[InstanceEntry, ...]
    """The instances that the manifests list, and that are not here."""
    has_unlisted: bool
    """Whether a manifest is missing, so that more instances may be lacking."""
    fetched_us: Mapping[str, Micros]
    """When each series last got an instance from another member."""

    def has_all(self, selection: Selection) -> bool:
        """Whether the selection is here, with every instance that this node knows of."""
        present = selection.of(self.present)
        if selection.instances:
            return len(present) == len(selection.instances)
        has_each_series = selection.series <= {entry.series_uid for entry in present}
        return bool(present) and has_each_series and not selection.of(self.lacking)


class LocalStudies(Component):
    _context: NodeContext
    _services: FetchServices
    _wait_unblocked: Callable[[str], Awaitable[None]]
    """Waits while instances of a study are being hidden or deleted."""

    def __post_init__(self) -> None:
        self._studies = Cache[LocalStudy](limits.MAX_VIEWED_ENTRIES, CACHED_S, self.stamp)
        self._added_series = Cache[frozenset[str]](MAX_COMPARED, COMPARED_S, unchanging)
        """By the roots here and at a holder, the series of which the holder has other instances."""

    def stamp(self) -> object:
        """Changes with the index, and with each decision about a patient or a study."""
        return self._context.archive.transactions, self._context.revision.now()

    async def get(self, study_uid: str) -> LocalStudy:
        """The study as it is now; without instances if it is not here."""
        await self._wait_unblocked(study_uid)
        stamp = self.stamp()
        begun, ended = self._context.archive.transactions
        if (study := self._studies.get(study_uid)) is None:
            study = await self._context.executor.read(self._read, study_uid)
            if begun == ended:  # an open transaction commits before the stamp changes
                weight = 1 + len(study.stored) + len(study.lacking)
                self._studies.add(study_uid, study, weight, stamp)
        return study

    def _read(self, study_uid: str) -> LocalStudy:
        store = self._services.manifest_store
        try:
            manifests = store.kept(study_uid)
        except DiskFull:
            manifests = store.kept(study_uid, update_own=False)
        listing = list_study(self._services, Selection(study_uid), manifests)
        present = list[InstanceEntry]()
        lacking = list[InstanceEntry]()
        for entry in listing.entries:
            is_lacking = listing.missing and (entry.sop_uid, entry.content) in listing.missing
            (lacking if is_lacking else present).append(entry)
        arrivals = self._context.archive.arrivals(study_uid)
        position = {arrival.sop_uid: at for at, arrival in enumerate(arrivals)}
        return LocalStudy(
            root=study_root(listing.stored),
            stored=tuple(sorted(listing.stored, key=lambda entry: position.get(entry.sop_uid, 0))),
            present=tuple(present),
            lacking=tuple(lacking),
            has_unlisted=listing.has_unlisted,
            fetched_us={
                arrival.series_uid: arrival.arrived_us for arrival in arrivals if not arrival.is_own
            },
        )

    def may_add(self, state: StudyState, local: LocalStudy, selection: Selection) -> bool:
        """Whether a holder with this state may have selected instances that are not here."""
        if state.root == local.root:
            return False
        key = local.root, state.root
        added = self._added_series.get(key)
        if added is not None:
            return bool(added & selection.series if selection.series else added)
        # A copy that lags behind has the instances that arrived here first.
        if (
            state.count < len(local.stored)
            and study_root(local.stored[: state.count]) == state.root
        ):
            self._added_series.add(key, frozenset(), 1)
            return False
        return True

    def compare(self, local: LocalStudy, holdings: Iterable[Sequence[InstanceEntry]]) -> None:
        """Remember for `may_add` how these holders' instances differ. For worker threads."""
        for held in holdings:
            added = frozenset(entry.series_uid for entry in set(held).difference(local.stored))
            self._added_series.add((local.root, study_root(held)), added, 1 + len(added))
