"""Files that Orthanc has compressed are imported, and its other attachments are skipped."""

import struct
import zlib

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.file_import.importer import Importer
from meshpacs.archive.file_import.orthanc_storage import read_compressed
from meshpacs.common.limits import MIB
from testbed.images import SMALL_SIDE, Study, slices
from tests.dataset.small_files import instance

(IMAGE,) = slices(Study(1), 1, side=SMALL_SIDE)
HEADER = IMAGE[: IMAGE.index(b"\xe0\x7f\x10\x00")]


def compressed(content, size=None):
    return struct.pack("<Q", size or len(content)) + zlib.compress(content)


def outcomes(folder, *files):
    (folder / "in").mkdir()
    for number, content in enumerate(files):
        (folder / "in" / str(number)).write_bytes(content)
    with Archive.open(folder / "archive") as archive:
        return [each.taken.value for each in Importer(archive, [folder / "in"])]


def test_an_image_is_stored_and_neither_its_header_nor_json(tmp_path):
    files = map(compressed, (HEADER, IMAGE, b'{"0008,0016": {}}', instance("1.2.3")))
    assert outcomes(tmp_path, *files) == ["skipped", "stored", "skipped", "stored"]


@pytest.mark.parametrize(
    "content",
    [
        compressed(IMAGE)[:-1],
        compressed(IMAGE)[:200],
        compressed(IMAGE)[:-4] + bytes(4),
        compressed(IMAGE, len(IMAGE) - 1),
        compressed(IMAGE, len(IMAGE) + 1),
    ],
    ids=["no end", "cut", "checksum", "longer", "shorter"],
)
def test_a_damaged_file_is_refused(tmp_path, content):
    assert outcomes(tmp_path, content) == ["refused"]


def test_a_large_file_is_read_in_pieces(tmp_path):
    content = IMAGE + bytes(5 * MIB)
    (tmp_path / "file").write_bytes(compressed(content))
    pieces = list(read_compressed(tmp_path / "file", len(content)))
    assert (b"".join(pieces), max(map(len, pieces))) == (content, MIB)
