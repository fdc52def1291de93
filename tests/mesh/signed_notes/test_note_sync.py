"""Notes about studies are stored, limited, and made equal at all members."""

import sqlite3
from contextlib import suppress
from itertools import permutations

import pytest

from meshpacs.common import limits
from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import HOUR_S, NodeId
from meshpacs.mesh.protocol.codec import decode, encode
from meshpacs.mesh.protocol.messages import (
    CompareNotes,
    ExchangeNotes,
    MissingNotes,
    Noted,
    NoteNames,
    Unsupported,
)
from meshpacs.mesh.signed_notes import batches, note_table
from meshpacs.mesh.signed_notes import note_sync as note_book
from meshpacs.mesh.signed_notes.note_sync import answer, compare_notes
from meshpacs.mesh.signed_notes.note_table import NoteTable
from meshpacs.mesh.signed_notes.study_notes import (
    ERASURES_AN_HOUR,
    MAX_NOTE_BYTES,
    Act,
    ErasureState,
)
from meshpacs.operation.backup.catalog import add_note_columns
from tests.mesh.signed_notes.test_study_notes import (
    ERASE,
    KEY,
    NORTH,
    NOW,
    SOUTH,
    founder_note,
    note,
    read,
    study_digest,
)
from tests.upgrades.old_homes import NOTES_OF_0_3_0


def new_book() -> NoteTable:
    return NoteTable(sqlite3.connect(":memory:"))


def notes_about(count: int, by: NodeId = NORTH, act: str = Act.HOLD, at_s: int = NOW):
    return [note(by, act, study_digest(KEY, f"1.2.{each}"), at_s) for each in range(count)]


def compare(one: NoteTable, other: NoteTable) -> tuple[int, int]:
    """Let one node ask the other; return the new notes here, and the requests."""
    conversation, known = compare_notes(one, read, NOW), len(one.notes)
    request, requests = next(conversation), 1
    while True:
        reply, _ = answer(other, read, decode(encode(request)), NOW)
        try:
            request = conversation.send(decode(encode(reply)))
        except StopIteration:
            return len(one.notes) - known, requests
        requests += 1


def test_notes_survive_a_restart():
    con = sqlite3.connect(":memory:")
    table = NoteTable(con)
    stop = founder_note(Act.END, ERASE.digest)
    assert table.add([ERASE, stop], NOW) == (ERASE, stop)
    assert table.add([ERASE], NOW + 1) == ()
    table.set_compared(SOUTH, NOW)
    table.name_studies({ERASE.note.about: "1.2.3"})
    again = NoteTable(con)
    assert again.notes.state(ERASE) is ErasureState.STOPPED
    assert again.learnt_s(ERASE) == NOW
    assert (again.compared_s(SOUTH), again.compared_s(NORTH)) == (NOW, 0)
    assert again.study_uids([ERASE.note.about, bytes(32)]) == {ERASE.note.about: "1.2.3"}


@pytest.mark.parametrize("count", [0, 1, 500])
def test_two_members_have_the_same_notes_after_a_comparison(count, monkeypatch):
    monkeypatch.setattr(note_book, "MAX_NOTES_PER_MESSAGE", 200)
    one, other = new_book(), new_book()
    common = notes_about(50, SOUTH)
    one.add(common + notes_about(count), NOW)
    other.add([*common, ERASE], NOW)
    assert compare(one, other)[0] == 1
    assert len(one.notes) == len(other.notes) == 51 + count
    assert note_book.digests(one) == note_book.digests(other)
    assert compare(one, other) == (0, 1)


def test_more_than_twenty_erasures_an_hour_wait_for_a_founder():
    table = new_book()
    erasures = notes_about(ERASURES_AN_HOUR + 1, act=Act.ERASE)
    table.add(erasures, NOW)
    states = [table.notes.state(each) for each in erasures]
    assert states.count(ErasureState.WAITING) == 1
    table.add([founder_note(Act.APPROVE, erasures[-1].digest)], NOW)
    assert table.notes.state(erasures[-1]) is ErasureState.APPLIES


