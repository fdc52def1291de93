"""Adversaries of scenarios, and what a query discloses to other members."""

from itertools import pairwise

import pytest

from meshpacs.common.ids import MILLISECOND, SECOND
from meshpacs.mesh.protocol.messages import Closed, Got, Part
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Ball, Everyone, Scope
from meshpacs_sim.graphs import topologies
from meshpacs_sim.graphs.graph import Graph, graph
from meshpacs_sim.lab.engine_metrics import Disclosure, QueryMetrics
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.adversaries import ADVERSARIES, Dropper, Droppers, Flooders, Liars
from meshpacs_sim.simulation.fake_archive import FixedArchive, clinic, every_study
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.byzantine_safety import safety

PATH = graph("path", 5, [(0, 1), (1, 2), (2, 3), (3, 4)])


def world_of(shape: Graph, *observers: Observer, seed: int = 4, studies: int = 5) -> World:
    return World(
        seed,
        shape,
        archives=[clinic(seed, host, studies) for host in range(shape.size)],
        observers=[*safety(), *observers],
    )


def asked(world: World, origin: int = 0, **more: int) -> SimulatedQuery:
    query = world.ask(origin, budget_us=more.get("budget_us"))
    world.finish(query)
    world.run(world.now + SECOND)
    assert query.report is not None
    return query


# ---------------------------------------------------------------- choice and start


def test_a_larger_share_includes_the_smaller_one_and_no_spared_member() -> None:
    chosen = [
        Droppers(percent).add_to(world_of(topologies.ring(30))) for percent in (0, 1, 10, 40, 100)
    ]
    assert [len(each) for each in chosen] == [0, 1, 3, 12, 30]
    for smaller, larger in pairwise(chosen):
        assert larger[: len(smaller)] == smaller
    world = world_of(topologies.ring(30))
    first = Liars(20).add_to(world)
    second = Flooders(20).add_to(world, excluded=first)
    assert len(first) == len(second) == 6
    assert not set(first) & set(second)


@pytest.mark.parametrize("name", list(ADVERSARIES))
def test_adversaries_begin_at_their_start_time(name: str) -> None:
    kind = ADVERSARIES[name]
    world = world_of(topologies.complete(6))
    chosen = kind(percent=30, from_us=5 * SECOND).add_to(world)
    world.run(5 * SECOND - 1)
    assert not any(host.malicious for host in world.hosts)
    world.run(6 * SECOND)
    assert tuple(host.index for host in world.hosts if host.malicious) == tuple(sorted(chosen))


def test_invalid_adversaries_are_refused_with_the_name_of_the_field() -> None:
    for make, field in (
        (lambda: Droppers(percent=101), "percent"),
        (lambda: Liars(from_us=-1), "from_us"),
        (lambda: Flooders(queries=0), "queries"),
    ):
        with pytest.raises(ValueError, match=field):
            make()


# ---------------------------------------------------------------- behaviour


def test_a_dropper_forwards_nothing_but_acknowledges_and_closes() -> None:
    world = world_of(PATH)
    faults.start_lying(world, 2, Dropper())
    world.run(SECOND)
    query = asked(world, budget_us=10 * SECOND)
    # Members behind the dropper are in the roster, so the origin asks them directly.
    found = {world.index[node] for node in query.rows}
    assert found == {0, 1, 3, 4}
    assert Dropper().outgoing(1, Closed(3)) == (Closed(3),)
    assert Dropper().outgoing(1, Got(3)) == (Got(3),)
    assert Dropper().outgoing(1, Part(3, b"")) == ()


def test_a_flooder_repeats_its_bursts_while_it_runs() -> None:
    world = world_of(topologies.complete(5), studies=1)
    (member,) = Flooders(20, queries=90, every_us=10 * SECOND).add_to(world)
    seen: list[str] = []
    world.hooks["fault"].append(lambda _, what: seen.append(what))
    world.run(15 * SECOND)
    faults.crash(world, member)
    world.run(25 * SECOND)
    faults.restart(world, member)
    world.run(35 * SECOND)
    assert [what for what in seen if what.startswith("flood")] == [f"flood {member} 90"] * 3


# ---------------------------------------------------------------- disclosure


FAR = Ball(4)


def disclosed_on_a_path(holder: int, studies: int, scope: Scope = FAR) -> QueryMetrics:
    disclosure = Disclosure()
    world = World(
        4,
        PATH,
        archives=[
            clinic(4, host, studies) if host == holder else FixedArchive()
            for host in range(PATH.size)
        ],
        observers=[disclosure],
    )
    world.run(SECOND)
    query = world.ask(1, every_study(), scope)
    world.finish(query)
    return disclosure.settle(query.query_id)


def test_relays_of_a_pruned_flood_carry_no_answer() -> None:
    disclosed = disclosed_on_a_path(holder=4, studies=40, scope=Everyone())
    assert (list(disclosed.holders), disclosed.carried) == ([4], {})


def test_reached_members_learn_the_origin_and_relays_learn_that_there_is_an_answer() -> None:
    disclosed = disclosed_on_a_path(holder=4, studies=1)
    assert sorted(disclosed.asked) == [0, 2, 3, 4]
    assert sorted(disclosed.carried) == [2, 3]
    assert list(disclosed.holders) == [4]


def test_only_answers_above_the_smallest_size_disclose_that_there_are_rows() -> None:
    assert not disclosed_on_a_path(holder=4, studies=1).suspect
    many = disclosed_on_a_path(holder=4, studies=40)
    assert sorted(many.suspect) == [2, 3]
    assert not disclosed_on_a_path(holder=0, studies=40).suspect  # a direct neighbour


def test_a_query_is_disclosed_only_within_its_ttl() -> None:
    disclosure = Disclosure()
    world = world_of(topologies.ring(12), disclosure)
    world.run(SECOND)
    query = world.ask(0, every_study(), Ball(2))
    world.finish(query)
    assert sorted(disclosure.queries[query.query_id].asked) == [1, 2, 10, 11]


def test_a_recalled_member_learns_the_query_and_answers_the_origin_alone() -> None:
    disclosure = Disclosure()
    world = world_of(PATH, disclosure)
    faults.start_lying(world, 2, Dropper())
    world.run(SECOND)
    query = asked(world, budget_us=10 * SECOND)
    disclosed = disclosure.queries[query.query_id]
    assert sorted(disclosed.asked) == [1, 2, 3, 4]
    assert sorted(disclosed.holders) == [1, 3, 4]
    assert not disclosed.carried


def test_settled_queries_are_forgotten_and_floods_are_not_recorded() -> None:
    disclosure = Disclosure()
    world = world_of(topologies.complete(5), disclosure)
    Flooders(20, queries=5, every_us=500 * MILLISECOND).add_to(world)
    world.run(3 * SECOND)
    assert not disclosure.queries
    query = world.ask(0)
    world.run(world.now + 20 * MILLISECOND)
    disclosure.settle(query.query_id)
    world.finish(query)
    assert not disclosure.queries
    assert not disclosure._tokens


def test_a_query_to_everyone_is_disclosed_to_all_members() -> None:
    disclosure = Disclosure()
    world = World(
        6, topologies.complete(8), settings=Settings(), observers=[disclosure, *safety()]
    )  # fmt: skip
    world.run(60 * SECOND)
    query = asked(world)
    assert len(disclosure.queries[query.query_id].asked) == 7
