"""Runs with random faults break no rule, and their traces depend on the seed alone."""

import os
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import cast

import pytest

from meshpacs.common.ids import MILLISECOND, SECOND, MeshId, NodeId
from meshpacs.common.members import Member
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.membership.keys import Identity, Keys
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.protocol.flood import Flood
from meshpacs.mesh.protocol.neighbours import FailureDetector, Neighbour
from meshpacs.mesh.protocol.own_queries import OwnQueries
from meshpacs.mesh.protocol.received_queries import ReceivedQueries
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim import __main__ as command
from meshpacs_sim.graphs import topologies
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.fake_archive import by_name, clinic
from meshpacs_sim.simulation.hosts import simulated_mesh_id
from meshpacs_sim.simulation.network import UNIT
from meshpacs_sim.simulation.world import CryptoFactory, World
from meshpacs_sim.verification.byzantine_safety import safety
from meshpacs_sim.verification.fault_runs import run_with_faults
from meshpacs_sim.verification.random_faults import FAULTS
from meshpacs_sim.verification.trace import Trace
from tests.sim.verification.planted_bugs import edited

pytestmark = pytest.mark.expensive

# ---------------------------------------------------------------- fixed digests


def _ring_short_of_time() -> str:
    """A query whose time budget is exactly used up after five hops."""
    trace = Trace(exact=True)
    world = World(5, topologies.ring(12), latency=UNIT, observers=[trace])
    world.run(SECOND)
    world.finish(world.ask(0, budget_us=600 * MILLISECOND))
    return trace.digest


def _faults(seed: int) -> str:
    trace = Trace(exact=True)
    run_with_faults(seed, checkers=list, also=(trace,))
    return trace.digest


RUNS: dict[str, tuple[Callable[[], str], str]] = {
    "a ring short of time": (
        _ring_short_of_time,
        "c0f66d51fba999dd6c25066e0645acfd7b52a7c124b951c1fce6055abf0733df",
    ),
    "faults in a frozen overlay": (
        partial(_faults, 65),
        "25d3e0a8f26a45106283f3fe7efeb420aa28781c8dfd66d899d1b3a015630367",
    ),
    "faults in an overlay of its own": (
        partial(_faults, 8),
        "c29e5a3820e90b0c4c5d1f7c2d7ab56f895f3c7c255eb3319b38b41680f60a1e",
    ),
}
"""By name: a run of the real protocol and the digest of its trace, with every byte sent."""


@pytest.mark.parametrize("name", RUNS)
def test_a_run_has_its_fixed_trace(name: str) -> None:
    """Only an intended change of the protocol or the simulation may change a digest here."""
    run, digest = RUNS[name]
    assert run() == digest


BUGS: dict[str, tuple[type, str, str, str, str]] = {
    "an Ask is sent with no time left": (
        Flood, "_forward", "remaining_ms <= 0:", "remaining_ms < 0:", "a ring short of time",
    ),
    "round trips are smoothed differently": (
        Neighbour, "add_round_trip",
        "(7 * self.rtt_us + sample_us) // 8", "(self.rtt_us + sample_us) // 2",
        "faults in a frozen overlay",
    ),
    "an Ask with a larger TTL counts as a repeat": (
        ReceivedQueries, "receive_ask",
        "if is_duplicate:", "if largest_ttl is not None:",
        "faults in an overlay of its own",
    ),
    "silent members are recalled": (
        OwnQueries, "on_flood_closed",
        "if node in query.silent_before and self._failure_detector.silent(node):",
        "if False:", "faults in a frozen overlay",
    ),
    "a member that returns stays silent": (
        FailureDetector, "heard", "if node in self._silent:", "if False:",
        "faults in a frozen overlay",
    ),
}  # fmt: skip
"""Changes of behaviour that break no rule. By name: class, function, old and new source, and the
run that they change."""


