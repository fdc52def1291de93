"""Targets for input over a connection: handshake, records, frames, joining, and transfers.

One side is the node under test. The other has the valid keys of a member, or a valid invite, and
sends input that is wrong at one place. Streams are in memory.
"""

from collections.abc import Awaitable, Callable
from random import Random

import trio
import trio.testing

from meshpacs.common.errors import MeshError, PeerFault
from meshpacs.common.limits import MAX_CONTROL_FRAME_BYTES, MAX_FRAME_BYTES
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.fetching.bulk_server import BulkServer
from meshpacs.mesh.fetching.fetch_plan import FetchPlan
from meshpacs.mesh.membership.authentication import (
    JOIN_OPENING,
    MEMBER_OPENING,
    HandshakeCredentials,
    prologue,
)
from meshpacs.mesh.membership.keys import KeyPair
from meshpacs.mesh.protocol.codec import decode, encode, pack
from meshpacs.mesh.protocol.messages import (
    Chunk,
    CompareNotes,
    ExchangeNotes,
    Hello,
    Knock,
    Leaves,
    LinkPurpose,
    Manifests,
    Message,
    Missing,
    RosterItems,
    RosterNews,
    WantChunks,
    WantLeaves,
    WantManifests,
    Welcome,
)
from meshpacs.mesh.transport.encrypted_stream import EncryptedStream
from meshpacs.mesh.transport.handshake import answer, joiner_handshake, member_handshake
from meshpacs.mesh.transport.join import admit_joiner, answer_join_request, request_to_join
from meshpacs.mesh.transport.link import Link
from meshpacs.mesh.transport.noise import Cipher, Handshake
from tests.fuzz.mutations import LENGTHS, mutate_message, mutate_msgpack, scramble
from tests.fuzz.samples import (
    ADDRESS,
    CONTENT,
    ENTRY,
    NOW_S,
    ROOT,
    SECRET,
    STUDY,
    NotesInMemory,
    SampleNode,
    join_claim,
    join_request,
    manifest_body,
    payloads,
    signed_manifest,
)
from tests.fuzz.targets import Target
from tests.mesh.fetching.fetch_nodes import member_sources

Side = Callable[[trio.abc.Stream], Awaitable[object]]


async def connect(node: Side, peer: Side) -> None:
    """Run both sides of a connection until the node closes it; raise what the node raised."""
    node_end, peer_end = trio.testing.memory_stream_pair()
    errors: list[Exception] = []

    async def run_node() -> None:
        try:
            await node(node_end)
        except Exception as error:  # noqa: BLE001  raised below, outside the nursery's group
            errors.append(error)
        finally:
            await trio.aclose_forcefully(node_end)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_node)
        try:
            await peer(peer_end)
            await peer_end.send_eof()
            while await peer_end.receive_some():
                pass
        except (EOFError, trio.BrokenResourceError, trio.ClosedResourceError):
            pass  # the node has closed the connection
        finally:
            await trio.aclose_forcefully(peer_end)
    if errors:
        raise errors[0]


async def receive_exactly(stream: trio.abc.Stream, count: int) -> bytes:
    """So many bytes, or EOFError."""
    data = b""
    while len(data) < count:
        piece = await stream.receive_some(count - len(data))
        if not piece:
            raise EOFError
        data += bytes(piece)
    return data


async def receive_message(stream: trio.abc.Stream) -> bytes:
    """A handshake message."""
    return await receive_exactly(stream, int.from_bytes(await receive_exactly(stream, 2), "big"))


def record(message: bytes) -> bytes:
    """A handshake message or an encrypted record behind its length."""
    message = message[:65_535]
    return len(message).to_bytes(2, "big") + message


def frame(payload: bytes) -> bytes:
    """A payload behind its length."""
    return len(payload).to_bytes(4, "big") + payload


# ---------------------------------------------------------------- handshake


