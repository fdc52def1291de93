"""The plan of a fetch: which leaves are asked of whom, also when holders fail."""

from collections import deque
from hashlib import sha256
from random import Random

import pytest

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import InstanceEntry, leaf_count
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.mesh.fetching import fetch_plan, partial_content
from meshpacs.mesh.fetching.fetch_plan import LISTS, MAX_WRONG, Bad, FetchPlan, LeafAccepted, Wants

ANNA, BERT, CARL = (NodeId(letter * 32) for letter in (b"a", b"b", b"c"))
NOTHING = Wants()
SLOW = 250_000
FAST = 6_250_000


class Instance:
    """A content and the number of its leaves."""

    def __init__(self, name: str, size: int) -> None:
        self.count = leaf_count(size)
        self.root = Digest(sha256(name.encode()).digest())
        self.entry = InstanceEntry(name, "1.5", "1.9", "CT", "1.2.1", size, self.root)


def small(*names: str, size: int = 1000) -> list[Instance]:
    return [Instance(name, size) for name in names]


def large(name: str, leaves: int) -> Instance:
    return Instance(name, leaves * LEAF_BYTES - 7)


def planned(
    instances: list[Instance], *holders: NodeId, window_bytes: int = fetch_plan.WINDOW_BYTES
) -> FetchPlan:
    plan = FetchPlan([i.entry for i in instances], window_bytes=window_bytes)
    for holder in holders:
        plan.add_holder(holder, [i.root for i in instances])
    return plan


def have_leaf(
    plan: FetchPlan, node: NodeId, instance: Instance, index: int = 0
) -> LeafAccepted | Bad:
    return plan.checked(node, instance.root, index, right=True)


def coming(plan: FetchPlan) -> bool:
    return plan.coming


def may_ask(plan: FetchPlan, node: NodeId) -> bool:
    return plan.may_ask(node)


def stuck(plan: FetchPlan) -> bool:
    return plan.stuck


def accepted(outcome: LeafAccepted | Bad) -> LeafAccepted:
    assert isinstance(outcome, LeafAccepted)
    return outcome


# ---------------------------------------------------------------- asking


def test_instances_are_requested_in_their_order() -> None:
    one, two, three = instances = small("b", "a", "c")
    plan = planned(instances, ANNA)
    assert plan.next_wants(ANNA) == Wants(
        (), ((one.root, 0, 1), (two.root, 0, 1), (three.root, 0, 1))
    )
    assert plan.next_wants(ANNA) == NOTHING
    assert not plan.next_wants(ANNA)


def test_a_preferred_instance_is_requested_before_the_others() -> None:
    instances = small("a", "b", "c", "d")
    plan = planned(instances, ANNA, window_bytes=1)
    plan.prefer([instances[2].root])
    requested = []
    while wants := plan.next_wants(ANNA):
        ((root, index, _),) = wants.ranges
        requested.append(root)
        plan.checked(ANNA, root, index, right=True)
    assert requested == [instances[n].root for n in (2, 0, 1, 3)]
    plan.prefer([instances[2].root])
    assert not plan.next_wants(ANNA)


def test_only_the_newest_preference_counts_and_nothing_is_left_out() -> None:
    a, b, c, d = instances = small("a", "b", "c", "d")
    plan = planned(instances, ANNA)
    plan.prefer([b.root])
    plan.prefer([d.root, c.root, d.root])
    assert [root for root, _, _ in plan.next_wants(ANNA).ranges] == [i.root for i in (d, c, a, b)]


def test_a_small_window_is_filled_up_before_it_is_empty() -> None:
    instances = small(*"abcdefgh")
    plan = planned(instances, ANNA, window_bytes=4 * instances[0].entry.size_bytes)
    assert len(plan.next_wants(ANNA).ranges) == 4
    plan.came(ANNA, instances[0].root, 0)
    assert plan.next_wants(ANNA).ranges == ((instances[4].root, 0, 1),)


