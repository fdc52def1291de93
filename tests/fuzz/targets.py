"""The base of all fuzz targets, and the four that read plain bytes: codec, noise, header, roster.

Members sign and encrypt what they send. A fuzzer cannot guess keys, so targets sign and encrypt
mutated input with valid ones: it then reaches the code that only members reach.
"""

import zlib
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import deepcopy
from functools import cache
from itertools import count
from random import Random

from meshpacs.archive.index.instance_header import scan
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import Digest, NodeId
from meshpacs.dataset.character_sets import charset
from meshpacs.dataset.encoding import texts
from meshpacs.dataset.part10 import make_file_meta, read_file_meta
from meshpacs.dataset.uids import DEFLATED, EXPLICIT_BIG, EXPLICIT_LITTLE, IMPLICIT_LITTLE
from meshpacs.mesh.membership.authentication import MEMBER_OPENING, Authenticator, prologue
from meshpacs.mesh.membership.founder_chains import ENTRY_CONTEXT
from meshpacs.mesh.membership.grants import ADMIT_CONTEXT
from meshpacs.mesh.membership.keys import KeyPair, SignedBody
from meshpacs.mesh.membership.node_record import RECORD_CONTEXT
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.protocol.codec import decode, encode, pack, unpack
from meshpacs.mesh.protocol.messages import ChainHead, Digests, Heads
from meshpacs.mesh.transport.frames import FrameReader
from meshpacs.mesh.transport.noise import Cipher, Handshake
from tests.fuzz.mutations import mutate_message, scramble
from tests.fuzz.samples import (
    ENTRY,
    NOW_S,
    SampleMesh,
    SampleNode,
    bodies,
    data_set,
    fixed_bytes,
    join_claim,
    payloads,
    roster_entries,
    sample_mesh,
)


class Target:
    """A part of the node under test. The fuzzer creates a new one for each block of input."""

    inputs_per_run = 1

    def __init__(self, node: SampleNode, draw: Random) -> None:
        """Everything random comes from `draw`, so that a block can be repeated."""
        self.node = node
        self.mesh = node.mesh
        self.draw = draw
        self.input = b""
        """The last input, which is saved if the target fails."""

    def run(self) -> Sequence[str] | Awaitable[Sequence[str] | None] | None:
        """Generate one input and process it. Return outcomes to count, if there are several.

        Raises:
            MeshError: the input was refused, as it may be. Any other error is a finding.
        """
        raise NotImplementedError

    def finish(self) -> None:
        """Raise an error if the target has left anything open."""


class BytesTarget(Target):
    """Mutated samples for one of `READERS`."""

    def __init__(self, name: str, node: SampleNode, draw: Random) -> None:
        super().__init__(node, draw)
        self._read = READERS[name]
        self._samples = samples(name)

    def run(self) -> None:
        draw = self.draw
        sample = draw.choice(self._samples)
        if draw.random() < 0.3:
            self.input = scramble(sample, draw, draw.choice(self._samples))
        else:
            self.input = mutate_message(sample, draw)
        self._read(self.input)


@contextmanager
def no_refusal() -> Iterator[None]:
    """Turn a refusal into a finding, where the node itself made the input or must not raise."""
    try:
        yield
    except MeshError as error:
        raise AssertionError("this must not be refused") from error


@cache
def _mesh() -> SampleMesh:
    return sample_mesh()


@cache
def _authenticator() -> Authenticator:
    """The node's authenticator. It refuses a repeated claim, so claims are sent to copies.

    A copy takes less time than a new one, which verifies all signatures of the roster.
    """
    return _mesh().authenticator(_mesh().node)


@cache
def _bodies() -> Sequence[tuple[bytes, Callable[[bytes], object]]]:
    return bodies(_mesh())


# ---------------------------------------------------------------- codec


FIRST_BODY, LAST_BODY = 96, 127
"""First bytes that select one of `bodies`. No message has such a type."""


def codec(data: bytes) -> None:
    """Decode a message, or what is signed, encrypted or stored inside one."""
    if data and FIRST_BODY <= data[0] <= LAST_BODY:
        _, read = _bodies()[(data[0] - FIRST_BODY) % len(_bodies())]
        read(data[1:])
        return
    message = decode(data)
    with no_refusal():
        assert decode(encode(message)) == message, "an encoded message decodes to another one"


