"""The fuzzer finds errors, endless loops and what is left open, and repeats them by seed."""

import argparse
import sys

import pytest
import trio

from meshpacs.common.errors import MeshError
from tests.campaigns.campaign import CampaignContext, Outcome
from tests.fuzz import fuzzer, member_targets, targets
from tests.fuzz.engine_target import EngineTarget
from tests.fuzz.fuzzer import BLOCK, TARGETS, Report, plan, read_atheris_log, run_block

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs a signal for CPU time")

SEED = 2


def report_of(node, name, count, block=0):
    report = Report()
    run_block(node, name, SEED, block, count, report)
    return report


@pytest.mark.expensive
def test_a_repeated_block_has_the_same_outcomes(node):
    first, second = (report_of(node, "engine", 200, block=1) for _ in range(2))
    assert first.outcomes == second.outcomes


def test_all_targets_share_the_planned_inputs():
    planned = list(plan(100_000, 700))
    assert sum(count for _, _, count in planned) == 100_700
    assert max(count for _, _, count in planned) == BLOCK
    assert {name for name, _, _ in planned} == set(TARGETS)


def test_an_unknown_error_is_a_finding_with_its_input(node, monkeypatch):
    def broken(_payload):
        raise KeyError("planted")

    monkeypatch.setattr(targets, "decode", broken)
    report = report_of(node, "codec", 20)
    assert len(report.findings) > 5
    assert all("KeyError" in found.what for found in report.findings)
    assert any(found.input for found in report.findings)


def test_an_endless_loop_is_a_finding(node, monkeypatch):
    async def endless(*_):
        while True:
            pass

    monkeypatch.setattr(member_targets, "answer", endless)
    monkeypatch.setattr(fuzzer, "CPU_LIMIT_S", 0.2)
    assert "of processor time" in report_of(node, "opening", 1).findings[0].what


def test_waiting_without_end_is_a_finding(node, monkeypatch):
    async def waiting(*_):
        await trio.sleep_forever()

    monkeypatch.setattr(member_targets, "answer", waiting)
    monkeypatch.setattr(fuzzer, "WAIT_LIMIT_S", 0.1)
    assert "no end after" in report_of(node, "opening", 1).findings[0].what


def test_what_is_left_open_is_a_finding(node, monkeypatch):
    monkeypatch.setattr(
        "meshpacs.mesh.protocol.engine.Engine.open_work", lambda _self: {"queries": 1}
    )
    assert "still open" in report_of(node, "engine", 5).findings[-1].what


def test_a_refusal_at_the_end_of_a_block_is_a_finding(node, monkeypatch):
    def refuse(_self):
        raise MeshError("planted")

    monkeypatch.setattr(EngineTarget, "finish", refuse)
    assert "planted" in report_of(node, "engine", 1).findings[-1].what


@pytest.mark.parametrize("stop", [KeyboardInterrupt, SystemExit])
def test_stopping_the_fuzzer_is_no_finding(node, monkeypatch, stop):
    async def stopped(*_):
        raise stop

    monkeypatch.setattr(member_targets, "answer", stopped)
    with pytest.raises(BaseException) as caught:  # noqa: PT011  may be in a nursery's group
        report_of(node, "opening", 1)
    error = caught.value
    assert isinstance(error, stop) or (
        isinstance(error, BaseExceptionGroup) and error.subgroup(stop)
    )


def garbage(folder, **options):
    defaults = {"frames": 0, "files": 0, "only": None, "findings": folder / "findings"}
    context = CampaignContext(folder, SEED, lambda _: None)
    return fuzzer.run_garbage(argparse.Namespace(**{**defaults, **options}), context)


def test_an_unknown_block_is_no_success(tmp_path):
    assert "no block nowhere/0" in garbage(tmp_path, only="nowhere/0").failures[0]


def test_a_finding_is_saved_with_the_options_that_repeat_it(tmp_path, monkeypatch):
    monkeypatch.setattr(fuzzer, "BLOCK", 20)
    assert garbage(tmp_path, only="codec/3").failures == []
    monkeypatch.setattr(targets, "decode", lambda _: 1 / 0)
    wrong = garbage(tmp_path, only="codec/3").failures
    assert f"--seed {SEED} --only codec/3" in wrong[0]
    assert len(list((tmp_path / "findings").iterdir())) == len(wrong)


def test_without_atheris_fuzz_sends_mutated_input(tmp_path, monkeypatch):
    monkeypatch.setattr(fuzzer, "find_spec", lambda _: None)
    monkeypatch.setattr(fuzzer, "BLOCK", 20)
    options = argparse.Namespace(minutes=1 / 60, target=["noise"], findings=tmp_path / "findings")
    outcome = fuzzer.run_fuzz(options, CampaignContext(tmp_path, SEED, lambda _: None))
    assert outcome.failures == []
    assert outcome.counts["inputs, noise"] >= 20


LOG = """#2\tINITED cov: 12 ft: 13 corp: 1/1b exec/s: 0 rss: 40Mb
#4096\tpulse  cov: 20 ft: 33 corp: 5/9b lim: 4 exec/s: 99 rss: 41Mb
stat::number_of_executed_units: 5000
stat::peak_rss_mb:              44
"""


def test_figures_of_atheris_are_counted():
    outcome = Outcome()
    read_atheris_log("codec", 0, LOG, outcome)
    assert outcome.failures == []
    assert outcome.counts["codec: inputs"] == 5000
    assert outcome.counts["codec: edges covered"] == 20
    assert outcome.counts["codec: peak memory, MB"] == 44


def test_a_finding_of_atheris_or_no_input_at_all_is_reported():
    for code, log in ((77, LOG + "Test unit written to /x/codec-crash-1\n"), (0, "")):
        outcome = Outcome()
        read_atheris_log("codec", code, log, outcome)
        assert len(outcome.failures) == 1
        assert not code or "python -m tests.fuzz codec /x/codec-crash-1" in outcome.failures[0]
