"""Health reports become one problem for each cause, and a table that fits a terminal."""

import json
import time
from typing import get_args, get_type_hints
from unittest.mock import AsyncMock, Mock

import pytest

from meshpacs.admin_client.transport import Client
from meshpacs.cli.clinic_health import clinics_table, other_problem_lines
from meshpacs.common.ids import NodeId
from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.codec import LARGEST_INT
from meshpacs.mesh.protocol.messages import ClinicHealth, HealthReport, ProblemCode
from meshpacs.node.core.config import Config
from meshpacs.node.core.view_json import to_json
from meshpacs.operation.health.clinic_findings import Clinic, KnownHealth, clinics_view
from meshpacs.operation.health.clinic_views import ReportState
from meshpacs.operation.health.kind_words import WORDS
from meshpacs.operation.health.notifier import SETTLE_S, Notifier
from meshpacs.operation.health.views import Verdict, VerdictView
from meshpacs.web.page.advice import advice_text
from tests.cli.served_node import create_home, run

NOW_US = 1_800_000_000_000_000


def clinic(number, *codes, state=ReportState.CURRENT, verdict=Verdict.ONLINE, **figures):
    node, name = bytes([number]) * 32, f"Clinic {number}"
    finding = Problem(Health(verdict is not Verdict.ONLINE), f"{name} is {verdict}.")
    known = KnownHealth(node, NOW_US, ClinicHealth(codes, **figures))
    return Clinic(node, name, "0.6.0", state, known, VerdictView(node, name, verdict, 0, finding))


def view_of(*others):
    return clinics_view(clinic(0), (), others, NOW_US)


def test_a_report_has_no_field_that_could_carry_a_text():
    def leaves(kind):
        if hasattr(kind, "__struct_fields__"):
            parts = [get_type_hints(kind)[name] for name in kind.__struct_fields__]
        else:
            parts = get_args(kind)
        return set().union(*map(leaves, parts)) or {kind}

    assert leaves(HealthReport) == {bool, int, NodeId, type(None), ...}


def test_each_kind_has_words_and_its_own_identity_even_one_of_a_newer_release():
    assert WORDS.keys() == {*ProblemKind}
    codes = [ProblemCode(kind, 1) for kind in (*ProblemKind, 900, 901)]
    troubles = view_of(clinic(1, *codes)).troubles
    assert len({each.identity for each in troubles}) == len(codes)
    assert all(advice_text("de", each.mend).startswith("Bei Clinic 1: ") for each in troubles)
    assert all(advice_text("de", each.what) != each.what for each in troubles)


@pytest.mark.parametrize(
    "code", [ProblemCode(ProblemKind.MEMBER, 1, clinic(1).node), ProblemCode(ProblemKind.SPLIT, 1)]
)
def test_what_many_clinics_see_elsewhere_is_one_problem(code):
    many = view_of(clinic(1), *(clinic(number, code) for number in range(2, 20)))
    (one,) = view_of(clinic(1), clinic(7, code)).troubles
    assert [each.identity for each in many.troubles] == [one.identity]
    assert [row.level for row in many.clinics] == [Health.FINE] * 2 + [Health.DEGRADED] * 18
    assert view_of(clinic(1), clinic(2, code, state=ReportState.OFF)).level is Health.FINE
    assert clinics_view(clinic(0, code), (), [clinic(2, code)], NOW_US).troubles == ()


def test_a_problem_that_the_verdict_has_is_not_repeated():
    view = view_of(clinic(1, ProblemCode(ProblemKind.DISK_FULL, 2), verdict=Verdict.DISK_FULL))
    assert (view.level, view.troubles) == (Health.BROKEN, ())


@pytest.mark.parametrize("state", [each for each in ReportState if each is not ReportState.CURRENT])
def test_a_clinic_without_a_report_is_unknown(state):
    view = view_of(replace(clinic(1, state=state), known=None))
    assert not view.complete
    assert "Clinic 1  unknown" in clinics_table(to_json(view)).fitted(100).plain


def test_a_clinic_that_is_off_shows_its_last_report_with_its_age(monkeypatch):
    monkeypatch.setattr(time, "time", lambda: NOW_US / 1e6 + 3 * 3600)
    view = view_of(clinic(1, state=ReportState.OFF))
    assert view.complete
    assert "3 h ago: fine" in clinics_table(to_json(view)).fitted(100).plain


def test_the_largest_numbers_can_be_shown():
    figures = dict.fromkeys(ClinicHealth.__struct_fields__[1:-1], LARGEST_INT)
    view = view_of(clinic(1, ProblemCode(LARGEST_INT, LARGEST_INT), **figures))
    assert "broken" in clinics_table(to_json(view)).fitted(100).plain


