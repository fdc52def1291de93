"""Super-nodes: a few nodes keep the index of the others and flood queries among themselves.

Kazaa's FastTrack (Liang, Kumar and Ross 2006) and the hubs of Gnutella2 worked like this. Every
other node, a *leaf*, tells `caches` super-nodes what it holds, and sends queries to the first of
these that is online. That super-node floods the query up to `ttl` hops over the links that
super-nodes have among themselves. Those that know holders name them, along the way back.

Not modelled: the election of super-nodes (they are drawn, not the strongest nodes), and their
limits.
"""

from dataclasses import dataclass
from typing import Annotated

import numpy as np
from msgspec import Meta

from meshpacs_sim.graphs.csr import Csr, from_edges
from meshpacs_sim.kernel.compiler import Word, below, compiled, draw
from meshpacs_sim.strategies.flooding import (
    BACK,
    DEPTH,
    NEW,
    NO_ANSWERS,
    NODE,
    OPENED,
    Floods,
    return_answer,
)
from meshpacs_sim.strategies.scene_arrays import (
    ASK,
    CompiledStrategy,
    SceneArrays,
    SearchCounts,
    answer_kind,
    count_message,
    draws,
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
    Bools,
    Int32s,
    Int64s,
    Scene,
    Share,
    Upkeep,
)

_SUPER = purpose("super/node")
_LINK = purpose("super/link")
_CACHE = purpose("super/cache")
NOBODY = -1


@dataclass(frozen=True)
class SuperNodes(CompiledStrategy):
    """Some nodes keep the index for the others, and flood queries among themselves (FastTrack:
    Liang, Kumar and Ross 2006; Gnutella2).
    """

    share: Annotated[float, Meta(gt=0, le=1)] = 0.02
    """Share of nodes that are super-nodes. Kazaa had about one in 100 to 150."""
    caches: Annotated[int, Meta(ge=1, le=64)] = 2
    """Number of super-nodes that each leaf tells what it holds."""
    links: Annotated[int, Meta(ge=1, le=1_000)] = 8
    """Links that each super-node opens to others; on average it has twice as many."""
    ttl: Annotated[int, Meta(ge=0, le=1_000)] = 2
    """Maximum number of hops among super-nodes."""
    repaired: bool = True
    """Whether offline super-nodes have been replaced, and their leaves have moved to others."""
    stale: Share = 0.0
    """Share of copies at offline leaves that super-nodes still name."""

    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """Ask a super-node for each search, which floods the query to others."""
        caches, links = self.layout(arrays.seed, arrays.up)
        entries = _first_online(caches[arrays.origins], arrays.up)
        super_arrays = arrays._replace(starts=links.starts, ends=links.ends, origins=entries)
        floods = Floods(super_arrays, counts, resend=True, acknowledged=False, answers=NO_ANSWERS)
        asked = np.full((len(arrays.up), 2), -1, np.int64)
        for search in np.flatnonzero(entries != NOBODY).tolist():
            started = floods.clock
            entry = int(entries[search])
            count = floods.flood(search, self.ttl, started)
            _return_names(
                arrays, counts, search, entry, caches, probability(self.stale),
                floods.waves, count, started, asked,
            )  # fmt: skip

    def upkeep(self, scene: Scene, joins: int, leaves: int, changes: int) -> Upkeep:
        """The cost of keeping the indexes of the super-nodes current.

        A node that joins tells its super-nodes everything that it holds. When a super-node departs,
        its leaf nodes tell another one. A departing node is a super-node with probability `share`,
        so on average each departure causes `caches` such messages.
        """
        messages = (joins + leaves + changes) * self.caches
        copies_per_node = len(scene.copies.holders) // scene.overlay.size
        entries = ((joins + leaves) * copies_per_node + changes) * self.caches
        caches, _ = self.layout(np.uint64(scene.seed % (1 << 64)), scene.up)
        copies = scene.copies
        owners = np.repeat(np.arange(copies.contents), copies.counts).astype(np.int64)
        kept = (owners[:, None] * scene.overlay.size + caches[copies.holders])[
            caches[copies.holders] != NOBODY
        ]
        held = owners * scene.overlay.size + copies.holders
        knowing = np.setdiff1d(kept, held)
        could_tell = len(knowing) / max(1, copies.contents)
        return Upkeep(messages, messages * ENVELOPE_BYTES + entries * ENTRY_BYTES, could_tell)

    def layout(self, seed: np.uint64, up: Bools) -> tuple[Int32s, Csr]:
        """The super-nodes of each node, and the links among the super-nodes.

        The first has the shape (n, caches), with -1 in unused places. The row of a super-node
        contains only that node.
        """
        nodes = len(up)
        members = np.flatnonzero(up) if self.repaired else np.arange(nodes)
        count = min(len(members), max(1, round(self.share * nodes)))
        order = np.argsort(draws(seed, nodes, _SUPER)[members], kind="stable")
        supers = np.sort(members[order[:count]]).astype(np.int32)
        caches = np.full((nodes, self.caches), NOBODY, np.int32)
        one, other = _draw_links(seed, supers, self.links, caches)
        return caches, from_edges("super-nodes", nodes, one, other)