def test_each_leaf_is_requested_from_one_holder() -> None:
    instances = small("a", "b", "c", size=LEAF_BYTES)
    plan = planned(instances, ANNA, BERT, window_bytes=LEAF_BYTES)
    assert plan.next_wants(ANNA).ranges == ((instances[0].root, 0, 1),)
    assert plan.next_wants(BERT).ranges == ((instances[1].root, 0, 1),)
    have_leaf(plan, BERT, instances[1])
    assert plan.next_wants(BERT).ranges == ((instances[2].root, 0, 1),)
    have_leaf(plan, BERT, instances[2])
    assert plan.next_wants(BERT) == NOTHING


def test_the_next_request_needs_free_bytes_for_a_batch() -> None:
    instances = small(*"abcdefghijklm", size=LEAF_BYTES)
    plan = planned(instances, ANNA)
    assert len(plan.next_wants(ANNA).ranges) == 8
    for instance in instances[:4]:
        assert plan.next_wants(ANNA) == NOTHING
        have_leaf(plan, ANNA, instance)
    assert len(plan.next_wants(ANNA).ranges) == 4


def test_a_received_leaf_leaves_the_window_before_it_is_verified() -> None:
    instances = small("a", "b", "c", "d", size=LEAF_BYTES // 2)
    plan = planned(instances, ANNA, BERT, window_bytes=LEAF_BYTES)
    first, second = (root for root, _, _ in plan.next_wants(ANNA).ranges)
    assert not may_ask(plan, ANNA)
    assert plan.came(ANNA, first, 0)
    assert plan.came(ANNA, second, 0)
    assert may_ask(plan, ANNA)
    assert not may_ask(plan, CARL)
    assert len(plan.next_wants(ANNA).ranges) == 2
    assert not plan.came(CARL, first, 0)
    # It is still here, so nobody else is asked for it; not even if who brought it is lost.
    plan.drop_holder(ANNA)
    assert plan.next_wants(BERT).ranges == ((instances[2].root, 0, 1), (instances[3].root, 0, 1))
    assert isinstance(plan.checked(ANNA, first, 0, right=False), Bad)
    assert accepted(have_leaf(plan, ANNA, instances[1])).whole
    have_leaf(plan, BERT, instances[2])
    have_leaf(plan, BERT, instances[3])
    assert plan.next_wants(BERT).ranges == ((first, 0, 1),)


def test_the_window_follows_the_bytes_on_the_wire() -> None:
    instances = small(*map(str, range(99)), size=LEAF_BYTES // 2)
    plan = planned(instances, ANNA, window_bytes=LEAF_BYTES)

    def next_window(times_smaller: int) -> int:
        ranges = plan.next_wants(ANNA).ranges
        for root, _, _ in ranges:
            plan.came(ANNA, root, 0)
            plan.note_sizes(ANNA, LEAF_BYTES // 2, LEAF_BYTES // 2 // times_smaller)
        return len(ranges)

    assert [next_window(100) for _ in range(7)] == [2, 3, 4, 6, 8, 8, 8]
    assert [next_window(1) for _ in range(2)] == [8, 2]


def test_coming_is_true_while_a_leaf_is_requested() -> None:
    one, two = small("one", "two")
    plan = planned([one, two], ANNA, window_bytes=1000)
    assert not coming(plan)
    plan.next_wants(ANNA)
    plan.add_holder(BERT, [two.root])
    plan.next_wants(BERT)
    assert plan.came(ANNA, one.root, 0)
    assert coming(plan)
    plan.drop_holder(BERT)
    assert not coming(plan)


def test_a_holder_gets_requests_only_for_its_contents() -> None:
    one, two = small("a", "b")
    plan = FetchPlan([one.entry, two.entry])
    plan.add_holder(ANNA, [two.root, Digest(b"?" * 32)])
    plan.add_holder(ANNA, [two.root])
    assert plan.next_wants(ANNA).ranges == ((two.root, 0, 1),)
    assert plan.next_wants(BERT) == NOTHING


def test_holders_share_the_leaves_of_a_large_content() -> None:
    big = large("x", 10)
    plan = planned([big], ANNA, BERT, window_bytes=4 * LEAF_BYTES)
    assert plan.next_wants(ANNA) == Wants((big.root,), ())
    assert plan.next_wants(BERT) == Wants((big.root,), ())
    assert plan.needs_list(big.root)
    assert plan.listed(ANNA, big.root, 0) == LeafAccepted()
    assert not plan.needs_list(big.root)
    assert plan.next_wants(ANNA).ranges == ((big.root, 0, 4),)
    assert plan.next_wants(BERT).ranges == ((big.root, 4, 4),)
    for node, index in ((BERT, 4), (ANNA, 0), (ANNA, 1), (ANNA, 2), (ANNA, 3)):
        assert not accepted(have_leaf(plan, node, big, index)).whole
    assert plan.next_wants(ANNA).ranges == ((big.root, 8, 2),)
    for index in (5, 6, 7, 8):
        assert not accepted(have_leaf(plan, BERT, big, index)).whole
    assert accepted(have_leaf(plan, ANNA, big, 9)).whole
    assert plan.done


def test_the_number_of_requested_lists_is_limited() -> None:
    several = [large(chr(ord("A") + n), 2) for n in range(3)]
    plan = planned(several, ANNA)
    plan._holders[ANNA].lists.update({Digest(bytes([n]) * 32): 64 for n in range(LISTS - 1)})
    assert plan.next_wants(ANNA).lists == (several[0].root,)
    plan._holders[ANNA].lists = {several[0].root: 64}
    assert plan.next_wants(ANNA).lists == (several[1].root, several[2].root)


def test_a_resumed_fetch_requests_only_missing_leaves() -> None:
    big, done, rest = large("x", 3), *small("a", "b")
    plan = FetchPlan([big.entry, done.entry, rest.entry], {done.root})
    plan.add_holder(ANNA, [big.root, done.root, rest.root])
    wants = plan.next_wants(ANNA)
    assert wants == Wants((big.root,), ((rest.root, 0, 1),))
    plan.listed(ANNA, big.root, 2)
    have_leaf(plan, ANNA, rest)
    assert plan.next_wants(ANNA).ranges == ((big.root, 2, 1),)
    assert accepted(have_leaf(plan, ANNA, big, 2)).whole
    assert plan.done


def test_a_plan_without_entries_is_done() -> None:
    assert FetchPlan([]).done
    assert not FetchPlan([]).stuck


def test_leaves_far_after_the_first_missing_one_are_not_requested(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(partial_content, "SPREAD_LEAVES", 6)
    monkeypatch.setattr(fetch_plan, "BATCH_BYTES", 2 * LEAF_BYTES)
    big, other = large("x", 12), large("y", 4)
    plan = planned([big, other], ANNA, BERT, window_bytes=3 * LEAF_BYTES)
    for instance in (big, other):
        plan.listed(CARL, instance.root, 0)
    assert plan.next_wants(ANNA).ranges == ((big.root, 0, 3),)
    assert plan.next_wants(BERT).ranges == ((big.root, 3, 3),)
    have_leaf(plan, BERT, big, 3)
    have_leaf(plan, BERT, big, 4)
    assert plan.next_wants(BERT).ranges == ((other.root, 0, 2),)
    have_leaf(plan, ANNA, big, 0)
    have_leaf(plan, ANNA, big, 1)
    assert plan.next_wants(ANNA).ranges == ((big.root, 6, 2),)


def test_the_number_of_skipped_contents_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch_plan, "LOOK_AHEAD", 1)
    big, rest = large("x", 2), *small("a")
    plan = planned([big, rest], ANNA)
    assert plan.next_wants(ANNA) == Wants((big.root,), ())
    assert plan.next_wants(ANNA) == NOTHING


# ---------------------------------------------------------------- unequal holders


def requested_roots(wants: Wants) -> list[Digest]:
    return [root for root, _, _ in wants.ranges]


def test_each_holder_is_asked_for_a_second_of_its_speed_and_one_leaf() -> None:
    plan = planned(small(*map(str, range(20)), size=LEAF_BYTES), ANNA, BERT)
    plan.note_speeds({ANNA: LEAF_BYTES, BERT: 4 * LEAF_BYTES})
    assert len(plan.next_wants(ANNA).ranges) == 2
    assert len(plan.next_wants(BERT).ranges) == 5


@pytest.mark.parametrize(("dialled", "leaves"), [((), 8), ((BERT,), 1)])
def test_the_only_holder_gets_a_full_window_unless_another_is_being_dialled(dialled, leaves):
    plan = planned(small(*map(str, range(20)), size=LEAF_BYTES), ANNA)
    plan.note_speeds(dict.fromkeys((ANNA, *dialled)))
    assert len(plan.next_wants(ANNA).ranges) == leaves


@pytest.mark.parametrize("failure", ["leaves", "freezes", "lacks it", "sends wrong bytes"])
def test_a_spared_holder_sends_only_what_the_fast_one_cannot(failure: str) -> None:
    common, rare = small("a", "b")
    plan = planned([common, rare], ANNA)
    plan.add_holder(BERT, [common.root])
    plan.note_speeds({ANNA: SLOW, BERT: FAST})
    assert requested_roots(plan.next_wants(ANNA)) == [rare.root]
    assert requested_roots(plan.next_wants(BERT)) == [common.root]
    assert plan.next_wants(ANNA) == NOTHING
    match failure:
        case "leaves":
            plan.drop_holder(BERT)
        case "freezes":
            plan.note_speeds({ANNA: SLOW, BERT: 0})
        case "lacks it":
            plan.missing(BERT, common.root)
        case "sends wrong bytes":
            plan.checked(BERT, common.root, 0, right=False)
    assert requested_roots(plan.next_wants(ANNA)) == [common.root]


def requested_twice(one: Instance) -> FetchPlan:
    plan = planned([one], ANNA, BERT)
    assert plan.next_wants(ANNA)
    plan.note_speeds({ANNA: FAST, BERT: FAST})
    assert plan.next_wants(BERT) == NOTHING
    plan.note_speeds({ANNA: SLOW, BERT: FAST})
    assert requested_roots(plan.next_wants(BERT)) == [one.root]
    return plan


@pytest.mark.parametrize(("first", "second"), [(ANNA, BERT), (BERT, ANNA)])
def test_of_a_leaf_that_is_requested_twice_the_first_copy_is_used(first, second) -> None:
    (one,) = small("a")
    plan = requested_twice(one)
    assert plan.came(first, one.root, 0)
    assert not coming(plan)
    assert not plan.came(second, one.root, 0)


@pytest.mark.parametrize(("first", "second"), [(ANNA, BERT), (BERT, ANNA)])
def test_the_second_copy_of_a_leaf_replaces_a_wrong_first_one(first, second) -> None:
    (one,) = small("a")
    plan = requested_twice(one)
    assert plan.checked(first, one.root, 0, right=False) == Bad(first, one.root, 0, dropped=False)
    assert plan.next_wants(second) == NOTHING
    assert plan.came(second, one.root, 0)


def test_a_holder_with_other_work_takes_over_only_what_a_viewer_waits_for() -> None:
    a, b, *rest = instances = small(*map(str, range(99)), size=LEAF_BYTES // 2)
    plan = planned(instances, ANNA, BERT, window_bytes=LEAF_BYTES)
    assert requested_roots(plan.next_wants(ANNA)) == [a.root, b.root]
    plan.note_speeds({ANNA: SLOW, BERT: FAST})
    plan.prefer([a.root], awaited=[a.root])
    assert requested_roots(plan.next_wants(BERT)) == [a.root, rest[0].root]


# ---------------------------------------------------------------- holders fail


def test_leaves_of_a_lost_holder_are_requested_from_another() -> None:
    big, one = large("x", 2), *small("a")
    plan = planned([big, one], ANNA, BERT)
    assert plan.next_wants(ANNA) == Wants((big.root,), ((one.root, 0, 1),))
    assert plan.next_wants(BERT) == Wants((big.root,), ())
    plan.drop_holder(ANNA)
    plan.drop_holder(ANNA)
    assert plan.next_wants(BERT) == Wants((), ((one.root, 0, 1),))
    plan.drop_holder(BERT)
    assert stuck(plan)
    assert plan.lacking == (big.entry, one.entry)
    plan.add_holder(CARL, [big.root, one.root])
    assert not stuck(plan)
    assert plan.next_wants(CARL)


def test_a_missing_content_is_not_requested_from_that_holder_again() -> None:
    big, one = large("x", 3), *small("a")
    plan = planned([big, one], ANNA, BERT)
    plan.listed(CARL, big.root, 0)
    plan.next_wants(ANNA)
    plan.came(ANNA, big.root, 0)
    plan.missing(ANNA, big.root)
    plan.missing(ANNA, big.root)
    assert plan.next_wants(ANNA) == NOTHING
    # Its first leaf is here and being checked, so nobody else is asked for that one.
    assert plan.next_wants(BERT).ranges == ((big.root, 1, 2),)
    have_leaf(plan, ANNA, big, 0)
    plan.missing(CARL, big.root)
    plan.missing(BERT, Digest(b"?" * 32))
    plan.missing(BERT, big.root)
    assert not stuck(plan)
    have_leaf(plan, ANNA, one)
    assert stuck(plan)
    assert plan.lacking == (big.entry,)


@pytest.mark.parametrize("bert_bytes_s", [FAST, SLOW])
def test_holders_that_lack_different_leaves_complete_a_content(bert_bytes_s: int) -> None:
    big = large("x", 100)
    plan = planned([big], ANNA, BERT)
    plan.note_speeds({ANNA: FAST, BERT: bert_bytes_s})
    plan.listed(ANNA, big.root, 0)
    serve(plan, big, {ANNA: {1, 2, 70}, BERT: {0, 3, 99}})
    assert plan.done


def test_a_leaf_that_all_holders_lack_ends_the_plan_until_another_holder_comes() -> None:
    big = large("x", 100)
    plan = planned([big], ANNA, BERT)
    plan.listed(ANNA, big.root, 0)
    serve(plan, big, {ANNA: {1}, BERT: {1}})
    assert stuck(plan)
    plan.add_holder(CARL, [big.root])
    assert not stuck(plan)
    serve(plan, big, {ANNA: {1}, BERT: {1}, CARL: set(range(2, 100))})
    assert plan.done


def test_a_holder_that_has_lost_a_content_is_not_asked_for_each_leaf() -> None:
    big = large("x", 100)
    plan = planned([big], ANNA, BERT)
    plan.listed(ANNA, big.root, 0)
    refusals = serve(plan, big, {ANNA: set(range(100)), BERT: set()})
    assert plan.done
    assert refusals <= fetch_plan.MAX_GAPS + 1


def serve(plan: FetchPlan, instance: Instance, lacking: dict[NodeId, set[int]]) -> int:
    """Answer requests until there are none, and return the number of `Missing` answers."""
    refusals = 0
    while ranges := [(node, run) for node in lacking for run in plan.next_wants(node).ranges]:
        for node, (root, first, count) in ranges:
            for index in range(first, first + count):
                if index in lacking[node]:
                    plan.missing_leaf(node, root, range(index, first + count))
                    refusals += 1
                    break
                if plan.came(node, root, index):
                    have_leaf(plan, node, instance, index)
    return refusals


def test_a_holder_without_the_leaf_list_does_not_have_the_content() -> None:
    big = large("x", 2)
    plan = planned([big], ANNA, BERT)
    plan.next_wants(ANNA)
    plan.missing(ANNA, big.root)
    assert plan.next_wants(ANNA) == NOTHING
    assert plan.next_wants(BERT).lists == (big.root,)


def test_after_a_wrong_list_another_holder_is_asked() -> None:
    big = large("x", 2)
    plan = planned([big], ANNA, BERT)
    plan.next_wants(ANNA)
    assert plan.listed(ANNA, big.root, None) == Bad(ANNA, big.root, None, dropped=False)
    assert plan.next_wants(ANNA) == NOTHING
    assert plan.next_wants(BERT).lists == (big.root,)
    assert plan.listed(BERT, big.root, None) == Bad(BERT, big.root, None, dropped=False)
    assert stuck(plan)


def test_after_a_wrong_leaf_another_holder_is_asked() -> None:
    (one,) = small("a")
    plan = planned([one], ANNA, BERT)
    plan.next_wants(ANNA)
    assert plan.checked(ANNA, one.root, 0, right=False) == Bad(ANNA, one.root, 0, dropped=False)
    assert plan.next_wants(ANNA) == NOTHING
    assert plan.next_wants(BERT).ranges == ((one.root, 0, 1),)
    assert accepted(have_leaf(plan, BERT, one)).whole


def test_a_holder_with_too_many_wrong_leaves_is_dropped() -> None:
    instances = small(*"abcdef")
    plan = planned(instances, ANNA, BERT)
    plan.next_wants(ANNA)
    outcomes = [plan.checked(ANNA, i.root, 0, right=False) for i in instances[:MAX_WRONG]]
    assert [isinstance(o, Bad) and o.dropped for o in outcomes] == [False, False, True]
    assert plan.next_wants(ANNA) == NOTHING
    assert len(plan.next_wants(BERT).ranges) == 6
    # What was under way and is right is taken; what is wrong is still named.
    assert accepted(have_leaf(plan, ANNA, instances[3])).whole
    late = plan.checked(ANNA, instances[4].root, 0, right=False)
    assert late == Bad(ANNA, instances[4].root, 0, dropped=False)


def test_repeated_and_unrequested_leaves_are_ignored() -> None:
    big, one = large("x", 2), *small("a")
    plan = planned([big, one], ANNA, BERT)
    nobody = Digest(b"?" * 32)
    assert not plan.came(ANNA, nobody, 0)
    assert plan.checked(ANNA, nobody, 0, right=False) == LeafAccepted()
    assert plan.listed(ANNA, nobody, None) == LeafAccepted()
    assert not plan.needs_list(nobody)
    plan.listed(BERT, big.root, 0)
    assert plan.listed(ANNA, big.root, None) == LeafAccepted()
    assert not plan.came(ANNA, big.root, 0), "nobody was asked for it"
    assert have_leaf(plan, ANNA, big, 1) == LeafAccepted()
    assert have_leaf(plan, BERT, big, 1) == LeafAccepted()
    assert plan.checked(ANNA, big.root, 2, right=False) == LeafAccepted()
    assert accepted(have_leaf(plan, ANNA, big, 0)).whole
    assert have_leaf(plan, ANNA, big, 0) == LeafAccepted()
    plan.next_wants(ANNA)
    plan.drop_holder(ANNA)
    assert accepted(have_leaf(plan, ANNA, one)).whole
    assert plan.done


def test_complete_contents_are_not_requested_again_when_a_holder_is_lost() -> None:
    (one,) = small("a")
    plan = planned([one], ANNA, BERT)
    plan.next_wants(ANNA)
    assert accepted(have_leaf(plan, BERT, one)).whole
    plan.drop_holder(ANNA)
    assert plan.next_wants(BERT) == NOTHING
    assert plan.done


def test_an_entry_with_a_false_size_is_never_complete() -> None:
    (one,) = small("a")
    liar = InstanceEntry("b", "1.5", "1.9", "CT", "1.2.1", 999, one.root)
    empty = InstanceEntry("c", "1.5", "1.9", "CT", "1.2.1", 0, Digest(bytes(32)))
    twin = InstanceEntry("d", "1.5", "1.9", "CT", "1.2.1", 1000, one.root)
    plan = FetchPlan([one.entry, liar, empty, twin])
    plan.add_holder(ANNA, [one.root, empty.root])
    plan.next_wants(ANNA)
    have_leaf(plan, ANNA, one)
    assert stuck(plan)
    assert plan.lacking == (liar, empty)


# ---------------------------------------------------------------- all at once


@pytest.mark.parametrize("seed", range(100))
def test_each_leaf_is_written_once_and_no_honest_holder_is_blamed(seed: int) -> None:
    """Three holders, each with a queue of its own; one lies, one loses things, one is honest.

    Their speeds and the image that a viewer waits for change at random.
    """
    rng = Random(seed)
    instances = [
        Instance(f"i{n}", rng.choice([10, 1000, LEAF_BYTES, 2 * LEAF_BYTES + 5, 9 * LEAF_BYTES]))
        for n in range(rng.randint(1, 12))
    ]
    by_root = {i.root: i for i in instances}
    plan = FetchPlan([i.entry for i in instances], window_bytes=rng.choice([1, 3, 8]) * LEAF_BYTES)
    honest, liar, loser = ANNA, BERT, CARL
    plan.add_holder(honest, by_root)
    plan.add_holder(liar, [r for r in by_root if rng.random() < 0.7])
    plan.add_holder(loser, [r for r in by_root if rng.random() < 0.7])
    queues: dict[NodeId, deque[tuple[Digest, int | None]]] = {
        honest: deque(), liar: deque(), loser: deque()
    }  # fmt: skip
    here: list[tuple[NodeId, Digest, int]] = []
    """Leaves that have come and are not checked yet."""
    got: set[tuple[Digest, int]] = set()
    whole: list[Digest] = []
    for _ in range(20_000):
        if plan.done:
            break
        if rng.random() < 0.2:
            speeds = [None, 0, SLOW, 4 * SLOW, FAST]
            plan.note_speeds({node: rng.choice(speeds) for node in queues})
            viewed = rng.sample(list(by_root), 1)
            plan.prefer(viewed, awaited=viewed)
        for holder in plan._holders.values():
            assert holder.flight_bytes == sum(holder.flight.values()), f"seed {seed}"
        for node, queue in queues.items():
            wants = plan.next_wants(node)
            queue.extend((root, None) for root in wants.lists)
            queue.extend(
                (root, i)
                for root, start, count in wants.ranges
                for i in range(start, start + count)
            )
        if here and rng.random() < 0.5:
            node, root, index = here.pop(rng.randrange(len(here)))
            if rng.random() < 0.05:  # its codec has failed
                plan.ask_again(node, root, index)
                continue
            right = node != liar or rng.random() < 0.8
            outcome = plan.checked(node, root, index, right=right)
            assert isinstance(outcome, Bad) != right, f"seed {seed}"
            if right:
                assert (root, index) not in got, f"seed {seed}"
                got.add((root, index))
                whole += [root] if accepted(outcome).whole else []
            continue
        node = rng.choice([n for n, q in queues.items() if q] or [honest])
        if not queues[node]:
            continue
        root, wanted = queues[node].popleft()
        if node == loser and rng.random() < 0.1:
            plan.missing(node, root)
            queues[node] = deque(q for q in queues[node] if q[0] != root)
        elif node != honest and wanted is not None and rng.random() < 0.1:
            plan.missing_leaf(node, root, range(wanted, wanted + 1))
        elif node == loser and rng.random() < 0.02:
            plan.drop_holder(node)
            queues[node].clear()
            if rng.random() < 0.5:  # it is dialled again
                plan.add_holder(node, by_root)
        elif wanted is None:
            right = node != liar or rng.random() < 0.8
            outcome = plan.listed(node, root, 0 if right else None)
            assert not (right and isinstance(outcome, Bad)), f"seed {seed}"
        elif plan.came(node, root, wanted):
            assert (root, wanted) not in {*got, *(leaf[1:] for leaf in here)}, f"seed {seed}"
            here.append((node, root, wanted))
    assert plan.done, f"seed {seed}"
    assert got == {(i.root, n) for i in instances for n in range(i.count)}, f"seed {seed}"
    assert sorted(whole) == sorted(by_root)
