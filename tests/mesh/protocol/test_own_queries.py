"""Own queries: what is sent, which answers count, and when a query ends."""

import pytest

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import SECOND, Digest, Micros, QueryId
from meshpacs.common.limits import MAX_OWN_QUERIES, MAX_QUERY_BYTES
from meshpacs.common.members import Member, Role
from meshpacs.dataset.attributes import Level
from meshpacs.mesh.protocol import answers as answers_module
from meshpacs.mesh.protocol.effects import (
    DeliverFinal,
    DeliverRows,
    Effect,
    ReportFault,
    SearchLocal,
    Send,
    SendDirect,
)
from meshpacs.mesh.protocol.messages import Ask, Cancel, Closed, Got, Part, Ping, Pong, Recall
from meshpacs.mesh.protocol.own_queries import ask_body_of
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Ball, Everyone, Query, Scope, Status
from tests.mesh.protocol.engine_harness import (
    ANNA,
    BERT,
    CARL,
    CT,
    DORA,
    EVERYBODY,
    LARGE_ROW,
    ME,
    NOW,
    OUTSIDER,
    ROW,
    Harness,
    final,
    node,
    only,
    sent,
    statuses,
)

EVERYONE = Everyone()
ALL = (ANNA, BERT, CARL, DORA)
FULL_FLOODS = Settings(frozen_overlay=True, pruning=False)


class Asked:
    """An engine that has just sent a query, and the copies by neighbour."""

    def __init__(self, harness: Harness, scope: Scope = EVERYONE, now: Micros = NOW) -> None:
        self.harness = harness
        self.engine = harness.engine
        self.query_id, self.effects = harness.engine.ask(CT, scope, now)
        self.copies = {
            effect.peer: effect.message
            for effect in self.effects
            if isinstance(effect, Send) and isinstance(effect.message, Ask)
        }

    def answer(self, who, now: int = NOW + 10, rows=(), close: bool = True) -> list[Effect]:  # type: ignore[no-untyped-def]
        """Let this neighbour answer and, with `close`, close its branch."""
        ask = self.copies[who]
        effects: list[Effect] = []
        for part in self.harness.answer(who, ask, rows):
            effects += self.engine.receive(who, Part(ask.token, part), now)
        if close:
            effects += self.engine.receive(who, Closed(ask.token), now)
        return effects


def test_a_query_is_sent_to_all_neighbours_and_the_own_archive() -> None:
    asked = Asked(Harness(ALL))
    assert only(SearchLocal, asked.effects) == SearchLocal(asked.query_id, CT)
    assert set(asked.copies) == set(ALL)
    assert {(a.hops, a.ttl) for a in asked.copies.values()} == {(1, 0)}


def test_rows_are_delivered_as_they_arrive_and_the_report_after_the_last_answer() -> None:
    asked = Asked(Harness(ALL))
    mine = asked.engine.local_found(asked.query_id, (ROW,), NOW + 1)
    assert mine == [DeliverRows(asked.query_id, ME, (ROW,))]
    for who in (ANNA, BERT, CARL):
        assert only(DeliverRows, asked.answer(who, rows=(ROW,))).holder == who
    last = asked.answer(DORA, now=NOW + 40, close=False)
    report = final(last)
    assert report.complete
    assert report.took_us == 40
    assert [answer.node for answer in report.members] == sorted(EVERYBODY)
    anna = next(a for a in report.members if a.node == ANNA)
    assert (anna.rows, anna.hops, anna.took_us, anna.as_of_us) == (1, 1, 10, 5)
    assert asked.engine.open_work() == Harness().engine.open_work()


def test_a_query_in_a_mesh_of_one_node_is_complete() -> None:
    harness = Harness(members={ME: EVERYBODY[ME]})
    query_id, _ = harness.engine.ask(CT, Everyone(), NOW)
    assert final(harness.engine.local_found(query_id, (), NOW)).complete


