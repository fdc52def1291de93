"""Health reports what an administrator has to act on, and keeps quiet about what is usual."""

import pytest

from meshpacs.archive.disk_monitor import DiskState
from meshpacs.common.members import Role
from meshpacs.common.problem_kinds import ProblemKinds
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.node.erasure.checks import erasure_problems
from meshpacs.node.replication.views import CopiesView, CopyMemberView
from meshpacs.node.study_state.views import ReceiptState, ReceiptView
from meshpacs.operation.health.health_reporter import assess
from meshpacs.operation.health.views import PeerState
from tests.node.replication.copy_counts import COPYING, kept
from tests.node.sample_views import ERASURE, PEER, STATUS, SUED
from tests.node.whole_nodes import local_mesh, study
from tests.waiting import until

GIB = 1024**3
DAY_US = 86_400_000_000
FINE = replace(STATUS, level=Health.FINE, troubles=())
LINKED = replace(PEER, state=PeerState.LINKED)
MEMBER = CopyMemberView(
    node=SUED,
    name="Süd",
    takes_part=True,
    gone=False,
    absent_hours=0,
    away_until_us=0,
    offered_bytes=100 * GIB,
    used_bytes=GIB,
    holds=7,
    held_for_it=0,
)
COPIES = CopiesView(
    on=True,
    least=2,
    most=4,
    studies=7,
    only_here=0,
    owed=0,
    owed_bytes=0,
    ready_s=None,
    held=0,
    held_bytes=0,
    offered_bytes=GIB,
    away_until_us=0,
    members=(MEMBER,),
)
OWED = replace(COPIES, owed=3, only_here=1)
NO_GROWTH = (0, 0, 0, 0, 0)
NOW_US = STATUS.config.in_force_since_us + DAY_US


def report(status=FINE, peer=LINKED, copies=COPIES, arrived=NO_GROWTH, erasures=()):
    """Level, and all sentences."""
    away = {peer.node} if peer and peer.away_until_us else set()
    further = erasure_problems(
        erasures, status.node, away, NOW_US, is_founder=status.founder, kinds=ProblemKinds()
    )
    view = assess(status, [peer] if peer else [], copies, arrived, NOW_US, further=list(further))
    assert all(trouble.level is not Health.FINE for trouble in view.troubles)
    assert all(note.level is Health.FINE for note in view.notes)
    words = " ".join(f"{each.what} {each.mend}" for each in (*view.troubles, *view.notes))
    return view.level, words


def test_a_mesh_with_enough_copies_is_fine():
    held = (
        "2 clinics or more hold each of this clinic's {} unrestricted studies, as last confirmed. "
    )
    assert report() == (Health.FINE, held.format(7))
    assert report(copies=replace(COPIES, foreign=2)) == (Health.FINE, held.format(5))
    assert report(copies=replace(COPIES, studies=0)) == (Health.FINE, "")


def test_missing_copies_are_flagged_also_while_they_are_no_problem():
    for copies in (COPIES, OWED, replace(COPIES, arriving=True)):
        view = assess(FINE, [LINKED], copies, NO_GROWTH, NOW_US)
        assert (view.level, view.uncopied) == (Health.FINE, copies != COPIES)
        assert ("clinics or more hold" in report(copies=copies)[1]) == (copies == COPIES)


def test_an_old_confirmation_is_a_problem_only_while_the_holder_cannot_be_reached():
    copies = replace(COPIES, members=(replace(MEMBER, online=False, heard_us=1),))
    closed = replace(PEER, state=PeerState.UNREACHABLE, expected=False)
    level, words = report(peer=closed, copies=copies)
    assert level is Health.DEGRADED
    assert "last known confirmation of the copies of 7 studies" in words
    assert report(copies=copies)[0] is Health.FINE


def test_a_node_without_its_archive_does_not_count_its_own_copies():
    assert "hold" not in report(copies=replace(COPIES, failing=True))[1]


