"""Indexes that know who holds what: a central server and two distributed hash tables.

**Central index** (Napster, 1999): members tell a server what they hold when they connect, and leave
by disconnecting. Content goes from member to member. Not modelled: Napster's several servers, which
knew nothing of each other.

**Both hash tables** place nodes and keys of contents at random on a ring of 2^64 positions. The
entries of a content, one for each copy, are kept by the `replicas` nodes that follow its key
(consistent hashing, Karger et al. 1997). They are published while everybody is online. If all nodes
that keep them are offline, the entries are lost until the holders publish them again, at the nodes
that then follow the key.

**One hop** (Gupta, Liskov and Rodrigues, HotOS 2003): all members know each other, so the origin
asks the node after the key directly. In return every member is told of each join and leave. Not
modelled: the paper's hierarchy, which collects these notices for half a minute and so saves
messages but not bytes.

**Chord** (Stoica et al., SIGCOMM 2001): each node knows the nodes that follow it at distances 2^i,
its fingers, and forwards a query to the last of them before the key. Each hop halves the distance,
so a query takes (log2 n)/2 hops on average. Finger tables are stabilised and point to online nodes.
With probability `unaware` a finger still points to an offline node, which costs a message and a
time-out. Not modelled: stabilisation while nobody joins or leaves.
"""

from dataclasses import dataclass
from typing import Annotated, NamedTuple

import numpy as np
from msgspec import Meta

from meshpacs_sim.kernel.compiler import Word, compiled, draw
from meshpacs_sim.strategies.scene_arrays import (
    ASK,
    CLOSED,
    CompiledStrategy,
    SceneArrays,
    SearchCounts,
    Uint64s,
    answer_kind,
    count_message,
    draws,
    happens,
    holders_of,
    is_listed,
    one_way_us,
    probability,
    purpose,
    record_found,
)
from meshpacs_sim.strategies.strategy import (
    ENTRY_BYTES,
    ENVELOPE_BYTES,
    MEMBERSHIP_BYTES,
    Bools,
    Int64s,
    Scene,
    Share,
    Upkeep,
)

Replicas = Annotated[int, Meta(ge=1, le=64)]
TimeOut = Annotated[int, Meta(ge=0, le=60_000_000)]

SEPARATE = -1
"""Means that the server is a separate host, which is not one of the nodes and is never offline."""

_NODE = purpose("ring/node")
_KEY = purpose("ring/key")
_UNAWARE = purpose("ring/unaware")

_ONE = np.uint64(1)
_LONGEST = 63
"""The longest finger reaches half around the ring."""


@dataclass(frozen=True)
class CentralIndex(CompiledStrategy):
    """One server knows who holds what; while it is offline nothing is found (Napster, 1999)."""

    server: Annotated[int, Meta(ge=SEPARATE)] = SEPARATE
    """The node that is the server; -1: a separate host that is never offline."""
    stale: Share = 0.0
    """Share of copies at offline members that the server still names."""

    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """Ask the server for each search.

        Raises:
            ValueError: the server is none of the nodes.
        """
        if self.server >= len(arrays.up):
            raise ValueError(f"server {self.server} is not one of the {len(arrays.up)} nodes")
        _ask_server(arrays, counts, self.server, probability(self.stale))

    def upkeep(self, scene: Scene, joins: int, leaves: int, changes: int) -> Upkeep:  # noqa: ARG002
        """A member that joins sends one message with all that it holds; one that leaves
        disconnects.
        """
        copies = len(scene.copies.holders)
        nodes = scene.overlay.size
        entries = changes + joins * copies // nodes
        messages = joins + changes
        server_tells = np.ones(scene.copies.contents, np.bool_)
        if self.server != SEPARATE:
            owners = np.repeat(np.arange(scene.copies.contents), scene.copies.counts)
            server_tells[owners[scene.copies.holders == self.server]] = False
        could_tell = float(server_tells.mean()) if len(server_tells) else 0.0
        return Upkeep(messages, messages * ENVELOPE_BYTES + entries * ENTRY_BYTES, could_tell)