def test_a_node_without_an_archive_neither_searches_nor_floods() -> None:
    members = {**EVERYBODY, ME: Member(ME, "m", Role.CUSTODIAN)}
    asked = Asked(Harness(ALL, members))
    assert not [e for e in asked.effects if isinstance(e, SearchLocal)]
    assert not asked.copies


def test_a_failed_local_search_is_in_the_report() -> None:
    asked = Asked(Harness(ALL))
    asked.engine.local_failed(asked.query_id, NOW)
    for who in (ANNA, BERT, CARL):
        asked.answer(who)
    report = final(asked.answer(DORA))
    assert statuses(report)[ME] is Status.FAILED
    assert not report.complete


# ---------------------------------------------------------------- answers that count


def test_a_second_answer_of_one_member_is_dropped() -> None:
    asked = Asked(Harness(ALL))
    assert asked.answer(ANNA, rows=(ROW,), close=False)
    assert asked.answer(ANNA, rows=(ROW,), close=False) == []


def test_an_answer_of_a_former_member_is_dropped() -> None:
    asked = Asked(Harness(ALL))
    rest = {n: m for n, m in EVERYBODY.items() if n != CARL}
    copy = asked.copies[CARL]
    parts = asked.harness.answer(CARL, copy)
    asked.engine.members_changed(rest, Digest(b"2" * 32), NOW)
    assert asked.engine.receive(ANNA, Part(asked.copies[ANNA].token, parts[0]), NOW) == []


@pytest.mark.parametrize(
    ("what", "changes"),
    [
        ("another member or another query", {"responder": ANNA}),
        ("another member or another query", {"query_id": QueryId(bytes(16))}),
        ("signature", {}),
        ("rows", {"rows": Digest(bytes(32))}),
        ("rows", {"row_count": 5}),
        ("status", {"status": "unreachable"}),
        ("status", {"status": "splendid"}),
    ],
)
def test_a_forged_answer_is_reported_and_does_not_count(
    what: str, changes: dict[str, object]
) -> None:
    signer = CARL if what == "signature" else None
    asked = Asked(Harness(ALL))
    ask = asked.copies[BERT]
    (part,) = asked.harness.answer(BERT, ask, (ROW,), signer=signer, changes=changes)
    effects = asked.engine.receive(BERT, Part(ask.token, part), NOW)
    assert what in only(ReportFault, effects).what
    assert only(DeliverRows, asked.answer(BERT, rows=(ROW,))).holder == BERT


def test_a_part_that_was_sealed_for_another_key_is_reported() -> None:
    asked = Asked(Harness(ALL))
    effects = asked.engine.receive(ANNA, Part(asked.copies[ANNA].token, bytes(1100)), NOW)
    assert "sealed" in only(ReportFault, effects).what


def test_contradicting_parts_are_reported() -> None:
    asked = Asked(Harness(ALL))
    ask = asked.copies[ANNA]
    first, second = asked.harness.answer(ANNA, ask, (LARGE_ROW,) * 100)
    assert asked.engine.receive(ANNA, Part(ask.token, first), NOW) == []
    again = asked.engine.receive(ANNA, Part(ask.token, first), NOW)
    assert "contradict" in only(ReportFault, again).what
    assert only(DeliverRows, asked.engine.receive(ANNA, Part(ask.token, second), NOW)).rows


def test_a_forged_part_spoils_only_answers_on_its_path() -> None:
    asked = Asked(Harness((ANNA, BERT)))
    ask = asked.copies[ANNA]
    forged = asked.harness.answer(CARL, ask, (LARGE_ROW,) * 100)[0]
    assert asked.engine.receive(ANNA, Part(ask.token, forged), NOW) == []
    (true,) = asked.harness.answer(CARL, ask, (ROW,))
    by_bert = asked.engine.receive(BERT, Part(asked.copies[BERT].token, true), NOW)
    assert only(DeliverRows, by_bert).holder == CARL


