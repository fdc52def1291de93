"""Stages: durable and resumable, and invisible until they are adopted."""

import errno
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.writers import staging
from meshpacs.archive.writers.staging import (
    WRITERS,
    AdoptReport,
    PartialInstance,
    ReceivedLeaf,
    Stage,
    WrongLeaf,
)
from meshpacs.common.disk import DiskFull, write_all
from meshpacs.common.errors import Reason, Refused
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry, content_root, leaf
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import Query
from tests.dataset.small_files import CT, EXPLICIT, blobs, dataset, instance, stored_file, take

STUDY = "1.2.3.1"

CLOSE_WAIT_S = 0.3
"""Seconds for which a write waits for a wrong close, which takes milliseconds."""


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive") as opened:
        yield opened


def pieces(data: bytes) -> list[bytes]:
    return [data[i : i + LEAF_BYTES] for i in range(0, len(data), LEAF_BYTES)]


def entry_of(data: bytes, sop: str) -> tuple[InstanceEntry, bytes]:
    leaves = b"".join(map(leaf, pieces(data)))
    root = content_root(len(data), leaves)
    return InstanceEntry(sop, CT, "1.2.3.1.1", "CT", EXPLICIT, len(data), root), leaves


def parts(data: bytes, sop: str, first: int = 0, last: int | None = None) -> list[ReceivedLeaf]:
    """Leaves `first` to `last - 1` of an instance, as received from a member."""
    entry, _ = entry_of(data, sop)
    return [
        ReceivedLeaf(entry, chunk, "bert", index)
        for index, chunk in [*enumerate(pieces(data))][first:last]
    ]


def begin(stage: Stage, data: bytes, sop: str, last: int | None = None) -> int:
    """Write leaves up to `last - 1`; returns how many the stage had."""
    entry, leaves = entry_of(data, sop)
    present = stage.begin(entry, leaves, "bert") if len(leaves) > 32 else 0
    assert set(stage.write(parts(data, sop, present, last))) <= {None}
    return present


def fetch(stage: Stage, data: bytes, sop: str) -> InstanceEntry:
    begin(stage, data, sop)
    stage.commit()
    entry, _ = entry_of(data, sop)
    assert stage.entries()[-1] == entry
    return entry


def visible(archive: Archive) -> int:
    return len(archive.search(Query(Level.IMAGE)).rows)


LARGE = dataset("1.2.5", pixels=os.urandom(2 * LEAF_BYTES + 1000))
LARGE_ENTRY, LARGE_LEAVES = entry_of(LARGE, "1.2.5")


def test_staged_instances_are_invisible_until_they_are_adopted(archive: Archive) -> None:
    stage = archive.stage("study 1")
    entries = [fetch(stage, dataset(f"1.2.{i}"), f"1.2.{i}") for i in range(3)]
    assert stage.entries() == tuple(entries)
    assert visible(archive) == 0
    assert archive.study_entries(STUDY) == ()
    assert Contents(archive).leaves(entries[0].root)
    assert archive.selections() == ("study 1",)
    report = archive.adopt("study 1")
    size = sum(entry.size_bytes for entry in entries)
    assert report == AdoptReport(3, 0, (), size, (STUDY,))
    assert visible(archive) == 3
    assert archive.study_entries(STUDY) == tuple(sorted(entries))
    assert archive.own_entries(STUDY) == ()
    assert archive.selections() == ()
    assert archive.adopt("study 1") == AdoptReport(0, 0, (), 0, ())


def one_leaf(data: bytes, sop: str, root: bytes = b"") -> ReceivedLeaf:
    entry, _ = entry_of(data, sop)
    return ReceivedLeaf(entry._replace(root=Digest(root)) if root else entry, data, "bert")


def store(stage: Stage, *leaves: ReceivedLeaf) -> list[type]:
    """Write leaves and make instances durable; returns the type of each leaf's fault."""
    faults = stage.write(leaves)
    stage.commit()
    # A traceback references the whole batch.
    assert all(fault is None or fault.__traceback__ is None for fault in faults)
    return [type(fault) for fault in faults]


def test_wrong_leaves_do_not_affect_others_of_their_batch(
    archive: Archive,
) -> None:
    stage = archive.stage("s", STUDY)
    good = [one_leaf(dataset(f"1.2.{i}"), f"1.2.{i}") for i in range(3)]
    wrong = one_leaf(dataset("1.2.7"), "1.2.7", root=bytes(32))
    other = one_leaf(dataset("1.2.8"), "1.2.9")
    assert store(stage, good[0], wrong, good[1], other, good[2]) == [
        type(None), WrongLeaf, type(None), Refused, type(None),
    ]  # fmt: skip
    assert stage.entries() == tuple(one.entry for one in good)
    assert len(blobs(archive.folder)) == 3
    assert list((archive.folder / "arriving").iterdir()) == []
    # The same again changes nothing.
    assert store(stage, *good) == [type(None)] * 3
    assert stage.entries() == tuple(one.entry for one in good)
    assert archive.adopt("s").stored == 3


