"""Which stored bytes are verified again when they are read again."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.files import verified_chunks as verified_leaves
from meshpacs.common.errors import Damaged
from meshpacs.common.instances import InstanceEntry, is_leaf
from tests.dataset.small_files import dataset, instance, store, stored_file, take

NOWAIT = 8


class Memory:
    """How much of each read the system has in memory, and what was verified."""

    def __init__(self) -> None:
        self.most: int | None = 1_000_000
        """None: the file system does not say."""
        self.verified = 0

    def preadv(self, file: int, buffers: Sequence[memoryview], offset: int, flags: int) -> int:
        assert flags == NOWAIT
        if not self.most:
            raise BlockingIOError if self.most == 0 else OSError
        (buffer,) = buffers
        os.lseek(file, offset, os.SEEK_SET)
        found = os.read(file, min(self.most, len(buffer)))
        buffer[: len(found)] = found
        return len(found)

    def is_leaf(self, *what: object) -> bool:
        self.verified += 1
        return is_leaf(*what)  # type: ignore[arg-type]


@pytest.fixture
def memory(monkeypatch: pytest.MonkeyPatch) -> Memory:
    memory = Memory()
    monkeypatch.setattr(verified_leaves, "NOWAIT", NOWAIT)
    monkeypatch.setattr(verified_leaves, "SETTLED_NS", -(10**12))
    monkeypatch.setattr(os, "preadv", memory.preadv, raising=False)
    monkeypatch.setattr("meshpacs.archive.contents.is_leaf", memory.is_leaf)
    return memory


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    """An archive whose disk is so slow that files are renamed long after they were written."""
    with Archive.open(tmp_path / "archive", sync=lambda file: os.utime(file, (0, 0))) as opened:
        yield opened


def stored(archive: Archive) -> InstanceEntry:
    """An instance whose file another program has written again, with the same bytes."""
    take(archive, instance("1.1"))
    (entry,) = archive.study_entries("1.2.3.1")
    rewrite(archive, entry)
    return entry


def rewrite(archive: Archive, entry: InstanceEntry, last: bytes = b"") -> None:
    path, *_ = stored_file(archive, entry.root)
    data = path.read_bytes()
    path.write_bytes(data[: len(data) - len(last)] + last)


def test_what_was_just_stored_is_not_verified_again(archive: Archive, memory: Memory) -> None:
    take(archive, instance("1.1"))
    (entry,) = archive.study_entries("1.2.3.1")
    Contents(archive).read_leaf(entry.root, 0)
    assert memory.verified == 0
    rewrite(archive, entry, b"\xff")
    with pytest.raises(Damaged, match="its bytes have changed"):
        Contents(archive).read_leaf(entry.root, 0)


def test_what_was_just_received_is_not_verified_again(archive: Archive, memory: Memory) -> None:
    for sop in ("1.1", "1.2"):  # files are prepared after the first one
        store(archive, dataset(sop), sop)
    archive.note_changed(())  # removes the first name of the second file
    for entry in archive.study_entries("1.2.3.1"):
        Contents(archive).read_leaf(entry.root, 0)
    assert memory.verified == 0
    rewrite(archive, entry, b"\xff")
    with pytest.raises(Damaged, match="its bytes have changed"):
        Contents(archive).read_leaf(entry.root, 0)


def test_what_the_system_keeps_in_memory_is_verified_once(archive: Archive, memory: Memory) -> None:
    entry = stored(archive)
    first = Contents(archive).read_leaf(entry.root, 0)
    assert [Contents(archive).read_leaf(entry.root, 0) for _ in range(3)] == [first] * 3
    assert memory.verified == 1


@pytest.mark.parametrize("most", [None, 0, 7])
def test_what_comes_from_the_disk_is_verified_each_time(
    archive: Archive, memory: Memory, most: int | None
) -> None:
    entry = stored(archive)
    first = Contents(archive).read_leaf(entry.root, 0)
    memory.most = most
    assert Contents(archive).read_leaf(entry.root, 0) == first
    assert memory.verified == 2


def test_a_file_that_has_changed_is_verified_again(archive: Archive, memory: Memory) -> None:
    entry = stored(archive)
    Contents(archive).read_leaf(entry.root, 0)
    path, *_ = stored_file(archive, entry.root)
    changed_ns, damaged = path.stat().st_ctime_ns, path.read_bytes()[:-1] + b"\xff"
    while path.stat().st_ctime_ns == changed_ns:  # some systems count only every 10 ms
        path.write_bytes(damaged)
    with pytest.raises(Damaged, match="its bytes have changed"):
        Contents(archive).read_leaf(entry.root, 0)


def test_a_file_that_has_just_changed_is_verified_each_time(
    archive: Archive, memory: Memory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verified_leaves, "SETTLED_NS", 10**18)
    entry = stored(archive)
    Contents(archive).read_leaf(entry.root, 0)
    Contents(archive).read_leaf(entry.root, 0)
    assert memory.verified == 2


def test_a_check_verifies_what_was_verified_before(archive: Archive, memory: Memory) -> None:
    entry = stored(archive)
    Contents(archive).read_leaf(entry.root, 0)
    archive.verify(entry.root, entry.transfer_syntax)
    assert memory.verified == 2


@pytest.fixture
def two_files_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verified_leaves, "FILES_KEPT", 2)


@pytest.mark.usefixtures("two_files_kept")
def test_only_the_files_that_were_read_last_are_remembered(
    archive: Archive, memory: Memory
) -> None:
    for number in (1, 2, 3):
        take(archive, instance(f"1.{number}"))
    first, second, third = archive.study_entries("1.2.3.1")
    for entry in (first, second, first, third, first):
        Contents(archive).read_leaf(entry.root, 0)
    assert memory.verified == 3
    Contents(archive).read_leaf(second.root, 0)
    assert memory.verified == 4


def test_what_a_quick_disk_returns_without_waiting_is_verified(
    archive: Archive, memory: Memory, monkeypatch: pytest.MonkeyPatch
) -> None:
    entry = stored(archive)
    Contents(archive).read_leaf(entry.root, 0)
    monkeypatch.setattr(verified_leaves, "_blocks_read", iter((0, 8)).__next__)
    Contents(archive).read_leaf(entry.root, 0)
    assert memory.verified == 2