def test_the_memory_for_incomplete_answers_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(answers_module, "MAX_INCOMPLETE_BYTES", 100_000)
    asked = Asked(Harness(ALL))
    ask = asked.copies[ANNA]
    blamed = []
    for who in (CARL, DORA):
        first = asked.harness.answer(who, ask, (LARGE_ROW,) * 100)[0]
        blamed += asked.engine.receive(ANNA, Part(ask.token, first), NOW)
    assert "incomplete" in only(ReportFault, blamed).what


def test_forged_parts_do_not_displace_parts_from_other_neighbours(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(answers_module, "MAX_INCOMPLETE", 5)
    asked = Asked(Harness((ANNA, BERT)))
    ask, bad = asked.copies[BERT], asked.copies[ANNA]
    true = asked.harness.answer(BERT, ask, (LARGE_ROW,) * 100)
    asked.engine.receive(BERT, Part(ask.token, true[0]), NOW)
    blamed: list[Effect] = []
    for number in range(40):
        forged = asked.harness.answer(node(f"made up {number}"), ask, (LARGE_ROW,) * 100)[0]
        blamed += asked.engine.receive(ANNA, Part(bad.token, forged), NOW)
    assert {effect.peer for effect in blamed if isinstance(effect, ReportFault)} == {ANNA}
    rest = [asked.engine.receive(BERT, Part(ask.token, part), NOW) for part in true[1:]]
    assert only(DeliverRows, rest[-1]).holder == BERT


def test_only_the_neighbour_that_exceeds_the_limit_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(answers_module, "MAX_INCOMPLETE", 5)
    asked = Asked(Harness((ANNA, BERT)))
    ask, bad = asked.copies[BERT], asked.copies[ANNA]
    for number in range(5):
        forged = asked.harness.answer(node(f"made up {number}"), ask, (LARGE_ROW,) * 100)[0]
        assert asked.engine.receive(ANNA, Part(bad.token, forged), NOW) == []
    true = asked.harness.answer(BERT, ask, (LARGE_ROW,) * 100)
    given = [asked.engine.receive(BERT, Part(ask.token, part), NOW) for part in true]
    assert given[0] == []
    assert only(DeliverRows, given[-1]).holder == BERT


def test_answers_after_the_end_of_a_query_are_ignored() -> None:
    asked = Asked(Harness(ALL))
    parts = asked.harness.answer(ANNA, asked.copies[ANNA])
    asked.engine.cancel(asked.query_id, NOW)
    assert asked.engine.receive(ANNA, Part(asked.copies[ANNA].token, parts[0]), NOW) == []


# ---------------------------------------------------------------- recalls


def test_members_without_an_answer_are_recalled_after_the_flood() -> None:
    asked = Asked(Harness((ANNA, BERT)))
    asked.engine.local_found(asked.query_id, (), NOW)
    asked.answer(ANNA)
    effects = asked.answer(BERT)
    recalls = [e for e in effects if isinstance(e, SendDirect)]
    assert [(e.peer, type(e.message)) for e in recalls] == [(CARL, Recall), (DORA, Recall)]
    answers: list[Effect] = []
    for direct in recalls:
        message = direct.message
        assert isinstance(message, Recall)
        answers += asked.engine.receive(direct.peer, Got(message.token), NOW + 20)
        (part,) = asked.harness.answer(direct.peer, message, (ROW,))
        answers += asked.engine.receive(direct.peer, Part(message.token, part), NOW + 30)
    assert final(answers).complete


def test_the_report_says_since_when_a_member_is_unreachable() -> None:
    asked = Asked(Harness((ANNA, BERT)))
    asked.engine.clock(7)
    asked.engine.local_found(asked.query_id, (), NOW)
    asked.engine.receive(CARL, Got(999), NOW + 1)
    asked.answer(ANNA)
    recalls = [e for e in asked.answer(BERT) if isinstance(e, SendDirect)]
    assert asked.engine.unreachable(CARL, NOW + 50) == []
    report = final(asked.engine.unreachable(DORA, NOW + 60))
    assert len(recalls) == 2
    assert not report.complete
    absent = {a.node: a for a in report.members if a.status is Status.UNREACHABLE}
    assert set(absent) == {CARL, DORA}
    assert absent[CARL].since_us == NOW + 1 + 7
    assert absent[DORA].since_us == 0


def test_a_recall_through_a_relay_has_more_time_and_outlasts_a_failed_dial() -> None:
    called = Member(DORA, "d", Role.MEMBER, relays=(ANNA,))
    asked = Asked(Harness((ANNA, BERT, CARL), {**EVERYBODY, DORA: called}))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT):
        asked.answer(who)
    recall = only(Recall, sent(asked.answer(CARL), DORA))
    asked.engine.only_callable(DORA, NOW + 20)
    asked.engine.wake(late := NOW + 2 * SECOND)
    (part,) = asked.harness.answer(DORA, recall, (ROW,))
    assert final(asked.engine.receive(DORA, Part(recall.token, part), late, direct=True)).complete


