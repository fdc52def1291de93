"""The overlay, keepalives, and changes of the roster."""

from collections.abc import Sequence

import pytest

from meshpacs.common.ids import MILLISECOND, SECOND, Digest, Micros, NodeId
from meshpacs.common.members import Member, Role
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.effects import Dial, Disconnect, Effect, Send, SendDirect
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import (
    Ask,
    ChainHead,
    Closed,
    Got,
    Heads,
    Message,
    Part,
    Ping,
    Pong,
    Recall,
    RosterItems,
    RosterNews,
    Unsupported,
)
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Ball, Everyone
from tests.mesh.protocol.engine_harness import (
    ANNA,
    BERT,
    CARL,
    CT,
    DORA,
    EVERYBODY,
    HEAD,
    ME,
    MESH,
    NOW,
    OUTSIDER,
    Harness,
    node,
    only,
    sent,
)
from tests.mesh.protocol.test_own_queries import Asked

LIVE = Settings()
MANY = {n: Member(n, "m", Role.MEMBER) for n in [ME, *(node(str(i)) for i in range(40))]}
OTHERS = [n for n in MANY if n != ME]
HEADS = Heads((), HEAD, HEAD)


def dialled(effects: list[Effect]) -> list[NodeId]:
    return [effect.peer for effect in effects if isinstance(effect, Dial)]


# ---------------------------------------------------------------- the overlay


def test_in_a_small_mesh_all_members_are_dialled() -> None:
    harness = Harness(settings=LIVE)
    assert dialled(harness.engine.start(NOW)) == sorted({ANNA, BERT, CARL, DORA})
    assert harness.engine.start(NOW) == []


def test_a_frozen_overlay_dials_nobody() -> None:
    harness = Harness()
    assert harness.engine.start(NOW) == []
    assert harness.engine.unlinked(ANNA, NOW) == []
    assert harness.engine.next_deadline() is None


def test_a_frozen_overlay_with_given_neighbours_dials_these_and_refuses_others() -> None:
    settings = replace(LIVE, frozen_overlay=True, frozen_neighbours=(BERT, ANNA, OUTSIDER))
    harness = Harness(settings=settings)
    assert dialled(harness.engine.start(NOW)) == [BERT, ANNA]
    assert not [e for e in harness.engine.linked(ANNA, NOW, outbound=True) if type(e) is Disconnect]
    assert not [
        e for e in harness.engine.linked(BERT, NOW, outbound=False) if type(e) is Disconnect
    ]
    assert only(Disconnect, harness.engine.linked(CARL, NOW, outbound=False)).peer == CARL
    assert dialled(harness.engine.unlinked(BERT, NOW)) == []
    due = harness.engine.next_deadline()
    assert due is not None
    assert due <= NOW + 2 * SECOND
    assert dialled(harness.engine.wake(due)) == [BERT]


def test_in_a_larger_mesh_a_few_random_members_are_dialled() -> None:
    harness = Harness((), dict(MANY), LIVE)
    first = dialled(harness.engine.start(NOW))
    assert len(set(first)) == 6
    other = Harness((), dict(MANY), LIVE)
    assert dialled(other.engine.start(NOW)) == first


def test_a_node_dials_at_least_two_links_itself() -> None:
    harness = Harness((), dict(MANY), LIVE)
    for peer in OTHERS[:10]:
        harness.engine.linked(peer, NOW, outbound=False)
    assert len(dialled(harness.engine.start(NOW))) == 2


def test_after_a_failed_dial_another_member_is_dialled() -> None:
    harness = Harness((), dict(MANY), LIVE)
    first = dialled(harness.engine.start(NOW))
    again = dialled(harness.engine.unreachable(first[0], NOW))
    assert len(again) == 1
    assert again[0] not in first


