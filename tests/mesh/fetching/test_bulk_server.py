"""Requests and answers over a bulk link, and who gets them."""

import random
from collections.abc import Mapping
from pathlib import Path

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.errors import (
    LocalFault,
    MeshError,
    PeerFault,
    Unavailable,
    fault_within,
    ungrouped,
)
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.limits import (
    LEAF_BYTES,
    MAX_BULK_LINKS,
    MAX_MANIFESTS_BYTES,
    MAX_WANTS_PER_REQUEST,
)
from meshpacs.common.members import Member, Role
from meshpacs.mesh.fetching import bulk_server as module
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.fetching.bulk_server import (
    COPY_STALL_S,
    IDLE_S,
    STALL_S,
    BulkServer,
    answer_requests,
)
from meshpacs.mesh.fetching.manifest import StudyManifests
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.protocol.messages import (
    Chunk,
    Leaves,
    LinkPurpose,
    Manifests,
    Message,
    Missing,
    Ping,
    Unsupported,
    WantAccesses,
    WantChunks,
    WantLeaves,
    WantManifests,
)
from meshpacs.node.outgoing.member_source import MemberSource
from tests.dataset.small_files import stored_file
from tests.mesh.fetching.fetch_nodes import STUDY, instance, member_sources
from tests.mesh.fetching.memory_link import End, SampleSource, contents, pipe
from tests.mesh.membership.sample_mesh import identity, mesh_of
from tests.waiting import until

BIG = random.Random(1).randbytes(3 * LEAF_BYTES + 17)
SMALL = b"a small instance"
NOWHERE = Digest(b"\7" * 32)


async def test_leaves_are_answered_in_the_order_of_the_requests() -> None:
    mine, theirs = pipe()
    source = SampleSource(BIG, SMALL)
    big, small = source.data
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, source)
        client = BulkClient(mine)
        await client.want_leaves([big, NOWHERE])
        await client.want_chunks([(small, 0, 1), (big, 1, 3), (big, 0, 1)])
        assert await client.next() == Leaves(1, big, contents(BIG)[1])
        assert await client.next() == Leaves(1, NOWHERE, b"")
        found = [await client.next() for _ in range(5)]
        nursery.cancel_scope.cancel()
    assert all(isinstance(answer, Chunk) for answer in found)
    order = [(a.root, a.index) for a in found if isinstance(a, Chunk)]
    assert order == [(small, 0), (big, 1), (big, 2), (big, 3), (big, 0)]
    datas = [a.data for a in found if isinstance(a, Chunk)]
    assert b"".join((datas[4], *datas[1:4])) == BIG


async def test_a_missing_leaf_ends_its_range_but_not_the_request() -> None:
    mine, theirs = pipe()
    source = SampleSource(SMALL)
    (small,) = source.data
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, source)
        client = BulkClient(mine)
        await client.want_chunks([(NOWHERE, 0, 2**62), (small, 0, 1)])
        assert await client.next() == Missing(1, NOWHERE)
        assert await client.next() == Chunk(1, small, 0, SMALL)
        nursery.cancel_scope.cancel()


async def test_many_small_instances_are_read_in_batches() -> None:
    mine, theirs = pipe()
    source = SampleSource(*(f"instance {number}".encode() for number in range(600)))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, source)
        client = BulkClient(mine)
        await client.want_chunks([(root, 0, 1) for root in source.data])
        for root, data in source.data.items():
            assert await client.next() == Chunk(1, root, 0, data)
        nursery.cancel_scope.cancel()
    assert source.reads == [256, 256, 88]


async def test_one_write_has_about_one_leaf() -> None:
    mine, theirs = pipe()
    half = LEAF_BYTES // 2
    source = SampleSource(*[bytes((n,)) * half for n in range(3)], BIG, SMALL)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, source)
        client = BulkClient(mine)
        *halves, big, small = source.data
        await client.want_chunks([*((root, 0, 1) for root in halves), (big, 0, 2), (small, 0, 1)])
        for _ in range(6):
            await client.next()
        nursery.cancel_scope.cancel()
    assert theirs.writes == [2, 1, 1, 2]  # two halves, one, a leaf, a leaf and the small one


