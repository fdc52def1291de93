"""All views of a node show one verdict, whatever its problem is."""

import re
from unittest.mock import Mock

import pytest
import trio

from meshpacs.archive import disk_monitor
from meshpacs.cli.commands.status import exit_code, problem_lines
from meshpacs.client import Node
from meshpacs.common.problems import Health, Problem
from meshpacs.mesh.transport.duplicate_nodes import Duplicate
from meshpacs.node.core.view_json import to_json
from meshpacs.operation.health import health_reporter
from meshpacs.operation.health.kind_words import kind_name
from meshpacs.operation.health.views import Verdict
from meshpacs.web.users import UserRole
from tests.node.whole_nodes import local_mesh, study
from tests.operation.health.monitored_nodes import cut_power, has_verdict, quick_checks  # noqa: F401
from tests.waiting import until
from tests.web.page.browser import Browser


async def verdict(node, founder, browser):
    """A node's level and problems, and the exit code of `status`, after comparing all views."""
    service = node.service
    everyone = await service.clinics.ask(30)  # first, so that no other view has prepared it
    health, status = await service.health.report(), await service.health.status()
    level, troubles = health.level, [each.identity for each in health.troubles]
    word = level.name.lower()
    for view in (status, health):
        assert (view.level, [each.identity for each in view.troubles]) == (level, troubles)
        assert (word in next(problem_lines(to_json(view))).text) or view.uncopied

    assert everyone.clinics[0].level is level
    assert [each.identity for each in everyone.own_troubles] == troubles
    (row,) = (r for r in (await founder.service.clinics.ask(30)).clinics if r.name == node.name)
    assert (row.level, row.kinds) == (level, everyone.clinics[0].kinds)
    assert bool(row.kinds) == bool(troubles)

    client = Mock(**{"_client.get.return_value": to_json(everyone)})
    own = Node.health(client)[0]
    assert (own.level, len(own.problems)) == (word, len(troubles))

    assert int((await browser.get("/mesh/troubles")).body or 0) == len(troubles)
    page = (await browser.get("/mesh")).body.decode()
    assert re.search(r'class="level"><span class="dot \w+"></span>(\w+)', page)[1] == word
    metrics = (await browser.get("/metrics")).body.decode()
    assert f"\nmeshpacs_health {level.value}.0" in metrics
    assert f'meshpacs_clinic_health{{name="{node.name}"}} {level.value}.0' in metrics
    assert metrics.count("\nmeshpacs_trouble{") == len(troubles)
    return level, " ".join(troubles), exit_code(to_json(status))


@pytest.mark.journey
async def test_all_views_agree_through_several_problems(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North", copies_least=2)
        south = await mesh.member("South", north, copies_least=2)
        east = await mesh.member("East", north)
        await has_verdict(south, "East", Verdict.ONLINE)
        browser = Browser(south.service, tmp_path, UserRole.ADMINISTRATOR)
        await browser.sign_in()

        async def shows(words, code):
            level, troubles, found = await verdict(south, north, browser)
            assert (level, found) == (Health.DEGRADED if words else Health.FINE, code)
            assert words in troubles

        await shows("", 0)
        with monkeypatch.context() as patch:
            patch.setattr(disk_monitor, "LOW_DISK_BYTES", 2**60)
            await shows("more can be stored", 1)
        await shows("", 0)

        schedule = south.service.backup_schedule
        await south.service.change_settings({"backup.folder": str(tmp_path / "no" / "disk")})
        schedule.start()
        await until(lambda: schedule.failure)
        await shows("has failed", 0)
        await south.service.change_settings({"backup.folder": ""})
        await shows("", 0)

        await east.stop()
        for node in (north, south):
            await has_verdict(node, "East", Verdict.STOPPED, absent=True)
        await shows("East cannot be reached", 1)
        for_alerts = await north.service.clinics.ask(30)
        assert (len(for_alerts.own_troubles), for_alerts.troubles) == (1, ())
        await north.service.membership.revoke("East")
        await until(lambda: len(south.context.roster.members()) == 2)
        await shows("", 0)

        await south.service.change_settings({"copies.members": ("North",), "copies.least": 3})
        await south.take_in(tmp_path / "in", {"1": study(1)})

        async def is_owed():
            return (await south.service.copies.overview()).owed

        await until(is_owed)
        await shows("too few copies", 1)


async def test_status_sends_nothing_and_does_not_wait_for_a_hanging_check(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder("North", copies_least=2)
        await mesh.member("South", north, copies_least=2)
        await trio.sleep(60)
        before = north.service.status.counters()
        assert (await north.service.health.status()).level is Health.FINE
        await trio.testing.wait_all_tasks_blocked()
        assert north.service.status.counters() == before
        north.context.checks.add(trio.sleep_forever, limit_s=float("inf"))
        with trio.fail_after(health_reporter.STATUS_S + 0.5):
            status = await north.service.health.status()
        assert status.troubles == (health_reporter.unfinished_checks(),)


@pytest.mark.expensive
async def test_a_home_that_runs_twice_comes_first_and_is_no_lost_connection(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North")
        others = [await mesh.member(name, north) for name in ("South", "East")]
        for other in others:
            await has_verdict(north, other.name, Verdict.ONLINE)
        for other in others:
            await cut_power(other)
        for other in others:
            await has_verdict(north, other.name, Verdict.SILENT, absent=True)
        broken = Problem(Health.BROKEN, "It is broken.")
        north.context.checks.add(lambda: [broken])
        north.context.connections.duplicates.found[north.context.node] = Duplicate(1, ())
        status = await north.service.health.status()
        assert status.troubles[0].what.startswith("This home runs twice")
        assert (status.level, status.troubles[1:]) == (Health.BROKEN, (broken,))
        codes = north.service.health.latest.health.problems
        assert [kind_name(code.kind) for code in codes] == ["other", "runs_twice"]
