"""Copies of queries are forwarded, each is closed exactly once, and traces record their paths."""

import pytest

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import MILLISECOND, SECOND, QueryId
from meshpacs.common.limits import MAX_QUERY_TRACES, MAX_TTL
from meshpacs.common.members import Member, Role
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.effects import KeepBoot, SearchLocal, Send
from meshpacs.mesh.protocol.flood import RELAY_CREDIT_BYTES
from meshpacs.mesh.protocol.messages import Ask, Cancel, Closed, Got, Part, Ping, Pong
from meshpacs.mesh.protocol.query_traces import AcceptedAsk, QueryTraces
from meshpacs.query.query import Ball, Everyone
from tests.mesh.protocol.engine_harness import (
    ANNA,
    BERT,
    CARL,
    CT,
    DORA,
    EVERYBODY,
    ME,
    NOW,
    OUTSIDER,
    ROW,
    Harness,
    id_of,
    only,
    sent,
)


def test_a_new_query_is_acknowledged_searched_and_forwarded_to_all_others() -> None:
    harness = Harness((ANNA, BERT, CARL))
    ask = harness.ask(DORA, 5)
    effects = harness.engine.receive(ANNA, ask, NOW)
    assert effects[0] == Send(ANNA, Got(5))
    assert only(SearchLocal, effects) == SearchLocal(id_of(ask), CT, DORA)
    assert only(KeepBoot, effects) == KeepBoot(DORA, 1)
    for peer in (BERT, CARL):
        copy = only(Ask, sent(effects, peer))
        assert (copy.hops, copy.ttl, copy.body, copy.signature) == (2, 0, ask.body, ask.signature)
        assert copy.remaining_ms == 9_900
    assert sent(effects, ANNA) == [Got(5)]


def test_a_boot_number_is_stored_once() -> None:
    harness = Harness((ANNA,))
    harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    again = harness.engine.receive(ANNA, harness.ask(DORA, 2, counter=2), NOW)
    assert not [effect for effect in again if isinstance(effect, KeepBoot)]


def test_a_repeat_is_closed_at_once_and_not_forwarded() -> None:
    harness = Harness((ANNA, CARL))
    harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    effects = harness.engine.receive(CARL, harness.ask(DORA, 7), NOW + 1)
    assert effects == [Send(CARL, Got(7)), Send(CARL, Closed(7))]


def test_a_wave_closes_after_its_children_and_this_nodes_answer() -> None:
    harness = Harness((ANNA, BERT))
    ask = harness.ask(DORA, 1)
    asked = harness.engine.receive(ANNA, ask, NOW)
    token = only(Ask, sent(asked, BERT)).token
    assert harness.engine.receive(BERT, Closed(token), NOW + 1) == []
    effects = harness.engine.local_found(id_of(ask), (ROW,), NOW + 2)
    assert [type(m) for m in sent(effects, ANNA)] == [Part, Closed]
    done, rows = harness.opened(DORA, only(Part, sent(effects)))
    assert (done.status, done.row_count, done.responder, done.hops) == ("answered", 1, ME, 1)
    assert rows.rows == (ROW,)


def test_answers_of_others_return_with_the_token_of_their_wave() -> None:
    harness = Harness((ANNA, BERT))
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 9), NOW)
    token = only(Ask, sent(asked, BERT)).token
    effects = harness.engine.receive(BERT, Part(token, b"sealed"), NOW)
    assert effects == [Send(ANNA, Part(9, b"sealed"))]
    assert harness.engine.receive(BERT, Part(token + 99, b"sealed"), NOW) == []
    assert harness.engine.receive(CARL, Part(token, b"sealed"), NOW) == []


