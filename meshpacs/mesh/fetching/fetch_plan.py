"""Decides which leaves to request from which holder, without I/O (PROTOCOL 9.3).

The caller sends the requests that `next_wants` returns, verifies and writes what arrives, and
reports the result to the plan.

Contents are requested in the order of the entries, after the preferred ones. Each holder has a
window of requested bytes and gets the next leaves that no other holder was asked for. So several
holders share a study, and large contents too, in runs of a few leaves. (With one holder for each
content, a single slide image of 4 GiB would come from one holder alone.)

The leaves of a content can be verified only with its *leaf list*, which has their digests and is
requested first if there are several. After a wrong leaf or list the holder is not asked for that
content again, and after `MAX_WRONG` of them it is dropped. A holder that only lacks a leaf is
still asked for the others, so damage in different leaves at two holders loses nothing.

The holders' connections are rarely equal, and a request cannot be withdrawn. So the caller, which
has a clock, reports their speeds, and three rules keep a slow or frozen one from delaying a fetch:

- Each holder is asked only for what it sends in about a second, as in libtorrent's request queue.
- A holder that is far slower than another is *spared*: it is asked only for what that one lacks.
- A holder *takes over* a leaf that it would deliver much sooner than the holder that was asked, if
  it has nothing else to do or a viewer waits for the leaf. This is a stricter form of BitTorrent's
  end game (BEP 3). The first copy to arrive is used, and the duplicate is nobody's fault.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from heapq import heappop, heappush

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import LEAF_BYTES, MAX_WANTS_PER_REQUEST
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.mesh.fetching.partial_content import PartialContent

WINDOW_BYTES = 8 * 1024 * 1024
"""Maximum bytes in flight from one holder: 80 MB/s at a round trip of 100 ms."""

WINDOW_CHUNKS = 2_048
"""Maximum chunks in flight from one holder, which matters if instances are tiny."""

COPY_WINDOW_BYTES = 1024 * 1024
"""The window for copies: the bytes that can still arrive after a user's fetch has begun. At 20
Mbit/s this takes 0.4 s."""

BATCH_BYTES = 4 * 1024 * 1024
"""Bytes that must be free in a window before the next request is sent.

It is the amount that a holder reads from its disk at once. A small window is refilled sooner, or
the link would be idle for a round trip each time.
"""

MAX_WINDOW_FACTOR = 4
"""Maximum growth factor of a window for compressed chunks, as windows count bytes on the wire."""

WINDOW_STEP = 0.5
"""Maximum increase of the growth factor of a window in one step.

Windows grow slowly, because chunks in flight cannot use a codec that is ready a moment later.
"""

AHEAD_S = 1.0
"""With several holders, a window is what its holder sends in this time, plus one leaf."""

SPARING_RATIO = 6
"""A holder is spared if another is this many times as fast. It would add little, and its internet
connection also carries its clinic's telephone."""

TAKEOVER_RATIO = 2
"""A holder takes over a leaf if the other one would need this many times as long."""

ASSUMED_BYTES_S = 2_500_000
"""The speed that is assumed of a holder that was not measured: 20 Mbit/s."""

LISTS = 64
"""Maximum leaf lists in flight from one holder."""

LIST_BYTES = 4 * 1024 * 1024
"""Maximum bytes of leaf lists in flight from one holder: two of the largest, for 64 GiB each."""

LOOK_AHEAD = 128
"""Maximum contents that one search for leaves to request skips because they lack a leaf list."""

MAX_WRONG = 3
"""Wrong leaves and lists after which a holder is dropped. A bad disk can cause a single one."""

MAX_GAPS = 16
"""Missing leaves of one content after which a holder counts as lacking all of it."""