def test_a_revoked_node_says_nothing_of_its_former_mesh():
    revoked = replace(FINE, roster=replace(FINE.roster, revoked=(FINE.node,)))
    unreachable = replace(PEER, state=PeerState.UNREACHABLE)
    assert report(revoked, unreachable, OWED) == (Health.FINE, "")


def test_a_relay_has_no_studies_that_need_copies():
    copies = replace(COPIES, members=(replace(MEMBER, takes_part=False),))
    assert "No copies are exchanged" in report(copies=copies)[1]
    assert report(replace(FINE, role=Role.RELAY), copies=copies) == (Health.FINE, "")


def test_problems_of_status_are_reported_the_worst_first():
    broken = Problem(Health.BROKEN, "The disk fails.")
    status = replace(FINE, troubles=(Problem(Health.DEGRADED, "It rains."), broken))
    view = assess(status, [LINKED], COPIES, NO_GROWTH, NOW_US)
    assert (view.level, view.troubles[0]) == (Health.BROKEN, broken)


async def test_a_running_node_reports_wrong_names_in_its_list_of_members(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(copies_least=2, copies_members=("Sued", "Ost"))
        sued = await mesh.member("Sued", nord)
        view = await nord.service.health.report()
        assert [trouble.what[:36] for trouble in view.troubles] == [
            "copies.members in config.toml has 'O"
        ]
        assert view.level is Health.DEGRADED
        assert (await sued.service.health.report()).level is Health.FINE


async def test_a_retired_clinic_is_told_to_keep_its_node_running(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.service.departures.retire("Sued", confirmed=True)
        await until(lambda: sued.context.roster.members()[sued.service.node].retired)
        view = await sued.service.health.report()
        assert view.level is Health.FINE
        assert any("Keep this node running" in note.mend for note in view.notes)


@pytest.mark.parametrize("least", [0, 1])
def test_a_clinic_without_copies_is_told_how_to_switch_them_on(least):
    level, words = report(copies=replace(COPIES, least=least, owed=0))
    assert level is Health.FINE
    assert "keep no copies" in words
    assert "Set least = 2" in words


@pytest.mark.expensive
async def test_clinics_with_the_same_issuer_of_patient_numbers_are_named(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="CLINIC")
        sued = await mesh.member("Sued", nord, issuer="CLINIC")
        await mesh.member("West", nord, issuer="WEST")
        await until(lambda: len(nord.context.roster.issuers) == 3)
        assert any(
            "Sued and this clinic" in note.what
            for note in (await nord.service.health.report()).notes
        )
        assert any(
            "Nord and this clinic" in note.what
            for note in (await sued.service.health.report()).notes
        )


@pytest.mark.parametrize(
    ("copies", "level", "words"),
    [
        (replace(OWED, ready_s=600), Health.FINE, "copied in about 10 min"),
        (replace(OWED, ready_s=7300 * 2), Health.FINE, "about 4 h"),
        (replace(OWED, ready_s=149 * 86_400, late=3), Health.DEGRADED, "about 149 days"),
        (replace(OWED, lost=1, lost_studies=("1.2",)), Health.DEGRADED, "may be lost"),
        (replace(OWED, missing=3), Health.DEGRADED, "This archive lacks 3 studies"),
        (replace(OWED, deleted=1), Health.DEGRADED, "after being deleted here"),
        (
            replace(OWED, members=(replace(MEMBER, allowed=False),)),
            Health.DEGRADED,
            "copies.members or readers.blocked allows too few",
        ),
        (
            replace(OWED, members=(replace(MEMBER, offered_bytes=0, failing=True),)),
            Health.DEGRADED,
            "The archive's disk at",
        ),
        (
            replace(OWED, members=(replace(MEMBER, offered_bytes=0, online=False),)),
            Health.FINE,
            "as soon as they can",
        ),
        (replace(OWED, members=(replace(MEMBER, gone=True),)), Health.DEGRADED, "do not count"),
        (OWED, Health.FINE, "3 studies have too few copies, and 1 exists only here. Other"),
        (replace(OWED, late=2), Health.DEGRADED, "2 arrived more than three days ago"),
        (replace(OWED, only_here=0), Health.FINE, "3 studies have too few copies. Other"),
        (
            replace(OWED, least=3),
            Health.DEGRADED,
            "Only 1 other clinic takes part in making copies. Invite more clinics",
        ),
        (
            replace(OWED, members=(replace(MEMBER, takes_part=False),)),
            Health.DEGRADED,
            "Ask the others to update",
        ),
        (
            replace(OWED, members=(replace(MEMBER, gone=True),)),
            Health.DEGRADED,
            "No other clinic takes part in making copies. Invite more clinics",
        ),
        (
            replace(OWED, members=(replace(MEMBER, used_bytes=100 * GIB),)),
            Health.DEGRADED,
            "offer no more space",
        ),
        (
            replace(
                OWED,
                members=(
                    replace(MEMBER, used_bytes=100 * GIB),
                    replace(MEMBER, name="East", online=False),
                ),
            ),
            Health.DEGRADED,
            "Any space at East is out of reach.",
        ),
    ],
)
def test_too_few_copies_are_a_problem_only_if_nothing_will_change_by_itself(copies, level, words):
    found = report(copies=copies)
    assert found[0] is level
    assert words in found[1]


def test_a_node_has_an_hour_after_its_start_to_make_copies():
    started = replace(FINE, uptime_us=DAY_US // 48)
    assert report(started, copies=replace(OWED, late=2))[0] is Health.FINE


def test_a_lone_clinic_is_told_to_make_backups():
    level, words = report(peer=None, copies=replace(OWED, members=()))
    assert level is Health.FINE
    assert "make backups until" in words


def test_the_space_of_an_absent_clinic_is_unknown():
    member = replace(MEMBER, offered_bytes=0, used_bytes=0)
    closed = replace(PEER, expected=False)
    assert report(peer=closed, copies=replace(OWED, members=(member,)))[0] is Health.FINE


def test_a_single_study_is_named_in_the_singular():
    assert (
        "2 clinics or more hold this clinic's unrestricted study,"
        in report(copies=replace(COPIES, studies=1))[1]
    )


def test_clinics_that_take_no_part_are_named():
    apart = replace(MEMBER, takes_part=False)
    assert "No copies are exchanged with Süd" in report(copies=replace(COPIES, members=(apart,)))[1]
    off = replace(COPIES, least=0, members=(apart,))
    assert "Süd" not in report(copies=off)[1]


def test_a_clinic_that_offers_no_space_is_told_so():
    assert "offers no space" in report(copies=replace(COPIES, offered_bytes=0))[1]
    assert "offers no space" not in report(copies=replace(COPIES, on=False, offered_bytes=0))[1]


@pytest.mark.parametrize("disk", [DiskState.LOW, DiskState.FULL])
def test_the_setting_is_not_blamed_if_the_disk_leaves_no_space_to_offer(disk):
    status = replace(FINE, archive=replace(FINE.archive, disk=disk))
    assert "offers no space" not in report(status, copies=replace(COPIES, offered_bytes=0))[1]


def test_copies_without_proof_are_reported_with_their_clinic():
    level, words = report(copies=replace(COPIES, members=(replace(MEMBER, unproved=1),)))
    assert level is Health.DEGRADED
    assert "Süd could not prove that it still has its copies of 1 study." in words


def test_the_own_absence_is_shown_with_how_to_withdraw_it():
    level, words = report(copies=replace(COPIES, away_until_us=DAY_US * 20_000))
    assert level is Health.FINE
    assert "away --off" in words


@pytest.mark.parametrize(
    ("own", "other", "words"),
    [("0.2.0", "0.1.9", "An older version"), ("0.9.0", "0.10.0", "A newer"), ("0.1.0", "", "")],
)
def test_other_versions_in_the_mesh_are_shown(own, other, words):
    level, said = report(replace(FINE, version=own), replace(LINKED, version=other))
    assert level is Health.FINE
    assert words in said
    assert bool(words) == ("version" in said)


def test_a_disk_that_will_be_full_is_reported_thirty_days_before():
    archive = replace(
        FINE.archive, disk=DiskState.FINE, disk_free_bytes=41 * GIB, disk_keep_free_bytes=GIB
    )
    status = replace(FINE, archive=archive)
    week = 10 * GIB
    level, words = report(status, arrived=(week, 0, week, 999 * week, week))
    assert level is Health.DEGRADED
    assert "full in about 28 days: this clinic stores 10.7 GB a week" in words
    assert report(status, arrived=(week, 0, 0, 999 * week, week - GIB))[0] is Health.FINE
    full = replace(status, archive=replace(archive, disk_free_bytes=0))
    assert "full in about 0 days" in report(full, arrived=(week,) * 5)[1]
    assert report(full, arrived=(0,) * 5)[0] is Health.FINE
    held = replace(COPIES, held_bytes=20 * GIB)
    assert report(status, copies=held, arrived=(week,) * 5)[0] is Health.FINE


@pytest.mark.expensive
async def test_a_copy_that_is_missing_for_days_and_one_without_proof_are_counted(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**COPYING)
        await mesh.member("Sued", nord, **COPYING)
        await nord.take_in(tmp_path / "in", {"1": study(1), "2": study(2)})
        await until(lambda: kept(nord) == {"1.2.826.0.1.1": 2, "1.2.826.0.1.2": 2})
        before = await nord.service.copies.overview()
        assert (before.late, before.members[0].unproved) == (0, 0)
        store = nord.service.copies.store

        def three_days_pass(con):
            con.execute("UPDATE copies SET failed = 1 WHERE until_s < (1 << 40)")
            con.execute("UPDATE studies SET changed_s = changed_s - 3 * 86400 - 1")
            con.execute("UPDATE studies SET good = 1, lacking = 1 WHERE study_uid LIKE '%.2'")

        await store.do(three_days_pass)
        after = await nord.service.copies.overview()
        assert (after.late, after.members[0].unproved) == (1, 2)


@pytest.mark.parametrize(
    ("state", "days", "level", "words"),
    [
        (
            ReceiptState.OPEN,
            6,
            Health.FINE,
            "Süd is not known to have heard that studies were erased or restricted: 1",
        ),
        (ReceiptState.OPEN, 9, Health.DEGRADED, "revoke it"),
        (ReceiptState.POSTPONED, 0, Health.FINE, "Süd could not hide copies"),
        (ReceiptState.POSTPONED, 2, Health.DEGRADED, "The log of that node says why"),
        (ReceiptState.HIDDEN, 6, Health.FINE, ""),
        (ReceiptState.HIDDEN, 9, Health.DEGRADED, "Süd has not deleted its hidden copies"),
        (ReceiptState.DELETED, 99, Health.FINE, ""),
        (ReceiptState.HEARD, 99, Health.FINE, ""),
    ],
)
def test_erasures_are_reported_until_all_clinics_have_done_them(state, days, level, words):
    receipt = ReceiptView(SUED, "Süd", state)
    at_us = NOW_US - days * DAY_US - 1
    erasure = replace(ERASURE, at_us=at_us, delete_us=at_us + 7 * DAY_US, receipts=(receipt,))
    found, sentences = report(erasures=[erasure])
    assert found is level
    assert words in sentences
    assert ("Süd" in sentences) is bool(words)
    away = replace(LINKED, node=SUED, away_until_us=NOW_US + DAY_US)
    assert report(peer=away, erasures=[erasure])[0] is Health.FINE
    stopped = replace(erasure, state="stopped")
    assert "erased" not in report(erasures=[stopped])[1]


def test_the_founding_clinic_is_told_that_erasures_wait_for_its_approval():
    waiting = replace(ERASURE, state="waiting")
    for founder, level in ((True, Health.DEGRADED), (False, Health.FINE)):
        found, words = report(status=replace(FINE, founder=founder), erasures=[waiting, waiting])
        assert found is level
        assert "2 erasures or restrictions wait for the founding clinic's approval" in words
