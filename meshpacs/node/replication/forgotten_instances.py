"""`ForgottenInstances`: notices a holder's instances that a restored owner no longer lists.

An owner fetches a copy that is larger than its own. But if its study has changed both before and
after the loss, the holder's copy only looks outdated, and two manifests compete. So the owner reads
the manifests of each holder whose lease is for another state, and signs one that joins both.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import study_root
from meshpacs.common.structs import Component
from meshpacs.common.workers import RETRY, UNTIL_WOKEN, Worker
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.holder_manifests import MANIFESTS_S, ask_manifests
from meshpacs.node.replication.archive_watcher import ArchiveWatcher
from meshpacs.node.replication.copy_store import CopyStore

OnRelisted = Callable[[Sequence[str]], Awaitable[None]]
"""Gets the UIDs of studies that have turned out to be incomplete here, so that they are fetched."""


async def relist_forgotten(
    context: NodeContext,
    store: ManifestStore,
    study_uid: str,
    holder: NodeId,
    on_relisted: OnRelisted,
    within_s: float = MANIFESTS_S,
) -> bool:
    """Add to this node's manifest the instances that only a holder's version of it lists.

    Returns whether the holder has answered.
    """
    await context.executor.read(store.signed, study_uid)  # with the newest instances
    before = await context.executor.read(context.archive.manifests.of, study_uid)
    answers = await ask_manifests(context, store, study_uid, [holder], within_s=within_s)
    after = await context.executor.read(context.archive.manifests.of, study_uid)
    if before.get(context.node) != after.get(context.node):
        await on_relisted([study_uid])
    return holder in answers


class ForgottenInstances(Component):
    _context: NodeContext
    _store: CopyStore
    _manifests: ManifestStore
    _watcher: ArchiveWatcher

    def __post_init__(self) -> None:
        self._differing: dict[NodeId, dict[str, Digest]] = {}
        """By holder, the UIDs and roots of the leases that are to be compared."""
        self.worker = Worker(
            "forgotten_instances", self._ask_holders, UNTIL_WOKEN, prepare=self._resume
        )

    async def _resume(self) -> None:
        """Note the leases that were reported before the node's start. No holder repeats them."""
        await self._watcher.wait_compared()
        for holder, uid, root in await self._store.call(self._store.differing_copies):
            self._differing.setdefault(holder, {}).setdefault(uid, root)

    async def note_leases(self, holder: NodeId, studies: Iterable[LeasedStudy]) -> None:
        """Note the leases on this node's studies that may be for another state than its own."""

        def may_differ(study: LeasedStudy) -> bool:
            if (own := self._store.own_copy(study.study_uid)) is None:  # as just after a restore
                return study.origin == self._context.node
            return own.origin == self._context.node and own.root != study.root

        if found := await self._store.do(lambda _: list(filter(may_differ, studies))):
            self._differing.setdefault(holder, {}).update(
                (lease.study_uid, lease.root) for lease in found
            )
            self.worker.wake()

    async def _ask_holders(self) -> object:
        for holder, leases in list(self._differing.items()):
            for uid, root in list(leases.items()):
                differs = await self._context.executor.read(self._has_other_state, uid, root)
                if differs and not await self._ask(holder, uid):
                    leases[uid] = leases.pop(uid)  # the other studies come first next time
                    break
                del leases[uid]
            if not leases or holder not in self._context.roster.members():
                del self._differing[holder]
        return RETRY if self._differing else None

    def _has_other_state(self, study_uid: str, root: Digest) -> bool:
        """Whether a study is here, and has another root. An absent one is fetched anyway."""
        entries = self._context.archive.study_entries(study_uid)
        return bool(entries) and study_root(entries) != root

    async def _ask(self, holder: NodeId, study_uid: str) -> bool:
        compare = self._watcher.compare
        return await relist_forgotten(self._context, self._manifests, study_uid, holder, compare)