def test_a_wave_returns_a_limited_number_of_bytes() -> None:
    harness = Harness((ANNA, BERT))
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 9), NOW)
    token = only(Ask, sent(asked, BERT)).token
    large = bytes(RELAY_CREDIT_BYTES // 2)
    carried = [bool(harness.engine.receive(BERT, Part(token, large), NOW)) for _ in range(3)]
    assert carried == [True, True, False]
    harness.engine.local_found(id_of(harness.ask(DORA, 9)), (), NOW)
    closed = harness.engine.receive(BERT, Closed(token), NOW)
    assert closed == [Send(ANNA, Closed(9, (BERT,)))]


def test_a_ttl_flood_is_forwarded_as_far_as_its_ttl() -> None:
    harness = Harness((ANNA, BERT))
    first = harness.engine.receive(ANNA, harness.ask(DORA, 1, ttl=1, hops=1, ttl0=2), NOW)
    copy = only(Ask, sent(first, BERT))
    assert (copy.ttl, copy.hops) == (0, 2)
    harness = Harness((ANNA, BERT))
    last = harness.engine.receive(ANNA, harness.ask(DORA, 1, ttl=0, hops=2, ttl0=2), NOW)
    assert sent(last, BERT) == []
    assert only(SearchLocal, last)


def test_a_copy_with_a_larger_ttl_is_forwarded_again_but_not_searched_again() -> None:
    harness = Harness((ANNA, BERT, CARL))
    harness.engine.receive(ANNA, harness.ask(DORA, 1, ttl=0, hops=3, ttl0=3), NOW)
    effects = harness.engine.receive(BERT, harness.ask(DORA, 2, ttl=2, hops=1, ttl0=3), NOW)
    assert {type(m) for m in sent(effects, ANNA)} == {Ask}
    assert {type(m) for m in sent(effects, CARL)} == {Ask}
    assert not [e for e in effects if isinstance(e, SearchLocal)]
    # The second wave closes while the first still waits for the answer of this node.
    tokens = {peer: only(Ask, sent(effects, peer)).token for peer in (ANNA, CARL)}
    assert harness.engine.receive(ANNA, Closed(tokens[ANNA]), NOW) == []
    assert harness.engine.receive(CARL, Closed(tokens[CARL]), NOW) == [Send(BERT, Closed(2))]


def test_a_second_copy_is_verified_like_the_first() -> None:
    # The next node may not have the first copy, and would take this one for the forger.
    harness = Harness((ANNA, BERT, CARL))
    harness.engine.receive(ANNA, harness.ask(DORA, 1, ttl=0, hops=3, ttl0=3), NOW)
    true = harness.ask(DORA, 2, ttl=2, hops=1, ttl0=3)
    with pytest.raises(PeerFault, match="signature"):
        harness.engine.receive(BERT, replace(true, signature=bytes(64)), NOW)
    assert only(Ask, sent(harness.engine.receive(BERT, true, NOW), CARL)).ttl == 1


def test_a_second_copy_is_not_forwarded_if_its_origin_has_left() -> None:
    harness = Harness((ANNA, BERT, CARL))
    harness.engine.receive(ANNA, harness.ask(DORA, 1, ttl=0, hops=3, ttl0=3), NOW)
    del harness.members[DORA]
    copy = harness.ask(DORA, 2, ttl=2, hops=1, ttl0=3)
    effects = harness.engine.receive(BERT, copy, NOW)
    assert effects == [Send(BERT, Got(2)), Send(BERT, Closed(2, (ME,)))]


@pytest.mark.parametrize(
    "numbers",
    [
        {"ttl": 2, "hops": 1, "ttl0": 2},
        {"ttl": 1, "hops": 1, "ttl0": 0},
        {"ttl": 0, "hops": 0, "ttl0": 0},
        {"ttl": 0, "hops": 1, "ttl0": 17},
    ],
)
def test_an_ask_with_impossible_hops_is_the_peers_fault(numbers: dict[str, int]) -> None:
    harness = Harness((ANNA, BERT))
    with pytest.raises(PeerFault):
        harness.engine.receive(ANNA, harness.ask(DORA, 1, **numbers), NOW)
    assert harness.engine.open_work() == Harness().engine.open_work()


def test_queries_are_forwarded_only_between_nodes_whose_roles_allow_it() -> None:
    members = {**EVERYBODY, BERT: Member(BERT, "b", Role.OBSERVER)}
    harness = Harness((ANNA, BERT), members)
    effects = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    assert sent(effects, BERT) == []
    with pytest.raises(PeerFault):
        harness.engine.receive(BERT, harness.ask(DORA, 2, counter=2), NOW)
    with pytest.raises(PeerFault):
        harness.engine.receive(CARL, harness.ask(DORA, 3, counter=3), NOW)


@pytest.mark.parametrize("role", [Role.RELAY, Role.CUSTODIAN])
def test_a_relay_gets_no_query_and_forwards_none(role: Role) -> None:
    harness = Harness((ANNA, BERT, CARL), {**EVERYBODY, BERT: Member(BERT, "r", role)})
    effects = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    assert only(Ask, sent(effects, CARL))
    assert sent(effects, BERT) == []
    with pytest.raises(PeerFault):
        harness.engine.receive(BERT, harness.ask(DORA, 2, counter=2), NOW)


def test_a_token_in_use_is_refused() -> None:
    harness = Harness((ANNA, BERT))
    harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    with pytest.raises(PeerFault, match="token"):
        harness.engine.receive(ANNA, harness.ask(DORA, 1, counter=2), NOW)


def test_a_neighbour_can_neither_close_nor_cancel_anothers_branch() -> None:
    harness = Harness((ANNA, BERT, CARL))
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 9), NOW)
    bert, carl = (only(Ask, sent(asked, peer)).token for peer in (BERT, CARL))
    harness.engine.local_found(id_of(harness.ask(DORA, 9)), (), NOW)
    open_before = harness.engine.open_work()
    for token in (bert, 9):
        assert harness.engine.receive(CARL, Closed(token), NOW) == []
        assert harness.engine.receive(CARL, Got(token), NOW) == []
    assert harness.engine.receive(CARL, Cancel(id_of(harness.ask(DORA, 9))), NOW) == []
    assert harness.engine.open_work() == open_before
    assert harness.engine.receive(CARL, Closed(carl), NOW) == []
    assert harness.engine.receive(BERT, Closed(bert), NOW) == [Send(ANNA, Closed(9))]