# ---------------------------------------------------------------- noise


def noise(data: bytes) -> None:
    """Read handshake messages, their payloads, encrypted records, or frames."""
    if data:
        _NOISE_READERS[data[0] % len(_NOISE_READERS)](data[1:])


EPHEMERAL = fixed_bytes("ephemeral", 32)
"""A public key that signed claims name."""


def _handshake() -> tuple[Handshake, Handshake]:
    """`member` dials the node, with ephemeral keys that are always the same."""
    mesh = _mesh()
    initiator, responder = (
        Handshake(
            initiator=initiator, static=identity.link, psk=_authenticator().psk,
            prologue=prologue(mesh.mesh, MEMBER_OPENING),
            ephemeral=KeyPair.of(fixed_bytes(f"ephemeral {initiator}", 32)),
        )
        for initiator, identity in ((True, mesh.member), (False, mesh.node))
    )  # fmt: skip
    return initiator, responder


def _message_1(data: bytes) -> None:
    _handshake()[1].read(data)


def _message_2(data: bytes) -> None:
    initiator, _ = _handshake()
    initiator.write(b"")
    initiator.read(data)


def _message_3(data: bytes) -> None:
    initiator, responder = _handshake()
    responder.read(initiator.write(b""))
    initiator.read(responder.write(b""))
    responder.read(data)


def _fresh_authenticator():
    shared = _authenticator()
    return deepcopy(shared, {id(shared._dials): count(1)})  # Python 3.14 copies no counter


def _claim(data: bytes) -> None:
    _fresh_authenticator().check_claim(data, EPHEMERAL)


def _join_claim(data: bytes) -> None:
    _fresh_authenticator().check_join_claim(_mesh().invite.public, data, EPHEMERAL)


def _credentials(data: bytes) -> None:
    member = _mesh().member
    _authenticator().verify_credentials(data, member.link.public, member.node)


def _record(data: bytes) -> None:
    Cipher(bytes(32)).decrypt(data)


def _frames(data: bytes) -> None:
    at_once, bytewise = FrameReader(1000), FrameReader(1000)
    frames = [bytes(frame) for frame in at_once.feed(data)]
    same = [bytes(frame) for at in range(len(data)) for frame in bytewise.feed(data[at : at + 1])]
    assert same == frames, "frames depend on how the stream is split"
    assert at_once.buffered_bytes == bytewise.buffered_bytes <= len(data)


_NOISE_READERS = (
    _message_1, _message_2, _message_3, _claim, _join_claim, _credentials, _record, _frames,
)  # fmt: skip


# ---------------------------------------------------------------- header


CHARSETS = (
    "", "ISO_IR 100", "ISO_IR 192", "GB18030", "GBK", "ISO 2022 IR 87", "ISO 2022 IR 149",
    "ISO_IR 13", "ISO 2022 IR 58", "ISO_IR 166", "nonsense",
)  # fmt: skip
SYNTAXES = (EXPLICIT_LITTLE, IMPLICIT_LITTLE, EXPLICIT_BIG, DEFLATED, "1.2.840.10008.1.2.4.50")


def header(data: bytes) -> None:
    """Read a file, a data set of any transfer syntax, or a text of any character set.

    The first byte selects: below 64 a data set, below 128 the same, deflated here if the syntax
    says so, below 192 a file, and from there a text.
    """
    if not data:
        return
    selector, data = data[0], data[1:]
    if selector >= 192:
        declared = charset((CHARSETS[selector % len(CHARSETS)],), "latin_1")
        for vr in ("PN", "LO", "UT", "DS", "AT", "FL", "SV"):
            texts(vr, data, "<", declared)
        return
    syntax = SYNTAXES[selector % len(SYNTAXES)]
    if selector >= 128:
        preface = read_file_meta(data, whole=True)
        assert preface is not None
        syntax, data = preface.transfer_syntax, data[preface.offset :]
    elif selector >= 64 and syntax == DEFLATED:
        compressor = zlib.compressobj(wbits=-15)
        data = compressor.compress(data) + compressor.flush()
    scan(lambda at, count: data[at : at + count], len(data), syntax, "latin_1")


# ---------------------------------------------------------------- roster