def test_impossible_entries_do_not_affect_others_of_their_batch(
    archive: Archive,
) -> None:
    stage = archive.stage("s", STUDY)
    good = [one_leaf(dataset(f"1.2.{i}"), f"1.2.{i}") for i in range(2)]
    entry, data = good[0].entry, good[0].data
    lies = [
        ReceivedLeaf(entry._replace(transfer_syntax="1.2/3"), data, "carl"),
        ReceivedLeaf(entry._replace(sop_class=""), data, "carl"),
    ]
    assert store(stage, lies[0], good[0], lies[1], good[1]) == [
        Refused, type(None), Refused, type(None),
    ]  # fmt: skip
    assert stage.entries() == tuple(one.entry for one in good)
    assert list((archive.folder / "arriving").iterdir()) == []


def test_a_failed_commit_makes_no_instance_of_the_batch_durable(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage = archive.stage("s")
    calls = iter(range(10))

    def fail_at_the_second(number: int) -> None:
        del number
        if next(calls) == 1:
            raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(archive._storage.blobs.sync_times, "_sync", fail_at_the_second)
    some = [one_leaf(dataset(f"1.2.{i}"), f"1.2.{i}") for i in range(3)]
    with pytest.raises(DiskFull):
        store(stage, *some)
    assert stage.entries() == ()
    assert list((archive.folder / "arriving").iterdir()) == []
    assert len(blobs(archive.folder)) == 0
    stage.commit()
    assert stage.entries() == (), "a failed commit is not repeated"


def test_instances_written_before_a_failed_write_are_stored(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage = archive.stage("s")
    some = [one_leaf(dataset(f"1.2.{i}"), f"1.2.{i}") for i in range(3)]
    writes = iter(range(10))

    def fail_at_the_second(*what: Any) -> None:
        if next(writes) == 1:
            raise OSError(errno.ENOSPC, "full")
        write_all(*what)

    monkeypatch.setattr(staging, "write_all", fail_at_the_second)
    with pytest.raises(DiskFull):
        stage.write(some)
    stage.commit()
    stage.close()
    assert stage.entries() == (some[0].entry,)
    assert list((archive.folder / "arriving").iterdir()) == []


def test_closing_a_stage_removes_instances_that_are_not_durable(archive: Archive) -> None:
    stage = archive.stage("s")
    stage.write([one_leaf(dataset("1.2.1"), "1.2.1")])
    stage.close()
    stage.commit()
    assert stage.entries() == ()
    assert list((archive.folder / "arriving").iterdir()) == []


def test_no_file_is_closed_while_a_thread_writes_into_it(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage = archive.stage("s")
    writing, closed = threading.Event(), threading.Event()

    def slow(*what: Any) -> None:
        writing.set()
        assert not closed.wait(CLOSE_WAIT_S)
        write_all(*what)

    def close() -> None:
        assert writing.wait(20)
        stage.close()
        closed.set()

    monkeypatch.setattr(staging, "write_all", slow)
    closing = threading.Thread(target=close)
    closing.start()
    assert stage.write([one_leaf(dataset("1.2.1"), "1.2.1")]) == (None,)
    closing.join()
    assert list((archive.folder / "arriving").iterdir()) == []


def test_adopting_makes_each_folder_durable_once(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[Path] = []
    monkeypatch.setattr(archive._storage.index, "_sync_folder", synced.append)
    stage = archive.stage("s")
    for i in range(3):
        assert store(stage, one_leaf(dataset(f"1.2.{i}"), f"1.2.{i}")) == [type(None)]
    assert synced == []
    archive.adopt("s")
    assert sorted(synced) == sorted({path.parent for path in blobs(archive.folder)})


def test_a_received_instance_is_durable_even_if_its_blob_was_only_staged(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    store(archive.stage("s"), one_leaf(dataset("1.2.1"), "1.2.1"))
    synced: list[Path] = []
    monkeypatch.setattr(archive._storage.index, "_sync_folder", synced.append)
    take(archive, instance("1.2.1"))
    assert synced == [path.parent for path in blobs(archive.folder)]


def test_adopted_instances_can_be_unchanged_or_in_conflict(archive: Archive) -> None:
    take(archive, instance("1.2.0"))
    take(archive, instance("1.2.1", PatientName="another"))
    stage = archive.stage("s")
    for i in range(3):
        fetch(stage, dataset(f"1.2.{i}"), f"1.2.{i}")
    report = archive.adopt("s")
    assert (report.stored, report.unchanged) == (1, 1)
    assert [entry.sop_uid for entry in report.conflicts] == ["1.2.1"]
    (conflict,) = archive.versions.conflicts()
    assert conflict.came_from == "bert"
    assert visible(archive) == 3


def test_a_partial_study_is_marked_until_the_whole_is_fetched(archive: Archive) -> None:
    fetch(archive.stage("a"), dataset("1.2.1"), "1.2.1")
    archive.adopt("a", partial=True)
    assert archive.partial_studies() == (STUDY,)
    fetch(archive.stage("b"), dataset("1.2.2"), "1.2.2")
    archive.adopt("b")
    assert archive.partial_studies() == ()


def test_discarding_a_stage_removes_contents_that_nothing_else_uses(archive: Archive) -> None:
    take(archive, instance("1.2.0"))
    stage = archive.stage("s")
    fetch(stage, dataset("1.2.0"), "1.2.0")
    fetch(stage, dataset("1.2.1"), "1.2.1")
    begin(stage, LARGE, "1.2.5", 1)
    stage.close()
    assert len(blobs(archive.folder)) == 2
    archive.discard("s")
    assert [path.parent.parent.name for path in blobs(archive.folder)] == ["blobs"]
    assert archive.selections() == ()
    assert list((archive.folder / "staging").iterdir()) == []


def test_a_large_instance_resumes_behind_the_leaves_it_has(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        stage = archive.stage("s")
        assert stage.partial(LARGE_ENTRY.root) == 0
        assert begin(stage, LARGE, "1.2.5", 2) == 0
        stage.commit()
        assert stage.entries() == (), "a leaf is missing"
        stage.close()
    with Archive.open(tmp_path) as archive:
        assert archive.repaired.unfinished == ("s",)
        stage = archive.stage("s")
        assert stage.partial(LARGE_ENTRY.root) == 2
        assert begin(stage, LARGE, "1.2.5") == 2
        stage.commit()
        archive.adopt("s")
        assert Contents(archive).read_leaf(LARGE_ENTRY.root, 2) == LARGE[2 * LEAF_BYTES :]
        path, offset, _ = stored_file(archive, LARGE_ENTRY.root)
        assert path.read_bytes()[offset:] == LARGE


@pytest.mark.parametrize("order", [(0, 2, 1), (2, 1, 0), (1, 0, 2)])
def test_leaves_can_be_written_in_any_order(archive: Archive, order: tuple[int, ...]) -> None:
    stage = archive.stage("s")
    assert stage.begin(LARGE_ENTRY, LARGE_LEAVES, "bert") == 0
    leaves = parts(LARGE, "1.2.5")
    for index in order:
        assert stage.entries() == ()
        assert stage.write([leaves[index]]) == (None,)
        stage.commit()
    assert stage.entries() == (LARGE_ENTRY,)
    path, offset, _ = stored_file(archive, LARGE_ENTRY.root)
    assert path.read_bytes()[offset:] == LARGE


def test_threads_can_write_leaves_of_one_instance_at_the_same_time(archive: Archive) -> None:
    stage = archive.stage("s")
    stage.begin(LARGE_ENTRY, LARGE_LEAVES, "bert")
    with ThreadPoolExecutor(WRITERS) as pool:
        faults = pool.map(stage.write, [[leaf] for leaf in parts(LARGE, "1.2.5")])
        assert list(faults) == [(None,)] * 3
    stage.commit()
    assert stage.entries() == (LARGE_ENTRY,)
    path, offset, _ = stored_file(archive, LARGE_ENTRY.root)
    assert path.read_bytes()[offset:] == LARGE


def test_leaves_behind_a_missing_one_are_fetched_again(archive: Archive) -> None:
    stage = archive.stage("s")
    stage.begin(LARGE_ENTRY, LARGE_LEAVES, "bert")
    leaves = parts(LARGE, "1.2.5")
    stage.write([leaves[0], leaves[2]])
    stage.close()
    assert fetch(archive.stage("s"), LARGE, "1.2.5") == LARGE_ENTRY
    stage.begin(LARGE_ENTRY, LARGE_LEAVES, "bert")
    stage.write(leaves[1:])
    stage.close()
    assert stage.begin(LARGE_ENTRY, LARGE_LEAVES, "bert") == 0


@pytest.mark.parametrize(("at", "present"), [(400, 0), (LEAF_BYTES + 900, 1), (10, 0)])
def test_only_leaves_with_the_right_digest_are_resumed(
    archive: Archive, at: int, present: int
) -> None:
    stage = archive.stage("s")
    begin(stage, LARGE, "1.2.5", 2)
    stage.close()
    (path,) = stage.folder.iterdir()
    torn = bytearray(path.read_bytes())
    torn[at] ^= 1
    path.write_bytes(torn)
    assert begin(stage, LARGE, "1.2.5") == present
    stage.commit()
    path, offset, _ = stored_file(archive, LARGE_ENTRY.root)
    assert path.read_bytes()[offset:] == LARGE


def test_a_complete_file_that_was_not_committed_lacks_only_its_last_leaf(
    archive: Archive,
) -> None:
    stage = archive.stage("s")
    begin(stage, LARGE, "1.2.5")
    stage.close()
    assert begin(stage, LARGE, "1.2.5") == 2
    stage.commit()
    assert stage.entries() == (LARGE_ENTRY,)


def test_wrong_leaves_are_refused_and_not_written(archive: Archive) -> None:
    stage = archive.stage("s")
    for leaves in (LARGE_LEAVES[:-32], LARGE_LEAVES[::-1], b""):
        with pytest.raises(WrongLeaf):
            stage.begin(LARGE_ENTRY, leaves, "bert")
    right = parts(LARGE, "1.2.5")
    assert store(stage, right[0]) == [WrongLeaf], "its leaf list is not here"
    stage.begin(LARGE_ENTRY, LARGE_LEAVES, "bert")
    wrong = [
        replace(right[0], data=LARGE[1 : LEAF_BYTES + 1]),
        replace(right[0], data=LARGE[: LEAF_BYTES - 1]),
        replace(right[0], data=b""),
        replace(right[0], index=1),
        replace(right[0], index=3),
    ]
    assert store(stage, *wrong) == [WrongLeaf] * 5
    assert store(stage, right[0], right[0], *right[1:]) == [
        type(None), WrongLeaf, type(None), type(None),
    ]  # fmt: skip
    assert stage.entries() == (LARGE_ENTRY,)
    small = one_leaf(dataset("1.2.7"), "1.2.7")
    spoilt = replace(small, data=bytes(small.data[:-1]) + b"x")
    assert store(stage, spoilt, small) == [WrongLeaf, type(None)]


def test_an_instance_other_than_its_manifest_lists_is_refused(archive: Archive) -> None:
    assert store(archive.stage("s", STUDY), one_leaf(dataset("1.2.7"), "1.2.8")) == [Refused]
    assert store(archive.stage("s", "9"), one_leaf(dataset("1.2.7"), "1.2.7")) == [Refused]
    stage = archive.stage("s")
    entry, leaves = entry_of(LARGE, "1.2.6")
    stage.begin(entry, leaves, "bert")
    *_, last = stage.write(parts(LARGE, "1.2.6"))
    assert isinstance(last, Refused)
    assert last.reason is Reason.MISMATCH
    assert stage.entries() == ()
    assert blobs(archive.folder) == []
    assert list(stage.folder.iterdir()) == []
    assert list((archive.folder / "arriving").iterdir()) == []


def test_an_entry_beyond_the_size_limit_is_refused(archive: Archive) -> None:
    entry = InstanceEntry("1", CT, "1", "CT", EXPLICIT, 1 << 50, LARGE_ENTRY.root)
    with pytest.raises(Refused) as caught:
        archive.stage("s").begin(entry, LARGE_LEAVES, "bert")
    assert caught.value.reason is Reason.TOO_LARGE


def test_leaves_written_before_the_disk_was_full_are_resumed(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    stage = archive.stage("s")
    begin(stage, LARGE, "1.2.5", 1)
    monkeypatch.setattr(staging, "write_all", full)
    with pytest.raises(DiskFull):
        stage.write(parts(LARGE, "1.2.5", 1))
    with pytest.raises(DiskFull):
        stage.write([one_leaf(dataset("1.2.7"), "1.2.7")])
    stage.close()
    assert list((archive.folder / "arriving").iterdir()) == []
    monkeypatch.undo()
    assert begin(stage, LARGE, "1.2.5") == 1
    monkeypatch.setattr(archive._storage.blobs.sync_times, "_sync", full)
    with pytest.raises(DiskFull):
        stage.commit()
    monkeypatch.undo()
    monkeypatch.setattr(staging, "scan_file", full)
    with pytest.raises(DiskFull):
        begin(stage, LARGE, "1.2.5")
    monkeypatch.setattr(PartialInstance, "_is_leaf", full)
    with pytest.raises(DiskFull):
        stage.begin(LARGE_ENTRY, LARGE_LEAVES, "bert")
    monkeypatch.undo()
    assert begin(stage, LARGE, "1.2.5") == 2
    stage.commit()
    assert stage.entries() == (LARGE_ENTRY,)
    monkeypatch.setattr(Path, "mkdir", full)
    with pytest.raises(DiskFull):
        archive.stage("t")


def test_an_empty_instance_cannot_be_staged(archive: Archive) -> None:
    entry = InstanceEntry("1", CT, "1", "CT", EXPLICIT, 0, content_root(0, b""))
    assert store(archive.stage("s"), ReceivedLeaf(entry, b"", "bert")) == [WrongLeaf]
