"""`DeletionReports`: tells the holders that their coordinator has deleted its copy (PROTOCOL 10.4).

Until a holder knows that, its statement says that the owner has the study, which nobody can
confirm. A report is not repeated: a holder that misses it learns the same at its next renewal.
"""

import trio

from meshpacs.common.ids import NodeId, short
from meshpacs.common.limits import MAX_COPIES_PER_MESSAGE
from meshpacs.common.structs import Component
from meshpacs.common.workers import UNTIL_WOKEN, Worker, logged
from meshpacs.mesh.protocol.messages import AskSpace, Space
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.replication.link_pool import LinkPool

GATHER_S = 1.0
"""Seconds for which deletions are collected, so that a run of many needs few messages."""

REPORT_S = 10.0
"""Seconds to wait for a holder."""

_Holders = list[tuple[str, tuple[NodeId, ...]]]


class DeletionReports(Component):
    _store: CopyStore
    _links: LinkPool

    def __post_init__(self) -> None:
        self._deleted: list[str] = []
        self.worker = Worker("deletion_reports", self._report, UNTIL_WOKEN, delay_s=UNTIL_WOKEN)

    def add(self, study_uid: str) -> None:
        self._deleted.append(study_uid)
        self.worker.wake()

    async def _report(self) -> None:
        if not self._deleted:
            return
        await trio.sleep(GATHER_S)
        uids, self._deleted = self._deleted, []
        named = self._store.table.named_holders
        by_holder: dict[NodeId, _Holders] = {}
        absent = filter(self._store.is_absent, uids)  # a study may be back already
        studies = await self._store.do(lambda _: [(uid, named(uid)) for uid in absent])
        for uid, holders in studies:
            for holder in holders:
                by_holder.setdefault(holder, []).append((uid, holders))
        async with trio.open_nursery() as nursery:
            for holder, some in by_holder.items():
                nursery.start_soon(self._report_to, holder, some)

    async def _report_to(self, holder: NodeId, studies: _Holders) -> None:
        with trio.move_on_after(REPORT_S), logged("deletions_unreported", peer=short(holder)):
            async with self._links.requests(holder) as requests:
                for at in range(0, len(studies), MAX_COPIES_PER_MESSAGE):
                    some = tuple(studies[at : at + MAX_COPIES_PER_MESSAGE])
                    await requests.ask_for(Space, AskSpace(deleted=some))
