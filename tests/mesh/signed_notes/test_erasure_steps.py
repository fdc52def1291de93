"""What a node does about erased studies follows from its notes and its archive."""

import math

import pytest

from meshpacs.common.ids import Digest
from meshpacs.mesh.signed_notes.erasure_steps import (
    NOTES_VALID_S,
    HiddenStep,
    due_receipts,
    hidden_step,
    is_clock_right,
    notes_needed_since,
)
from meshpacs.mesh.signed_notes.study_notes import STOPPABLE_S, Act
from tests.mesh.signed_notes.test_note_sync import new_book
from tests.mesh.signed_notes.test_study_notes import (
    ERASE,
    NORTH,
    NOW,
    SOUTH,
    STUDY,
    founder_note,
    note,
)

LATER = NOW + STOPPABLE_S


def test_hidden_instances_are_deleted_after_a_week_by_who_knows_all_notes():
    table = new_book()
    table.add([ERASE], NOW + 5)
    assert hidden_step(table, STUDY, LATER, is_current=True) is HiddenStep.KEEP
    assert hidden_step(table, STUDY, LATER + 5, is_current=False) is HiddenStep.KEEP
    assert hidden_step(table, STUDY, LATER + 5, is_current=True) is HiddenStep.DELETE
    table.add([founder_note(Act.APPROVE, ERASE.digest)], NOW + 60)
    assert hidden_step(table, STUDY, LATER + 5, is_current=True) is HiddenStep.KEEP


def test_a_note_that_came_under_a_wrong_clock_counts_from_its_correction():
    table = new_book()
    table.add([ERASE], NOW + 100 * STOPPABLE_S)
    table.correct_times(NOW + 5)
    assert hidden_step(table, STUDY, LATER, is_current=True) is HiddenStep.KEEP
    assert hidden_step(table, STUDY, LATER + 5, is_current=True) is HiddenStep.DELETE


def test_what_too_many_restrictions_have_hidden_waits_for_a_founder():
    table = new_book()
    notes = [note(NORTH, Act.RESTRICT, Digest(bytes([n] * 32)), NOW) for n in range(21)]
    table.add(notes, NOW)
    steps = [hidden_step(table, each.note.about, LATER, is_current=True) for each in notes]
    assert sorted(steps) == [HiddenStep.DELETE] * 20 + [HiddenStep.KEEP]
    (waiting,) = [each for each, step in zip(notes, steps, strict=True) if step is HiddenStep.KEEP]
    table.add([founder_note(Act.APPROVE, waiting.digest)], NOW)
    assert hidden_step(table, waiting.note.about, LATER, is_current=True) is HiddenStep.DELETE


def test_hidden_instances_are_restored_if_the_erasure_was_stopped():
    table = new_book()
    assert hidden_step(table, STUDY, NOW, is_current=False) is HiddenStep.KEEP  # notes were lost
    assert hidden_step(table, STUDY, NOW, is_current=True) is HiddenStep.RESTORE
    table.add([ERASE, founder_note(Act.END, ERASE.digest)], NOW)
    assert hidden_step(table, STUDY, NOW, is_current=False) is HiddenStep.RESTORE


@pytest.mark.parametrize(
    ("signed", "postponed", "hidden", "due"),
    [
        (None, [], {}, None),  # it never had a copy
        (None, [STUDY], {}, (Act.POSTPONED, 0)),
        (Act.POSTPONED, [STUDY], {}, None),
        (Act.POSTPONED, [], {STUDY: 3}, (Act.HIDDEN, 3)),
        (None, [], {STUDY: 3}, (Act.HIDDEN, 3)),  # it had crashed before it could sign
        (Act.HIDDEN, [], {STUDY: 2}, None),
        (Act.HIDDEN, [], {}, (Act.DELETED, 7)),
        (Act.DELETED, [], {}, None),
        (Act.DELETED, [], {STUDY: 3}, (Act.HIDDEN, 3)),  # an old backup was restored
    ],
)
def test_a_receipt_is_due_whenever_the_last_one_is_not_true_any_more(
    signed, postponed, hidden, due
):
    table = new_book()
    table.add([ERASE, note(NORTH, Act.HIDDEN, ERASE.digest, NOW, number=9)], NOW)
    if signed is not None:
        table.add([note(SOUTH, Act.POSTPONED, ERASE.digest, NOW - 1)], NOW)
        table.add([note(SOUTH, signed, ERASE.digest, NOW, number=7)], NOW)
    found = due_receipts(table.notes, SOUTH, postponed, hidden)
    assert [(each.act, each.number) for each in found] == ([] if due is None else [due])
    table.add([founder_note(Act.END, ERASE.digest)], NOW)
    assert due_receipts(table.notes, SOUTH, postponed, hidden) == []


def test_a_receipt_says_whether_its_signer_still_shows_own_instances():
    table = new_book()
    table.add([ERASE], NOW)
    (due,) = due_receipts(table.notes, SOUTH, (), {}, (), [ERASE.digest])
    assert (due.act, due.number, due.reason) == (Act.DELETED, 0, "own-part")
    table.add([note(SOUTH, due.act, ERASE.digest, NOW, reason=due.reason)], NOW)
    assert due_receipts(table.notes, SOUTH, (), {}, (), [ERASE.digest]) == []
    assert [each.reason for each in due_receipts(table.notes, SOUTH, (), {})] == [""]


def test_a_receipt_still_reports_additions_after_their_deletion():
    table = new_book()
    table.add([ERASE, note(SOUTH, Act.HIDDEN, ERASE.digest, NOW, reason="additions")], NOW)
    (due,) = due_receipts(table.notes, SOUTH, (), {})
    assert (due.act, due.reason) == (Act.DELETED, "additions")


def test_notes_are_needed_since_a_node_was_last_cut_off():
    assert notes_needed_since(NOW, []) == NOW - NOTES_VALID_S
    assert notes_needed_since(NOW, [NOW - 60, NOW - 9]) == NOW - 60
    assert notes_needed_since(NOW, [-math.inf]) == NOW - NOTES_VALID_S


def test_a_clock_is_wrong_if_most_neighbours_have_another_time():
    assert is_clock_right([], 300)
    assert is_clock_right([0, 299_000_000, 9_000_000_000], 300)
    assert is_clock_right([0, 9_000_000_000], 300)
    assert not is_clock_right([0, -301_000_000, -9_000_000_000], 300)
