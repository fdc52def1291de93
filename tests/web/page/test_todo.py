"""*To do* lists what waits for a role, and its forms settle each item."""

import re
from time import strftime

import pytest

from meshpacs.archive.index.undecided import BULK_STUDIES
from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.common.problems import Health, Problem
from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.features.practice_software.studies import studies_with
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.query.mixed_studies import patient_of
from meshpacs.query.order import ACCESSION
from meshpacs.query.same_person import Demographics
from meshpacs.upgrades.steps import upgrade
from meshpacs.web.page.todo import todo
from meshpacs.web.users import UserRole
from tests.dataset.small_files import instance
from tests.node.rejections import test_rejections as rejections
from tests.node.restrictions.test_covered_studies import hand_over, revoke
from tests.node.whole_nodes import local_mesh
from tests.upgrades.old_homes import mark_as_old
from tests.web.page.sample_patients import ANNA, BELA, browser, file

IDA = ANNA | {"PatientName": "Muster^Ida"}


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder(issuer="NORD")
        await node.take_in(tmp_path / "first", {"1": file("1.1", "4711", ANNA)})
        yield node


def todays(person, number="4711"):
    return {"2": file("1.2", number, person, strftime("%Y%m%d"))}


async def listed(user):
    """The headings of the list, and its count."""
    page = (await user.get("/todo")).body.decode()
    return re.findall(r"<h2>([^<]+)</h2>", page), int((await user.get("/todo/count")).body or 0)


@pytest.mark.parametrize("same", ["yes", "no"])
async def test_a_decision_ends_the_doubt_about_a_given_name(nord, tmp_path, same):
    await nord.take_in(tmp_path / "n", todays(IDA))
    staff = await browser(nord.service, tmp_path)
    assert await listed(staff) == (["Two names under one Patient ID"], 1)
    done = await staff.post("/timeline/1.1?todo", {"other": "1.2", "same": same})
    assert done.headers["location"] == "/todo"
    assert await listed(staff) == ([], 0)


async def test_a_variant_of_a_given_name_in_another_study_may_be_a_twins(nord, tmp_path):
    await nord.take_in(tmp_path / "n", todays(ANNA | {"PatientName": "Muster^Annabelle"}))
    staff = await browser(nord.service, tmp_path)
    assert await listed(staff) == (["Two names under one Patient ID"], 1)


async def test_a_marriage_and_a_foreign_id_are_no_work(nord, tmp_path):
    foreign = file("1.3", "4711", BELA | {"IssuerOfPatientID": "CD"}, strftime("%Y%m%d"))
    married = todays(ANNA | {"PatientName": "Klee^Anna"})
    await nord.take_in(tmp_path / "n", {"3": foreign} | married)
    assert await listed(await browser(nord.service, tmp_path)) == ([], 0)


async def dismissals(user):
    return re.findall(r'action="(/todo/dismiss/\w+)"', (await user.get("/todo")).body.decode())


@pytest.mark.parametrize(
    ("study", "values"),
    [("1.2", BELA), ("1.1", BELA), ("1.1", ANNA | {"PatientName": "Mutser^Anna"})],
)
async def test_a_doubt_in_old_studies_waits_until_it_is_dismissed(nord, tmp_path, study, values):
    def series(number, person):
        uid = f"{study}.{number}"
        return {"1": instance(f"{uid}.1", study=study, series=uid, PatientID="4711", **person)}

    await nord.take_in(tmp_path / "n", series(2, values))
    staff = await browser(nord.service, tmp_path)
    (path,) = await dismissals(staff)
    assert (await staff.post(path, {})).headers["location"] == "/todo"
    assert (await staff.post(path, {})).status == 400
    await nord.stop()
    await nord.start()
    staff = await browser(nord.service, tmp_path / "again")
    assert await listed(staff) == ([], 0)
    await nord.take_in(tmp_path / "m", series(3, values | {"PatientName": "Dritte^Dora"}))
    assert await dismissals(staff)


