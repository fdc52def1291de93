"""A file from another clinic says who issued its Patient ID, and else stays as it is."""

import io

import pydicom
import pytest
from pydicom.uid import (
    DeflatedExplicitVRLittleEndian,
    ExplicitVRBigEndian,
    ExplicitVRLittleEndian,
    ImplicitVRLittleEndian,
)

from meshpacs.common.errors import LocalFault, Refused
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, first_text
from meshpacs.dataset.character_sets import default_codec
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.transcoding.patient_issuer import (
    FilePatient,
    checked_issuer,
    plain_issuer,
    read_patient,
    with_issuer,
)
from tests.node.whole_nodes import local_mesh

LATIN = default_codec("ISO_IR 100")


def _file(syntax, **values):
    data = pydicom.Dataset()
    data.file_meta = pydicom.dataset.FileMetaDataset()
    data.file_meta.TransferSyntaxUID = syntax
    data.file_meta.MediaStorageSOPClassUID = data.SOPClassUID = "1.2.840.10008.5.1.4.1.1.7"
    data.file_meta.MediaStorageSOPInstanceUID = data.SOPInstanceUID = "1.2.3"
    data.SpecificCharacterSet = "ISO_IR 192"
    data.InstitutionName = "Klinik Süd"
    data.ReferencedStudySequence = [pydicom.Dataset()]
    data.ReferencedStudySequence[0].PatientID = "of an item"
    data.PatientName, data.PatientID, data.PatientBirthDate = "Müller^Eva", "4711", "19700214"
    data.StudyInstanceUID = "1.2"
    for name, value in values.items():
        setattr(data, name, value)
    out = io.BytesIO()
    data.save_as(out, enforce_file_format=True)
    return out.getvalue()


@pytest.mark.parametrize("syntax", [ExplicitVRLittleEndian, ImplicitVRLittleEndian])
@pytest.mark.parametrize("values", [{}, {"IssuerOfPatientID": ""}, {"PatientBirthDate": None}])
def test_the_issuer_is_added_and_nothing_else_changes(syntax, values):
    file = _file(syntax, **values)
    found = read_patient(file, whole=True, default=LATIN)
    born = "" if "PatientBirthDate" in values else "19700214"
    assert found.patient == FilePatient("4711", "", "Müller^Eva", born)
    assert found.institution == "Klinik Süd"
    before = pydicom.dcmread(io.BytesIO(file))
    after = pydicom.dcmread(io.BytesIO(found.with_issuer(file, "SUED")))
    assert after.IssuerOfPatientID == "SUED"
    del after.IssuerOfPatientID
    before.IssuerOfPatientID = None
    del before.IssuerOfPatientID
    assert after == before


def test_more_bytes_are_needed_until_the_patient_has_ended():
    file = _file(ExplicitVRLittleEndian)
    end = file.index(b"\x20\x00\x0d\x00UI") + 8
    needed = [read_patient(file[:size], whole=False, default=LATIN) for size in range(end + 4)]
    first = next(size for size, found in enumerate(needed) if found is not None)
    assert all(found == needed[first] for found in needed[first:])
    assert needed[first].patient.birth_date == "19700214"


@pytest.mark.parametrize("syntax", [DeflatedExplicitVRLittleEndian, ExplicitVRBigEndian])
def test_no_issuer_is_added_in_unusual_transfer_syntaxes(syntax):
    file = _file(syntax)
    assert read_patient(file, whole=True, default=LATIN).patient.number == "4711"
    with pytest.raises(Refused, match="syntax"):  # else it would be a number of this clinic
        list(with_issuer(iter([file]), "SUED", LATIN))


def test_a_deflated_file_that_is_damaged_is_refused():
    file = _file(DeflatedExplicitVRLittleEndian)
    meta = read_file_meta(file, whole=True)
    with pytest.raises(Refused, match="inflated"):
        read_patient(file[: meta.offset] + b"\xff" * 99, whole=True, default=LATIN)


def test_other_files_are_refused():
    with pytest.raises(Refused, match="not a DICOM file"):
        read_patient(b"hello" * 100, whole=True, default=LATIN)


def test_an_issuer_has_letters_of_all_character_sets():
    assert plain_issuer("  Klinik für Röntgen, Łódź ") == "Klinik fuer Roentgen, odz"
    assert plain_issuer("山田") == ""
    assert len(plain_issuer("x" * 100)) == 64


async def test_an_import_says_whose_numbers_a_cd_has(tmp_path):
    (tmp_path / "cd").mkdir()
    for number, values in enumerate(({}, {"IssuerOfPatientID": "OST"}, {"PatientID": ""}), 1):
        file = _file(
            ExplicitVRLittleEndian,
            SOPInstanceUID=f"1.2.3.{number}",
            StudyInstanceUID=f"1.2.{number}",
            SeriesInstanceUID=f"1.2.{number}.1",
            EncapsulatedDocument=bytes(100_000),
            **values,
        )
        (tmp_path / "cd" / str(number)).write_bytes(file)
    (tmp_path / "cd" / "README").write_bytes(b"no image")
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        paths = [tmp_path / "cd"]
        async with nord.service.import_paths(paths, issuer="Klinik Sued") as importing:
            async for _ in importing:
                pass
        assert (importing.summary.stored, importing.summary.skipped) == (3, 1)
        found = await nord.find(local_only=True)
    issuers = [first_text(match.record, ISSUER_OF_PATIENT_ID) for match in found.matches]
    assert sorted(issuers) == ["", "Klinik Sued", "OST"]


def test_the_issuer_of_foreign_numbers_is_another_clinic():
    assert checked_issuer("Klinik Süd", "NORD") == "Klinik Sued"
    for name, words in {"NORD": "is this clinic", "山田": "Latin", "": "missing. Enter"}.items():
        with pytest.raises(LocalFault, match=words):
            checked_issuer(name, "NORD")
