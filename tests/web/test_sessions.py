"""Sessions end after idle minutes, and wrong passwords are delayed."""

import time

from meshpacs.common.limits import MAX_KEPT_VALUES, MAX_SESSIONS
from meshpacs.web.sessions import DELAY_S, FREE_ATTEMPTS, IDLE_S, SEALED_S, Sessions, SignInDelays


class Clock:
    now = 1000.0

    def __call__(self):
        return self.now


def test_a_session_ends_after_idle_minutes_and_each_request_prolongs_it():
    clock = Clock()
    sessions = Sessions(clock)
    used, idle = sessions.begin("anna", "x"), sessions.begin("ben", "x")
    clock.now += IDLE_S - 1
    assert sessions.find(used).user == "anna"
    clock.now += 2
    assert sessions.find(idle) is None
    assert sessions.find(used).user == "anna"
    sessions.end(used)
    assert sessions.find(used) is None


def test_with_too_many_sessions_the_one_idle_for_longest_ends():
    sessions = Sessions(Clock())
    secrets = [sessions.begin(str(number), "x") for number in range(MAX_SESSIONS)]
    assert sessions.find(secrets[0])
    sessions.begin("one more", "x")
    assert sessions.find(secrets[0])
    assert sessions.find(secrets[1]) is None


def test_a_session_remembers_a_limited_number_of_values():
    sessions = Sessions(Clock())
    session = sessions.find(sessions.begin("anna", "x"))
    names = [session.keep(number) for number in range(MAX_KEPT_VALUES)]
    assert session.kept(names[0]) == 0
    last = session.keep("last")
    assert [session.kept(name) for name in (names[0], names[1], last)] == [0, None, "last"]


def test_delays_after_wrong_passwords_grow_for_each_name():
    clock = Clock()
    delays = SignInDelays(clock)
    waits = []
    for _ in range(FREE_ATTEMPTS + 12):
        delays.failed("Anna ")
        waits.append(delays.remaining_s("anna"))
    assert waits[: FREE_ATTEMPTS + 3] == [0.0] * (FREE_ATTEMPTS - 1) + [2.0, 4.0, 8.0, 16.0]
    assert waits[-1] == DELAY_S.longest
    assert delays.remaining_s("ben") == 0
    clock.now += 10
    assert delays.remaining_s("anna") == DELAY_S.longest - 10
    delays.succeeded("ANNA")
    assert delays.remaining_s("anna") == 0


def test_a_sign_in_replaces_the_browsers_session_and_only_the_same_user_gets_its_values():
    clock = Clock()
    sessions = Sessions(clock)
    first = sessions.begin("anna", "x")
    name = sessions.find(first).keep("a search")
    clock.now += IDLE_S
    assert sessions.find(first, 2 * IDLE_S) is None
    second = sessions.begin("anna", "x", before=first)
    assert sessions.find(second).kept(name) == "a search"
    assert sessions.find(sessions.begin("ben", "x", before=second)).kept(name) is None
    assert sessions.find(first) is sessions.find(second) is None


def test_a_sealed_value_is_read_after_a_restart_but_only_by_its_user_and_for_a_week(monkeypatch):
    def session(user, secrets):
        sessions = Sessions()
        return sessions.find(sessions.begin(user, secrets))

    sealed = session("anna", "x").seal(b"Muster")
    assert session("anna", "x").unseal(sealed) == b"Muster"
    assert session("ben", "y").unseal(sealed) is None
    assert [session("anna", "x").unseal(text) for text in ("", "ä", sealed[:-9])] == [None] * 3
    later = time.time() + SEALED_S + 2
    monkeypatch.setattr(time, "time", lambda: later)
    assert session("anna", "x").unseal(sealed) is None
