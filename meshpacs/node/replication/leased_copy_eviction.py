"""`LeasedCopyEviction`: evicts leased copies when space is short (PROTOCOL 10.5).

A copy is deleted only after its lease has expired and the study's coordinator has agreed.
"""

from meshpacs.archive.disk_monitor import LOW_DISK_BYTES
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import GIB
from meshpacs.common.logger import log
from meshpacs.common.structs import Component
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.protocol.messages import Space
from meshpacs.mesh.replication.exchange import ask_release
from meshpacs.node.core.context import NodeContext
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.replication.link_pool import Requests
from meshpacs.node.replication.moves import Moves
from meshpacs.node.replication.study_rules import StudyRules


class LeasedCopyEviction(Component):
    _context: NodeContext
    _store: CopyStore
    _fetcher: FetchManager
    """Blocked for each study while it is deleted."""
    _rules: StudyRules
    _moves: Moves

    async def check(self) -> None:
        """Stop renewing the leases of copies that exceed the space or are not allowed here.

        At a node that is always on, the copies within its age limit go last.
        """
        archive = self._context.archive
        config = self._context.config.config
        free = await self._context.executor.read(archive.disk.free_bytes)
        missing = archive.disk.keep_free_bytes + LOW_DISK_BYTES - free
        held = await self._store.call(self._store.accepted.held_bytes)
        excess = max(held - config.copies_space_gib * GIB, missing)
        limit_day = self._moves.limit_day(Space(max(0, held - excess), held))

        def is_young_or_kept(uid: str) -> bool:
            day = archive.study_days([uid])[uid]
            return bool(day and limit_day and day > limit_day) or self._rules.must_stay(uid)

        def check() -> None:
            self._store.table.forget_lost(self._context.clock.wall_s())
            excluded = self._store.table.excluded()
            self._store.table.stop_renewing(
                uid for uid in excluded if not self._rules.must_stay(uid)
            )
            if limit_day is not None:
                self._store.table.make_space(excess, is_young_or_kept)
            self._store.table.make_space(excess, self._rules.must_stay)

        await self._store.call(check)

    async def ask_release(self, peer: NodeId, requests: Requests) -> None:
        """Ask a coordinator to release the copies whose leases have expired, and delete them.

        Invariant: a copy is deleted only while nobody counts on it. The lease is therefore checked
        again after the answer, since an offer may have renewed it. One transaction forgets the copy
        and records its removal before the data is deleted, so `remove_released` can resume.

        Raises:
            MeshError: the link is lost, or the disk is failing.
        """
        now_s = self._context.clock.wall_s()
        ended = await self._store.do(lambda _: self._store.table.releasable(now_s).get(peer, ()))
        uids = await self._context.executor.read(
            lambda: [uid for uid in ended if not self._rules.must_stay(uid)]
        )
        if not uids:
            return
        released: list[str] = []
        await requests.exchange(
            self._store, lambda table: ask_release(table, uids, released, now_s)
        )

        def remove() -> None:
            for uid in released:
                if self._store.table.is_releasable(uid, now_s):
                    self._store.table.forget_own(uid)
                    self._store.begin_removal(uid)

        await self._store.call(remove)
        await self.remove_released()

    async def remove_released(self) -> None:
        """Delete the data of released copies, even after a crash. Fetched studies stay."""
        for uid, fetched in await self._store.call(self._store.removals):
            if not fetched:
                try:
                    with self._fetcher.block_fetches(uid):
                        await self._remove(uid)
                except LocalFault as fault:  # the study is being fetched, or has changed
                    log.info("copy_not_removed", study=uid, cause=fault.what)
                    continue
            await self._store.call(self._store.end_removal, uid)

    async def _remove(self, study_uid: str) -> None:
        archive = self._context.archive

        def work() -> int:
            entries = archive.study_entries(study_uid)
            if not entries or self._rules.must_stay(study_uid):
                return 0
            archive.remove_study(study_uid, entries)
            return len(entries)

        removed = await self._context.executor.write(work)
        log.info("copy_removed", study=study_uid, instances=removed)
