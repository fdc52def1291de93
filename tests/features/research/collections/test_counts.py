"""A count says how many patients match, and never who."""

import pytest
import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.features.research.collections.counts import check_terms
from tests.features.research.collections.lab import QUERY, ct, research, store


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


@pytest.fixture
def without_noise(monkeypatch):
    name = "meshpacs.features.research.collections.private_count.discrete_laplace"
    monkeypatch.setattr(name, lambda *_: 0)


@pytest.mark.expensive
@pytest.mark.usefixtures("without_noise")
async def test_a_clinic_counts_its_own_patients_for_those_whom_it_names(tmp_path):
    async with research(tmp_path) as found:
        north, ask = found.north, found.lab.service.collections.counts.ask
        await store(north, *(ct(10 + n, str(n // 2)) for n in range(20)))
        await north.fetch("1.2.826.0.1.3")
        await north.service.restrictions.restrict("ID77A")
        await north.service.collections.opt_out(PatientId("ID77B", ""))
        ours, theirs = await ask(QUERY)
        assert (ours.patients, ours.left, ours.epsilon, ours.margin) == (10, 19, 0.5, 12)
        assert "research.count_for" in theirs.reason
        # A name matches nothing, however it is asked for. The age follows from the birth date.
        texts = ("Hidden1", f"{QUERY} -Hidden1", "Erika", "PatientAge:50..59", "PatientAge:60..")
        assert [(await ask(text))[0].patients for text in texts] == [0, 10, 0, 10, 0]
        assert (await ask("chest OR Erika"))[0].rare_words == ("erika",)
        # One patient's name does not change what the others match.
        await store(north, ct(50, "Z", PatientName="Chest^Erika"))
        assert (await ask("chest"))[0].patients == 10


@pytest.mark.expensive
async def test_answers_and_budget_outlast_changes_races_and_a_restart(tmp_path, monkeypatch):
    async with research(tmp_path) as found:
        north, answers = found.north, []

        async def ask(text):
            answers.append((await found.lab.service.collections.counts.ask(text))[0])
            return answers[-1]

        await store(north, *(ct(10 + n, str(n)) for n in range(20)))
        with monkeypatch.context() as patch:
            patch.setattr(north.context.archive.text, "catch_up_within", lambda _: False)
            assert "being filled" in (await ask(QUERY)).reason
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask, QUERY)
            nursery.start_soon(ask, QUERY)
        _, first, second = answers
        assert (first.patients, first.left) == (second.patients, 19)
        assert [(await ask(f"Rows:..{n}")).left for n in range(19)] == [*range(18, -1, -1)]
        await store(north, *(ct(100 + n, f"N{n}") for n in range(40)))
        await north.stop()
        assert (await ask(QUERY)).status == "unreachable"
        await north.start()
        assert "privacy budget" in (await ask("chest")).reason
        again = await ask("modality:ct AND (Pneumothorax)")
        assert (again.patients, again.left, again.is_repeated) == (first.patients, 0, True)
