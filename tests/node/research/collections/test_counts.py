"""A count says how many patients match, and never who."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.node.research.collections.counts import blurred, check_terms
from tests.node.research.collections.lab import QUERY, ct, research, store


@pytest.mark.parametrize(
    "text",
    [
        "PatientName:Muster", "lung -PatientID:7", "PatientBirthDate:1961", "Must*", "00091001:GE",
        "StudyDate:2020-03", "StudyDate:2020..20200304", "PatientAge:43", "PatientAge:40..44",
        "PatientAge:100..", "StudyDescription:Mus*", "StudyTime:08..09", "PatientWeight:90..",
    ],
)  # fmt: skip
def test_a_query_that_can_single_out_a_patient_is_refused(text):
    with pytest.raises(LocalFault, match="cohort"):
        check_terms(text)


def test_technique_sex_decades_and_years_are_allowed_and_words_must_be_frequent():
    text = (
        '"left lung" -SeriesDescription:scout Modality:CT SliceThickness:..2 PatientSex:F '
        "StudyDate:2018..2024 StudyDate:2020 PatientAge:40..59 PatientAge:90.. PatientAge:0..9"
    )
    assert check_terms(text) == {"left", "lung", "scout"}


def test_counts_have_noise_that_asking_again_does_not_change():
    def told(number, secret):
        return blurred({str(each) for each in range(number)}, bytes([secret]))

    assert {told(number, secret) for number in range(5) for secret in range(99)} == {0}
    assert {told(12, secret) for secret in range(99)} == {0, 10, 20}
    assert {told(143, secret) for secret in range(99)} == {140, 150}
    assert len({told(145, 1) for _ in range(9)}) == 1


@pytest.mark.expensive
async def test_a_clinic_counts_its_own_patients_for_those_whom_it_names(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "meshpacs.node.research.collections.counts.blurred", lambda found, _: len(found)
    )
    monkeypatch.setattr("meshpacs.node.research.collections.counts.MAX_COUNTS_A_MONTH", 4)
    async with research(tmp_path) as found:
        north, ask = found.north, found.lab.service.collections.counts.ask
        await store(north, *(ct(10 + n, str(n // 2)) for n in range(20)))
        await north.fetch("1.2.826.0.1.3")
        await north.service.restrictions.restrict("ID77A")
        await north.service.collections.opt_out(PatientId("ID77B", ""))
        ours, theirs = await ask(QUERY)
        assert (ours.patients, ours.left, theirs.status) == (10, 3, "refused")
        assert "research.count_for" in theirs.reason
        # A name matches nothing, however it is asked for.
        texts = ("Hidden1", f"{QUERY} -Hidden1", "Erika")
        assert [(await ask(text))[0].patients for text in texts] == [0, 10, 0]
        await north.stop()
        assert (await ask(QUERY))[0].status == "unreachable"
        await north.start()
        assert "its 4 counts" in (await ask(QUERY))[0].reason
