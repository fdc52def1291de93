"""A member stores only the names of patients of whom it has a study, and priors are still found."""

import sqlite3
from contextlib import closing
from functools import partial

import pytest
import trio

from meshpacs.common.structs import replace
from meshpacs.features.prefetch.appointments import Appointment
from meshpacs.features.prefetch.scheduled_names import ScheduledNames
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.patients.timeline import find_timeline
from meshpacs.node.readers.grants import INSERT, Subject
from meshpacs.query.query import NamedPatient, Status
from meshpacs.web.admin_api import admin_app
from tests.costs import sampled
from tests.dicom.running_server import running_server
from tests.node.readers.practices import (
    ANNA,
    OTHER,
    OTTO,
    STUDY,
    Practices,
    always_hidden_too,
    image,
    listed,
    receive,
    search,
)
from tests.node.readers.test_access import status_of
from tests.node.readers.test_every_way import StudyRoot, c_find
from tests.node.whole_nodes import ALL_STUDIES, uids
from tests.waiting import until
from tests.web.asgi_client import TOKEN, ask
from tests.web.dicomweb.web_client import web_client
from tests.web.page.browser import Browser

IDA = "PatientName=Neuling^Ida", "PatientBirthDate=19810305"
OWN, LATE = "1.2.826.0.1.78", "1.2.826.0.1.79"

pytestmark = pytest.mark.expensive


def subject(keys):
    return Subject.of(NamedPatient(*(key.partition("=")[2] for key in keys)))


def has_trace(node, *subjects):
    data = b"".join(each.read_bytes() for each in node.home.folder.glob("grants.sqlite*"))
    return any(word.encode() in data for each in subjects for word in each.text.split())


async def start_holder(three):
    nord = three.nord
    await nord.start()
    for other in (each for each in three.running if each is not nord):
        links = other.context.connections
        await until(
            lambda links=links: (
                getattr(links.control(nord.context.node), "boot", 0) == nord.context.boot
            )
        )


async def restart_holder(three):
    await three.nord.stop()
    await start_holder(three)


async def copy_arrives_and_owner_stops(three):
    await receive(three.west, image(LATE, IDA, "W9"))
    await until(lambda: not three.nord.context.archive.absent_studies([LATE]))
    await three.west.stop()


@always_hidden_too
async def test_a_holder_stores_only_its_patients_and_shows_them_after_a_restart(three):
    await three.west.stop()
    for patient in (IDA, ANNA):
        await search(three.sued, *patient)
    await until(lambda: has_trace(three.nord, subject(ANNA)))
    assert not has_trace(three.nord, subject(IDA))
    assert has_trace(three.sued, subject(IDA))
    await restart_holder(three)
    assert await listed(three.sued) == {STUDY}


@always_hidden_too
async def test_a_copy_that_arrives_after_the_name_is_found_even_after_a_restart(three, hides):
    assert await listed(three.sued, *IDA) == set()
    await three.nord.service.access.grants.clean_up()
    await three.nord.service.activity.worker.catch_up()
    await copy_arrives_and_owner_stops(three)
    if hides:  # Nord did not have her, so it has not learnt her name
        assert await listed(three.sued) == set()
        three.let_exchanges_age()
        assert await listed(three.sued, *IDA) == {LATE}
    assert await listed(three.sued) == {LATE}
    await until(lambda: has_trace(three.nord, subject(IDA)))  # it does not need a clean stop
    await restart_holder(three)
    assert await listed(three.sued) == {LATE}
    assert (await three.sued.fetch(LATE)).instances == 1


@always_hidden_too
async def test_a_forgotten_name_never_makes_a_search_look_covered(three):
    await receive(three.sued, image(OWN, IDA, "S1"))
    await search(three.sued, *IDA)
    await three.nord.stop()
    three.nord.home.grants.unlink()  # it may have a copy of Sued's study by now
    await start_holder(three)
    await copy_arrives_and_owner_stops(three)
    for keys in ((), ("PatientID=W9",), (f"StudyInstanceUID={LATE}",)):
        found = await search(three.sued, *keys)
        assert (LATE in uids(found), found.covered) == (False, False)
    timeline = await find_timeline(three.sued.service.patients, OWN)
    assert {each.study_uid for each in timeline.views({})} == {OWN, LATE}