async def test_one_batch_is_read_ahead_of_a_client_that_does_not_read() -> None:
    mine, theirs = pipe(0)
    source = SampleSource(*(random.Random(n).randbytes(LEAF_BYTES) for n in range(20)))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, source)
        await BulkClient(mine).want_chunks([(root, 0, 1) for root in source.data])
        await trio.testing.wait_all_tasks_blocked()
        assert sum(source.reads) == 8
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    "sizes",
    [[], [10], [LEAF_BYTES], [LEAF_BYTES + 1, 5, 3 * LEAF_BYTES], [700_000] * 5],
    ids=str,
)
async def test_manifests_of_any_size_can_be_sent(sizes: list[int]) -> None:
    mine, theirs = pipe()
    source = SampleSource()
    known = StudyManifests(tuple(random.Random(size).randbytes(size) for size in sizes), b"\5")
    source.known["1.2"] = known
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, source)
        client = BulkClient(mine)
        assert await client.manifests(["1.2", "1.3"]) == (known, StudyManifests(()))
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    "answers",
    [
        [Manifests(2, "1.2", (), more=False)],
        [Manifests(1, "1.3", (), more=False)],
        [Ping(1)],
        [Manifests(1, "1.2", (b"half",), more=False, unfinished=True)],
    ],
    ids=["other request", "other study", "other message", "broken off"],
)
async def test_another_answer_than_the_requested_manifests_is_a_peer_fault(
    answers: list[Message],
) -> None:
    mine, theirs = pipe()
    for answer in answers:
        await theirs.send(answer)
    with pytest.raises(PeerFault):
        await BulkClient(mine).manifests(["1.2"])


async def test_the_size_of_received_manifests_is_limited() -> None:
    mine, theirs = pipe(1)

    async def flood() -> None:
        piece = Manifests(1, "1.2", (bytes(LEAF_BYTES),), more=True, unfinished=True)
        while True:
            await theirs.send(piece)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(flood)
        with pytest.raises(PeerFault, match="larger"):
            await BulkClient(mine).manifests(["1.2"])
        nursery.cancel_scope.cancel()
    assert len(theirs.sent) <= MAX_MANIFESTS_BYTES // LEAF_BYTES + 3


@pytest.mark.parametrize(
    "answer",
    [
        Chunk(1, NOWHERE, 1, b"x"),
        Chunk(2, NOWHERE, 0, b"x"),
        Chunk(1, Digest(b"\1" * 32), 0, b"x"),
        Missing(2, NOWHERE),
        Leaves(1, NOWHERE, b""),
        Ping(1),
    ],
    ids=["index", "request", "root", "missing", "leaves", "other"],
)
async def test_an_answer_without_a_request_is_a_peer_fault(answer: Message) -> None:
    mine, theirs = pipe()
    client = BulkClient(mine)
    await client.want_chunks([(NOWHERE, 0, 2)])
    await theirs.send(answer)
    with pytest.raises(PeerFault):
        await client.next()


async def test_without_requests_there_is_no_timeout(
    autojump_clock: trio.testing.MockClock,
) -> None:
    mine, theirs = pipe()
    client = BulkClient(mine)
    answers: list[object] = []

    async def listen() -> None:
        answers.append(await client.next())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(listen)
        await trio.sleep(10 * STALL_S)  # invented time: no stall while nothing is wanted
        await theirs.send(Missing(1, NOWHERE))
        await client.want_chunks([(NOWHERE, 0, 1)])
    assert answers == [Missing(1, NOWHERE)]


