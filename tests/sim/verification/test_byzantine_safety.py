"""Each safety rule for meshes with malicious members detects a violation."""

import pytest

from meshpacs.common.ids import SECOND, QueryId
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.answers import AskBody
from meshpacs.mesh.protocol.codec import pack, unpack
from meshpacs.mesh.protocol.messages import Ask, Part, Recall
from meshpacs.mesh.protocol.own_queries import query_id_of
from meshpacs.query.query import CompletenessReport, MemberAnswer, Status
from meshpacs_sim.graphs import topologies
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.byzantine import INVENTIONS, PRUNING_TRICKS, TRICKS, LyingMember
from meshpacs_sim.simulation.events import DIRECT
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification import liveness
from meshpacs_sim.verification.byzantine_safety import (
    FailureStatusesAreJustified,
    FloodsAreLimited,
    OldBootNumbersAreRefused,
    OnlyGenuineQueriesAreSearched,
    OnlyTheOriginGetsRecalledAnswers,
    OutsideMeansOutOfReach,
    RelayedBytesAreLimited,
)
from meshpacs_sim.verification.liveness import WRONG_CLOCK_US
from meshpacs_sim.verification.safety import Violation
from tests.sim.verification.stopped_world import SentAsks, stopped


def forged(sent: SentAsks, world: World, **changes: object) -> tuple[QueryId, Ask]:
    """A query that its origin never sent: the sent one with changes in its body."""
    ask = sent.asks[0][2]
    packed = pack(replace(unpack(AskBody, ask.body), **changes))
    return query_id_of(packed), replace(ask, body=packed)


def test_a_search_for_a_forged_query_is_detected() -> None:
    checker, world, sent = stopped(OnlyGenuineQueriesAreSearched)
    genuine = world.queries[0].query_id
    checker.arrived(world.now, 0, 1, sent.asks[0][2], 1)
    checker.searching(world.now, 1, genuine)
    query_id, ask = forged(sent, world, counter=77)
    checker.searching(world.now, 1, query_id)  # not seen on any link, so it may be its own
    checker.arrived(world.now, 3, 1, ask, 1)
    with pytest.raises(Violation, match="1 searches for what 0 never asked"):
        checker.searching(world.now, 1, query_id)
    world.hosts[0].malicious = True
    checker.searching(world.now, 1, query_id)


def test_an_answer_to_a_recall_from_another_than_the_origin_is_detected() -> None:
    checker, world, sent = stopped(OnlyTheOriginGetsRecalledAnswers)
    ask = sent.asks[0][2]
    checker.sent(world.now, 0, 2, Recall(50, 100, ask.body, ask.signature), DIRECT)
    checker.sent(world.now, 2, 0, Part(50, b""), DIRECT)
    checker.sent(world.now, 3, 2, Recall(51, 100, ask.body, ask.signature), DIRECT)
    with pytest.raises(Violation, match="2 gives 3"):
        checker.sent(world.now, 2, 3, Part(51, b""), DIRECT)
    world.hosts[2].malicious = True
    checker.sent(world.now, 2, 3, Part(51, b""), DIRECT)


def test_a_search_for_a_query_with_an_old_boot_number_is_detected() -> None:
    checker, world, sent = stopped(OldBootNumbersAreRefused)
    boot = world.hosts[0].stored_boot
    old, old_ask = forged(sent, world, boot=boot)
    new, new_ask = forged(sent, world, boot=boot + 1)
    for ask in (new_ask, old_ask):
        checker.arrived(world.now, 0, 1, ask, 1)
    checker.searching(world.now, 1, old)
    checker.searching(world.now, 1, new)
    with pytest.raises(Violation, match="1 searches for boot"):
        checker.searching(world.now, 1, old)
    checker.fault(world.now, "roll_back 1")
    checker.searching(world.now, 1, old)


@pytest.mark.parametrize(
    ("status", "skew_us"),
    [
        (Status.REFUSED, 0),
        (Status.UNSUPPORTED, 0),
        (Status.BUSY, 0),
        (Status.FAILED, 0),
        (Status.SKEWED, WRONG_CLOCK_US),
    ],
)
def test_a_failure_status_without_a_reason_is_detected(status: Status, skew_us: int) -> None:
    checker, world, _ = stopped(FailureStatusesAreJustified)
    query, node = world.queries[0], world.hosts[1].node
    report = CompletenessReport(query.query_id, (MemberAnswer(node, status, skew_us=skew_us),), 1)
    with pytest.raises(Violation, match=f"0 reports 1 as {status.value}"):
        checker.finished(world.now, 0, query.query_id, report)
    world.hosts[1].malicious = True
    checker.finished(world.now, 0, query.query_id, report)


def test_a_failure_status_with_a_reason_is_accepted() -> None:
    checker, world, _ = stopped(FailureStatusesAreJustified)
    query = world.queries[0]

    def report(index: int, status: Status, skew_us: int = 0) -> None:
        member = MemberAnswer(world.hosts[index].node, status, skew_us=skew_us)
        checker.finished(
            world.now, 0, query.query_id, CompletenessReport(query.query_id, (member,), 1)
        )

    checker.found(world.now, 1, query.query_id, None)
    report(1, Status.FAILED)
    report(0, Status.FAILED)
    faults.set_clock(world, 2, WRONG_CLOCK_US)
    faults.set_clock(world, 2, 0)
    report(2, Status.SKEWED, WRONG_CLOCK_US)
    with pytest.raises(Violation, match="skewed"):
        report(2, Status.SKEWED, 100 * SECOND)
    world.hosts[0].malicious = True
    report(1, Status.BUSY)


