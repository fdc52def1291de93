"""A covered answer lacks no study, and a gap names all that is missing."""

from collections import Counter

import pytest

from meshpacs.common.structs import replace
from meshpacs.mesh.replication import coverage
from meshpacs.mesh.replication.shared_studies import Check, SharedStudies
from meshpacs.query.query import Status
from meshpacs_sim.verification import coverage_histories
from meshpacs_sim.verification.copy_rules import BrokenRule
from meshpacs_sim.verification.coverage_histories import run_coverage_history

pytestmark = pytest.mark.expensive


def run(seeds):
    return sum(map(run_coverage_history, range(seeds)), Counter())


def test_the_rules_hold_and_all_kinds_of_answers_occur():
    assert run(15).keys() == {"complete", "covered", "gap"}


@pytest.mark.release
@pytest.mark.parametrize("believed", [{"holds": True}, {"owns": True}])
def test_a_rule_breaks_if_members_confirm_what_they_have_lost(monkeypatch, believed):
    monkeypatch.setattr(coverage_histories, "FAULTS", ("delete",))
    check = SharedStudies.check
    monkeypatch.setattr(
        SharedStudies, "check", lambda *a: Check(replace(check(*a).confirmation, **believed))
    )
    with pytest.raises(BrokenRule):
        run(100)


@pytest.mark.release
def test_a_rule_breaks_if_a_holder_counts_without_having_searched(monkeypatch):
    monkeypatch.setattr(coverage, "has_searched", lambda e: e.status is not Status.UNREACHABLE)
    with pytest.raises(BrokenRule):
        run(100)


@pytest.mark.release
def test_a_rule_breaks_if_a_stop_is_believed_for_ever(monkeypatch):
    monkeypatch.setattr(coverage, "is_stop_believed", lambda stated, *_: stated.stopped)
    with pytest.raises(BrokenRule):
        run(100)


@pytest.mark.release
def test_a_rule_breaks_if_copies_for_a_former_member_are_no_gap(monkeypatch):
    monkeypatch.setattr(coverage_histories, "FAULTS", ("crash", "destroy"))
    judged = coverage.Coverage
    monkeypatch.setattr(coverage, "Coverage", lambda **k: judged(**k | {"keeps_for_former": False}))
    with pytest.raises(BrokenRule):
        run(100)