def test_the_next_query_does_not_wait_for_a_silent_member() -> None:
    asked = Asked(Harness((ANNA, BERT, CARL)))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT, CARL):
        asked.answer(who)
    asked.engine.unreachable(DORA, NOW + 20)
    again = Asked(asked.harness)
    again.engine.local_found(again.query_id, (), NOW)
    for who in (ANNA, BERT):
        again.answer(who)
    assert statuses(final(again.answer(CARL)))[DORA] is Status.UNREACHABLE


def test_a_silent_member_is_pinged_regularly_and_waited_for_again_after_its_answer() -> None:
    # It may be back, while the only member on the path to it drops its answers.
    harness = Harness((ANNA, BERT, CARL))

    def ask(now: int) -> list[Effect]:
        asked = Asked(harness, now=now)
        asked.engine.local_found(asked.query_id, (), now)
        for who in (ANNA, BERT):
            asked.answer(who, now)
        return asked.answer(CARL, now)

    first = ask(NOW)
    assert [type(m) for m in sent(first, DORA)] == [Recall]
    harness.engine.unreachable(DORA, NOW + 20)
    pinged = ask(NOW + 30)
    assert only(Ping, sent(pinged, DORA))
    assert statuses(final(pinged))[DORA] is Status.UNREACHABLE
    assert sent(ask(NOW + 40), DORA) == []
    assert only(Ping, sent(ask(NOW + 30 + 30 * SECOND), DORA))
    harness.engine.receive(DORA, Pong(0, NOW), NOW + 31 * SECOND, direct=True)
    assert only(Recall, sent(ask(NOW + 32 * SECOND), DORA))


def test_at_most_32_silent_members_are_pinged_at_a_time() -> None:
    many = {n: Member(n, "m", Role.MEMBER) for n in [node(str(i)) for i in range(40)]}
    asked = Asked(Harness((), {ME: EVERYBODY[ME], **many}))
    for who in (*many, *many):
        asked.engine.unreachable(who, NOW)
    pinged = [type(m) for m in sent(Asked(asked.harness).effects)]
    assert pinged == [Ping] * 32


def test_a_silent_neighbour_gets_no_other_pings_than_keepalives() -> None:
    asked = Asked(Harness(ALL, settings=FULL_FLOODS))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT, CARL):
        asked.answer(who)
    asked.engine.wake(NOW + SECOND)
    asked.engine.wake(NOW + SECOND + 1_500_000)
    again = Asked(asked.harness)
    again.engine.local_found(again.query_id, (), NOW)
    for who in (ANNA, BERT):
        again.answer(who)
    effects = again.answer(CARL)
    assert sent(effects, DORA) == []
    assert statuses(final(effects))[DORA] is Status.UNREACHABLE


def test_a_neighbour_that_does_not_respond_delays_one_query_only() -> None:
    asked = Asked(Harness(ALL, settings=FULL_FLOODS))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT, CARL):
        asked.answer(who)
    # Perhaps only its link has failed, so it is recalled over a direct one.
    assert only(SendDirect, asked.engine.wake(NOW + SECOND)).peer == DORA
    report = final(asked.engine.wake(NOW + SECOND + 1_500_000))
    assert statuses(report)[DORA] is Status.UNREACHABLE
    again = Asked(asked.harness)
    assert DORA not in again.copies
    again.engine.local_found(again.query_id, (), NOW)
    again.answer(ANNA)
    again.answer(BERT)
    assert final(again.answer(CARL))


