"""An export of the archive has all own studies, continues, and names what it lacks."""

import csv
import errno
import hashlib
import io

import pydicom
import pytest
from pydicom.fileset import FileSet

from meshpacs.common.errors import Damaged, LocalFault, Unavailable
from meshpacs.features.export import archive_folder
from meshpacs.features.export.archive_export import ArchiveExport
from meshpacs.features.export.archive_folder import ArchiveFolder
from meshpacs.node.corrections.patient_corrections import typed_values
from tests.dataset.small_files import instance
from tests.features.export.test_exports import KINDS, of_anna, run
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")  # pydicom warns of its files


def image(study, number=1, **attributes):
    uid = f"1.2.3.{study}"
    values = {"PatientID": f"P{study}", "PatientName": "Muster^Anna", **attributes}
    return instance(f"{uid}.1.{number}", study=uid, series=f"{uid}.1", **values)


async def take_in(node, *files):
    folder = node.home.folder.parent / hashlib.sha256(b"".join(files)).hexdigest()
    return await node.take_in(folder, {str(n): file for n, file in enumerate(files)})


async def export(node, folder, *keys, verify=False):
    async def ignore(_):
        pass

    return await ArchiveExport(node.service, folder, keys, verify=verify).run(ignore)


def table(folder, name):
    with (folder / name).open(encoding="utf-8-sig", newline="") as file:
        return list(csv.DictReader(file))


def left_out(folder):
    rows = table(folder, "left-out.csv")
    return sorted((row["study_uid"], row["kind"], row["instances"]) for row in rows)


def listed(folder):
    """The data sets by UID. DICOMDIRs, SHA256SUMS and the files must agree."""
    found = {}
    for part in folder.glob("PART*"):
        records = list(file_set := FileSet(part / "DICOMDIR"))
        file_set._stage["t"].cleanup()
        sums = dict(line.split()[::-1] for line in (part / "SHA256SUMS").read_text().splitlines())
        files = {p.relative_to(part).as_posix(): p for p in part.rglob("*") if p.is_file()}
        del files["SHA256SUMS"]
        assert sums == {n: hashlib.sha256(p.read_bytes()).hexdigest() for n, p in files.items()}
        assert len(records) == len(files) - 1
        for each in records:
            assert each.SOPInstanceUID not in found
            found[each.SOPInstanceUID] = data = each.load()
            assert data.SOPInstanceUID == each.SOPInstanceUID
    return found


def blob(node, sop_uid):
    root = node.context.archive.instance(sop_uid).entry.root.hex()
    (path,) = node.context.archive.folder.rglob(f"*{root[4:]}*")
    return path


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as found:
        yield found


@pytest.fixture
def out(tmp_path):
    return tmp_path / "out ?#%41"


@pytest.mark.expensive
async def test_all_own_studies_are_written_as_stored_and_audited(mesh, out):
    nord = await mesh.founder()
    sued = await mesh.member("Sued", nord)
    files = [of_anna(name, f"1.{n % 2 + 1}", n) for n, name in enumerate(KINDS)]
    await take_in(nord, *files)
    await take_in(sued, image(9))
    await nord.fetch("1.2.3.9")
    view = await export(nord, out)
    assert (view.studies, view.instances, view.others, view.complete) == (2, 6, 1, True)
    found = listed(out)
    for data in (pydicom.dcmread(io.BytesIO(file)) for file in files):
        assert found[data.SOPInstanceUID] == data
        syntax = found[data.SOPInstanceUID].file_meta.TransferSyntaxUID
        assert syntax == data.file_meta.TransferSyntaxUID
    assert "Error" not in (run("dciodvfy", out / "PART0001" / "DICOMDIR") or "")
    assert {row["patient_name"] for row in table(out, "contents.csv")} == {"Müller^<b>Anna</b>"}
    assert [each.detail for each in await nord.service.audit.who("", "1.1")] == [
        "export of the archive"
    ]