def test_erasures_of_several_hours_apply_also_if_they_are_heard_late():
    table = new_book()
    for hour in range(3):
        table.add(notes_about(ERASURES_AN_HOUR, act=Act.ERASE, at_s=NOW - hour * HOUR_S), NOW)
    states = {table.notes.state(each) for each in table.notes.all(Act.ERASE)}
    assert states == {ErasureState.APPLIES}


def test_a_thief_cannot_date_erasures_back():
    table = new_book()
    table.set_compared(NORTH, NOW - 60)
    old = notes_about(ERASURES_AN_HOUR, act=Act.ERASE, at_s=NOW - 5 * HOUR_S)
    older = notes_about(ERASURES_AN_HOUR, act=Act.ERASE, at_s=NOW - 9 * HOUR_S)
    table.add(old, NOW)
    table.add(older, NOW)
    assert {table.notes.state(each) for each in older} == {ErasureState.WAITING}


def batch_of(numbers, about=KEY, by=NORTH, origin=NORTH, at_s=NOW):
    scope = batches.batch_scope(origin, (study_digest(KEY, f"1.2.{each}") for each in numbers))
    return note(by, Act.BATCH, about, at_s, number=9, sealed=scope)


def state_in(table, number):
    (erasure,) = table.notes.about(study_digest(KEY, f"1.2.{number}"), Act.ERASE, Act.WITHDRAW)
    return table.notes.state(erasure)


def test_each_study_of_a_batch_counts_for_the_hourly_limit():
    table = new_book()
    table.add([batch_of(range(100, 115))], NOW)
    table.add([batch_of(range(200, 206)), *notes_about(6, act=Act.ERASE)], NOW)
    waiting = [n for n in (100, 200, 4, 5) if state_in(table, n) is ErasureState.WAITING]
    assert waiting == [200, 5]
    assert (table.allowance(NORTH, NOW), table.allowance(NORTH, NOW + HOUR_S)) == (0, 20)


@pytest.mark.parametrize("order", [*permutations(range(4))])
def test_batches_have_one_effect_in_any_order(order):
    late, approved = batch_of([1], batches.ASKS_APPROVAL), batch_of(range(100, 240))
    assert len(approved.packed) + len("expired") <= MAX_NOTE_BYTES
    notes = [batch_of(range(10, 30)), late, approved]
    notes.append(founder_note(Act.BATCH_APPROVE, approved.digest))
    table = new_book()
    for each in order:
        table.add([notes[each]], NOW)
    assert [state_in(table, n) for n in (10, 1, 239)] == ["applies", "waiting", "applies"]
    assert [each.digest for each in table.disk.unfinished()] == [late.digest]
    assert table.notes.erased(study_digest(KEY, "1.2.239"), NORTH).version == 9
    assert table.notes.erased(study_digest(KEY, "1.2.240"), NORTH) is None


def test_only_founders_approve_a_batch_and_only_its_origin_signs_one():
    table, waiting = new_book(), batch_of([1], batches.ASKS_APPROVAL)
    table.add([waiting, note(NORTH, Act.BATCH_APPROVE, waiting.digest)], NOW)
    table.add([batch_of([2], by=SOUTH)], NOW)
    assert [state_in(table, 1), state_in(table, 2)] == ["waiting", "stopped"]


def test_a_batch_that_an_older_release_has_stored_applies_after_the_update():
    con, batch = sqlite3.connect(":memory:"), batch_of(range(3))
    con.executescript(NOTES_OF_0_3_0)
    for each in (batch, batch_of(range(100, 130))):
        row = each.digest, each.packed, NOW
        con.execute("INSERT INTO notes VALUES (NULL, ?1, ?2, 0, ?3, ?3, 0)", row)
    add_note_columns(con)
    for table in (NoteTable(con), NoteTable(con)):
        assert [state_in(table, 2), state_in(table, 100)] == ["applies", "waiting"]
        assert (len(table.notes), table.notes.get(batch.digest)) == (2, None)