def test_a_member_that_does_not_acknowledge_a_recall_is_silent() -> None:
    asked = Asked(Harness((ANNA, BERT, CARL)))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT, CARL):
        asked.answer(who, now=NOW)
    report = final(asked.engine.wake(NOW + 1_500_000))
    assert statuses(report)[DORA] is Status.UNREACHABLE
    assert asked.engine.failure_detector.silent(DORA)


@pytest.mark.parametrize(("budget_us", "is_silent"), [(SECOND // 2, False), (2 * SECOND, True)])
def test_a_slow_member_is_still_waited_for_after_a_very_short_query(budget_us, is_silent):
    engine = Harness((ANNA,)).engine
    query_id, effects = engine.ask(CT, EVERYONE, NOW, budget_us=budget_us)
    engine.local_found(query_id, (), NOW)
    engine.receive(ANNA, Got(only(Ask, sent(effects, ANNA)).token), NOW)
    engine.wake(NOW + budget_us * 3 // 4)
    assert statuses(final(engine.wake(NOW + budget_us)))[ANNA] is Status.UNREACHABLE
    assert engine.failure_detector.silent(ANNA) is is_silent


def test_a_recall_is_repeated_directly_when_its_link_ends() -> None:
    asked = Asked(Harness((ANNA, BERT, CARL)))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT):
        asked.answer(who)
    closed = asked.engine.receive(CARL, Closed(asked.copies[CARL].token), NOW)
    assert only(Recall, sent(closed, CARL))
    broken = asked.engine.unlinked(CARL, NOW)
    assert isinstance(only(SendDirect, broken).message, Recall)


def test_a_member_that_closes_a_recall_without_an_answer_is_unreachable() -> None:
    asked = Asked(Harness((ANNA, BERT, CARL)))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT):
        asked.answer(who)
    effects = asked.answer(CARL)
    direct = only(SendDirect, effects)
    assert isinstance(direct.message, Recall)
    report = final(asked.engine.receive(DORA, Closed(direct.message.token), NOW))
    assert statuses(report)[DORA] is Status.UNREACHABLE


def test_only_the_recalled_member_can_close_its_recall() -> None:
    asked = Asked(Harness((ANNA, BERT, CARL)))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT):
        asked.answer(who)
    recall = only(SendDirect, asked.answer(CARL)).message
    assert isinstance(recall, Recall)
    (part,) = asked.harness.answer(DORA, recall, (ROW,))
    for message in (Part(recall.token, part), Closed(recall.token)):
        assert asked.engine.receive(ANNA, message, NOW + 20) == []
    assert final(asked.engine.receive(DORA, Part(recall.token, part), NOW + 30)).complete


def test_recalls_begin_before_the_deadline_though_the_flood_is_open() -> None:
    asked = Asked(Harness((ANNA, BERT, CARL)))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT):
        asked.answer(who)
    asked.answer(CARL, close=False)
    asked.engine.receive(CARL, Got(asked.copies[CARL].token), NOW)
    now = NOW
    effects: list[Effect] = []
    while not [e for e in effects if isinstance(e, SendDirect)]:
        now = asked.engine.next_deadline() or 0
        asked.engine.receive(CARL, Got(0), now)
        effects = asked.engine.wake(now)
    assert now == NOW + 7 * SECOND
    asked.engine.receive(DORA, Got(only(Recall, sent(effects, DORA)).token), now + 1)
    ends: list[Effect] = []
    while not [e for e in ends if isinstance(e, DeliverFinal)]:
        now = asked.engine.next_deadline() or 0
        asked.engine.receive(CARL, Got(0), now)
        ends = asked.engine.wake(now)
    assert now == NOW + 10 * SECOND
    assert statuses(final(ends))[DORA] is Status.HUNG


