"""A running protocol engine with its roster and archive, and members that send it anything."""

from random import Random
from typing import assert_never

import msgpack

from meshpacs.common.errors import MeshError, PeerFault
from meshpacs.common.ids import MILLISECOND, SECOND, Micros, NodeId
from meshpacs.common.structs import replace
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.membership.founder_chains import ENTRY_CONTEXT
from meshpacs.mesh.membership.gossip import RosterGossip
from meshpacs.mesh.membership.grants import ADMIT_CONTEXT
from meshpacs.mesh.membership.keys import Identity, SignedBody
from meshpacs.mesh.membership.node_record import RECORD_CONTEXT
from meshpacs.mesh.protocol.answers import (
    AGAIN_CONTEXT,
    ASK_CONTEXT,
    DONE_CONTEXT,
    Answer,
    AskBody,
    cut,
)
from meshpacs.mesh.protocol.codec import decode, encode, pack, unpack
from meshpacs.mesh.protocol.effects import (
    DeliverFinal,
    DeliverRows,
    Dial,
    Disconnect,
    Effect,
    KeepBoot,
    KeepRoster,
    ReportFault,
    SearchLocal,
    Send,
    SendDirect,
)
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import (
    Ask,
    Cancel,
    Closed,
    Got,
    Message,
    Part,
    Recall,
    Receipts,
    RosterNews,
)
from meshpacs.mesh.protocol.own_queries import query_id_of
from meshpacs.mesh.protocol.receipts import STATUSES, Receipt, seal_receipt
from meshpacs.query.query import Ball, Everyone
from tests.fuzz.mutations import NUMBERS, mutate_message, mutate_msgpack, scramble
from tests.fuzz.samples import (
    NOW_S,
    QUERIES,
    ROWS,
    SampleMesh,
    SampleNode,
    ask_body,
    done_body,
    messages,
    roster_entries,
)
from tests.fuzz.targets import Target

START = 10_000 * SECOND
"""The node's monotonic clock at `NOW_S`."""

SETTLED = 120 * SECOND
"""After this time nothing may be open: a query has 30 s, and all timeouts are shorter."""


