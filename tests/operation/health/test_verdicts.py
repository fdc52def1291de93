"""`peers`, `status`, `health`, the page and the metrics show one verdict, also during redials."""

import threading
from html import unescape

import pytest
import trio

from meshpacs.admin_client import wording
from meshpacs.archive.archive_disk import ArchiveDisk
from meshpacs.cli.commands.peers import detail_lines, peer_lines
from meshpacs.cli.commands.status import exit_code, problem_lines
from meshpacs.common.disk import DiskFull, DiskReadOnly
from meshpacs.common.ids import HOUR_S, SECOND
from meshpacs.common.members import Member, Role
from meshpacs.common.problems import Health
from meshpacs.mesh.protocol.messages import Condition
from meshpacs.mesh.replication.presence import ALWAYS, hour_of_week, pack_hours
from meshpacs.mesh.transport.duplicate_nodes import Duplicate
from meshpacs.node.core.view_json import to_json
from meshpacs.operation.health.outages import DROPOUTS, MemberOutages
from meshpacs.operation.health.verdicts import Observation, is_due, judge
from meshpacs.operation.health.views import PeerState, Verdict
from meshpacs.web.page.texts import languages, texts_in
from tests.costs import sampled_rows
from tests.node.membership.test_relay_links import HIDDEN
from tests.node.test_outdated_members import restart_as_old
from tests.node.whole_nodes import local_mesh
from tests.operation.health.monitored_nodes import (
    cut_power,
    drop_large_packets,
    has_verdict,
    quick_checks,  # noqa: F401
)
from tests.waiting import until
from tests.web.page.browser import Browser

MONDAY_S = 96 * HOUR_S
OFFICE = sum(1 << 24 * day + hour for day in range(5) for hour in range(7, 18))
SOUTH = Member(b"s" * 32, "South", Role.MEMBER, hours=pack_hours(OFFICE))


async def _assert_all_agree(browser, verdict, level):
    node = browser.node
    (peer,) = await node.status.peers()
    assert (peer.verdict, peer.finding.level) == (verdict, level)
    assert peer.since_us
    assert peer.finding.mend or verdict is Verdict.ONLINE
    words = texts_in("en")(f"verdicts.{verdict}")
    assert words in next(peer_lines([to_json(peer)])).fitted(120).plain
    assert bool(peer.expected_back_us) == (verdict in (Verdict.CLOSED, Verdict.AWAY))
    if verdict is Verdict.CLOSED:
        hours = [*detail_lines([to_json(peer)])][2].fitted(120).plain
        assert peer.usual_hours[0] in hours
        line = next(peer_lines([to_json(peer)])).fitted(80).plain
        assert f"back {wording.coming_day(peer.expected_back_us)}" in line
        assert wording.clock(peer.expected_back_us) in hours
        assert peer.finding.mend.startswith("It is expected back by ")
        page = (await browser.get(f"/mesh?clinic={peer.node.hex()}")).body.decode()
        assert peer.finding.mend in page
        assert peer.usual_hours[0] in page
    status = await node.health.status()
    assert exit_code(to_json(status)) == (1 if verdict is Verdict.CLOSED else level)
    for view in (status, await node.health.report()):
        assert (view.level, [each.verdict for each in view.members]) == (level, [verdict])
        assert [each.identity for each in view.troubles] == [peer.finding.identity] * level
        assert ("degraded" in next(problem_lines(to_json(view))).text) == (level is Health.DEGRADED)
    page = unescape((await browser.get("/mesh")).body.decode())
    assert f"Sued</bdi></a></td> <td>{words}" in " ".join(page.split())
    metrics = (await browser.get("/metrics")).body.decode()
    assert f'meshpacs_member_verdict{{name="Sued",verdict="{verdict}"}} 1.0' in metrics
    assert f"meshpacs_health {level:.1f}" in metrics
    return peer


