"""Staff correct a patient at the clinic where the study came in, and all clinics follow."""

import pytest
import trio
import trio.testing

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_ID, PATIENT_NAME
from meshpacs.node.corrections import corrections
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.corrections.views import PatientCorrectionView
from tests.dataset.small_files import dataset, store
from tests.node.corrections.test_corrections import shown
from tests.node.whole_nodes import LocalNode, local_mesh

EVA = {"PatientName": "Mutser^Eva", "PatientID": "7", "PatientBirthDate": "19640228"}
KARL = {"PatientName": "Maier^Karl", "PatientID": "8", "PatientBirthDate": "19500101"}


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(corrections, "POLL_S", 0.05)


def send(node: LocalNode, study: str, sop: str = "", **texts: str) -> None:
    """Store an image as its modality does."""
    sop = sop or f"{study}.1"
    texts = {"IssuerOfPatientID": "NORD", **texts}
    store(node.context.archive, dataset(sop, study, f"{study}.0", **texts), sop)


async def correct(
    node: LocalNode, study: str = "", patient: str = "", *, confirmed: bool = True, **typed: str
) -> PatientCorrectionView:
    names = ("name", "number", "birth_date", "sex")
    values = typed_values(*(typed.get(name) for name in names)) if typed else None
    return await node.service.patient_corrections.correct(
        study, patient, values, confirmed=confirmed
    )


async def test_a_correction_reaches_copies_and_can_be_withdrawn(tmp_path) -> None:
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        send(sued, "1.2", **EVA)
        await nord.fetch("1.2")
        preview = await correct(sued, "1.2", confirmed=False, name="Muster, Eva", sex="f")
        assert not preview.corrected
        await shown(sued, "Mutser^Eva")
        done = await correct(sued, "1.2", name="Muster, Eva", sex="f")
        assert done.studies == preview.studies
        assert [(each.keyword, each.used) for each in done.studies[0].differences] == [
            ("PatientName", "Muster^Eva"),
            ("PatientSex", "F"),
        ]
        await shown(nord, "Muster^Eva")
        (listed,) = await nord.service.corrections.studies()
        assert listed.origin == "from Sued"
        accesses = await sued.service.audit.who("", "1.2")
        assert accesses[-1].detail == "corrected: PatientName, PatientSex"
        await correct(sued, "1.2")
        await shown(nord, "Mutser^Eva")


@pytest.mark.expensive
async def test_only_where_a_study_came_in_or_a_founder_can_correct_it(tmp_path) -> None:
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued, west = await mesh.member("Sued", nord), await mesh.member("West", nord)
        send(sued, "1.2", **EVA)
        await west.fetch("1.2")
        with pytest.raises(LocalFault, match="Only Sued can correct this"):
            await correct(west, "1.2", name="Muster")
        with pytest.raises(LocalFault, match="not in this archive"):
            await correct(nord, "1.2", name="Muster")
        await nord.fetch("1.2")
        await correct(nord, "1.2", name="Muster")
        for node in (sued, west):
            await shown(node, "Muster")
        (listed,) = await west.service.corrections.studies()
        assert listed.origin == "from the founding clinic"
        with pytest.raises(LocalFault, match="founding clinic has corrected"):
            await correct(sued, "1.2")
        await correct(sued, "1.2", name="Mustermann")  # the newest correction counts
        await shown(west, "Mustermann")


async def test_all_studies_of_a_number_are_corrected_where_they_came_in(tmp_path) -> None:
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        for node, study in ((nord, "1.2"), (nord, "1.3"), (sued, "1.4")):
            send(node, study, **EVA)
        done = await correct(nord, "", "7^^^NORD", birth_date="1964-02-29")
        assert [each.study_uid for each in done.studies] == ["1.2", "1.3"]
        assert [(each.study_uid, each.names) for each in done.elsewhere] == [("1.4", ("Sued",))]
        with pytest.raises(LocalFault, match="No study has the Patient ID"):
            await correct(nord, "", "7^^^SUED", name="Muster")


async def test_two_people_never_become_one(tmp_path) -> None:
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        for study, person in (("1.2", EVA), ("1.3", EVA), ("1.4", KARL)):
            send(nord, study, **person)
        with pytest.raises(LocalFault, match=r"8\^\^\^NORD belongs to Maier, Karl") as raised:
            await correct(nord, "1.2", number="8")
        assert "patient link" in raised.value.mend
        with pytest.raises(LocalFault, match="has another study, of Mutser, Eva") as raised:
            await correct(nord, "1.2", name="Maier, Karl", birth_date="1950-01-01")
        assert "--patient 7" in raised.value.mend
        assert (await correct(nord, "1.2", name="Muster, Eva")).differing == 1
        typed = {"number": "8", "name": "Maier, Karl", "birth_date": "1.1.1950"}
        assert (await correct(nord, "1.2", **typed)).differing == 0
        send(nord, "1.5", **EVA | KARL | {"PatientID": "7"})
        with pytest.raises(LocalFault, match="has studies of"):
            await correct(nord, "", "7^^^NORD", sex="F")


async def test_one_patient_of_a_study_with_two_is_chosen_by_number(tmp_path) -> None:
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        send(nord, "1.2", "1.2.1", **EVA)
        send(nord, "1.2", "1.2.2", **KARL)
        with pytest.raises(LocalFault, match="has images of") as raised:
            await correct(nord, "1.2", name="Muster")
        assert "--patient" in raised.value.mend
        (study,) = (await correct(nord, "1.2", "7^^^NORD", name="Muster")).studies
        assert study.images == 1


async def test_a_correction_survives_the_loss_of_the_index(tmp_path) -> None:
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        send(nord, "1.2", **EVA)
        await correct(nord, "1.2", name="Muster")
        with trio.fail_after(60):
            while nord.context.archive.corrections.unpublished():
                await trio.testing.wait_all_tasks_blocked(0.01)
        await nord.stop()
        for file in nord.home.archive.glob("index.sqlite*"):
            file.unlink()
        await nord.start()
        await shown(nord, "Muster")


async def test_what_names_no_study_is_refused(tmp_path) -> None:
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        with pytest.raises(LocalFault, match="not a Study Instance UID"):
            await correct(nord, "1.2\\1.3", name="Muster")
        with pytest.raises(LocalFault, match="Neither a study nor a patient"):
            await correct(nord, name="Muster")


def test_a_typed_number_may_have_an_issuer() -> None:
    assert typed_values(None, "8", None, None) == {PATIENT_ID: "8"}
    assert typed_values("A", "8^^^NORD", None, None) == {
        PATIENT_NAME: "A",
        PATIENT_ID: "8",
        ISSUER_OF_PATIENT_ID: "NORD",
    }
    with pytest.raises(LocalFault, match="too long"):
        typed_values(None, "8" * 65, None, None)
    with pytest.raises(LocalFault, match="No value to correct"):
        typed_values(None, None, None, None)