async def test_the_doubts_of_a_bulk_import_are_one_item(nord, tmp_path):
    old = {
        str(n): file(f"2.{n}", str(n // 2), (ANNA, BELA)[n % 2]) for n in range(2 * BULK_STUDIES)
    }
    await nord.take_in(tmp_path / "old", old)
    await nord.take_in(tmp_path / "n", todays(BELA))
    staff = await browser(nord.service, tmp_path)
    assert await listed(staff) == (["Two names under one Patient ID", "Doubts in older studies"], 2)
    _, whole, *each = await dismissals(staff)
    assert len(each) == BULK_STUDIES
    assert (await staff.get("/patients/2.0/correct?todo")).status == 200
    await staff.post(whole, {})
    assert await listed(staff) == (["Two names under one Patient ID"], 1)


async def test_the_doubts_from_before_the_update_are_one_item(nord, tmp_path):
    await nord.take_in(tmp_path / "n", todays(BELA) | {"3": file("1.3", "4711", IDA)})
    await nord.stop()
    mark_as_old(nord.home)
    upgrade(nord.home)
    await nord.start()
    assert await listed(await browser(nord.service, tmp_path)) == (["Doubts in older studies"], 1)


async def test_the_doubts_of_a_handover_are_one_item(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        west = await mesh.member("West", nord, issuer="WEST")
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", IDA)})
        theirs = {"2": file("1.2", "4711", ANNA), "3": file("1.3", "4711", BELA)}
        await west.take_in(tmp_path / "w", theirs)
        for uid in ("1.2", "1.3"):
            await nord.fetch(uid)
        staff = await browser(nord.service, tmp_path)
        assert await listed(staff) == ([], 0)
        await hand_over(nord, await revoke(nord, west), nord)
        assert await listed(staff) == (["Doubts in older studies"], 1)
        assert len(await dismissals(staff)) == 2  # our 4711 is not West's


async def test_staff_correct_only_a_listed_study(nord, tmp_path):
    await nord.take_in(tmp_path / "n", todays(BELA))
    staff, path = await browser(nord.service, tmp_path), "/patients/1.2/correct?todo"
    page = (await staff.get("/todo")).body.decode()
    assert path in page
    assert not any(each in page for each in ("Same patient", "<b>Bela"))
    typed = {"number": "4712", "confirmed": "yes"}
    assert (await staff.post(path, typed | {"all": "on"})).status == 403
    assert (await staff.post(path, typed)).headers["location"].startswith("/todo")
    assert await listed(staff) == ([], 0)
    assert (await staff.post(path, typed)).status == 403
    assert (await staff.post("/privacy/study/1.2/move", {"series": "1.2.1"})).status == 403


async def test_a_listed_study_does_not_let_staff_correct_another(nord, tmp_path):
    stray = instance("1.1.2.1", study="1.1", series="1.1.2", PatientID="4712", **BELA)
    await nord.take_in(tmp_path / "n", {"2": stray, "3": file("1.2", "5", IDA)})
    staff = await browser(nord.service, tmp_path)
    assert await listed(staff) == (["Studies with two patients"], 1)
    typed = {"number": "6", "confirmed": "yes"}
    assert (await staff.post("/patients/1.2/correct", typed)).status == 403


async def test_staff_move_the_stray_series_of_a_mixed_study(nord, tmp_path):
    stray = instance(
        "1.1.2.1", study="1.1", series="1.1.2", PatientID="4712", AccessionNumber="A1", **BELA
    )
    await nord.take_in(tmp_path / "n", {"2": stray})
    staff = await browser(nord.service, tmp_path)
    assert await listed(staff) == (["Studies with two patients"], 1)
    assert b'name="series" value="1.1.2"' in (await staff.get("/patients/1.1/correct?todo")).body
    await staff.post("/privacy/study/1.1/move?todo", {"series": "1.1.2", "confirmed": "on"})
    assert await listed(staff) == ([], 0)
    assert len(await studies_with(nord.service, ACCESSION, "A1")) == 1


def two_series(first, second, *, modality="CT"):
    """Today's study, whose series have these values instead of Anna's."""
    usual = ANNA | {"PatientID": "5", "StudyDate": strftime("%Y%m%d"), "Modality": "CT"}
    return [
        {"1": instance(f"1.2.{n}.1", study="1.2", series=f"1.2.{n}", **usual | values)}
        for n, values in enumerate((first, second | {"Modality": modality}), 1)
    ]


@pytest.mark.parametrize(
    "wrong",
    [
        {"PatientName": "Mutser^Anna"},
        {"PatientName": "Muster^Anne"},
        {"PatientName": "Anna^Muster"},
        {"PatientName": "Unknown"},
        {"PatientBirthDate": "19000101"},
    ],
)
async def test_staff_choose_the_value_that_was_fixed_between_two_series(nord, tmp_path, wrong):
    for n, files in enumerate(two_series(wrong, {})):
        await nord.take_in(tmp_path / str(n), files)
    staff, path = await browser(nord.service, tmp_path), "/patients/1.2/correct?todo"
    assert await listed(staff) == (["Two names or birth dates in one study"], 1)
    choices = re.findall(r'name="choice" value="(\w+)"', (await staff.get(path)).body.decode())
    right = Demographics(ANNA["PatientName"], ANNA["PatientBirthDate"], "5")
    patients = sorted(nord.context.archive.patients_in_study("1.2"))
    await staff.post(path, {"choice": choices[patients.index(right)], "confirmed": "yes"})
    assert await listed(staff) == ([], 0)
    (found,) = await studies_with(nord.service, PATIENT_ID, "5")
    assert patient_of(found.record) == right


@pytest.mark.parametrize(
    ("other", "modality"),
    [
        ({"PatientName": "MUSTER^ANNA^^"}, "CT"),
        ({"PatientName": "Muster^Anna^^Dr."}, "CT"),
        ({"PatientName": "Muster Anna"}, "CT"),
        ({"PatientName": "", "PatientBirthDate": "00000000"}, "CT"),
        ({"PatientName": "Muster^A"}, "SR"),
    ],
)
async def test_a_devices_way_of_writing_a_patient_is_no_work(nord, tmp_path, other, modality):
    for n, files in enumerate(two_series({}, other, modality=modality)):
        await nord.take_in(tmp_path / str(n), files)
    assert await listed(await browser(nord.service, tmp_path)) == ([], 0)


async def test_staff_choose_a_version(nord, tmp_path):
    await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA | {"InstanceNumber": "7"})})
    staff = await browser(nord.service, tmp_path)
    assert await listed(staff) == (["Duplicate instances"], 1)
    done = await staff.post("/conflicts?todo", {"study": "1.1", "use": "first"})
    assert done.headers["location"] == "/todo"
    assert await listed(staff) == ([], 0)