def test_an_ask_that_is_not_acknowledged_closes_its_branch_as_unreached() -> None:
    harness = Harness((ANNA, BERT, CARL))
    harness.engine.receive(BERT, Pong(2, 0), NOW + 100 * MILLISECOND)
    asked_at = NOW + 1 * SECOND
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 1), asked_at)
    harness.engine.receive(CARL, Got(only(Ask, sent(asked, CARL)).token), asked_at + 1)
    ends = harness.engine.receive(CARL, Closed(only(Ask, sent(asked, CARL)).token), asked_at + 2)
    assert ends == []
    query = id_of(harness.ask(DORA, 1))
    harness.engine.local_found(query, (), asked_at + 3)
    assert harness.engine.next_deadline() == asked_at + 1 * SECOND
    effects = harness.engine.wake(asked_at + 1 * SECOND)
    assert effects == [Send(ANNA, Closed(1, (BERT,)))]
    # Until it is heard again it gets no queries, and is listed as unreached at once.
    again = harness.engine.receive(ANNA, harness.ask(DORA, 2, counter=2), asked_at + 2 * SECOND)
    assert sent(again, BERT) == []
    harness.engine.receive(BERT, Ping(1), asked_at + 3 * SECOND)
    heard = harness.engine.receive(ANNA, harness.ask(DORA, 3, counter=3), asked_at + 3 * SECOND)
    assert only(Ask, sent(heard, BERT))


def test_the_time_for_an_acknowledgement_grows_with_the_round_trip() -> None:
    harness = Harness((ANNA, BERT))
    harness.engine.receive(BERT, Pong(2, 0), NOW + 500 * MILLISECOND)
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW + SECOND)
    assert only(Ask, sent(asked, BERT)).remaining_ms == 10_000 - 500 - 100
    assert harness.engine.next_deadline() == NOW + SECOND + 4 * 500 * MILLISECOND


def test_a_neighbour_that_stops_after_its_acknowledgement_is_pinged_and_given_up() -> None:
    harness = Harness((ANNA, BERT))
    harness.engine.receive(BERT, Pong(2, 0), NOW + 1)
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW + SECOND)
    token = only(Ask, sent(asked, BERT)).token
    harness.engine.receive(BERT, Got(token), NOW + SECOND + 1)
    harness.engine.local_found(id_of(harness.ask(DORA, 1)), (), NOW + SECOND + 2)
    assert harness.engine.wake(NOW + 2 * SECOND) == []
    pinged = harness.engine.wake(NOW + 2 * SECOND + 1)
    assert isinstance(only(Ping, sent(pinged, BERT)), Ping)
    assert harness.engine.wake(NOW + 3 * SECOND + 1) == [Send(ANNA, Closed(1, (BERT,)))]