def _first_online(caches: Int32s, up: Bools) -> Int32s:
    """The first super-node of each row that is online; -1 without one."""
    good = (caches != NOBODY) & up[caches]
    first = np.argmax(good, axis=1)
    return np.where(good.any(axis=1), caches[np.arange(len(caches)), first], np.int32(NOBODY))


@compiled
def _draw_links(
    seed: np.uint64, supers: Int32s, links: Word, caches: Int32s
) -> tuple[Int32s, Int32s]:
    """Draw each node's super-nodes into `caches`, and the links among the super-nodes.

    Returns both ends of each link.
    """
    count = len(supers)
    wanted = min(links, count - 1)
    one = np.empty(count * wanted, np.int32)
    other = np.empty(count * wanted, np.int32)
    chosen = np.empty(max(wanted, min(caches.shape[1], count)), np.int32)
    for node in range(len(caches)):
        _draw_distinct(
            seed, node, _CACHE, supers, np.int64(NOBODY), min(caches.shape[1], count), chosen
        )
        for slot in range(min(caches.shape[1], count)):
            caches[node, slot] = chosen[slot]
    for at in range(count):
        for slot in range(caches.shape[1]):
            caches[supers[at], slot] = NOBODY if slot else supers[at]
        _draw_distinct(
            seed, np.int64(supers[at]), _LINK, supers, np.int64(supers[at]), wanted, chosen
        )
        for link in range(wanted):
            one[at * wanted + link] = supers[at]
            other[at * wanted + link] = chosen[link]
    return one, other


@compiled
def _draw_distinct(
    seed: np.uint64,
    node: Word,
    purpose: np.uint64,
    among: Int32s,
    excluded: Word,
    count: Word,
    chosen: Int32s,
) -> None:
    """Draw `count` different elements of `among`, none of them `excluded`."""
    drawn = np.int64(0)
    turn = np.uint64(0)
    while drawn < count:
        pick = among[below(draw(seed, np.uint64(node), purpose, turn), len(among))]
        turn += np.uint64(1)
        if pick == excluded:
            continue
        for at in range(drawn):
            if chosen[at] == pick:
                break
        else:
            chosen[drawn] = pick
            drawn += 1


@compiled
def _return_names(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    entry: Word,
    caches: Int32s,
    stale: np.uint64,
    waves: Int64s,
    count: Word,
    started: Word,
    asked: Int64s,
) -> None:
    """Each super-node that was asked names the holders that it knows."""
    origin = np.int64(arrays.origins[search])
    round_trip_us: Word = np.int64(0)
    if entry != origin:
        count_message(counts, search, ASK, entry)
        round_trip_us = one_way_us(arrays, arrays.numbers[search], origin, entry) + one_way_us(
            arrays, arrays.numbers[search], entry, origin
        )
    reached = 0
    for wave in range(count):
        if wave == 0 or waves[wave, NEW]:
            asked[waves[wave, NODE], 0] = search
            asked[waves[wave, NODE], 1] = wave
            if waves[wave, NODE] != origin:
                reached += 1
    counts.reached[search] = reached
    counts.duplicates[search] = counts.kinds[search, ASK] - reached
    names = _count_names(
        arrays, counts, search, caches, asked, waves, count, started, round_trip_us, stale
    )
    # A leaf's super-node forwards all answers to it, or one without names if there are none.
    nothing = counts.found[search] == 0
    for wave in range(count):
        if names[wave] or (wave == 0 and nothing):
            return_answer(counts, search, waves, wave, answer_kind(names[wave]))
            if entry != origin:
                count_message(counts, search, answer_kind(names[wave]), origin)


@compiled
def _count_names(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    caches: Int32s,
    asked: Int64s,
    waves: Int64s,
    count: Word,
    started: Word,
    round_trip_us: Word,
    stale: np.uint64,
) -> Int64s:
    """The number of holders that each wave's super-node names; the origin learns of them."""
    origin = np.int64(arrays.origins[search])
    content = np.int64(arrays.contents[search])
    names = np.zeros(count, np.int64)
    for holder in holders_of(arrays, content):
        if holder == origin or not is_listed(arrays, holder, content, stale):
            continue
        best_us = best_hops = np.int64(-1)
        for cache in caches[holder]:
            if cache == NOBODY or asked[cache, 0] != search:
                continue
            wave = asked[cache, 1]
            names[wave] += 1
            when = waves[wave, OPENED] - started + waves[wave, BACK] + round_trip_us
            hops = waves[wave, DEPTH] + (1 if round_trip_us > 0 else 0)
            if best_us < 0 or when < best_us or (when == best_us and hops < best_hops):
                best_us = when
                best_hops = hops
        if best_us >= 0:
            record_found(arrays, counts, search, holder, best_hops, best_us)
    return names
