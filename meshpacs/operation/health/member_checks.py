"""`MemberChecks`: asks a member for its condition, and its neighbours if it does not answer."""

from math import inf

import trio

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import HANDSHAKE_TIMEOUT_S
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.messages import AskCondition, Condition, OwnCondition, Ping
from meshpacs.mesh.transport.calls import Connector
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import AT_ONCE, NoAnswer, ask_members, request
from meshpacs.operation.health.member_conditions import MemberConditions
from meshpacs.operation.health.member_hints import MemberHints
from meshpacs.operation.health.member_records import MemberRecord, MemberRecords
from meshpacs.operation.health.verdicts import ABSENT

ANSWER_S = HANDSHAKE_TIMEOUT_S + 2.0
"""Seconds for a check."""

WITNESS_S = 2.0
"""Seconds for the ping of a witness."""


class MemberChecks(Component):
    """Sends and answers `AskCondition`."""

    _context: NodeContext
    _connector: Connector
    _records: MemberRecords
    _conditions: MemberConditions
    _hints: MemberHints
    _worker: Worker

    def __post_init__(self) -> None:
        self._dials = trio.CapacityLimiter(AT_ONCE)
        self._context.requests.serve_opened(AskCondition, self._answer)

    def start(self, node: NodeId) -> trio.Event:
        """Check a member, unless a check is running. The event is set at its end."""
        record = self._records.of(node)
        if record.checking is None:
            record.checking = trio.Event()
            self._worker.start_soon(self._check, node, record, record.checking)
        return record.checking

    async def _check(self, node: NodeId, record: MemberRecord, done: trio.Event) -> None:
        try:
            is_silent = await self._ask(node, AskCondition()) is NoAnswer.SILENT
            is_heard = False
            if is_silent and (record.is_disputed or record.is_witnessed or not record.was_dialled):
                is_heard = await self._ask_witnesses(node, record)
            if is_heard:  # once more, now also through the witness
                record.is_witnessed = True
                is_silent = await self._ask(node, AskCondition()) is NoAnswer.SILENT
            record.is_unconnected = is_silent and is_heard
            is_called_through = not is_silent and node in self._connector.through
            record.is_witnessed = record.is_unconnected or is_called_through
            if not is_silent and record.fault is None and record.told is Condition.FINE:
                self._hints.contradict_fault(node, record)
        finally:
            record.checking = None
            record.checked_s = trio.current_time()
            record.is_disputed &= record.due_s < inf  # a hint has come during this check
            done.set()
            self._worker.wake()

    async def _ask_witnesses(self, node: NodeId, record: MemberRecord) -> bool:
        """Let up to two neighbours of a member ping it, as in SWIM; return whether one hears it."""
        for witness in self._records.witnesses(node, record)[:2]:
            answer = await self._ask(witness, AskCondition(node))
            if isinstance(answer, OwnCondition) and answer.hears:
                record.witness = witness
                return True
        return False

    async def _ask(self, node: NodeId, query: AskCondition) -> OwnCondition | NoAnswer | None:
        """Ask one member."""
        context = self._context
        record = self._records.of(node)

        async def work(link: Link) -> OwnCondition:
            record.was_dialled = True
            answer = await request(link, query, OwnCondition)
            self._records.note_fault(node, answer.condition, answer.age_ms)
            record.offset_us = answer.wall_us - context.clock.wall()
            record.neighbours = answer.neighbours[: len(self._records.by_node)]
            for other in record.neighbours if query.ping is None else ():
                known = self._records.by_node.get(other)
                if known and known.condition in ABSENT:  # now it has a witness
                    self._records.check_soon(other)
            return answer

        async with self._dials:
            began_s = trio.current_time()
            answers = await ask_members(
                context.connections, [node], work, ANSWER_S, "check_unheard"
            )
        if trio.current_time() >= began_s + ANSWER_S:  # a cancelled dial leaves no error
            context.connections.meters.of(node).unreached(began_s)
        return answers[node]

    async def _answer(self, link: Link) -> None:
        context = self._context
        query = await link.receive()
        hears = False
        assert isinstance(query, AskCondition)
        if query.ping is not None and (control := context.connections.control(query.ping)):
            asked_s = trio.current_time()
            control.post(Ping(0))
            await trio.sleep(WITNESS_S)
            hears = control.meter.last_heard_s >= asked_s and not control.closing
        await self._conditions.observe()
        own, since_us = self._conditions.own
        neighbours = context.connections.neighbours()
        with trio.move_on_after(ANSWER_S):
            await link.send(
                OwnCondition(
                    own, self._records.age_ms(since_us), context.clock.wall(), neighbours, hears
                )
            )
