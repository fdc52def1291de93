"""Bugs planted in the protocol engine, one at a time, are detected by the rules that they break.

Each bug has a seed whose run is known to trigger it.
"""

from collections.abc import Callable
from typing import Any

import pytest

from meshpacs.mesh.protocol import own_queries
from meshpacs.mesh.protocol.admission_control import AdmissionControl
from meshpacs.mesh.protocol.answers import AnswerReader
from meshpacs.mesh.protocol.deduplication import ReplayFilter
from meshpacs.mesh.protocol.flood import Flood
from meshpacs.mesh.protocol.own_queries import OwnQueries
from meshpacs.mesh.protocol.received_queries import ReceivedQueries
from meshpacs_sim.verification.fault_runs import run_with_faults
from meshpacs_sim.verification.safety import Violation
from tests.sim.verification.planted_bugs import edited

pytestmark = pytest.mark.release

HARMFUL: dict[str, tuple[object, str, str, str, str, tuple[str, ...], int]] = {
    "the signature of a query is not checked": (
        AdmissionControl,
        "signed_by_member",
        "if not self._crypto.verify(origin, ASK_CONTEXT, packed, signature):",
        "if False:",
        "OnlyGenuineQueriesAreSearched",
        ("liar",),
        2,
    ),
    "the signature of a second copy is not checked": (
        ReceivedQueries,
        "_on_longer_reach",
        "if not self._admission_control.signed_by_member(body.origin, ask.body, ask.signature):",
        "if False:",
        "NoFalseAccusations",
        ("liar",),
        42,
    ),
    "the signature of an answer is not checked": (
        AnswerReader,
        "_verify",
        "if not self._crypto.verify(responder, DONE_CONTEXT, answer.done, answer.signature):",
        "if False:",
        "FailureStatusesAreJustified",
        ("liar",),
        7,
    ),
    "the signature of a receipt is not checked": (
        own_queries,
        "read_receipt",
        "if not crypto.verify(responder, RECEIPT_CONTEXT, query_id + fields, signature):",
        "if False:",
        "AnswersAreReportedCorrectly",
        ("liar",),
        0,
    ),
    "queries of others are not counted": (
        AdmissionControl,
        "decide",
        "if busy or self._rate_limiter.wait_us(body.origin, now, interval):",
        "if busy:",
        "FloodsAreLimited",
        ("flood",),
        0,
    ),
    "a busy node forwards queries": (
        ReceivedQueries,
        "_on_new_query",
        "if decision.forward:\n        wave_id, asks",
        "if True:\n        wave_id, asks",
        "FloodsAreLimited",
        ("flood",),
        0,
    ),
    "false hops are forwarded": (
        ReceivedQueries,
        "receive_ask",
        "hops = min(ask.hops, MAX_MEMBERS)",
        "hops = ask.hops",
        "TtlAndTimeDecrease",
        ("liar",),
        0,
    ),
    "a false remaining time is forwarded": (
        ReceivedQueries,
        "receive_ask",
        "remaining_ms = min(ask.remaining_ms, budget_ms)",
        "remaining_ms = ask.remaining_ms",
        "TtlAndTimeDecrease",
        ("liar",),
        0,
    ),
    "a ball can go further than its origin allowed": (
        ReceivedQueries,
        "_check",
        "if body.ttl0 and ask.ttl + ask.hops > body.ttl0:",
        "if False:",
        "TtlAndTimeDecrease",
        ("liar",),
        1,
    ),
    "any node can recall a query": (
        ReceivedQueries,
        "receive_recall",
        "if body.origin != peer:",
        "if False:",
        "OnlyTheOriginGetsRecalledAnswers",
        ("liar",),
        2,
    ),
    "a query from a wrong clock is not answered": (
        AdmissionControl,
        "decide",
        "return Decision(Status.SKEWED, skew)",
        "return None",
        "WrongClocksAreReported",
        ("snap",),
        0,
    ),
    "the clock of a query is not checked": (
        AdmissionControl,
        "decide",
        "if abs(skew) > self._settings.skew_us:",
        "if False:",
        "WrongClocksAreReported",
        ("snap",),
        0,
    ),
    "parts of different senders are joined": (
        AnswerReader,
        "_add",
        "key = (token, piece.responder)",
        "key = (0, piece.responder)",
        "HonestMembersAnswer",
        ("liar",),
        19,
    ),
    "no member is recalled": (
        OwnQueries,
        "on_flood_closed",
        "query.waiting.append(node)",
        "pass",
        "HonestMembersAnswer",
        ("liar",),
        3,
    ),
    "silent members are not pinged": (
        OwnQueries,
        "_ping_silent",
        "if node not in self._neighbours and",
        "if False and",
        "HonestMembersAnswer",
        ("liar", "dark"),
        34,
    ),
    "no report is doubtful": (
        OwnQueries,
        "_finish",
        "doubtful = query.failed and",
        "doubtful = False and",
        "OutsideMeansOutOfReach",
        ("freeze", "snap", "half_open"),
        0,
    ),
    "a ball that a member did not forward counts as complete": (
        OwnQueries,
        "on_flood_closed",
        "query.reader.spoiled or not_forwarded",
        "query.reader.spoiled",
        "OutsideMeansOutOfReach",
        ("clock",),
        0,
    ),
    "waves have no deadline": (
        Flood,
        "on_deadline",
        "return self._end(wave_id, wave)",
        "return []",
        "OneClosedForEachAsk",
        ("stuck_disk",),
        0,
    ),
    "a second answer of one member counts": (
        OwnQueries,
        "add_remote",
        " or done.responder in query.answers",
        "",
        "AnswersAreReportedCorrectly",
        ("liar",),
        0,
    ),
    "Cancel ends the waves of other neighbours": (
        Flood,
        "cancel",
        "if wave.parent == parent:",
        "if True:",
        "OneClosedForEachAsk",
        ("liar",),
        2,
    ),
    "an older boot number is accepted": (
        ReplayFilter,
        "fresh",
        "if boot < window.boot:\n        return window.boot > now_s + CLOCK_SLACK_S",
        "if boot < window.boot:\n        return True",
        "OldBootNumbersAreRefused",
        ("liar", "crash"),
        7,
    ),
}
"""By name: class or module, function, old and new source, the rule that the bug breaks, and the
faults and the seed of the run."""

IN_FULL_FLOODS = (
    "the signature of a second copy is not checked",
    "false hops are forwarded",
    "parts of different senders are joined",
    "no member is recalled",
    "silent members are not pinged",
)
"""Their runs do not prune: a second flood would make up for most of them."""


@pytest.mark.slow
@pytest.mark.parametrize("bug", HARMFUL)
def test_each_planted_bug_that_helps_a_liar_breaks_its_rule(
    bug: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner, name, old, new, rule, faults, seed = HARMFUL[bug]
    real: Callable[..., Any] = getattr(owner, name)
    monkeypatch.setattr(owner, name, edited(real, old, new))
    with pytest.raises(Violation) as caught:
        run_with_faults(seed, only=faults, pruning=bug not in IN_FULL_FLOODS)
    assert caught.value.rule == rule, str(caught.value)
