"""A recorded disk behaves as other file systems do, where the archive and SQLite rely on it."""

import sqlite3
from collections.abc import Iterator
from pathlib import Path

import pytest

from testbed.nodes import NotHere
from tests.campaigns.recorded_disk import Recording, recorded_disk, require_recorded_disks

pytestmark = [pytest.mark.release, pytest.mark.slow, pytest.mark.live]


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """Where a recorded disk is mounted."""
    try:
        require_recorded_disks()
    except NotHere as reason:
        pytest.skip(str(reason))
    with recorded_disk(tmp_path) as disk:
        yield disk.folder


def test_two_names_of_a_file_share_its_bytes(folder: Path) -> None:
    first, second = folder / "first", folder / "second"
    with first.open("wb", buffering=0) as file:
        file.write(b"one")
        second.hardlink_to(first)
        assert second.read_bytes() == b"one"
        file.write(b"two" * 5000)
        assert second.read_bytes() == b"one" + b"two" * 5000
        assert first.samefile(second)
        first.unlink()
        file.write(b"end")
    assert second.read_bytes().endswith(b"twoend")
    assert list(folder.iterdir()) == [second]


def test_two_names_of_a_file_both_remain_if_one_is_renamed_to_the_other(folder: Path) -> None:
    first, second = folder / "first", folder / "second"
    first.write_bytes(b"content")
    second.hardlink_to(first)
    second.replace(first)
    assert sorted(folder.iterdir()) == [first, second]
    second.unlink()
    assert first.read_bytes() == b"content"


def test_a_removed_file_has_no_name_while_it_is_open(folder: Path) -> None:
    path = folder / "file"
    path.write_bytes(b"content")
    with path.open("rb") as file:
        path.unlink()
        assert list(folder.iterdir()) == []
        assert file.read() == b"content"
    changes = Recording.read(folder.parent / "recording").changes
    assert [change[0] for change in changes] == ["create", "write", "remove"]


def test_two_connections_share_a_write_ahead_log(folder: Path) -> None:
    writer, reader = (sqlite3.connect(folder / "index.db") for _ in range(2))
    writer.execute("PRAGMA journal_mode = WAL")
    writer.execute("CREATE TABLE numbers (number)")
    for number in range(1, 50):
        with writer:
            writer.execute("INSERT INTO numbers VALUES (?)", (number,))
        assert reader.execute("SELECT count(*) FROM numbers").fetchone() == (number,)
    assert writer.execute("PRAGMA integrity_check").fetchone() == ("ok",)
    reader.close()
    writer.close()