@pytest.mark.release
@pytest.mark.parametrize("bug", BUGS)
def test_a_change_that_breaks_no_rule_changes_a_trace(
    bug: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner, function, old, new, name = BUGS[bug]
    monkeypatch.setattr(owner, function, edited(getattr(owner, function), old, new))
    run, digest = RUNS[name]
    assert run() != digest


# ---------------------------------------------------------------- what a trace must not depend on

SCRIPT = """
from meshpacs_sim.verification.fault_runs import run_with_faults
from meshpacs_sim.verification.trace import Trace
for seed in (65, 8):
    exact = Trace(exact=True)
    run = run_with_faults(seed, also=(exact,))
    print(run.seed, run.queries, run.events, run.digest, exact.count, exact.digest)
"""


@pytest.mark.release
@pytest.mark.slow
def test_a_run_does_not_depend_on_the_hash_seed_of_python() -> None:
    with ThreadPoolExecutor() as threads:
        outputs = set(threads.map(_output, ("0", "1")))
    assert len(outputs) == 1
    assert len(outputs.pop().splitlines()) == 2


def _output(hash_seed: str) -> str:
    """What `SCRIPT` prints in a process with this hash seed."""
    environment = {
        **os.environ,
        "PYTHONHASHSEED": hash_seed,
        "PYTHONPATH": os.pathsep.join(path for path in sys.path if path),
    }
    process = subprocess.run(
        [sys.executable, "-c", SCRIPT], env=environment, capture_output=True, text=True, check=False
    )
    assert process.returncode == 0, process.stderr
    return process.stdout


@dataclass
class KnownKeys:
    """The part of a roster that `RosterCrypto` needs."""

    mesh: MeshId
    keys_of: dict[NodeId, Keys]
    members_of: dict[NodeId, Member]

    def keys(self, node: NodeId) -> Keys | None:
        return self.keys_of.get(node)

    def members(self) -> dict[NodeId, Member]:
        return self.members_of


def _run_scenario(nodes: list[NodeId], crypto: CryptoFactory | None) -> Trace:
    """Queries with a frozen and a crashed node."""
    seed = 77
    trace = Trace(keep=True)
    world = World(
        seed,
        topologies.regular(10, 4, seed),
        settings=Settings(frozen_overlay=True),
        archives=[clinic(seed, host, 15) for host in range(10)],
        names=nodes,
        crypto=crypto,
        observers=[trace, *safety()],
        relink_us=SECOND,
    )
    world.run(SECOND)
    world.finish(world.ask(0, by_name("*a*")))
    faults.freeze(world, 4)
    world.finish(world.ask(1))
    faults.thaw(world, 4)
    world.at(world.now + 20 * MILLISECOND, lambda: faults.crash(world, 6))
    world.finish(world.ask(2))
    faults.restart(world, 6)
    world.run(world.now + 15 * SECOND)
    world.finish(world.ask(6))
    world.run(world.now + 15 * SECOND)
    world.end()
    return trace


def test_real_and_fake_cryptography_give_the_same_trace() -> None:
    identities = [Identity.create(bytes([number + 1]) * 64) for number in range(10)]
    keys = {identity.node: identity.keys for identity in identities}
    nodes = [identity.node for identity in identities]

    def real(index: int, node: NodeId, members: dict[NodeId, Member]) -> RosterCrypto:
        assert identities[index].node == node
        roster = cast("Roster", KnownKeys(simulated_mesh_id(77), keys, members))
        return RosterCrypto(identities[index], roster)

    with_real = _run_scenario(nodes, real)
    with_fake = _run_scenario(nodes, None)
    assert with_fake.lines == with_real.lines
    assert with_fake.digest == with_real.digest
    assert with_fake.count > 1_000


# ---------------------------------------------------------------- random faults


@pytest.mark.slow
def test_random_faults_break_no_rule() -> None:
    """These seeds have every kind of fault, graph and overlay. `nights` runs many more."""
    runs = [run_with_faults(seed) for seed in (65, 100, 202, 206, 207, 226, 227)]
    assert len({run.digest for run in runs}) == len(runs)
    assert {fault for run in runs for fault in run.faults} == set(FAULTS)
    assert {run.mesh.split("(")[0] for run in runs} == {
        "complete", "regular", "power_law", "grid", "ring",
    }  # fmt: skip
    assert {run.mesh.split()[-2] for run in runs} == {"frozen", "own"}
    assert any(run.lying for run in runs)


@pytest.mark.release
def test_the_command_writes_the_same_table_with_one_process_as_with_two(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    tables = [tmp_path / "one", tmp_path / "two"]
    for jobs, table in enumerate(tables, 1):
        words = ["nights", "--seeds", "2", "--first", "7", "--jobs", str(jobs), "--verbose"]
        assert command.main([*words, "--table", str(table)]) == 0
        output = capsys.readouterr().out
        assert "seed 8: " in output
        assert "faults: " in output
        assert output.splitlines()[-1].startswith("verdict: all held (")
    one, two = (table.read_text(encoding="utf-8") for table in tables)
    assert one == two
    columns, *rows = (line.split("\t") for line in one.splitlines())
    assert columns[5:-1] == list(FAULTS)
    assert [row[0] for row in rows] == ["7", "8"]


def test_the_command_checks_message_counts(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["identities", "--seeds", "5", "--verbose"]) == 0
    output = capsys.readouterr().out
    assert "graphs: grid 1, power_law 1, random 1, regular 1, ring 1" in output
    assert output.splitlines()[-1].startswith("verdict: all held (")
