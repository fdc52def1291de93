"""Queries of others: which are answered and forwarded, and how answers are recalled."""

import pytest

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import SECOND, QueryId
from meshpacs.common.limits import MAX_FORWARDED_QUERIES, MAX_PARTS_PER_ANSWER, REPLAY_WINDOW
from meshpacs.common.members import Member, Role
from meshpacs.mesh.protocol import received_queries
from meshpacs.mesh.protocol.admission_control import (
    BURST,
    SLOWEST_US,
    TOLERANCE,
    RateLimiter,
    query_interval_us,
)
from meshpacs.mesh.protocol.answers import SIZES, AnswerReader
from meshpacs.mesh.protocol.codec import Malformed, decode, encode
from meshpacs.mesh.protocol.deduplication import ReplayFilter, SeenQueries
from meshpacs.mesh.protocol.effects import KeepBoot, SearchLocal, Send, SendDirect
from meshpacs.mesh.protocol.messages import (
    Ask,
    Closed,
    CompressedChunk,
    Got,
    Hello,
    Message,
    Part,
    Ping,
    Pong,
    Sorry,
    StopDelivering,
)
from tests.mesh.protocol.engine_harness import (
    ANNA,
    BERT,
    CARL,
    DORA,
    EVERYBODY,
    LARGE_ROW,
    ME,
    NOW,
    OUTSIDER,
    ROW,
    Harness,
    id_of,
    only,
    sent,
)

NOW_S = 1_800_000_000


def test_a_query_of_an_unknown_node_is_closed_without_an_answer() -> None:
    harness = Harness((ANNA, BERT))
    assert harness.engine.receive(ANNA, harness.ask(OUTSIDER, 1), NOW) == [
        Send(ANNA, Got(1)),
        Send(ANNA, Closed(1, (ME,))),
    ]


def test_a_forged_ask_is_the_peers_fault_and_is_not_remembered() -> None:
    harness = Harness((ANNA, BERT))
    true = harness.ask(DORA, 1)
    forged = Ask(1, 0, 1, 10_000, true.body, harness.ask(CARL, 1).signature)
    with pytest.raises(PeerFault, match="signature"):
        harness.engine.receive(ANNA, forged, NOW)
    assert only(SearchLocal, harness.engine.receive(ANNA, true, NOW))


def test_a_query_of_another_mesh_is_the_peers_fault() -> None:
    harness = Harness((ANNA,))
    with pytest.raises(PeerFault, match="mesh"):
        harness.engine.receive(ANNA, harness.ask(DORA, 1, mesh=bytes(32)), NOW)


def test_a_malformed_query_is_the_peers_fault() -> None:
    harness = Harness((ANNA,))
    with pytest.raises(Malformed):
        harness.engine.receive(ANNA, Ask(1, 0, 1, 1000, b"\xc1", bytes(64)), NOW)


def test_a_replayed_counter_is_closed_without_an_answer() -> None:
    harness = Harness((ANNA, BERT))
    harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    other = harness.ask(DORA, 2, budget_ms=9_999)
    assert sent(harness.engine.receive(ANNA, other, NOW)) == [Got(2), Closed(2, (ME,))]


def test_a_counter_may_jump_by_any_amount() -> None:
    # Shifting the window by as much would use up all memory.
    harness = Harness((ANNA,))
    harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    for token, counter in ((2, 2**62), (3, 2**62 - 1)):
        new = harness.engine.receive(ANNA, harness.ask(DORA, token, counter=counter), NOW)
        assert only(SearchLocal, new)
    old = harness.engine.receive(ANNA, harness.ask(DORA, 4, counter=2**62, budget_ms=9_999), NOW)
    assert sent(old) == [Got(4), Closed(4, (ME,))]


def test_an_older_boot_number_is_a_replay_even_after_a_restart() -> None:
    harness = Harness((ANNA,), boots={DORA: 7})
    old = harness.engine.receive(ANNA, harness.ask(DORA, 1, boot=6), NOW)
    assert sent(old) == [Got(1), Closed(1, (ME,))]
    assert only(SearchLocal, harness.engine.receive(ANNA, harness.ask(DORA, 2, boot=7), NOW))
    newer = harness.engine.receive(ANNA, harness.ask(DORA, 3, boot=8), NOW)
    assert only(KeepBoot, newer) == KeepBoot(DORA, 8)