def test_a_flood_that_closes_after_recalls_began_changes_nothing() -> None:
    asked = Asked(Harness((ANNA, BERT, CARL)))
    asked.engine.receive(CARL, Got(asked.copies[CARL].token), NOW)
    asked.engine.local_found(asked.query_id, (), NOW)
    asked.answer(ANNA)
    asked.answer(BERT)
    asked.engine.receive(CARL, Got(0), NOW + 7 * SECOND)
    turned = asked.engine.wake(NOW + 7 * SECOND)
    assert [type(e) for e in turned if isinstance(e, SendDirect)] == [SendDirect]
    late = NOW + 7 * SECOND + 1
    assert asked.engine.receive(CARL, Closed(asked.copies[CARL].token), late) == []


def test_open_recalls_end_with_their_query() -> None:
    harness = Harness((ANNA, BERT, CARL), settings=FULL_FLOODS)
    query_id, _ = harness.engine.ask(CT, Everyone(), NOW, budget_us=900_000)
    harness.engine.local_found(query_id, (), NOW)
    turned = harness.engine.wake(NOW + 600_000)
    assert {type(m) for m in sent(turned)} == {Recall}
    report = final(harness.engine.wake(NOW + 900_000))
    assert statuses(report)[DORA] is Status.UNREACHABLE
    assert sent(harness.engine.wake(NOW + 3 * SECOND), DORA) == []


def test_at_most_32_recalls_are_open() -> None:
    many = {n: Member(n, "m", Role.MEMBER) for n in [node(str(i)) for i in range(50)]}
    asked = Asked(Harness((ANNA,), {**EVERYBODY, **many}))
    asked.engine.local_found(asked.query_id, (), NOW)
    recalls = [e for e in asked.answer(ANNA) if isinstance(e, SendDirect)]
    assert len(recalls) == 32
    asked.engine.receive(ANNA, Part(asked.copies[ANNA].token, b""), NOW)
    next_one = asked.engine.unreachable(recalls[0].peer, NOW)
    assert isinstance(only(SendDirect, next_one).message, Recall)


def test_a_member_that_has_answered_meanwhile_is_not_recalled() -> None:
    many = {n: Member(n, "m", Role.MEMBER) for n in [node(str(i)) for i in range(40)]}
    harness = Harness((ANNA,), {**EVERYBODY, **many})
    asked = Asked(harness)
    asked.engine.local_found(asked.query_id, (), NOW)
    first = [e for e in asked.answer(ANNA) if isinstance(e, SendDirect)]
    waiting = [n for n in harness.members if n not in {e.peer for e in first} | {ME, ANNA}]
    message = first[0].message
    assert isinstance(message, Recall)
    (part,) = harness.answer(waiting[0], message)
    # A verified answer counts whoever sends it.
    asked.engine.receive(first[0].peer, Part(message.token, part), NOW)
    after = asked.engine.unreachable(first[1].peer, NOW)
    assert only(SendDirect, after).peer == waiting[1]


# ---------------------------------------------------------------- balls


@pytest.mark.parametrize("ttl", [1, 2])
def test_members_are_outside_a_flood_which_says_if_it_has_ended_before_its_ttl(ttl) -> None:
    asked = Asked(Harness((ANNA, BERT)), Ball(ttl))
    assert {(a.ttl, a.hops) for a in asked.copies.values()} == {(ttl - 1, 1)}
    asked.engine.local_found(asked.query_id, (), NOW)
    asked.answer(ANNA)
    report = final(asked.answer(BERT))
    assert statuses(report)[CARL] is statuses(report)[DORA] is Status.OUTSIDE
    assert (report.complete, report.no_path) == (ttl == 1, ttl == 2)
    assert {m.node for m in report.asked} == {ME, ANNA, BERT}