def test_twenty_clinics_and_all_remedies_fit_100_columns():
    figures = {"free_bytes": 99 * 10**9, "full_days": 400, "only_here": 10**6}
    others = (
        clinic(n + 1, ProblemCode(n, 1), ProblemCode(n + 19, 1), **figures) for n in range(19)
    )
    view = to_json(view_of(*others))
    lines = clinics_table(view).fitted(160).plain.splitlines()
    lines += (line.text for line in other_problem_lines(view))
    assert max(map(len, lines)) <= 100
    assert "`" not in "".join(lines)


@pytest.mark.parametrize(
    ("other", "code"),
    [
        (clinic(1), 0),
        (clinic(1, state=ReportState.OFF), 0),
        (clinic(1, state=ReportState.SILENT), 1),
        (clinic(1, ProblemCode(1, 1)), 1),
        (clinic(1, ProblemCode(1, 2)), 2),
    ],
)
def test_the_exit_code_is_the_worst_level_and_never_0_for_an_unknown_clinic(
    other, code, tmp_path, monkeypatch
):
    view, home = to_json(view_of(other)), create_home(tmp_path)
    monkeypatch.setattr(Client, "__init__", Mock(return_value=None))
    monkeypatch.setattr(Client, "get", Mock(side_effect=[view, view, KeyboardInterrupt]))
    monkeypatch.setattr("meshpacs.cli.mesh_watch.HEALTH_REFRESH_S", 0)
    command = "--home", str(home.folder), "health", "--all"
    result = run(*command, "--json")
    assert (result.return_value, json.loads(result.stdout)) == (code, view)
    assert "Clinic 1" in run(*command, "--watch").stdout


async def alerts(folder, *steps):
    """The numbers of new and resolved problems after each step, which lists the other clinics."""
    config, views = Config("North", notify_all_clinics=True), AsyncMock()
    health = AsyncMock(return_value=Mock(troubles=()))
    notifier = Notifier(lambda: config, health, folder / "notified.json", views)
    notifier._deliver = deliver = AsyncMock()
    for step, others in enumerate(steps):
        views.return_value = view_of(*others)
        await notifier.look(step * SETTLE_S)
    return [tuple(map(len, call.args[:2])) for call in deliver.call_args_list]


async def test_a_night_of_either_node_neither_begins_nor_ends_an_alert(tmp_path):
    lacking = clinic(1, ProblemCode(ProblemKind.COPIES, 1))
    stored = replace(lacking, state=ReportState.OFF, before_start=True)
    started = clinic(1, unsettled=(ProblemKind.COPIES,))
    steps = stored, stored, lacking, started, started, lacking, clinic(1)
    new_and_over = await alerts(tmp_path, *([each] for each in steps))
    assert new_and_over == [(0, 0), (0, 0), (1, 0), (0, 0), (0, 0), (0, 0), (0, 1)]


ABOUT_FIRST = ProblemCode(ProblemKind.MEMBER, 1, clinic(1).node)
SPLIT = ProblemCode(ProblemKind.SPLIT, 1)


@pytest.mark.parametrize(
    ("code", "night"),
    [
        (ABOUT_FIRST, [clinic(1), clinic(2, ABOUT_FIRST, state=ReportState.OFF)]),
        (ABOUT_FIRST, [clinic(1, state=ReportState.OFF), clinic(2)]),
        (ABOUT_FIRST, [clinic(1, verdict=Verdict.SILENT), clinic(2, ABOUT_FIRST)]),
        (SPLIT, [clinic(1), clinic(2, SPLIT, state=ReportState.OFF)]),
    ],
)
async def test_what_a_third_clinic_sees_lasts_until_it_sees_the_end(tmp_path, code, night):
    day, fine = [clinic(1), clinic(2, code)], [clinic(1), clinic(2)]
    assert await alerts(tmp_path, day, day, night) == [(0, 0), (1, 0), (0, 0)]
    after_restart = await alerts(tmp_path, *[night] * 8, day, day, fine)
    assert after_restart == [*[(0, 0)] * 10, (0, 1)]


@pytest.mark.parametrize("code", [ABOUT_FIRST, SPLIT])
async def test_a_reporter_that_stops_sharing_resolves_nothing(tmp_path, code):
    day = [clinic(1), clinic(2, code)]
    refused = [clinic(1), replace(clinic(2, state=ReportState.REFUSED), known=None)]
    assert await alerts(tmp_path, day, day, refused) == [(0, 0), (1, 0), (0, 0)]