@compiled
def _ask_server(arrays: SceneArrays, counts: SearchCounts, server: int, stale: np.uint64) -> None:
    separate = server < 0
    place = len(arrays.up) if separate else server
    for search in range(len(arrays.origins)):
        origin = np.int64(arrays.origins[search])
        round_trip_us: Word = np.int64(0)
        if origin != place:
            counts.kinds[search, ASK] += 1
            if not separate and not arrays.up[server]:
                continue
            if not separate:
                counts.load[server] += 1
            counts.reached[search] += 1
            round_trip_us = one_way_us(arrays, arrays.numbers[search], origin, place)
            round_trip_us += one_way_us(arrays, arrays.numbers[search], place, origin)
        hops = int(origin != place)
        names = return_entries(arrays, counts, search, True, False, stale, hops, round_trip_us)
        if hops:
            count_message(counts, search, answer_kind(names), origin)


class Ring(NamedTuple):
    """Some nodes in their order on the ring."""

    places: Uint64s
    """Positions on the ring, rising."""
    nodes: Int64s


def ring(seed: np.uint64, up: Bools) -> tuple[Ring, Ring]:
    """The ring of all nodes, and that of the online nodes."""
    places = draws(seed, len(up), _NODE)
    order = np.argsort(places, kind="stable")
    online = order[up[order]]
    return Ring(places[order], order), Ring(places[online], online)


@compiled
def content_key(seed: np.uint64, content: Word) -> np.uint64:
    """The position of a content's key on the ring."""
    return draw(seed, np.uint64(content), _KEY, np.uint64(0))


@compiled
def successor(ring: Ring, place: np.uint64) -> Word:
    """The index in a ring of the first node at or after a position."""
    at = np.searchsorted(ring.places, place)
    return at if at < len(ring.nodes) else np.int64(0)


@compiled
def has_entries(all_nodes: Ring, key: np.uint64, server: Word, replicas: Word) -> bool:
    """Whether a node is one of those at which a key's entries were first published."""
    first = successor(all_nodes, key)
    for step in range(min(replicas, len(all_nodes.nodes))):
        if all_nodes.nodes[(first + step) % len(all_nodes.nodes)] == server:
            return True
    return False


@compiled
def return_entries(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    original: bool,
    republished: bool,
    stale: np.uint64,
    hops: Word,
    when_us: Word,
) -> Word:
    """Report the holders in a node's index to the origin, and return their number.

    A node at which the entries were first published has all of them. Any other node has only the
    entries that online holders have published again.
    """
    origin = arrays.origins[search]
    content = arrays.contents[search]
    names = 0
    for holder in holders_of(arrays, content):
        if original:
            named = is_listed(arrays, holder, content, stale)
        else:
            named = republished and arrays.up[holder]
        if named and holder != origin:
            names += 1
            record_found(arrays, counts, search, holder, hops, when_us)
    return names


@dataclass(frozen=True)
class OneHopDht(CompiledStrategy):
    """All members know each other, and ask the node that keeps a content's entries directly (Gupta,
    Liskov and Rodrigues 2003).
    """

    replicas: Replicas = 3
    """Number of nodes that keep each content's entries."""
    republished: bool = False
    """Whether holders have published their entries again since nodes went offline."""
    stale: Share = 1.0
    """Share of copies at offline members that are still named."""
    unaware: Share = 0.01
    """Probability that the origin does not know that a node is offline. The paper aims at 1 %."""
    time_out_us: TimeOut = 3_000_000
    """How long the origin waits for a node that is offline."""

    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """Ask the first node after the key that is online, or believed to be."""
        all_nodes, _ = ring(arrays.seed, arrays.up)
        _one_hop_lookups(
            arrays, counts, all_nodes, self.replicas, self.republished,
            probability(self.stale), probability(self.unaware), self.time_out_us,
        )  # fmt: skip

    def upkeep(self, scene: Scene, joins: int, leaves: int, changes: int) -> Upkeep:
        """Every member is told of each join and leave, and entries move to the nodes that now keep
        them.
        """
        online = int(np.count_nonzero(scene.up))
        news = (joins + leaves) * online
        moved = (joins + leaves) * self.replicas
        messages = news + joins + moved + changes * self.replicas
        entries = entries_moved(scene, joins + leaves, self.replicas) + changes * self.replicas
        sent_bytes = (
            (news + joins * online) * MEMBERSHIP_BYTES
            + (joins + moved + changes * self.replicas) * ENVELOPE_BYTES
            + entries * ENTRY_BYTES
        )
        return Upkeep(messages, sent_bytes, could_tell(scene, self.replicas))