class _Holder(Mutable):
    node: NodeId
    queue: list[int] = field(default_factory=list)
    """A heap of positions of contents that may have leaves to request; some are out of date."""
    flight: dict[tuple[Digest, int], int] = field(default_factory=dict)
    """The leaves in flight from this holder in the order of the requests, and their sizes."""
    flight_bytes: int = 0
    lists: dict[Digest, int] = field(default_factory=dict)
    """Requested leaf lists and their sizes."""
    wrong: int = 0
    factor: float = 1.0
    """The compression ratio of this holder's last chunks."""
    came_bytes: int = 0
    wire_bytes: int = 0
    """Plain bytes and bytes on the wire since `factor` was set."""
    bytes_s: float | None = None
    """The holder's speed on the wire; None while it is unknown."""
    outpaced_by: frozenset[NodeId] = frozenset()
    """The holders that are far faster. This one is not asked for their contents."""

    def ask(self, content: PartialContent, index: int) -> int:
        """Record that a leaf is requested from this holder, and return the leaf's size."""
        size = content.leaf_bytes(index)
        content.asked[index] = self.node
        self.flight[content.root, index] = size
        self.flight_bytes += size
        return size

    def outpaces(self, other: "_Holder") -> bool:
        """Whether this holder is known to be far faster than the other."""
        if self.bytes_s is None or other.bytes_s is None:
            return False
        return self.bytes_s > SPARING_RATIO * other.bytes_s

    def may_list(self, size_bytes: int) -> bool:
        """Whether another leaf list can be requested."""
        if not self.lists:
            return True
        return len(self.lists) < LISTS and sum(self.lists.values()) + size_bytes <= LIST_BYTES


class Wants(Frozen):
    """A request to a holder: first the leaf lists, then ranges of leaves."""

    lists: tuple[Digest, ...] = ()
    ranges: tuple[tuple[Digest, int, int], ...] = ()
    """Root, first leaf, number of leaves: as in `WantChunks`."""

    def __bool__(self) -> bool:
        return bool(self.lists or self.ranges)


class LeafAccepted(Frozen):
    """The result for a leaf or leaf list that was correct, or is no longer needed."""

    whole: bool = False
    """Whether the content is complete."""


class Bad(Frozen):
    """The result for a leaf or leaf list that was wrong, which is the holder's fault."""

    node: NodeId
    root: Digest
    index: int | None
    """The number of the leaf; None for the leaf list."""
    dropped: bool
    """Whether the holder was dropped, so that the link can be closed."""