async def test_a_holder_that_stops_sending_counts_as_lost(
    autojump_clock: trio.testing.MockClock,
) -> None:
    mine, _theirs = pipe()
    client = BulkClient(mine)
    await client.want_chunks([(NOWHERE, 0, 1)])
    with pytest.raises(Unavailable, match="No data has been transferred"):
        await client.next()


async def test_a_holder_that_stops_reading_counts_as_lost(
    autojump_clock: trio.testing.MockClock,
) -> None:
    mine, _theirs = pipe(0)
    with pytest.raises(Unavailable, match="No data has been transferred"):
        await BulkClient(mine).want_chunks([(NOWHERE, 0, 1)])


@pytest.mark.parametrize(
    "request_",
    [
        Ping(1),
        WantChunks(1, ()),
        WantLeaves(1, (NOWHERE,) * (MAX_WANTS_PER_REQUEST + 1)),
        WantChunks(1, ((NOWHERE, 0, 1),), codecs=(1,) * 33),
        WantManifests(1, ()),
        Chunk(1, NOWHERE, 0, b"x"),
        WantChunks(1, ((NOWHERE, 0, 1),), series=(1, 2)),
    ],
    ids=[
        "ping",
        "nothing",
        "too much",
        "too many codecs",
        "no study",
        "a chunk",
        "too many series",
    ],
)
async def test_an_invalid_request_is_a_peer_fault(
    request_: Message,
) -> None:
    mine, theirs = pipe()
    await mine.send(request_)
    with pytest.raises(PeerFault):
        await answer_requests(theirs, SampleSource())


async def test_answering_ends_with_the_link() -> None:
    mine, theirs = pipe()
    mine.cut()
    with pytest.raises(Unavailable):
        await answer_requests(theirs, SampleSource())


async def test_an_idle_link_is_closed(
    autojump_clock: trio.testing.MockClock,
) -> None:
    _mine, theirs = pipe()
    began = trio.current_time()
    await answer_requests(theirs, SampleSource())
    assert trio.current_time() - began == IDLE_S


@pytest.mark.parametrize("stall_s", [STALL_S, COPY_STALL_S], ids=["person", "copy"])
async def test_a_link_whose_client_does_not_read_is_closed(
    stall_s: float,
    autojump_clock: trio.testing.MockClock,
) -> None:
    mine, theirs = pipe(0)
    source = SampleSource(SMALL)
    (small,) = source.data
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, source, stall_s)
        await BulkClient(mine).want_chunks([(small, 0, 1)])
    assert trio.current_time() - began == 3 * stall_s


async def test_an_error_of_the_source_is_raised() -> None:
    class Broken(SampleSource):
        async def leaves(self, root: Digest) -> bytes:
            raise LocalFault("The archive is gone.")

    mine, theirs = pipe()
    await mine.send(WantLeaves(1, (NOWHERE,)))
    with pytest.raises(LocalFault):
        await answer_requests(theirs, Broken())


async def test_an_internal_error_is_raised_unchanged() -> None:
    class Wrong(SampleSource):
        async def leaves(self, root: Digest) -> bytes:
            raise ZeroDivisionError

    mine, theirs = pipe()
    await mine.send(WantLeaves(1, (NOWHERE,)))
    with pytest.raises(ExceptionGroup):
        await answer_requests(theirs, Wrong())


def test_of_several_errors_in_a_group_a_peer_fault_is_reported_first() -> None:
    lost, breach = Unavailable("lost"), PeerFault("breach")
    assert fault_within(BaseExceptionGroup("", [lost, ExceptionGroup("", [breach])])) is breach
    assert fault_within(BaseExceptionGroup("", [lost, MeshError("other")])) is lost
    assert fault_within(BaseExceptionGroup("", [lost, KeyboardInterrupt()])) is None
    assert fault_within(BaseExceptionGroup("", [KeyboardInterrupt()])) is None


async def test_a_link_that_ends_while_its_task_is_cancelled_raises_no_error() -> None:
    with trio.CancelScope() as scope, ungrouped():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep_forever)
            scope.cancel()
            raise Unavailable("lost")
    assert scope.cancelled_caught


