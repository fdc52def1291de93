"""An instance gets local values, and its own values back."""

import io

import pytest
from pydicom.filereader import read_dataset

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.stored_corrections import corrected_data
from meshpacs.dataset.attributes import PATIENT_ID, SOP_INSTANCE_UID, STUDY_INSTANCE_UID
from meshpacs.dataset.byte_stream import memory_reader, window_for
from meshpacs.dataset.uids import DEFLATED, EXPLICIT_BIG, EXPLICIT_LITTLE, IMPLICIT_LITTLE
from meshpacs.node.patients.person import record_of
from meshpacs.query.same_person import Demographics
from meshpacs.transcoding.relabelling import Kinship, Label, kinship, restored
from meshpacs.transcoding.transfer_syntax import deflate
from tests.dataset.small_files import dataset, store

STORED = Demographics("Müller^Eva", "19700214", "K-8", "SOUTH")
HEADER = {PATIENT_ID: ("7",), STUDY_INSTANCE_UID: ("1.2.3.1",), SOP_INSTANCE_UID: ("1.2.3",)}


def prior(syntax=EXPLICIT_LITTLE, **values):
    if syntax == DEFLATED:
        return bytes(deflate(prior(**values)))
    usual = {"PatientName": STORED.patient_name, "PatientID": "K-8", "StudyDescription": "Schädel"}
    return dataset(syntax=syntax, more={0x0008_0005: ("CS", b"ISO_IR 100")}, **usual | values)


def sent(data, syntax=EXPLICIT_LITTLE, name="Łoś^Eva", **options):
    local = Demographics(name, STORED.birth_date, "7", "NORTH")
    label = Label(stored=record_of(STORED), local=record_of(local), at_s=0, **options)
    return corrected_data(data, syntax, (), "latin_1", [label])


def test_the_original_values_stay_in_both_sequences():
    found = read_dataset(io.BytesIO(sent(prior())), is_implicit_VR=False, is_little_endian=True)
    assert (found.PatientID, found.IssuerOfPatientID, found.PatientName) == (
        "7",
        "NORTH",
        "Łoś^Eva",
    )
    assert (found.StudyDescription, found.PixelData) == ("Schädel", b"\1\2\3\4")
    (other,), (entry,) = found.OtherPatientIDsSequence, found.OriginalAttributesSequence
    (original,) = entry.ModifiedAttributesSequence
    assert (other.PatientID, other.IssuerOfPatientID) == ("K-8", "SOUTH")
    assert (original.PatientID, original.PatientName) == ("K-8", "Müller^Eva")


@pytest.mark.parametrize("values", [{}, {"IssuerOfPatientID": "SOUTH"}])
def test_an_instance_that_is_sent_without_an_issuer_records_its_original_one(values):
    data = sent(prior(**values), omits_issuer=True)
    found = read_dataset(io.BytesIO(data), is_implicit_VR=False, is_little_endian=True)
    (entry,) = found.OriginalAttributesSequence
    (original,) = entry.ModifiedAttributesSequence
    assert "IssuerOfPatientID" not in found
    assert original.IssuerOfPatientID == values.get("IssuerOfPatientID", "")
    assert entry.SourceOfPreviousValues == "SOUTH"


@pytest.mark.parametrize("stranger", [{"PatientID": "9"}, {"PatientName": "Müller^Ida"}])
def test_another_patients_instance_never_gets_the_label(stranger):
    assert sent(prior(**stranger)) == prior(**stranger)


@pytest.mark.parametrize("syntax", [EXPLICIT_LITTLE, IMPLICIT_LITTLE, EXPLICIT_BIG, DEFLATED])
@pytest.mark.parametrize(
    ("name", "values"), [("Łoś^Eva", {}), ("Röth^Eva", {"IssuerOfPatientID": ""})]
)
def test_a_restored_instance_is_no_conflict(tmp_path, syntax, name, values):
    original = prior(syntax, **values)
    returned = restored(sent(original, syntax, name), syntax, "latin_1", header=HEADER)
    with Archive.open(tmp_path) as archive:
        outcomes = [store(archive, each, "1.2.3", syntax).outcome for each in (original, returned)]
    assert outcomes == ["stored", "unchanged"]


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({}, Kinship.SAME),
        ({SOP_INSTANCE_UID: ("1.9",)}, Kinship.DERIVED),
        ({STUDY_INSTANCE_UID: ("1.9",)}, Kinship.NONE),
        ({PATIENT_ID: ("8",)}, Kinship.NONE),
    ],
)
def test_the_item_applies_only_within_its_study_and_local_id(changed, expected):
    data = sent(prior())
    window = window_for(EXPLICIT_LITTLE, memory_reader(data), len(data))
    assert kinship(window, EXPLICIT_LITTLE, HEADER | changed) is expected
