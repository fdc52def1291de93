"""Storing instances: unchanged bytes, conflicts, refusals and durability."""

import errno
import os
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pydicom
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.export import export_study
from meshpacs.archive.index.writer import StoreOutcome
from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from meshpacs.common.disk import DiskFull, DiskReadOnly
from meshpacs.common.errors import LocalFault, Reason, Refused, Unavailable
from meshpacs.common.instances import Content, InstanceEntry, content_root, leaf
from meshpacs.common.limits import LEAF_BYTES, MAX_FILE_META_BYTES
from meshpacs.dataset.part10 import make_file_meta, read_file_meta
from tests.dataset.small_files import (
    BIG,
    CT,
    EXPLICIT,
    IMPLICIT,
    blobs,
    corpus,
    dataset,
    element,
    instance,
    part10,
    sha256,
    store,
    stored_file,
    take,
)
from tests.mesh.fetching.fetch_nodes import instance as small_instance


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive") as opened:
        yield opened


def leftovers(archive: Archive) -> list[Path]:
    return [*(archive.folder / "arriving").iterdir(), *blobs(archive.folder)]


def refusal(archive: Archive, file: bytes) -> Reason:
    before = leftovers(archive)
    with pytest.raises(Refused) as caught:
        take(archive, file)
    assert leftovers(archive) == before
    return caught.value.reason


# Files and data sets


