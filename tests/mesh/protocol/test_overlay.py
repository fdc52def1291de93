"""Control links with members that are called through relays."""

import pytest

from meshpacs.common.ids import SECOND
from meshpacs.common.members import Member, Role
from meshpacs.mesh.protocol.effects import Dial
from meshpacs.mesh.protocol.settings import Settings
from tests.mesh.protocol.engine_harness import ANNA, BERT, ME, NOW, Harness, node

RELAY = node("relay")
QUIET = Settings(pong_us=10**6 * SECOND)


def behind_routers(*clinics):
    """A mesh of a relay, and this node and other clinics that nobody can dial."""
    members = {n: Member(n, "clinic", Role.MEMBER, relays=(RELAY,)) for n in (ME, *clinics)}
    return members | {RELAY: Member(RELAY, "relay", Role.RELAY)}


def dialled(effects):
    return [effect.peer for effect in effects if isinstance(effect, Dial)]


def after_outage(members):
    """An engine whose dials have failed for five minutes, and the time."""
    engine = Harness((), members, QUIET).engine
    now = NOW
    dials = dialled(engine.start(now))
    while dials or now < NOW + 300 * SECOND:
        if dials:
            dials += dialled(engine.unreachable(dials.pop(), now))
        else:
            now = engine.next_deadline()
            dials = dialled(engine.wake(now))
    return engine, now


@pytest.mark.parametrize("outbound", [False, True])
def test_a_greeting_ends_the_pause_before_a_member_is_called_again(outbound):
    engine, now = after_outage(behind_routers(ANNA, BERT))
    assert dialled(engine.greeted(ANNA, b"", now, outbound=outbound)) == [ANNA]


def test_a_call_that_fails_after_a_greeting_is_soon_repeated():
    engine, now = after_outage(behind_routers(ANNA))
    now += 60 * SECOND
    assert ANNA in dialled(engine.wake(now))
    assert engine.greeted(ANNA, b"", now, outbound=False) == []
    engine.only_callable(ANNA, now)
    assert dialled(engine.wake(now + 2 * SECOND)) == [ANNA]


def test_the_greeting_of_a_member_that_can_be_dialled_causes_no_dial():
    engine, now = after_outage({n: Member(n, "clinic", Role.MEMBER) for n in (ME, ANNA)})
    assert engine.greeted(ANNA, b"", now, outbound=False) == []


def test_members_are_called_as_soon_as_their_relay_is_back():
    engine, now = after_outage(behind_routers(ANNA, BERT))
    assert dialled(engine.greeted(RELAY, b"", now, outbound=True)) == [RELAY]
    assert set(dialled(engine.linked(RELAY, now, outbound=True))) == {ANNA, BERT}
    engine.only_callable(ANNA, now)
    assert engine.greeted(RELAY, b"", now, outbound=True) == [], "as for each accepted call"
    assert dialled(engine.wake(now + 2 * SECOND)) == [ANNA]
