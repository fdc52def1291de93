"""A repeated query costs a receipt for each unchanged holder, and has a fresh query's result."""

import random
from collections import deque
from dataclasses import replace as replace_member

import pytest

from meshpacs.common import limits
from meshpacs.common.ids import SECOND
from meshpacs.common.members import Member, Role
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.mesh.protocol import received_queries
from meshpacs.mesh.protocol.effects import DeliverFinal, DeliverRows, SearchLocal, Send, SendDirect
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import Ask, Part, Recall
from meshpacs.mesh.protocol.own_queries import MAX_HOLDERS, ask_body_of
from meshpacs.mesh.protocol.receipts import answer_digest
from meshpacs.query.query import Everyone, Order, Query, Status
from meshpacs_sim.simulation.hosts import FakeCrypto
from tests.mesh.protocol import engine_harness as harness
from tests.mesh.protocol.engine_harness import ANNA, BERT, CARL, CT, LARGE_ROW, ME, ROW

LIST = replace(CT, order=Order("date", descending=True))
TEXT_LIST = replace(LIST, text="thorax")
HOLDERS = {ANNA, BERT, CARL}


class Mesh:
    """Engines whose messages arrive at once. Anna and Bert are neighbours; Bert forwards."""

    def __init__(self, distant=(CARL,)):
        nodes = ME, ANNA, BERT, *distant
        self.members = {node: Member(node, "member", Role.MEMBER) for node in nodes}
        self.links = [(ME, ANNA), (ME, BERT), *((BERT, node) for node in distant)]
        self.found = {
            node: {"rows": (ROW,), "truncated": False, "lost": 0, "unindexed": 0} for node in nodes
        }
        self.refusing = set()
        self.off = set()
        self.is_lost = lambda: False
        self.now = harness.NOW
        self.engines = {}
        for node in nodes:
            self.start(node)

    def start(self, node):
        self.now += SECOND
        self.engines[node] = Engine(
            node=node,
            mesh=harness.MESH,
            boot=self.now // SECOND,
            seed=1,
            crypto=FakeCrypto(node, self.members, 1),
            members=self.members,
            roster_head=harness.HEAD,
            boots={},
            settings=harness.FROZEN,
        )

    def ask(self, query=LIST, meanwhile=lambda: None):
        """Run a query to its end over new links, and return the rows of each member."""
        self.now += 10 * SECOND
        for link in self.links:
            for node, peer in (link, reversed(link)):
                self.engines[node].unlinked(peer, self.now)
                self.engines[node].linked(peer, self.now, outbound=True)
        self.sent = []
        self.rows = {}
        self.answers = {}
        _, effects = self.engines[ME].ask(query, Everyone(), self.now)
        meanwhile()
        self._run(ME, effects)
        while not self.answers:
            self.now += SECOND // 4
            for node, engine in self.engines.items():
                self._run(node, engine.wake(self.now))
        return self.rows

    def _run(self, first, effects):
        queue = deque((first, effect) for effect in effects)
        while queue:
            node, effect = queue.popleft()
            match effect:
                case Send(peer, message) | SendDirect(peer, message):
                    self.sent.append(effect)
                    if self.off.isdisjoint((node, peer)) and not self.is_lost():
                        direct = isinstance(effect, SendDirect)
                        replies = self.engines[peer].receive(node, message, self.now, direct=direct)
                        queue.extend((peer, reply) for reply in replies)
                case SearchLocal(query_id):
                    queue.extend((node, reply) for reply in self._search(node, query_id))
                case DeliverRows(_, holder, rows):
                    assert holder not in self.rows
                    self.rows[holder] = rows
                case DeliverFinal(_, report):
                    self.answers = {answer.node: answer for answer in report.members}

    def _search(self, node, query_id):
        if node in self.refusing:
            return self.engines[node].local_failed(query_id, self.now, Status.REFUSED)
        return self.engines[node].local_found(query_id, now=self.now, **self.found[node])

    def messages(self, kind):
        return [send.message for send in self.sent if isinstance(send.message, kind)]

    @property
    def recalled(self):
        return {send.peer for send in self.sent if isinstance(send.message, Recall)}


@pytest.fixture
def mesh():
    """A mesh in which this node has listed the studies once."""
    mesh = Mesh()
    mesh.ask()
    return mesh


def test_a_first_query_gets_the_rows_of_neighbours_without_a_recall(mesh):
    assert mesh.recalled == {CARL}


def test_unchanged_holders_send_only_receipts_for_each_of_several_queries(mesh):
    mesh.ask(TEXT_LIST)
    for query in (LIST, TEXT_LIST, LIST):
        assert mesh.ask(query) == dict.fromkeys(mesh.members, (ROW,))
        assert not mesh.messages(Part | Recall)


@pytest.mark.parametrize("holder", [ANNA, CARL], ids=["neighbour", "distant"])
@pytest.mark.parametrize("change", [{"rows": (LARGE_ROW,)}, {"unindexed": 3}])
def test_only_a_changed_holder_is_recalled_and_only_once(mesh, holder, change):
    mesh.found[holder] |= change
    for recalled in ({holder}, set()):
        assert mesh.ask()[holder] == mesh.found[holder]["rows"]
        assert mesh.recalled == recalled


