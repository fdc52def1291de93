"""Metrics: read with a token that can do nothing else."""

import json
import re
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from meshpacs.common.phrases import phrase
from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.operation.health.clinic_views import ReportState
from meshpacs.web.app import web_app
from meshpacs.web.metrics import _clinics, collect
from meshpacs.web.tokens import TokenRole
from tests.node.fake_node_service import FakeNodeService
from tests.operation.health.sample_clinics import REPORTED_S, with_south
from tests.web.asgi_client import ask
from tests.web.known_callers import callers_with_token


async def test_prometheus_reads_the_metrics_with_a_token_for_nothing_else(tmp_path):
    callers, token = callers_with_token(tmp_path, TokenRole.METRICS)
    app = web_app(FakeNodeService(), callers)
    sent = {"authorization": f"Bearer {token}"}
    reply = await ask(app, "GET", "/metrics", headers=sent)
    families = {
        family.name: family for family in text_string_to_metric_families(reply.body.decode())
    }
    assert families["meshpacs_studies"].samples[0].value > 0
    assert [each.value for each in families["meshpacs_popular_study_demand"].samples] == [2.96, 0.5]
    wanted = families["meshpacs_popular_study_wanted_copies"].samples[0]
    assert (wanted.labels, wanted.value) == ({"rank": "1", "reason": "demand"}, 3)
    assert families["meshpacs_cache_limit_bytes"].samples[0].value == float("inf")
    assert all(re.fullmatch("meshpacs_[a-z_]+", name) for name in families)
    assert (await ask(app, "GET", "/dicomweb/studies", headers=sent)).status == 401
    assert (await ask(app, "GET", "/metrics", headers={"authorization": "Bearer x"})).status == 401


async def test_the_dashboard_and_the_rules_use_only_metrics_that_exist(tmp_path):
    callers, token = callers_with_token(tmp_path, TokenRole.METRICS)
    sent = {"authorization": f"Bearer {token}"}
    reply = await ask(web_app(FakeNodeService(), callers), "GET", "/metrics", headers=sent)
    served = set(re.findall(r"^# TYPE (\w+)", reply.body.decode(), re.MULTILINE))
    folder = Path(__file__).parents[2] / "scripts" / "prometheus"
    dashboard = (folder / "meshpacs.dashboard.json").read_text("utf-8")
    assert all(panel["targets"] for panel in json.loads(dashboard)["panels"])
    used = set(re.findall(r"meshpacs_\w+", dashboard + (folder / "meshpacs.rules.yml").read_text()))
    assert "meshpacs_searches_total" in used
    assert used <= served


async def test_an_alert_stays_while_the_numbers_in_its_text_change():
    node, names = FakeNodeService(), set()
    status, peers = await node.health.status(), await node.status.peers()
    copies = await node.copies.overview()
    for hours in (5, 6):
        what = phrase("{name} has been absent for {n} hours.", name=peers[0].name, n=hours)
        found = collect(
            replace(status, troubles=(Problem(Health.DEGRADED, what),)), peers, copies, ()
        )
        text = "".join(line for metric in found for line in metric.lines)
        metrics = {m.name: m for m in text_string_to_metric_families(text)}
        (sample,) = metrics["meshpacs_trouble"].samples
        assert sample.labels["what"] == what
        names.add(sample.labels["trouble"])
    assert names == {f"{peers[0].name} has been absent for … hours"}


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (ReportState.CURRENT, [1, 1, 1, REPORTED_S, 0]),
        (ReportState.OFF, [3, 1, 1, REPORTED_S, 0]),
        (ReportState.REFUSED, [3, None, None, None, None]),
    ],
)
def test_a_clinic_without_a_current_report_is_unknown_and_keeps_its_last_one(state, expected):
    metrics = _clinics(with_south(ProblemKind.BACKUP_FAILED, state=state))
    families = text_string_to_metric_families("".join("".join(each.lines) for each in metrics))
    south = {s.name: s.value for f in families for s in f.samples if s.labels["name"] == "South"}
    names = "health", "last_health", "trouble", "reported_seconds", "backup_seconds"
    assert [south.get(f"meshpacs_clinic_{name}") for name in names] == expected


@pytest.mark.parametrize("role", TokenRole)
async def test_only_a_token_for_metrics_sees_other_clinics_health(tmp_path, role):
    callers, token = callers_with_token(tmp_path, role)
    sent = {"authorization": f"Bearer {token}"}
    reply = await ask(web_app(FakeNodeService(), callers), "GET", "/metrics", headers=sent)
    assert (reply.status, b"meshpacs_clinic_" in reply.body) == (200, role is TokenRole.METRICS)