@pytest.mark.parametrize(
    ("neighbours", "pauses_s"),
    [((BERT,), (2, 4, 8, 16, 32, 60, 60, 60)), ((), (2, 4, 8, 16, 30, 30, 30, 30))],
)
def test_the_pause_before_redialling_grows_and_is_partly_random(
    neighbours: tuple[NodeId, ...], pauses_s: tuple[int, ...]
) -> None:
    harness = Harness((), {n: EVERYBODY[n] for n in (ME, ANNA, *neighbours)}, LIVE)
    now, rests = NOW, []
    for peer in neighbours:
        harness.engine.linked(peer, now, outbound=True)
    assert dialled(harness.engine.start(now)) == [ANNA]
    for _ in pauses_s:
        assert dialled(harness.engine.unreachable(ANNA, now)) == []
        failed_at, again = now, list[NodeId]()
        while not again:
            for peer in neighbours:
                harness.engine.receive(peer, Unsupported(9), now + 1)
            now = harness.engine.next_deadline() or 0
            again = dialled(harness.engine.wake(now))
        assert again == [ANNA]
        rests.append(now - failed_at)
    for rest, pause_s in zip(rests, pauses_s, strict=True):
        assert pause_s * SECOND // 2 <= rest <= pause_s * SECOND
    harness.engine.linked(ANNA, now, outbound=True)
    harness.engine.unlinked(ANNA, now)
    due = harness.engine.next_deadline()
    assert due is not None
    assert due - now <= 2 * SECOND


def test_a_lost_neighbour_is_replaced() -> None:
    harness = Harness((), dict(MANY), LIVE)
    first = dialled(harness.engine.start(NOW))
    for peer in first:
        ping = pinged(harness.engine.linked(peer, NOW, outbound=True))
        harness.engine.receive(peer, Pong(ping.nonce, NOW), NOW + MILLISECOND)
    assert len(dialled(harness.engine.unlinked(first[0], NOW + SECOND))) == 1


def test_after_refused_links_the_next_member_is_dialled_after_growing_pauses() -> None:
    members = MANY | {ME: Member(ME, "m", Role.OBSERVER, relays=(ANNA,))}  # it has no successor
    harness = Harness((), members, replace(LIVE, neighbours=1, self_dialled=1))
    now, pauses = NOW, []
    (peer,) = dialled(harness.engine.start(now))
    for _ in range(12):
        harness.engine.linked(peer, now, outbound=True)
        again, began = dialled(harness.engine.unlinked(peer, now)), now
        while not again:
            now = harness.engine.next_deadline() or 0
            again = dialled(harness.engine.wake(now))
        (peer,) = again
        pauses.append((now - began) / SECOND)
    assert pauses == [0.125, 0.25, 0.5, 1, 2, 4, 8, 16, 32, 60, 60, 60]


def test_while_dials_fail_more_members_are_dialled_at_the_same_time() -> None:
    more = {n: Member(n, "m", Role.MEMBER) for n in (ME, *(node(str(i)) for i in range(99)))}
    harness = Harness((), more, LIVE)
    under_way = [len(dialled(harness.engine.start(NOW)))]
    for _ in range(3):
        now = harness.engine.next_deadline() or 0
        under_way.append(len(dialled(harness.engine.wake(now))))
    assert now == NOW + 9 * SECOND
    assert under_way == [6, 12, 16, 16]


def test_members_that_can_be_dialled_and_have_not_failed_are_dialled_first() -> None:
    relayed = {n: replace(MANY[n], relays=(OTHERS[0],)) for n in OTHERS[8:]}
    harness = Harness((), {**MANY, **relayed}, LIVE)
    first = dialled(harness.engine.start(NOW))
    assert set(first) < set(OTHERS[:8])
    for peer in first[:2]:
        first += dialled(harness.engine.unreachable(peer, NOW))
    assert set(first) == set(OTHERS[:8])


def test_members_with_relays_are_dialled_one_after_another_and_only_without_neighbours() -> None:
    # This node can be dialled, so they come to it.
    server, *clinics = OTHERS
    relayed = {n: replace(MANY[n], relays=(server,)) for n in clinics}
    harness = Harness((), {**MANY, **relayed}, LIVE)
    assert dialled(harness.engine.start(NOW)) == [server]
    first = only(Dial, harness.engine.unreachable(server, NOW)).peer
    assert first in clinics
    assert dialled(harness.engine.unreachable(first, NOW)) != [first]
    harness.engine.linked(server, NOW, outbound=True)
    now = NOW
    while now < NOW + 600 * SECOND:
        harness.engine.receive(server, Unsupported(9), now + 1)
        now = harness.engine.next_deadline() or 0
        assert dialled(harness.engine.wake(now)) == []


def test_one_member_can_have_links_with_all_others_if_nobody_else_can_be_dialled() -> None:
    members = {n: Member(n, "m", Role.MEMBER) for n in (ME, *(node(str(i)) for i in range(499)))}
    harness = Harness((), members, LIVE)
    for peer in list(members)[1:]:
        harness.engine.linked(peer, NOW, outbound=False)
    assert len(harness.engine.peers) == 499