def test_the_rows_of_a_member_that_has_not_answered_are_neither_used_nor_kept(mesh):
    mesh.off.add(ANNA)
    assert ANNA not in mesh.ask()
    assert set(mesh.engines[ME].answer_cache.get(LIST, mesh.now).by_holder) == {BERT, CARL}


def test_a_cancelled_query_leaves_the_cached_rows(mesh):
    query_id, _ = mesh.engines[ME].ask(LIST, Everyone(), mesh.now)
    mesh.engines[ME].cancel(query_id, mesh.now)
    mesh.ask()
    assert not mesh.messages(Part)


def test_a_receipt_without_a_digest_confirms_nothing(mesh, monkeypatch):
    monkeypatch.setattr(received_queries, "answer_digest", lambda *_: 0)  # as up to 0.7.0
    mesh.ask()
    assert mesh.recalled == HOLDERS


def test_unchanged_holders_do_not_count_towards_a_second_flood():
    mesh = Mesh([harness.node(str(number)) for number in range(MAX_HOLDERS + 1)])
    for floods_again in (True, False):
        assert len(mesh.ask()) == len(mesh.members)
        assert any(ask.again for ask in mesh.messages(Ask)) == floods_again


def test_rows_are_not_cached_if_a_decision_was_made_during_their_query():
    mesh = Mesh()
    decisions = []
    mesh.engines[ME].answer_cache.follow(lambda: len(decisions))
    mesh.ask(meanwhile=lambda: decisions.append("erasure"))
    for parts in (len(HOLDERS), 0):
        mesh.ask()
        assert len(mesh.messages(Part)) == parts


def test_the_rows_of_a_closed_list_expire(mesh):
    mesh.now += int(limits.CACHED_ANSWER_S * SECOND)
    mesh.ask()
    assert len(mesh.messages(Part)) == len(HOLDERS)


def test_answers_beyond_the_limit_are_not_cached(monkeypatch):
    monkeypatch.setattr(limits, "MAX_CACHED_ANSWER_BYTES", 1000)
    mesh = Mesh()
    assert mesh.ask() == mesh.ask()
    assert len(mesh.messages(Part)) == len(HOLDERS)


def test_the_digest_of_the_same_rows_differs_between_queries():
    assert answer_digest(b"a" * 16, harness.HEAD, 0) != answer_digest(b"b" * 16, harness.HEAD, 0)


@pytest.mark.parametrize(
    ("query", "limits_readers", "compressed"),
    [(LIST, False, True), (LIST, True, None), (CT, False, None), (Query(Level.IMAGE), True, True)],
)
def test_a_list_is_compressed_unless_a_member_limits_its_readers(
    mesh, query, limits_readers, compressed
):
    mesh.members[CARL] = replace_member(mesh.members[CARL], limits_readers=limits_readers)
    mesh.ask(query)
    assert ask_body_of(mesh.messages(Ask)[0].body).compressed is compressed


def disturb(mesh, draw):
    node = draw.choice(list(mesh.members))
    match draw.choice(["rows", "rows", "truncated", "lost", "unindexed", "faults", "restart"]):
        case "rows":
            rows = draw.choice([(), (ROW,), (ROW, LARGE_ROW), (LARGE_ROW, ROW), (LARGE_ROW,) * 6])
            mesh.found[node]["rows"] = rows
        case "truncated":
            mesh.found[node]["truncated"] ^= True
        case "faults":
            mesh.refusing = draw.choice([set(), {node}])
            mesh.off = draw.choice([set(), set(), {ANNA}, {BERT}, {CARL}])
        case "restart":
            mesh.start(node)
        case count:
            mesh.found[node][count] = draw.randrange(2)


@pytest.mark.parametrize("history", range(8))
def test_after_changes_losses_and_restarts_a_repeated_query_equals_a_fresh_one(history):
    draw = random.Random(history)
    mesh = Mesh()
    for _ in range(40):
        disturb(mesh, draw)
        loss = draw.choice([0, 0, 0.15])
        mesh.is_lost = lambda loss=loss: draw.random() < loss
        query = draw.choice([LIST, TEXT_LIST])
        fresh = Mesh()
        fresh.found = mesh.found
        fresh.refusing = mesh.refusing
        fresh.ask(query)
        began_us = mesh.now
        assert mesh.off.isdisjoint(mesh.ask(query))
        for node, answer in mesh.answers.items():
            if answer.status in (Status.UNREACHABLE, Status.HUNG):
                assert loss or mesh.off
                assert node not in mesh.rows
                continue
            assert mesh.rows.get(node) == fresh.rows.get(node)
            assert answer.as_of_us > began_us
            timeless = {"hops": 0, "took_us": 0, "as_of_us": 0}
            assert replace(answer, **timeless) == replace(fresh.answers[node], **timeless)