@compiled
def _one_hop_lookups(
    arrays: SceneArrays,
    counts: SearchCounts,
    all_nodes: Ring,
    replicas: Word,
    republished: bool,
    stale: np.uint64,
    unaware: np.uint64,
    time_out_us: Word,
) -> None:
    for search in range(len(arrays.origins)):
        origin = np.int64(arrays.origins[search])
        key = content_key(arrays.seed, arrays.contents[search])
        first = successor(all_nodes, key)
        waited_us = np.int64(0)
        server = origin
        for step in range(len(all_nodes.nodes)):
            server = all_nodes.nodes[(first + step) % len(all_nodes.nodes)]
            if arrays.up[server]:
                break
            bits = draw(arrays.seed, np.uint64(arrays.numbers[search]), _UNAWARE, np.uint64(step))
            if happens(bits, unaware):
                counts.kinds[search, ASK] += 1
                waited_us += time_out_us
        original = has_entries(all_nodes, key, server, replicas)
        if server == origin:
            return_entries(arrays, counts, search, original, republished, stale, 0, waited_us)
            continue
        count_message(counts, search, ASK, server)
        counts.reached[search] += 1
        when = waited_us + one_way_us(arrays, arrays.numbers[search], origin, server)
        when += one_way_us(arrays, arrays.numbers[search], server, origin)
        names = return_entries(arrays, counts, search, original, republished, stale, 1, when)
        count_message(counts, search, answer_kind(names), origin)


