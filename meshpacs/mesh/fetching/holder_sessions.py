"""Requests instances from the holders of one fetch (PROTOCOL 9.3).

`HolderSessions` connects to all holders, gets their manifests, and requests the leaves that the
plan assigns to each. It dials a lost holder again if that has sent anything useful since the last
dial, and a busy one for as long as it says so. Meanwhile others are asked for its leaves. It also
measures the holders' speeds for the plan.
"""

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress

import trio

from meshpacs.archive.writers.staging import ReceivedLeaf, WrongLeaf
from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import PeerFault, Refused, Unavailable, ungrouped
from meshpacs.common.ids import Digest, NodeId, short
from meshpacs.common.instances import DIGEST_BYTES, InstanceEntry, is_leaf
from meshpacs.common.limits import MAX_PARALLEL_LINKS
from meshpacs.common.logger import log
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.structs import Mutable, field
from meshpacs.compression.codecs import Buffer, Undecodable
from meshpacs.compression.compressor import Codecs
from meshpacs.compression.dictionaries import DictionaryTable, ReceivedDictionary
from meshpacs.mesh.fetching.bulk_client import Answer, Bulk, BulkClient
from meshpacs.mesh.fetching.bulk_server import IDLE_S, STALL_S
from meshpacs.mesh.fetching.chunk_decoder import ChunkDecoder, LeafKey
from meshpacs.mesh.fetching.fetch_plan import Bad, FetchPlan, LeafAccepted
from meshpacs.mesh.fetching.holder_speed import SAMPLE_S, HolderSpeed
from meshpacs.mesh.fetching.manifest import StudyManifests
from meshpacs.mesh.fetching.manifest_reader import VerifiedManifests
from meshpacs.mesh.fetching.parallel_links import ParallelLinks, until_slow
from meshpacs.mesh.fetching.stage_writer import StageWriter
from meshpacs.mesh.protocol import messages
from meshpacs.mesh.transport.dialer import RelayBusy
from meshpacs.mesh.transport.link import MemberBusy

RETURN_S = 60.0
"""Seconds that a user's fetch waits for a holder that was lost, or for its busy relay."""

REDIAL_S = Backoff(0.5, 4.0)
"""Seconds until a lost holder is dialled again."""

STALE_S = IDLE_S / 4
"""Seconds after which an idle link is not used again, such as that to a spared holder.

The holder may have closed it, or a router may have forgotten it.
"""

MAY_HOLD_BACK = phrase("If that node was restored, it may hold the study back: see its health.")
"""For a holder that closes the link without a manifest, and without saying that it is busy."""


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
    first_digests: dict[Digest, bytes] = field(default_factory=dict)
    """By root, the first digest of each verified leaf list: that leaf can be a dictionary."""


class _HolderLink(Mutable):
    """One link over which leaves are requested."""

    holder: NodeId
    client: BulkClient
    window: ParallelLinks | None
    """None if the holder accepts no parallel links: then only the plan's window applies."""
    dictionaries: DictionaryTable[ReceivedDictionary] = field(default_factory=DictionaryTable)
    answered_s: float = field(default_factory=trio.current_time)
    """When the last answer arrived."""

    @property
    def is_stale(self) -> bool:
        """Whether the link has been idle for so long that it may be gone."""
        return not self.client.is_waiting and trio.current_time() > self.answered_s + STALE_S


class _StaleLink(Unavailable):
    """A holder is needed again after a long time, and must be dialled anew."""


