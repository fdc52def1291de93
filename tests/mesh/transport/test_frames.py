"""Frames in a stream that comes in any pieces."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshpacs.mesh.transport.frames import (
    FIRST_BUFFER_BYTES,
    REUSED_BUFFER_BYTES,
    FrameReader,
    FrameTooLarge,
    frame,
)

payloads = st.lists(st.binary(max_size=50), max_size=8)


@settings(max_examples=200, deadline=None)
@given(payloads, st.lists(st.integers(1, 20), min_size=1, max_size=60))
def test_frames_are_read_in_order_from_any_pieces(sent: list[bytes], cuts: list[int]) -> None:
    stream = b"".join(map(frame, sent))
    reader = FrameReader(50)
    found: list[bytes] = []
    turn = 0
    while stream:
        size = cuts[turn % len(cuts)]
        turn += 1
        found += map(bytes, reader.feed(bytearray(stream[:size])))
        stream = stream[size:]
    assert found == sent
    assert reader.buffered_bytes == 0


def test_frames_are_read_byte_by_byte() -> None:
    reader = FrameReader(10)
    found = [bytes(p) for b in frame(b"hello") + frame(b"") for p in reader.feed(bytes([b]))]
    assert found == [b"hello", b""]


def test_frames_before_one_that_is_too_large_are_returned() -> None:
    reader = FrameReader(5)
    frames = reader.feed(frame(b"12345") + frame(b"123456"))
    assert next(frames) == b"12345"
    with pytest.raises(FrameTooLarge) as caught:
        next(frames)
    assert (caught.value.length_bytes, caught.value.limit_bytes) == (6, 5)
    assert "6 bytes" in str(caught.value)


def test_nothing_is_read_after_a_frame_that_is_too_large() -> None:
    reader = FrameReader(100)
    with pytest.raises(FrameTooLarge):
        list(reader.feed(b"\xff\xff\xff\xff" + b"x" * 50))
    assert reader.buffered_bytes <= 4
    with pytest.raises(FrameTooLarge):
        list(reader.feed(b"x"))


def test_the_first_buffer_is_as_large_as_a_leaf_at_most() -> None:
    reader = FrameReader(2**30)
    assert list(reader.feed((2**30).to_bytes(4, "big") + b"x")) == []
    assert reader.buffered_bytes == 1
    assert len(reader._body) == FIRST_BUFFER_BYTES


def test_the_buffer_of_a_longer_frame_grows_with_the_received_bytes() -> None:
    sent = bytes(range(256)) * 12_000
    stream = frame(sent)
    reader = FrameReader(2**22)
    found = []
    for at in range(0, len(stream), 100_000):
        assert len(reader._body) <= max(FIRST_BUFFER_BYTES, 2 * at + 200_000)
        found += list(reader.feed(stream[at : at + 100_000]))
    assert found == [sent]


def test_buffers_of_large_frames_are_reused() -> None:
    buffers: list[bytearray] = []

    def allocate(size: int) -> memoryview:
        buffers.append(bytearray(b"?" * (size + 9)))
        return memoryview(buffers[-1])[:size]

    reader = FrameReader(FIRST_BUFFER_BYTES + 1)
    reader.allocate = allocate

    def pass_on(size: int) -> memoryview:
        wire = frame(bytes((size % 251,)) * size)
        assert not list(reader.feed(wire[:100]))
        (payload,) = reader.feed(wire[100:])
        assert payload == wire[4:]
        return memoryview(payload)

    assert pass_on(FIRST_BUFFER_BYTES).obj is buffers[0]
    assert pass_on(REUSED_BUFFER_BYTES).obj is buffers[1]
    pass_on(REUSED_BUFFER_BYTES - 1)  # too small
    pass_on(FIRST_BUFFER_BYTES + 1)  # its buffer grows
    assert len(buffers) == 2


def test_bytes_within_one_frame_can_be_written_into_its_buffer() -> None:
    reader = FrameReader(100)
    assert reader.space(1) is None  # no frame has begun
    assert list(reader.feed(frame(b"0123456789")[:6])) == []
    assert reader.space(9) is None  # the last byte would be the next frame's
    for at, more in ((2, b"234"), (5, b"56789")):
        space = reader.space(len(more))
        assert space is not None
        with space:
            space[:] = more
        payload = reader.written(len(more))
        assert payload == (None if at == 2 else b"0123456789")
    assert reader.buffered_bytes == 0
    assert list(reader.feed(frame(b"next"))) == [b"next"]


@pytest.mark.expensive
@settings(max_examples=300, deadline=None)
@given(st.lists(st.binary(max_size=60), max_size=10))
def test_garbage_raises_only_frame_too_large(pieces: list[bytes]) -> None:
    reader = FrameReader(64)
    try:
        for piece in pieces:
            for payload in reader.feed(piece):
                assert len(payload) <= 64
            assert reader.buffered_bytes <= 64 + 4
    except FrameTooLarge:
        pass