@dataclass(frozen=True)
class LogDht(OneHopDht):
    """Nodes on a ring forward a query to the node that follows its key, in about (log2 n)/2 hops
    (Chord, Stoica et al. 2001).
    """

    unaware: Share = 0.0
    """Probability that a finger to an offline node has not been repaired."""
    time_out_us: TimeOut = 3_000_000
    """How long a node waits for a node that is offline."""
    recursive: bool = True
    """Whether nodes forward the query; otherwise the origin asks each of them in turn."""

    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """Route each search around the ring to the first online node after the key."""
        all_nodes, online = ring(arrays.seed, arrays.up)
        ring_index = np.full(len(arrays.up), -1, np.int64)
        ring_index[online.nodes] = np.arange(len(online.nodes))
        _route_lookups(
            arrays, counts, all_nodes, online, ring_index, self.replicas, self.republished,
            self.recursive, probability(self.stale), probability(self.unaware), self.time_out_us,
        )  # fmt: skip

    def upkeep(self, scene: Scene, joins: int, leaves: int, changes: int) -> Upkeep:
        """Each join or leave costs (log2 n)^2 messages, as in the paper, and moves entries.

        The entry of a new copy is routed like a query, then sent to the other replicas.
        """
        rounds = max(1, int(np.count_nonzero(scene.up)) - 1).bit_length()
        events = joins + leaves
        repairs = events * rounds * rounds
        moving = events * self.replicas
        publishing = changes * (max(1, rounds // 2) + self.replicas - 1)
        entries = entries_moved(scene, events, self.replicas) + publishing
        sent_bytes = (
            repairs * MEMBERSHIP_BYTES + (moving + publishing) * ENVELOPE_BYTES
        ) + entries * ENTRY_BYTES
        return Upkeep(repairs + moving + publishing, sent_bytes, could_tell(scene, self.replicas))


@compiled
def _route_lookups(
    arrays: SceneArrays,
    counts: SearchCounts,
    all_nodes: Ring,
    online: Ring,
    ring_index: Int64s,
    replicas: Word,
    republished: bool,
    recursive: bool,
    stale: np.uint64,
    unaware: np.uint64,
    time_out_us: Word,
) -> None:
    for search in range(len(arrays.origins)):
        origin = np.int64(arrays.origins[search])
        key = content_key(arrays.seed, arrays.contents[search])
        goal = successor(online, key)
        at = ring_index[origin]
        now = np.int64(0)
        hops = 0
        node = origin
        while at != goal:
            at, place = next_hop(online, at, key)
            before = all_nodes.nodes[successor(all_nodes, place)]
            bits = draw(arrays.seed, np.uint64(arrays.numbers[search]), _UNAWARE, np.uint64(hops))
            if not arrays.up[before] and happens(bits, unaware):
                counts.kinds[search, ASK] += 1
                now += time_out_us
            end = online.nodes[at]
            asker = node if recursive else origin
            count_message(counts, search, ASK, end)
            now += one_way_us(arrays, arrays.numbers[search] + hops, asker, end)
            counts.reached[search] += 1
            hops += 1
            if not recursive and at != goal:
                count_message(counts, search, CLOSED, origin)
                now += one_way_us(arrays, arrays.numbers[search] + hops, end, origin)
            node = end
        if node != origin:
            now += one_way_us(arrays, arrays.numbers[search] + hops, node, origin)
        original = has_entries(all_nodes, key, node, replicas)
        names = return_entries(arrays, counts, search, original, republished, stale, hops, now)
        if node != origin:
            count_message(counts, search, answer_kind(names), origin)


@compiled
def next_hop(online: Ring, at: Word, key: np.uint64) -> tuple[Word, np.uint64]:
    """The next node of a query, from the node at index `at` of the ring of online nodes.

    It is the last finger before the key, or without one the next node, which keeps the key's
    entries. Distances go around the ring, as 64-bit subtraction does. Returns the index of the node
    and the position at which this finger begins.
    """
    here = online.places[at]
    distance = key - here
    for power in range(_LONGEST, -1, -1):
        reach = _ONE << np.uint64(power)
        if reach < distance:
            finger = successor(online, here + reach)
            if online.places[finger] - here < distance and finger != at:
                return finger, here + reach
    return (at + 1) % len(online.nodes), here + _ONE


def entries_moved(scene: Scene, events: int, replicas: int) -> int:
    """The number of entries that move because `events` nodes joined or left.

    Each node is assumed to keep an equal share of all entries.
    """
    return events * replicas * len(scene.copies.holders) // scene.overlay.size


def could_tell(scene: Scene, replicas: int) -> float:
    """The mean number of nodes that keep a content's entries without holding the content."""
    copies = scene.copies
    nodes = scene.overlay.size
    if not copies.contents:
        return 0.0
    keepers = entry_nodes(np.uint64(scene.seed % (1 << 64)), scene.up, copies.contents, replicas)
    owners = np.repeat(np.arange(copies.contents), copies.counts)
    held = owners * nodes + copies.holders
    kept_at = np.arange(copies.contents)[:, None] * nodes + keepers
    return float(np.count_nonzero(~np.isin(kept_at, held)) / copies.contents)


def entry_nodes(seed: np.uint64, up: Bools, contents: int, replicas: int) -> Int64s:
    """Shape (contents, replicas): the nodes that keep each content's entries if all are online."""
    all_nodes, _ = ring(seed, up)
    keys = draws(seed, contents, _KEY)
    first = np.searchsorted(all_nodes.places, keys)
    ring_index = first[:, None] + np.arange(min(replicas, len(up)))[None, :]
    keepers: Int64s = all_nodes.nodes[ring_index % len(up)]
    return keepers