class _Session(Mutable):
    """The links to one holder, from the dial until they are closed."""

    speed: HolderSpeed
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    counted_bytes: dict[BulkClient, int] = field(default_factory=dict)
    """The links that carry leaves, each with its received bytes at the last sample."""

    def take_new_bytes(self) -> int:
        """The bytes that the links have received since the last call."""
        before = sum(self.counted_bytes.values())
        self.counted_bytes = {client: client.received_bytes for client in self.counted_bytes}
        return sum(self.counted_bytes.values()) - before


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
        report_failure: Callable[[NodeId], None] = lambda _holder: None,
    ) -> None:
        """Start without holders. `check` verifies the manifests of a holder.

        `return_s` is how long a holder is redialled after its link was lost or its relay was busy.
        """
        self._return_s = return_s
        self._decoder = ChunkDecoder(codecs or Codecs())
        self._connected: set[NodeId] = set()
        self._report_failure = report_failure
        self._failed: set[NodeId] = set()
        self.awaited: dict[NodeId, str] = {}
        """Holders that are being redialled, each with the reason for its last failure."""
        self.busy: set[NodeId] = set()
        """Holders that have answered the last dial with `Busy`."""
        self._study_uid = study_uid
        self._bulk = bulk
        self._check = check
        self._blame = report_fault
        self._on_change = on_change
        self._stall_s = stall_s
        self.connecting: dict[NodeId, None] = {}
        """Holders that may still deliver: they are being dialled, or their leaves verified."""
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
        """An event that is set, and replaced, whenever there may be new leaves to request."""
        self._open_sessions: dict[NodeId, _Session] = {}
        self._compares_speeds = False
        self._transfer: StudyTransfer | None = None
        self._started = trio.Event()

    def start(self, transfer: StudyTransfer, *, compares_speeds: bool) -> None:
        """Start to request leaves. With `compares_speeds`, each holder is asked by its speed."""
        self._transfer = transfer
        self._compares_speeds = compares_speeds
        for holder in self.manifests:
            if holder in self._open_sessions:
                self._add_to_plan(transfer.plan, holder)
        if compares_speeds:
            transfer.tasks.start_soon(self._measure, transfer.plan)
        self._started.set()

    def _add_to_plan(self, plan: FetchPlan, holder: NodeId) -> None:
        _, verified = self.manifests[holder]
        plan.add_holder(holder, [entry.root for entry in verified.held])
        if self._compares_speeds:
            self._report_speeds(plan)

    async def _measure(self, plan: FetchPlan) -> None:
        """Sample the holders' speeds and report them to the plan, until cancelled."""
        while True:
            began_s = trio.current_time()
            await trio.sleep(SAMPLE_S)
            for holder, session in self._open_sessions.items():
                size = session.take_new_bytes()
                has_woken = size > 0 and session.speed.bytes_s == 0  # it may be idle again
                if plan.is_sending(holder) or has_woken:
                    session.speed.add(size, trio.current_time() - began_s)
            self._report_speeds(plan)
            self._request_more()

    def _report_speeds(self, plan: FetchPlan) -> None:
        speeds: dict[NodeId, float | None] = dict.fromkeys([*self.connecting, *self.awaited])
        for holder, session in self._open_sessions.items():
            speeds[holder] = session.speed.bytes_s
        plan.note_speeds(speeds)

    def _note_change(self) -> None:
        self._request_more()
        self._on_change()

    def _request_more(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    # ------------------------------------------------------------ one holder

    async def run(self, holder: NodeId) -> None:
        """Request from one holder until it is given up or this is cancelled."""
        until_s = trio.current_time()
        pause_s = REDIAL_S.first
        sent = -1
        while True:
            why, may_return = await self._request(holder)
            now_s = trio.current_time()
            if self.bytes[holder] > sent:
                until_s = now_s + self._return_s
                pause_s = REDIAL_S.first
                sent = self.bytes[holder]
            if holder in self.busy:
                until_s = now_s + self._return_s
            if not may_return or now_s + pause_s > until_s:
                break
            self.awaited[holder] = why
            self._note_change()
            await trio.sleep(pause_s)
            pause_s = REDIAL_S.after(pause_s)
        self.awaited.pop(holder, None)
        self.busy.discard(holder)
        log.info("holder_lost", holder=short(holder), bytes=self.bytes[holder], cause=why)
        self._note_change()

    def needed(self) -> dict[NodeId, str]:
        """The `awaited` holders without which the fetch cannot continue."""
        if not self.awaited or self._transfer is None:
            return {} if self.manifests else self.awaited
        if not self._transfer.plan.stuck:
            return {}
        lacking = set(self._transfer.plan.lacking)
        return {
            holder: why
            for holder, why in self.awaited.items()
            if holder not in self.manifests
            or not lacking.isdisjoint(self.manifests[holder][1].held)
        }

    def _progress_of(self, holder: NodeId) -> int:
        """A number that grows when a holder sends its manifests, and with each byte of data."""
        received = self.bytes[holder]
        return received + 1 if holder in self.manifests else received

    async def _request(self, holder: NodeId) -> tuple[str, bool]:
        """Connect to a holder, and redial it as long as each attempt makes progress.

        Returns the reason for the last failure, and whether the holder may come back.
        """
        last_progress = -1
        why = ""
        may_return = False
        while (progress := self._progress_of(holder)) > last_progress:
            last_progress = progress
            self.connecting[holder] = None
            self.busy.discard(holder)
            may_return = False
            try:
                await self._connect(holder)
                break
            except _StaleLink:
                last_progress = -1  # nothing has failed
            except PeerFault as fault:
                self._blame(holder, fault.what)
                why = fault.what
                break
            except MemberBusy as busy:
                self.busy.add(holder)
                why = busy.what
                may_return = True
                break
            except Unavailable as lost:
                why = lost.what
                if holder in self._connected and holder not in self.manifests:
                    why = joined(why, MAY_HOLD_BACK)
                may_return = holder in self._connected or isinstance(lost, RelayBusy)
                if holder in self._connected and holder not in self._failed:
                    self._failed.add(holder)
                    self._report_failure(holder)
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
            client = BulkClient(link, self._stall_s)
            session = _Session(HolderSpeed(client.recent_bytes_s))
            self._open_sessions[holder] = session
            try:
                with session.scope:
                    await self._use(holder, client)
            finally:
                del self._open_sessions[holder]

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
        self._add_to_plan(transfer.plan, holder)  # `start` may have done this already
        self.connecting.pop(holder, None)
        self._note_change()
        with ungrouped():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._use_link, transfer, holder, client)
                if client.more_links:
                    await until_slow(client)
                    while transfer.plan.is_spared(holder):
                        await until_slow(client)
                    for _ in range(MAX_PARALLEL_LINKS - 1):
                        nursery.start_soon(self._add_link, transfer, holder)

    async def _add_link(self, transfer: StudyTransfer, holder: NodeId) -> None:
        """Open and use a parallel link, if the holder accepts one.

        Once the link is in use, losing it ends all links to this holder.
        """
        async with AsyncExitStack() as stack:
            try:
                link = await stack.enter_async_context(self._bulk(holder))
                client = BulkClient(link, self._stall_s)
                await client.manifests([""])  # only names the user
            except Unavailable:
                return
            if client.more_links:
                await self._use_link(transfer, holder, client)

    async def _use_link(self, transfer: StudyTransfer, holder: NodeId, client: BulkClient) -> None:
        link = _HolderLink(holder, client, ParallelLinks() if client.more_links else None)
        self._open_sessions[holder].counted_bytes[client] = client.received_bytes
        with ungrouped():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send_requests, transfer, link)
                while True:
                    await self._process(transfer, link, await client.next())

    async def _send_requests(self, transfer: StudyTransfer, link: _HolderLink) -> None:
        client = link.client
        entries = transfer.entries
        window = link.window
        while True:
            changed = self.changed
            wants = transfer.plan.next_wants(link.holder, window.free_bytes() if window else None)
            if wants and link.is_stale:
                raise _StaleLink("The link has been idle for too long.")
            if window:
                window.note_requested(wants.ranges, entries)
            if wants.lists:
                await client.want_leaves(wants.lists)
            if wants.ranges:
                series = tuple(self._decoder.series(entries[root]) for root, _, _ in wants.ranges)
                await client.want_chunks(wants.ranges, self._decoder.offer(link.holder), series)
            if not wants:
                await changed.wait()

    async def _process(self, transfer: StudyTransfer, link: _HolderLink, answer: Answer) -> None:
        holder = link.holder
        link.answered_s = trio.current_time()
        if link.window:
            link.window.note_answer(answer)
        match answer:
            case messages.Leaves(root=root, leaves=leaves) if leaves:
                transfer.tasks.start_soon(
                    self._start_instance, transfer, holder, transfer.entries[root], leaves
                )
            case messages.Missing(root=root, unreadable=False):
                transfer.plan.missing_leaf(holder, root, link.client.skipped)
                self._note_change()
            case messages.Leaves(root=root) | messages.Missing(root=root):
                if isinstance(answer, messages.Missing):
                    self.unreadable[holder].add(root)
                transfer.plan.missing(holder, root)
                self._note_change()
            case messages.Chunk() | messages.CompressedChunk():
                await self._take_chunk(transfer, link, answer)

    async def _take_chunk(
        self,
        transfer: StudyTransfer,
        link: _HolderLink,
        chunk: messages.Chunk | messages.CompressedChunk,
    ) -> None:
        holder = link.holder
        entry = transfer.entries[chunk.root]
        size = len(chunk.data)
        if isinstance(chunk, messages.CompressedChunk):
            size = entry.leaf_bytes(chunk.index)
        await transfer.writer.reserve(size)
        wanted = transfer.plan.came(holder, chunk.root, chunk.index)
        transfer.plan.note_sizes(holder, size, len(chunk.data))
        if transfer.plan.may_ask(holder):
            self._request_more()
        key = (holder, chunk.root, chunk.index)
        decode = None
        if isinstance(chunk, messages.CompressedChunk):
            decode = self._decoder.receive(holder, link.dictionaries, entry, chunk)
        if wanted:
            self._unchecked[holder] += 1
            if decode is None:
                transfer.writer.add(entry, chunk.index, holder, chunk.data)
            else:  # the link is read meanwhile
                transfer.tasks.start_soon(self._decode, transfer, key, decode)
        elif decode is not None and self._decoder.is_dictionary(key):
            transfer.tasks.start_soon(self._keep_dictionary, transfer, key, decode)
        else:  # another holder has sent it first
            self._decoder.discard(key)
            transfer.writer.release(size)
            self._note_change()

    async def _decode(
        self, transfer: StudyTransfer, key: LeafKey, decode: Callable[[], Awaitable[Buffer]]
    ) -> None:
        holder, root, index = key
        try:
            data = await decode()
        except (Undecodable, Unavailable):
            transfer.writer.release(transfer.entries[root].leaf_bytes(index))
            self._note_checked(key, None)
        else:
            transfer.writer.add(transfer.entries[root], index, holder, data)

    async def _keep_dictionary(
        self, transfer: StudyTransfer, key: LeafKey, decode: Callable[[], Awaitable[Buffer]]
    ) -> None:
        """Verify a duplicate without writing it, because later chunks are compressed against it."""
        _, root, index = key
        entry = transfer.entries[root]
        digest = transfer.first_digests.get(root, b"")
        verified: Buffer = b""
        with suppress(Undecodable, Unavailable):
            data = await decode()
            if await trio.to_thread.run_sync(is_leaf, entry.content, digest, index, data):
                verified = data
        self._decoder.checked(key, verified)
        transfer.writer.release(entry.leaf_bytes(index))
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
                    transfer.first_digests[entry.root] = leaves[:DIGEST_BYTES]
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
        verified = None if isinstance(fault, WrongLeaf) else leaf.data
        return self._note_checked((holder, leaf.entry.root, leaf.index), verified)

    def _note_checked(self, key: LeafKey, verified: Buffer | None) -> bool:
        assert self._transfer is not None
        holder = key[0]
        plan = self._transfer.plan
        outcome = None
        if self._decoder.checked(key, verified or b""):
            plan.ask_again(*key)
        else:
            outcome = plan.checked(*key, right=verified is not None)
        self._unchecked[holder] -= 1
        if isinstance(outcome, Bad):
            self._blame_holder(outcome)
        elif verified is not None:
            self.bytes[holder] += len(verified)
        self._note_change()
        return isinstance(outcome, LeafAccepted) and outcome.whole

    def _blame_holder(self, bad: Bad) -> None:
        what = "a wrong list of chunk hashes" if bad.index is None else "wrong bytes"
        self._blame(bad.node, f"It sent {what} for a content.")
        if bad.dropped:
            self.lost[bad.node] = "it repeatedly sent wrong bytes"
            if session := self._open_sessions.get(bad.node):
                session.scope.cancel()