def test_a_neighbour_that_answers_pings_has_time_until_the_deadline() -> None:
    harness = Harness((ANNA, BERT))
    harness.engine.receive(BERT, Pong(2, 0), NOW + 1)
    ask = harness.ask(DORA, 1, remaining_ms=4_000)
    asked = harness.engine.receive(ANNA, ask, NOW + SECOND)
    harness.engine.local_found(id_of(ask), (), NOW + SECOND)
    harness.engine.receive(BERT, Got(only(Ask, sent(asked, BERT)).token), NOW + SECOND + 1)
    now = NOW + SECOND
    ended: list[object] = []
    while not ended:
        deadline = harness.engine.next_deadline()
        assert deadline is not None
        now = max(deadline, now)
        assert now <= NOW + 5 * SECOND
        effects = harness.engine.wake(now)
        for ping in [m for m in sent(effects, BERT) if isinstance(m, Ping)]:
            harness.engine.receive(BERT, Pong(ping.nonce, 0), now + 10)
        ended = [m for m in sent(effects, ANNA) if isinstance(m, Closed)]
    assert (now, ended) == (NOW + 5 * SECOND, [Closed(1, (BERT,))])


def test_the_end_of_a_link_closes_its_branches() -> None:
    harness = Harness((ANNA, BERT))
    harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    harness.engine.local_found(id_of(harness.ask(DORA, 1)), (), NOW)
    assert harness.engine.unlinked(BERT, NOW) == [Send(ANNA, Closed(1, (BERT,)))]


def test_an_answer_can_be_recalled_after_the_link_of_its_wave_has_ended() -> None:
    harness = Harness((ANNA, BERT))
    ask = harness.ask(DORA, 1)
    asked = harness.engine.receive(ANNA, ask, NOW)
    other = harness.ask(DORA, 2, counter=2)
    harness.engine.receive(BERT, other, NOW)
    harness.engine.unlinked(ANNA, NOW)
    token = only(Ask, sent(asked, BERT)).token
    others = harness.engine.local_found(id_of(other), (), NOW)
    assert [type(m) for m in sent(others, BERT)] == [Part, Closed]
    assert harness.engine.receive(BERT, Closed(token), NOW) == []
    assert harness.engine.receive(BERT, Got(token), NOW) == []
    work = harness.engine.open_work()
    assert (work["waves"], work["branches"], work["evaluations"]) == (0, 0, 1)
    harness.engine.local_found(id_of(ask), (ROW,), NOW)
    recalled = harness.engine.receive(DORA, harness.recall(DORA, 4), NOW)
    assert [type(m) for m in sent(recalled, DORA)] == [Got, Part, Closed]


def test_cancel_follows_the_asks_path_and_stops_the_answer() -> None:
    harness = Harness((ANNA, BERT, CARL))
    ask = harness.ask(DORA, 1)
    asked = harness.engine.receive(ANNA, ask, NOW)
    assert harness.engine.receive(CARL, Cancel(id_of(ask)), NOW) == []
    effects = harness.engine.receive(ANNA, Cancel(id_of(ask)), NOW)
    assert effects == [Send(peer, Cancel(id_of(ask))) for peer in (BERT, CARL)]
    assert harness.engine.local_found(id_of(ask), (ROW,), NOW) == []
    token = only(Ask, sent(asked, BERT)).token
    assert harness.engine.receive(BERT, Part(token, b"late"), NOW) == []
    assert harness.engine.receive(BERT, Closed(token), NOW) == []


def test_a_search_is_awaited_until_its_origin_cancels_or_its_budget_ends() -> None:
    harness = Harness((ANNA, BERT))
    engine = harness.engine
    direct, forwarded = harness.ask(ANNA, 1), harness.ask(DORA, 2)
    for ask in (direct, forwarded):
        engine.receive(ANNA, ask, NOW)
        assert engine.awaits_search(id_of(ask))
        engine.receive(ANNA, Cancel(id_of(ask)), NOW)
    assert not engine.awaits_search(id_of(direct))
    assert engine.awaits_search(id_of(forwarded))
    engine.wake(NOW + 30 * SECOND)
    assert not engine.awaits_search(id_of(forwarded))