def test_a_link_beyond_the_most_neighbours_is_refused() -> None:
    harness = Harness((), dict(MANY), replace(LIVE, neighbours_most=32))
    for peer in OTHERS[:32]:
        assert sent(harness.engine.linked(peer, NOW, outbound=False))
    hung_up = only(Disconnect, harness.engine.linked(OTHERS[32], NOW, outbound=False))
    assert (hung_up.peer, hung_up.everything) == (OTHERS[32], False)
    assert OTHERS[32] not in harness.engine.peers
    harness.engine.linked(OTHERS[33], NOW, outbound=True)
    assert OTHERS[33] in harness.engine.peers


RING = sorted(OTHERS, key=lambda each: (each < ME, each))
QUIET = replace(LIVE, pong_us=10**6 * SECOND)


def next_dials(engine):
    while not (again := dialled(engine.wake(now := engine.next_deadline()))):
        pass
    return again, now


def test_the_successor_is_dialled_until_it_is_back_in_place_of_another() -> None:
    engine = Harness(tuple(RING[10:16]), dict(MANY), QUIET).engine
    assert dialled(engine.start(NOW)) == RING[:1]
    assert dialled(engine.unreachable(RING[0], NOW)) == RING[1:2]
    engine.linked(RING[1], NOW, outbound=True)
    for _ in range(3):
        again, now = next_dials(engine)
        assert again == RING[:1]
        assert dialled(engine.unreachable(RING[0], now)) == []
    _, now = next_dials(engine)
    assert only(Disconnect, engine.linked(RING[0], now, outbound=True)).peer in RING[1:15]
    assert len(engine.peers) == 6


def test_now_and_then_a_neighbour_is_replaced_but_none_of_the_ring() -> None:
    engine = Harness((*RING[:5], RING[-1]), dict(MANY), QUIET).engine
    assert engine.start(NOW) == []
    for count in range(1, 20):
        (peer,), now = next_dials(engine)
        assert now >= NOW + count * LIVE.shuffle_us // 2
        assert only(Disconnect, engine.linked(peer, now, outbound=True)).peer in RING[1:-1]


def test_a_member_that_only_a_recall_has_reached_is_dialled() -> None:
    asked = Asked(Harness((ANNA, BERT, CARL), settings=replace(LIVE, full_mesh=2)), Everyone())
    asked.engine.local_found(asked.query_id, (), NOW)
    recall = only(Recall, sent([e for who in (ANNA, BERT, CARL) for e in asked.answer(who)]))
    (sealed,) = asked.harness.answer(DORA, recall)
    effects = asked.engine.receive(DORA, Part(recall.token, sealed), NOW, direct=True)
    assert dialled(effects) == [DORA]


# ---------------------------------------------------------------- the roster


def test_a_link_of_a_node_that_is_not_a_member_is_closed() -> None:
    assert only(Disconnect, Harness().engine.linked(OUTSIDER, NOW, outbound=False)).everything


def test_the_links_of_a_former_member_are_closed() -> None:
    harness = Harness((ANNA,), settings=LIVE)
    rest = {n: m for n, m in EVERYBODY.items() if n != ANNA}
    effects = harness.engine.members_changed(rest, HEAD, NOW)
    hung_up = only(Disconnect, effects)
    assert (hung_up.peer, hung_up.everything) == (ANNA, True)
    assert ANNA not in dialled(effects)
    assert harness.engine.unlinked(ANNA, NOW) == []


def test_a_changed_roster_takes_effect_at_once() -> None:
    harness = Harness((ANNA, BERT), settings=LIVE)
    harness.engine.start(NOW)
    new = Member(OUTSIDER, "new", Role.MEMBER)
    changed = {**EVERYBODY, OUTSIDER: new, BERT: Member(BERT, "b", Role.OBSERVER)}
    assert dialled(harness.engine.members_changed(changed, HEAD, NOW)) == [OUTSIDER]
    assert sent(harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW), BERT) == []


