"""The rules for erased studies find planted bugs."""

from typing import Any

import pytest

from meshpacs.mesh.signed_notes import erasure_steps
from meshpacs.mesh.signed_notes.study_notes import StudyNotes
from meshpacs_sim.verification import erasure_hosts
from meshpacs_sim.verification.copy_histories import run_copy_history
from meshpacs_sim.verification.copy_rules import BrokenRule
from tests.sim.verification.planted_bugs import edited

BUGS: dict[str, tuple[Any, str, str, str, str, str, int]] = {
    "a node answers before it has asked for notes": (
        erasure_steps,
        "notes_needed_since",
        "return max(",
        "return min(-math.inf, ",
        "NoErasedStudyIsServed",
        "roll_back",
        5,
    ),
    "the first erasure of a study counts, not the last": (
        StudyNotes,
        "erased",
        "max(was.version, note.number)",
        "min(was.version or note.number, note.number)",
        "NoErasedStudyIsServed",
        "crash",
        1,
    ),
    "hidden copies are deleted at once": (
        erasure_steps,
        "hidden_step",
        "now_s >= delete_s(table, erasures, now_s)",
        "True",
        "ErasuresCanBeStopped",
        "crash",
        0,
    ),
    "a jump of the clock deletes copies": (
        erasure_steps,
        "is_clock_right",
        "abs(offset_us) <= within_s * SECOND",
        "True",
        "ErasuresCanBeStopped",
        "clock",
        0,
    ),
    "an erasure cannot be stopped": (
        StudyNotes,
        "state",
        "if self.ends(erasure) or not self._is_entitled(erasure):",
        "if False:",
        "ErasuresCanBeStopped",
        "crash",
        1,
    ),
    "a deletion is not reported": (
        erasure_steps,
        "due_receipts",
        "elif last is not None or erasure.digest in with_own_part:",
        "elif False:",
        "ReceiptsAreTrue",
        "crash",
        0,
    ),
}
"""By name: class or module, function, old and new source, the rule that the bug breaks, a fault
beside erasures, and the seed of the history."""


@pytest.mark.parametrize("bug", BUGS)
def test_each_planted_bug_breaks_its_rule(bug, monkeypatch):
    owner, name, old, new, rule, fault, seed = BUGS[bug]
    changed = edited(getattr(owner, name), old, new)
    monkeypatch.setattr(erasure_hosts if owner is erasure_steps else owner, name, changed)
    with pytest.raises(BrokenRule) as caught:
        run_copy_history(seed, only=["erase", fault])
    assert caught.value.rule == rule, str(caught.value)
