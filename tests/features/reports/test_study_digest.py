"""*Sign* is refused if the patient or the images differ from those that the doctor saw."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import tag_of
from meshpacs.features.reports.study_digest import check_unchanged, study_digest
from meshpacs.query.merge import Match


def instance(uid, **texts):
    texts = {"SOPInstanceUID": uid, "Modality": "CT", "PatientName": "Muster^Eva"} | texts
    return Match({tag_of(name): (text,) for name, text in texts.items()}, ())


SEEN = [instance("1"), instance("2")]


@pytest.mark.parametrize(
    ("now", "is_complete", "changed"),
    [
        (SEEN[::-1], True, ""),
        ([*SEEN, instance("3", Modality="PR"), instance("4", Modality="SR")], True, ""),
        (SEEN[:1], False, ""),
        (SEEN[:1], True, "images"),
        ([*SEEN, instance("3")], False, "images"),
        ([SEEN[0], instance("3")], False, "images"),
        ([instance("1", PatientName="Beispiel^Max")], False, "patient"),
        ([], True, "patient"),
    ],
)
def test_only_a_change_of_the_patient_or_the_images_counts(now, is_complete, changed):
    with pytest.raises(LocalFault, match=changed) if changed else nullcontext():
        check_unchanged(study_digest(SEEN), SimpleNamespace(matches=now, complete=is_complete), ())


def test_a_correction_here_counts_although_another_holder_lacks_it():
    merged, here = (
        SimpleNamespace(matches=SEEN, complete=True),
        [instance("1", PatientName="B^Max")],
    )
    with pytest.raises(LocalFault, match="patient"):
        check_unchanged(study_digest(SEEN), merged, here)


@pytest.mark.parametrize("number", ["", "8"])
def test_without_a_correction_holders_may_differ_in_the_name_but_not_in_the_id(number):
    merged = SimpleNamespace(matches=SEEN, complete=True)
    here = [instance("1", PatientName="Muster^Eva Maria", PatientID=number)]
    with pytest.raises(LocalFault, match="patient") if number else nullcontext():
        check_unchanged(study_digest(SEEN), merged, here, is_corrected=False)
