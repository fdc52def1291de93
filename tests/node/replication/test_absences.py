"""A search says what an absent clinic hides, and warns only of a real gap."""

import json

import pytest
import trio

from meshpacs.admin_client.completeness import missing_answer
from meshpacs.common.ids import HOUR_S, SECOND
from meshpacs.dataset.attributes import PATIENT_NAME, Level
from meshpacs.mesh.protocol.messages import ConfirmCopies
from meshpacs.mesh.replication.holder_sets import HolderSets
from meshpacs.mesh.replication.presence import ALWAYS, Attendance, hour_of_week
from meshpacs.node.replication import absences
from meshpacs.node.replication.attendances import Attendances
from meshpacs.node.replication.intervals import Intervals
from meshpacs.node.replication.statements import Statements, statement_of
from meshpacs.query.parser import parse_query
from meshpacs.query.typed_text import with_text
from meshpacs.web.admin_api import admin_app
from meshpacs.web.admin_json import query_json
from meshpacs.web.dicomweb.qido.parameters import missing_answers
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.whole_nodes import ALL_STUDIES, local_mesh, study, uids
from tests.waiting import until
from tests.web.asgi_client import TOKEN, ask

COPYING = {
    "copies_least": 2,
    "copies_space_gib": 1,
    "copy_intervals": Intervals(look_s=0.1, quiet_s=60, offer_s=0.5),
}
"""Studies wait a minute for their copies, so only a stop makes them."""

STUDY = "1.2.826.0.1.1"


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


async def three_clinics(mesh, **of_east):
    """South's studies go to East alone."""
    north = await mesh.founder("North", **COPYING, issuer="N")
    east = await mesh.member("East", north, **COPYING, issuer="E", **of_east)
    south = await mesh.member("South", north, **COPYING, issuer="S", copies_members=("East",))
    await until(lambda: len(south.service.copies.parts.contacts.online()) == 2)
    return north, east, south


async def stop_cleanly(node, *others):
    own = node.context.node
    await node.service.clean_stop.run()
    last = statement_of(node.context, own)
    assert last.stopped
    await until(lambda: all(statement_of(each.context, own) == last for each in others))
    await node.stop()


async def absence(asker, name="South", query=ALL_STUDIES):
    found = await asker.find(query)
    return found, next(m.absence for m in found.report.members if found.names[m.node] == name)


def printed(found, name):
    """What `meshpacs find` says about a member."""
    return missing_answer(
        next(m for m in query_json(found)["report"]["members"] if m["name"] == name)
    )


async def test_a_holder_is_asked_once_and_before_the_search_has_ended(mesh, monkeypatch):
    monkeypatch.setattr(absences, "VALID_S", 600)
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    stopped = south.context.node
    await stop_cleanly(south, north, east)
    await until(lambda: north.context.connections.control(stopped) is None)
    asked, confirm = [], Statements.confirm
    monkeypatch.setattr(Statements, "confirm", lambda *a: asked.append(a[1]) or confirm(*a))
    del east.context.requests.handlers[ConfirmCopies]  # a neighbour needs no bulk link
    monkeypatch.setattr(north.context.revision, "now", lambda: 0)
    north.service.absences.__post_init__()  # its caches then last, whatever else happens
    north.service.absences.expect_search()
    await until(lambda: asked)
    _, gone = await absence(north)
    assert gone.covered
    assert asked == [north.context.node]


async def test_requests_at_the_same_time_each_get_their_own_answer(mesh):
    north, east, _ = await three_clinics(mesh)
    holder, counts = east.context.node, {}

    async def ask_about(count):
        due = {holder: ConfirmCopies(((holder, 0),) * count)}
        counts[count] = len((await north.service.absences._requests.ask(due))[holder])

    async with trio.open_nursery() as nursery:
        for count in (1, 2, 3):
            nursery.start_soon(ask_about, count)
    assert counts == {1: 1, 2: 2, 3: 3}


async def test_a_clean_stop_copies_the_last_study_and_is_covered_but_not_complete(mesh):
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    await south.service.membership.announce_absence(south.context.clock.wall() + 10**6 * SECOND)
    await stop_cleanly(south, north, east)
    for asker in (north, east):
        found, gone = await absence(asker)
        assert (uids(found), found.complete, found.covered) == ([STUDY], False, True)
        assert gone.what.startswith("South is away until")
        assert gone.what.endswith("its studies were searched at East.")
        assert missing_answers(found) == ""
        assert query_json(found)["covered"]
    assert north.service.absences.searches["covered"] == 1
    app = admin_app(north.service, token=TOKEN, host="127.0.0.1")
    priors = json.loads((await ask(app, "POST", "/v1/patients/priors", {"study_uid": STUDY})).body)
    assert (priors["missing"], priors["uncovered"]) == (["South"], [])
    done = await north.fetch(STUDY)
    assert (len(done.unheard), done.may_have_more, done.absences) == (1, [], (gone.what,))


