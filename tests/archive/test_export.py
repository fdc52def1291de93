"""Exporting a study into a folder."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.export import _has_content, export_study
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry, _file_name
from meshpacs.mesh.fetching.selection import Selection
from tests.dataset.small_files import take
from tests.mesh.fetching.fetch_nodes import STUDY, instance

FILES = [instance(number, size=3000) for number in range(3)]


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive") as opened:
        for file in FILES:
            take(opened, file)
        yield opened


def test_exported_files_are_equal_to_the_received_ones(archive: Archive, tmp_path: Path) -> None:
    out = tmp_path / "a" / "b"
    assert export_study(Contents(archive), archive.study_entries(STUDY), out) == 3
    assert [path.read_bytes() for path in sorted(out.rglob("*.dcm"))] == FILES
    assert (out / f"{STUDY}.1" / f"{STUDY}.1.0.dcm").exists()


def test_existing_files_with_the_same_content_are_kept_and_counted(
    archive: Archive, tmp_path: Path
) -> None:
    entries = archive.study_entries(STUDY)
    export_study(Contents(archive), entries[:2], tmp_path)
    before = {path: path.stat().st_ino for path in tmp_path.rglob("*.dcm")}
    assert export_study(Contents(archive), entries, tmp_path) == 3
    assert before.items() <= {p: p.stat().st_ino for p in tmp_path.rglob("*.dcm")}.items()


@pytest.mark.parametrize("change", ["shorter", "other"])
def test_files_with_other_content_are_never_overwritten(
    archive: Archive, tmp_path: Path, change: str
) -> None:
    entries = archive.study_entries(STUDY)
    export_study(Contents(archive), entries, tmp_path / "out")
    mine = tmp_path / "out" / entries[0].series_uid / f"{entries[0].sop_uid}.dcm"
    precious = b"mine" if change == "shorter" else mine.read_bytes()[:-1] + b"?"
    mine.write_bytes(precious)
    with pytest.raises(LocalFault, match=r"different content \(such files: 1\)"):
        export_study(Contents(archive), entries, tmp_path / "out")
    assert mine.read_bytes() == precious


def test_a_file_in_place_of_the_folder_is_reported(archive: Archive, tmp_path: Path) -> None:
    (tmp_path / "out").write_text("a file")
    with pytest.raises(LocalFault, match="cannot be created"):
        export_study(Contents(archive), archive.study_entries(STUDY), tmp_path / "out")


def test_a_file_that_cannot_be_read_is_reported(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="cannot be read"):
        _has_content(tmp_path / "nothing", 0, ())


@pytest.mark.parametrize("uid", ["..", "1..2", "../1", "", "a/b", "1.2\n", "1" * 65, "C:"])
def test_a_uid_never_becomes_a_path(uid: str) -> None:
    name = _file_name(uid)
    assert name.startswith("uid-")
    assert Path(name).name == name
    assert _file_name("1.2.30") == "1.2.30"


def test_equal_selections_have_equal_names_and_different_ones_do_not() -> None:
    def entry(series: str, sop: str) -> InstanceEntry:
        return InstanceEntry(sop, "1", series, "CT", "1.2", 1, Digest(bytes(32)))

    entries = (entry("1", "1.1"), entry("1", "1.2"), entry("2", "2.1"))
    whole = Selection(STUDY)
    assert (whole.of(entries), whole.whole) == (entries, True)
    some = Selection(STUDY, series=frozenset({"1"}))
    assert (some.of(entries), some.whole) == (entries[:2], False)
    one = Selection(STUDY, instances=frozenset({"2.1"}))
    assert one.of(entries) == entries[2:]
    names = {whole.name, some.name, one.name, Selection(STUDY, instances=frozenset({"1"})).name}
    assert len(names) == 4
    assert Selection(STUDY, series=frozenset({"b", "a"})).name == (
        Selection(STUDY, series=frozenset({"a", "b"})).name
    )


@pytest.mark.skipif(sys.platform == "win32", reason="links need a privilege there")
def test_an_export_does_not_write_through_links(archive: Archive, tmp_path: Path) -> None:
    entries = archive.study_entries(STUDY)
    victim = tmp_path / "victim"
    victim.write_bytes(b"mine")
    folder = tmp_path / "out" / entries[0].series_uid
    folder.mkdir(parents=True)
    for entry in entries:
        for name in (f"{entry.sop_uid}.dcm", f"{entry.sop_uid}.dcm.part"):
            (folder / name).symlink_to(victim if name.endswith(".part") else tmp_path / "nowhere")
    assert export_study(Contents(archive), entries, tmp_path / "out") == 3
    assert victim.read_bytes() == b"mine"
    assert not (tmp_path / "nowhere").exists()
    files = [folder / f"{entry.sop_uid}.dcm" for entry in entries]
    assert not any(file.is_symlink() for file in files)
    assert sorted(file.read_bytes() for file in files) == sorted(FILES)
