"""An image that comes again in another encoding is no conflict."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.writer import StoreOutcome
from meshpacs.archive.versions import conflicts
from meshpacs.archive.versions.comparison import Conflict
from meshpacs.archive.writers import instance_writer
from meshpacs.archive.writers.staging import ReceivedLeaf
from tests.dataset.small_files import BIG, IMPLICIT, blobs, dataset, instance, store, take


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive") as opened:
        yield opened


@pytest.mark.parametrize("syntax", [IMPLICIT, BIG])
def test_the_same_image_in_another_transfer_syntax_changes_nothing(
    archive: Archive, syntax: str
) -> None:
    first = take(archive, instance())
    again = take(
        archive, instance(syntax=syntax, pixels=b"\2\1\4\3" if syntax == BIG else b"\1\2\3\4")
    )
    assert again.outcome is StoreOutcome.UNCHANGED
    assert archive.versions.conflicts() == ()
    assert not archive.instance("1.2.3").in_conflict
    assert archive.study_entries("1.2.3.1") == (first.entry,)
    assert len(blobs(archive.folder)) == 1


def test_another_character_set_without_effect_on_the_text_changes_nothing(
    archive: Archive,
) -> None:
    outcomes = [
        store(archive, dataset(PatientName="A", more={0x0008_0005: ("CS", term)}), "1.2.3").outcome
        for term in (b"ISO_IR 100", b"ISO_IR 192")
    ]
    assert outcomes == [StoreOutcome.STORED, StoreOutcome.UNCHANGED]


def test_each_version_is_compared_once_when_it_arrives(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    compared = []

    def compare(_storage: object, conflict: Conflict) -> frozenset[int]:
        compared.append(conflict.aside.content)
        return frozenset({0x7FE0_0010})

    monkeypatch.setattr(conflicts, "differing_elements", compare)
    _, *others = [take(archive, instance(pixels=bytes([n] * 4))).entry for n in range(4)]
    assert compared == [entry.content for entry in others]


def test_another_value_is_a_conflict(archive: Archive) -> None:
    take(archive, instance())
    assert take(archive, instance(pixels=b"\1\2\3\5")).outcome is StoreOutcome.CONFLICT
    assert archive.instance("1.2.3").in_conflict
    assert archive.counts().conflicts == 1
    assert [conflict.equal for conflict in archive.versions.conflicts()] == [False]


def test_a_fetched_image_that_arrives_in_another_encoding_becomes_own(archive: Archive) -> None:
    fetched = take(archive, instance(), own=False).entry
    assert archive.own_entries("1.2.3.1") == ()
    store(archive, dataset(syntax=IMPLICIT), "1.2.3", IMPLICIT)
    assert archive.own_entries("1.2.3.1") == (fetched,)


def test_what_other_members_list_is_kept_without_a_conflict(archive: Archive) -> None:
    with Archive.open(archive.folder.parent / "other") as other:
        data = dataset(syntax=IMPLICIT)
        entry = store(other, data, "1.2.3", IMPLICIT).entry
    take(archive, instance())
    stage = archive.stage("all")
    assert stage.write([ReceivedLeaf(entry, data, "South")]) == (None,)
    stage.commit()
    stage.close()
    report = archive.adopt("all")
    assert (report.stored, report.unchanged, report.conflicts) == (0, 1, ())
    assert [(c.aside, c.equal) for c in archive.versions.conflicts()] == [(entry.content, True)]
    assert archive.counts().conflicts == 0
    assert not archive.instance("1.2.3").in_conflict
    assert len(blobs(archive.folder)) == 2


def test_conflicts_of_earlier_versions_are_settled(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(instance_writer, "settle", lambda *_: {})
        for n in range(20):
            take(archive, instance(f"1.{n}"))
            take(archive, instance(f"1.{n}", syntax=IMPLICIT, pixels=b"\1\2\3\4" if n else b"\0\0"))
    assert archive.counts().conflicts == 20
    assert archive.versions.settle_old_conflicts()
    assert not archive.versions.settle_old_conflicts()
    assert [conflict.sop_uid for conflict in archive.versions.conflicts()] == ["1.0"]
    assert not archive.versions.settle_old_conflicts()


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    ("original", "uploaded", "undecided"),
    [
        ({}, {"IssuerOfPatientID": "WEST"}, 0),
        ({}, {"IssuerOfPatientID": "NORTH"}, 1),
        ({}, {"IssuerOfPatientID": "WEST", "StudyDescription": "Knee"}, 1),
        ({"IssuerOfPatientID": "NORTH"}, {"IssuerOfPatientID": "WEST"}, 1),
    ],
)
def test_only_the_owners_added_issuer_needs_no_decision(
    tmp_path: Path, original: dict[str, str], uploaded: dict[str, str], undecided: int, order: int
) -> None:
    with Archive.open(tmp_path / "archive", issuer="WEST") as archive:
        for attributes, own in [(original, True), (uploaded, False)][::order]:
            take(archive, instance(PatientID="7", **attributes), own=own)
        replaces_copy = order == -1 and "NORTH" in (*original.values(), *uploaded.values())
        assert archive.counts().conflicts == (0 if replaces_copy else undecided)
        assert len(blobs(archive.folder)) == 2


def test_an_added_issuer_that_an_earlier_release_has_compared_is_settled(tmp_path: Path) -> None:
    with Archive.open(tmp_path / "archive") as archive:
        take(archive, instance(PatientID="7"))
        take(archive, instance(PatientID="7", IssuerOfPatientID="WEST"), own=False)
        archive._storage.index.execute("INSERT INTO facts VALUES ('compared', 1)")
    with Archive.open(tmp_path / "archive", issuer="WEST") as archive:
        assert archive.counts().conflicts == 1
        archive.versions.settle_old_conflicts()
        assert archive.counts().conflicts == 0


def test_a_content_that_cannot_be_read_stays_a_conflict(archive: Archive) -> None:
    take(archive, instance())
    (blob,) = blobs(archive.folder)
    blob.write_bytes(bytes(len(blob.read_bytes())))
    assert take(archive, instance(syntax=IMPLICIT)).outcome is StoreOutcome.CONFLICT
