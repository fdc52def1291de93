"""Requests instances from the holders of one fetch, each over its own link (PROTOCOL 9.3).

`BulkClient` sends requests over one link. `HolderSessions` connects to all holders, gets their
manifests, and requests the leaves that the plan assigns to each. It dials a lost holder again if
that has sent anything useful since the last dial. Meanwhile others are asked for its leaves.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager

import trio

from meshpacs.archive.writers.staging import ReceivedLeaf, WrongLeaf
from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import PeerFault, Refused, Unavailable, ungrouped
from meshpacs.common.ids import Digest, NodeId, short
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import LEAF_BYTES, MAX_MANIFESTS_BYTES
from meshpacs.common.logger import log
from meshpacs.common.structs import Mutable, field
from meshpacs.compression.codecs import Undecodable
from meshpacs.compression.compressor import ZSTD_CODECS, Codecs
from meshpacs.mesh.fetching.bulk_server import STALL_S
from meshpacs.mesh.fetching.fetch_plan import Bad, FetchPlan, LeafAccepted
from meshpacs.mesh.fetching.manifest import StudyManifests
from meshpacs.mesh.fetching.manifest_store import VerifiedManifests
from meshpacs.mesh.fetching.stage_writer import StageWriter
from meshpacs.mesh.protocol import messages
from meshpacs.mesh.protocol.messages import Message
from meshpacs.mesh.transport.dialer import RelayBusy
from meshpacs.mesh.transport.link import MessageChannel

Bulk = Callable[[NodeId], AbstractAsyncContextManager[MessageChannel]]
"""Dials a bulk link to a member, which is closed at the end of the context."""

Answer = messages.Leaves | messages.Chunk | messages.CompressedChunk | messages.Missing


# ---------------------------------------------------------------- one link


class _ExpectedLeaves(Mutable):
    """Requested leaves of one content, from `index` on."""

    request: int
    root: Digest
    index: int
    end: int
    codecs: tuple[int, ...]


class _ExpectedList(Mutable):
    """A requested leaf list."""

    request: int
    root: Digest


class BulkClient:
    """Sends requests over one link and receives the answers, which come in the same order.

    One task can send while another receives.
    """

    def __init__(self, link: MessageChannel, stall_s: float = STALL_S) -> None:
        """The client must be the link's only reader."""
        self._link = link
        self._stall_s = stall_s
        self._request = 0
        self._expected: deque[_ExpectedLeaves | _ExpectedList] = deque()
        self._requested = trio.Event()

    async def manifests(self, studies: Sequence[str]) -> tuple[StudyManifests, ...]:
        """Get the manifests of each study. No other request may be open.

        Raises:
            Unavailable: the link is lost.
            PeerFault: the answer is too large, or another one.
        """
        request = self._number()
        await self._send(messages.WantManifests(request, tuple(studies), acting_user().name))
        return tuple([await self._receive_manifests(request, study) for study in studies])

    async def _receive_manifests(self, request: int, study: str) -> StudyManifests:
        manifests: list[bytes] = []
        unfinished = bytearray()
        size = 0
        while True:
            message = await self._receive()
            if (
                not isinstance(message, messages.Manifests)
                or message.request != request
                or message.study != study
            ):
                raise PeerFault(f"A {type(message).__name__} came instead of the manifests.")
            size += len(message.held) + sum(len(piece) + 16 for piece in message.signed)
            if size > MAX_MANIFESTS_BYTES:
                raise PeerFault(
                    f"The manifests of one study are larger than {MAX_MANIFESTS_BYTES} bytes."
                )
            last = len(message.signed) - 1
            for number, piece in enumerate(message.signed):
                unfinished += piece
                if number < last or not message.unfinished:
                    manifests.append(bytes(unfinished))
                    unfinished.clear()
            if not message.more:
                if unfinished:
                    raise PeerFault("The last manifest of a study is not complete.")
                return StudyManifests(tuple(manifests), message.held)

    async def want_leaves(self, roots: Sequence[Digest]) -> None:
        """Request leaf lists."""
        request = self._number()
        # Added before sending, because the answer may come before `send` returns.
        self._expected.extend(_ExpectedList(request, root) for root in roots)
        await self._send(messages.WantLeaves(request, tuple(roots)))

    async def want_chunks(
        self, ranges: Sequence[tuple[Digest, int, int]], codecs: tuple[int, ...] = ()
    ) -> None:
        """Request leaves: root, first leaf and number of leaves of each range.

        They may come compressed with one of `codecs`.
        """
        request = self._number()
        self._expected.extend(
            _ExpectedLeaves(request, root, first, first + count, codecs)
            for root, first, count in ranges
        )
        await self._send(messages.WantChunks(request, tuple(ranges), codecs))

    async def next(self) -> Answer:
        """Wait for the next answer, and if needed for a request.

        Raises:
            Unavailable: the link is lost, or nothing came for too long.
            PeerFault: the answer is not the expected one.
        """
        while not self._expected:
            await self._requested.wait()
        message = await self._receive()
        due = self._expected[0]
        match message, due:
            case messages.Leaves(request, root), _ExpectedList() if (request, root) == (
                due.request,
                due.root,
            ):
                self._expected.popleft()
                return message
            case messages.CompressedChunk(codec=codec), _ExpectedLeaves() if (
                codec not in due.codecs
            ):
                raise PeerFault("A chunk came with a codec that was not offered.")
            case (
                messages.Chunk(request, root, index)
                | messages.CompressedChunk(request, root, index),
                _ExpectedLeaves(),
            ) if (request, root, index) == (due.request, due.root, due.index):
                due.index += 1
                if due.index == due.end:
                    self._expected.popleft()
                return message
            case messages.Missing(request, root), _ExpectedLeaves() if (request, root) == (
                due.request,
                due.root,
            ):
                self._expected.popleft()
                return message
            case _:
                raise PeerFault(f"A {type(message).__name__} came that was not requested.")

    def _number(self) -> int:
        self._request += 1
        return self._request

    async def _send(self, message: Message) -> None:
        self._requested.set()
        self._requested = trio.Event()
        with trio.move_on_after(self._stall_s):
            await self._link.send(message)
            return
        raise self._stalled()

    async def _receive(self) -> Message:
        with trio.move_on_after(self._stall_s):
            return await self._link.receive()
        raise self._stalled()

    def _stalled(self) -> Unavailable:
        return Unavailable(
            "Nothing has moved for {seconds:.0f} s.",
            "Check whether that node is overloaded or suspended.",
        ).format(seconds=self._stall_s)