@pytest.mark.expensive
def test_every_real_file_is_stored_or_refused_with_its_reason(archive: Archive) -> None:
    outcomes: Counter[str] = Counter()
    for path in corpus():
        raw = path.read_bytes()
        try:
            result = take(archive, raw)
        except Refused as refused:
            outcomes[refused.reason.value] += 1
            continue
        outcomes[result.outcome.value] += 1
        if result.outcome is StoreOutcome.UNCHANGED:
            continue
        entry = result.entry
        found, offset, content = stored_file(archive, entry.root, entry.transfer_syntax)
        preface = read_file_meta(raw, whole=True)
        assert preface is not None
        kept = found.read_bytes()
        assert content == entry.content
        assert sha256(kept[offset:]) == sha256(raw[preface.offset :]), path.name
        if raw[128:132] == b"DICM":
            assert kept == raw, path.name
        leaves = b"".join(
            leaf(Contents(archive).read_leaf(entry.root, i, entry.transfer_syntax))
            for i in range(-(-entry.size_bytes // LEAF_BYTES))
        )
        assert content_root(entry.size_bytes, leaves) == entry.root
        assert Contents(archive).leaves(entry.root) == leaves
    assert outcomes == {
        "stored": 155,
        "conflict": 62,
        "unchanged": 11,
        "missing-uid": 20,
        "not-dicom": 14,
        "dicomdir": 8,
        "truncated": 3,
    }
    assert archive.counts().instances == 155
    assert len(archive.versions.conflicts()) == 62


@pytest.mark.parametrize("step", [1, 7, 131, 4096])
def test_fragments_of_any_size_make_the_same_instance(archive: Archive, step: int) -> None:
    file = instance(pixels=b"\1\2" * 3000)
    result = take(archive, file, step=step)
    path, _, _ = stored_file(archive, result.entry.root)
    assert path.read_bytes() == file


def test_leaves_are_cut_every_mebibyte(archive: Archive) -> None:
    for size in (LEAF_BYTES - 130, LEAF_BYTES, 2 * LEAF_BYTES + 4):
        data = dataset(sop=f"1.2.{size}", pixels=os.urandom(size))
        result = store(archive, data, f"1.2.{size}")
        pieces = [data[i : i + LEAF_BYTES] for i in range(0, len(data), LEAF_BYTES)]
        leaves = b"".join(leaf(piece) for piece in pieces)
        assert result.entry.root == content_root(len(data), leaves)
        assert Contents(archive).leaves(result.entry.root) == leaves
        for index, piece in enumerate(pieces):
            assert Contents(archive).read_leaf(result.entry.root, index) == piece
        with pytest.raises(LocalFault):
            Contents(archive).read_leaf(result.entry.root, len(pieces))


def test_a_received_data_set_is_stored_as_a_dicom_file(archive: Archive) -> None:
    result = store(archive, dataset(PatientName="A^B"), "1.2.3")
    path, offset, _ = stored_file(archive, result.entry.root)
    data = pydicom.dcmread(path)
    assert data.file_meta.MediaStorageSOPInstanceUID == "1.2.3"
    assert data.file_meta.TransferSyntaxUID == EXPLICIT
    assert data.file_meta.SourceApplicationEntityTitle == "MODALITY"
    assert data.file_meta.FileMetaInformationGroupLength == offset - 144
    assert data.PatientName == "A^B"
    assert result.entry == InstanceEntry("1.2.3", CT, "1.2.3.1.1", "CT", EXPLICIT, len(dataset(
        PatientName="A^B")), result.entry.root)  # fmt: skip


def test_a_missing_preamble_is_added(archive: Archive) -> None:
    result = take(archive, instance()[132:])
    path, _, _ = stored_file(archive, result.entry.root)
    assert path.read_bytes() == instance()


@pytest.mark.parametrize("syntax", [IMPLICIT, EXPLICIT, "1.2.840.10008.1.2.2"])
def test_a_file_that_is_only_a_data_set_is_stored(archive: Archive, syntax: str) -> None:
    data = dataset(syntax=syntax, pixels=b"\0" * 40)
    result = take(archive, data)
    assert result.entry.transfer_syntax == syntax
    path, offset, _ = stored_file(archive, result.entry.root)
    assert path.read_bytes()[offset:] == data
    assert path.read_bytes()[:offset] == make_file_meta(CT, "1.2.3", syntax)


def test_a_missing_transfer_syntax_is_guessed(archive: Archive) -> None:
    preface = b"\0" * 128 + b"DICM" + element(0x0002_0002, "UI", CT.encode())
    for data, syntax in ((dataset(), EXPLICIT), (dataset("1.9", syntax=IMPLICIT), IMPLICIT)):
        assert take(archive, preface + data).entry.transfer_syntax == syntax


def test_file_meta_information_in_implicit_vr_is_read(
    archive: Archive,
) -> None:
    preface = b"\0" * 128 + b"DICM" + element(0x0002_0010, "UI", EXPLICIT.encode(), IMPLICIT)
    assert take(archive, preface + dataset()).entry.transfer_syntax == EXPLICIT


def test_reading_an_unknown_content_is_an_error(archive: Archive) -> None:
    nowhere = content_root(3, leaf(b"abc"))
    assert Contents(archive).leaves(nowhere) is None
    with pytest.raises(Unavailable):
        stored_file(archive, nowhere)
    with pytest.raises(Unavailable):
        Contents(archive).read_leaf(nowhere, 0)
    entry = take(archive, instance()).entry
    assert stored_file(archive, entry.root)[2] == Content(EXPLICIT, len(dataset()), entry.root)


def test_an_exported_file_is_equal_to_the_received_one(archive: Archive, tmp_path: Path) -> None:
    file = instance(pixels=os.urandom(LEAF_BYTES + 10))
    entry = take(archive, file).entry
    export_study(Contents(archive), [entry], tmp_path / "out")
    assert [path.read_bytes() for path in tmp_path.glob("out/*/*")] == [file]


# The same and other content


def test_the_same_content_again_changes_nothing(archive: Archive) -> None:
    first = take(archive, instance())
    again = take(archive, instance())
    assert (first.outcome, again.outcome) == (StoreOutcome.STORED, StoreOutcome.UNCHANGED)
    assert again.entry == first.entry
    assert len(blobs(archive.folder)) == 1


def test_other_file_meta_information_changes_nothing(archive: Archive) -> None:
    take(archive, instance())
    other = make_file_meta(CT, "1.2.3", EXPLICIT, "SOMEWHERE") + dataset()
    assert take(archive, other).outcome is StoreOutcome.UNCHANGED
    (path,) = blobs(archive.folder)
    assert path.read_bytes() == instance()


def test_other_content_with_the_same_uid_is_a_conflict(archive: Archive) -> None:
    first = take(archive, instance(PatientName="A"))
    second = store(archive, dataset(PatientName="B", study="1.7"), "1.2.3")
    assert second.outcome is StoreOutcome.CONFLICT
    assert store(archive, dataset(PatientName="B", study="1.7"), "1.2.3").outcome is second.outcome
    (conflict,) = archive.versions.conflicts()
    assert (conflict.kept, conflict.aside) == (first.entry.content, second.entry.content)
    assert (conflict.sop_uid, conflict.study_uid, conflict.kept_own) == ("1.2.3", "1.7", True)
    assert conflict.came_from == "MODALITY"
    assert archive.study_entries("1.2.3.1") == (first.entry,)
    assert archive.study_entries("1.7") == ()
    path, offset, _ = stored_file(archive, second.entry.root)
    assert path.read_bytes()[offset:] == dataset(PatientName="B", study="1.7")


def test_the_same_bytes_in_another_transfer_syntax_are_other_content(archive: Archive) -> None:
    jpeg, other = "1.2.840.10008.1.2.4.50", "1.2.840.10008.1.2.4.51"
    first = store(archive, dataset(), "1.2.3", jpeg)
    second = store(archive, dataset(), "1.2.3", other)
    assert second.outcome is StoreOutcome.CONFLICT
    assert first.entry.root == second.entry.root
    for entry in (first.entry, second.entry):
        path, _, content = stored_file(archive, entry.root, entry.transfer_syntax)
        assert content == entry.content
        assert pydicom.dcmread(path).file_meta.TransferSyntaxUID == entry.transfer_syntax


def test_a_fetched_instance_that_is_received_directly_becomes_own(archive: Archive) -> None:
    take(archive, instance(), own=False)
    assert archive.own_entries("1.2.3.1") == ()
    again = take(archive, instance())
    assert again.outcome is StoreOutcome.UNCHANGED
    assert archive.own_entries("1.2.3.1") == (again.entry,)
    assert take(archive, instance(), own=False).outcome is StoreOutcome.UNCHANGED
    assert archive.own_entries("1.2.3.1") == (again.entry,)


def test_threads_can_store_the_same_instances_at_the_same_time(archive: Archive) -> None:
    files = [instance(f"1.2.{i % 20}", series=f"1.3.{i % 4}") for i in range(60)]
    start = threading.Barrier(6)

    def work(part: int) -> list[StoreOutcome]:
        start.wait(timeout=20)
        return [take(archive, file).outcome for file in files[part::6]]

    with ThreadPoolExecutor(6) as pool:
        outcomes = Counter(o for found in pool.map(work, range(6)) for o in found)
    assert outcomes == {StoreOutcome.STORED: 20, StoreOutcome.UNCHANGED: 40}
    assert len(archive.study_entries("1.2.3.1")) == 20
    assert len(blobs(archive.folder)) == 20
    assert list((archive.folder / "arriving").iterdir()) == []


def test_uids_that_only_the_file_meta_information_has_are_used(archive: Archive) -> None:
    for lacks in ({"SOPClassUID": ""}, {"sop": ""}):
        stored = take(archive, part10(dataset(**lacks, PatientID=str(lacks))))  # type: ignore[arg-type]
        assert (stored.entry.sop_class, stored.entry.sop_uid) == (CT, "1.2.3")


@pytest.mark.parametrize("syntax", [IMPLICIT, EXPLICIT, BIG])
def test_a_file_without_preamble_may_begin_with_any_element(archive: Archive, syntax: str) -> None:
    data = dataset(syntax=syntax, more={0x0008_0012: ("DA", b"20240131")})
    assert take(archive, data).outcome is StoreOutcome.STORED


def test_incomplete_file_meta_information_without_preamble_is_replaced(archive: Archive) -> None:
    meta = element(0x0002_0001, "OB", b"\0\1", IMPLICIT)
    meta += element(0x0002_0010, "UI", IMPLICIT.encode(), IMPLICIT)
    entry = take(archive, meta + dataset(syntax=IMPLICIT)).entry
    path, offset, _ = stored_file(archive, entry.root)
    assert path.read_bytes()[:offset] == make_file_meta(CT, "1.2.3", IMPLICIT)


# Refusals


@pytest.mark.parametrize(
    ("file", "reason"),
    [
        (b"", Reason.NOT_DICOM),
        (b"MZ" * 100, Reason.NOT_DICOM),
        (b"\x08\0\x05\0" + b"\0" * 400, Reason.NOT_DICOM),
        (b"\0\x08\0\x05" + b"\1\2" * 400, Reason.NOT_DICOM),
        (instance()[:300], Reason.TRUNCATED),
        (instance()[:-1], Reason.TRUNCATED),
        (instance()[:141], Reason.TRUNCATED),
        (instance()[:170], Reason.TRUNCATED),
        (part10(b""), Reason.MISSING_UID),
        (part10(dataset(""), sop=""), Reason.MISSING_UID),
        (instance(study=""), Reason.MISSING_UID),
        (instance(series=""), Reason.MISSING_UID),
        (part10(dataset(SOPClassUID=""), sop_class=""), Reason.MISSING_UID),
        (instance("../../etc/passwd"), Reason.BAD_UID),
        (instance("1..2"), Reason.BAD_UID),
        (instance("1.2."), Reason.BAD_UID),
        (instance(study="1.2\\1.3"), Reason.BAD_UID),
        (instance(series="1" * 129), Reason.BAD_UID),
        (instance(series="1.2:3"), Reason.BAD_UID),
        (part10(dataset(), "../x"), Reason.BAD_UID),
        (part10(dataset(), "abc"), Reason.BAD_UID),
        (part10(dataset(), sop_class="1.2.840.10008.1.3.10"), Reason.DICOMDIR),
        (b"\0" * 128 + b"DICM" + element(0x0002_0102, "OB", b"", length=1 << 30) + dataset(),
         Reason.MALFORMED),
        (b"\0" * 128 + b"DICM" + element(0x0002_0016, "AE", b"x" * 60_000) * 20,
         Reason.TOO_LARGE),
    ],
)  # fmt: skip
def test_a_refused_instance_leaves_nothing(archive: Archive, file: bytes, reason: Reason) -> None:
    assert refusal(archive, file) is reason
    assert archive.counts().bytes == 0


def test_uids_of_deidentified_files_are_tolerated(archive: Archive) -> None:
    digest = "dccc9599087131742838cc1162a630fea87ba9bf61ac09bfda90d4adfa5ddaed"
    for sop in (digest, "1.02.3", "a-b_c", "1.2." + "7" * 100, "CT SERIES 1"):
        assert take(archive, instance(sop)).outcome is StoreOutcome.STORED


def test_a_data_set_other_than_announced_is_refused(archive: Archive) -> None:
    with pytest.raises(Refused) as caught:
        store(archive, dataset(), "1.2.4")
    assert caught.value.reason is Reason.MISMATCH
    for wrong in (AnnouncedInstance(CT, "../1", EXPLICIT), AnnouncedInstance("", "1", EXPLICIT)):
        with pytest.raises(Refused):
            archive.write_instance(wrong)
    assert leftovers(archive) == []


def test_an_instance_without_a_commit_leaves_nothing(archive: Archive) -> None:
    with archive.write_instance() as writer:
        writer.write(instance())
    with suppress(ZeroDivisionError), archive.write_instance() as writer:
        writer.write(instance())
        raise ZeroDivisionError
    assert leftovers(archive) == []
    assert archive.counts().instances == 0


def test_very_long_file_meta_information_is_refused_while_it_is_received(archive: Archive) -> None:
    count = MAX_FILE_META_BYTES // 50_000
    with archive.write_instance() as writer:
        writer.write(b"\0" * 128 + b"DICM")
        for _ in range(count):
            writer.write(element(0x0002_0016, "AE", b"x" * 50_000))
        with pytest.raises(Refused) as caught:
            writer.write(element(0x0002_0016, "AE", b"x" * 50_000) * 2)
    assert caught.value.reason is Reason.TOO_LARGE


def test_an_instance_beyond_the_limit_is_refused(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.archive.writers.instance_writer.MAX_INSTANCE_BYTES", 1000)
    assert refusal(archive, instance(pixels=b"\0" * 2000)) is Reason.TOO_LARGE


@settings(
    max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(data=st.data())
def test_damaged_files_are_stored_or_refused(archive: Archive, data: st.DataObject) -> None:
    raw = bytearray(instance(PatientName="A^B", PatientID="7"))
    for _ in range(data.draw(st.integers(1, 8))):
        raw[data.draw(st.integers(0, len(raw) - 1))] = data.draw(st.integers(0, 255))
    raw = raw[: data.draw(st.integers(0, len(raw)))]
    step = data.draw(st.sampled_from([1 << 20, 100, 13]))
    try:
        take(archive, bytes(raw), step=step)
    except Refused as refused:
        assert refused.reason in Reason  # noqa: PT017  # both ways are right


# The disk


class Sync:
    """Counts syncs, and fails with `error` if it is set."""

    def __init__(self) -> None:
        self.error = 0
        self.calls = 0

    def __call__(self, number: int) -> None:
        self.calls += 1
        if self.error:
            raise OSError(self.error, os.strerror(self.error))


def test_opening_an_archive_makes_its_folders_durable(
    tmp_path: Path,
) -> None:
    # The process that created them may have been killed before it made them durable.
    folder = tmp_path / "archive"
    for name in ("blobs/12", "fetched/34", "arriving", "staging"):
        (folder / name).mkdir(parents=True)
    synced: list[int] = []
    with Archive.open(folder, sync=lambda number: synced.append(os.fstat(number).st_ino)):
        wanted = (tmp_path, folder, folder / "blobs", folder / "fetched")
        assert {each.stat().st_ino for each in wanted} <= set(synced)


def test_opening_an_archive_makes_all_subfolders_durable(tmp_path: Path) -> None:
    synced: list[tuple[int, int]] = []

    def sync(number: int) -> None:
        found = os.fstat(number)
        synced.append((found.st_ino, found.st_nlink))

    for _ in range(2):  # existing ones, too: a killed process may not have made them durable
        synced.clear()
        with Archive.open(tmp_path, sync=sync):
            for folder in (tmp_path / "blobs", tmp_path / "fetched"):
                assert sorted(shelf.name for shelf in folder.iterdir()) == [
                    f"{number:02x}" for number in range(256)
                ]
                assert (folder.stat().st_ino, folder.stat().st_nlink) in synced


def test_an_instance_is_durable_when_commit_returns(tmp_path: Path) -> None:
    sync = Sync()
    with Archive.open(tmp_path, sync=sync) as archive:
        before = sync.calls
        take(archive, instance())
        assert sync.calls == before + 2  # the file, and its folder
        sync.error = errno.ENOSPC
        with pytest.raises(DiskFull, match="Make room"):
            take(archive, instance("1.9"))
        sync.error = errno.EROFS
        with pytest.raises(DiskReadOnly):
            take(archive, instance("1.9"))
        with pytest.raises(DiskReadOnly):
            archive.disk.check()
        sync.error = errno.EIO
        with pytest.raises(Unavailable, match="Input/output"):
            take(archive, instance("1.9"))
        sync.error = 0
        archive.disk.check()
        assert archive.counts().instances == 1
        assert len(leftovers(archive)) == 1
        assert take(archive, instance("1.9")).outcome is StoreOutcome.STORED


def test_an_instance_whose_folder_cannot_be_made_durable_is_not_stored(tmp_path: Path) -> None:
    sync = Sync()
    with Archive.open(tmp_path, sync=sync) as archive:
        writer = archive.write_instance()
        writer.write(instance())
        count = sync.calls

        def folder_only(number: int) -> None:
            sync.calls += 1
            if sync.calls > count + 1:
                raise OSError(errno.ENOSPC, "full")

        archive._storage.blobs.sync_times._sync = folder_only
        with pytest.raises(DiskFull):
            writer.commit()
        assert leftovers(archive) == []
        archive._storage.blobs.sync_times._sync = sync
        assert archive.counts().bytes == 0
        assert take(archive, instance()).outcome is StoreOutcome.STORED


def test_an_instance_on_a_full_disk_leaves_nothing(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    writer = archive.write_instance()
    monkeypatch.setattr("meshpacs.archive.writers.instance_writer.write_all", full)
    with pytest.raises(DiskFull):
        writer.write(instance())
    monkeypatch.undo()
    assert leftovers(archive) == []
    monkeypatch.setattr(archive._storage.blobs, "new_file", full)
    with pytest.raises(DiskFull):
        archive.write_instance()
    monkeypatch.undo()
    copy = archive.write_instance()
    copy.write(dataset(pixels=b"\0" * 40))
    monkeypatch.setattr("meshpacs.archive.writers.instance_writer.write_all", full)
    with pytest.raises(DiskFull):
        copy.commit()
    assert leftovers(archive) == []


def test_an_instance_that_the_index_cannot_take_leaves_nothing(archive: Archive) -> None:
    pages = archive._storage.index._writer.execute("PRAGMA page_count").fetchone()[0]
    archive._storage.index._writer.execute(f"PRAGMA max_page_count = {pages}")
    failed = 0
    for i in range(40):
        try:
            take(archive, instance(f"1.5.{i}", study=f"1.6.{i}", StudyDescription="x" * 1000))
        except DiskFull:
            failed += 1
    stored = archive.counts().instances
    assert failed
    assert stored == 40 - failed
    assert len(leftovers(archive)) == stored
    archive._storage.index._writer.execute("PRAGMA max_page_count = 100000")
    assert take(archive, instance("1.6")).outcome is StoreOutcome.STORED


@pytest.mark.parametrize("position", [129, -3])
@pytest.mark.parametrize("was_own", [True, False])
def test_an_instance_that_comes_again_replaces_a_damaged_file(tmp_path, position, was_own):
    data = small_instance(1)
    with Archive.open(tmp_path / "archive") as archive:
        for own in (was_own, True):
            with archive.write_instance(own=own) as writer:
                writer.write(data)
                writer.commit()
            (file,) = archive.folder.glob("*/??/*.dcm")
            assert file.read_bytes() == data
            damaged = bytearray(data)
            damaged[position] ^= 255
            file.write_bytes(damaged)
        assert archive.counts().instances == 1
