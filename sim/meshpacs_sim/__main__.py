"""`python -m meshpacs_sim WORD`: simulate many seeds and check the protocol's rules.

It stops at the first seed that breaks a rule and prints how to run that seed again. It exits with 0
if all rules held, else with 2.
"""

import argparse
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from statistics import mean, median
from typing import TYPE_CHECKING, TypeVar

from meshpacs_sim.verification.byzantine_safety import SAFETY
from meshpacs_sim.verification.copy_histories import CopyHistory, run_copy_history
from meshpacs_sim.verification.copy_rules import COPY_RULES
from meshpacs_sim.verification.coverage_histories import COVERAGE_RULES, run_coverage_history
from meshpacs_sim.verification.erasure_rules import ERASURE_RULES
from meshpacs_sim.verification.fault_runs import (
    CLINIC_CONNECTIONS,
    FaultRun,
    run_night,
    run_seeds,
    run_with_faults,
)
from meshpacs_sim.verification.healing import RULE
from meshpacs_sim.verification.liveness import LIVENESS
from meshpacs_sim.verification.message_counts import FloodRun, check_message_counts
from meshpacs_sim.verification.outages import Healing, check_outages
from meshpacs_sim.verification.random_faults import FAULTS

if TYPE_CHECKING:
    from meshpacs_sim.verification.compiled_floods import Compared


T = TypeVar("T")

PROGRESS_S = 15.0
"""Seconds between two lines of progress."""


