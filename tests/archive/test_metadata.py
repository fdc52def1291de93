"""Metadata of series: the index keeps it, and it always says what the images say."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.metadata import read_lines
from meshpacs.common.errors import Refused
from meshpacs.transcoding.transfer_syntax import deflate
from tests.archive.versions.test_active_version import send
from tests.dataset.small_files import DEFLATED, blobs, dataset, instance, part10, take

STUDY, SERIES = "1.2.3.1", "1.2.3.1.1"


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive") as opened:
        yield opened


def found(archive: Archive, name: str = "00100010") -> dict[str, object]:
    """The value of an attribute, by default the patient's name, in each instance's metadata."""
    metadata = Contents(archive).metadata.of_series(STUDY, SERIES)
    values = {sop_uid: json.loads(text).get(name, {}) for sop_uid, text in metadata.instances()}
    return {sop_uid: value.get("Value") for sop_uid, value in values.items()}


def kept(archive: Archive) -> int:
    with archive._storage.index.reading() as con:
        (count,) = con.execute("SELECT count(*) FROM series_metadata").fetchone()
        return int(count)


def person(name: str) -> list[dict[str, str]]:
    return [{"Alphabetic": name}]


def test_metadata_is_kept_until_an_instance_comes_or_goes(archive: Archive) -> None:
    take(archive, instance("1.1", PatientName="A"))
    assert found(archive) == {"1.1": person("A")}
    assert kept(archive) == 1
    for blob in blobs(archive.folder):  # it is not read again
        blob.rename(blob.with_suffix(".away"))
    assert found(archive) == {"1.1": person("A")}
    for blob in archive.folder.rglob("*.away"):
        blob.rename(blob.with_suffix(".dcm"))
    take(archive, instance("1.2", PatientName="A"))
    assert found(archive) == {"1.1": person("A"), "1.2": person("A")}
    assert kept(archive) == 1
    archive.remove_study(STUDY, archive.study_entries(STUDY))
    assert kept(archive) == 0, "A deleted study leaves no name behind."


def test_metadata_has_corrected_values(archive: Archive) -> None:
    send(archive, "1.1", "Mutser^Eva")
    assert found(archive) == {"1.1": person("Mutser^Eva")}
    send(archive, "1.1", "Muster^Eva")
    assert found(archive) == {"1.1": person("Muster^Eva")}
    (entry,) = archive.study_entries(STUDY)
    ((_, alone),) = Contents(archive).metadata.of_instances(STUDY, [entry]).instances()
    assert json.loads(alone)["00100010"]["Value"] == person("Muster^Eva")


def test_an_instance_that_cannot_be_read_is_left_out_and_counted(archive: Archive) -> None:
    for sop in ("1.1", "1.2", "1.3"):
        take(archive, instance(sop, PatientName=sop))
    entry = archive.instance("1.2").entry
    assert entry is not None
    (lost,) = (blob for blob in blobs(archive.folder) if entry.root.hex() in blob.name)
    lost.write_bytes(b"damaged")
    metadata = Contents(archive).metadata.of_series(STUDY, SERIES)
    assert [sop_uid for sop_uid, _ in metadata.instances()] == ["1.1", "1.3"]
    assert [*metadata.reasons] == ["1.2"]
    assert found(archive) == {"1.1": person("1.1"), "1.3": person("1.3")}


def test_deflated_instances_have_metadata(archive: Archive) -> None:
    take(archive, part10(deflate(dataset("1.1", PatientName="A")), DEFLATED, "1.1"))
    assert found(archive) == {"1.1": person("A")}
    assert found(archive, "00083002") == {"1.1": [DEFLATED]}


def test_the_oldest_metadata_is_removed_beyond_the_limit(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(5):
        take(archive, instance(f"1.{number}", series=f"{SERIES}.{number}"))
    size = len(Contents(archive).metadata.of_series(STUDY, f"{SERIES}.0").compressed)
    monkeypatch.setattr("meshpacs.archive.metadata.MAX_KEPT_METADATA_BYTES", size * 3 + size // 2)
    monkeypatch.setattr("meshpacs.archive.metadata.LARGEST_KEPT", 1)
    for number in range(5):
        Contents(archive).metadata.of_series(STUDY, f"{SERIES}.{number}")
    assert kept(archive) == 3


@pytest.mark.parametrize("damaged", [b"", b"no zlib", slice(0, -9)])
def test_metadata_that_was_cut_short_is_refused(archive: Archive, damaged: bytes | slice) -> None:
    take(archive, instance("1.1"))
    whole = Contents(archive).metadata.of_series(STUDY, SERIES).compressed
    with pytest.raises(Refused):
        list(read_lines(whole[damaged] if isinstance(damaged, slice) else damaged))
