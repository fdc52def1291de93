"""The patient that a source lists corrects that of its files, unless the list is the worse one."""

import pytest

from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, STUDY_INSTANCE_UID, Level
from meshpacs.features.migration import patients
from meshpacs.features.migration.patients import BIRTH_DATE, SEX, differences
from meshpacs.node.outgoing.gate import LinkVisitor
from meshpacs.query.parser import parse_query
from tests.features.migration.old_pacs import attach, migrate, report, verified
from tests.node.whole_nodes import uids


@pytest.mark.parametrize(
    ("tag", "listed", "in_files", "expected"),
    [
        (PATIENT_NAME, "MUSTER^EVA^^^", "Muster^Eva", "same"),
        (PATIENT_NAME, "Muster Eva", "Muster^Eva", "same"),
        (PATIENT_NAME, "Mueller^Eva", "Müller^Eva", "same"),
        (PATIENT_NAME, "Yamada^Tarou", "Yamada^Tarou=山田^太郎", "same"),
        (PATIENT_NAME, "Meyer-Keller^Eva", "Müller^Eva", "used"),
        (PATIENT_NAME, "Müller^Eva", "M\ufffdller^Eva", "used"),
        (PATIENT_NAME, "Иванова^Ева", "Петрова^Ева", "used"),
        (PATIENT_NAME, "Muster^Eva", "", "used"),
        (PATIENT_NAME, "^^", "Muster^Eva", "empty"),
        (PATIENT_NAME, "MUSTERMANN^EV", "Mustermann^Eva", "truncated"),
        (PATIENT_NAME, "M?ller^Eva", "Müller^Eva", "undecodable"),
        (PATIENT_NAME, "Mller^Eva", "Müller^Eva", "undecodable"),
        (PATIENT_NAME, "MÃ¼ller^Eva", "Meier^Eva", "undecodable"),
        (PATIENT_NAME, "Dvoøák^Eva", "Dvořák^Eva", "undecodable"),
        (PATIENT_NAME, "Èâàíîâà^Åâà", "Петрова^Ева", "undecodable"),
        (PATIENT_ID, "4711 ", "4711", "same"),
        (PATIENT_ID, "4711", "EMERG-17", "used"),
        (PATIENT_ID, "471", "4711", "truncated"),
        (PATIENT_ID, "", "4711", "empty"),
        (BIRTH_DATE, "1970.01.01", "19700101", "same"),
        (BIRTH_DATE, "19700102", "19700101", "used"),
        (BIRTH_DATE, "19000101", "19700101", "empty"),
        (BIRTH_DATE, "00000000", "", "same"),
        (SEX, "f", "M", "used"),
        (SEX, "O", "F", "empty"),
    ],
)
def test_only_a_whole_and_readable_value_is_used(tag, listed, in_files, expected):
    found = differences({tag: listed}, [{tag: (in_files,)}])
    assert bool(found.values) is (expected == "used")
    assert [expected in each for each in found.unusable] == [True] * (
        expected not in ("same", "used")
    )


async def found(node, key):
    return uids(await node.find(parse_query([key], Level.STUDY)))


async def withheld(node):
    return await node.service.gate.withheld(LinkVisitor())


async def test_a_listed_name_is_a_correction_and_its_undoing_lasts(nord, pacs):
    migration = nord.service.migration
    pacs.add("1.1", 2)
    pacs.database["1.1"] = {PATIENT_NAME: "Neu^Eva"}
    view = await migrate(migration)
    assert (view.remarks, view.undecided) == ({"patient_corrected": 1}, 0)
    assert await found(nord, "PatientName=Neu*") == ["1.1"]
    assert await verified(migration) == {"equal": 2}
    text = await report(migration)
    assert '"patient_corrected","","\'1.1"' in text
    assert "Neu" not in text
    assert b"Neu" not in b"".join(e.read_bytes() for e in nord.home.folder.glob("migration.*"))

    await nord.service.patient_corrections.correct("1.1", "", None, confirmed=True)
    await verified(migration)
    assert (await migration.view()).remarks == {"patient_kept": 1}
    pacs.add("1.1", first=3)
    assert (await migrate(migration)).remarks == {"patient_kept": 1}
    assert await found(nord, "PatientName=Muster*") == ["1.1"]
    assert await verified(migration) == {"equal": 3, "corrected_here": 1}

    pacs.database["1.1"] = {PATIENT_NAME: "Dritte^Eva"}
    assert await verified(migration) == {"equal": 3, "other_patient": 1}
    await migrate(migration)
    assert await found(nord, "PatientName=Dritte*") == ["1.1"]


