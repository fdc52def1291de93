"""Each safety and liveness rule detects a violation, single events and bugs in the engine alike."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshpacs.common.ids import SECOND, QueryId
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.deduplication import ReplayFilter, SeenQueries
from meshpacs.mesh.protocol.effects import DeliverFinal, DeliverRows, Effect, Send, SendDirect
from meshpacs.mesh.protocol.flood import Flood
from meshpacs.mesh.protocol.messages import Ask, Cancel, Closed, Got, Ping, Recall
from meshpacs.mesh.protocol.neighbours import FailureDetector
from meshpacs.mesh.protocol.own_queries import OwnQueries
from meshpacs.mesh.protocol.received_queries import AnswerStore
from meshpacs.query.query import Ball, CompletenessReport, MemberAnswer, Row, Status
from meshpacs_sim import __main__ as command
from meshpacs_sim.graphs import topologies
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.events import DIRECT, UNLINKED
from meshpacs_sim.simulation.fake_archive import clinic, every_study
from meshpacs_sim.simulation.observers import MessageCounter
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification import liveness, message_counts
from meshpacs_sim.verification.byzantine_safety import SAFETY
from meshpacs_sim.verification.fault_runs import run_with_faults
from meshpacs_sim.verification.safety import (
    AnswersAreReportedCorrectly,
    CompleteWithoutFaults,
    DirectLinksCarryRecallsOnly,
    EvaluatedOnce,
    NoFalseAccusations,
    NoStateLeft,
    NotBeyondTheTtl,
    OneClosedForEachAsk,
    OneFinal,
    ReportNamesEveryMember,
    TtlAndTimeDecrease,
    Violation,
)
from tests.sim.verification.stopped_world import SentAsks, stopped

pytestmark = pytest.mark.expensive

QUERY = QueryId(b"a query's number")
ROWS: tuple[Row, ...] = clinic(1, 0, 3).search(every_study())[0]


# ---------------------------------------------------------------- violations by single events


def test_a_violation_names_rule_seed_graph_and_time() -> None:
    checker, world, _ = stopped(NoFalseAccusations)
    with pytest.raises(Violation, match=r"seed 1, ring\(4\), at 1000000 us") as caught:
        checker.peer_fault(world.now, 1, 2, "nothing")
    assert caught.value.rule == "NoFalseAccusations"


def test_a_got_or_closed_without_an_ask_is_detected() -> None:
    for message in (Got(99), Closed(99)):
        checker, world, _ = stopped(OneClosedForEachAsk)
        with pytest.raises(Violation, match="never asked"):
            checker.sent(world.now, 1, 0, message, world.hosts[1].links[0])


def test_a_second_closed_and_a_repeated_token_are_detected() -> None:
    checker, world, sent = stopped(OneClosedForEachAsk)
    src, dst, ask, serial = sent.asks[0]
    checker.arrived(world.now, src, dst, ask, serial)
    checker.sent(world.now, dst, src, Closed(ask.token), serial)
    with pytest.raises(Violation, match="twice"):
        checker.sent(world.now, dst, src, Closed(ask.token), serial)
    with pytest.raises(Violation, match="uses token"):
        checker.sent(world.now, src, dst, ask, serial)
    checker.sent(world.now, src, dst, ask, UNLINKED)  # dropped


def test_an_ask_without_got_or_closed_is_detected_at_the_end() -> None:
    for answer in (None, Got):
        checker, world, sent = stopped(OneClosedForEachAsk)
        src, dst, ask, serial = sent.asks[0]
        checker.arrived(world.now, src, dst, ask, serial)
        if answer:
            checker.sent(world.now, dst, src, answer(ask.token), serial)
        with pytest.raises(Violation, match="never closed" if answer else "never acknowledged"):
            checker.ended(world.now)


def test_a_cancelled_ask_need_not_be_closed() -> None:
    checker, world, sent = stopped(OneClosedForEachAsk)
    src, dst, ask, serial = sent.asks[0]
    checker.arrived(world.now, src, dst, ask, serial)
    checker.arrived(world.now, src, dst, Cancel(world.queries[0].query_id), serial)
    checker.ended(world.now)


def test_a_recall_is_closed_once_however_often_it_is_answered() -> None:
    checker, world, sent = stopped(OneClosedForEachAsk)
    ask = sent.asks[0][2]
    checker.sent(world.now, 0, 2, Recall(50, 100, ask.body, ask.signature), DIRECT)
    checker.sent(world.now, 2, 0, Got(50), DIRECT)
    checker.sent(world.now, 2, 0, Closed(50), DIRECT)
    with pytest.raises(Violation, match="never asked"):
        checker.sent(world.now, 2, 0, Closed(50), DIRECT)


def test_an_ask_that_a_liar_repeats_is_closed_each_time() -> None:
    checker, world, sent = stopped(OneClosedForEachAsk)
    src, dst, ask, serial = sent.asks[0]
    world.hosts[src].malicious = True
    checker.sent(world.now, src, dst, ask, serial)
    for _ in range(2):
        checker.arrived(world.now, src, dst, ask, serial)
        checker.sent(world.now, dst, src, Got(ask.token), serial)
    checker.sent(world.now, dst, src, Closed(ask.token), serial)
    with pytest.raises(Violation, match="never closed"):
        checker.ended(world.now)
    checker.sent(world.now, dst, src, Closed(ask.token), serial)
    checker.ended(world.now)
    with pytest.raises(Violation, match="twice"):
        checker.sent(world.now, dst, src, Closed(ask.token), serial)
    world.hosts[dst].malicious = True
    checker.sent(world.now, dst, src, Closed(ask.token), serial)


def test_accusations_and_suspicions_among_honest_members_are_detected() -> None:
    checker, world, _ = stopped(NoFalseAccusations)
    with pytest.raises(Violation, match="1 suspects 2"):
        checker.suspected(world.now, 1, 2, "nothing")
    world.hosts[3].malicious = True
    checker.suspected(world.now, 1, 2, "an answer that it relayed from 3")
    checker.peer_fault(world.now, 1, 3, "a wrong signature")
    with pytest.raises(Violation, match="1 accuses 2"):
        checker.peer_fault(world.now, 1, 2, "nothing")


def test_a_second_search_is_detected_except_after_a_restart() -> None:
    checker, world, _ = stopped(EvaluatedOnce)
    checker.searching(world.now, 1, QUERY)
    world.hosts[1].incarnation += 1
    checker.searching(world.now, 1, QUERY)
    with pytest.raises(Violation, match="again"):
        checker.searching(world.now, 1, QUERY)


@pytest.mark.parametrize(
    ("changes", "what"),
    [
        ({"ttl": 2}, "claims"),
        ({"ttl": -1}, "TTL"),
        ({"ttl": 1, "hops": 1}, "TTL"),
        ({"remaining_ms": 9_901}, "ms"),
        ({"remaining_ms": 0}, "ms"),
    ],
)
def test_a_ttl_or_time_that_does_not_decrease_is_detected(
    changes: dict[str, Any], what: str
) -> None:
    checker, world, sent = stopped(TtlAndTimeDecrease)
    src, dst, ask, serial = sent.asks[0]
    # The receiver forwards more TTL or time than it received.
    checker.arrived(world.now, src, dst, ask, serial)
    good = replace(ask, ttl=0, hops=2, remaining_ms=ask.remaining_ms - 100)
    checker.sent(world.now, dst, 2, good, 9)
    with pytest.raises(Violation, match=what):
        checker.sent(world.now, dst, 2, replace(good, **changes), 9)


def test_an_ask_forwarded_without_ttl_is_detected() -> None:
    checker, world, sent = stopped(TtlAndTimeDecrease)
    src, dst, ask, serial = sent.asks[0]
    checker.arrived(world.now, src, dst, replace(ask, ttl=0, hops=2), serial)
    with pytest.raises(Violation, match="received TTL 0"):
        checker.sent(world.now, dst, 2, replace(ask, ttl=0, hops=2, remaining_ms=9_000), 9)


def test_an_ask_beyond_the_ttl_is_detected() -> None:
    checker = NotBeyondTheTtl()
    sent = SentAsks()
    world = World(1, topologies.ring(8), observers=[checker, sent])
    world.ask(0, scope=Ball(2))
    with pytest.raises(Violation, match="3 hops from 0"):
        checker.arrived(world.now, 2, 3, sent.asks[0][2], 1)
    # A malicious member can open a link to anybody and send the Ask there. Honest members must not
    # forward it.
    world.hosts[0].malicious = True
    checker.arrived(world.now, 0, 4, sent.asks[0][2], UNLINKED)
    with pytest.raises(Violation, match="3 hops from 0"):
        checker.arrived(world.now, 4, 5, sent.asks[0][2], 1)


def test_rows_after_the_final_and_a_second_final_are_detected() -> None:
    checker, world, _ = stopped(OneFinal)
    query_id = world.queries[0].query_id
    checker.delivered(world.now, 0, query_id, world.hosts[1].node, ())
    checker.finished(world.now, 0, query_id, CompletenessReport(query_id, (), 1))
    with pytest.raises(Violation, match="rows"):
        checker.delivered(world.now, 0, query_id, world.hosts[1].node, ())
    with pytest.raises(Violation, match="final"):
        checker.finished(world.now, 0, query_id, CompletenessReport(query_id, (), 1))


@pytest.mark.parametrize(
    ("found", "delivered", "status", "reported_rows"),
    [
        (None, ROWS, Status.ANSWERED, 3),
        (ROWS, ROWS[:2], Status.ANSWERED, 2),
        (ROWS, ROWS, Status.ANSWERED, 2),
        (ROWS, None, Status.ANSWERED, 0),
        (ROWS, ROWS, Status.UNREACHABLE, 3),
        (ROWS, ROWS[1:], Status.TRUNCATED, 2),
        (None, None, Status.REFUSED, 1),
    ],
)
def test_reported_answers_that_differ_from_the_search_are_detected(
    found, delivered, status: Status, reported_rows: int
) -> None:
    checker, world, _ = stopped(AnswersAreReportedCorrectly)
    node = world.hosts[1].node
    checker.found(world.now, 1, QUERY, found)
    if delivered is not None:
        checker.delivered(world.now, 0, QUERY, node, delivered)
    report = CompletenessReport(QUERY, (MemberAnswer(node, status, reported_rows),), 1)
    with pytest.raises(Violation, match="reports 1"):
        checker.finished(world.now, 0, QUERY, report)


def test_rows_delivered_twice_are_detected() -> None:
    checker, world, _ = stopped(AnswersAreReportedCorrectly)
    checker.delivered(world.now, 0, QUERY, world.hosts[1].node, ROWS)
    with pytest.raises(Violation, match="twice"):
        checker.delivered(world.now, 0, QUERY, world.hosts[1].node, ROWS)


def test_a_report_that_omits_a_member_is_detected() -> None:
    checker, world, _ = stopped(ReportNamesEveryMember)
    members = tuple(MemberAnswer(node, Status.ANSWERED) for node in sorted(world.members))
    checker.finished(world.now, 0, QUERY, CompletenessReport(QUERY, members, 1))
    with pytest.raises(Violation, match="3 of 4"):
        checker.finished(world.now, 0, QUERY, CompletenessReport(QUERY, members[1:], 1))


def test_an_ask_over_a_direct_link_is_detected() -> None:
    checker, world, sent = stopped(DirectLinksCarryRecallsOnly)
    checker.sent(world.now, 0, 2, Ping(1), DIRECT)
    with pytest.raises(Violation, match="directly"):
        checker.sent(world.now, 0, 2, sent.asks[0][2], DIRECT)


def test_state_left_after_all_deadlines_is_detected() -> None:
    checker, world, _ = stopped(NoStateLeft)
    checker.ended(world.now)  # the deadline has not passed
    world.now += 20 * SECOND
    with pytest.raises(Violation, match=r"0 still has \{'waves': 1, 'branches': 2"):
        checker.ended(world.now)


def test_missing_or_late_answers_without_any_fault_are_detected() -> None:
    checker, world, _ = stopped(CompleteWithoutFaults)
    query = world.queries[0]
    silent = CompletenessReport(
        query.query_id, (MemberAnswer(world.hosts[1].node, Status.UNREACHABLE),), 1
    )
    with pytest.raises(Violation, match="reports 1 as unreachable"):
        checker.finished(world.now, 0, query.query_id, silent)
    with pytest.raises(Violation, match="deadline"):
        checker.finished(
            query.deadline, 0, query.query_id, CompletenessReport(query.query_id, (), 1)
        )
    checker.finished(world.now, 0, query.query_id, replace(silent, cancelled=True))
    faults.break_link(world, 0, 1)
    checker.finished(world.now, 0, query.query_id, silent)


def test_a_missing_or_late_final_is_detected() -> None:
    world = World(1, topologies.ring(4))
    world.run(SECOND)
    query = world.ask(0)
    liveness.every_query_ends(world)
    world.now = query.deadline + 1
    with pytest.raises(Violation, match="waits for its final"):
        liveness.every_query_ends(world)
    query.report, query.finished_at = CompletenessReport(query.query_id, (), 1), world.now + SECOND
    with pytest.raises(Violation, match="late"):
        liveness.every_query_ends(world)
    query.frozen = True
    liveness.every_query_ends(world)


def test_a_member_that_does_not_answer_after_the_repair_is_detected() -> None:
    world = World(1, topologies.ring(4))
    world.run(SECOND)
    faults.crash(world, 2)
    with pytest.raises(Violation, match="1 still misses 2 unreachable"):
        liveness.everybody_answers(world, patience_us=10 * SECOND)


# ---------------------------------------------------------------- bugs planted in the engine

Broken = Callable[..., Any]


def more(what: Callable[[list[Effect]], list[Effect]]) -> Callable[[Broken], Broken]:
    """Patch a method to change the effects that it returns."""

    def wrap(real: Broken) -> Broken:
        return lambda self, *given, **named: what(real(self, *given, **named))

    return wrap


def instead(value: object) -> Callable[[Broken], Broken]:
    """Patch a method to return this value."""
    return lambda real: lambda self, *given, **named: value


def asks(change: Callable[[Ask], Ask]) -> Callable[[Broken], Broken]:
    """Patch a method to change every Ask among its effects."""
    return more(
        lambda effects: [
            Send(e.peer, change(e.message))
            if isinstance(e, Send) and isinstance(e.message, Ask)
            else e
            for e in effects
        ]
    )


def lying(real: Broken) -> Broken:
    """Report missing members as answered."""
    return lambda self, inquiry, node: replace(real(self, inquiry, node), status=Status.ANSWERED)


def forgetful(real: Broken) -> Broken:
    """Record when a member was heard last, but keep it in the list of silent members."""

    def heard(self: FailureDetector, node: Any, now: int) -> None:
        self._heard[node] = now

    return heard


PLANTED: dict[str, tuple[tuple[tuple[type, str, Callable[[Broken], Broken]], ...], set[str]]] = {
    "no deduplication": (
        ((SeenQueries, "largest_ttl", instead(None)), (ReplayFilter, "fresh", instead(True))),
        {"EvaluatedOnce"},
    ),
    "a wave never closes": (
        ((Flood, "_end", instead([])),),
        {"CompleteWithoutFaults", "OneClosedForEachAsk", "NoStateLeft"},
    ),
    "a wave closes twice": (
        ((Flood, "_end", more(lambda effects: effects + effects)),),
        {"OneClosedForEachAsk"},
    ),
    "relays drop answers": (
        ((Flood, "on_part", instead([])),),
        {"Identities", "OutsideMeansOutOfReach"},
    ),
    "relays drop receipts": (
        ((Flood, "on_receipts", instead([])),),
        {"Identities"},
    ),
    "TTL does not fall": (
        ((Flood, "_forward", asks(lambda ask: replace(ask, ttl=ask.ttl + 1))),),
        {"TtlAndTimeDecrease"},
    ),
    "time does not fall": (
        ((Flood, "_forward", asks(lambda ask: replace(ask, remaining_ms=40_000))),),
        {"TtlAndTimeDecrease"},
    ),
    "all Asks have the same token": (
        ((Flood, "_forward", asks(lambda ask: replace(ask, token=7))),),
        {"OneClosedForEachAsk", "NoFalseAccusations"},
    ),
    "the flood goes by direct links": (
        (
            (
                Flood,
                "_forward",
                more(lambda effects: [SendDirect(e.peer, e.message) for e in effects]),  # type: ignore[union-attr]
            ),
        ),
        {"DirectLinksCarryRecallsOnly"},
    ),
    "a larger TTL is not forwarded": (
        (
            (
                SeenQueries,
                "largest_ttl",
                lambda real: lambda self, q: 99 if real(self, q) is not None else None,
            ),
        ),
        {"Identities"},
    ),
    "missing members are reported as answered": (
        ((OwnQueries, "_absent", lying),),
        {"AnswersAreReportedCorrectly"},
    ),
    "rows are lost on the last step": (
        (
            (
                OwnQueries,
                "_account",
                more(lambda effects: [e for e in effects if not isinstance(e, DeliverRows)]),
            ),
        ),
        {"AnswersAreReportedCorrectly"},
    ),
    "a final comes twice": (
        (
            (
                OwnQueries,
                "_finish",
                more(lambda es: [e for e in es if isinstance(e, DeliverFinal)] + es),
            ),
        ),
        {"OneFinal", "AnswersAreReportedCorrectly"},
    ),
    "no final at the deadline": (((OwnQueries, "on_deadline", instead([])),), {"EveryQueryEnds"}),
    "a silent member stays silent": (
        ((FailureDetector, "heard", forgetful),),
        {"EverybodyAnswers"},
    ),
    "stored answers do not expire": (
        ((AnswerStore, "expire", instead(None)),),
        {"NoStateLeft"},
    ),
}


def run_floods() -> None:
    for seed in (1, 3, 6, 8):
        message_counts.check_random_latencies(seed)


def run_faults() -> None:
    """A run that triggers every planted bug."""
    only = ("dark", "partition", "snap", "half_open", "slow", "broken_disk", "stuck_disk",
            "roll_back", "flood")  # fmt: skip
    run_with_faults(65, only=only)


@pytest.mark.release
@pytest.mark.parametrize("bug", PLANTED)
def test_each_planted_bug_breaks_a_rule(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    patches, rules = PLANTED[bug]
    for kind, name, wrap in patches:
        monkeypatch.setattr(kind, name, wrap(getattr(kind, name)))
    run = run_floods if "Identities" in rules else run_faults
    with pytest.raises(Violation) as caught:
        run()
    assert caught.value.rule in rules, str(caught.value)


def test_the_command_stops_at_the_first_broken_rule_and_prints_the_seed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(Flood, "_end", lambda self, number, wave: [])
    assert command.main(["nights", "--seeds", "1", "--first", "65"]) == 2
    assert command.main(["identities", "--seeds", "3", "--first", "5"]) == 2
    monkeypatch.setattr(Flood, "_end", lambda self: [])
    assert command.main(["nights", "--seeds", "1", "--first", "65"]) == 2
    output = capsys.readouterr().out
    assert "seed 65: OneClosedForEachAsk: " in output
    assert "seed 65: TypeError: " in output
    assert "again: python -m meshpacs_sim nights --first 65 --seeds 1\n" in output
    assert "seed 5: " in output
    assert "seed 6: " not in output
    assert "identities: 0 runs from seed 5" in output
    assert "verdict: a rule was broken (" in output.splitlines()[-1]


def test_a_missing_count_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MessageCounter, "arrived", lambda self, *arguments: None)
    with pytest.raises(Violation, match="repeats: 0 instead of"):
        message_counts.check_random_latencies(0)


def test_every_safety_rule_has_a_test_that_breaks_it() -> None:
    here = Path(__file__).parent
    files = (here / "test_safety.py", here / "test_byzantine_safety.py")
    text = "".join(file.read_text(encoding="utf-8") for file in files)
    for checker in SAFETY:
        assert f"stopped({checker.__name__})" in text or f"{checker.__name__}()" in text