def test_cancel_ends_only_the_waves_of_its_sender() -> None:
    harness = Harness((ANNA, BERT, CARL))
    ask = harness.ask(DORA, 1, ttl=0, hops=3, ttl0=3)
    harness.engine.receive(ANNA, ask, NOW)
    harness.engine.receive(BERT, harness.ask(DORA, 2, ttl=2, hops=1, ttl0=3), NOW)
    assert sent(harness.engine.receive(BERT, Cancel(id_of(ask)), NOW)) == [Cancel(id_of(ask))] * 2
    effects = harness.engine.local_found(id_of(ask), (), NOW)
    assert [type(m) for m in sent(effects, ANNA)] == [Part, Closed]
    assert harness.engine.receive(ANNA, Cancel(id_of(ask)), NOW) == []


def test_cancel_is_not_forwarded_to_neighbours_that_another_wave_waits_for() -> None:
    # Cancel names the query, so the neighbour would forget both copies.
    harness = Harness((ANNA, BERT, CARL))
    harness.engine.receive(ANNA, harness.ask(DORA, 1, ttl=1, hops=2, ttl0=3), NOW)
    ask = harness.ask(DORA, 2, ttl=2, hops=1, ttl0=3)
    harness.engine.receive(BERT, ask, NOW)
    assert sent(harness.engine.receive(ANNA, Cancel(id_of(ask)), NOW)) == [Cancel(id_of(ask))]
    to_carl = harness.engine.receive(BERT, Cancel(id_of(ask)), NOW)
    assert Send(CARL, Cancel(id_of(ask))) in to_carl


def test_the_time_to_respond_begins_with_the_last_message() -> None:
    harness = Harness((ANNA, BERT))
    harness.engine.receive(BERT, Pong(2, 0), NOW + 1)
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW + SECOND)
    token = only(Ask, sent(asked, BERT)).token
    harness.engine.receive(BERT, Got(token), NOW + SECOND + SECOND // 2)
    assert harness.engine.wake(NOW + 2 * SECOND) == []
    assert harness.engine.next_deadline() == NOW + 2 * SECOND + SECOND // 2


def test_the_time_for_an_acknowledgement_begins_with_its_own_ask() -> None:
    harness = Harness((ANNA, BERT))
    harness.engine.receive(BERT, Pong(2, 0), NOW + 1)
    first = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW + SECOND)
    harness.engine.receive(ANNA, harness.ask(DORA, 2, counter=2), NOW + SECOND + 500)
    harness.engine.receive(BERT, Got(only(Ask, sent(first, BERT)).token), NOW + SECOND + 600)
    assert harness.engine.wake(NOW + 2 * SECOND) == []
    assert harness.engine.next_deadline() == NOW + 2 * SECOND + 500


def test_at_most_32_unreached_members_are_listed() -> None:
    harness = Harness((ANNA, BERT))
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    harness.engine.local_found(id_of(harness.ask(DORA, 1)), (), NOW)
    token = only(Ask, sent(asked, BERT)).token
    hints = tuple(type(ANNA)(bytes([n]) * 32) for n in range(40))
    effects = harness.engine.receive(BERT, Closed(token, hints), NOW)
    assert only(Closed, sent(effects, ANNA)).unreached == hints[:32]


def test_a_query_without_remaining_time_is_not_forwarded() -> None:
    harness = Harness((ANNA, BERT))
    ask = harness.ask(DORA, 1, remaining_ms=100)
    effects = harness.engine.receive(ANNA, ask, NOW)
    assert sent(effects, BERT) == []
    ends = harness.engine.local_found(id_of(ask), (), NOW)
    assert only(Closed, sent(ends, ANNA)).unreached == (BERT,)


def test_a_node_lists_itself_as_unreached_if_its_search_takes_too_long() -> None:
    # Otherwise the origin of a flood with a TTL would take this node to be outside.
    harness = Harness((ANNA,))
    harness.engine.receive(ANNA, harness.ask(DORA, 1, ttl=1, ttl0=2, remaining_ms=500), NOW)
    ends = harness.engine.wake(NOW + 500 * MILLISECOND)
    assert sent(ends, ANNA) == [Closed(1, (ME,))]


def test_messages_with_unknown_tokens_are_ignored() -> None:
    harness = Harness((ANNA,))
    assert harness.engine.receive(ANNA, Got(4), NOW) == []
    assert harness.engine.receive(OUTSIDER, Got(4), NOW) == []
    assert harness.engine.receive(ANNA, Closed(4), NOW) == []
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    assert only(Got, sent(asked, ANNA))


