"""Only a change of nothing but the family name leaves a former name."""

import pytest

from meshpacs.archive.index.former_names import FormerName, former_names
from meshpacs.archive.index.stored_corrections import Rule
from meshpacs.dataset.attributes import tag_of
from meshpacs.transcoding.corrections import text_values

EVA = {
    "PatientName": "Muster^Eva",
    "PatientID": "7",
    "IssuerOfPatientID": "",
    "PatientBirthDate": "19700214",
    "PatientSex": "F",
}


def correction(old, new):
    values = (text_values({tag_of(key): one[key] for key in one}) for one in (EVA | old, new))
    return (Rule(*values, at_s=5),)


@pytest.mark.parametrize("name", ["Dorn^Eva", "Muster-Dorn^Eva", "Mustor^Eva"])
def test_another_family_name_leaves_a_former_name_for_that_patient_only(name):
    rules = correction({}, {"PatientName": name})
    assert former_names(rules, name) == (FormerName("Muster^Eva", 5),)
    assert former_names(rules, "Fremd^Karl") == ()


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({}, {"PatientID": "8"}),
        ({}, {"IssuerOfPatientID": "SUED"}),
        ({}, {"PatientBirthDate": "19700215"}),
        ({}, {"PatientSex": "M"}),
        ({}, {"PatientName": "Muster^Ida"}),
        ({}, {"PatientName": "Dorn^Ewa"}),
        ({}, {"PatientName": "Eva^Dorn"}),
        ({"PatientName": "Trauma^Alpha"}, {"PatientName": "Dorn^Alpha"}),
        ({"PatientName": "Muster^Baby"}, {"PatientName": "Dorn^Baby"}),
        ({"PatientName": "Muster^E"}, {"PatientName": "Dorn^E"}),
    ],
)
def test_any_other_change_of_the_patient_leaves_none(old, new):
    new = {"PatientName": "Dorn^Eva"} | new
    assert former_names(correction(old, new), new["PatientName"]) == ()