def test_a_member_in_reach_reported_as_outside_is_detected() -> None:
    for doubtful, cancelled in ((True, False), (False, True), (False, False)):
        checker, world, _ = stopped(OutsideMeansOutOfReach)
        query = world.queries[0]
        outside = [MemberAnswer(world.hosts[index].node, Status.OUTSIDE) for index in (1, 2)]
        report = CompletenessReport(query.query_id, tuple(outside), 1, cancelled, doubtful)
        if doubtful or cancelled:
            checker.finished(world.now, 0, query.query_id, report)
            continue
        with pytest.raises(Violation, match="1 is outside; it is 1 hops away"):
            checker.finished(world.now, 0, query.query_id, report)


def test_a_member_behind_a_broken_link_or_a_liar_may_be_outside() -> None:
    checker, world, _ = stopped(OutsideMeansOutOfReach)
    query = world.queries[0]
    far = CompletenessReport(
        query.query_id, (MemberAnswer(world.hosts[2].node, Status.OUTSIDE),), 1
    )
    near = replace(far, members=(MemberAnswer(world.hosts[1].node, Status.OUTSIDE),))
    for a, b in ((0, 1), (0, 3)):
        faults.break_link(world, a, b)
    checker.finished(world.now, 0, query.query_id, far)
    checker, world, _ = stopped(OutsideMeansOutOfReach)
    checker.fault(world.now, "stop_lying 3")
    checker.finished(world.now, 0, world.queries[0].query_id, near)


@pytest.mark.parametrize("how", ["searched", "forwarded"])
def test_handling_more_queries_than_allowed_is_detected(how: str) -> None:
    checker, world, sent = stopped(FloodsAreLimited)

    def handle(count: int) -> None:
        query_id, ask = forged(sent, world, counter=1000 + count)
        checker.arrived(world.now, 0, 1, ask, 1)
        if how == "searched":
            checker.searching(world.now, 1, query_id)
        else:
            checker.sent(world.now, 1, 2, ask, 1)

    for count in range(81):
        handle(count)
    handle(80)  # the same query again
    with pytest.raises(Violation, match="1 handles more queries of 0"):
        handle(81)
    world.now += 10 * SECOND
    handle(82)


def test_relaying_too_many_bytes_is_detected() -> None:
    checker, world, sent = stopped(RelayedBytesAreLimited)
    part = Part(9, bytes(1 << 20))
    for _ in range(20):
        checker.sent(world.now, 1, 0, part, 1)
    with pytest.raises(Violation, match="1 relays"):
        checker.sent(world.now, 1, 0, part, 1)
    checker.sent(world.now, 0, 1, replace(sent.asks[0][2], token=9), 1)
    checker.sent(world.now, 1, 0, part, 1)


# ---------------------------------------------------------------- liveness


def test_an_honest_member_that_does_not_answer_is_detected() -> None:
    world = World(2, topologies.ring(4))
    world.run(SECOND)
    world.hosts[1].message_filter = LyingMember(world, 1, 0)
    faults.crash(world, 2)
    with pytest.raises(Violation, match=r"HonestMembersAnswer: .* while"):
        liveness.honest_members_answer(world)


def test_a_wrong_clock_that_is_not_reported_is_detected() -> None:
    world = World(1, topologies.ring(4))
    world.run(SECOND)
    liveness.wrong_clocks_are_reported(world)
    faults.crash(world, 3)
    with pytest.raises(Violation, match="WrongClocksAreReported"):
        liveness.wrong_clocks_are_reported(world)


def test_a_rollback_after_a_fast_clock_makes_a_member_outdated() -> None:
    world = World(1, topologies.complete(4), relink_us=SECOND)
    world.run(SECOND)
    faults.back_up(world, 2)
    faults.set_clock(world, 2, 200 * SECOND)
    faults.crash(world, 2)
    faults.restart(world, 2)
    world.run(world.now + 5 * SECOND)
    world.finish(world.ask(2))
    faults.crash(world, 2)
    faults.roll_back(world, 2)
    faults.set_clock(world, 2, 0)
    faults.restart(world, 2)
    world.run(world.now + 5 * SECOND)
    assert liveness.outdated(world) == [2]
    assert {query.origin for query in liveness.everybody_answers(world)} == {0, 1, 3}
    world.run(world.now + 200 * SECOND)
    faults.crash(world, 2)
    faults.restart(world, 2)
    world.run(world.now + 5 * SECOND)
    assert liveness.outdated(world) == []
    liveness.everybody_answers(world, origins=[2])


def test_every_trick_has_a_method_and_is_used() -> None:
    used = {
        name
        for number in range(8)
        for name in LyingMember(World(number, topologies.ring(4)), 1, number)._tricks
    }
    assert used == {*TRICKS, *PRUNING_TRICKS}
    for name in (*used, *INVENTIONS):
        assert callable(getattr(LyingMember, f"_{name}"))
