"""What follows from notes about studies, in whatever order they came."""

from hashlib import sha256
from itertools import permutations

import pytest

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import Digest, MeshId, NodeId
from meshpacs.mesh.membership.keys import FounderKey
from meshpacs.mesh.protocol.codec import pack
from meshpacs.mesh.signed_notes.study_notes import (
    KEEPS_HIDDEN,
    MAX_NOTE_BYTES,
    STOPPABLE_S,
    Act,
    Erasure,
    ErasureState,
    SignedNote,
    StudyNote,
    StudyNotes,
    erasure_scope,
    notes_key,
    read_note,
    seal,
    stop_scopes,
    stored_note,
    study_digest,
    unseal,
    write_note,
)

MESH = MeshId(bytes(32))
KEY = notes_key(b"secret", MESH)
STUDY = study_digest(KEY, "1.2.3")
NORTH, SOUTH = NodeId(b"N" * 32), NodeId(b"S" * 32)
FOUNDER = FounderKey.create(bytes(32))
NOW = 1_800_000_000


def test_only_who_knows_the_study_can_read_what_a_note_says_of_it() -> None:
    sealed = seal(KEY, "1.2.3", b"values")
    assert sealed == seal(KEY, "1.2.3", b"values")
    assert unseal(KEY, "1.2.3", sealed) == b"values"
    assert unseal(KEY, "1.2.4", sealed) is None
    assert unseal(KEY, "1.2.3", b"") is None


def member_signature(by: bytes, context: bytes, body: bytes) -> bytes:
    return sha256(by + context + body).digest() * 2


def ever_signed(by: NodeId, context: bytes, body: bytes, signature: bytes) -> bool | None:
    return None if by not in {NORTH, SOUTH} else signature == member_signature(by, context, body)


def note(by: bytes, act: str, about: Digest = STUDY, at_s: int = NOW, **more) -> SignedNote:
    """A note of a member."""
    return write_note(
        StudyNote(by, act, about, at_s, **more), lambda *signed: member_signature(by, *signed)
    )


def founder_note(act: str, about: Digest, at_s: int = NOW, **more) -> SignedNote:
    return write_note(
        StudyNote(FOUNDER.public, act, about, at_s, **more),
        lambda context, body: FOUNDER.sign(context, MESH, body),
        by_founder=True,
    )


def read(packed: bytes) -> SignedNote | None:
    return read_note(packed, MESH, [FOUNDER.public], ever_signed)


def state_of(erasure: SignedNote, *others: SignedNote, over: bool = False) -> ErasureState:
    """The state of an erasure, which must not depend on the order of the notes."""
    states = set()
    for order in permutations([erasure, *others]):
        notes = StudyNotes()
        for each in order:
            notes.add(each, over=over and each is erasure)
        states.add(notes.state(erasure))
    (state,) = states
    return state


ERASE = note(NORTH, Act.ERASE, number=3, reason="wrong-patient")


def test_a_restriction_hides_copies_though_it_waits_or_the_study_is_held_but_not_the_signers():
    restriction = note(NORTH, Act.RESTRICT, number=2**63 - 1)
    hold, end = note(SOUTH, Act.HOLD, at_s=NOW - 9), founder_note(Act.END, restriction.digest)
    assert state_of(restriction, hold) is ErasureState.APPLIES
    for node, over, others, hides in (
        (SOUTH, False, (hold,), True),
        (SOUTH, True, (), True),
        (NORTH, False, (), False),
        (SOUTH, False, (end,), False),
    ):
        notes = StudyNotes(lambda spared, node=node: spared.by == node)
        for each in (restriction, *others):
            notes.add(each, over=over and each is restriction)
        assert notes.hides(restriction) is hides
        assert bool(notes.erased(STUDY, NORTH)) is hides


def test_a_note_can_be_read_by_everybody_who_knows_its_signer():
    assert read(ERASE.packed) == ERASE
    stop = founder_note(Act.END, ERASE.digest)
    assert read(stop.packed) == stop
    assert stored_note(stop.packed, by_founder=True) == stop
    assert read(note(b"X" * 32, Act.ERASE).packed) is None


def test_a_note_has_no_uid_and_outsiders_cannot_test_for_one():
    assert b"1.2.3" not in ERASE.packed
    assert study_digest(notes_key(b"other", MESH), "1.2.3") != STUDY


@pytest.mark.parametrize(
    "wrong",
    [
        write_note(StudyNote(NORTH, Act.ERASE, STUDY, NOW), lambda *_: bytes(64)).packed,
        note(NORTH, Act.ERASE, reason="Meier, Anna").packed,
        note(NORTH, Act.ERASE, reason="a" * 2000).packed,
        note(b"short", Act.ERASE).packed,
        note(NORTH, Act.HOLD, at_s=2**32).packed,
        write_note(StudyNote(FOUNDER.public, Act.END, STUDY, NOW), lambda *_: bytes(64)).packed,
        pack(ERASE.note),
    ],
)
def test_an_invalid_note_is_a_fault_of_the_peer(wrong):
    with pytest.raises(PeerFault):
        read(wrong)


def test_an_erasure_applies_to_the_manifests_that_it_names():
    notes = StudyNotes()
    for each in (ERASE, note(NORTH, Act.ERASE, number=5, at_s=NOW + 9), note(SOUTH, Act.ERASE)):
        notes.add(each)
    assert notes.erased(STUDY, NORTH) == Erasure(version=5, at_s=NOW + 9)
    assert notes.erased(study_digest(KEY, "1.2.4"), NORTH) is None
    assert notes.get(ERASE.digest) == ERASE
    assert len(notes.all(Act.ERASE)) == len(notes) == 3