async def test_an_export_continues_after_a_full_disk_and_splits_into_parts(mesh, out, monkeypatch):
    nord = await mesh.founder()
    await take_in(nord, *(image(study, n) for study in range(1, 6) for n in (1, 2)))
    monkeypatch.setattr(archive_folder, "MAX_PART_INSTANCES", 4)
    write = ArchiveFolder.write_file

    def fill(folder, path, sop_uid, pieces):
        if sop_uid == "1.2.3.4.1.2":
            raise OSError(errno.ENOSPC, "full")
        return write(folder, path, sop_uid, pieces)

    with monkeypatch.context() as patch:
        patch.setattr(ArchiveFolder, "write_file", fill)
        with pytest.raises(Unavailable, match="is full"):
            await export(nord, out)
    assert "not finished" in (out / "README.txt").read_text()
    view = await export(nord, out)
    assert (view.studies, view.unchanged, view.parts, len(listed(out))) == (5, 3, 3, 10)
    assert "not finished" not in (out / "README.txt").read_text()


async def test_a_repeat_brings_the_folder_up_to_date(mesh, out):
    nord = await mesh.founder()
    await take_in(nord, *map(image, range(1, 7)), image(4, 2))
    await export(nord, out)
    values = typed_values("+Meier, Eva", "4712", None, None)
    await nord.service.patient_corrections.correct("1.2.3.1", "", values, confirmed=True)
    await take_in(nord, image(2, 2), image(5, Modality="MR"))
    erase = nord.service.erasures.erase
    await erase("1.2.3.3", "mistake", confirmed=True)
    await erase("1.2.3.4", "mistake", instances=["1.2.3.4.1.2"], confirmed=True)
    await nord.service.restrictions.restrict("P6")
    await nord.service.holds.hold("1.2.3.5", "retention")
    view = await export(nord, out)
    assert (view.studies, view.unchanged, view.restricted, view.complete) == (5, 2, 1, True)
    found = listed(out)
    assert sorted(uid[6:] for uid in found) == [
        "1.1.1",
        "2.1.1",
        "2.1.2",
        "4.1.1",
        "5.1.1",
        "6.1.1",
    ]
    assert found["1.2.3.1.1.1"].PatientID == "4712"
    assert left_out(out) == [
        ("1.2.3.3", "erased", ""), ("1.2.3.4", "erased", "1"), ("1.2.3.5", "inactive", "1"),
    ]  # fmt: skip
    rows = {row["patient_id"]: row for row in table(out, "contents.csv")}
    assert rows["4712"]["patient_name"] == "'+Meier^Eva"
    assert [key for key, row in rows.items() if row["restricted"] == "yes"] == ["P6"]
    assert [key for key, row in rows.items() if row["legal_hold"] == "yes"] == ["P5"]


async def test_missing_and_changed_files_of_the_export_are_written_again(mesh, out):
    nord = await mesh.founder()
    await take_in(nord, image(1), image(2), image(3))
    await export(nord, out)
    first, second, _ = sorted(out.rglob("IM*"))
    first.unlink()
    second.write_bytes(second.read_bytes()[::-1])
    assert (await export(nord, out)).unchanged == 2
    assert (await export(nord, out, verify=True)).unchanged == 2
    assert len(listed(out)) == 3


async def test_a_disk_that_returns_other_bytes_ends_the_export(mesh, out, monkeypatch):
    nord = await mesh.founder()
    await take_in(nord, image(1), image(1, 2))
    monkeypatch.setattr(archive_folder, "_digest_on_disk", lambda _: b"")
    with pytest.raises(Damaged, match="different bytes"):
        await export(nord, out)
    assert not [*out.rglob("IM*")]


async def test_lost_instances_are_named_and_stay_in_an_earlier_export(mesh, out, tmp_path):
    nord = await mesh.founder()
    await take_in(nord, image(1), image(1, 2), image(2), image(3))
    await export(nord, earlier := tmp_path / "earlier")
    blob(nord, "1.2.3.1.1.2").unlink()
    blob(nord, "1.2.3.2.1.1").unlink()
    assert not (await export(nord, out)).complete
    view = await export(nord, out)
    assert (view.complete, sorted(listed(out))) == (False, ["1.2.3.1.1.1", "1.2.3.3.1.1"])
    assert left_out(out) == [("1.2.3.1", "lost", "1"), ("1.2.3.2", "lost", "1")]
    assert "NOT COMPLETE. Studies that lack instances: 2." in (out / "README.txt").read_text()
    assert "NOT COMPLETE" not in (earlier / "README.txt").read_text()
    assert not (await export(nord, earlier)).complete
    assert len(listed(earlier)) == 4