# ---------------------------------------------------------------- all holders

RETURN_S = 60.0
"""Seconds that a user's fetch waits for a holder that was lost, or for its busy relay."""

FIRST_PAUSE_S = 0.5
"""Seconds until a lost holder is dialled again. Doubled each time."""

LONGEST_PAUSE_S = 4.0


class StudyTransfer(Mutable):
    """The contents that a fetch requests according to the manifests, and their destination."""

    plan: FetchPlan
    writer: StageWriter
    entries: dict[Digest, InstanceEntry]
    """The wanted entries by root."""
    tasks: trio.Nursery
    """A nursery that outlives each link, so that a leaf list is used even if its holder is lost."""
    starting: defaultdict[Digest, trio.Lock] = field(default_factory=lambda: defaultdict(trio.Lock))
    """A lock per root, held while an instance of several leaves is started."""


class HolderSessions:
    """The sessions with all holders of one fetch."""

    def __init__(
        self,
        study_uid: str,
        bulk: Bulk,
        check: Callable[[StudyManifests, NodeId], Awaitable[VerifiedManifests]],
        report_fault: Callable[[NodeId, str], None],
        on_change: Callable[[], None],
        stall_s: float = STALL_S,
        return_s: float = 0.0,
        codecs: Codecs | None = None,
    ) -> None:
        """Start without holders. `check` verifies the manifests of a holder.

        `return_s` is how long a holder is dialled again that was lost, or whose relay is busy.
        """
        self._return_s = return_s
        self._codecs = codecs or Codecs()
        self._zstd_only: set[NodeId] = set()
        """Holders for whose chunk the process for JPEG-LS has failed."""
        self._connected: set[NodeId] = set()
        self.awaited: dict[NodeId, str] = {}
        """Holders that are dialled again, and why."""
        self._study_uid = study_uid
        self._bulk = bulk
        self._check = check
        self._blame = report_fault
        self._on_change = on_change
        self._stall_s = stall_s
        self.connecting: dict[NodeId, None] = {}
        """Holders that may soon send something."""
        self.manifests: dict[NodeId, tuple[StudyManifests, VerifiedManifests]] = {}
        """The manifests of each holder, as received and verified."""
        self.unreached: dict[NodeId, str] = {}
        """Holders that sent nothing, and why."""
        self.lost: dict[NodeId, str] = {}
        """Holders whose links were lost after their manifests had come, and why."""
        self.unreadable: defaultdict[NodeId, set[Digest]] = defaultdict(set)
        """The contents that each holder has, but cannot read now."""
        self.bytes: Counter[NodeId] = Counter()
        """Verified bytes by holder."""
        self._unchecked: Counter[NodeId] = Counter()
        """Number of leaves that are not verified yet, by holder."""
        self.changed = trio.Event()
        """Set, and replaced, whenever there may be something to request."""
        self._links: dict[NodeId, trio.CancelScope] = {}
        self._transfer: StudyTransfer | None = None
        self._started = trio.Event()

    def start(self, transfer: StudyTransfer) -> None:
        """Start to request leaves."""
        self._transfer = transfer
        for holder, (_, verified) in self.manifests.items():
            if holder in self._links:
                transfer.plan.add_holder(holder, [entry.root for entry in verified.held])
        self._started.set()

    def _note_change(self) -> None:
        self._request_more()
        self._on_change()

    def _request_more(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    # ------------------------------------------------------------ one holder

    async def run(self, holder: NodeId) -> None:
        """Request from one holder until it is given up or this is cancelled."""
        until_s, pause_s, sent = trio.current_time(), FIRST_PAUSE_S, -1
        while True:
            why, may_return = await self._request(holder)
            if self.bytes[holder] > sent:
                until_s, pause_s = trio.current_time() + self._return_s, FIRST_PAUSE_S
                sent = self.bytes[holder]
            if not may_return or trio.current_time() + pause_s > until_s:
                break
            self.awaited[holder] = why
            self._note_change()
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
        self.awaited.pop(holder, None)
        log.info("holder_lost", holder=short(holder), bytes=self.bytes[holder], cause=why)
        self._note_change()

    def needed(self) -> dict[NodeId, str]:
        """The awaited holders without which the fetch cannot go on."""
        if not self.awaited or self._transfer is None:
            return {} if self.manifests else self.awaited
        if not self._transfer.plan.stuck:
            return {}
        lacking = {*self._transfer.plan.lacking}
        return {
            holder: why
            for holder, why in self.awaited.items()
            if holder not in self.manifests
            or not lacking.isdisjoint(self.manifests[holder][1].held)
        }

    async def _request(self, holder: NodeId) -> tuple[str, bool]:
        """Redial a holder while that makes progress. Return why it ended, and whether to wait."""
        last_progress = -1
        why, may_return = "", False
        while (progress := self.bytes[holder] + (holder in self.manifests)) > last_progress:
            last_progress = progress
            self.connecting[holder] = None
            may_return = False
            try:
                await self._connect(holder)
                break
            except PeerFault as fault:
                self._blame(holder, fault.what)
                why = fault.what
                break
            except Unavailable as lost:
                why = lost.what
                may_return = holder in self._connected or isinstance(lost, RelayBusy)
            finally:
                if self._transfer:
                    self._transfer.plan.drop_holder(holder)
                self.connecting.pop(holder, None)
                self._note_change()
            # Verify all leaves first, to know whether it has sent anything useful.
            self.connecting[holder] = None
            while self._unchecked[holder]:
                await self.changed.wait()
        self.connecting.pop(holder, None)
        if holder in self.manifests:
            self.lost.setdefault(holder, why)
        else:
            self.unreached[holder] = why
        return why, may_return

    async def _connect(self, holder: NodeId) -> None:
        async with self._bulk(holder) as link:
            self._connected.add(holder)
            with trio.CancelScope() as scope:
                self._links[holder] = scope
                try:
                    await self._use(holder, BulkClient(link, self._stall_s))
                finally:
                    del self._links[holder]

    async def _use(self, holder: NodeId, client: BulkClient) -> None:
        # Asked on each link, because this request names the user for the holder's audit log.
        (received,) = await client.manifests([self._study_uid])
        if holder not in self.manifests:
            self.manifests[holder] = received, await self._check(received, holder)
        for absent in (self.awaited, self.unreached, self.lost):
            absent.pop(holder, None)
        if self._transfer is None:
            self.connecting.pop(holder, None)
            self._note_change()
            await self._started.wait()
        transfer = self._transfer
        assert transfer is not None
        # `start` may have done this already.
        transfer.plan.add_holder(holder, [entry.root for entry in self.manifests[holder][1].held])
        self.connecting.pop(holder, None)
        self._note_change()
        with ungrouped():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send_requests, transfer, holder, client)
                while True:
                    await self._process(transfer, holder, await client.next())

    async def _send_requests(
        self, transfer: StudyTransfer, holder: NodeId, client: BulkClient
    ) -> None:
        while True:
            changed = self.changed
            wants = transfer.plan.next_wants(holder)
            if wants.lists:
                await client.want_leaves(wants.lists)
            if wants.ranges:
                codecs = ZSTD_CODECS if holder in self._zstd_only else self._codecs.ready
                await client.want_chunks(wants.ranges, codecs)
            if not wants:
                await changed.wait()

    async def _process(self, transfer: StudyTransfer, holder: NodeId, answer: Answer) -> None:
        match answer:
            case messages.Leaves(root=root, leaves=leaves) if leaves:
                transfer.tasks.start_soon(
                    self._start_instance, transfer, holder, transfer.entries[root], leaves
                )
            case messages.Leaves(root=root) | messages.Missing(root=root):
                if isinstance(answer, messages.Missing) and answer.unreadable:
                    self.unreadable[holder].add(root)
                transfer.plan.missing(holder, root)
                self._note_change()
            case messages.Chunk() | messages.CompressedChunk():
                await self._take_chunk(transfer, holder, answer)

    async def _take_chunk(
        self,
        transfer: StudyTransfer,
        holder: NodeId,
        chunk: messages.Chunk | messages.CompressedChunk,
    ) -> None:
        entry, size = transfer.entries[chunk.root], len(chunk.data)
        if isinstance(chunk, messages.CompressedChunk):
            size = min(LEAF_BYTES, entry.size_bytes - chunk.index * LEAF_BYTES)
        await transfer.writer.reserve(size)
        wanted = transfer.plan.came(holder, chunk.root, chunk.index)
        transfer.plan.note_sizes(holder, size, len(chunk.data))
        if transfer.plan.may_ask(holder):
            self._request_more()
        if not wanted:  # another holder has sent it as well
            transfer.writer.release(size)
            self._note_change()
            return
        self._unchecked[holder] += 1
        if isinstance(chunk, messages.Chunk):
            transfer.writer.add(entry, chunk.index, holder, chunk.data)
        else:  # the link is read meanwhile
            transfer.tasks.start_soon(self._decode, transfer, holder, chunk, size)

    async def _decode(
        self, transfer: StudyTransfer, holder: NodeId, chunk: messages.CompressedChunk, size: int
    ) -> None:
        try:
            data = await self._codecs.decode(chunk.codec, chunk.data, size)
        except Undecodable:
            outcome = transfer.plan.checked(holder, chunk.root, chunk.index, right=False)
            if isinstance(outcome, Bad):
                self._blame_holder(outcome)
        except Unavailable:
            self._zstd_only.add(holder)
            transfer.plan.ask_again(holder, chunk.root, chunk.index)
        else:
            transfer.writer.add(transfer.entries[chunk.root], chunk.index, holder, data)
            return
        self._unchecked[holder] -= 1
        transfer.writer.release(size)
        self._note_change()

    # ------------------------------------------------------------ verification

    async def _start_instance(
        self, transfer: StudyTransfer, holder: NodeId, entry: InstanceEntry, leaves: bytes
    ) -> None:
        """Verify a leaf list and start its instance."""
        present: int | None = None
        # One at a time, because another holder's list may come meanwhile.
        async with transfer.starting[entry.root]:
            if transfer.plan.needs_list(entry.root):
                try:
                    present = await transfer.writer.begin(entry, leaves, holder)
                except WrongLeaf:
                    present = None
                except Refused:
                    present = 0  # its leaves are fetched, and then it is refused again and reported
            outcome = transfer.plan.listed(holder, entry.root, present)
        if isinstance(outcome, Bad):
            self._blame_holder(outcome)
        self._note_change()

    def on_leaf(
        self, holder: NodeId, leaf: ReceivedLeaf, fault: Refused | WrongLeaf | None
    ) -> bool:
        """Note the result of a leaf, and return whether its instance is complete."""
        transfer = self._transfer
        assert transfer is not None
        right = not isinstance(fault, WrongLeaf)
        outcome = transfer.plan.checked(holder, leaf.entry.root, leaf.index, right=right)
        self._unchecked[holder] -= 1
        if isinstance(outcome, Bad):
            self._blame_holder(outcome)
        else:
            self.bytes[holder] += len(leaf.data)
        self._note_change()
        return isinstance(outcome, LeafAccepted) and outcome.whole

    def _blame_holder(self, bad: Bad) -> None:
        what = "a wrong list of chunk hashes" if bad.index is None else "wrong bytes"
        self._blame(bad.node, f"It sent {what} for a content.")
        if bad.dropped:
            self.lost[bad.node] = "it repeatedly sent wrong bytes"
            if link := self._links.get(bad.node):
                link.cancel()