@pytest.mark.parametrize("asks", ["empty", "full"])
def test_more_notes_than_one_answer_can_name_are_compared_in_several(monkeypatch, asks):
    monkeypatch.setattr(note_book, "MAX_NOTE_NAMES", 20)
    monkeypatch.setattr(note_book, "GROUP_NOTES", 1)
    empty, full = new_book(), new_book()
    full.add(notes_about(300, act=Act.RECORDED), NOW)
    reply, _ = answer(full, read, CompareNotes((b"",) * 64), NOW)
    assert sum(len(names) for _, names in reply.groups) < 40 * note_table.NAME_BYTES
    compare(*((empty, full) if asks == "empty" else (full, empty)))
    assert len(empty.disk.recorded(NORTH)) == 300


def test_the_limit_of_notes_grows_with_the_years():
    start_s = note_table.GROWS_SINCE_S
    limit = [note_table.most_notes(start_s + n * note_table.YEAR_S) for n in (-1, 0, 30)]
    assert limit == [20_000, 20_000, 620_000]


def test_no_member_can_fill_the_disk(monkeypatch):
    monkeypatch.setattr(note_table, "most_notes", lambda _: 3)
    table = new_book()
    assert len(table.add(notes_about(5), NOW)) == 3
    assert len(table.add(notes_about(2, SOUTH), NOW)) == 2


def test_notes_beyond_the_limit_are_not_sent_again_and_again(monkeypatch):
    monkeypatch.setattr(note_table, "most_notes", lambda _: 3)
    one, other = new_book(), new_book()
    notes = notes_about(5)
    one.add(notes[:3], NOW)
    other.add(notes[2:], NOW)
    assert compare(one, other)[0] == 0
    assert compare(one, other) == compare(other, one) == (0, 1)
    assert len(one.notes) == len(other.notes) == 3
    third = new_book()
    assert compare(third, one) == (3, 5)
    assert compare(third, one) == (0, 3)  # names of notes that nobody has any more cost little


def test_who_sends_an_erasure_gets_its_receipt_in_the_same_conversation():
    one, other = new_book(), new_book()
    one.add([ERASE], NOW)
    conversation = compare_notes(one, read, NOW)
    request = next(conversation)
    receipt = note(SOUTH, Act.HIDDEN, ERASE.digest)
    with suppress(StopIteration):
        while True:
            reply, added = answer(other, read, request, NOW)
            other.add([receipt] if added else [], NOW)
            request = conversation.send(reply)
    assert one.notes.receipt(ERASE, SOUTH) == receipt


@pytest.mark.parametrize(
    "request_",
    [
        CompareNotes(()),
        CompareNotes((b"", b"", b"")),
        ExchangeNotes((), (bytes(16),) * (limits.MAX_NOTES_PER_MESSAGE + 1)),
        Noted(),
    ],
)
def test_an_invalid_request_is_a_fault_of_the_peer(request_):
    with pytest.raises(PeerFault):
        answer(new_book(), read, request_, NOW)


@pytest.mark.parametrize(
    "replies",
    [
        [Unsupported(27)],
        [NoteNames(((1, bytes(16)),))],
        [NoteNames(((0, bytes(15)),))],
        [NoteNames(((0, bytes(16)),)), Noted()],
        [NoteNames(((0, bytes(16)),)), MissingNotes((b"",))],
    ],
)
def test_an_invalid_answer_is_a_fault_of_the_peer(replies):
    conversation = compare_notes(new_book(), read, NOW)
    next(conversation)
    *first, last = replies
    for reply in first:
        conversation.send(reply)
    with pytest.raises(PeerFault):
        conversation.send(last)