class FakeGossip:
    """A roster whose members change once."""

    def __init__(self, members: dict[NodeId, Member]) -> None:
        self.after = members
        self.received: list[tuple[NodeId, Message, list[NodeId]]] = []
        self.in_sync: list[NodeId] = []
        self.digests: dict[NodeId, bytes] = {}

    def linked(self, peer: NodeId) -> list[Effect]:
        return [Send(peer, HEADS)]

    def settled(self, peer: NodeId) -> bool:
        return peer in self.in_sync

    def greeted(self, peer: NodeId, digest: bytes) -> None:
        self.digests[peer] = digest

    def compare(self, peer: NodeId) -> list[Effect]:
        return [SendDirect(peer, HEADS)]

    def receive(
        self, peer: NodeId, message: Message, neighbours: list[NodeId], *, direct: bool
    ) -> tuple[list[Effect], bool]:
        self.received.append((peer, message, neighbours))
        return [Send(peer, HEADS)], isinstance(message, RosterNews)

    def learn(self, news: RosterItems, neighbours: Sequence[NodeId]) -> tuple[list[Effect], bool]:
        return [Send(peer, HEADS) for peer in neighbours], bool(news)

    def members(self) -> dict[NodeId, Member]:
        return self.after

    def head(self) -> Digest:
        return Digest(b"2" * 32)


def engine_with_gossip(
    after: dict[NodeId, Member],
    before: dict[NodeId, Member] = EVERYBODY,
    *,
    frozen_overlay: bool = True,
) -> tuple[Engine, FakeGossip]:
    harness, gossip = Harness(), FakeGossip(after)
    engine = Engine(
        node=ME,
        mesh=MESH,
        boot=1,
        seed=1,
        crypto=harness.crypto(ME),
        members=before,
        roster_head=HEAD,
        boots={},
        settings=replace(LIVE, frozen_overlay=frozen_overlay),
        gossip=gossip,
    )
    return engine, gossip


def test_the_newest_records_say_who_can_be_dialled() -> None:
    relayed = {n: replace(MANY[n], relays=(OTHERS[0],)) for n in OTHERS[6:]}
    engine, _ = engine_with_gossip({**MANY, **relayed}, MANY, frozen_overlay=False)
    assert set(dialled(engine.start(NOW))) == set(OTHERS[:6])


def test_heads_is_the_first_message_on_every_link() -> None:
    engine, _ = engine_with_gossip(dict(EVERYBODY))
    first, second = sent(engine.linked(ANNA, NOW, outbound=True))
    assert (first, type(second)) == (HEADS, Ping)


def test_a_neighbour_gets_queries_only_once_both_rosters_agree() -> None:
    engine, gossip = engine_with_gossip(dict(EVERYBODY))
    for peer in (ANNA, BERT):
        engine.linked(peer, NOW, outbound=True)
    _, effects = engine.ask(CT, Everyone(), NOW)
    assert [m for m in sent(effects) if isinstance(m, Ask)] == []
    gossip.in_sync.append(BERT)
    engine.receive(BERT, HEADS, NOW)
    engine.receive(CARL, HEADS, NOW)
    _, effects = engine.ask(CT, Everyone(), NOW)
    assert only(Ask, sent(effects)) in sent(effects, BERT)


def test_a_neighbour_with_another_roster_is_recalled_in_a_ttl_flood() -> None:
    # It is within the ball, and no other node reports that it was not asked.
    engine, gossip = engine_with_gossip(dict(EVERYBODY))
    gossip.in_sync.append(BERT)
    for peer in (ANNA, BERT):
        engine.linked(peer, NOW, outbound=True)
    query_id, effects = engine.ask(CT, Ball(1), NOW)
    assert sent(effects, ANNA) == []
    token = only(Ask, sent(effects, BERT)).token
    engine.local_found(query_id, (), NOW)
    assert only(Recall, sent(engine.receive(BERT, Closed(token), NOW), ANNA))


def test_a_neighbour_may_send_queries_before_the_rosters_agree() -> None:
    engine, _ = engine_with_gossip(dict(EVERYBODY))
    engine.linked(ANNA, NOW, outbound=True)
    ask = Harness().ask(ANNA, 1)
    assert only(Got, sent(engine.receive(ANNA, ask, NOW), ANNA)) == Got(1)


def test_roster_news_changes_the_members() -> None:
    engine, gossip = engine_with_gossip({n: m for n, m in EVERYBODY.items() if n != BERT})
    engine.linked(ANNA, NOW, outbound=True)
    engine.linked(BERT, NOW, outbound=True)
    heads = Heads((ChainHead(b"f" * 32, 1, HEAD),), HEAD, HEAD)
    assert engine.receive(ANNA, heads, NOW) == [Send(ANNA, HEADS)]
    effects = engine.receive(ANNA, RosterNews((), (), ()), NOW)
    assert gossip.received[0] == (ANNA, heads, [ANNA, BERT])
    assert only(Disconnect, effects).peer == BERT


