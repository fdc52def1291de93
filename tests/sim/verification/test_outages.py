"""After a power cut the overlay connects the surviving nodes again."""

import pytest

from meshpacs.common.ids import SECOND
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim import __main__ as command
from meshpacs_sim.graphs.graph import graph
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification import outages
from meshpacs_sim.verification.outages import Outage, cut_power, largest_part
from meshpacs_sim.verification.safety import Violation

pytestmark = pytest.mark.expensive

SEED = 20_261_223


def test_survivors_are_connected_after_45_s_though_few_of_them_can_be_dialled():
    healing = cut_power(SEED, Outage(90, 40, nodes=200))
    assert healing.connected < 0.5
    assert healing.healed_s <= 45


def test_the_command_reports_how_soon_the_others_are_connected(monkeypatch, capsys):
    cuts = tuple(replace(cut, nodes=40) for cut in (Outage(80), Outage(80, 40)))
    monkeypatch.setattr(outages, "OUTAGES", cuts)
    assert command.main(["outages", "--seeds", "1", "--verbose"]) == 0
    shown = capsys.readouterr().out
    assert "80 % off, 40 % can be dialled" in shown
    assert "all held" in shown


def test_clinics_that_only_dial_return_to_their_one_server_within_45_s():
    clinics = range(1, 40)
    world = World(SEED, graph("unlinked", 40, ()), settings=Settings(), dial_only=clinics)
    world.run(10 * SECOND)
    assert largest_part(world, range(40)) == 40
    dials = world.connections.dials
    world.run(120 * SECOND)
    assert world.connections.dials == dials, "there is nobody else to dial"
    faults.crash(world, 0, power_cut=True)
    world.run(300 * SECOND)
    faults.restart(world, 0)
    world.run(345 * SECOND)
    assert largest_part(world, range(40)) == 40


def test_a_mesh_that_was_split_for_minutes_is_connected_again():
    world = World(SEED, graph("unlinked", 20, ()), settings=Settings())
    world.run(60 * SECOND)
    faults.partition(world, [host % 2 for host in range(20)])
    world.run(300 * SECOND)
    assert largest_part(world, range(20)) == 10
    faults.end_partition(world)
    world.run(400 * SECOND)
    assert largest_part(world, range(20)) == 20


def test_a_mesh_that_stays_apart_breaks_the_rule(monkeypatch):
    monkeypatch.setattr(outages, "LIMIT_US", 0)
    with pytest.raises(Violation, match="SurvivorsAreConnected"):
        cut_power(SEED, Outage(95, nodes=100))
