"""Answers are cut into padded parts and read back; invalid parts are refused."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_PARTS_PER_ANSWER
from meshpacs.mesh.protocol import answers
from meshpacs.mesh.protocol.answers import PIECE_BYTES, SIZES, AnswerReader, Piece, cut, read
from meshpacs.mesh.protocol.codec import Malformed, pack
from meshpacs.query.query import Row, Status
from meshpacs_sim.simulation.hosts import FakeCrypto

NORD = NodeId(b"n" * 32)


@pytest.mark.parametrize("length", [0, 1, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES])
def test_an_answer_is_cut_into_parts_of_a_few_sizes_and_read_back(length: int) -> None:
    answer = bytes(number % 251 for number in range(length))
    parts = cut(NORD, answer)
    pieces = [read(part) for part in parts]
    assert {len(part) for part in parts} <= set(SIZES)
    assert b"".join(piece.data for piece in pieces) == answer
    assert [piece.index for piece in pieces] == list(range(pieces[0].count))


def test_a_part_shorter_than_it_says_is_refused() -> None:
    with pytest.raises(Malformed, match="shorter"):
        read(cut(NORD, b"answer")[0][:40])


@pytest.mark.parametrize(("index", "count"), [(1, 1), (0, 0), (0, MAX_PARTS_PER_ANSWER + 1)])
def test_a_part_with_an_impossible_index_or_count_is_refused(index: int, count: int) -> None:
    piece = pack(Piece(NORD, index, count, b""))
    with pytest.raises(Malformed, match="impossible"):
        read(len(piece).to_bytes(4, "big") + piece)


@given(st.binary(max_size=200))
def test_random_bytes_are_a_peer_fault(data: bytes) -> None:
    try:
        read(data)
    except PeerFault:
        return


def sent_and_read(rows, *, compressed):
    """The sizes of the parts of an answer, and the rows that the origin reads."""
    crypto, query = FakeCrypto(NORD, {NORD: None}, 1), bytes(16)
    reader = AnswerReader(query, crypto.reply_keys(), crypto)
    parts = answers.seal_answer(
        crypto, NORD, query, reader.keys[0], Status.ANSWERED, rows,
        hops=1, as_of_us=0, skew_us=0, compressed=compressed,
    )  # fmt: skip
    *_, answer = (reader.add_part(1, part) for part in parts)
    return [len(part) // 1024 for part in parts], answer.rows


def instances(count):
    return tuple(
        Row({0x00080018: (f"1.2.{n}",), 0x00081030: ("x" * 500,)}, ()) for n in range(count)
    )


@pytest.mark.parametrize(
    ("count", "compressed", "sizes"),
    [(300, True, [1]), (300, False, [64] * 3), (1, True, [1]), (2100, True, [64] * 17)],
)
def test_rows_are_compressed_if_the_origin_allows_it_and_still_padded(count, compressed, sizes):
    assert sent_and_read(instances(count), compressed=compressed) == (sizes, instances(count))


def test_compressed_rows_are_not_decoded_beyond_the_limit(monkeypatch):
    bomb = answers.compress(bytes(50_000_000))
    monkeypatch.setattr(answers, "compress", lambda _: bomb)
    with pytest.raises(PeerFault, match="compressed"):
        sent_and_read(instances(300), compressed=True)