def test_own_additions_to_the_roster_are_sent_to_the_neighbours() -> None:
    engine, _ = engine_with_gossip({n: m for n, m in EVERYBODY.items() if n != BERT})
    engine.linked(ANNA, NOW, outbound=True)
    engine.linked(BERT, NOW, outbound=True)
    nothing = engine.roster_extended(RosterItems(), NOW)
    assert nothing == [Send(ANNA, HEADS), Send(BERT, HEADS)]
    assert only(Disconnect, engine.roster_extended(RosterItems(entries=(b"e",)), NOW)).peer == BERT
    assert Harness((ANNA,)).engine.roster_extended(RosterItems(entries=(b"e",)), NOW) == []


def test_the_dialer_of_any_link_compares_rosters_unless_the_peer_is_a_neighbour() -> None:
    engine, gossip = engine_with_gossip(dict(EVERYBODY))
    engine.linked(ANNA, NOW, outbound=True)
    assert engine.greeted(ANNA, b"a", NOW, outbound=True) == []
    assert engine.greeted(BERT, b"b", NOW, outbound=False) == []
    assert engine.greeted(CARL, b"c", NOW, outbound=True) == [SendDirect(CARL, HEADS)]
    assert gossip.digests == {ANNA: b"a", BERT: b"b", CARL: b"c"}


def test_rosters_are_compared_at_each_message_over_a_direct_link() -> None:
    engine, _ = engine_with_gossip(dict(EVERYBODY))
    assert engine.receive(BERT, Got(1), NOW, direct=True) == [SendDirect(BERT, HEADS)]
    assert engine.receive(BERT, Got(1), NOW) == []


def test_without_gossip_roster_messages_are_ignored() -> None:
    assert Harness((ANNA,)).engine.greeted(BERT, b"b", NOW, outbound=True) == []
    assert Harness((ANNA,)).engine.receive(ANNA, HEADS, NOW) == []


# ---------------------------------------------------------------- keepalive


def pinged(effects: list[Effect]) -> Ping:
    return only(Ping, sent(effects))


def test_a_new_link_is_pinged_at_once() -> None:
    harness = Harness()
    harness.engine.clock(1_000)
    ping = pinged(harness.engine.linked(ANNA, NOW, outbound=True))
    there = NOW + 40 * MILLISECOND
    harness.engine.receive(
        ANNA, Pong(ping.nonce, there + 1_000 + 5 * SECOND), NOW + 80 * MILLISECOND
    )
    peer = harness.engine.peers.get(ANNA)
    assert peer is not None
    assert (peer.rtt_us, peer.offset_us) == (80 * MILLISECOND, 5 * SECOND)


def test_the_round_trip_is_smoothed() -> None:
    harness = Harness((ANNA,))
    peer = harness.engine.peers.get(ANNA)
    assert peer is not None
    peer.add_round_trip(0)
    assert peer.rtt_us == 1
    peer.add_round_trip(8_001)
    assert peer.rtt_us == 1_001


def test_a_pong_without_a_ping_is_ignored() -> None:
    harness = Harness((ANNA,))
    harness.engine.receive(ANNA, Pong(77, 5), NOW)
    harness.engine.receive(BERT, Pong(1, 5), NOW)
    harness.engine.receive(ANNA, Pong(1, NOW), NOW + 10)
    harness.engine.receive(ANNA, Pong(1, NOW), NOW + 999_999)
    peer = harness.engine.peers.get(ANNA)
    assert peer is not None
    assert peer.rtt_us == 10


def test_a_ping_is_answered_with_the_wall_clock() -> None:
    harness = Harness((ANNA,))
    harness.engine.clock(7)
    assert harness.engine.receive(ANNA, Ping(5), NOW) == [Send(ANNA, Pong(5, NOW + 7))]


