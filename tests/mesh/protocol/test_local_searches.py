"""A node whose searches do not finish says so at once, and finds out when they do again."""

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.effects import SearchLocal
from meshpacs.mesh.protocol.local_searches import MAX_OPEN, PROBE
from meshpacs.mesh.protocol.messages import Part
from meshpacs.query.query import Ball, Status
from tests.mesh.protocol.engine_harness import ANNA, CT, ME, NOW, Harness, final, only, sent

LATE = NOW + 6 * SECOND


def hung():
    harness = Harness()
    engine = harness.engine
    first, _ = engine.ask(CT, Ball(1), NOW)
    assert only(SearchLocal, engine.wake(LATE)).query_id == PROBE
    assert engine.searches.hung_since == NOW
    return harness, engine, first


def test_a_member_is_answered_at_once_while_the_archive_hangs():
    harness, engine, _ = hung()
    effects = engine.receive(ANNA, harness.recall(ANNA, 1), LATE, direct=True)
    done, _ = harness.opened(ANNA, only(Part, sent(effects)))
    assert (done.status, done.skew_us) == ("failed", 6 * SECOND)
    search = only(SearchLocal, effects)
    assert search.unanswered
    assert engine.local_found(search.query_id, (), LATE) == []
    assert engine.searches.hung_since is None


def test_its_own_queries_do_not_wait_either_and_searches_do_not_pile_up():
    _, engine, _ = hung()
    calls = [engine.ask(CT, Ball(1), LATE)[1] for _ in range(MAX_OPEN)]
    own = {(m.status, m.since_us) for each in calls for m in final(each).members if m.node == ME}
    assert own == {(Status.HUNG, NOW)}
    assert sum(isinstance(e, SearchLocal) for each in calls for e in each) == MAX_OPEN - 2
    for seconds in (10, 12):
        engine.wake(NOW + seconds * SECOND)
    assert engine.searches.hung_since == NOW


def test_rows_that_come_after_the_verdict_are_not_delivered():
    _, engine, _ = hung()
    engine.linked(ANNA, LATE, outbound=True)
    assert engine.local_found(engine.ask(CT, Ball(1), LATE)[0], (), LATE) == []


def test_one_expensive_search_is_no_hang_but_a_second_is():
    _, engine, first = hung()
    engine.local_found(PROBE, (), LATE)
    assert engine.searches.hung_since is None
    engine.ask(CT, Ball(1), LATE)
    engine.wake(NOW + 10 * SECOND)
    assert engine.wake(LATE + 6 * SECOND) == []
    assert engine.searches.hung_since == LATE
    assert only(SearchLocal, engine.local_found(first, (), NOW + 13 * SECOND)).query_id == PROBE


def test_a_suspended_process_is_not_hung():
    engine = Harness().engine
    engine.ask(CT, Ball(1), NOW)
    engine.wake(NOW + 3600 * SECOND)
    assert engine.searches.hung_since is None
