"""Copies keep their rules under random faults, and the rules find planted bugs."""

from typing import Any

import pytest

from meshpacs.mesh.replication import lease_rows, placement
from meshpacs.mesh.replication.accepted_offers import AcceptedOffers
from meshpacs.mesh.replication.lease_table import LeaseTable
from meshpacs_sim import __main__ as command
from meshpacs_sim.verification.copy_histories import FAULTS, run_copy_history
from meshpacs_sim.verification.copy_rules import BrokenRule
from tests.costs import sampled
from tests.sim.verification.planted_bugs import edited

pytestmark = pytest.mark.expensive


@pytest.mark.parametrize("seed", sampled(range(12), every=4))
def test_copies_keep_their_rules_under_random_faults(seed):
    run_copy_history(seed)


@pytest.mark.parametrize("fault", FAULTS)
def test_copies_keep_their_rules_under_each_fault(fault):
    assert run_copy_history(0, only=[fault]).faults.keys() == {fault}


def test_a_seed_determines_the_history():
    assert run_copy_history(3) == run_copy_history(3)


def test_the_command_runs_histories(capsys):
    assert command.main(["copies", "--seeds", "2", "--verbose"]) == 0
    assert "all held" in capsys.readouterr().out


BUGS: dict[str, tuple[Any, str, str, str, str, tuple[str, ...], int]] = {
    "a copy is removed before its lease has ended": (
        LeaseTable,
        "stop_renewing",
        "SET leaving = 1",
        "SET leaving = 1, until_s = 0",
        "LeasesAreKept",
        ("full",),
        0,
    ),
    "a copy is leased before it is complete": (
        AcceptedOffers,
        "copy_failed",
        "wait_s = ",
        "self.copy_made(failed, failed.study, now_s)\n    wait_s = ",
        "OnlyCopiesHaveLeases",
        ("delete", "partition"),
        0,
    ),
    "the coordinator agrees to every removal": (
        LeaseTable,
        "release",
        "if len(self._leased_others(number, holder, now_s)) >= self.least:",
        "if True:",
        "EnoughOthersStay",
        ("full", "partition"),
        0,
    ),
    "the coordinator wants one copy too few": (
        LeaseTable,
        "release",
        ">= self.least",
        ">= self.least - 1",
        "EnoughOthersStay",
        ("full", "partition"),
        0,
    ),
    "copies of an older state allow removals": (
        LeaseTable,
        "_leased_others",
        "copies.root = studies.root AND ",
        "",
        "EnoughOthersStay",
        ("full", "roll_back"),
        7,
    ),
    "copies without proof allow removals": (
        LeaseTable,
        "_leased_others",
        " AND NOT leaving AND NOT failed",
        " AND NOT leaving",
        "EnoughOthersStay",
        ("full", "liar"),
        8,
    ),
    "nobody notices a lost copy": (
        LeaseTable,
        "differences",
        "if own[group] != digests[group]",
        "if False",
        "EveryStudyHasCopies",
        ("full", "roll_back"),
        1,
    ),
    "copies at members that are gone count": (
        LeaseTable,
        "_count_copies",
        "for copy in deliverable:",
        "for copy in (copy for copy in copies.values() if not copy.failed):",
        "EveryStudyHasCopies",
        ("full", "destroy"),
        5,
    ),
    "nobody decides if the origin is gone": (
        placement,
        "coordinator_of",
        "if origin not in gone or not present:",
        "if True:",
        "EveryStudyHasCopies",
        ("full", "destroy"),
        5,
    ),
    "an older state is reported as held": (
        AcceptedOffers,
        "answer_offers",
        "copy == (study.root, 0)",
        "copy is not None",
        "OnlyCopiesHaveLeases",
        ("full",),
        0,
    ),
    "holders do not learn of each other": (
        LeaseTable,
        "set_holders",
        "if holders:",
        "if False:",
        "TrafficEnds",
        ("full",),
        0,
    ),
    "lost studies are offered forever": (
        LeaseTable,
        "forget_lost",
        "+holder != ? AND leaving",
        "+holder != ? AND leaving = 2",
        "TrafficEnds",
        ("lose_disk",),
        6,
    ),
}
"""By name: class or module, function, old and new source, the rule that the bug breaks, and the
faults and the seed of the history."""


@pytest.mark.release
@pytest.mark.parametrize("bug", BUGS)
def test_each_planted_bug_breaks_its_rule(bug, monkeypatch):
    owner, name, old, new, rule, faults, seed = BUGS[bug]
    changed = edited(getattr(owner, name), old, new)
    monkeypatch.setattr(lease_rows if owner is placement else owner, name, changed)
    with pytest.raises(BrokenRule) as caught:
        run_copy_history(seed, only=faults)
    assert caught.value.rule == rule, str(caught.value)