async def test_a_gap_has_its_share_and_ends_when_the_owner_or_a_holder_is_back(mesh):
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    back_us = (south.context.clock.wall_s() + 10**6) * SECOND
    await south.service.membership.announce_absence(back_us)
    await stop_cleanly(south, north, east)
    await east.service.membership.announce_absence(back_us - 10**5 * SECOND)
    await stop_cleanly(east, north)
    found, gone = await absence(north)
    assert (found.covered, gone.percent, gone.until_us) == (False, 100, back_us - 10**5 * SECOND)
    assert "South's studies are out of reach until" in missing_answers(found)
    assert "East (" not in missing_answers(found)
    assert printed(found, "South").startswith("South has been off since")


async def test_after_a_start_and_a_crash_the_gap_begins_at_the_last_statement(mesh):
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    await stop_cleanly(south, north, east)
    own = (await south.start()).context.node
    await until(lambda: not any(statement_of(e.context, own).stopped for e in (north, east)))
    await south.stop()
    found, gone = await absence(north)
    made_us = statement_of(north.context, own).made_s * SECOND
    assert (found.covered, gone.percent, gone.received_since_us) == (False, 0, made_us)
    assert gone.what.startswith("Studies that South has received since")
    assert printed(found, "South").startswith("South has not been heard from since")


@pytest.mark.parametrize("is_announced", [False, True])
async def test_a_stopped_clinic_is_a_gap_once_it_is_expected_back(mesh, is_announced):
    north, _, south = await three_clinics(mesh)
    own, now_s = south.context.node, south.context.clock.wall_s()
    if is_announced:
        await south.service.membership.announce_absence((now_s + 10**6) * SECOND)
    stopped_s = now_s - 8 * 24 * 3600
    await south.service.membership.publish_holder_sets(HolderSets(stopped_s, True, 0, (), ()))
    await until(lambda: statement_of(north.context, own))
    await south.stop()
    found, gone = await absence(north)
    assert found.covered == is_announced
    if not is_announced:
        assert gone.received_since_us == stopped_s * SECOND
        assert "Studies that South has received since" in missing_answers(found)


@pytest.mark.parametrize("fault", ["deleted", "no text index", "correction"])
async def test_a_holder_counts_only_if_it_could_answer(mesh, fault):
    north, east, south = await three_clinics(mesh, search_text=fault != "no text index")
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    if fault == "correction":
        await south.service.clean_stop.finish_copies()
        corrections = south.service.patient_corrections
        await corrections.correct(STUDY, "", {PATIENT_NAME: "New^Name"}, confirmed=True)
        await south.service.corrections.publish()
        east.service.absences._statements._corrections = lambda _: 0
    await stop_cleanly(south, north, east)
    if fault == "deleted":
        await east.service.copies.store.call(east.service.copies.store.note_deleted, STUDY, None)
    query = with_text(ALL_STUDIES, "lung") if fault == "no text index" else ALL_STUDIES
    _, gone = await absence(north, query=query)
    if fault == "no text index":
        assert (gone.covered, gone.percent) == (False, 100)
    else:
        assert (gone.covered, gone.percent) == (False, None)
        assert gone.what.startswith("Some of South's studies may be missing: East could not")


async def test_a_holder_stops_counting_when_it_loses_its_copy(mesh, monkeypatch):
    monkeypatch.setattr(absences, "VALID_S", 0)
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    await stop_cleanly(south, north, east)
    assert (await absence(north))[1].covered
    await east.service.copies.store.call(east.service.copies.store.note_deleted, STUDY, None)
    assert not (await absence(north))[1].covered


async def test_a_search_by_the_issuer_of_an_absent_clinic_is_not_covered(mesh):
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    await stop_cleanly(south, north, east)
    by_issuer = {each: parse_query([f"IssuerOfPatientID={each}"], Level.STUDY) for each in "NS"}
    found, gone = await absence(north, query=by_issuer["S"])
    assert not found.covered
    assert gone.what.endswith("Search without the issuer.")
    assert (await north.find(by_issuer["N"])).covered


async def test_no_absence_is_covered_in_an_emergency(mesh):
    north, east, south = await three_clinics(mesh)
    await stop_cleanly(south, north, east)
    await north.service.emergencies.declare([parse_query(["PatientID=7"], Level.STUDY)], "Stroke")
    found, gone = await absence(north)
    assert gone.what == "Emergency access cannot reach South's restricted studies."
    assert (found.covered, (await absence(east))[0].covered) == (False, True)


