"""An export has what DICOM viewers and browsers need, of one patient."""

import io
import re
import shutil
import subprocess
import zipfile
from datetime import UTC, datetime

import pydicom
import pytest
from PIL import Image
from pydicom.fileset import FileSet

from meshpacs.common.errors import LocalFault
from meshpacs.features.export.packing import zip_stream
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.web.page.studies.export import index_writer
from meshpacs.web.page.texts import texts_in
from tests.dataset.small_files import instance
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, BELA, file
from tests.web.sharing.clinic import file_of

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")  # pydicom warns of its files

KINDS = {
    "CT_small.dcm": "IMAGE", "MR_small_implicit.dcm": "IMAGE", "SC_rgb_jpeg_dcmtk.dcm": "IMAGE",
    "test-SR.dcm": "SR DOCUMENT", "waveform_ecg.dcm": "WAVEFORM", "rtplan.dcm": "RT PLAN",
}  # fmt: skip


def of_anna(name, study, number):
    return file_of(
        name, StudyInstanceUID=study, SeriesInstanceUID=f"{study}.{number}", SeriesNumber=number,
        SOPInstanceUID=f"{study}.{number}.1", SpecificCharacterSet="ISO_IR 192",
        PatientName="Müller^<b>Anna</b>", PatientID="4711", PatientBirthDate="19700101",
        PatientSex="F", StudyDate="20260102", StudyTime="0930", SeriesDescription="<script>",
    )  # fmt: skip


async def written(node, medium):
    pieces = []

    async def send(data):
        pieces.append(bytes(data))

    async with zip_stream(send, datetime(2026, 1, 2, tzinfo=UTC)) as new_file:
        view = await medium.write(new_file, index_writer(node, texts_in("en")))
    return view, b"".join(pieces)


def run(*command):
    """What a program says; None if it is not installed."""
    if shutil.which(command[0]) is None:
        return None
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    return done.stdout + done.stderr


@pytest.mark.expensive
async def test_other_programs_read_an_export_and_an_import_finds_all_of_it(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        files = {name: of_anna(name, f"1.{n % 2 + 1}", n) for n, name in enumerate(KINDS)}
        await sued.take_in(tmp_path / "in", files)
        medium = await nord.service.exports.for_patient((), "4711^^^SUED")
        view, packed = await written(nord.service, medium)
        again = await nord.service.exports.for_patient(view.studies)
        assert (await written(nord.service, again))[1] == packed
        assert (sorted(view.studies), view.instances, view.pictures) == (["1.1", "1.2"], 6, 3)
        zipfile.ZipFile(io.BytesIO(packed)).extractall(out := tmp_path / "out")
        same = await sued.take_in(out, {})
        assert (same.unchanged, same.conflicts, same.refused) == (6, 0, 0)
        alone = await mesh.founder("Alone")
        assert (await alone.take_in(out, {})).stored == 6

    listed = list(file_set := FileSet(out / "DICOMDIR"))
    file_set._stage["t"].cleanup()  # pydicom leaves its temporary folder to the garbage collector
    assert sorted(each.node.record_type for each in listed) == sorted(KINDS.values())
    for each in listed:
        data = each.load()
        assert (each.PatientName, each.SOPInstanceUID) == (data.PatientName, data.SOPInstanceUID)
        assert each.TransferSyntaxUID == data.file_meta.TransferSyntaxUID
        assert each.TransferSyntaxUID != pydicom.uid.ImplicitVRLittleEndian
    if (dump := run("dcmdump", out / "DICOMDIR")) is not None:
        assert dump.count("ReferencedFileID") == 6
        assert not re.search("^[EW]: ", dump, re.MULTILINE)
    assert "Error" not in (run("dciodvfy", out / "DICOMDIR") or "")

    index = (out / "index.html").read_text("utf-8")
    assert "Müller, &lt;b&gt;Anna" in index
    assert "<script" not in index
    sizes = {
        Image.open(io.BytesIO((out / path).read_bytes())).size
        for path in re.findall('src="(.*?)"', index)
    }
    assert sizes == {(128, 128), (64, 64), (100, 100)}


async def test_an_export_never_has_two_patients(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA)})
        await sued.take_in(tmp_path / "s", {"2": file("1.2", "4711", BELA)})
        with pytest.raises(LocalFault, match="different patients"):
            await nord.service.exports.for_patient(["1.1", "1.2"])
        assert await nord.service.audit.who("", "1.1") == ()
        view, _ = await written(nord.service, await nord.service.exports.for_patient((), "4711"))
        assert view.studies == ("1.1",)


@pytest.mark.expensive
async def test_an_export_does_not_name_the_patient_for_whom_images_were_mistaken(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"1": of_anna("CT_small.dcm", "1.1", 1)})
        values = typed_values("Meier, Eva", "4712", None, None)
        await nord.service.patient_corrections.correct("1.1", "", values, confirmed=True)
        _, packed = await written(nord.service, await nord.service.exports.for_patient(["1.1"]))
    with zipfile.ZipFile(io.BytesIO(packed)) as files:
        content = b"".join(map(files.read, files.namelist()))
    assert b"Meier^Eva" in content
    assert b"Anna" not in content


@pytest.mark.parametrize("is_here", [True, False])
async def test_a_study_with_images_of_a_second_patient_is_not_exported(tmp_path, is_here):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        other = nord if is_here else await mesh.member("Sued", nord, issuer="SUED")
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA)})
        mistaken = instance("1.1.2.1", study="1.1", series="1.1.2", PatientID="8", **BELA)
        await other.take_in(tmp_path / "s", {"2": mistaken})
        for selection in (((), "4711"), (["1.1"], "")):
            with pytest.raises(LocalFault, match="two patients"):
                await nord.service.exports.for_patient(*selection)
