# ruff: noqa: ARG002 - methods of an interface have all its arguments.
"""Members that flood the mesh or lie (Byzantine faults).

`Flooder` sends more queries than PROTOCOL 4.6 allows. `LyingMember` runs a correct engine and
changes the messages that it sends. It has its own keys and the mesh's secret: it can drop, change,
reorder, repeat and invent messages, but cannot sign for others, read data that is sealed for
others, or use links of others.

Each liar uses a random half of the tricks (swarm testing, Groce et al. 2012). Otherwise the tricks
that cost it its links would hide the effects of the others.
"""

import hashlib
from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING

from meshpacs.common.ids import MILLISECOND, SECOND, Digest, Micros, NodeId
from meshpacs.common.limits import MAX_UNREACHED_HINTS
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.answers import (
    ASK_CONTEXT,
    DONE_CONTEXT,
    SIZES,
    Answer,
    AskBody,
    Done,
    Piece,
    Rows,
    cut,
)
from meshpacs.mesh.protocol.codec import pack
from meshpacs.mesh.protocol.messages import (
    Ask,
    Cancel,
    Closed,
    Got,
    Message,
    Part,
    Recall,
    Receipts,
)
from meshpacs.mesh.protocol.own_queries import ask_body_of, query_id_of
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.mesh.protocol.receipts import Receipt, seal_receipt
from meshpacs.query.query import Row, Status
from meshpacs_sim.simulation.fake_archive import by_name, clinic, every_study

if TYPE_CHECKING:
    from meshpacs_sim.simulation.world import World


# ---------------------------------------------------------------- members that flood

FLOOD_BUDGET_US: Micros = 5 * SECOND
"""Time budget of each query of a flood."""

FIRST_COUNTER = 1 << 40
"""A flooder's counters and tokens begin here, so that its engine uses none of them. Others accept
its engine's own queries again only after a restart, because their counters are lower."""


class Flooder:
    """Sends queries of one member without its engine, which would limit their rate."""

    def __init__(self, world: "World", index: int) -> None:
        self._world = world
        self._index = index
        self._count = FIRST_COUNTER

    def burst(self, queries: int) -> None:
        """Send this many queries to everyone at once, over all links."""
        world = self._world
        host = self._world.hosts[self._index]
        crypto = world.node_crypto[self._index]
        budget_ms = FLOOD_BUDGET_US // MILLISECOND
        for _ in range(queries):
            self._count += 1
            public, _ = crypto.reply_keys()
            body = pack(
                AskBody(
                    world.mesh,
                    host.node,
                    host.stored_boot,
                    self._count,
                    world.wall_clock(host),
                    0,
                    budget_ms,
                    world.roster_head,
                    0,
                    by_name("Nobody^*"),
                    public,
                )
            )
            ask = Ask(self._count, 0, 1, budget_ms, body, crypto.sign(ASK_CONTEXT, body))
            for peer in sorted(host.links):
                world.connections.transmit(host, peer, ask)


# ---------------------------------------------------------------- members that lie

CHANGED_ONE_IN = 3
"""Of the messages that a trick can be used on, one in this many is changed."""

INVENTED_ONE_IN = 16
"""After one message in this many, an invented one is sent."""

REMEMBERED = 256
"""Maximum Asks and Recalls that a liar keeps to use again."""

FLOOD_PARTS = 300
"""Parts of 64 KiB sent at once: more than the 16 MiB that relays carry for one query."""

TOO_HIGH = 1 << 40
"""More hops or milliseconds than any query has."""

FIRST_TOKEN = 1 << 41
"""A liar's own tokens begin here, so that its engine uses none of them."""

STATUSES = (Status.ANSWERED, Status.REFUSED, Status.BUSY, Status.SKEWED, Status.FAILED)
"""Statuses that an answer can have."""

TRICKS: dict[str, tuple[type[Message], ...]] = {
    "drop_ask": (Ask,),
    "shorten_time": (Ask,),
    "extend": (Ask,),
    "raise_ttl": (Ask,),
    "break_signature": (Ask,),
    "repeat_with_higher_ttl": (Ask,),
    "drop_answer": (Part, Closed, Got),
    "close_early": (Got,),
    "hide_unreached": (Closed,),
    "invent_unreached": (Closed,),
    "repeat": (Ask, Part, Closed, Got),
    "reorder": (Part, Closed, Got, Ask),
    "corrupt": (Part,),
    "forge_answer": (Part,),
    "forge_pieces": (Part,),
    "flood_parts": (Part,),
}
"""Methods that change a message, and the types of message that they can change.

Changing their order would change the run that each seed gives.
"""

