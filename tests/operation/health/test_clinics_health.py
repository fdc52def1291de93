"""A member sees the health of exactly the clinics that share it, and hears of each change."""

import pytest
import trio

from meshpacs.common.errors import MeshError
from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.common.problems import Health, Problem
from meshpacs.mesh.protocol.messages import AskHealth, ClinicHealth, HealthReport, ProblemCode
from meshpacs.node.core.config_change import change_settings
from meshpacs.node.core.member_requests import request
from meshpacs.operation.health import health_sharing
from meshpacs.operation.health.clinic_views import ReportState
from meshpacs.operation.health.health_sharing import FIGURES_S, REFUSAL, REPEAT_S, is_due
from meshpacs.operation.health.views import Verdict
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copy_counts import COPYING
from tests.node.whole_nodes import local_mesh, study
from tests.operation.health.monitored_nodes import has_verdict, quick_checks  # noqa: F401
from tests.waiting import until

pytestmark = pytest.mark.expensive

FAULT = Problem(Health.DEGRADED, "Doe^Jane is in /srv/secret.")


@pytest.fixture
async def mesh(tmp_path, monkeypatch):
    monkeypatch.setattr(health_sharing, "POLL_S", 0.05)
    async with local_mesh(tmp_path) as made:
        yield made


@pytest.fixture
async def pair(mesh):
    north = await mesh.founder("North")
    return north, await mesh.member("South", north)


async def asked(node, other):
    """The row of `other`, after it has assessed itself and `node` has asked."""
    await other.service.health.report()
    return row_of(await node.service.clinics.ask(30), other)


def row_of(view, node):
    return next(row for row in view.clinics if row.name == node.name)


async def is_known(node, other, state, *kinds):
    async def found():
        row = row_of(await node.service.clinics.last_known(), other)
        return (row.state, *(each.kind for each in row.kinds)) == (state, *kinds) and row

    return await until(found)


async def configure(node, settings):
    change_settings(node.home.config, settings)
    await node.service.reload()


async def test_the_founder_sees_kinds_and_figures_but_no_text(pair, tmp_path):
    north, south = pair
    row = await asked(north, south)
    assert (row.level, row.last_image_us, row.backup_us) == (Health.FINE, 0, 0)
    await south.take_in(tmp_path / "in", {"1.dcm": study(1)})
    south.context.checks.add(lambda: [FAULT])
    row = await asked(north, south)
    assert [each.kind for each in row.kinds] == ["other", "no_backup"]
    assert row.last_image_us > 0 < row.disk_free_bytes
    assert "Doe" not in repr(await north.service.clinics.last_known())
    assert (await asked(south, north)).state is ReportState.REFUSED


async def test_a_misspelt_reader_is_a_problem(pair):
    _, south = pair
    await configure(south, {"health.share": ("Founders", "founder", "North", "South")})
    (problem,) = (await south.service.health.report()).troubles
    assert "health.share in config.toml has 'founder'" in problem.what


async def test_a_repaired_image_is_not_a_new_one(pair, tmp_path):
    north, south = pair
    await south.take_in(tmp_path / "in", {"1.dcm": study(1)})
    archive = south.context.archive
    (uid,), received_us = archive.study_uids(), archive.last_received_us()
    await north.fetch(uid)
    (entry,) = archive.study_entries(uid)
    next(south.home.archive.rglob("*.dcm")).unlink()
    with pytest.raises(MeshError):
        archive.verify(entry.root, entry.transfer_syntax)
    assert archive.losses()
    await south.fetch(uid)
    assert (archive.own_entries(uid), archive.last_received_us()) == ((entry,), received_us)


async def test_each_clinic_chooses_who_sees_its_health(pair):
    north, south = pair
    for settings, is_shared in (
        ({"readers.browse": ()}, False),
        ({"health.share": ("founders",)}, True),
        ({"health.share": ("East",)}, False),
        ({"health.share": ("north",)}, True),
        ({"health.share": (), "readers.browse": ("*",)}, False),
        ({"health.share": ("*",)}, True),
    ):
        await configure(south, settings)
        assert bool((await asked(north, south)).reported_us) is is_shared, settings


async def test_neither_a_name_nor_the_proof_of_another_node_makes_a_founder(mesh, pair):
    north, south = pair
    other, founder = await mesh.member("Founders", north), north.context.stored_identity.founder
    await configure(south, {"health.share": ("founders",)})
    await has_verdict(other, "South", Verdict.ONLINE)
    proof = founder.sign(
        health_sharing.FOUNDER_CONTEXT, north.context.roster.mesh, north.context.node
    )
    async with other.context.connections.bulk(south.context.node) as link:
        assert await request(link, AskHealth(founder.public, proof), HealthReport) == REFUSAL