async def test_scheduled_patients_are_named_again_after_a_holders_restart(three):
    service = three.sued.service
    await service.change_settings({"copies.members": ("West",)})
    await receive(three.sued, image(OWN, IDA, "S1"))
    (own,) = (await search(three.sued)).matches

    async def worklist():
        return [Appointment(own, "")]

    names = ScheduledNames(service.finder, service.naming, service.decisions)
    await names.name_due(worklist)
    await restart_holder(three)
    await copy_arrives_and_owner_stops(three)
    assert await listed(three.sued) == {OWN}
    await names.name_due(worklist)
    assert await listed(three.sued) == {OWN, LATE}


async def test_a_restart_does_not_reset_the_daily_limit(three, hides):
    await three.change(three.nord, names_per_day=2)
    for patient in (ANNA, IDA):
        await search(three.sued, *patient)
    await restart_holder(three)
    assert status_of(three.nord, await search(three.sued, *OTTO)) is Status.REFUSED
    # A non-partner forgets at a restart which hidden names it counted. Its grant still gives rows.
    again = await search(three.sued, *ANNA)
    assert again.complete != hides
    assert three.nord.context.node in again.matches[0].holders
    three.let_pass(days=1)
    assert (await search(three.sued, *OTTO)).complete


async def test_a_repeated_worklist_leaves_a_part_of_the_limit_for_single_patients(three):
    await three.change(three.nord, names_per_day=10)
    named = tuple(NamedPatient("Neuling^Ida", f"198{n}0101") for n in range(5))
    assert (await three.sued.find(replace(ALL_STUDIES, named=named))).complete
    await restart_holder(three)
    assert not (await three.sued.find(replace(ALL_STUDIES, named=named))).covered
    assert (await search(three.sued, *ANNA)).complete


async def test_a_grant_leaves_the_disk_after_its_last_study(three):
    west = three.west
    await search(three.sued, *ANNA)
    await until(lambda: has_trace(west, subject(ANNA)))
    other = typed_values("Quirling, Ida", "9", None, None)
    await west.service.patient_corrections.correct(STUDY, "", other, confirmed=True)
    await west.service.access.grants.clean_up()
    assert not has_trace(west, subject(ANNA))


async def test_an_update_moves_unknown_into_memory_without_a_trace_and_counts_them(three):
    nord, sued = three.nord, three.sued.context
    unknown = [subject(IDA), *(subject((f"=Gast{n}^Ute", ANNA[1])) for n in range(998))]
    await search(three.sued, *ANNA)
    await nord.stop()
    with closing(sqlite3.connect(nord.home.grants)) as con:  # as a killed 0.5.0 has left it
        con.executescript("PRAGMA secure_delete = OFF; DROP TABLE counts")
        con.executemany(INSERT, [(sued.node, *e, "named", sued.clock.wall_s()) for e in unknown])
        con.commit()
        log = nord.home.grants.with_name("grants.sqlite-wal")
        logged = log.read_bytes()
    for file in (log, log.with_name(f"{log.name}.damaged")):
        file.write_bytes(logged)
    await start_holder(three)
    await until(lambda: not [*nord.home.folder.glob("*.damaged")])
    await until(lambda: not has_trace(nord, *unknown))
    await copy_arrives_and_owner_stops(three)
    await restart_holder(three)
    assert await listed(three.sued) == {STUDY, LATE}
    assert status_of(nord, await search(three.sued, *OTTO)) is Status.REFUSED


