"""One workload on live nodes and in the simulator: the same copies, and as many messages.

Each clinic receives some studies, one in each round. Then other clinics fetch them, again in
rounds: few studies are fetched by many clinics, most by one or none. The live nodes wait after each
round until they have made their copies. The simulator gets the same rounds as a `diary`.
"""

import argparse
import random
from collections import Counter
from collections.abc import Collection, Sequence
from pathlib import Path
from time import monotonic, sleep, time
from typing import NamedTuple

from meshpacs.common.ids import SECOND
from testbed.images import Study, write_slices
from testbed.nodes import Broken, NodeProcess, NotHere, ending, found_and_join, up_all
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome

NODES = 8

SAME_STUDIES, MESSAGES_WITHIN = 0.95, 0.05

REPORT_S, SETTLE_S = 10, 120
"""Seconds in which a node has reported a use, and the limit for the copies of one round."""

FIRST_ROUND_S, ROUND_S = 600, 180
"""Simulated seconds. All rounds end before the next hourly contact."""


class Step(NamedTuple):
    """A clinic receives a study, or fetches it."""

    clinic: int
    study: int
    is_new: bool


class Result(NamedTuple):
    """By study the clinics with a lease and those with a cached copy; messages of queries."""

    leased: list[set[int]]
    cached: list[set[int]]
    messages: Counter[str]


def plan_rounds(seed: int, studies: int) -> list[list[Step]]:
    """The rounds of a workload. The number of users of the studies follows Zipf's law."""
    draw = random.Random(seed)
    new = [Step(study % NODES, study, is_new=True) for study in range(studies)]
    rounds = [new[at : at + NODES] for at in range(0, studies, NODES)]
    fetches: list[list[Step]] = [[] for _ in range(NODES - 1)]
    for rank, (owner, study, _) in enumerate(draw.sample(new, studies), start=1):
        others = [clinic for clinic in range(NODES) if clinic != owner]
        for turn, user in enumerate(draw.sample(others, round(len(others) / rank**0.7))):
            fetches[turn].append(Step(user, study, is_new=False))
    return rounds + fetches


def simulate(rounds: Sequence[Sequence[Step]], folder: Path) -> tuple[Result, list[int]]:
    """Run the rounds with the engine; also returns the clinics in the order of their node IDs."""
    from meshpacs_sim.lab.engine_run import EngineRun
    from meshpacs_sim.lab.results import Recording
    from meshpacs_sim.lab.run_inputs import RunInputs
    from meshpacs_sim.lab.scenario import Scenario
    from meshpacs_sim.replication.clinic_mesh import ClinicMesh
    from meshpacs_sim.workload import models
    from meshpacs_sim.workload.clinics import EXACT, NEW, Arrival

    arrivals = [
        Arrival(when, clinic, NEW, study, study, 0, 1, 1)
        if new
        else Arrival(when, clinic, EXACT, study)
        for number, steps in enumerate(rounds)
        for at, (clinic, study, new) in enumerate(steps)
        for when in [(FIRST_ROUND_S + number * ROUND_S + at) * SECOND]
    ]
    models.write(arrivals, folder / "diary.csv")
    tables = {
        "mesh": {"size": NODES},
        "workload": {"kind": "diary", "file": str(folder / "diary.csv")},
        "copies": {"days": 1, "outages": 0, "lost_disks_percent": 0},
        "measure": {"queries": len(arrivals)},
    }
    inputs = RunInputs(Scenario.of(tables))
    recording = Recording(inputs.copies)
    simulation = EngineRun(inputs, recording)
    simulation.run(lambda *_: None)
    simulation.close()
    clinics = inputs.copy_simulation
    assert isinstance(clinics, ClinicMesh)
    clinics.advance(arrivals[-1].when + ROUND_S * SECOND)
    leased = [
        {each for each in holders if clinics.clinics[each].table.held([str(study)])}
        for study, holders in clinics.holders.items()
    ]
    cached = [clinics.holders[study] - some for study, some in enumerate(leased)]
    messages = Counter(
        {name: n for purpose, name, n, _ in recording.messages if purpose == "search"}
    )
    order = sorted(range(NODES), key=lambda each: clinics.clinics[each].node)
    return Result(leased, cached, messages), order