def test_after_a_failure_in_a_ttl_flood_members_are_recalled() -> None:
    asked = Asked(Harness((ANNA, BERT)), Ball(2))
    asked.engine.local_found(asked.query_id, (), NOW)
    asked.answer(ANNA)
    hint = Closed(asked.copies[BERT].token, (CARL,))
    asked.answer(BERT, close=False)
    recalls = {
        e.peer: e.message
        for e in asked.engine.receive(BERT, hint, NOW)
        if isinstance(e, SendDirect) and isinstance(e.message, Recall)
    }
    assert set(recalls) == {CARL, DORA}
    asked.engine.receive(DORA, Closed(recalls[DORA].token), NOW)
    report = final(asked.engine.unreachable(CARL, NOW))
    assert statuses(report)[CARL] is Status.UNREACHABLE
    assert statuses(report)[DORA] is Status.OUTSIDE
    assert not report.complete


def test_a_ttl_flood_is_not_complete_if_a_failed_link_kept_it_from_a_neighbour() -> None:
    # Its Ask was lost with the link, so it can only say that none arrived.
    asked = Asked(Harness((ANNA, BERT)), Ball(2))
    asked.engine.local_found(asked.query_id, (), NOW)
    asked.answer(ANNA)
    recalls = {
        effect.peer: effect.message
        for effect in asked.engine.unlinked(BERT, NOW)
        if isinstance(effect, SendDirect) and isinstance(effect.message, Recall)
    }
    assert set(recalls) == {BERT, CARL, DORA}
    closed = [
        asked.engine.receive(who, Closed(recall.token), NOW, direct=True)
        for who, recall in recalls.items()
    ]
    report = final(closed[-1])
    assert statuses(report)[BERT] is Status.OUTSIDE
    assert report.doubtful
    assert not report.complete


@pytest.mark.parametrize("held_back", [Status.BUSY, Status.SKEWED])
def test_a_ttl_flood_is_doubtful_if_a_member_did_not_forward_it(held_back: Status) -> None:
    # The members behind it were not asked.
    asked = Asked(Harness((ANNA, BERT)), Ball(2))
    asked.engine.local_found(asked.query_id, (), NOW)
    ask = asked.copies[ANNA]
    for part in asked.harness.answer(ANNA, ask, changes={"status": held_back.value}):
        asked.engine.receive(ANNA, Part(ask.token, part), NOW)
    asked.engine.receive(ANNA, Closed(ask.token), NOW)
    recalls = {e.peer: e.message for e in asked.answer(BERT) if isinstance(e, SendDirect)}
    assert set(recalls) == {CARL, DORA}
    effects: list[Effect] = []
    for who, recall in recalls.items():
        assert isinstance(recall, Recall)
        effects += asked.engine.receive(who, Closed(recall.token), NOW, direct=True)
    assert statuses(final(effects))[CARL] is Status.OUTSIDE
    assert final(effects).doubtful


def test_after_a_forged_part_in_a_ttl_flood_members_are_recalled() -> None:
    # Otherwise the member whose answer was forged would count as outside.
    asked = Asked(Harness((ANNA, BERT)), Ball(2))
    asked.engine.local_found(asked.query_id, (), NOW)
    asked.engine.receive(ANNA, Part(asked.copies[ANNA].token, bytes(1100)), NOW)
    asked.answer(ANNA)
    effects = asked.answer(BERT)
    recalled = {
        e.peer for e in effects if isinstance(e, SendDirect) and isinstance(e.message, Recall)
    }
    assert recalled == {CARL, DORA}


def test_a_failed_search_of_the_own_archive_is_not_outside_the_ttl_flood() -> None:
    asked = Asked(Harness((ANNA, BERT)), Ball(1))
    asked.answer(ANNA)
    asked.answer(BERT)
    now = NOW
    effects: list[Effect] = []
    while not [e for e in effects if isinstance(e, DeliverFinal)]:
        now = asked.engine.next_deadline() or 0
        effects = asked.engine.wake(now)
    assert statuses(final(effects))[ME] is Status.FAILED