async def test_each_search_for_a_patient_names_her_and_no_form_does(
    three, hides, tmp_path, monkeypatch
):
    service, archive, names = three.sued.service, three.west.context.archive, []
    await receive(three.sued, image(OWN, ANNA, "S1"))
    answer = archive.search
    monkeypatch.setattr(
        archive, "search", lambda q, *a: names.extend(q.named or ()) or answer(q, *a)
    )
    if hides:  # the names go into exchanges, and not into the query
        introductions = service.hiding.introductions
        introduce = introductions.introduce
        monkeypatch.setattr(
            introductions, "introduce", lambda p, *a, **k: names.extend(p) or introduce(p, *a, **k)
        )
    api = partial(ask, admin_app(service, token=TOKEN, host="127.0.0.1"), "POST", "/v1/find")
    browser = Browser(service, tmp_path / "web")
    await browser.sign_in()
    for path in ("/privacy/patient/{}", "/privacy/study/{}", "/attach/{}", "/patients/{}/accesses"):
        assert (await browser.get(path.format(OWN))).status == 200
    await service.reports.sign(OWN, "Normal.", signer="Dora")
    assert not names
    async with running_server(service) as server, web_client(service, tmp_path / "rs") as client:
        find = partial(c_find, server, StudyRoot, QueryRetrieveLevel="STUDY", PatientID="S1")
        qido = partial(client.get, accept="application/dicom+json")
        for way, argument in (
            (trio.to_thread.run_sync, find),
            (qido, "/studies?PatientID=S1"),
            (qido, f"/studies/{OWN}/series"),
            (api, {"text": "S1"}),
            (api, {"keys": ["PatientID=S1"]}),
            (api, {"keys": ["PatientID=S1"], "whole": True}),
            (browser.get, f"/images/{OWN}/contents"),
            (browser.get, f"/export/{OWN}"),
        ):
            names.clear()
            await way(argument)
            assert names, argument


@pytest.mark.parametrize("has_copy", sampled([False, True], every=2))
@pytest.mark.parametrize("owner", ["on", "off for the signature", "off for the search"])
async def test_signing_repeats_a_name_only_if_the_owner_has_missed_it(
    three, monkeypatch, owner, has_copy
):
    west, sued, names = three.west, three.sued, []
    await west.service.reports.sign(STUDY, "Normal.", signer="Eva")

    async def start_owner():
        await start_holder(Practices(west=three.nord, nord=west, sued=sued))

    if owner == "off for the search":
        await west.stop()
    await search(sued, *ANNA)
    if has_copy:
        await sued.fetch(STUDY)
    if owner == "off for the search":
        await start_owner()
    elif owner == "off for the signature":
        await west.stop()
    send = sued.context.engine_driver.ask

    async def noting(pending, *more):
        names.extend(pending.query.named or ())
        await send(pending, *more)

    monkeypatch.setattr(sued.context.engine_driver, "ask", noting)
    report = await sued.service.reports.sign(STUDY, "A cyst.", signer="Dora")
    if not west.running:
        await start_owner()
    await sued.service.reports.submissions.worker.catch_up()
    for node in (west, sued):
        assert report.uid in {each.uid for each in await node.service.reports.stored(STUDY)}
    assert len(names) == (1 if owner == "off for the search" else 0)


async def test_a_patient_whom_another_clinic_has_misfiled_in_an_own_study_is_not_named(three):
    west, sued = three.west, three.sued
    await receive(sued, image("1.2.3", ANNA, "1"))
    await receive(west, image("1.2.3", OTTO, "Quirling-8", number=2))
    await three.change(west, browse=("*",))
    await sued.fetch("1.2.3")
    await three.change(west, browse=())
    assert len(sued.context.archive.study_entries("1.2.3")) == 2
    assert OTHER not in await listed(sued, "PatientID=Quirling-8")


async def test_a_patient_id_names_her_after_her_last_study_was_deleted_to_make_room(three):
    await receive(three.sued, image(OWN, ANNA, "Muster-7"))
    archive = three.sued.context.archive
    archive.remove_study(OWN, archive.study_entries(OWN), keeps_record=True)
    assert STUDY in await listed(three.sued, "PatientID=Muster-7")