def run_live(rounds: Sequence[Sequence[Step]], order: Sequence[int], folder: Path) -> Result:
    """Run the rounds on live nodes. Node IDs break ties, so the clinics get them in this order."""
    started = [NodeProcess(f"Clinic {each}", folder / f"clinic-{each}") for each in range(NODES)]
    with ending(started):
        found_and_join(started)
        started[0].end()
        for node in started:
            node.configure("copies.least", 2)
            node.configure("copies.space_gib", 1)
        up_all(started)  # without a query: each origin's first one is a full flood, here and there
        by_id = {node.client().get("/v1/status")["node"]: node for node in started}
        clinic_of = dict(zip(sorted(by_id), order, strict=True))
        nodes = [by_id[each] for each in sorted(by_id, key=clinic_of.__getitem__)]
        _settle(nodes)
        _avoid_hourly_contacts(by_id, 2 * REPORT_S * sum(steps[0].is_new for steps in rounds))
        before = _sent(nodes)
        for steps in rounds:
            for clinic, study, is_new in steps:
                if is_new:
                    write_slices(Study(study), 1, folder / f"study-{study}")
                    nodes[clinic].import_files(folder / f"study-{study}")
                else:
                    nodes[clinic].ask("/v1/fetch", {"study_uid": Study(study).uid})
            _settle(nodes)
        result = Result([], [], _sent(nodes) - before)
        for owner, study, _ in (step for steps in rounds for step in steps if step.is_new):
            copies = nodes[owner].client().get(f"/v1/copies?study={Study(study).uid}")["copies"]
            for found, states in ((result.leased, {"origin", "kept"}), (result.cached, {"cached"})):
                found.append({clinic_of[one["node"]] for one in copies if one["state"] in states})
    return result


def _avoid_hourly_contacts(node_ids: Collection[str], for_s: int) -> None:
    """Wait for so many seconds without an hourly contact, whose time follows from the node ID.

    After it a node knows the used space of its partners, and chooses another one for new studies.
    """
    seconds = [int(each[:8], 16) % 3600 for each in node_ids]
    while any((each - time()) % 3600 < for_s for each in seconds):
        sleep(1)


def _settle(nodes: Sequence[NodeProcess]) -> None:
    """Wait until all members take part, uses are reported, and no study lacks a copy."""
    sleep(REPORT_S)
    until = monotonic() + SETTLE_S
    while monotonic() < until:
        views = [node.client().get("/v1/copies") for node in nodes]
        online = [sum(bool(one["online"]) for one in view["members"]) for view in views]
        if min(online) >= NODES - 1 and not any(view["owed"] or view["arriving"] for view in views):
            return
        sleep(1)
    raise Broken(f"The nodes have not made their copies within {SETTLE_S} s.")


def _sent(nodes: Sequence[NodeProcess]) -> Counter[str]:
    """The messages of queries that all nodes have sent."""
    from meshpacs_sim.lab.engine_metrics import QUERY_MESSAGES

    names, sent = {kind.__name__ for kind in QUERY_MESSAGES}, Counter[str]()
    for node in nodes:
        for line in node.client().get("/v1/counters")["counters"]:
            if line["message"] in names:
                sent[line["message"]] += line["messages_out"]
    return sent


def _run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    rounds, outcome = plan_rounds(context.seed, options.studies), Outcome()
    try:
        simulated, order = simulate(rounds, context.folder)
    except ImportError as error:
        raise NotHere(f"the extra `sim` is not installed: {error}") from error
    live = run_live(rounds, order, context.folder)
    counts = outcome.counts
    counts["studies"] = options.studies
    counts["fetches"] = sum(not step.is_new for steps in rounds for step in steps)
    for study in range(options.studies):
        ours, theirs = ((each.leased[study], each.cached[study]) for each in (live, simulated))
        counts["studies with as many leases"] += len(ours[0]) == len(theirs[0])
        counts["studies at the same clinics"] += ours[0] | ours[1] == theirs[0] | theirs[1]
        counts["studies with the same lease holders"] += ours[0] == theirs[0]
        if ours != theirs:
            outcome.notes.append(
                f"study {study}, (leased, cached): live {ours}, simulated {theirs}"
            )
    for what in ("studies with as many leases", "studies at the same clinics"):
        outcome.check(counts[what] >= SAME_STUDIES * options.studies, f"too few {what}")
    ours, theirs = live.messages.total(), simulated.messages.total()
    counts["messages of queries, live"], counts["messages of queries, simulated"] = ours, theirs
    outcome.check(
        abs(ours - theirs) <= MESSAGES_WITHIN * ours,
        f"messages: live {dict(live.messages)}, simulated {dict(simulated.messages)}",
    )
    return outcome


def _add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--studies", type=int, default=40, choices=range(8, 65, 8))


WORKLOAD = Campaign(
    "workload",
    "Eight live nodes and the simulator get one workload; copies and messages must agree. 5 min.",
    _add_options,
    _run,
)