def test_used_counters_are_remembered_within_a_window() -> None:
    replay = ReplayFilter({})
    replay.add(ANNA, 1, 5_000)
    assert replay.fresh(ANNA, 1, 4_999, NOW_S)
    assert not replay.fresh(ANNA, 1, 5_000, NOW_S)
    replay.add(ANNA, 1, 4_990)
    assert not replay.fresh(ANNA, 1, 4_990, NOW_S)
    replay.add(ANNA, 1, 5_003)
    assert [c for c in range(4_985, 5_010) if not replay.fresh(ANNA, 1, c, NOW_S)] == [
        4_990,
        5_000,
        5_003,
    ]
    assert not replay.fresh(ANNA, 1, 5_003 - REPLAY_WINDOW, NOW_S)
    assert replay.fresh(ANNA, 1, 5_004 - REPLAY_WINDOW, NOW_S)


def test_the_oldest_query_is_forgotten_first_and_a_repeat_does_not_renew_it() -> None:
    seen = SeenQueries(limit=2)
    first, second, third = (QueryId(bytes([n]) * 16) for n in range(3))
    seen.add(first, 1)
    seen.add(second, 1)
    seen.add(first, 2)
    seen.add(third, 1)
    assert (seen.largest_ttl(first), seen.largest_ttl(second), seen.largest_ttl(third)) == (
        None,
        1,
        1,
    )


@pytest.mark.parametrize("ahead_s", [-26 * 3600 - 1, 26 * 3600 + 1])
def test_a_query_from_a_wrong_clock_is_answered_with_the_difference(ahead_s: int) -> None:
    harness = Harness((ANNA, BERT))
    epoch_s = 100_000
    harness.engine.clock(epoch_s * SECOND)
    ask = harness.ask(DORA, 1, sent_at_us=NOW + (epoch_s - ahead_s) * SECOND)
    effects = harness.engine.receive(ANNA, ask, NOW)
    assert [type(m) for m in sent(effects)] == [Got, Part, Closed]
    done, _ = harness.opened(DORA, only(Part, sent(effects)))
    assert (done.status, done.skew_us) == ("skewed", ahead_s * SECOND)
    # The query is not remembered, because the same bytes are valid once the clock is right.
    harness.engine.clock((epoch_s - ahead_s) * SECOND)
    assert only(SearchLocal, harness.engine.receive(ANNA, ask, NOW))


def test_answers_have_the_wall_clock_time() -> None:
    harness = Harness((ANNA,))
    harness.engine.clock(3_600 * SECOND)
    ask = harness.ask(DORA, 1, sent_at_us=NOW + 3_600 * SECOND)
    harness.engine.receive(ANNA, ask, NOW)
    effects = harness.engine.local_found(id_of(ask), (), NOW + 5)
    assert harness.opened(DORA, only(Part, sent(effects)))[0].as_of_us == NOW + 3_600 * SECOND + 5


def test_a_query_that_the_role_does_not_allow_is_refused_but_forwarded() -> None:
    members = {**EVERYBODY, DORA: Member(DORA, "d", Role.RELAY)}
    harness = Harness((ANNA, BERT), members)
    effects = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    assert not [e for e in effects if isinstance(e, SearchLocal)]
    assert harness.opened(DORA, only(Part, sent(effects, ANNA)))[0].status == "refused"
    token = only(Ask, sent(effects, BERT)).token
    assert harness.engine.receive(BERT, Closed(token), NOW) == [Send(ANNA, Closed(1))]


def test_a_query_over_the_rate_limit_is_answered_as_busy() -> None:
    harness = Harness((ANNA, BERT))
    answers: list[list[Message]] = []
    for counter in range(1, BURST * TOLERANCE + 2):
        ask = harness.ask(DORA, counter, counter=counter)
        answers.append(sent(harness.engine.receive(ANNA, ask, NOW)))
        harness.engine.local_found(id_of(ask), (), NOW)
    assert all(Part not in map(type, messages) for messages in answers[:-1])
    assert [type(m) for m in answers[-1]] == [Got, Part, Closed]
    done, _ = harness.opened(DORA, only(Part, answers[-1]))
    assert done.status == "busy"
    other = harness.engine.receive(ANNA, harness.ask(CARL, 999), NOW)
    assert only(SearchLocal, other)