class HandshakeTarget(Target):
    """A handshake with a member, or with an outsider who has an invite."""

    def __init__(self, node: SampleNode, draw: Random) -> None:
        super().__init__(node, draw)
        self.authenticator = self.mesh.authenticator(self.mesh.node)
        self.peer = self.mesh.authenticator(self.mesh.member, boot=5)

    def begin(self, *, joining: bool) -> tuple[bytes, Handshake, bytes]:
        """The peer's opening bytes, its handshake, and the valid payload of message 1."""
        mesh = self.mesh
        # Fresh keys, because the node refuses a repeated message 1.
        ephemeral = KeyPair.of(self.draw.randbytes(32))
        opening, psk, static = MEMBER_OPENING, self.peer.psk, mesh.member.link
        claim = self.peer.claim(mesh.node.node, ephemeral.public)
        if joining:
            opening, psk = JOIN_OPENING + mesh.invite.public, mesh.invite.psk
            static = mesh.outsider.link
            claim = join_claim(mesh, ephemeral.public)
        handshake = Handshake(
            initiator=True, static=static, ephemeral=ephemeral, psk=psk,
            prologue=prologue(mesh.mesh, opening),
        )  # fmt: skip
        return opening, handshake, claim

    def greeting(self, handshake: Handshake, purpose: LinkPurpose, change: str) -> bytes:
        """The first record after the handshake, changed before or after its encryption."""
        draw = self.draw
        hello = encode(Hello(int(purpose), draw.choice((5, 5, 5, 6)), "1.0"))
        if change == "greeting":
            hello = draw.choice((scramble, mutate_message))(hello, draw)
        encrypted = handshake.split()[0].encrypt(frame(hello))
        return record(scramble(encrypted, draw) if change == "record" else encrypted)

    async def accept(self, stream: trio.abc.Stream) -> Link:
        """The node's side, if the peer dials."""
        return await answer(stream, self.authenticator, ADDRESS, lambda: None)

    async def send_input(self) -> None:
        """Send the input to the node, which accepts the connection."""
        await connect(self.accept, lambda stream: stream.send_all(self.input))


