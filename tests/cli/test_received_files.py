"""An export is written whole or not at all, and overwrites nothing."""

import io
import os
import sys
import tarfile
import zipfile
from contextlib import contextmanager

import pytest

from meshpacs.cli.received_files import receive_medium
from meshpacs.common.errors import LocalFault, Unavailable

FILES = {"DICOM/ST000001/SE000001/IM000001": b"image", "DICOMDIR": b"directory"}
WHOLE = FILES | {"result.json": b'{"instances": 1}'}


class Node:
    def __init__(self, files):
        self.files = files

    @contextmanager
    def file(self, _path, _body):
        with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as tar:
            for name, content in self.files.items():
                member = tarfile.TarInfo(name)
                member.size = len(content)
                tar.addfile(member, io.BytesIO(content))
        yield io.BytesIO(packed.getvalue())


def receive(files, target):
    return receive_medium(Node(files), {}, target, lambda _: None)


def test_a_folder_and_a_zip_file_get_the_same_files_once(tmp_path):
    for target in (tmp_path / "stick", tmp_path / "images.ZIP"):
        assert receive(WHOLE, target) == {"instances": 1, "bytes": 14}
        with pytest.raises(LocalFault, match="already exists"):
            receive(WHOLE, target)
    with zipfile.ZipFile(tmp_path / "images.ZIP") as packed:
        assert {name: packed.read(name) for name in packed.namelist()} == FILES
    assert {name: (tmp_path / "stick" / name).read_bytes() for name in FILES} == FILES


@pytest.mark.parametrize("name", [".", "new", "images.zip"])
def test_an_export_that_is_cut_off_leaves_only_what_was_there_before(tmp_path, name):
    (tmp_path / "letter.txt").write_text("Dear colleague")
    with pytest.raises(Unavailable, match="nothing was kept"):
        receive(FILES, tmp_path / name)
    assert [path.name for path in tmp_path.iterdir()] == ["letter.txt"]


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no file modes")
@pytest.mark.parametrize("name", ["new", "images.zip"])
def test_only_the_owner_can_read_an_export(tmp_path, name):
    before = os.umask(0)
    try:
        receive(WHOLE, tmp_path / name)
    finally:
        os.umask(before)
    assert {path.stat().st_mode & 0o777 for path in tmp_path.rglob("*") if path.is_file()} == {
        0o600
    }