def test_the_rate_limit_includes_recalls_of_new_queries() -> None:
    harness = Harness((ANNA,))
    statuses: list[str] = []
    for counter in range(1, BURST * TOLERANCE + 6):
        recall = harness.recall(DORA, counter, counter=counter)
        effects = harness.engine.receive(DORA, recall, NOW)
        effects += harness.engine.local_found(id_of(recall), (), NOW)
        statuses.append(harness.opened(DORA, only(Part, sent(effects)))[0].status)
    assert statuses == ["answered"] * BURST * TOLERANCE + ["busy"] * 5
    ask = harness.ask(DORA, 999, counter=999)
    asked = harness.engine.receive(ANNA, ask, NOW)
    assert harness.opened(DORA, only(Part, sent(asked)))[0].status == "busy"


def test_a_node_with_too_many_open_queries_is_busy() -> None:
    harness = Harness((ANNA,))
    now = NOW
    for counter in range(1, MAX_FORWARDED_QUERIES + 1):
        now += 1_000
        harness.engine.receive(ANNA, harness.ask(DORA, counter, counter=counter), now)
    over = harness.ask(DORA, 9_999, counter=9_999)
    effects = harness.engine.receive(ANNA, over, now)
    assert harness.opened(DORA, only(Part, sent(effects)))[0].status == "busy"


def test_the_rate_limit_allows_a_burst_and_then_one_query_in_each_interval() -> None:
    interval = query_interval_us(5, 4)
    assert interval == 16 * 200
    assert query_interval_us(10_000, 8) == SLOWEST_US
    assert query_interval_us(1, 0) == 200
    few = query_interval_us(100, 12)
    assert query_interval_us(100, 99) == few, "the others have fewer neighbours"
    limiter = RateLimiter()
    for _ in range(BURST):
        assert limiter.wait_us(ANNA, NOW, interval) == 0
        limiter.count(ANNA, NOW, interval)
    assert limiter.wait_us(ANNA, NOW, interval) == interval
    assert limiter.wait_us(ANNA, NOW + interval, interval) == 0
    assert limiter.wait_us(BERT, NOW, interval) == 0


def test_a_failed_search_is_answered() -> None:
    harness = Harness((ANNA,))
    ask = harness.ask(DORA, 1)
    harness.engine.receive(ANNA, ask, NOW)
    effects = harness.engine.local_failed(id_of(ask), NOW)
    assert harness.opened(DORA, only(Part, sent(effects)))[0].status == "failed"
    assert harness.engine.local_failed(id_of(ask), NOW) == []


def test_a_truncated_search_is_answered_as_such() -> None:
    harness = Harness((ANNA,))
    ask = harness.ask(DORA, 1)
    harness.engine.receive(ANNA, ask, NOW)
    effects = harness.engine.local_found(id_of(ask), (ROW,), NOW, truncated=True)
    assert harness.opened(DORA, only(Part, sent(effects)))[0].status == "truncated"


def test_answers_with_and_without_a_match_have_the_same_size() -> None:
    sizes = []
    for rows in ((), (ROW,)):
        harness = Harness((ANNA,))
        ask = harness.ask(DORA, 1)
        harness.engine.receive(ANNA, ask, NOW)
        parts = sent(harness.engine.local_found(id_of(ask), rows, NOW))
        sizes.append(len(only(Part, parts).sealed))
    assert sizes[0] == sizes[1] == SIZES[0] + 48


def test_rows_that_do_not_fit_are_left_out_of_a_truncated_answer() -> None:
    harness = Harness((ANNA,))
    ask = harness.ask(DORA, 1)
    harness.engine.receive(ANNA, ask, NOW)
    effects = harness.engine.local_found(id_of(ask), (LARGE_ROW,) * 6_000, NOW)
    parts = [m for m in sent(effects) if isinstance(m, Part)]
    assert MAX_PARTS_PER_ANSWER // 2 <= len(parts) <= MAX_PARTS_PER_ANSWER
    public, private = harness.reply_keys(DORA)
    reader = AnswerReader(id_of(ask), (public, private), harness.crypto(DORA))
    (verified,) = [v for v in (reader.add_part(1, p.sealed) for p in parts) if v is not None]
    assert (verified.status, len(verified.rows)) == ("truncated", 3_000)


# ---------------------------------------------------------------- recall


def test_a_recall_gets_the_kept_answer_and_no_second_search() -> None:
    harness = Harness((ANNA,))
    ask = harness.ask(DORA, 1)
    harness.engine.receive(ANNA, ask, NOW)
    given = only(Part, sent(harness.engine.local_found(id_of(ask), (ROW,), NOW)))
    effects = harness.engine.receive(DORA, harness.recall(DORA, 3), NOW)
    assert effects == [
        SendDirect(DORA, Got(3)),
        SendDirect(DORA, Part(3, given.sealed)),
        SendDirect(DORA, Closed(3)),
    ]