class Opening(HandshakeTarget):
    """The first bytes of a connection."""

    async def run(self) -> None:
        draw = self.draw
        opening, handshake, claim = self.begin(joining=draw.random() < 0.5)
        valid = opening + record(handshake.write(claim))
        self.input = scramble(valid, draw, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n" + valid)
        if draw.random() < 0.1:
            self.input = draw.randbytes(draw.choice((0, 1, 4, 5, 7, 100, 70_000)))
        await self.send_input()


class Message1(HandshakeTarget):
    """Message 1 with a wrong payload, correctly encrypted, or with wrong ciphertext."""

    async def run(self) -> None:
        draw = self.draw
        opening, handshake, claim = self.begin(joining=draw.random() < 0.5)
        if draw.random() < 0.8:
            message = handshake.write(mutate_msgpack(claim, draw)[:65_000])
        else:
            message = scramble(handshake.write(claim), draw)
        self.input = opening + record(message)
        await self.send_input()


class Message2(HandshakeTarget):
    """The answer to a connection that the node, or an outsider with an invite, has opened."""

    async def run(self) -> None:
        mesh, draw = self.mesh, self.draw
        joining = draw.random() < 0.5
        change = draw.choice(("payload", "message", "greeting", "record"))

        async def respond(stream: trio.abc.Stream) -> None:
            size = len(JOIN_OPENING + mesh.invite.public) if joining else len(MEMBER_OPENING)
            handshake = Handshake(
                initiator=False, static=mesh.member.link,
                ephemeral=KeyPair.of(draw.randbytes(32)),
                psk=mesh.invite.psk if joining else self.peer.psk,
                prologue=prologue(mesh.mesh, await receive_exactly(stream, size)),
            )  # fmt: skip
            handshake.read(await receive_message(stream))
            payload = self.peer.proof() if joining else self.peer.credentials()
            if change == "payload":
                payload = mutate_msgpack(payload, draw)[:65_000]
            message = handshake.write(payload)
            self.input = record(scramble(message, draw) if change == "message" else message)
            await stream.send_all(self.input)
            if change in {"payload", "message"}:
                return
            handshake.read(await receive_message(stream))
            purpose = LinkPurpose.JOIN if joining else LinkPurpose.CONTROL
            self.input = self.greeting(handshake, purpose, change)
            await stream.send_all(self.input)

        async def dial(stream: trio.abc.Stream) -> Link:
            if joining:
                return await joiner_handshake(stream, mesh.invite, mesh.outsider, "1.0", ADDRESS)
            return await member_handshake(
                stream, self.authenticator, mesh.member.node, LinkPurpose.CONTROL, ADDRESS
            )

        await connect(dial, respond)


class Message3(HandshakeTarget):
    """Message 3 and the greeting behind it, after a valid begin."""

    async def run(self) -> None:
        mesh, draw = self.mesh, self.draw
        joining = draw.random() < 0.4
        change = draw.choice(("payload", "message", "greeting", "record"))
        opening, handshake, claim = self.begin(joining=joining)

        async def dial(stream: trio.abc.Stream) -> None:
            await stream.send_all(opening + record(handshake.write(claim)))
            handshake.read(await receive_message(stream))
            credentials = pack(
                HandshakeCredentials((mesh.outsider if joining else mesh.member).chain)
            )
            if change == "payload":
                credentials = mutate_msgpack(credentials, draw)[:65_000]
            message = handshake.write(credentials)
            if change == "message":
                self.input = record(scramble(message, draw))
            else:
                purpose = LinkPurpose.JOIN if joining else draw.choice(list(LinkPurpose))
                self.input = record(message) + self.greeting(handshake, purpose, change)
            await stream.send_all(self.input)

        await connect(self.accept, dial)


# ---------------------------------------------------------------- records and frames


NODE_KEY, PEER_KEY = bytes(32), b"\1" * 32
"""Keys of an established link: the node encrypts with the first, its peer with the second."""


def encrypt(stream: bytes, draw: Random | None = None) -> list[bytes]:
    """The peer's records with this stream, split at random places if `draw` is given."""
    cipher, records = Cipher(PEER_KEY), []
    while stream:
        size = 65_519 if draw is None else draw.choice((1, 3, 5, 100, 65_519, 65_519))
        records.append(record(cipher.encrypt(stream[:size])))
        stream = stream[size:]
    return records


class LinkTarget(Target):
    """An established link between the node and `member`; each run has a new one."""

    def __init__(self, node: SampleNode, draw: Random) -> None:
        super().__init__(node, draw)
        self.payloads = payloads(self.mesh)

    def link(self, stream: trio.abc.Stream, purpose: LinkPurpose) -> Link:
        """The node's end."""
        limit = MAX_FRAME_BYTES if purpose is LinkPurpose.BULK else MAX_CONTROL_FRAME_BYTES
        channel = EncryptedStream(stream, Cipher(NODE_KEY), Cipher(PEER_KEY), limit_bytes=limit)
        return Link(
            channel, peer=self.mesh.member.node, purpose=purpose, boot=5, version="1.0",
            address=ADDRESS, outbound=False,
            invite=self.mesh.invite.public if purpose is LinkPurpose.JOIN else b"",
        )  # fmt: skip

    async def send_frames(self, node: Side) -> None:
        """Send the input, which is a stream of frames, in valid records."""
        await connect(node, lambda stream: stream.send_all(b"".join(encrypt(self.input))))

    async def send_in_pieces(self) -> None:
        """Send the input, which is a stream of records, to a link that reads all messages."""
        draw = self.draw
        purpose = draw.choice((LinkPurpose.CONTROL, LinkPurpose.BULK))

        async def deliver(message: Message) -> None:
            encode(message)

        async def read(stream: trio.abc.Stream) -> None:
            link = self.link(stream, purpose)
            if purpose is LinkPurpose.CONTROL:
                await link.run(deliver)
            while purpose is LinkPurpose.BULK:
                await deliver(await link.receive())

        async def send(stream: trio.abc.Stream) -> None:
            at = 0
            while at < len(self.input):
                size = draw.choice((1, 2, 7, 1000, 100_000))
                await stream.send_all(self.input[at : at + size])
                at += size

        await connect(read, send)


class Records(LinkTarget):
    """Valid records that are changed, cut, repeated, missing or in another order."""

    async def run(self) -> None:
        draw = self.draw
        frames = b"".join(frame(draw.choice(self.payloads)) for _ in range(draw.choice((1, 3))))
        records = encrypt(frames, draw)
        match draw.randrange(4):
            case 0:
                draw.shuffle(records)
            case 1:
                records.insert(draw.randrange(len(records)), draw.choice(records))
            case 2:
                del records[draw.randrange(len(records))]
            case _:
                pass  # only the bytes change, below
        self.input = b"".join(records)
        if draw.random() < 0.8:
            self.input = scramble(self.input, draw)
        await self.send_in_pieces()


class Frames(LinkTarget):
    """Valid records whose frames have a wrong length or type."""

    async def run(self) -> None:
        draw = self.draw
        payload = draw.choice(self.payloads)
        match draw.randrange(4):
            case 0:
                length = draw.choice((*LENGTHS, 2**31, 2**32 - 1, len(payload) + 1))
                frames = length.to_bytes(4, "big") + payload
            case 1:
                frames = frame(bytes((draw.randrange(256),)) + payload[1:])
            case 2:
                frames = scramble(frame(payload) * 2, draw)
            case _:
                frames = frame(b"") + frame(payload) + frame(draw.randbytes(9))
        self.input = b"".join(encrypt(frames, draw))
        await self.send_in_pieces()


# ---------------------------------------------------------------- joining


class Joining(LinkTarget):
    """A request to join that the node answers, or the answer to a request of its own."""

    def __init__(self, node: SampleNode, draw: Random) -> None:
        super().__init__(node, draw)
        self._request = join_request(self.mesh)

    def _admit(self, request: Knock) -> tuple[Welcome, RosterItems]:
        mesh = self.mesh
        return admit_joiner(
            request, roster=mesh.roster(), identity=mesh.node, secret=SECRET,
            joiner=mesh.outsider.node, invite=mesh.invite.public, at_s=NOW_S,
        )  # fmt: skip

    async def run(self) -> None:
        mesh, draw = self.mesh, self.draw

        async def admit(request: Knock) -> tuple[Welcome, RosterItems]:
            return self._admit(request)

        async def answer_request(stream: trio.abc.Stream) -> None:
            await answer_join_request(self.link(stream, LinkPurpose.JOIN), mesh.roster(), admit)

        async def join(stream: trio.abc.Stream) -> None:
            link = self.link(stream, LinkPurpose.JOIN)
            await request_to_join(link, mesh.invite, mesh.outsider, mesh.items.records[1])

        if draw.random() < 0.5:
            self.input = frame(mutate_message(encode(self._request), draw))
            await self.send_frames(answer_request)
            return
        items = mesh.items
        news = RosterNews(items.entries, items.admissions, items.records)
        answers = [encode(self._admit(self._request)[0]), encode(news)]
        at = draw.randrange(2)
        answers[at] = mutate_message(answers[at], draw)
        self.input = b"".join(map(frame, answers))
        await self.send_frames(join)


# ---------------------------------------------------------------- transfer


class TransferRequests(LinkTarget):
    """A request for manifests, leaves or chunks of the node's archive, or about notes."""

    def __init__(self, node: SampleNode, draw: Random) -> None:
        super().__init__(node, draw)
        self._breaches: list[str] = []
        notes = NotesInMemory(self.mesh)
        self._serving = BulkServer(
            self.mesh.roster().members, lambda _peer, what: self._breaches.append(what),
            member_sources(node.archive, node.contributions()).open,
            dict.fromkeys((CompareNotes, ExchangeNotes), lambda _peer, asked: notes.answer(asked)),
        )  # fmt: skip
        types = {
            WantManifests.TYPE, WantLeaves.TYPE, WantChunks.TYPE, CompareNotes.TYPE,
            ExchangeNotes.TYPE,
        }  # fmt: skip
        self._requests = [payload for payload in self.payloads if payload[0] in types]

    async def run(self) -> None:
        self.input = mutate_message(self.draw.choice(self._requests), self.draw)
        # A valid request follows. Its answer shows that the node has processed both.
        last = WantLeaves(2**40, (ROOT,))
        self._breaches.clear()

        async def serve(stream: trio.abc.Stream) -> None:
            await self._serving.serve(self.link(stream, LinkPurpose.BULK))

        async def request(stream: trio.abc.Stream) -> None:
            await stream.send_all(b"".join(encrypt(frame(self.input) + frame(encode(last)))))
            channel = EncryptedStream(
                stream, Cipher(PEER_KEY), Cipher(NODE_KEY), limit_bytes=MAX_FRAME_BYTES
            )  # fmt: skip
            while True:
                try:
                    answer = decode(await channel.receive())
                except MeshError:
                    return
                if isinstance(answer, Leaves) and answer.request == last.request:
                    return

        await connect(serve, request)
        if self._breaches:
            raise PeerFault(self._breaches[0])


class TransferResponses(LinkTarget):
    """What a member answers when the node fetches an instance from it."""

    def __init__(self, node: SampleNode, draw: Random) -> None:
        super().__init__(node, draw)
        self._contributions = node.contributions()

    def _responses(self) -> list[bytes]:
        """Valid responses, one of them changed."""
        draw = self.draw
        body = manifest_body(self.mesh)
        if draw.random() < 0.6:
            body = mutate_msgpack(body, draw)
        manifest = signed_manifest(self.mesh, body)
        responses = [
            encode(Manifests(1, STUDY, (manifest,), more=False, held=b"\1")),
            encode(Leaves(2, ROOT, b"")),
            encode(Chunk(3, ROOT, 0, CONTENT)),
        ]
        at = draw.randrange(4)
        if at < 3:
            responses[at] = mutate_message(responses[at], draw)
        elif draw.random() < 0.3:
            responses.insert(draw.randrange(3), encode(Missing(3, ROOT)))
        return responses

    async def run(self) -> None:
        """Fetch one instance, with the steps of `mesh/fetching/fetch.py`."""
        self.input = b"".join(map(frame, self._responses()))
        member = self.mesh.member.node

        async def fetch(stream: trio.abc.Stream) -> None:
            client = BulkClient(self.link(stream, LinkPurpose.BULK))
            (known,) = await client.manifests([STUDY])
            checked = self._contributions.check(STUDY, known, member)
            self._contributions.keep(STUDY, [known.signed])
            plan = FetchPlan(checked.held or (ENTRY,))
            plan.add_holder(member, [entry.root for entry in checked.held])
            plan.next_wants(member)
            await client.want_leaves([ROOT])
            await client.want_chunks([(ROOT, 0, 1)])
            while True:
                match await client.next():
                    case Leaves(root=root, leaves=leaves):
                        plan.listed(member, root, 0 if leaves else None)
                    case Chunk(root=root, index=index, data=data):
                        plan.came(member, root, index)
                        plan.checked(member, root, index, right=bool(data))
                        return
                    case Missing(root=root):
                        plan.missing(member, root)
                        return

        await self.send_frames(fetch)
