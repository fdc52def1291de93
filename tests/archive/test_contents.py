"""Reading many instances with one query, while the archive changes."""

import random
from contextlib import closing
from unittest.mock import Mock
from weakref import WeakSet

import pytest

from meshpacs.archive import contents
from meshpacs.archive.archive import Archive
from meshpacs.archive.files import verified_chunks, verify_ahead
from meshpacs.common.errors import Damaged, Unavailable
from meshpacs.common.limits import LEAF_BYTES
from tests.dataset.small_files import dataset, part10, stored_file, take

DATA = {uid: dataset(uid) for uid in ("1.1", "1.2", "1.3")}


@pytest.fixture
def archive(tmp_path, monkeypatch):
    monkeypatch.setattr(contents, "monotonic", lambda: 1.0)
    with closing(Archive.open(tmp_path)) as opened:
        for uid, data in DATA.items():
            take(opened, part10(data, sop=uid), own=False)
        yield opened


@pytest.fixture
def read(archive):
    entries = {entry.sop_uid: entry for entry in archive.study_entries("1.2.3.1")}
    read_leaf = contents.Contents(archive).leaf_reader([(each, 0) for each in entries.values()])

    def read_instance(uid):
        buffer = memoryview(bytearray(entries[uid].size_bytes))
        read_leaf(entries[uid], 0, buffer)
        return buffer

    return read_instance


def test_one_query_finds_all_instances_until_it_is_old(read, monkeypatch):
    monkeypatch.setattr(contents, "find_contents", query := Mock(wraps=contents.find_contents))
    monkeypatch.delattr(contents, "find_content")
    assert {uid: read(uid) for uid in DATA} == DATA
    assert query.call_count == 1
    monkeypatch.setattr(contents, "monotonic", lambda: 1.0 + contents.FOUND_S)
    read("1.1")
    assert query.call_count == 2


def test_an_instance_is_found_that_was_lost_and_stored_elsewhere_after_the_query(
    archive, read, monkeypatch
):
    monkeypatch.setattr(verify_ahead, "MAX_CHUNKS", 0)
    read("1.1")
    path, _, _ = stored_file(archive, archive.study_entries("1.2.3.1")[1].root)
    path.write_bytes(path.read_bytes()[:-2] + b"??")
    with pytest.raises(Damaged):
        read("1.2")
    with pytest.raises(Unavailable):
        read("1.2")
    take(archive, part10(DATA["1.2"], sop="1.2"))
    assert not path.exists()
    assert read("1.2") == DATA["1.2"]


@pytest.fixture
def early_reads(monkeypatch):
    """The chunks that were read ahead. That happens at once, and every read is verified."""
    monkeypatch.setattr(verified_chunks.VerifiedChunks, "has", lambda *_: False)
    monkeypatch.setattr(verify_ahead.EarlyChunk, "alive", WeakSet())
    monkeypatch.setattr(verify_ahead, "start_thread_soon", lambda work, *_: work())
    return verify_ahead.EarlyChunk.alive


def test_chunks_that_are_verified_ahead_are_hashed_once(read, early_reads, monkeypatch):
    monkeypatch.setattr(contents, "is_leaf", hashed := Mock(wraps=contents.is_leaf))
    assert (read("1.1"), len(early_reads)) == (DATA["1.1"], 2)
    assert (read("1.2"), read("1.3"), hashed.call_count) == (DATA["1.2"], DATA["1.3"], 3)


def test_damage_that_was_read_ahead_is_reported_when_its_chunk_is_due(archive, read, early_reads):
    path, _, _ = stored_file(archive, archive.study_entries("1.2.3.1")[1].root)
    path.write_bytes(path.read_bytes()[:-2] + b"??")
    assert (read("1.1"), len(early_reads)) == (DATA["1.1"], 2)
    with pytest.raises(Damaged):
        read("1.2")
    assert read("1.3") == DATA["1.3"]


def test_retrievals_share_one_limit_and_a_cancelled_one_frees_its_part(
    archive, read, early_reads, monkeypatch
):
    monkeypatch.setattr(verify_ahead, "MAX_CHUNKS", 3)
    first, *_ = entries = archive.study_entries("1.2.3.1")
    cancelled = contents.Contents(archive).leaf_reader([(each, 0) for each in entries])
    cancelled(first, 0, memoryview(bytearray(first.size_bytes)))
    read("1.1")
    assert len(early_reads) == 3
    del cancelled
    assert len(early_reads) == 1


@pytest.fixture
def large(archive):
    """The file of an instance with four chunks, its data set, and a function that reads that."""
    data = dataset("2.1", "2.2", "2.3", pixels=random.Random(1).randbytes(7 * LEAF_BYTES // 2))
    take(archive, part10(data, sop="2.1"))
    (entry,) = archive.study_entries("2.2")
    path, _, content = stored_file(archive, entry.root)
    return path, data, contents.Contents(archive).reader(content)


@pytest.mark.parametrize("is_verified", [True, False])
def test_any_range_is_read_and_no_chunk_is_hashed_twice(large, is_verified, monkeypatch):
    _, data, read = large
    monkeypatch.setattr(verified_chunks.VerifiedChunks, "has", lambda *_: is_verified)
    monkeypatch.setattr(contents, "is_leaf", hashed := Mock(wraps=contents.is_leaf))
    assert b"".join(read(at, 700_000) for at in range(0, len(data), 700_000)) == data
    assert hashed.call_count == (0 if is_verified else 4)
    for at, count in ((0, 2 * len(data)), (5, 3 * LEAF_BYTES), (LEAF_BYTES - 1, 2), (len(data), 9)):
        assert read(at, count) == data[at : at + count]


@pytest.mark.parametrize("count", [100, LEAF_BYTES // 2, 2 * LEAF_BYTES])
def test_no_range_of_a_damaged_chunk_is_returned(large, count):
    path, data, read = large
    at = LEAF_BYTES - 10
    assert read(0, len(data)) == data
    stored = bytearray(path.read_bytes())
    stored[len(stored) - len(data) + LEAF_BYTES + 5] ^= 1
    path.write_bytes(stored)
    with pytest.raises(Damaged):
        read(at, count)
