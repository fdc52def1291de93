"""The exchange gives a name only to the member for which it was made, if that has the patient."""

import hashlib
from pathlib import Path

import pytest

from meshpacs.common.errors import PeerFault
from meshpacs.dataset.attributes import Level
from meshpacs.mesh.protocol.messages import DeclareEmergency, NameBox, SoughtPatient
from meshpacs.node.hiding import name_exchange as exchange
from meshpacs.node.hiding.name_exchange import PERIOD_S, lock, offer, pair_of, seek, unlock
from meshpacs.query.name_tokens import stored_tokens
from meshpacs.query.naming import birth_day
from meshpacs.query.query import NamedPatient, Query

MESH, NORTH, SOUTH, WEST, SECRET = (bytes([number]) * 32 for number in range(1, 6))
TO_SOUTH = pair_of(MESH, asker=NORTH, non_partner=SOUTH)
TO_WEST = pair_of(MESH, asker=NORTH, non_partner=WEST)
EVA = NamedPatient("Muster^Eva Maria", "19700102")
INA = NamedPatient("Beispiel^Ina", "19550505")
HAS_EVA = stored_tokens("Muster^Eva", birth_day(EVA.birth_date))


def run(at_asker, at_non_partner, tokens, boxed=EVA):
    seeking = seek(SECRET, at_asker, EVA, 0)
    offered = offer(at_non_partner, seeking.sought, tokens)
    box = lock(at_asker, seeking, offered.points, boxed)
    return unlock(at_non_partner, offered, box)


def test_a_member_with_the_patient_gets_her_name():
    assert run(TO_SOUTH, TO_SOUTH, HAS_EVA) == EVA


@pytest.mark.parametrize("name", ["Muster^Ida", "Klee^Eva", "Unknown^Unknown"])
def test_a_member_with_other_patients_of_her_birth_date_does_not(name):
    assert run(TO_SOUTH, TO_SOUTH, stored_tokens(name, birth_day(EVA.birth_date))) is None


def test_an_exchange_that_is_returned_to_its_asker_opens_nothing():
    assert run(TO_WEST, pair_of(MESH, asker=WEST, non_partner=NORTH), HAS_EVA) is None


def test_an_exchange_that_is_passed_to_a_third_member_opens_nothing():
    assert run(TO_WEST, pair_of(MESH, asker=WEST, non_partner=SOUTH), HAS_EVA) is None


@pytest.mark.parametrize("boxed", [INA, EVA._replace(birth_date="19700103")])
def test_a_box_with_another_patient_opens_nothing(boxed):
    assert run(TO_SOUTH, TO_SOUTH, HAS_EVA, boxed) is None


def test_a_message_is_equal_only_for_one_patient_non_partner_and_period():
    def points(pair=TO_SOUTH, patient=EVA, now_s=0):
        return set(exchange.sought_points(seek(SECRET, pair, patient, now_s).sought))

    assert points() == points(now_s=PERIOD_S - 1)
    for other in (points(TO_WEST), points(patient=INA), points(now_s=PERIOD_S)):
        assert points().isdisjoint(other)


def test_sizes_hide_the_length_of_a_name_and_the_number_of_patients():
    def sizes(patient, tokens):
        seeking = seek(SECRET, TO_SOUTH, patient, 0)
        offered = offer(TO_SOUTH, seeking.sought, tokens)
        box = lock(TO_SOUTH, seeking, offered.points, patient)
        return len(seeking.sought.points), len(offered.points), len(box.keys), len(box.box)

    assert sizes(EVA, HAS_EVA) == sizes(INA, set()) == (256, 512, 512, 296)


def test_the_longest_name_fits():
    words = " ".join(letter * 30 for letter in "жзиклмнопр")
    patient = NamedPatient("=".join(words.replace("ж", first) for first in "абв"), "19700102")
    tokens = stored_tokens(patient.name, birth_day(patient.birth_date))
    seeking = seek(SECRET, TO_SOUTH, patient, 0)
    offered = offer(TO_SOUTH, seeking.sought, tokens)
    assert unlock(TO_SOUTH, offered, lock(TO_SOUTH, seeking, offered.points, patient)) == patient


