"""`MemberHints`: tells neighbours when a member's condition changes, and takes in their hints.

A neighbour with a different view checks that member itself, and tells its own neighbours if its
view changes, too. Unlike in SWIM, a hint is never trusted, so hints need no signatures and no
order.
"""

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_MONITORED_MEMBERS
from meshpacs.common.structs import Component
from meshpacs.mesh.protocol.messages import Condition, Hint, Hints
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.context import NodeContext
from meshpacs.operation.health.member_conditions import MemberConditions
from meshpacs.operation.health.member_records import FAULT_OF_DISK, MemberRecord, MemberRecords
from meshpacs.operation.health.verdicts import ABSENT


class MemberHints(Component):
    """Sends and receives `Hints`."""

    _context: NodeContext
    _records: MemberRecords
    _conditions: MemberConditions

    def __post_init__(self) -> None:
        self.links: dict[NodeId, tuple[Link, Condition]] = {}
        """Each control link, with the condition of this node that was last announced on it."""

    def send(self) -> None:
        """Tell each neighbour the changes that it does not know, and this node's own condition."""
        context = self._context
        (own, since_us) = self._conditions.own
        before = self.links
        links = filter(None, map(context.connections.control, context.connections.neighbours()))
        self.links = {link.peer: (link, own) for link in links}
        changes = []
        for node, record in self._records.by_node.items():
            if record.condition is not None and record.condition is not record.told:
                record.told = record.condition
                if self._records.is_small_mesh:
                    changes.append((self._hint(node), record.hinted))
                record.hinted = {}
        for peer, (link, _) in self.links.items():
            hints = [h for h, known in changes if h.node != peer and known.get(peer) != h.condition]
            old_link, told = before.get(peer, (None, own))
            if old_link is not link:
                told = Condition.FINE
                if self._records.of(peer).fault:
                    self._records.check_soon(peer)
            if told is not own:
                hints.append(Hint(context.node, own, self._records.age_ms(since_us)))
            if hints:
                context.connections.post(peer, Hints(tuple(hints)))

    def contradict_fault(self, node: NodeId, record: MemberRecord) -> None:
        """Tell the neighbours that have hinted at a member's fault that a check has found none.

        This node's view has not changed, so they would get no other hint at the fault's end.
        """
        for peer, condition in list(record.hinted.items()):
            if condition in FAULT_OF_DISK.values():
                del record.hinted[peer]
                self._context.connections.post(peer, Hints((self._hint(node),)))

    def _hint(self, node: NodeId) -> Hint:
        record = self._records.by_node[node]
        witness = record.witness if record.is_witnessed else None
        age_ms = None if record.since_us is None else self._records.age_ms(record.since_us)
        return Hint(
            node, record.told, age_ms, self._context.node if node in self.links else witness
        )

    def receive(self, peer: NodeId, hints: Hints) -> None:
        connections = self._context.connections
        replies = []
        for hint in hints.hints[:MAX_MONITORED_MEMBERS]:
            node = hint.node
            if node == peer:
                self._records.note_fault(peer, hint.condition, hint.age_ms or 0)
            elif record := self._records.by_node.get(node):
                self._note_hint(peer, record, hint)
                # Tell a neighbour that finds a member silent why it is, or who still hears it.
                if hint.condition == Condition.SILENT and record.told is not Condition.SILENT:
                    is_heard = connections.control(node) is not None or record.is_witnessed
                    if is_heard or record.told is Condition.STOPPED:
                        replies.append(self._hint(node))
                        del record.hinted[peer]  # it may change its view without telling this node
        if replies:
            connections.post(peer, Hints(tuple(replies)))

    def _note_hint(self, peer: NodeId, record: MemberRecord, hint: Hint) -> None:
        record.hinted[peer] = hint.condition
        if hint.witness in self._records.by_node:
            record.witness = hint.witness
            record.is_disputed |= hint.condition not in ABSENT and record.told is Condition.SILENT
        if hint.condition in ABSENT and hint.age_ms is not None:
            left_us = self._records.began_us(hint.age_ms)
            record.left_us = max(left_us, record.left_us or left_us)
            if hint.condition == Condition.STOPPED:
                record.stopped_us = max(left_us, record.stopped_us or left_us)
        if hint.condition != record.condition and {hint.condition, record.condition} != set(ABSENT):
            self._records.check_soon(hint.node)