def main(words: Sequence[str] | None = None) -> int:
    """Run the command. Returns its exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m meshpacs_sim",
        description="Simulate many seeds and check the protocol's rules.",
    )
    parser.add_argument(
        "campaign",
        choices=("nights", "lines", "outages", "copies", "coverage", "identities", "twins"),
        help="nights: random faults; lines: the same with bandwidth limits and losses; "
        "outages: most of 500 nodes lose their power, the others connect again; "
        "copies: copies of studies under random faults, over two weeks; "
        "coverage: what searches say of absent clinics, under random faults; "
        "identities: message counts of PROTOCOL 4.7 on random graphs; "
        "twins: compiled floods against the real protocol on random graphs (needs meshpacs[sim])",
    )
    parser.add_argument("--seeds", type=int, default=30, help="number of seeds (default: 30)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("--jobs", type=int, default=1, help="number of processes (default: 1)")
    parser.add_argument("--verbose", action="store_true", help="print a line for each seed")
    parser.add_argument(
        "--table", type=Path, help="file for the faults of each seed (nights, lines)"
    )
    options = parser.parse_args(words)
    began = time.monotonic()
    if options.campaign == "identities":
        held = _run(options, check_message_counts, _describe_floods, _summarize_floods)
    elif options.campaign == "outages":
        held = _run(options, check_outages, _describe_outages, _summarize_outages)
    elif options.campaign == "copies":
        held = _run(options, run_copy_history, _describe_copies, _summarize_copies)
    elif options.campaign == "coverage":
        held = _run(options, run_coverage_history, _counts, _summarize_coverage)
    elif options.campaign == "twins":
        # Imported here, because it needs numba.
        from meshpacs_sim.verification.compiled_floods import compare

        held = _run(options, compare, _describe_comparison, _summarize_comparisons)
    else:
        lines = partial(run_with_faults, conditions=CLINIC_CONNECTIONS)
        run = lines if options.campaign == "lines" else run_night
        summarize = partial(_summarize_faults, options.table)
        held = _run(options, run, _describe_faults, summarize)
    took = f"{time.monotonic() - began:.0f} s"
    _print(f"verdict: {'all held' if held else 'a rule was broken'} ({took})")
    return 0 if held else 2


def _run(
    options: argparse.Namespace,
    function: Callable[[int], T],
    describe: Callable[[T], str],
    summarize: Callable[[list[T]], str],
) -> bool:
    """Call a function for each seed until one breaks a rule. Returns whether none did."""
    seeds = range(options.first, options.first + options.seeds)
    results: list[T] = []
    began = printed = time.monotonic()
    held = True
    for seed, result in zip(seeds, run_seeds(function, seeds, options.jobs), strict=False):
        if isinstance(result, str):
            _print(f"seed {seed}: {result}")
            _print(f"again: python -m meshpacs_sim {options.campaign} --first {seed} --seeds 1")
            held = False
            break
        results.append(result)
        if options.verbose:
            _print(f"seed {seed}: {describe(result)}")
        elif time.monotonic() - printed > PROGRESS_S:
            printed = time.monotonic()
            _print(f"{len(results)} of {len(seeds)} held, {printed - began:.0f} s")
    _print(f"{options.campaign}: {len(results)} runs from seed {seeds.start}, {summarize(results)}")
    return held


# ---------------------------------------------------------------- nights, lines


def _describe_faults(run: FaultRun) -> str:
    return (
        f"{run.mesh}, {run.queries} queries, {run.events} events, "
        f"faults {_counts(run.faults)}, trace {run.digest[:16]}"
    )


def _summarize_faults(table: Path | None, runs: list[FaultRun]) -> str:
    if table is not None:
        table.write_text("".join(_rows(runs)), encoding="utf-8")
    faults = Counter[str]()
    runs_with = Counter[str]()
    statuses = Counter[str]()
    for run in runs:
        faults += run.faults
        runs_with.update(run.faults.keys())
        statuses += run.statuses
    lying = [run.lying for run in runs if run.lying]
    return "\n".join(
        (
            f"{sum(run.queries for run in runs)} queries, {sum(run.events for run in runs)} events",
            f"faults: {_counts(faults)}",
            f"runs with each fault: {_counts(runs_with)}",
            f"members in final reports: {_counts(statuses)}",
            f"members that still lied after the repair: {sum(lying)} in {len(lying)} runs",
            f"malicious peers disconnected: {sum(run.peer_faults for run in runs)}",
            f"members refused after a rollback: {sum(run.outdated for run in runs)}",
            f"safety rules: {', '.join(checker.__name__ for checker in SAFETY)}",
            f"liveness rules: {', '.join(LIVENESS)}; in nights also {RULE}",
        )
    )


def _rows(runs: Sequence[FaultRun]) -> Iterator[str]:
    """Lines of tab-separated values that count how often each fault occurred with each seed."""
    columns = ("seed", "mesh", "queries", "events", "lying", *FAULTS, "trace")
    yield "\t".join(columns) + "\n"
    for run in runs:
        counts = [run.queries, run.events, run.lying, *(run.faults[name] for name in FAULTS)]
        yield "\t".join(map(str, (run.seed, run.mesh, *counts, run.digest))) + "\n"


# ---------------------------------------------------------------- outages


def _describe_outages(runs: list[Healing]) -> str:
    return ", ".join(f"{run.healed_s} s" for run in runs)


def _summarize_outages(seeds: list[list[Healing]]) -> str:
    return "\n".join(
        f"{runs[0].outage.off_percent} % off, {runs[0].outage.reachable_percent} % can be dialled: "
        f"{mean(run.connected for run in runs):.0%} of the others still connected, all after "
        f"{median(run.healed_s for run in runs):.0f} s (at most {max(r.healed_s for r in runs)}), "
        f"{mean(run.dials for run in runs):.0f} dials each"
        for runs in zip(*seeds, strict=True)
    )


# ---------------------------------------------------------------- copies


def _describe_copies(run: CopyHistory) -> str:
    return (
        f"{run.nodes} nodes, {run.studies} studies, {run.steps} steps, {run.removals} removals, "
        f"faults {_counts(run.faults)}"
    )


def _summarize_coverage(runs: list[Counter[str]]) -> str:
    return f"searches: {_counts(sum(runs, Counter[str]()))}\nrules: {', '.join(COVERAGE_RULES)}"


def _summarize_copies(runs: list[CopyHistory]) -> str:
    faults = sum((run.faults for run in runs), Counter[str]())
    return (
        f"{sum(run.nodes for run in runs)} nodes, {sum(run.studies for run in runs)} studies, "
        f"{sum(run.steps for run in runs)} steps, {sum(run.removals for run in runs)} removals\n"
        f"faults: {_counts(faults)}\n"
        f"rules: {', '.join(COPY_RULES + ERASURE_RULES)}"
    )


# ---------------------------------------------------------------- identities, twins


def _describe_floods(run: FloodRun) -> str:
    return f"{run.graph.name}, {run.asks} Asks, {run.events} events"


def _summarize_floods(runs: list[FloodRun]) -> str:
    queries = sum(run.queries for run in runs)
    asks = sum(run.asks for run in runs)
    nodes = sum(run.graph.size for run in runs)
    events = sum(run.events for run in runs)
    return (
        f"{queries} queries, {asks} Asks\n"
        f"graphs: {_graph_kinds(runs)}; {nodes} nodes, {events} events"
    )


def _describe_comparison(run: "Compared") -> str:
    return f"{run.graph.name}, {run.queries} queries, {_counts(run.messages)}"


def _summarize_comparisons(runs: "list[Compared]") -> str:
    messages = sum((run.messages for run in runs), Counter[str]())
    sizes = [run.graph.size for run in runs]
    return (
        f"{sum(sizes)} nodes, at most {max(sizes, default=0)} in one graph\n"
        f"graphs: {_graph_kinds(runs)}\n"
        f"calls of protocol engines: {sum(run.events for run in runs)}\n"
        f"compared: {sum(run.queries for run in runs)} queries, {_counts(messages)}"
    )


def _graph_kinds(runs: "Sequence[FloodRun | Compared]") -> str:
    return _counts(Counter(run.graph.name.split("(")[0] for run in runs))


def _counts(counter: Counter[str]) -> str:
    return ", ".join(f"{name} {counter[name]}" for name in sorted(counter)) or "none"


def _print(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