def test_a_recall_during_the_search_waits_for_it() -> None:
    harness = Harness((ANNA, DORA))
    ask = harness.ask(DORA, 1)
    harness.engine.receive(ANNA, ask, NOW)
    assert harness.engine.receive(DORA, harness.recall(DORA, 3), NOW) == [Send(DORA, Got(3))]
    effects = harness.engine.local_found(id_of(ask), (), NOW)
    assert [(m.token, type(m)) for m in sent(effects, DORA) if isinstance(m, Part | Closed)] == [
        (3, Part),
        (3, Closed),
    ]


def test_only_the_last_recall_during_a_search_is_answered() -> None:
    harness = Harness((ANNA, DORA))
    ask = harness.ask(DORA, 1)
    harness.engine.receive(ANNA, ask, NOW)
    harness.engine.receive(DORA, harness.recall(DORA, 3), NOW)
    again = harness.engine.receive(DORA, harness.recall(DORA, 4), NOW, direct=True)
    assert again == [SendDirect(DORA, Got(4)), Send(DORA, Closed(3))]
    effects = harness.engine.local_found(id_of(ask), (), NOW)
    assert [(m.token, type(m)) for m in sent(effects, DORA) if isinstance(m, Part | Closed)] == [
        (4, Part),
        (4, Closed),
    ]
    assert len([m for m in sent(effects, ANNA) if isinstance(m, Part)]) == 1


def test_a_false_remaining_time_does_not_cost_the_origin_the_answer() -> None:
    harness = Harness((ANNA, DORA))
    ask = harness.ask(DORA, 1, remaining_ms=1)
    harness.engine.receive(ANNA, ask, NOW)
    assert Closed(1, (DORA, ME)) in sent(harness.engine.wake(NOW + SECOND), ANNA)
    harness.engine.local_found(id_of(ask), (ROW,), NOW + 2 * SECOND)
    effects = harness.engine.receive(DORA, harness.recall(DORA, 3), NOW + 3 * SECOND)
    assert [type(m) for m in sent(effects)] == [Got, Part, Closed]


def test_a_query_ends_after_its_signed_budget() -> None:
    for budget_ms, seconds in ((2_000, 2), (2**60, 30)):
        harness = Harness((ANNA, BERT))
        ask = harness.ask(DORA, 1, remaining_ms=2**62, budget_ms=budget_ms)
        effects = harness.engine.receive(ANNA, ask, NOW)
        assert only(Ask, sent(effects, BERT)).remaining_ms < seconds * 1000
        harness.engine.wake(NOW + seconds * SECOND)
        assert not any(harness.engine.open_work().values())
    harness = Harness((CARL,))
    recall = harness.recall(CARL, 9, remaining_ms=2**62, budget_ms=2_000)
    harness.engine.receive(CARL, recall, NOW)
    harness.engine.local_found(id_of(recall), (), NOW)
    harness.engine.wake(NOW + 2 * SECOND)
    assert harness.engine.open_work()["kept answers"] == 0


def test_false_hops_are_limited_before_forwarding() -> None:
    harness = Harness((ANNA, BERT))
    effects = harness.engine.receive(ANNA, harness.ask(DORA, 1, hops=2**63 - 1), NOW)
    copy = only(Ask, sent(effects, BERT))
    assert decode(encode(copy)) == copy


def test_a_recall_over_a_direct_link_is_answered_over_it() -> None:
    # Its control link may have failed in one direction, or be known to this node only.
    harness = Harness((ANNA, DORA))
    recall = harness.recall(DORA, 3)
    effects = harness.engine.receive(DORA, recall, NOW, direct=True)
    assert SendDirect(DORA, Got(3)) in effects
    answered = harness.engine.local_found(id_of(recall), (), NOW)
    assert [type(effect) for effect in answered] == [SendDirect, SendDirect]
    ping = harness.engine.receive(DORA, Ping(5), NOW, direct=True)
    assert ping == [SendDirect(DORA, Pong(5, NOW))]


def test_a_direct_message_does_not_show_that_the_control_link_works() -> None:
    harness = Harness((ANNA,))
    peer = harness.engine.peers.get(ANNA)
    assert peer is not None
    harness.engine.receive(ANNA, Ping(5), NOW + SECOND, direct=True)
    assert peer.heard_us == NOW
    harness.engine.receive(ANNA, Ping(6), NOW + SECOND)
    assert peer.heard_us == NOW + SECOND