async def _cause(verdict, nord, sued, patch, released):
    membership, clock, archive = sued.service.membership, sued.context.clock, sued.context.archive

    def check_disk(of):
        if of is archive.disk and verdict is Verdict.HUNG:
            released.wait()
        elif of is archive.disk:
            raise (DiskFull if verdict is Verdict.DISK_FULL else DiskReadOnly)("No write works.")

    match verdict:
        case Verdict.CLOSED:
            tomorrow = hour_of_week(clock.wall_s() // HOUR_S + 24)
            await membership.publish_hours(pack_hours(1 << tomorrow))
            await until(lambda: nord.context.roster.members()[sued.context.node].hours)
            assert not (await nord.service.status.peers())[0].usual_hours  # not in its first week
            patch.setattr("meshpacs.node.replication.absences.LEARNING_S", 0)
            await cut_power(sued)
        case Verdict.AWAY:
            await membership.announce_absence(clock.wall() + 86_400 * SECOND)
            await sued.stop()
        case Verdict.STOPPED:
            await sued.stop()
        case Verdict.SILENT:
            await cut_power(sued)
        case Verdict.HUNG | Verdict.DISK_FULL | Verdict.DISK_FAILED:
            patch.setattr(ArchiveDisk, "check", check_disk)
            patch.setattr("meshpacs.archive.disk_monitor.STUCK_S", 1)
            await sued.service.disk_monitor.check()
        case Verdict.WRONG_CLOCK:
            patch.setattr(clock, "_wall", lambda: nord.context.clock.wall() + 600 * SECOND)
            assert (await nord.find()).report.complete
        case Verdict.NO_TRANSFERS:
            drop_large_packets(patch, sued)
            await nord.service.status.overlay()
        case Verdict.UNSTABLE:
            stored = {sued.context.node.hex(): MemberOutages(0, (clock.wall(),) * DROPOUTS)}
            nord.service.monitor.outages.restore(stored, [sued.context.node])
        case Verdict.RUNS_TWICE:
            twice = Duplicate(clock.wall(), ("192.0.2.1", "192.0.2.2"), sued.context.boot)
            nord.context.connections.duplicates.found[sued.context.node] = twice
        case Verdict.TOO_OLD:
            await restart_as_old(patch, sued)


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("verdict", "level"),
    sampled_rows(
        [
            *((each, Health.FINE) for each in ("online", "closed", "away", "relayed")),
            *((each, Health.DEGRADED) for each in ("stopped", "silent", "hung", "wrong_clock")),
            *((each, Health.DEGRADED) for each in ("disk_full", "disk_failed", "too_old")),
            *((each, Health.DEGRADED) for each in ("no_transfers", "unstable", "runs_twice")),
        ],
        every=3,
    ),
)
async def test_all_places_agree_also_during_a_redial(
    tmp_path, monkeypatch, request, verdict, level
):
    verdict, released, connects = Verdict(verdict), threading.Event(), trio.Event()
    request.addfinalizer(released.set)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord, **(HIDDEN if verdict is Verdict.RELAYED else {}))
        node, connections = sued.context.node, nord.context.connections
        browser = Browser(nord.service, tmp_path)
        await browser.sign_in()
        await _cause(verdict, nord, sued, monkeypatch, released)
        is_absent = sued.running is None or verdict is Verdict.TOO_OLD
        await has_verdict(nord, "Sued", verdict, absent=is_absent)
        before = await _assert_all_agree(browser, verdict, level)
        assert b"reached through Nord" not in (await browser.get("/mesh")).body

        async def slow_dial(member, purpose, traffic, dial=connections._dial_link):
            if purpose.name == "CONTROL":
                await connects.wait()
            return await dial(member, purpose, traffic)

        connections._dial_link = slow_dial
        connections.disconnect(node, "replaced", everything=False)
        await nord.context.engine_driver.tell(lambda engine, now: engine.unlinked(node, now))
        await until(lambda: connections.dial(node) or connections.dialling(node))
        during = await _assert_all_agree(browser, verdict, level)
        assert (during.state is PeerState.UNREACHABLE) == is_absent
        assert abs(during.since_us - before.since_us) < 5 * SECOND
        connects.set()
        await until(lambda: not connections.dialling(node))
        await _assert_all_agree(browser, verdict, level)
        released.set()


@pytest.mark.parametrize(("closes", "opens"), [(17.1, 31.9), (16.0, 32.9), (113.2, 175.5)])
def test_a_night_or_weekend_is_no_problem_at_any_minute(closes, opens):
    left_s, back_s = (MONDAY_S + int(hour * HOUR_S) for hour in (closes, opens))
    assert not any(is_due(SOUTH, left_s, now_s) for now_s in range(left_s, back_s, 60))


@pytest.mark.parametrize(
    ("hours", "heard", "now"),
    [(OFFICE, 7, 7), (OFFICE, 15, 15), (OFFICE, 17, 33), (ALWAYS, 3, 3),
     (sum(1 << 24 * day + 9 for day in range(7)), 9, 9)],
)  # fmt: skip
def test_a_clinic_is_missed_in_its_usual_hours(hours, heard, now):
    member = Member(SOUTH.node, "South", Role.MEMBER, hours=pack_hours(hours))
    assert is_due(member, MONDAY_S + heard * HOUR_S, MONDAY_S + now * HOUR_S)


@pytest.mark.parametrize(("now", "is_missed"), [(8, False), (10, True), (11, False)])
def test_a_new_node_that_fails_just_after_the_hour_is_not_closed_as_usual(now, is_missed):
    nine_o_clock = pack_hours(sum(1 << 24 * day + 9 for day in range(7)))
    member = Member(SOUTH.node, "South", Role.MEMBER, hours=nine_o_clock)
    assert is_due(member, 0, MONDAY_S + now * HOUR_S) is is_missed


def test_a_long_absence_stays_one_problem_through_nights_and_restarts():
    by_day, by_night = (Observation(Condition.SILENT, is_overdue=due) for due in (True, False))
    first, later, gone = (
        judge(SOUTH, seen, 0, absent_hours=hours)[1]
        for seen, hours in ((by_day, 0), (by_night, 5), (by_night, 40))
    )
    assert first.identity == later.identity == gone.identity
    assert "absent for 5 of the hours" in later.what
    assert "being replaced" in gone.what


def test_an_unstable_clinic_is_one_problem_whether_it_is_on_or_off():
    on, off = (
        judge(SOUTH, Observation(condition, is_overdue=True, unstable_us=1), 0)
        for condition in (Condition.FINE, Condition.SILENT)
    )
    assert (on[0], off[0]) == (Verdict.UNSTABLE, Verdict.SILENT)
    assert on[1].identity == off[1].identity


def test_each_verdict_has_its_words():
    for texts in map(texts_in, languages()):
        assert list(texts.section("verdicts")) == list(Verdict)


def test_a_revoked_node_does_not_blame_the_others():
    _, finding = judge(SOUTH, Observation(Condition.SILENT, is_overdue=True), 0, is_shut_out=True)
    assert finding.what == "South does not answer, because this node is revoked."