async def test_a_holder_that_is_away_stays_covered_while_the_owner_erases_and_restricts(mesh):
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {str(n): study(n) for n in (1, 2)})
    await south.service.clean_stop.finish_copies()
    await stop_cleanly(east, north, south)
    await south.service.erasures.erase(STUDY, "faulty", confirmed=True)
    assert (await absence(north, "East"))[1].covered
    await south.service.restrictions.restrict("7")
    assert (await absence(south, "East"))[1].covered


async def test_a_holder_is_not_covered_if_it_has_the_only_copy_of_anothers_study(mesh):
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    await south.service.clean_stop.finish_copies()
    await stop_cleanly(east, north, south)
    await south.service.copies.store.call(south.service.copies.store.forget_own, STUDY)
    _, gone = await absence(north, "East")
    assert gone.what.startswith("East keeps copies for South, which could not confirm")


async def test_a_holder_is_not_covered_if_it_keeps_the_studies_of_a_revoked_clinic(mesh):
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    await south.service.clean_stop.finish_copies()
    await stop_cleanly(east, north, south)
    await south.stop()
    await north.service.membership.revoke("South")
    found, _ = await absence(north, "East")
    assert (uids(found), found.covered) == ([], False)
    assert "East keeps studies of a clinic that has left the mesh." in missing_answers(found)


@pytest.mark.parametrize("consent", ["opt-in", "opt-out"])
async def test_a_study_in_no_set_is_a_gap_unless_it_is_withheld(mesh, consent):
    north = await mesh.founder("North", **COPYING)
    south = await mesh.member("South", north, **COPYING, readers_consent=consent)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    parts = south.service.copies.parts
    await north.stop()
    await parts.watcher.record_all()
    # The lease table is like this for some seconds after a change to opt-out.
    await parts.store.call(parts.store.set_restricted, STUDY, restricted=True)
    await south.service.clean_stop.run()
    sets = statement_of(south.context, south.context.node).sets
    assert sets == (() if consent == "opt-in" else ((0, 1),))


@pytest.mark.parametrize("consent", ["opt-in", "opt-out"])
async def test_a_further_instance_at_a_holder_ends_the_cover_only_if_it_is_withheld(
    mesh, monkeypatch, consent
):
    monkeypatch.setattr(absences, "VALID_S", 0)
    north, east, south = await three_clinics(mesh, readers_consent=consent)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    await stop_cleanly(south, north, east)
    assert (await absence(north))[1].covered
    await east.take_in(mesh.folder / "more", {"2": instance(2, study=STUDY)})
    for _ in ("before it is recorded", "afterwards"):
        found, gone = await absence(north)
        assert gone.covered == (STUDY in uids(found)) == (consent == "opt-out")
        await east.service.copies.parts.watcher.record_all()


async def test_a_study_with_two_owners_is_covered(mesh):
    north, east, south = await three_clinics(mesh)
    await east.take_in(mesh.folder / "first", {"1": study(1)})
    await east.service.clean_stop.finish_copies()
    await south.fetch(STUDY)
    await south.take_in(mesh.folder / "second", {"2": instance(2, study=STUDY)})
    await stop_cleanly(south, north, east)
    assert (await absence(north))[1].covered


async def test_a_stop_without_a_holder_does_not_wait_and_says_what_is_left(mesh):
    alone = await mesh.founder("North", **COPYING)
    await alone.take_in(mesh.folder / "in", {"1": study(1)})
    assert await alone.service.clean_stop.finish_copies() == 1


async def test_a_new_member_is_not_expected_back_by_hours_that_are_a_guess(mesh, monkeypatch):
    north = await mesh.founder()
    south = await mesh.member("South", north)
    member = north.context.roster.members()[south.context.node]
    tomorrow = hour_of_week(north.context.clock.wall_s() // HOUR_S + 24)
    monkeypatch.setattr(absences, "attendance_of", lambda *_: Attendance(1 << tomorrow))
    assert not absences.expected_back_s(north.context, member, 0)
    monkeypatch.setattr(absences, "LEARNING_S", 0)
    assert absences.expected_back_s(north.context, member, 0)


async def test_the_forecast_ignores_the_hours_of_new_members(mesh, monkeypatch):
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": study(1)})
    await stop_cleanly(south, north, east)
    hours = {"North": ALWAYS >> 1, "East": 1, "South": 1}
    monkeypatch.setattr(Attendances, "of", lambda _, member: Attendance(hours[member.name]))
    assert list(north.service.absences.forecast()) == []
    monkeypatch.setattr(absences, "LEARNING_S", 0)
    assert "will be out of reach" in next(north.service.absences.forecast()).what