def test_its_signer_and_founders_can_stop_an_erasure_and_nobody_else():
    assert state_of(ERASE) is ErasureState.APPLIES
    assert state_of(ERASE, note(NORTH, Act.END, ERASE.digest)) is ErasureState.STOPPED
    assert state_of(ERASE, founder_note(Act.END, ERASE.digest)) is ErasureState.STOPPED
    assert state_of(ERASE, note(SOUTH, Act.END, ERASE.digest)) is ErasureState.APPLIES


def test_a_hold_makes_erasures_void_also_after_its_end():
    hold = note(SOUTH, Act.HOLD, at_s=NOW - 99)
    assert state_of(ERASE, hold) is ErasureState.HELD
    assert state_of(ERASE, hold, note(SOUTH, Act.END, hold.digest, NOW + 1)) is ErasureState.HELD
    assert state_of(ERASE, note(SOUTH, Act.HOLD, at_s=NOW + 99)) is ErasureState.HELD


def test_a_hold_that_had_ended_or_came_too_late_does_not_matter():
    hold = note(SOUTH, Act.HOLD, at_s=NOW - 99)
    ended = note(SOUTH, Act.END, hold.digest, NOW - 1)
    assert state_of(ERASE, hold, ended) is ErasureState.APPLIES
    late = note(SOUTH, Act.HOLD, at_s=NOW + STOPPABLE_S)
    assert state_of(ERASE, late) is ErasureState.APPLIES


def test_present_holds_are_those_that_nobody_has_ended():
    notes, hold = StudyNotes(), note(SOUTH, Act.HOLD)
    notes.add(hold)
    assert notes.holds(STUDY) == (hold,)
    notes.add(founder_note(Act.END, hold.digest))
    assert notes.holds(STUDY) == ()


def test_an_erasure_beyond_the_limit_waits_for_a_founder():
    assert state_of(ERASE, over=True) is ErasureState.WAITING
    forged = note(SOUTH, Act.APPROVE, ERASE.digest)
    assert state_of(ERASE, forged, over=True) is ErasureState.WAITING
    approval = founder_note(Act.APPROVE, ERASE.digest)
    assert state_of(ERASE, approval, over=True) is ErasureState.APPLIES


def test_an_erasure_hides_while_it_waits():
    notes = StudyNotes()
    notes.add(ERASE, over=True)
    assert notes.erasures(STUDY) == (ERASE,)


@pytest.mark.parametrize("count", [0, 140, 141, 500])
def test_a_founder_stops_all_erasures_of_a_member_except_the_spared_whatever_their_times(count):
    spared = [note(NORTH, Act.ERASE, number=n) for n in range(count)]
    stolen = [note(NORTH, Act.ERASE, at_s=at_s) for at_s in range(1, 2**32, 2**24)]
    others = note(SOUTH, Act.ERASE), note(NORTH, Act.RESTRICT), note(NORTH, Act.HOLD)
    notes = StudyNotes()
    for scope in stop_scopes(each.digest for each in spared):
        stop = founder_note(Act.STOP_ALL, Digest(NORTH), sealed=scope)
        assert len(stop.packed) <= MAX_NOTE_BYTES
        notes.add(stop)
        assert not any(map(notes.ends, (*spared, *others)))
    assert all(map(notes.ends, stolen))


def test_only_a_founder_stops_a_member_and_allows_its_later_erasures():
    (scope,) = stop_scopes(())
    notes = StudyNotes()
    notes.add(note(SOUTH, Act.STOP_ALL, Digest(NORTH), sealed=scope))
    assert (notes.hides(ERASE), notes.stops(NORTH)) == (True, ())
    notes.add(stop := founder_note(Act.STOP_ALL, Digest(NORTH), sealed=scope))
    notes.add(note(NORTH, Act.END, stop.digest))
    later = note(NORTH, Act.ERASE, at_s=NOW + STOPPABLE_S)
    assert (notes.hides(later), notes.stops(NORTH)) == (False, (stop,))
    notes.add(founder_note(Act.END, stop.digest))
    assert (notes.hides(ERASE), notes.hides(later), notes.stops(NORTH)) == (False, True, ())


@pytest.mark.parametrize(
    ("sealed", "number", "state"),
    [
        (b"", 0, ErasureState.HELD),
        (b"", KEEPS_HIDDEN, ErasureState.APPLIES),
        (NORTH, 0, ErasureState.APPLIES),
    ],
)
def test_a_hold_makes_an_erasure_void_only_if_both_are_of_release_0_2(sealed, number, state):
    notes, erasure = StudyNotes(), note(NORTH, Act.ERASE, number=9, sealed=sealed)
    notes.add(erasure)
    notes.add(note(SOUTH, Act.HOLD, number=number))
    assert notes.state(erasure) is state


@pytest.mark.parametrize("has_left", [False, True])
def test_only_a_founder_erases_for_another_clinic_and_only_if_that_has_left(has_left):
    for by_founder in (False, True):
        notes = StudyNotes(has_left=lambda _node: has_left)
        erasure = note(SOUTH, Act.WITHDRAW, sealed=erasure_scope(NORTH))
        notes.add(stored_note(erasure.packed, by_founder=by_founder))
        assert notes.erased(STUDY, NORTH) == (
            Erasure(whole=True) if by_founder and has_left else None
        )
