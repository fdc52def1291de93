"""Digests of neighbours: each node knows, as Bloom filters, what the nodes within r hops hold.

Lists of neighbours' contents were proposed for Gnutella as *one-hop replication* (Lv, Ratnasamy and
Shenker, IPTPS 2002; "Gia", Chawathe et al., SIGCOMM 2003), and Bloom filters (Bloom 1970) of nodes
several hops away by Rhea and Kubiatowicz (INFOCOM 2002).

A query goes to all nodes within `ttl` hops, as the protocol's flood does. Each answers for itself
and names the nodes within `radius` hops whose digests match. The origin then asks these directly,
because a digest can be wrong: it may match by chance, at a stated rate, or its owner may be
offline. A copy counts as discovered when it is named, before the holder confirms it.

Digests spread over links that have both ends online. Not modelled: digests that are late.
"""

from dataclasses import dataclass
from decimal import ROUND_CEILING, Decimal
from typing import Annotated

import numpy as np
from msgspec import Meta

from meshpacs_sim.kernel.compiler import Word, compiled, draw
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
    CLOSED,
    NEAR_HOPS,
    NEAR_NODE,
    PART,
    CompiledStrategy,
    SceneArrays,
    SearchCounts,
    answer_kind,
    count_message,
    happens,
    is_listed,
    nearby_buffers,
    nodes_within,
    probability,
    purpose,
    record_found,
)
from meshpacs_sim.strategies.strategy import (
    ENVELOPE_BYTES,
    MEMBERSHIP_BYTES,
    Bools,
    Int32s,
    Int64s,
    Scene,
    Share,
    Upkeep,
)

KEY_BYTES = 32
"""Bytes for one content in an exact digest, or in the notice of a change: a SHA-256."""

_FALSE_POSITIVE = purpose("digests/false positive")