def test_everyone_is_asked_by_default_in_a_mesh_of_any_size() -> None:
    assert Harness().engine.default_scope() == Everyone()
    many = {n: Member(n, "m", Role.MEMBER) for n in [node(str(i)) for i in range(1000)]}
    assert Harness((), {**EVERYBODY, **many}).engine.default_scope() == Everyone()


# ---------------------------------------------------------------- limits and cancelling


@pytest.mark.parametrize("ttl", [0, 17])
def test_a_ttl_flood_beyond_the_limits_is_refused(ttl: int) -> None:
    with pytest.raises(LocalFault, match="TTL"):
        Harness().engine.ask(CT, Ball(ttl), NOW)


@pytest.mark.parametrize("budget_us", [0, 31 * SECOND])
def test_a_budget_beyond_the_limits_is_refused(budget_us: int) -> None:
    with pytest.raises(LocalFault, match="30 s"):
        Harness().engine.ask(CT, Everyone(), NOW, budget_us=budget_us)


def test_a_query_too_large_to_send_is_refused() -> None:
    long = Query(CT.level, ((0x0020000D, tuple("1." + "2" * 62 for _ in range(500))),))
    with pytest.raises(LocalFault, match=str(MAX_QUERY_BYTES)):
        Harness().engine.ask(long, Everyone(), NOW)


def test_asking_too_often_is_refused_with_the_time_to_wait() -> None:
    harness = Harness(ALL)
    for _ in range(20):
        harness.engine.ask(CT, Everyone(), NOW)
    with pytest.raises(Unavailable, match="Wait"):
        harness.engine.ask(CT, Everyone(), NOW)


def test_too_many_open_queries_are_refused() -> None:
    harness = Harness(ALL)
    now = NOW
    for _ in range(MAX_OWN_QUERIES):
        now += 10_000
        harness.engine.ask(CT, Everyone(), now)
    with pytest.raises(Unavailable, match="open"):
        harness.engine.ask(CT, Everyone(), now)


def test_cancelling_informs_the_neighbours_and_ends_the_query_at_once() -> None:
    asked = Asked(Harness(ALL))
    asked.answer(ANNA)
    effects = asked.engine.cancel(asked.query_id, NOW + 5)
    assert sent(effects) == [Cancel(asked.query_id)] * 3
    report = final(effects)
    assert report.cancelled
    assert not report.complete
    assert asked.engine.cancel(asked.query_id, NOW) == []


def test_an_own_query_that_returns_is_a_repeat() -> None:
    asked = Asked(Harness(ALL))
    back = Ask(77, 0, 3, 5_000, asked.copies[ANNA].body, asked.copies[ANNA].signature)
    assert sent(asked.engine.receive(BERT, back, NOW)) == [Got(77), Closed(77)]


def test_an_answer_of_a_node_that_is_not_a_member_is_reported() -> None:
    asked = Asked(Harness((ANNA, BERT)))
    ask = asked.copies[ANNA]
    (part,) = asked.harness.answer(OUTSIDER, ask)
    effects = asked.engine.receive(ANNA, Part(ask.token, part), NOW)
    assert only(ReportFault, effects)


def test_a_text_query_leaves_unchanged_and_its_report_counts_unindexed_studies() -> None:
    harness, query = Harness((ANNA, BERT)), Query(Level.STUDY, text="lung")
    query_id, effects = harness.engine.ask(query, Ball(1), NOW)
    asks = {peer: only(Ask, sent(effects, peer)) for peer in (ANNA, BERT)}
    assert ask_body_of(asks[ANNA].body).query == query
    effects = harness.engine.local_found(query_id, (), NOW)
    for peer, changes in ((ANNA, {}), (BERT, {"unindexed": 2})):
        (part,) = harness.answer(peer, asks[peer], (ROW,), changes=changes)
        for message in (Part(asks[peer].token, part), Closed(asks[peer].token)):
            effects += harness.engine.receive(peer, message, NOW)
    members = {each.node: (each.status, each.unindexed) for each in final(effects).members}
    assert (members[ANNA], members[BERT]) == ((Status.ANSWERED, 0), (Status.ANSWERED, 2))