# ---------------------------------------------------------------- Who is holder studies, and how ma


ANNA = NodeId(b"\1" * 32)
BERT = NodeId(b"\2" * 32)


class LinkWithPeer(End):
    """An end whose other end is known."""

    def __init__(self, end: End, peer: NodeId, purpose: LinkPurpose = LinkPurpose.BULK) -> None:
        super().__init__(end._out, end._in)
        self.peer = peer
        self.purpose = purpose


class Holder:
    """A serving node with an archive."""

    def __init__(self, folder: Path, role: Role = Role.MEMBER) -> None:
        self.archive = Archive.open(folder, sync=lambda _number: None)
        anna, roster = identity("anna"), mesh_of().roster
        manifests = ManifestStore(anna.node, self.archive, RosterCrypto(anna, roster), roster.head)
        members: Mapping[NodeId, Member] = {
            node: Member(node, "somebody", role) for node in (ANNA, BERT)
        }
        self.blamed: list[tuple[NodeId, str]] = []
        sources = member_sources(self.archive, manifests)
        self.source = MemberSource(sources, LinkWithPeer(pipe()[1], BERT))
        self.serving = BulkServer(
            lambda: members, lambda *what: self.blamed.append(what), sources.open, {}
        )

    def take(self, *files: bytes) -> None:
        for file in files:
            with self.archive.write_instance() as arrival:
                arrival.write(file)
                arrival.commit()


@pytest.mark.parametrize("role", [role for role in Role if role is not Role.MEMBER])
async def test_only_nodes_of_role_member_are_served(tmp_path: Path, role: Role) -> None:
    holder = Holder(tmp_path, role)
    _, theirs = pipe()
    with capture_logs() as logs:
        await holder.serving.serve(LinkWithPeer(theirs, BERT))
    assert logs[0]["event"] == "bulk_refused"
    assert theirs.sent == []
    holder.archive.close()


async def test_a_node_that_is_no_member_is_not_served(tmp_path: Path) -> None:
    holder = Holder(tmp_path)
    _, theirs = pipe()
    await holder.serving.serve(LinkWithPeer(theirs, NodeId(rb"\9" * 32)))
    assert theirs.sent == []
    holder.archive.close()


async def test_the_number_of_served_links_is_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_BULK_LINKS", 1)
    holder = Holder(tmp_path)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(holder.serving.serve, LinkWithPeer(pipe()[1], BERT))
        await trio.testing.wait_all_tasks_blocked()
        with capture_logs() as logs:
            await holder.serving.serve(LinkWithPeer(pipe()[1], BERT))
            copies = LinkWithPeer(pipe()[1], BERT, LinkPurpose.COPIES)
            nursery.start_soon(holder.serving.serve, copies)
            await trio.testing.wait_all_tasks_blocked()
        assert [log["reason"] for log in logs] == ["too many at once"], "copies have their own"
        nursery.cancel_scope.cancel()
    holder.archive.close()


async def test_the_number_of_served_links_is_limited_for_each_member(
    tmp_path: Path,
) -> None:
    holder = Holder(tmp_path)
    for _ in range(2):
        async with trio.open_nursery() as nursery:
            for _ in range(MAX_BULK_LINKS):
                nursery.start_soon(holder.serving.serve, LinkWithPeer(pipe()[1], BERT))
            await trio.testing.wait_all_tasks_blocked()
            with capture_logs() as logs:
                nursery.start_soon(holder.serving.serve, LinkWithPeer(pipe()[1], ANNA))
                await trio.testing.wait_all_tasks_blocked()
            assert logs == [], "another member is served"
            nursery.cancel_scope.cancel()
    holder.archive.close()