class EngineTarget(Target):
    """The engine of the node, which has links with both other members.

    Effects are carried out as the node does it, but without a network.
    """

    def __init__(self, node: SampleNode, draw: Random) -> None:
        super().__init__(node, draw)
        self._sender = MaliciousMember(self.mesh, draw)
        self._start()

    def _start(self) -> None:
        mesh = self.mesh
        self._roster = mesh.roster()
        self.now: Micros = START
        self.engine = Engine(
            node=mesh.node.node,
            mesh=mesh.mesh,
            boot=1,
            seed=self.draw.randrange(2**32),
            crypto=RosterCrypto(mesh.node, self._roster),
            members=self._roster.members(),
            roster_head=self._roster.head(),
            boots={},
            gossip=RosterGossip(self._roster),
        )
        self.engine.clock(NOW_S * SECOND - self.now)
        self.queries: dict[NodeId, list[Ask | Recall]] = {}
        """The last queries sent to each member, which it may still answer."""
        self._closed: list[NodeId] = []
        """Members whose links the engine has closed."""
        self._peers = (mesh.member.node, mesh.invited.node)
        for peer in self._peers:
            self._link(peer)

    def run(self) -> None:
        """Let some time pass, then receive one message."""
        draw = self.draw
        self._advance(draw.choice((1, 10, 200)) * MILLISECOND)
        if draw.random() < 0.02:
            self._ask()
        sender, self.input = self._sender.next_message(self.queries, self.now)
        try:
            self._receive(sender.node, decode(self.input), direct=draw.random() < 0.1)
        finally:
            members = self._roster.members()
            if any(peer not in members for peer in self._peers):
                # The founder's signed entries have removed a member: begin with a new roster.
                self.finish()
                self._start()

    def finish(self) -> None:
        """Close the links and let every timeout pass."""
        for peer in self._peers:
            self._carry_out(self.engine.unlinked(peer, self.now))
        self._advance(SETTLED)
        left = {name: count for name, count in self.engine.open_work().items() if count}
        assert not left, f"still open after every timeout: {left}"

    def _link(self, peer: NodeId) -> None:
        """Open a link and compare rosters."""
        self._carry_out(self.engine.linked(peer, self.now, outbound=True))
        self._carry_out(self.engine.receive(peer, self._roster.heads(), self.now))
        self._carry_out(self.engine.receive(peer, RosterNews((), (), ()), self.now))

    def _receive(self, peer: NodeId, message: Message, *, direct: bool) -> None:
        try:
            self._carry_out(self.engine.receive(peer, message, self.now, direct=direct))
        except PeerFault:
            self._carry_out(self.engine.unlinked(peer, self.now))
            self._link(peer)
            raise
        closed, self._closed = self._closed, []
        for peer in closed:
            if peer in self._roster.members():
                self._link(peer)

    def _ask(self) -> None:
        """Start a query of the node's own; it may be refused if there are too many."""
        scope = self.draw.choice((Everyone(), Everyone(), Ball(3)))
        try:
            _, effects = self.engine.ask(self.draw.choice(QUERIES), scope, self.now)
        except MeshError:
            return
        self._carry_out(effects)

    def _advance(self, duration: Micros) -> None:
        until = self.now + duration
        while (due := self.engine.next_deadline()) is not None and due <= until:
            self.now = max(self.now, due)
            self._carry_out(self.engine.wake(self.now))
        self.now = until

    def _carry_out(self, effects: list[Effect]) -> None:
        waiting = list(effects)
        while waiting:
            match waiting.pop(0):
                case Send(peer, message) | SendDirect(peer, message):
                    encode(message)
                    if isinstance(message, Ask | Recall):
                        self.queries.setdefault(peer, []).append(message)
                        del self.queries[peer][:-20]
                case SearchLocal(query_id, query):
                    try:
                        found = self.node.archive.search(query)
                    except MeshError:
                        waiting += self.engine.local_failed(query_id, self.now)
                    else:
                        waiting += self.engine.local_found(
                            query_id, found.rows, self.now, truncated=found.truncated
                        )
                case Disconnect(peer):
                    self._closed.append(peer)
                case (
                    DeliverRows()
                    | DeliverFinal()
                    | Dial()
                    | KeepBoot()
                    | KeepRoster()
                    | ReportFault()
                ):
                    pass
                case unknown:
                    assert_never(unknown)