@pytest.mark.parametrize("release_new", [False, True])
async def test_a_study_under_another_id_waits_for_a_person(nord, pacs, release_new):
    pacs.add("1.1", patient="EMERG-17", name="Unknown^Trauma")
    pacs.add("1.2", day="20240101")
    pacs.database["1.1"] = {PATIENT_ID: "4711", PATIENT_NAME: "Muster^Eva"}
    inside = []
    pacs.on_sent = lambda uid: inside.append(uid[:3] in nord.service.recipients._unreleased)
    view = await migrate(nord.service.migration, release_new=release_new)
    assert (view.undecided, view.unreleased, inside) == (1, 2 - release_new, [True, True])
    assert await found(nord, "PatientID=4711") == ["1.1", "1.2"]
    assert any("must check the patient" in e.what for e in nord.service.migration.problems())
    await nord.stop()
    for file in nord.home.folder.glob("migration.*"):
        file.unlink()
    await nord.start()
    migration = await attach(nord, pacs)
    await migration.release()
    assert await withheld(nord) == {"1.1"}
    assert await migration.release(undecided=True) == 1
    assert not await withheld(nord)
    assert not [*migration.problems()]


async def test_a_release_of_all_leaves_out_a_study_whose_patient_is_not_checked_yet(nord, pacs):
    pacs.add("1.1")
    pacs.on_sent = lambda _: nord.service.recipients._unreleased.release()
    assert (await migrate(nord.service.migration)).unreleased == 1


@pytest.mark.parametrize(
    "obstacle", ["another person", "restriction", "several Patient IDs", "truncated", "no more"]
)
async def test_a_doubtful_id_is_not_used_and_the_study_waits(nord, pacs, obstacle, monkeypatch):
    migration = nord.service.migration
    pacs.add("1.2", patient="2", name="Anders^Otto")
    await migrate(migration)
    pacs.add("1.1", patient="77")
    listed = {"another person": "2", "truncated": "7"}.get(obstacle, "8")
    if obstacle == "restriction":
        await migrate(migration)
        await nord.service.restrictions.restrict("77")
    if obstacle == "no more":
        monkeypatch.setattr(patients, "MAX_MIGRATION_CORRECTIONS", 0)
    pacs.add("1.1", patient="8" if obstacle.startswith("several") else "77", first=2)
    pacs.database["1.1"] = {PATIENT_ID: listed}
    (study,) = (await migrate(migration)).undecided_studies
    assert obstacle in study.reason
    assert await found(nord, "PatientID=77") == ["1.1"]
    assert (await verified(migration))["other_patient"] == 1


async def test_the_id_of_a_study_that_others_may_have_is_left_to_a_person(nord, pacs, tmp_path):
    pacs.add("1.1")
    await nord.take_in(tmp_path / "in", {"1": pacs.file(pacs.rows[0])})
    pacs.database["1.1"] = {PATIENT_ID: "8"}
    assert (await migrate(nord.service.migration)).remarks == {"patient_not_corrected": 1}
    assert await found(nord, "PatientID=4711") == ["1.1"]


async def test_an_unusable_value_is_only_reported(nord, pacs):
    pacs.add("1.1")
    pacs.database["1.1"] = {PATIENT_NAME: "Muster^E"}
    view = await migrate(nord.service.migration)
    assert (view.remarks, view.undecided) == ({"patient_reported": 1}, 0)
    assert await found(nord, "PatientName=Muster^Eva") == ["1.1"]


async def test_a_study_that_is_listed_but_not_returned_does_not_agree(nord, pacs):
    pacs.add("1.1")
    find = pacs.find

    async def find_nothing_by_uid(level, keys):
        return await find(level, {**keys, PATIENT_ID: "-"} if keys[STUDY_INSTANCE_UID] else keys)

    pacs.find, pacs.broken = find_nothing_by_uid, {"1.1.1.1"}
    assert (await migrate(nord.service.migration)).copied == 0
    assert await verified(nord.service.migration) == {"not_compared": 1}
