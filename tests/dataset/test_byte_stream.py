"""Read functions return the bytes of a data set, and none beyond its end."""

from io import BytesIO

import pytest

from meshpacs.dataset.byte_stream import Read, file_reader, memory_reader


@pytest.mark.parametrize(
    "read", [memory_reader(bytearray(b"data")), file_reader(BytesIO(b"metadatamore"), 4, 4)]
)
def test_a_read_ends_with_the_data_set(read: Read) -> None:
    assert [read(1, 2), read(0, 4), read(3, 9), read(5, 1)] == [b"at", b"data", b"a", b""]