@pytest.mark.parametrize(
    "sought",
    [
        SoughtPatient(1024, b"\x09" * 256),
        SoughtPatient(1, b""),
        SoughtPatient(1, b"\x09" * 32),
        SoughtPatient(1, b"\x09" * 32 * 152),
        SoughtPatient(1, bytes(256)),
    ],
    ids=["group", "none", "not padded", "too many", "small order"],
)
def test_invalid_points_of_the_asker_are_a_fault(sought):
    with pytest.raises(PeerFault):
        offer(TO_SOUTH, sought, HAS_EVA)


@pytest.mark.parametrize("points", [bytes(512), b"\x09" * 32, b"\x09" * 32 * 1040], ids=len)
def test_invalid_points_of_the_non_partner_are_a_fault(points):
    with pytest.raises(PeerFault):
        lock(TO_SOUTH, seek(SECRET, TO_SOUTH, EVA, 0), points, EVA)


@pytest.mark.parametrize(
    "box", [NameBox(bytes(1024), bytes(296)), NameBox(bytes(512), bytes(9999))]
)
def test_a_box_of_the_wrong_size_is_a_fault(box):
    offered = offer(TO_SOUTH, seek(SECRET, TO_SOUTH, EVA, 0).sought, HAS_EVA)
    with pytest.raises(PeerFault):
        unlock(TO_SOUTH, offered, box)


def test_a_group_has_each_of_its_birth_days():
    days = exchange.days_of(exchange.group_of(EVA))
    assert birth_day(EVA.birth_date) in days
    assert len(days) in (71, 72)


def test_the_protocol_has_the_test_vectors(monkeypatch):
    monkeypatch.setattr(exchange.secrets, "token_bytes", lambda size: b"\x06" * size)
    seeking = seek(SECRET, TO_SOUTH, EVA, 0)
    (token,) = HAS_EVA
    offered = offer(TO_SOUTH, seeking.sought, HAS_EVA)
    position = 32 * offered.tokens.index(token)
    box = lock(TO_SOUTH, seeking, offered.points, EVA)
    vectors = {
        "a": seeking.scalar,
        "P(s)": exchange._point(TO_SOUTH, token),
        "SHA-256 of the points of step 1": hashlib.sha256(seeking.sought.points).digest(),
        "Q for s": offered.points[position:][:32],
        "the masked key for Q": box.keys[position:][:32],
    }
    text = (Path(__file__).parents[3] / "docs/protocol-search.md").read_text("utf-8")
    rows = [f"| {name} | `{value.hex()}` |" for name, value in vectors.items()]
    assert f"`{token.decode()}`" in text
    assert "\n".join(rows) in text


def request_about(patient):
    return Query(Level.STUDY, (), named=(patient,))


def run_emergency(tokens, sought=EVA, boxed=EVA):
    """The reason that the non-partner reads, if any."""
    seeking = exchange.seek_emergency(SECRET, TO_SOUTH, request_about(sought), 0)
    offered = offer(TO_SOUTH, seeking.sought, tokens)
    declaration = DeclareEmergency(request_about(boxed), "overdose", "dora")
    box = exchange.lock_emergency(TO_SOUTH, seeking, offered.points, declaration)
    assert (b"overdose" in box.declaration, len(box.declaration)) == (False, 296)
    opened = exchange.unlock_emergency(TO_SOUTH, offered, box)
    return opened and opened.reason


def test_an_emergency_is_read_only_with_the_token_of_its_own_patient():
    assert run_emergency(HAS_EVA) == "overdose"
    assert run_emergency(HAS_EVA, sought=INA, boxed=INA) is None
    assert run_emergency(HAS_EVA, boxed=INA) is None