def test_a_link_is_closed_after_three_missed_keepalives() -> None:
    harness = Harness((ANNA,), settings=replace(LIVE, full_mesh=0, neighbours=0, self_dialled=0))
    now: Micros = NOW
    effects: list[Effect] = []
    times = []
    while not [e for e in effects if isinstance(e, Disconnect)]:
        now = harness.engine.next_deadline() or 0
        times.append((now - NOW) // SECOND)
        effects = harness.engine.wake(now)
    assert times == [3, 6, 9]
    assert ANNA not in harness.engine.peers


def test_any_message_counts_as_an_answer_to_a_keepalive() -> None:
    harness = Harness((ANNA,))
    now, pings = NOW, 0
    while now < NOW + 10 * 60 * SECOND:
        harness.engine.receive(ANNA, Unsupported(9), now + 1)
        now = harness.engine.next_deadline() or 0
        pings += len(sent(harness.engine.wake(now)))
    assert 18 <= pings <= 22


def test_the_next_keepalive_is_due_30_seconds_after_a_pong_on_average() -> None:
    harness = Harness((ANNA,))
    now, pauses = NOW, []
    for nonce in range(1, 10):
        harness.engine.receive(ANNA, Pong(nonce, NOW), now)
        due = harness.engine.next_deadline() or 0
        pauses.append((due - now) / SECOND)
        now = due
        assert pinged(harness.engine.wake(now)).nonce == nonce + 1
    assert (min(pauses), sum(pauses) / 9, max(pauses)) == (22.5, 30, 37.5)


def test_if_one_neighbour_does_not_answer_all_others_are_pinged_at_once() -> None:
    neighbours = (ANNA, BERT, CARL, DORA)
    harness = Harness(neighbours)
    for nonce, peer in enumerate(neighbours, 1):
        harness.engine.receive(peer, Pong(nonce, NOW), NOW)
    first = harness.engine.next_deadline() or 0
    assert [e.peer for e in harness.engine.wake(first) if isinstance(e, Send)] == [ANNA]
    # Carl was heard just now, and Dora's keepalive is not due yet.
    harness.engine.receive(CARL, Unsupported(9), first + 2 * SECOND)
    again = harness.engine.wake(first + 3 * SECOND)
    assert {e.peer for e in again if isinstance(e, Send)} == {ANNA, BERT, DORA}


def test_a_late_pong_of_a_repeated_ping_still_measures_the_round_trip() -> None:
    harness = Harness((ANNA,))
    assert pinged(harness.engine.wake(NOW + 3 * SECOND)).nonce == 1
    harness.engine.receive(ANNA, Pong(1, NOW), NOW + 4 * SECOND)
    peer = harness.engine.peers.get(ANNA)
    assert peer is not None
    assert peer.rtt_us == 4 * SECOND


def test_a_node_that_was_stopped_gives_its_neighbours_more_time() -> None:
    harness = Harness((ANNA, BERT))
    asked = harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW)
    assert only(Ask, sent(asked, BERT))
    late = NOW + 6 * SECOND
    assert {type(message) for message in sent(harness.engine.wake(late))} == {Ping}
    assert harness.engine.peers.own_delay == 1
    assert not harness.engine.failure_detector.silent(BERT)
    harness.engine.wake(late + SECOND)
    assert harness.engine.failure_detector.silent(BERT)


def test_own_delays_are_counted_and_pongs_reduce_the_count() -> None:
    harness = Harness((ANNA,))
    for _ in range(12):
        harness.engine.peers.was_late()
    assert harness.engine.peers.own_delay == 8
    harness.engine.receive(ANNA, Pong(1, NOW), NOW + 1)
    assert harness.engine.peers.own_delay == 7
    assert harness.engine.peers.ping(BERT, NOW) == []
    assert pinged(harness.engine.peers.ping(ANNA, NOW))
    assert harness.engine.peers.ping(ANNA, NOW) == []


def test_a_node_that_was_stopped_gives_its_recalls_more_time() -> None:
    asked = Asked(Harness((ANNA, BERT, CARL)))
    asked.engine.local_found(asked.query_id, (), NOW)
    for who in (ANNA, BERT, CARL):
        asked.answer(who, now=NOW)
    asked.engine.wake(NOW + 3 * SECOND)
    assert not asked.engine.failure_detector.silent(DORA)
    asked.engine.wake(NOW + 5 * SECOND)
    assert asked.engine.failure_detector.silent(DORA)


@pytest.mark.parametrize("role", [Role.OBSERVER, Role.RESEARCHER])
def test_observers_and_researchers_are_neighbours_but_get_no_queries(role: Role) -> None:
    members = {**EVERYBODY, BERT: Member(BERT, "b", role)}
    harness = Harness((ANNA, BERT), members)
    assert BERT in harness.engine.peers
    assert sent(harness.engine.receive(ANNA, harness.ask(DORA, 1), NOW), BERT) == []