class MaliciousMember:
    """Creates messages with wrong content and valid signatures, from either other member."""

    def __init__(self, mesh: SampleMesh, draw: Random) -> None:
        self._mesh = mesh
        self._draw = draw
        self._counter = 0
        self._messages = messages(mesh)
        self._entries = (*roster_entries(mesh), *mesh.items.entries)

    def next_message(
        self, queries: dict[NodeId, list[Ask | Recall]], now: Micros
    ) -> tuple[Identity, bytes]:
        """The sender and the encoded message; `queries` are those that it may answer."""
        draw, mesh = self._draw, self._mesh
        sender = draw.choice((mesh.member, mesh.member, mesh.invited))
        received = queries.get(sender.node)
        kind = draw.randrange(10)
        if kind < 3:
            return sender, self._query(sender, now)
        if kind < 6 and received:
            return sender, self._answer(sender, draw.choice(received))
        if kind < 8:
            return sender, self._roster_news()
        payload = encode(draw.choice(self._messages))
        return sender, mutate_message(payload, draw) if draw.random() < 0.9 else payload

    def _maybe(self, packed: bytes, share: float) -> bytes:
        """Change this share of all values. The others stay valid, so that inner parts are read."""
        return mutate_msgpack(packed, self._draw) if self._draw.random() < share else packed

    def _query(self, sender: Identity, now: Micros) -> bytes:
        draw = self._draw
        self._counter += 1
        ttl0 = draw.choice((0, 0, 3, 16))
        valid = ask_body(
            self._mesh, draw.choice(QUERIES), origin=sender, counter=self._counter, ttl0=ttl0,
            at_us=NOW_S * SECOND + now - START,
        )  # fmt: skip
        body = self._maybe(pack(replace(valid, pruned=not ttl0 and draw.random() < 0.7)), 0.8)
        signature = sender.sign(ASK_CONTEXT, self._mesh.mesh, body)
        token, budget_ms = draw.randrange(2**40), draw.choice((0, 5_000, 30_000))
        again = sender.sign(AGAIN_CONTEXT, self._mesh.mesh, body) * (draw.random() < 0.1)
        message: Message = Ask(token, max(0, ttl0 - 1), 1, budget_ms, body, signature, again)
        if draw.random() < 0.2:
            message = Recall(token, budget_ms, body, signature)
        payload = encode(message)
        return mutate_message(payload, draw) if draw.random() < 0.2 else payload

    def _answer(self, sender: Identity, query: Ask | Recall) -> bytes:
        draw = self._draw
        match draw.randrange(9):
            case 0:
                return encode(Got(query.token, draw.random() < 0.5))
            case 1:
                missing = (self._mesh.invited.node,) * draw.choice((0, 99))
                return encode(Closed(query.token, missing))
            case 2:
                return encode(Cancel(query_id_of(query.body)))
            case 3:
                return encode(Receipts(query.token, (self._receipt(sender, query),)))
            case _:
                return encode(Part(query.token, self._encrypted_part(sender, query)))

    def _receipt(self, sender: Identity, query: Ask | Recall) -> bytes:
        draw, crypto = self._draw, RosterCrypto(sender, self._mesh.roster())
        times = (draw.choice((0, -(2**63), 2**63 - 1)) for _ in range(2))
        receipt = Receipt(sender.node, draw.choice(STATUSES), draw.random() < 0.5, 1, *times)
        reply_key = unpack(AskBody, query.body).reply_key
        return seal_receipt(crypto, query_id_of(query.body), reply_key, receipt)

    def _encrypted_part(self, sender: Identity, query: Ask | Recall) -> bytes:
        draw, mesh = self._draw, self._mesh
        rows = self._maybe(pack(ROWS), 0.5)
        try:
            count = len(msgpack.unpackb(rows, strict_map_key=False)[0])
        except (ValueError, TypeError, LookupError):
            count = draw.choice(NUMBERS[:8])
        done = pack(done_body(query_id_of(query.body), sender.node, rows, count))
        done = self._maybe(done, 0.3)
        answer = pack(Answer(done, sender.sign(DONE_CONTEXT, mesh.mesh, done), rows))
        part = draw.choice(cut(sender.node, self._maybe(answer, 0.1)))
        if draw.random() < 0.3:
            part = scramble(part, draw)
        reply_key = unpack(AskBody, query.body).reply_key
        encrypted = RosterCrypto(sender, mesh.roster()).seal(reply_key, part)
        return scramble(encrypted, draw) if draw.random() < 0.05 else encrypted

    def _roster_news(self) -> bytes:
        """Roster items with wrong bodies and valid signatures."""
        draw, mesh = self._draw, self._mesh
        entries, admissions, records = [], [], []
        for _ in range(draw.choice((1, 1, 3))):
            match draw.randrange(4):
                case 0 | 1:
                    terms = msgpack.unpackb(unpack(SignedBody, draw.choice(self._entries)).body)
                    terms[4] = self._maybe(terms[4], 0.7)
                    body = self._maybe(msgpack.packb(terms), 0.3)
                    signature = mesh.founder.sign(ENTRY_CONTEXT, mesh.mesh, body)
                    entries.append(self._maybe(pack(SignedBody(body, signature)), 0.1))
                case 2:
                    body = self._maybe(unpack(SignedBody, mesh.items.admissions[0]).body, 0.8)
                    signature = mesh.node.sign(ADMIT_CONTEXT, mesh.mesh, body)
                    admissions.append(pack(SignedBody(body, signature)))
                case _:
                    number = draw.randrange(3)
                    author = (mesh.node, mesh.member, mesh.invited)[number]
                    body = self._maybe(unpack(SignedBody, mesh.items.records[number]).body, 0.8)
                    signature = author.sign(RECORD_CONTEXT, mesh.mesh, body)
                    records.append(pack(SignedBody(body, signature)))
        last = draw.random() < 0.5
        return encode(RosterNews(tuple(entries), tuple(admissions), tuple(records), last))