# ---------------------------------------------------------------- traces


def test_a_trace_has_the_first_copy_of_a_query_and_no_repeats() -> None:
    harness = Harness((BERT, ANNA, CARL))
    ask = harness.ask(DORA, 5, hops=2)
    harness.engine.receive(ANNA, ask, NOW + 3)
    harness.engine.receive(CARL, harness.ask(DORA, 7, hops=1), NOW + 4)
    (trace,) = harness.engine.traces.all()
    assert (trace.query_id, trace.origin, trace.has_ttl) == (id_of(ask), DORA, False)
    assert trace.heard_us == NOW + 3
    assert trace.passes == [AcceptedAsk(ANNA, 2, 0, (BERT, CARL))]


def test_the_trace_of_a_ttl_flood_has_every_copy_with_a_larger_ttl() -> None:
    harness = Harness((ANNA, BERT))
    for token, peer, hops, ttl in ((1, ANNA, 3, 0), (2, BERT, 2, 1), (3, ANNA, 2, 1)):
        ask = harness.ask(DORA, token, hops=hops, ttl=ttl, ttl0=3)
        harness.engine.receive(peer, ask, NOW)
    (trace,) = harness.engine.traces.all()
    assert trace.has_ttl
    assert trace.passes == [AcceptedAsk(ANNA, 3, 0, ()), AcceptedAsk(BERT, 2, 1, (ANNA,))]


def test_the_length_of_a_trace_is_limited_by_the_hops() -> None:
    harness = Harness((ANNA, BERT))
    for token, ttl in enumerate([*range(MAX_TTL), *range(MAX_TTL)], start=1):
        ask = harness.ask(DORA, token, hops=1, ttl=ttl, ttl0=MAX_TTL)
        harness.engine.receive(ANNA, ask, NOW)
    (trace,) = harness.engine.traces.all()
    assert len(trace.passes) == MAX_TTL


def test_the_trace_of_an_own_query_has_no_parent() -> None:
    harness = Harness((ANNA, BERT))
    whole, _ = harness.engine.ask(CT, Everyone(), NOW)
    near, _ = harness.engine.ask(CT, Ball(2), NOW + 1)
    traces = harness.engine.traces.all()
    assert [(t.query_id, t.origin, t.has_ttl) for t in traces] == [
        (whole, ME, False),
        (near, ME, True),
    ]
    assert [t.passes for t in traces] == [
        [AcceptedAsk(None, 0, 0, (ANNA, BERT))],
        [AcceptedAsk(None, 0, 2, (ANNA, BERT))],
    ]


def test_a_query_that_is_forged_or_not_forwarded_has_no_trace() -> None:
    harness = Harness((ANNA, BERT))
    harness.engine.receive(ANNA, harness.ask(DORA, 1, sent_at_us=NOW + 27 * 3600 * SECOND), NOW)
    with pytest.raises(PeerFault):
        harness.engine.receive(ANNA, replace(harness.ask(DORA, 2), signature=b"x" * 64), NOW)
    assert not harness.engine.traces.all()


def test_the_oldest_trace_is_forgotten_first() -> None:
    traces = QueryTraces()
    for number in range(MAX_QUERY_TRACES + 2):
        step = AcceptedAsk(ANNA, 1, 0, ())
        traces.add(QueryId(number.to_bytes(16, "big")), DORA, step, NOW, has_ttl=False)
    kept = [int.from_bytes(trace.query_id, "big") for trace in traces.all()]
    assert kept == list(range(2, MAX_QUERY_TRACES + 2))


def test_a_trace_lists_the_same_unreached_members_as_closed() -> None:
    harness = Harness((ANNA, BERT, CARL))
    ask = harness.ask(DORA, 5)
    copy = only(Ask, sent(harness.engine.receive(ANNA, ask, NOW), CARL))
    (step,) = harness.engine.traces.all()[0].passes
    assert not step.unreached
    harness.engine.receive(CARL, Closed(copy.token, (DORA,)), NOW + 1)
    assert list(step.unreached) == [DORA]
    # BERT does not acknowledge within a second. PROTOCOL 2.5.
    harness.engine.wake(NOW + SECOND)
    effects = harness.engine.local_found(id_of(ask), (), NOW + SECOND)
    assert only(Closed, sent(effects, ANNA)).unreached == tuple(step.unreached) == (DORA, BERT)