async def test_changes_and_a_withdrawal_arrive_unasked_even_after_a_restart(pair):
    (north, south), faults = pair, [FAULT]
    async with trio.open_nursery() as nursery:
        await nursery.start(south.service.health_sharing.worker.run)
        await nursery.start(north.service.clinics.worker.run)
        await is_known(north, south, ReportState.CURRENT)
        await until(south.home.health_readers.exists)
        nursery.cancel_scope.cancel()
    await south.stop()
    await south.start()
    south.context.checks.add(lambda: faults, kind=ProblemKind.WORKER)
    async with trio.open_nursery() as nursery:
        await nursery.start(south.service.health_sharing.worker.run)
        await is_known(north, south, ReportState.CURRENT, "worker")
        faults.clear()
        await south.service.health.report()
        await is_known(north, south, ReportState.CURRENT)
        await configure(south, {"health.share": ()})
        assert not (await is_known(north, south, ReportState.REFUSED)).reported_us
        await nursery.start(north.service.clinics.worker.run)
        await until(lambda: north.home.clinics_health.read_text() == "[]\n")
        nursery.cancel_scope.cancel()


async def test_a_last_report_outlasts_restarts_but_not_a_revocation(pair):
    north, south = pair
    south.context.checks.add(lambda: [FAULT])
    before, (problem,) = (
        await asked(north, south),
        (await north.service.clinics.last_known()).troubles,
    )
    await north.service.clinics._step()
    await south.stop()
    await north.stop()
    await north.start()
    view = await north.service.clinics.ask()
    row = row_of(view, south)
    assert (row.level, row.last_level) == (None, Health.DEGRADED)
    assert row.reported_us == before.reported_us
    assert (before.before_start, row.before_start) == (False, True)
    assert row.unsettled == ("alerts",)
    assert [each.identity for each in view.troubles] == [problem.identity]
    await north.service.membership.revoke("South")
    await north.service.clinics._step()
    assert (await north.service.clinics.last_known()).troubles == ()
    assert north.home.clinics_health.read_text() == "[]\n"


async def test_a_clinic_that_does_not_answer_in_time_is_unknown(pair):
    north, south = pair
    await asked(north, south)
    south.context.requests.serve_opened(AskHealth, lambda _: trio.sleep_forever())
    view = await north.service.clinics.ask(0.1)
    assert (row_of(view, south).level, view.complete) == (None, False)


async def test_asking_causes_no_further_assessment(pair):
    north, south = pair
    await asked(north, south)
    latest = south.service.health.latest
    await north.service.clinics.ask(30)
    assert south.service.health.latest is latest


async def test_an_assessment_that_hangs_is_a_problem(pair, monkeypatch):
    north, south = pair
    monkeypatch.setattr(health_sharing, "OVERDUE_S", 0)
    south.service.health.report = trio.sleep_forever
    row = row_of(await north.service.clinics.ask(30), south)
    assert [each.kind for each in row.kinds] == ["checks"]


async def test_an_absent_member_is_listed_once_although_all_miss_it(mesh, pair):
    north, south = pair
    east = await mesh.member("East", north)
    await has_verdict(south, "East", Verdict.ONLINE)
    await east.stop()
    for node in pair:
        await has_verdict(node, "East", Verdict.STOPPED, absent=True)
    assert [each.label for each in (await asked(north, south)).kinds] == ["East: absent or faulty"]
    view = await north.service.clinics.last_known()
    assert (len(view.own_troubles), view.troubles) == (1, ())


def test_problems_are_sent_at_once_figures_hourly_and_the_same_report_seldom():
    sent = HealthReport(True, ClinicHealth((), free_bytes=5000))
    for health, after_s in (
        (ClinicHealth((ProblemCode(1, 1),)), 0),
        (ClinicHealth((), only_here=3), FIGURES_S),
        (ClinicHealth((), free_bytes=4000), REPEAT_S),
    ):
        report = HealthReport(True, health, age_s=9)
        assert is_due(report, sent, after_s)
        assert not after_s or not is_due(report, sent, after_s - 1)


@pytest.mark.parametrize("is_restricted", [False, True])
async def test_a_lost_study_is_not_only_there(mesh, tmp_path, is_restricted):
    north = await mesh.founder("North", **COPYING)
    await north.take_in(tmp_path / "in", {"1.dcm": instance(1)})
    if is_restricted:
        await north.service.restrictions.restrict("7")

    async def only_there():
        await north.service.copies._parts.watcher.record_all()
        return (await asked(north, north)).only_there

    assert await only_there() == 1
    (entry,) = north.context.archive.study_entries(STUDY)
    next(north.home.archive.glob("blobs/*/*.dcm")).unlink()
    with pytest.raises(MeshError):
        north.context.archive.verify(entry.root, entry.transfer_syntax)
    assert await only_there() == 0