def roster(data: bytes) -> None:
    """Sign items with the keys of their authors, merge them, and call everything of the roster.

    An item is a byte for its kind and author, two for its length, and its body.
    """
    mesh = _mesh()
    entries: list[bytes] = []
    admissions: list[bytes] = []
    records: list[bytes] = []
    while len(data) >= 3 and len(entries) + len(admissions) + len(records) < 8:
        kind, size = data[0], int.from_bytes(data[1:3], "big")
        body, data = data[3 : 3 + size], data[3 + size :]
        author = (mesh.node, mesh.member, mesh.invited)[kind % 3]
        match kind >> 6:
            case 0:
                signature = mesh.founder.sign(ENTRY_CONTEXT, mesh.mesh, body)
                entries.append(pack(SignedBody(body, signature)))
            case 1:
                admissions.append(
                    pack(SignedBody(body, author.sign(ADMIT_CONTEXT, mesh.mesh, body)))
                )
            case 2:
                records.append(pack(SignedBody(body, author.sign(RECORD_CONTEXT, mesh.mesh, body))))
            case _:
                entries.append(body)
    with no_refusal():
        _merge(entries, admissions, records)


def _merge(entries: list[bytes], admissions: list[bytes], records: list[bytes]) -> None:
    mesh, zeros = _mesh(), Digest(bytes(32))
    merged, other = deepcopy(_authenticator().roster), deepcopy(_authenticator().roster)
    merged.merge(entries, admissions, records)
    other.merge(reversed(entries), reversed(admissions), reversed(records))
    everything = merged.everything()
    copy = Roster(mesh.mesh)
    news = copy.merge(everything.entries, everything.admissions, everything.records)
    assert not news.refused, "a roster refuses what another one keeps"
    assert copy.members() == merged.members(), "two rosters with the same items disagree"
    if len(everything.entries) == len(other.everything().entries):
        assert merged.heads() == other.heads(), "the result depends on the order of items"
    for node in (mesh.node.node, mesh.member.node, mesh.invited.node, NodeId(bytes(32))):
        merged.exclusion_reason(node)
        merged.proof(node)
    merged.forks()
    encode(merged.heads())
    for digests in merged.digests(2):
        encode(digests)
        merged.lacking(digests)
    merged.lacking(Digests((), (), 2**40, 0))
    merged.entries_beyond(Heads((ChainHead(mesh.founder.public, 2**62, zeros),), zeros, zeros))
    for at_s in (NOW_S, 2**63 - 1):
        merged.grant_error(mesh.invite.granted, at_s)


READERS: Mapping[str, Callable[[bytes], None]] = {
    "codec": codec, "noise": noise, "header": header, "roster": roster
}  # fmt: skip


# ---------------------------------------------------------------- samples


def samples(name: str) -> list[bytes]:
    """Valid input for one of `READERS`."""
    mesh = _mesh()
    match name:
        case "codec":
            inner = [
                bytes((FIRST_BODY + number,)) + body for number, (body, _) in enumerate(_bodies())
            ]
            return payloads(mesh) + inner
        case "noise":
            authenticator = mesh.authenticator(mesh.member)
            claim = authenticator.claim(mesh.node.node, EPHEMERAL)
            return [
                b"\0" + _handshake()[0].write(claim),
                b"\3" + claim,
                b"\4" + join_claim(mesh, EPHEMERAL),
                b"\5" + authenticator.credentials(),
                b"\6" + Cipher(bytes(32)).encrypt(b"clear"),
                b"\7\0\0\0\2ab\0\0\0\0\0\0\0\1",
            ]
        case "header":
            data = data_set(b"sample")
            file = make_file_meta(ENTRY.sop_class, "1.2", EXPLICIT_LITTLE) + data
            return [
                b"\0" + data, b"\x41" + data, b"\x44" + data, b"\x80" + file,
                b"\xc0\x1b$)C\xb1\xe8^\x1b(Babc",
            ]  # fmt: skip
        case _:
            items = [(0, item) for item in roster_entries(mesh)]
            items += [(64, item) for item in mesh.items.admissions]
            # 129 is the first kind of a record that is divisible by three: by the first author.
            items += [(129 + author, item) for author, item in enumerate(mesh.items.records)]
            single = []
            for kind, item in items:
                body = unpack(SignedBody, item).body
                single.append(bytes((kind,)) + len(body).to_bytes(2, "big") + body)
            return [*single, b"".join(single)]
