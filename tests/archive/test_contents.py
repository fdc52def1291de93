"""Reading many instances with one query, while the archive changes."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from meshpacs.archive import contents
from meshpacs.archive.archive import Archive
from meshpacs.common.errors import Damaged, Unavailable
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
    read_leaf = contents.Contents(archive).leaf_reader(list(entries.values()))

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


def test_an_instance_is_found_that_was_lost_and_stored_elsewhere_after_the_query(archive, read):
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