async def test_leaves_are_read_from_the_archive(
    tmp_path: Path,
) -> None:
    holder = Holder(tmp_path)
    holder.take(instance(1, size=2 * LEAF_BYTES), instance(2))
    big, small = sorted(holder.archive.study_entries(STUDY), key=lambda e: -e.size_bytes)
    mine, theirs = pipe()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(holder.serving.serve, LinkWithPeer(theirs, BERT))
        client = BulkClient(mine)
        (known,) = await client.manifests([STUDY])
        assert len(known.signed) == 1
        await client.want_leaves([big.root, NOWHERE])
        await client.want_chunks([(small.root, 0, 1), (big.root, 2, 5), (NOWHERE, 0, 1)])
        assert await client.next() == Leaves(
            2, big.root, Contents(holder.archive).leaves(big.root) or b""
        )
        assert await client.next() == Leaves(2, NOWHERE, b"")
        for root, index in ((small.root, 0), (big.root, 2)):
            assert await client.next() == Chunk(
                3, root, index, Contents(holder.archive).read_leaf(root, index)
            )
        assert await client.next() == Missing(3, big.root)  # it has but three leaves
        assert await client.next() == Missing(3, NOWHERE)
        mine.cut()
    assert holder.blamed == []
    holder.archive.close()


async def test_a_content_without_a_file_is_missing(tmp_path: Path) -> None:
    holder = Holder(tmp_path)
    holder.take(instance(1))
    (entry,) = holder.archive.study_entries(STUDY)
    stored_file(holder.archive, entry.root)[0].unlink()
    with capture_logs() as logs:
        assert await holder.source.chunks([(entry.root, 0)]) == [None]
        assert await holder.source.leaves(entry.root) == b""
    assert [line["event"] for line in logs] == ["content_damaged"]
    holder.archive.close()


async def test_a_lost_leaf_list_is_empty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    holder = Holder(tmp_path)

    holder.take(instance(1))
    (entry,) = holder.archive.study_entries(STUDY)

    def gone(*_) -> bytes:
        raise Unavailable("gone")

    monkeypatch.setattr(Contents, "leaves", gone)
    assert await holder.source.leaves(entry.root) == b""
    holder.archive.close()


async def test_a_peer_fault_is_blamed_and_ends_the_link(tmp_path: Path) -> None:
    holder = Holder(tmp_path)
    mine, theirs = pipe()
    await mine.send(Ping(1))
    await holder.serving.serve(LinkWithPeer(theirs, BERT))
    assert holder.blamed == [(BERT, "A Ping came on a bulk link.")]
    holder.archive.close()


async def test_an_error_of_the_archive_ends_only_the_link(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    holder = Holder(tmp_path)

    def broken(_study: str) -> None:
        raise LocalFault("The archive is closed.")

    monkeypatch.setattr(holder.archive.manifests, "of", broken)
    mine, theirs = pipe()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(holder.serving.serve, LinkWithPeer(theirs, BERT))
        with capture_logs() as logs:
            await trio.testing.wait_all_tasks_blocked()
            client = BulkClient(mine)
            nursery.start_soon(_asks, client)
            await until(lambda: logs)
            theirs.cut()
    assert "bulk_failed" in {line["event"] for line in logs}
    holder.archive.close()


async def _asks(client: BulkClient) -> None:
    with pytest.raises(Unavailable):
        await client.manifests([STUDY])


async def test_the_source_knows_for_whom_a_member_reads() -> None:
    mine, theirs = pipe()
    source = SampleSource(SMALL)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, source)
        act_for(ActingUser("Eva"))
        await BulkClient(mine).manifests(["1.2"])
        assert source.user == "Eva"
        nursery.cancel_scope.cancel()


async def test_other_requests_are_answered_by_their_handlers() -> None:
    async def refuse(message: WantAccesses) -> Message:
        return Unsupported(message.TYPE)

    mine, theirs = pipe()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, SampleSource(), STALL_S, {WantAccesses: refuse})
        await mine.send(WantAccesses(1, ("1.2",)))
        assert await mine.receive() == Unsupported(WantAccesses.TYPE)
        nursery.cancel_scope.cancel()