@dataclass(frozen=True)
class Digests(CompiledStrategy):
    """Nodes have digests of what others within `radius` hops hold, and name those that match a
    query from within `ttl` hops (Bloom filters: Rhea and Kubiatowicz 2002; one hop: Gia, 2003).
    """

    radius: Annotated[int, Meta(ge=0, le=4)] = 1
    """Hops that a digest travels; 0: each node answers only for itself."""
    ttl: Annotated[int, Meta(ge=0, le=16)] = 1
    """Hops that a query travels; 0: the origin uses only its own digests."""
    false_positives: Annotated[float, Meta(ge=0, lt=1)] = 0.01
    """Probability that a digest matches a content that its owner does not hold; 0: exact digests.
    """
    stale: Share = 1.0
    """Share of copies at offline nodes whose digests are still kept."""

    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """For each search flood with the TTL, then ask the nodes that were named."""
        false_positive = probability(self.false_positives)
        stale = probability(self.stale)
        floods = Floods(arrays, counts, resend=True, acknowledged=False, answers=NO_ANSWERS)
        seen, near = nearby_buffers(len(arrays.up))
        asked = np.full((len(arrays.up), 2), -1, np.int64)
        wrong = np.empty(len(arrays.up), np.int64)
        for search in range(len(arrays.origins)):
            started = floods.clock
            count = floods.flood(search, self.ttl, started)
            _return_names(
                arrays, counts, search, self.radius, false_positive, stale,
                floods.waves, count, started, seen, near, asked, wrong,
            )  # fmt: skip

    def upkeep(self, scene: Scene, joins: int, leaves: int, changes: int) -> Upkeep:
        """Each change goes once to all nodes within `radius` hops; a node that joins gets their
        digests.

        Direct neighbours notice by themselves that a node has left; nodes further away are told.
        """
        overlay = scene.overlay
        copies = scene.copies
        pairs, knowers = _count_knowers(
            overlay.starts, overlay.ends, scene.up, copies.starts, copies.holders, self.radius
        )
        alive = max(1, int(np.count_nonzero(scene.up)))
        news = changes * pairs // alive
        given = 2 * joins * pairs // alive
        gone = leaves * pairs // alive if self.radius > 1 else 0
        sent_bytes = (
            news * (ENVELOPE_BYTES + KEY_BYTES)
            + given * (ENVELOPE_BYTES + self.digest_bytes(len(copies.holders) // overlay.size))
            + gone * MEMBERSHIP_BYTES
        )
        return Upkeep(news + given + gone, sent_bytes, knowers / max(1, copies.contents))

    def digest_bytes(self, entries: int) -> int:
        """Size of a digest with n `entries`: a Bloom filter of n ln(1/p) / (ln 2)^2 bits."""
        if not self.false_positives:
            return entries * KEY_BYTES
        # Decimal's logarithms are rounded correctly, so they are the same on every host.
        bits = -entries * Decimal(self.false_positives).ln() / Decimal(2).ln() ** 2
        return int((bits / 8).to_integral_value(ROUND_CEILING))


@compiled
def _return_names(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    radius: Word,
    false_positive: np.uint64,
    stale: np.uint64,
    waves: Int64s,
    count: Word,
    started: Word,
    seen: Int64s,
    near: Int64s,
    asked: Int64s,
    wrong: Int64s,
) -> None:
    """Count the answers that name the owners of matching digests, and the queries to these owners.

    The nodes that the flood reached name the owners, and the origin then asks them directly.
    """
    origin = np.int64(arrays.origins[search])
    content = np.int64(arrays.contents[search])
    centres = np.int64(0)
    for wave in range(count):
        if wave == 0 or waves[wave, NEW]:
            node = waves[wave, NODE]
            asked[node, 0] = search
            asked[node, 1] = wave
            near[centres, NEAR_NODE] = node
            centres += 1
    first = arrays.copy_starts[content]
    last = arrays.copy_starts[content + 1]
    wrong_count = 0
    if false_positive:
        near_count = nodes_within(
            arrays.starts, arrays.ends, arrays.up, centres, radius, seen, near
        )
        for row in range(near_count):
            node = near[row, NEAR_NODE]
            bits = draw(arrays.seed, np.uint64(node), _FALSE_POSITIVE, np.uint64(content))
            at = first + np.searchsorted(arrays.holders[first:last], node)
            holds = at < last and arrays.holders[at] == node
            if happens(bits, false_positive) and not holds:
                wrong[wrong_count] = node
                wrong_count += 1
    names = np.zeros(count, np.int64)
    for number in range(last - first + wrong_count):
        holds = number < last - first
        node = np.int64(arrays.holders[first + number]) if holds else wrong[number - last + first]
        if node != origin and is_listed(arrays, node, content, stale):
            near[0, NEAR_NODE] = node
            near_count = nodes_within(
                arrays.starts, arrays.ends, arrays.up, np.int64(1), radius, seen, near
            )
            _name_node(
                arrays, counts, search, node, holds, started, asked, waves, names, near[:near_count]
            )
    for wave in range(1, count):
        if names[wave]:
            return_answer(counts, search, waves, wave, answer_kind(names[wave]))


@compiled
def _name_node(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    node: Word,
    holds: bool,
    started: Word,
    asked: Int64s,
    waves: Int64s,
    names: Int64s,
    near: Int64s,
) -> None:
    """Handle a node whose digest matches the query.

    All nodes near it that received the query name it to the origin, which then asks it directly,
    unless it has answered the flood. `holds` is False for a false positive. `asked` has the last
    search that reached each node, and its wave; `names` counts the names that each wave returns.
    """
    best_us = best_hops = np.int64(-1)
    for row in range(len(near)):
        place = near[row, NEAR_NODE]
        if asked[place, 0] != search or not arrays.up[place] or (place == node and not holds):
            continue
        wave = asked[place, 1]
        names[wave] += 1
        when = waves[wave, OPENED] - started + waves[wave, BACK]
        hops = waves[wave, DEPTH] + near[row, NEAR_HOPS]
        if best_us < 0 or when < best_us or (when == best_us and hops < best_hops):
            best_us = when
            best_hops = hops
    if best_us < 0:
        return
    if holds:
        record_found(arrays, counts, search, node, best_hops, best_us)
    if asked[node, 0] == search:
        if holds:
            return
        counts.duplicates[search] += 1
    counts.kinds[search, ASK] += 1
    if arrays.up[node]:
        counts.load[node] += 1
        if asked[node, 0] != search:
            counts.reached[search] += 1
        count_message(counts, search, PART if holds else CLOSED, arrays.origins[search])


@compiled
def _count_knowers(
    starts: Int64s,
    ends: Int32s,
    up: Bools,
    copy_starts: Int64s,
    holders: Int32s,
    radius: Word,
) -> tuple[Word, Word]:
    """Count who knows about whom: returns (pairs, knowers).

    `pairs` counts the ordered pairs of online nodes that have each other's digest. `knowers` counts
    the other online nodes within `radius` hops of a content's holders, summed over all contents.
    """
    seen, near = nearby_buffers(len(up))
    pairs = knowers = np.int64(0)
    for node in range(len(up)):
        if up[node]:
            near[0, NEAR_NODE] = node
            for row in range(nodes_within(starts, ends, up, np.int64(1), radius, seen, near)):
                if row > 0 and up[near[row, NEAR_NODE]]:
                    pairs += 1
    for content in range(len(copy_starts) - 1):
        centres = np.int64(0)
        for at in range(copy_starts[content], copy_starts[content + 1]):
            near[centres, NEAR_NODE] = holders[at]
            centres += 1
        for row in range(nodes_within(starts, ends, up, centres, radius, seen, near)):
            if row >= centres and up[near[row, NEAR_NODE]]:
                knowers += 1
    return pairs, knowers