async def test_own_studies_that_are_only_elsewhere_are_named(mesh, out, tmp_path):
    nord = await mesh.founder()
    sued = await mesh.member("Sued", nord)
    await take_in(sued, image(1), image(2))
    await nord.fetch("1.2.3.1")
    await nord.service.departures.retire("Sued", confirmed=True)
    await nord.service.handovers.offer("Sued", "Nord")
    view = await export(nord, out)
    assert (view.complete, [*listed(out)]) == (False, ["1.2.3.1.1.1"])
    assert left_out(out) == [("1.2.3.2", "absent", "")]
    await nord.fetch("1.2.3.2")
    assert (await export(nord, out)).complete

    await until(sued.service.handovers.successors)
    assert (await export(sued, tmp_path / "old")).studies == 2
    assert {row["owners"] for row in table(tmp_path / "old", "contents.csv")} == {"Nord"}


async def test_a_study_of_two_clinics_is_exported_until_the_own_part_is_erased(mesh, out):
    nord = await mesh.founder()
    sued = await mesh.member("Sued", nord)
    await take_in(nord, image(1))
    await take_in(sued, image(1, 2))
    await nord.fetch("1.2.3.1")
    assert (await export(nord, out)).instances == 2
    assert table(out, "contents.csv")[0]["owners"] == "Nord, Sued"
    await nord.service.erasures.erase("1.2.3.1", "mistake", confirmed=True)
    await export(nord, out)
    assert (listed(out), left_out(out)) == ({}, [("1.2.3.1", "erased", "")])


async def test_malformed_values_and_a_missing_date_keep_no_study_out(mesh, out):
    nord = await mesh.founder()
    odd = {"InstanceNumber": "x1", "SeriesNumber": "1.5e", "PatientBirthDate": "ä", "StudyDate": ""}
    await take_in(nord, image(1, **odd), image(2, StudyDate="20240101"))
    view = await export(nord, out, 'StudyDate=""')
    assert (view.complete, [*listed(out)]) == (True, ["1.2.3.1.1.1"])


async def test_a_study_that_was_deleted_here_is_named_without_replication(mesh, out):
    nord = await mesh.founder()
    sued = await mesh.member("Sued", nord)
    await take_in(nord, image(1))
    await sued.fetch("1.2.3.1")
    await nord.service.deletion.delete("1.2.3.1", confirmed=True)
    await sued.stop()
    assert not (await export(nord, out)).complete
    assert left_out(out) == [("1.2.3.1", "absent", "1")]


@pytest.mark.parametrize("keys", [(), ("StudyDate=20240101",), ("StudyInstanceUID=1.2.3.1",)])
async def test_a_study_that_was_deleted_here_is_exported_once_and_takes_no_room(mesh, out, keys):
    nord = await mesh.founder()
    sued = await mesh.member("Sued", nord)
    await take_in(nord, image(1, StudyDate="20240101"), image(2, StudyDate="20230101"))
    for uid in ("1.2.3.1", "1.2.3.2"):
        await sued.fetch(uid)
        await nord.service.deletion.delete(uid, confirmed=True)
    wanted = ["1.2.3.1.1.1"] if keys else ["1.2.3.1.1.1", "1.2.3.2.1.1"]
    for unchanged in (0, len(wanted)):
        view = await export(nord, out, *keys)
        assert (view.complete, view.unchanged, sorted(listed(out))) == (True, unchanged, wanted)
        assert len(table(out, "contents.csv")) == len(wanted)
        assert not nord.context.archive.study_uids()
        nord.service.retrievals.fetch_whole = None  # a repetition fetches nothing