PRUNING_TRICKS: dict[str, tuple[type[Message], ...]] = {
    "flip_prune": (Got,),
    "drop_receipts": (Closed, Receipts),
    "forge_receipt": (Closed, Receipts),
    "forge_second_flood": (Ask,),
}
"""Further tricks, if floods are pruned."""

INVENTIONS = ("replay", "recall", "change_query", "close", "cancel")
"""Methods that invent messages."""

RARE = {"flood_parts": 40, "raise_ttl": 4, "forge_second_flood": 4, "recall": 4, "change_query": 4}
"""Tricks used only once in this many times: the first is slow to simulate, and the others cost the
liar its link."""


class LyingMember:
    """The message filter of a member that lies."""

    def __init__(self, world: "World", index: int, number: int) -> None:
        """`number` gives several liars of one simulation different random numbers."""
        self._world = world
        self._crypto = world.node_crypto[index]
        self._draws = Draws(world.seed, b"liar %d %d" % (index, number))
        tricks = TRICKS | PRUNING_TRICKS if world.settings.pruning else TRICKS
        self._tricks = {name: on for name, on in tricks.items() if self._draws.below("plays", 2)}
        self._inventions = [name for name in INVENTIONS if self._draws.below("says", 2)]
        self._bodies: dict[tuple[int, int], bytes] = {}
        """By (asker, token): the body of the query."""
        self._received: deque[Ask | Recall] = deque(maxlen=REMEMBERED)
        self._postponed: dict[int, Message] = {}
        """By receiver: a message to send after the next one."""
        self._tokens = FIRST_TOKEN
        unknown = clinic(world.seed, FIRST_TOKEN + index, 1)
        self._false_row: Row = unknown.search(every_study())[0][0]
        """A study that nobody has."""

    def incoming(self, src: int, message: Message) -> None:
        """Remember queries, to use them again and to forge their answers."""
        if isinstance(message, Ask | Recall):
            if len(self._bodies) >= REMEMBERED:
                del self._bodies[next(iter(self._bodies))]
            self._bodies[src, message.token] = message.body
            self._received.append(message)

    def outgoing(self, dst: int, message: Message) -> Sequence[Message]:
        """The messages to send instead of this one."""
        possible = [name for name, on in self._tricks.items() if type(message) in on]
        sent: list[Message] = [message]
        postponed = self._postponed.pop(dst, None)
        if possible and not self._draws.below("whether", CHANGED_ONE_IN):
            trick = possible[self._draws.below("trick", len(possible))]
            if not self._draws.below("rare", RARE.get(trick, 1)):
                sent = getattr(self, f"_{trick}")(dst, message)
        if postponed is not None:
            sent.append(postponed)
        if self._inventions and not self._draws.below("unasked", INVENTED_ONE_IN):
            name = self._inventions[self._draws.below("which", len(self._inventions))]
            if not self._draws.below("rare", RARE.get(name, 1)):
                sent += getattr(self, f"_{name}")()
        return sent

    # ------------------------------------------------------------ changed queries

    def _drop_ask(self, dst: int, ask: Ask) -> list[Message]:
        return []

    def _shorten_time(self, dst: int, ask: Ask) -> list[Message]:
        return [replace(ask, remaining_ms=self._draws.below("hurry", 50))]

    def _extend(self, dst: int, ask: Ask) -> list[Message]:
        """Claim the highest TTL that breaks no rule, and more time than the query has."""
        ttl0 = ask_body_of(ask.body).ttl0
        hops = 1 if ttl0 else TOO_HIGH
        return [replace(ask, ttl=max(ttl0 - 1, 0), hops=hops, remaining_ms=TOO_HIGH)]

    def _raise_ttl(self, dst: int, ask: Ask) -> list[Message]:
        return [replace(ask, ttl=ask.ttl + 1 + self._draws.below("overreach", 20))]

    def _break_signature(self, dst: int, ask: Ask) -> list[Message]:
        return [replace(ask, signature=_changed(ask.signature))]

    def _repeat_with_higher_ttl(self, dst: int, ask: Ask) -> list[Message]:
        """Send a second copy with a higher TTL and a wrong signature."""
        ttl0 = ask_body_of(ask.body).ttl0
        again = replace(ask, token=self._token(), signature=_changed(ask.signature))
        return [ask, replace(again, ttl=max(ttl0 - 1, 0), hops=1)]

    def _forge_second_flood(self, dst: int, ask: Ask) -> list[Message]:
        """Try to make the members behind a link send their rows through this one."""
        return [replace(ask, again=ask.signature)]

    # ------------------------------------------------------------ changed answers

    def _flip_prune(self, dst: int, got: Got) -> list[Message]:
        return [replace(got, prune=not got.prune)]

    def _drop_receipts(self, dst: int, message: Closed | Receipts) -> list[Message]:
        return [replace(message, receipts=message.receipts[::2])]

    def _forge_receipt(self, dst: int, message: Closed | Receipts) -> list[Message]:
        """Put a forged receipt, which says that a member has no rows, before the true ones."""
        packed = self._bodies.get((dst, message.token))
        if packed is None:
            return [message]
        body = ask_body_of(packed)
        receipt = Receipt(self._member(), Status.ANSWERED, False, 1, body.sent_at_us)
        forged = seal_receipt(self._crypto, query_id_of(packed), body.reply_key, receipt)
        return [replace(message, receipts=(forged, *message.receipts))]

    def _drop_answer(self, dst: int, message: Message) -> list[Message]:
        return []

    def _repeat(self, dst: int, message: Message) -> list[Message]:
        return [message, message]

    def _reorder(self, dst: int, message: Message) -> list[Message]:
        """Send a message after the next one, or never."""
        self._postponed[dst] = message
        return []

    def _close_early(self, dst: int, got: Got) -> list[Message]:
        return [got, Closed(got.token)]

    def _hide_unreached(self, dst: int, closed: Closed) -> list[Message]:
        return [replace(closed, unreached=())]

    def _invent_unreached(self, dst: int, closed: Closed) -> list[Message]:
        return [replace(closed, unreached=self._members())]

    def _corrupt(self, dst: int, part: Part) -> list[Message]:
        return [replace(part, sealed=_changed(part.sealed))]

    def _forge_answer(self, dst: int, part: Part) -> list[Message]:
        """Send an answer in another member's name before the true one."""
        packed = self._bodies.get((dst, part.token))
        if packed is None:
            return [part]
        body = ask_body_of(packed)
        victim = self._member()
        status = STATUSES[self._draws.below("status", len(STATUSES))]
        rows = (self._false_row,) if status is Status.ANSWERED else ()
        bare = pack(Rows(rows))
        skew_us = body.budget_ms << 20 if status is Status.SKEWED else 0
        digest = Digest(hashlib.sha256(bare).digest())
        now = body.sent_at_us
        done = pack(Done(query_id_of(packed), victim, status, 1, len(rows), digest, now, skew_us))
        answer = pack(Answer(done, self._crypto.sign(DONE_CONTEXT, done), bare))
        forged = [self._crypto.seal(body.reply_key, piece) for piece in cut(victim, answer)]
        return [*(Part(part.token, sealed) for sealed in forged), part]

    def _forge_pieces(self, dst: int, part: Part) -> list[Message]:
        """Forge the first piece of an answer from each member, to contradict the true pieces."""
        body = self._bodies.get((dst, part.token))
        if body is None:
            return [part]
        key = ask_body_of(body).reply_key
        pieces = [pack(Piece(host.node, 0, 3, b"scattered")) for host in self._world.hosts]
        sealed = [self._crypto.seal(key, len(p).to_bytes(4, "big") + p) for p in pieces]
        return [*(Part(part.token, piece) for piece in sealed), part]

    def _flood_parts(self, dst: int, part: Part) -> list[Message]:
        return [part, *([Part(part.token, bytes(SIZES[-1]))] * FLOOD_PARTS)]

    # ------------------------------------------------------------ invented messages

    def _replay(self) -> list[Message]:
        old = self._old_query()
        return [replace(old, token=self._token())] if isinstance(old, Ask) else []

    def _recall(self) -> list[Message]:
        old = self._old_query()
        return [] if old is None else [Recall(self._token(), 5_000, old.body, old.signature)]

    def _change_query(self) -> list[Message]:
        """Send a query that its origin never sent."""
        old = self._old_query()
        if not isinstance(old, Ask):
            return []
        body = ask_body_of(old.body)
        other = pack(replace(body, counter=body.counter + 1 + self._draws.below("counter", 9)))
        return [replace(old, token=self._token(), body=other)]

    def _close(self) -> list[Message]:
        """Close a random query: tokens count up, so they can be guessed."""
        return [Closed(1 + self._draws.below("guess", 2_000), self._members())]

    def _cancel(self) -> list[Message]:
        old = self._old_query()
        return [] if old is None else [Cancel(query_id_of(old.body))]

    # ------------------------------------------------------------ random choices

    def _old_query(self) -> Ask | Recall | None:
        if not self._received:
            return None
        return self._received[self._draws.below("old", len(self._received))]

    def _token(self) -> int:
        self._tokens += 1
        return self._tokens

    def _member(self) -> NodeId:
        return self._world.hosts[self._draws.below("member", len(self._world.hosts))].node

    def _members(self) -> tuple[NodeId, ...]:
        count = self._draws.below("hints", MAX_UNREACHED_HINTS + 1)
        return tuple(self._member() for _ in range(count))


def _changed(data: bytes) -> bytes:
    """The same data with its last byte altered."""
    return data[:-1] + bytes([data[-1] ^ 1])