def test_an_ask_over_a_direct_link_is_the_peers_fault() -> None:
    harness = Harness((ANNA,))
    with pytest.raises(PeerFault, match="direct link"):
        harness.engine.receive(ANNA, harness.ask(ANNA, 1), NOW, direct=True)


def test_a_recall_of_a_new_query_is_evaluated_and_not_forwarded() -> None:
    harness = Harness((ANNA,))
    effects = harness.engine.receive(DORA, harness.recall(DORA, 3), NOW)
    assert sent(effects) == [Got(3)]
    query_id = only(SearchLocal, effects).query_id
    answered = harness.engine.local_found(query_id, (ROW,), NOW)
    assert [type(m) for m in sent(answered, DORA)] == [Part, Closed]
    # If a copy arrives by the flood later, it is a repeat.
    late = harness.engine.receive(ANNA, harness.ask(DORA, 8), NOW)
    assert late == [Send(ANNA, Got(8)), Send(ANNA, Closed(8))]


def test_a_recall_of_a_new_ttl_flood_is_not_evaluated() -> None:
    harness = Harness((ANNA,))
    effects = harness.engine.receive(DORA, harness.recall(DORA, 3, ttl=1, ttl0=2), NOW)
    assert sent(effects) == [Got(3), Closed(3)]


def test_a_recall_of_anothers_query_is_the_peers_fault() -> None:
    harness = Harness((ANNA,))
    with pytest.raises(PeerFault):
        harness.engine.receive(ANNA, harness.recall(DORA, 3), NOW)


def test_a_recall_with_a_replayed_counter_is_closed() -> None:
    harness = Harness((ANNA,))
    harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    effects = harness.engine.receive(DORA, harness.recall(DORA, 3, budget_ms=77), NOW)
    assert sent(effects) == [Got(3), Closed(3)]


def test_a_recall_from_a_wrong_clock_is_answered_as_skewed() -> None:
    harness = Harness((ANNA,))
    recall = harness.recall(DORA, 3, sent_at_us=NOW + 27 * 3600 * SECOND)
    effects = harness.engine.receive(DORA, recall, NOW)
    assert harness.opened(DORA, only(Part, sent(effects)))[0].status == "skewed"


def test_an_answer_is_forgotten_at_the_deadline() -> None:
    harness = Harness((ANNA,))
    ask = harness.ask(DORA, 1)
    harness.engine.receive(ANNA, ask, NOW)
    harness.engine.local_found(id_of(ask), (ROW,), NOW)
    assert harness.engine.open_work()["kept answers"] == 1
    harness.engine.wake(NOW + 10 * SECOND)
    assert harness.engine.open_work()["kept answers"] == 0
    effects = harness.engine.receive(DORA, harness.recall(DORA, 3), NOW + 10 * SECOND)
    assert sent(effects) == [Got(3), Closed(3)]


def test_a_recall_is_closed_at_the_deadline_though_the_search_is_open() -> None:
    harness = Harness((ANNA,))
    ask = harness.ask(DORA, 1)
    harness.engine.receive(ANNA, ask, NOW)
    harness.engine.receive(DORA, harness.recall(DORA, 3), NOW)
    effects = harness.engine.wake(NOW + 10 * SECOND)
    assert sent(effects, DORA) == [Closed(3)]
    assert sent(effects, ANNA)[-1] == Closed(1, (ME,))
    assert harness.engine.local_found(id_of(ask), (ROW,), NOW + 11 * SECOND) == []


def test_the_oldest_kept_answers_are_dropped_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(received_queries, "MAX_KEPT_ANSWER_BYTES", 2_500)
    harness = Harness((ANNA,))
    for counter in (1, 2, 3):
        ask = harness.ask(DORA, counter, counter=counter)
        harness.engine.receive(ANNA, ask, NOW)
        harness.engine.local_found(id_of(ask), (), NOW)
    assert harness.engine.open_work()["kept answers"] == 2
    first = harness.engine.receive(DORA, harness.recall(DORA, 9, counter=1), NOW)
    assert sent(first) == [Got(9), Closed(9)]


def test_messages_of_other_kinds_of_links_are_the_peers_fault() -> None:
    harness = Harness((ANNA,))
    chunk = CompressedChunk(1, bytes(32), 0, 1, b"")
    for message in (Hello(1, 1, "1"), Sorry("no"), StopDelivering(), chunk):
        with pytest.raises(PeerFault, match="does not belong"):
            harness.engine.receive(ANNA, message, NOW)