async def test_a_choice_decides_only_its_image_and_is_audited(nord, tmp_path):
    for number in "12":
        files = {uid: instance(uid, study="1.5", InstanceNumber=number) for uid in ("5.1", "5.2")}
        await nord.take_in(tmp_path / number, files)
    user = await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
    one, other = nord.context.archive.versions.pairs("1.5")
    choice = {"study": "1.5", "use": "newer", "version": one.inactive.root.hex()}
    assert [(await user.post("/conflicts", choice)).status for _ in range(2)] == [303, 400]
    assert set(nord.context.archive.study_entries("1.5")) == {one.inactive, other.active}
    assert nord.context.archive.versions.pairs("1.5") == [other]
    assert (await user.get(f"/conflicts/1.1/{other.inactive.root.hex()}")).status == 404
    assert b"chose the newer version of 1 image" in (await user.get("/settings/audit")).body


async def test_only_an_administrator_undoes_or_redoes_a_correction_by_a_version(nord, tmp_path):
    again = file("1.1", "4711", ANNA | {"StudyDescription": "Elbow"})
    await nord.take_in(tmp_path / "n", {"1": again})
    values = typed_values("Quast, Quirin", "8100", "1985-11-23", None)
    await nord.service.patient_corrections.correct("1.1", "", values, confirmed=True)
    staff = await browser(nord.service, tmp_path / "staff")
    administrator = await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)

    async def choose(user, use):
        reply = await user.post("/conflicts", {"study": "1.1", "use": use})
        return reply.status, (await nord.service.patients.person_of("1.1")).patient.number

    assert await choose(staff, "newer") == (403, "8100")  # it would replace the correction
    assert await choose(staff, "first") == (303, "8100")  # about the duplicate
    assert b'value="first"' not in (await staff.get("/conflicts")).body
    assert await choose(staff, "first") == (403, "8100")
    assert b'value="first"' in (await administrator.get("/conflicts")).body
    assert await choose(administrator, "first") == (303, "4711")
    assert await choose(staff, "newer") == (403, "4711")


@pytest.mark.parametrize(("decision", "left"), [("accept", []), ("dismiss", [rejections.WRONG])])
async def test_a_rejection_note_is_listed_once_for_administrators(nord, tmp_path, decision, left):
    await rejections.send(nord, rejections.instance(rejections.WRONG))
    await rejections.send(nord, rejections.note(), "VIEWER")
    assert await listed(await browser(nord.service, tmp_path / "staff")) == ([], 0)
    administrator = await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
    assert await listed(administrator) == (["Rejection notes"], 1)
    await administrator.post(f"/todo/rejections/{rejections.NOTE}", {"decision": decision})
    assert (await listed(administrator), rejections.images(nord)) == (([], 0), left)


async def test_the_rare_rest_has_a_link_or_its_command(nord, tmp_path):
    nord.service.dicom_callers.note("CT9", "127.0.0.2", "unlisted")
    await nord.service.erasures.erase("1.1", "requested", confirmed=True)
    await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA)})
    administrator = await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
    assert await listed(administrator) == (["Other tasks"], 2)


async def test_views_spare_the_health_checks_but_show_a_decision_at_once(nord, tmp_path):
    runs, waiting = [], [Problem(Health.DEGRADED, "A thing waits.", "Decide it.")]
    nord.service.context.checks.add(lambda: runs.append(1) or ())
    nord.service.context.checks.add(lambda: waiting, kind=ProblemKind.DECISIONS)
    administrator = await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
    await nord.service.clinics.last_known()
    await nord.service.health.report()
    runs.clear()
    for is_shown in (True, False):
        for path in ("/todo", "/mesh"):
            assert (b"A thing waits." in (await administrator.get(path)).body) is is_shown
        waiting.clear()
    assert not runs
    await nord.service.health.report()
    assert runs == [1]
    await administrator.post("/todo/rejections/1.2", {"decision": "dismiss"})
    await administrator.get("/mesh")
    assert runs == [1, 1]


async def test_other_pages_show_the_last_count_without_counting(nord, tmp_path, monkeypatch):
    await nord.take_in(tmp_path / "n", todays(IDA))
    staff = await browser(nord.service, tmp_path)
    await staff.get("/todo/count")
    monkeypatch.delattr(todo, "items_for")
    assert b'/todo/count" data-at-once>1<' in (await staff.get("/scheduled")).body
