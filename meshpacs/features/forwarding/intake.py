"""`Intake`: records the instances that AEs and STOW-RS clients store here.

The index cannot tell them from imports, and may be built anew. So a receipt is opened on the disk
before the first instance of a series is stored, and closed with the new instances when the sender
pauses. That costs a C-STORE one write for each series, with any number of rules. After a kill, an
open receipt stands for all instances that its series has gained.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from threading import Lock

import trio

from meshpacs.archive.index.instance_header import Header
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.structs import Component, Mutable, replace
from meshpacs.features.forwarding.rules import Rule
from meshpacs.features.forwarding.store import ForwardingStore, Receipt, Source
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import MovedInstances

PAUSE_US = SECOND
"""The pause of all senders after which receipts are closed, so that rules do not slow a burst."""

OPEN_US = 10 * SECOND
"""The pause of its own sender after which a receipt is closed in any case."""


class _OpenReceipt(Mutable):
    number: int
    source: Source
    earlier: frozenset[str]
    last_us: Micros
    offered: set[str] | None
    """The instances that the sender has sent; None if that was before the node's start."""
    storing: int = 0
    """The number of instances that are being stored now."""


class Intake(Component):
    _context: NodeContext
    _store: ForwardingStore
    _rules: Callable[[], Sequence[Rule]]
    _is_erased: Callable[[str], bool]
    _on_receipts: Callable[[], None]

    def __post_init__(self) -> None:
        self._lock = Lock()
        """Guards `_open` and its receipts, which the threads of C-STORE change."""
        self._open: dict[Source, _OpenReceipt] = {}
        self._ended: list[_OpenReceipt] = []
        """The receipts that take no more instances, until they are closed on the disk."""
        self._interrupted: list[_OpenReceipt] = []
        self._opening = trio.Lock()
        self._closing = trio.Lock()

    async def load(self) -> None:
        rows = await self._store.open_receipts()
        self._interrupted = [_OpenReceipt(*row, offered=None) for row in rows]
        self._ended = list(self._interrupted)

    @contextmanager
    def receiving(self, sender: str, header: Header) -> Iterator[None]:
        """The context in which a worker thread stores an instance.

        Raises:
            MeshError: the receipt cannot be written, so the instance must be refused.
        """
        rules = self._rules()
        if not any(rule.takes_from(sender) for rule in rules):
            yield
            return
        source = Source(
            study_uid=header.study_uid,
            series_uid=header.series_uid,
            sender=sender,
            newest_rule=rules[-1].id,
        )
        while (receipt := self._join(source, header.sop_uid)) is None:
            trio.from_thread.run(self._open_receipt, source, self._own_instances(source))
        try:
            yield
        finally:
            with self._lock:
                receipt.storing -= 1
                receipt.last_us = self._context.clock.wall()

    def _join(self, source: Source, sop_uid: str) -> _OpenReceipt | None:
        with self._lock:
            if (receipt := self._open.get(source)) is not None:
                assert receipt.offered is not None, "this process has opened it"
                receipt.offered.add(sop_uid)
                receipt.storing += 1
            return receipt

    async def _open_receipt(self, source: Source, earlier: frozenset[str]) -> None:
        async with self._opening:
            if source not in self._open:
                now_us = self._context.clock.wall()
                number = await self._store.open_receipt(source, earlier, now_us)
                with self._lock:
                    self._open[source] = _OpenReceipt(number, source, earlier, now_us, set())

    def _own_instances(self, source: Source) -> frozenset[str]:
        return self._context.archive.received_in_series(source.study_uid, source.series_uid)

    def is_receiving(self, rule: Rule, study_uid: str) -> bool:
        """Whether a study has instances for this rule that are in no closed receipt yet."""
        with self._lock:
            sources = [*self._open, *(receipt.source for receipt in self._ended)]
        return any(source.study_uid == study_uid and source.counts_for(rule) for source in sources)

    async def close_receipts(self, study_uid: str = "") -> None:
        """Close the receipts whose senders have paused, and those of this study at once."""
        context = self._context
        async with self._closing:
            self._end_paused(study_uid)
            # The check of the archive may still find a file that a kill has left without its row.
            if context.archive.is_checked:
                self._ended += [
                    receipt for receipt in self._interrupted if receipt not in self._ended
                ]
                self._interrupted = []
            if not (ended := self._ended):
                return
            receipts = await context.executor.read(lambda: list(map(self._receipt, ended)))
            await self._store.add_receipts(
                receipts,
                self._rules(),
                closed=[receipt.number for receipt in ended if receipt not in self._interrupted],
                erased=set(
                    filter(
                        self._is_erased,
                        (receipt.source.study_uid for receipt in ended if receipt.offered),
                    )
                ),
            )
            for open_receipt, receipt in zip(ended, receipts, strict=True):
                open_receipt.earlier |= receipt.sop_uids
            self._ended = []
            self._on_receipts()

    def _end_paused(self, study_uid: str) -> None:
        with self._lock:
            now_us = self._context.clock.wall()
            pauses = {
                source: abs(now_us - receipt.last_us) for source, receipt in self._open.items()
            }
            is_quiet = all(pause_us >= PAUSE_US for pause_us in pauses.values())
            for source, pause_us in pauses.items():
                is_over = is_quiet or pause_us >= OPEN_US or source.study_uid == study_uid
                if is_over and not self._open[source].storing:
                    self._ended.append(self._open.pop(source))

    def _receipt(self, ended: _OpenReceipt) -> Receipt:
        own = self._own_instances(ended.source)
        uid = ended.source.study_uid
        if ended.offered is not None:
            if self._is_erased(uid):  # they are hidden already, but the erasure may be stopped
                own |= ended.offered - self._context.archive.studies_of(ended.offered).keys()
            own &= ended.offered
        return Receipt(ended.source, own - ended.earlier, ended.last_us)

    async def note_moved(self, moved: MovedInstances) -> None:
        """Let received instances count in the study to which staff have moved them."""
        if not self._rules():
            return
        await self.close_receipts(moved.source)
        context = self._context
        receipts = []
        for old in await self._store.receipts(moved.source):
            uids = frozenset(moved.new_uids[uid] for uid in old.sop_uids if uid in moved.new_uids)
            if new := await context.executor.read(context.archive.entries_of, moved.target, uids):
                source = replace(old.source, study_uid=moved.target, series_uid=new[0].series_uid)
                receipts.append(Receipt(source, uids, context.clock.wall()))
        await self._store.add_receipts(receipts, self._rules())
        self._on_receipts()