class FetchPlan:
    """The plan of one fetch. Holders can be added at any time; the caller drops lost ones."""

    def __init__(
        self,
        entries: Iterable[InstanceEntry],
        present: Collection[Digest] = (),
        *,
        window_bytes: int = WINDOW_BYTES,
    ) -> None:
        """Plan to fetch these entries in this order, except those whose roots are `present`."""
        self.entries = tuple(entries)
        self.window_bytes = window_bytes
        self.wire_bytes: Counter[NodeId] = Counter()
        """Bytes received from each holder, as they were on the wire."""
        self._preferred: list[PartialContent] = []
        self._awaited: frozenset[Digest] = frozenset()
        """The contents that viewers wait for."""
        self._is_shared = False
        """Whether several holders are compared, so that their windows follow their speeds."""
        self._contents: list[PartialContent] = []
        self._by_root: dict[Digest, PartialContent] = {}
        for entry in self.entries:
            if entry.root in self._by_root:
                continue
            content = PartialContent(len(self._contents), entry.root, entry.size_bytes)
            if entry.root in present:
                content.prefix = content.count
            self._contents.append(content)
            self._by_root[entry.root] = content
        self._holders: dict[NodeId, _Holder] = {}
        self._open = sum(not content.whole for content in self._contents)
        self._obtainable: set[int] = set()
        """Positions of the incomplete contents that the holders can complete."""

    # ------------------------------------------------------------ progress

    @property
    def done(self) -> bool:
        """Whether every entry is complete."""
        return not self._open and not self.lacking

    @property
    def stuck(self) -> bool:
        """Whether the current holders can complete none of the missing contents."""
        return not self.done and not self._obtainable

    @property
    def lacking(self) -> tuple[InstanceEntry, ...]:
        """The entries that are not complete."""
        return tuple(entry for entry in self.entries if not self._has(entry))

    @property
    def coming(self) -> bool:
        """Whether any leaf is in flight that has not arrived from another holder."""
        return any(
            self._by_root[root].asked.get(index) == holder.node
            for holder in self._holders.values()
            for root, index in holder.flight
        )

    def _has(self, entry: InstanceEntry) -> bool:
        # A root covers the size, so an entry with another size, or without content, is false.
        content = self._by_root[entry.root]
        return content.whole and 0 < content.size_bytes == entry.size_bytes

    # ------------------------------------------------------------ holders

    def add_holder(self, node: NodeId, roots: Iterable[Digest]) -> None:
        """Add a holder, or more contents of it. Contents that are not needed are ignored."""
        holder = self._holders.setdefault(node, _Holder(node))
        for root in roots:
            content = self._by_root.get(root)
            if content is None or content.whole or node in content.holders:
                continue
            content.holders.add(node)
            self._review(content)
            heappush(holder.queue, content.position)

    def drop_holder(self, node: NodeId) -> None:
        """Remove a holder, so that others are asked for its leaves."""
        holder = self._holders.pop(node, None)
        if holder is None:
            return
        for content in self._contents:
            self._exclude(content, node)
        for root, index in list(holder.flight):
            self._release(self._by_root[root], index, node)
        self._compare_speeds()

    def note_speeds(self, speeds: Mapping[NodeId, float | None]) -> None:
        """Record the bytes per second that the holders send on the wire; None if unknown.

        Include the holders that are still being dialled. Otherwise the first to answer would get a
        full window, however slow it is.
        """
        self._is_shared = len(speeds) > 1
        for holder in self._holders.values():
            holder.bytes_s = speeds.get(holder.node)
        self._compare_speeds()

    def _compare_speeds(self) -> None:
        """Decide which holders are spared."""
        holders = self._holders.values()
        for holder in holders:
            faster = frozenset(other.node for other in holders if other.outpaces(holder))
            if holder.outpaced_by - faster:
                # While it was spared, `next_wants` has removed contents from its queue.
                holder.queue = [content.position for content in self._contents if not content.whole]
            holder.outpaced_by = faster

    def is_spared(self, node: NodeId) -> bool:
        """Whether another holder is far faster than this one."""
        return node in self._holders and bool(self._holders[node].outpaced_by)

    def is_sending(self, node: NodeId) -> bool:
        """Whether any leaf is in flight from this holder."""
        return node in self._holders and bool(self._holders[node].flight)

    def _exclude(self, content: PartialContent, node: NodeId) -> None:
        content.holders.discard(node)
        content.gaps.pop(node, None)
        self._review(content)

    def _review(self, content: PartialContent) -> None:
        """Follow a change of a content's holders or leaves."""
        if not content.is_obtainable:
            self._obtainable.discard(content.position)
        elif content.position not in self._obtainable:
            self._obtainable.add(content.position)
            if content.gaps:  # `next_wants` has removed it from the queues
                self._offer(content)

    # ------------------------------------------------------------ requests

    def next_wants(self, node: NodeId, most_bytes: int | None = None) -> Wants:
        """The next request to this holder, which ends at `most_bytes`. The caller must send it."""
        holder = self._holders.get(node)
        if holder is None or not self._may_ask(holder):
            return Wants()
        free = self._window(holder) - holder.flight_bytes
        free = free if most_bytes is None else min(free, most_bytes)
        lists: list[Digest] = []
        ranges: list[tuple[Digest, int, int]] = []
        waiting: set[int] = set()
        preferred = self._preferred[::-1]
        if self._awaited:
            free = self._take_over(holder, free, ranges, only=self._awaited)
        while (
            (preferred or holder.queue)
            and free > 0
            and len(holder.flight) < WINDOW_CHUNKS
            and len(ranges) < MAX_WANTS_PER_REQUEST
            and len(waiting) < LOOK_AHEAD
        ):
            # Preferred instances come first, then those in the holder's queue.
            is_queued = not preferred
            content = self._contents[heappop(holder.queue)] if is_queued else preferred.pop()
            if content.position in waiting or content.settled or node not in content.holders:
                continue
            if content.position not in self._obtainable:
                continue
            if any(fast in content.holders - content.gaps.keys() for fast in holder.outpaced_by):
                continue
            if not content.listed:
                # Lists are small, so each holder is asked, and none waits for a slow one's list.
                if content.root not in holder.lists and holder.may_list(content.count * 32):
                    holder.lists[content.root] = content.count * 32
                    lists.append(content.root)
            else:
                free = self._take_runs(holder, content, free, ranges)
            if is_queued and not content.settled:  # a preferred one is still in the queue
                waiting.add(content.position)
        for position in sorted(waiting):  # an instance stays in the queue until it is settled
            heappush(holder.queue, position)
        self._take_over(holder, free, ranges)
        return Wants(tuple(lists), tuple(ranges))

    def _wire_window(self, holder: _Holder) -> int:
        """The bytes on the wire that may be in flight from a holder."""
        if not self._is_shared:
            return self.window_bytes
        return min(self.window_bytes, round((holder.bytes_s or 0) * AHEAD_S) + LEAF_BYTES)

    def _window(self, holder: _Holder) -> int:
        """The plain bytes that may be in flight from a holder."""
        return round(self._wire_window(holder) * holder.factor)

    def _may_ask(self, holder: _Holder) -> bool:
        free = self._window(holder) - holder.flight_bytes
        window = self._wire_window(holder)
        least = min(BATCH_BYTES, max(window - BATCH_BYTES, window // 4))
        return not holder.flight or free >= least

    def _take_runs(
        self,
        holder: _Holder,
        content: PartialContent,
        free: int,
        ranges: list[tuple[Digest, int, int]],
    ) -> int:
        """Request runs of one content while the window has free bytes. Return the free bytes."""
        while free > 0 and (run := content.free_run(holder.node)):
            taken = []
            for index in run:
                if free <= 0:
                    break
                free -= holder.ask(content, index)
                taken.append(index)
            ranges.append((content.root, taken[0], len(taken)))
        return free

    def _take_over(
        self,
        holder: _Holder,
        free: int,
        ranges: list[tuple[Digest, int, int]],
        only: Collection[Digest] | None = None,
    ) -> int:
        """Request leaves that other holders would deliver much later. Return the free bytes.

        With `only`, the leaves of all other contents stay where they are.
        """
        own_bytes_s = ASSUMED_BYTES_S if holder.bytes_s is None else holder.bytes_s
        for other in self._holders.values():
            if other is holder or other.bytes_s is None or other.node in holder.outpaced_by:
                continue
            queued_bytes = other.flight_bytes
            # Begin at the end of the other's queue, so that the two meet in the middle.
            for (root, index), size in reversed(other.flight.items()):
                if free <= 0 or len(holder.flight) >= WINDOW_CHUNKS:
                    return free
                # Both times are bytes over speed, compared without a division: a speed can be 0.
                own_bytes = holder.flight_bytes + size
                if queued_bytes * own_bytes_s <= TAKEOVER_RATIO * own_bytes * other.bytes_s:
                    break
                queued_bytes -= size
                content = self._by_root[root]
                is_due = content.asked.get(index) == other.node
                can_send = content.is_at(holder.node, index) and (root, index) not in holder.flight
                if is_due and can_send and (only is None or root in only):
                    free -= holder.ask(content, index)
                    ranges.append((root, index, 1))
        return free

    def prefer(self, roots: Iterable[Digest], awaited: Iterable[Digest] = ()) -> None:
        """From now on request these contents first, in this order. Replaces the last preference.

        Viewers wait for the `awaited` contents, so their leaves are taken over before all others.
        """
        self._awaited = frozenset(awaited)
        self._preferred = [self._by_root[root] for root in roots if root in self._by_root]

    # ------------------------------------------------------------ answers

    def needs_list(self, root: Digest) -> bool:
        """Whether the leaf list of this content is needed and not here."""
        content = self._by_root.get(root)
        return content is not None and not content.listed

    def listed(self, node: NodeId, root: Digest, present: int | None) -> LeafAccepted | Bad:
        """Record the result of verifying a leaf list.

        `present` is the number of leaves before the first missing one; None if the list is wrong.
        """
        content = self._by_root.get(root)
        if content is None:
            return LeafAccepted()
        self._forget_list(content, node)
        if content.listed:
            return LeafAccepted()
        if present is None:
            return self._wrong(node, content, None)
        content.listed = True
        content.prefix = min(present, content.count)
        self._offer(content)
        return self._accepted(content)

    def came(self, node: NodeId, root: Digest, index: int) -> bool:
        """Record that a leaf has arrived. If this returns True, verify it and call `checked`.

        The leaf frees its part of the holder's window at once, so that the holder need not wait for
        this node's disk. Of a leaf that was requested twice only the first copy is verified,
        because the stage would call a second one wrong.
        """
        content = self._by_root.get(root)
        if content is None:
            return False
        senders = self._senders(root, index)
        if node in senders:
            holder = self._holders[node]
            holder.flight_bytes -= holder.flight.pop((root, index))
            is_first = content.asked.get(index) in senders
            if is_first:
                content.asked[index] = node
        return content.asked.get(index) == node

    def note_sizes(self, node: NodeId, size_bytes: int, wire_bytes: int) -> None:
        """Record the plain size of a received leaf, and its size on the wire."""
        self.wire_bytes[node] += wire_bytes
        if (holder := self._holders.get(node)) is not None:
            holder.came_bytes += size_bytes
            holder.wire_bytes += wire_bytes
            if holder.came_bytes >= self.window_bytes:
                factor = holder.came_bytes / max(1, holder.wire_bytes)
                holder.factor = max(
                    1.0, min(factor, holder.factor + WINDOW_STEP, MAX_WINDOW_FACTOR)
                )
                holder.came_bytes = holder.wire_bytes = 0

    def ask_again(self, node: NodeId, root: Digest, index: int) -> None:
        """Request a leaf again that arrived but cannot be verified, without blaming its holder."""
        self._release(self._by_root[root], index, node)

    def may_ask(self, node: NodeId) -> bool:
        """Whether this holder's window has enough free bytes for another request."""
        holder = self._holders.get(node)
        return holder is not None and self._may_ask(holder)

    def checked(self, node: NodeId, root: Digest, index: int, *, right: bool) -> LeafAccepted | Bad:
        """Record that a leaf was verified and written, or that it was wrong."""
        self.came(node, root, index)
        content = self._by_root.get(root)
        if content is None or not content.lacks(index):
            return LeafAccepted()
        if not right:
            self._release(content, index, node)
            return self._wrong(node, content, index)
        content.add(index)
        return self._accepted(content)

    def _accepted(self, content: PartialContent) -> LeafAccepted:
        if content.whole:
            self._open -= 1
        self._review(content)
        return LeafAccepted(content.whole)

    def missing(self, node: NodeId, root: Digest) -> None:
        """Note that the holder does not have this content."""
        content = self._by_root.get(root)
        holder = self._holders.get(node)
        if content is None or holder is None:
            return
        self._exclude(content, node)
        self._forget_list(content, node)
        in_flight = [index for asked, index in holder.flight if asked == root]
        self._forget_leaves(holder, content, in_flight)

    def missing_leaf(self, node: NodeId, root: Digest, skipped: range) -> None:
        """Note that the holder lacks the first of these leaves, and has not sent the others."""
        content = self._by_root[root]
        gaps = content.gaps.get(node, set()) | {skipped.start}
        if node not in content.holders or len(gaps) >= min(content.count, MAX_GAPS):
            self.missing(node, root)
            return
        content.gaps[node] = gaps
        self._review(content)
        self._forget_leaves(self._holders[node], content, skipped)

    def _wrong(self, node: NodeId, content: PartialContent, index: int | None) -> Bad:
        self._exclude(content, node)
        self._offer(content)
        holder = self._holders.get(node)
        dropped = False
        if holder is not None:
            holder.wrong += 1
            dropped = holder.wrong >= MAX_WRONG
            if dropped:
                self.drop_holder(node)
        return Bad(node, content.root, index, dropped)

    # ------------------------------------------------------------ requests that go to others

    def _release(self, content: PartialContent, index: int, node: NodeId) -> None:
        """Expect a leaf no longer from this holder, but from one that has it in flight, or any."""
        if content.asked.get(index) != node:
            return
        if senders := self._senders(content.root, index):
            content.asked[index] = senders[0]
        else:
            del content.asked[index]
            self._offer(content)

    def _senders(self, root: Digest, index: int) -> list[NodeId]:
        """The holders from which a leaf is in flight."""
        return [node for node, holder in self._holders.items() if (root, index) in holder.flight]

    def _forget_leaves(
        self, holder: _Holder, content: PartialContent, indexes: Iterable[int]
    ) -> None:
        for index in indexes:
            holder.flight_bytes -= holder.flight.pop((content.root, index), 0)
            self._release(content, index, holder.node)
        self._offer(content)  # also to the holders that were spared for this one

    def _forget_list(self, content: PartialContent, node: NodeId) -> None:
        holder = self._holders.get(node)
        if holder is not None:
            holder.lists.pop(content.root, None)

    def _offer(self, content: PartialContent) -> None:
        """Queue a content at each of its holders, because some of its leaves can be requested."""
        for holder in self._holders.values():
            if holder.node in content.holders:
                heappush(holder.queue, content.position)
