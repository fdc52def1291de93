"""Message sizes of strategies are those of the protocol."""

from msgspec import Struct

from meshpacs.common.ids import Digest, NodeId, QueryId
from meshpacs.dataset.attributes import Level
from meshpacs.mesh.protocol.answers import OVERHEAD, SIZES, AskBody
from meshpacs.mesh.protocol.codec import encode, pack
from meshpacs.mesh.protocol.messages import Ask, Cancel, Closed, Got, Part
from meshpacs.query.query import Query
from meshpacs_sim.simulation.hosts import EPHEMERAL_BYTES, TAG_BYTES
from meshpacs_sim.simulation.network import FRAME_BYTES
from meshpacs_sim.strategies import strategy
from meshpacs_sim.strategies.strategy import Kind


class Named(Struct, frozen=True):
    node: NodeId


TOKEN = 123_456
"""A typical token after some hours."""


def size_of(message: Ask | Cancel | Closed | Got | Part) -> int:
    return FRAME_BYTES + len(encode(message))


def test_the_size_of_an_ask_is_that_of_a_query_for_a_patients_studies() -> None:
    query = Query(Level.STUDY, ((0x0010_0020, ("1234567",)),))
    body = AskBody(
        bytes(32),
        NodeId(bytes(32)),
        boot=1_764_000_000,
        counter=1_234,
        sent_at_us=1_764_000_000_123_456,
        ttl0=0,
        budget_ms=10_000,
        roster_head=Digest(bytes(32)),
        key_epoch=0,
        query=query,
        reply_key=bytes(32),
    )
    ask = Ask(TOKEN, 0, 3, 9_000, pack(body), bytes(64))
    assert strategy.SIZES[Kind.ASK] == size_of(ask)


def test_the_sizes_of_acknowledgements_and_notices_are_those_of_the_protocol() -> None:
    assert strategy.SIZES[Kind.GOT] == size_of(Got(TOKEN))
    assert strategy.SIZES[Kind.CLOSED] == size_of(Closed(TOKEN))
    named = size_of(Cancel(QueryId(bytes(16))))
    assert strategy.SIZES[Kind.CHECK] == strategy.SIZES[Kind.NOTICE] == named


def test_the_sizes_of_answers_are_those_of_padded_encrypted_parts() -> None:
    kinds = (Kind.PART, Kind.PART_4, Kind.PART_16, Kind.PART_64)
    for kind, padded, names in zip(kinds, SIZES, strategy.PART_NAMES, strict=True):
        sealed = bytes(EPHEMERAL_BYTES + padded + TAG_BYTES)
        assert strategy.SIZES[kind] == size_of(Part(TOKEN, sealed))
        named = names * len(pack(Named(NodeId(bytes(32))))[1:])
        assert padded - OVERHEAD - strategy.NAME_BYTES < named <= padded - OVERHEAD


def test_every_kind_has_a_size() -> None:
    assert [kind.value for kind in Kind] == list(range(len(strategy.SIZES)))