async def test_keys_select_studies_and_never_a_second_patient(mesh, out):
    nord = await mesh.founder()
    other = image(3, 2, PatientID="X", PatientName="Other^Bela")
    await take_in(nord, image(1, StudyDate="20240102"), image(2), image(3), other)
    assert (await export(nord, out, "StudyDate=20240101-20240131")).studies == 1
    view = await export(nord, out, "PatientID=P3")
    assert "another patient" in view.faults[0].reason
    assert [*listed(out)] == ["1.2.3.1.1.1"]
    assert (await export(nord, out)).complete
    assert (len(listed(out)), len(table(out, "contents.csv"))) == (4, 4)
    for key in ("PatientID=", "PatientName=*"):
        with pytest.raises(LocalFault, match="matches every study"):
            await export(nord, out, key)


async def test_a_folder_with_other_content_is_refused(mesh, out, tmp_path):
    nord, west = await mesh.founder(), await mesh.founder("West")
    await export(nord, out)
    (tmp_path / "README.txt").write_text("mine")
    for node, folder, reason in (
        (west, out, "another node's export"),
        (nord, tmp_path, "already exists"),
        (nord, tmp_path / "README.txt", "is not a folder"),
        (nord, tmp_path / "not mounted" / "x", "Mount its disk"),
        (nord, nord.home.archive / "x", "folder of the node"),
    ):
        with pytest.raises(LocalFault, match=reason):
            await export(node, folder)
    (out / "export.sqlite").write_bytes(b"x" * 4096)
    with pytest.raises(Damaged, match="empty folder"):
        await export(nord, out)


def reusing(study, patient):
    """An image of another patient with the SOP Instance UID of `image(1)`."""
    values = {"PatientID": patient, "PatientName": f"Beispiel^{patient}"}
    return instance("1.2.3.1.1.1", study=f"1.2.3.{study}", series=f"1.2.3.{study}.1", **values)


def reused(folder):
    return sorted(pydicom.dcmread(path).PatientID for path in (folder / "REUSED").rglob("IM*"))


@pytest.mark.expensive
async def test_each_patient_is_exported_whose_device_has_reused_a_uid(mesh, out, tmp_path):
    nord = await mesh.founder()
    for file in (image(1), reusing(2, "B"), reusing(3, "C"), reusing(1, "D")):
        await take_in(nord, file)
    await nord.service.restrictions.restrict("B")
    for _ in range(2):
        view = await export(nord, out)
        assert (view.tally.expected, view.tally.done, view.reused, view.complete) == (4, 4, 3, True)
        assert (reused(out), [each.PatientID for each in listed(out).values()]) == (
            [*"BCD"],
            ["P1"],
        )
    marks = {row["patient_id"]: row["restricted"] for row in table(out, "contents.csv")}
    assert marks == {"P1": "no", "B": "yes", "C": "no", "D": "no"}
    assert "Export" in [each.event for each in await nord.service.audit.who("", "1.2.3.3")]
    await export(nord, tmp_path / "some", "PatientID=C")
    assert (reused(tmp_path / "some"), listed(tmp_path / "some")) == (["C"], {})

    (path,) = (e for e in nord.home.archive.glob("blobs/*/*") if e.read_bytes() == reusing(2, "B"))
    path.unlink()
    for _ in range(2):  # the first run finds the loss
        rows = (await export(nord, tmp_path / "later")).tally.not_done
        assert [(row.study_uid, row.count, row.is_fault) for row in rows] == [("1.2.3.2", 1, True)]
    await take_in(nord, reusing(2, "B"))
    assert (await export(nord, tmp_path / "later")).complete


async def test_a_study_that_the_search_misses_is_named(mesh, out, monkeypatch):
    nord, matches = await mesh.founder(), ArchiveExport._matches
    await take_in(nord, image(1), image(2), image(2, 2))

    async def without_second(self, query):
        async for each in matches(self, query):
            if each[0] != "1.2.3.2":
                yield each

    monkeypatch.setattr(ArchiveExport, "_matches", without_second)
    view = await export(nord, out)
    assert (view.tally.expected, view.tally.done, view.complete) == (3, 1, False)
    assert left_out(out) == [("1.2.3.2", "failed", "2")]
