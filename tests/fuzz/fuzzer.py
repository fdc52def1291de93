"""Sends random input to each part of a node, and reports what the node must not do.

A node must accept each input or refuse it with one of its own errors (`MeshError`), with limited
time and memory, and leave nothing open. Two campaigns of `scripts/campaign` run this fuzzer:

- `garbage` sends so many mutated inputs to all targets, then measures the worst cases.
- `fuzz` works on the targets that read plain bytes for so many minutes. Coverage guides it if
  Atheris (libFuzzer for Python) is installed.

Mutated input comes in blocks. All of a block follows from (seed, target, block), so that `garbage
--only TARGET/BLOCK` repeats a finding.
"""

import argparse
import contextlib
import gc
import re
import resource
import signal
import subprocess
import sys
import time
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from random import Random
from typing import Any

import structlog
import trio

from meshpacs.common.c_library import trim, tune_allocator
from meshpacs.common.errors import MeshError
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome
from tests.fuzz.dicom_files import DicomFiles
from tests.fuzz.dictionary_target import Dictionaries
from tests.fuzz.engine_target import EngineTarget
from tests.fuzz.member_targets import (
    Frames,
    Joining,
    Message1,
    Message2,
    Message3,
    Opening,
    Records,
    TransferRequests,
    TransferResponses,
)
from tests.fuzz.samples import SampleNode, sample_node
from tests.fuzz.targets import READERS, BytesTarget, Target, samples
from tests.fuzz.worst_cases import CASES, measure

FRAME_TARGETS: Mapping[str, tuple[int, Callable[[SampleNode, Random], Target]]] = {
    "opening": (10, Opening),
    "message-1": (10, Message1),
    "message-2": (5, Message2),
    "message-3": (5, Message3),
    "joining": (3, Joining),
    "records": (12, Records),
    "frames": (12, Frames),
    "codec": (18, partial(BytesTarget, "codec")),
    "noise": (3, partial(BytesTarget, "noise")),
    "header": (1, partial(BytesTarget, "header")),
    "roster": (1, partial(BytesTarget, "roster")),
    "engine": (12, EngineTarget),
    "requests": (3, TransferRequests),
    "responses": (3, TransferResponses),
    "dictionaries": (2, Dictionaries),
}
"""Each with its share of `--frames`, in percent."""

TARGETS = {name: make for name, (_, make) in FRAME_TARGETS.items()} | {"files": DicomFiles}

BLOCK = 500
"""Inputs for one instance of a target."""

CPU_LIMIT_S = 20.0
"""Processor time for one run of a target. A valid input takes milliseconds."""

WAIT_LIMIT_S = 120.0
"""The same by the clock, for a target that waits for ever. Long, because machines may be busy."""

GROWTH_LIMIT_MB = 96
"""Growth of this process after the first `PROGRESS` inputs: no input may stay in memory."""

PROGRESS = 20_000
"""Inputs between two lines of progress."""


# ---------------------------------------------------------------- mutated input


@dataclass(frozen=True, slots=True)
class Finding:
    """Another error than the product's own, a limit exceeded, or something left open."""

    target: str
    block: int
    number: int
    what: str
    input: bytes


@dataclass(slots=True)
class Report:
    """What happened to all inputs."""

    inputs: Counter[str] = field(default_factory=Counter)
    """By target."""
    outcomes: Counter[str] = field(default_factory=Counter)
    """By target and outcome."""
    findings: list[Finding] = field(default_factory=list)
    slowest: tuple[float, str] = 0.0, ""
    """Processor time of the slowest run, and its target."""


class LimitExceeded(BaseException):
    """An input took too long. No Exception, so that the code under test does not catch it."""


def plan(frames: int, files: int) -> Iterator[tuple[str, int, int]]:
    """Target, block and number of inputs; the targets take turns."""
    left = {name: -(-frames * share // 100) for name, (share, _) in FRAME_TARGETS.items()}
    left["files"] = files
    for block in range(-(-max(left.values()) // BLOCK)):
        for name, inputs in left.items():
            count = min(BLOCK, inputs - block * BLOCK)
            if count > 0:
                yield name, block, count


def run_block(
    node: SampleNode, name: str, seed: int, block: int, count: int, report: Report
) -> None:
    """Send one block to a new target, and add everything to the report."""
    target = TARGETS[name](node, Random(f"{seed} {name} {block}"))

    async def run() -> None:
        for number in range(0, count, target.inputs_per_run):
            began = time.process_time()
            outcomes = await attempt(target.run, number)
            report.slowest = max(report.slowest, (time.process_time() - began, name))
            report.inputs[name] += target.inputs_per_run
            report.outcomes.update(f"{name}: {outcome}" for outcome in outcomes)
        await attempt(target.finish, count)

    async def attempt(call: Callable[[], Any], number: int) -> list[str]:
        """The outcomes of one call."""
        try:
            return await _limited(call) or ["accepted"]
        except MeshError as refusal:
            if call == target.run:
                return [type(refusal).__name__]
            what = traceback.format_exc()
        except (KeyboardInterrupt, SystemExit, trio.Cancelled):
            raise
        except BaseException as error:
            stopped = (KeyboardInterrupt, SystemExit)
            if isinstance(error, BaseExceptionGroup) and error.subgroup(stopped):
                raise
            what = traceback.format_exc()
        report.findings.append(Finding(name, block, number, what, target.input))
        return ["finding"]

    with _without_log(), _cpu_limit():
        trio.run(run)


async def _limited(call: Callable[[], Any]) -> Any:
    signal.setitimer(signal.ITIMER_VIRTUAL, CPU_LIMIT_S)
    try:
        with trio.move_on_after(WAIT_LIMIT_S) as scope:
            result = call()
            return await result if isinstance(result, Awaitable) else result
        assert scope.cancelled_caught
        raise LimitExceeded(f"no end after {WAIT_LIMIT_S} s")
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)


@contextlib.contextmanager
def _cpu_limit() -> Iterator[None]:
    """A signal ends even a loop that never awaits."""

    def exceeded(*_: object) -> None:
        raise LimitExceeded(f"more than {CPU_LIMIT_S} s of processor time")

    before = signal.signal(signal.SIGVTALRM, exceeded)
    try:
        yield
    finally:
        signal.signal(signal.SIGVTALRM, before)


@contextlib.contextmanager
def _without_log() -> Iterator[None]:
    """Most inputs would write a line."""

    def drop(*_: object) -> Any:
        raise structlog.DropEvent

    before = structlog.get_config()
    structlog.configure(processors=[drop])
    try:
        yield
    finally:
        structlog.configure(**before)


class MutationRun:
    """Runs blocks for a campaign, saves findings at once, and measures memory."""

    def __init__(
        self, node: SampleNode, findings: Path, context: CampaignContext, outcome: Outcome
    ) -> None:
        self._node = node
        self._findings = findings
        self._context = context
        self._outcome = outcome
        self._report = Report()
        self._reported = 0
        self._first_mb = 0

    def run(self, name: str, block: int, count: int) -> None:
        """One block."""
        report, context = self._report, self._context
        known = len(report.findings)
        run_block(self._node, name, context.seed, block, count, report)
        for finding in report.findings[known:]:
            self._findings.mkdir(exist_ok=True)
            path = self._findings / f"{name}-{block}-{finding.number}"
            path.write_bytes(finding.input)
            repeat = f"scripts/campaign garbage --seed {context.seed} --only {name}/{block}"
            self._outcome.failures.append(f"{finding.what}\n  {path}; repeat with: {repeat}")
            context.say(f"  found: {self._outcome.failures[-1]}")
        total = report.inputs.total()
        if total >= self._reported + PROGRESS:
            self._reported = total
            self._first_mb = self._first_mb or _resident_mb()
            context.say(f"  {total:,} inputs, {len(report.findings)} findings")

    def finish(self) -> None:
        """Add counts and growth to the outcome."""
        report, outcome = self._report, self._outcome
        for name, count in report.inputs.items():
            outcome.counts[f"inputs, {name}"] += count
        outcome.notes += [f"{name:<44}{n:>12,}" for name, n in sorted(report.outcomes.items())]
        seconds, name = report.slowest
        outcome.notes.append(f"slowest: {seconds:.2f} s of processor time, {name}")
        grown = _resident_mb() - self._first_mb if self._first_mb else 0
        outcome.notes.append(f"this process grew by {grown} MB")
        outcome.check(grown <= GROWTH_LIMIT_MB, f"this process grew by {grown} MB")


def _resident_mb() -> int:
    """Memory that this process still uses, or its peak where there is no /proc."""
    gc.collect()
    trim()  # as a node does each minute
    with contextlib.suppress(OSError):
        pages = int(Path("/proc/self/statm").read_text("ascii").split()[1])
        return pages * resource.getpagesize() >> 20
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak >> (20 if sys.platform == "darwin" else 10)


# ---------------------------------------------------------------- scripts/campaign garbage


def add_garbage_options(parser: argparse.ArgumentParser) -> None:
    """How many inputs."""
    parser.add_argument("--frames", type=int, default=1_000_000, help="inputs for all but files")
    parser.add_argument("--files", type=int, default=20_000, help="DICOM files to import")
    parser.add_argument("--only", metavar="TARGET/BLOCK", help="repeat one block")
    parser.add_argument("--findings", type=Path, default=Path("findings"), help="save input there")
    parser.add_argument("--live", type=int, help="no effect; accepted for existing commands")


def run_garbage(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Send all blocks, or one again; then measure the worst cases."""
    outcome = Outcome()
    blocks = plan(options.frames, options.files)
    if options.only is not None:
        name, _, block = options.only.partition("/")
        if name not in TARGETS or not block.isdecimal():
            outcome.failures.append(
                f"no block {options.only}: the targets are {', '.join(TARGETS)}"
            )
            return outcome
        blocks = iter([(name, int(block), BLOCK)])
    tune_allocator()  # as a node does; otherwise each thread's arena keeps freed memory
    with sample_node(context.folder) as node:
        mutation = MutationRun(node, options.findings, context, outcome)
        for name, number, count in blocks:
            mutation.run(name, number, count)
        mutation.finish()
    for case in CASES if options.only is None else ():
        measured = measure(case)
        context.say(f"  {measured}")
        outcome.counts["worst cases"] += 1
        outcome.check(measured.passed, str(measured))
    return outcome


# ---------------------------------------------------------------- scripts/campaign fuzz


MEMORY_LIMIT_MB = 768
"""For a process under Atheris, which needs 150 itself. The largest frame may take 160 more."""

INPUT_LIMIT_BYTES = 8_192
"""Enough for every structure, and small enough for thousands of inputs per second."""


def add_fuzz_options(parser: argparse.ArgumentParser) -> None:
    """Which targets, and how long."""
    parser.add_argument("--minutes", type=float, default=60, help="for all targets together")
    parser.add_argument("--jobs", type=int, default=1, help="processes at once, with Atheris")
    parser.add_argument("--target", choices=READERS, action="append", help="only this; repeatable")
    parser.add_argument("--findings", type=Path, default=Path("findings"), help="save input there")


def run_fuzz(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Divide the time between the targets."""
    outcome = Outcome()
    targets = list(options.target or READERS)
    seconds = int(options.minutes * 60 / len(targets))
    if find_spec("atheris") is not None:
        _run_atheris(targets, seconds, options, context, outcome)
        return outcome
    context.say("  without coverage; to install Atheris: .venv/bin/pip install -e '.[fuzz]'")
    tune_allocator()
    with sample_node(context.folder) as node:
        mutation = MutationRun(node, options.findings, context, outcome)
        for name in targets:
            until = time.monotonic() + seconds
            block = 0
            while time.monotonic() < until:
                mutation.run(name, block, BLOCK)
                block += 1
        mutation.finish()
    return outcome


def _run_atheris(
    targets: list[str],
    seconds: int,
    options: argparse.Namespace,
    context: CampaignContext,
    outcome: Outcome,
) -> None:
    """One process for each target, `--jobs` at once."""
    options.findings.mkdir(exist_ok=True)
    running: dict[str, subprocess.Popen[bytes]] = {}
    try:
        while targets or running:
            while targets and len(running) < options.jobs:
                name = targets.pop(0)
                running[name] = _start_atheris(name, seconds, options.findings, context)
                context.say(f"  {name}: {seconds} s")
            time.sleep(0.2)
            for name, process in list(running.items()):
                if process.poll() is not None:
                    del running[name]
                    log = (context.folder / f"{name}.log").read_text("utf-8", "replace")
                    read_atheris_log(name, process.returncode, log, outcome)
    finally:
        for process in running.values():
            process.kill()
            process.wait()
    if not any(options.findings.iterdir()):
        options.findings.rmdir()


def _start_atheris(
    name: str, seconds: int, findings: Path, context: CampaignContext
) -> "subprocess.Popen[bytes]":
    corpus = context.folder / f"{name}-corpus"
    corpus.mkdir()
    for number, sample in enumerate(samples(name)):
        (corpus / f"sample-{number:03}").write_bytes(sample)
    with (context.folder / f"{name}.log").open("wb") as log:
        return subprocess.Popen(
            [
                sys.executable, "-m", "tests.fuzz", name, str(corpus),
                f"-max_total_time={seconds}", f"-seed={context.seed}",
                f"-timeout={CPU_LIMIT_S:.0f}", f"-rss_limit_mb={MEMORY_LIMIT_MB}",
                f"-max_len={INPUT_LIMIT_BYTES}", "-len_control=20",
                f"-artifact_prefix={findings.resolve()}/{name}-", "-print_final_stats=1",
            ],
            cwd=Path(__file__).parents[2],
            stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT,
        )  # fmt: skip


def read_atheris_log(name: str, exit_code: int, log: str, outcome: Outcome) -> None:
    """Count inputs, coverage and memory, and report a finding with the command to repeat it."""

    def last(pattern: str) -> int:
        return int((re.findall(pattern, log, re.MULTILINE) or [0])[-1])

    inputs = last(r"^stat::number_of_executed_units: (\d+)") or last(r"^#(\d+)\s")
    outcome.counts[f"{name}: inputs"] += inputs
    outcome.counts[f"{name}: edges covered"] += last(r"^#\d+\s.* cov: (\d+)")
    outcome.counts[f"{name}: peak memory, MB"] += last(r"^stat::peak_rss_mb:\s+(\d+)")
    outcome.check(inputs, f"{name}: no input was tried: {log[-500:]}")
    if exit_code:
        saved = re.search(r"Test unit written to (\S+)", log)
        repeat = f"repeat with: python -m tests.fuzz {name} {saved[1]}" if saved else "no input"
        error = log[max(0, log.find("=== Uncaught")) :][:1500]
        outcome.failures.append(f"{name} ended with {exit_code}; {repeat}\n{error}")


GARBAGE = Campaign(
    "garbage",
    "Send mutated messages, files and worst cases to a node: each must be accepted or "
    "refused. About 30 minutes.",
    add_garbage_options,
    run_garbage,
)
FUZZ = Campaign(
    "fuzz",
    "Fuzz codec, noise, header and roster for some minutes, guided by coverage with Atheris.",
    add_fuzz_options,
    run_fuzz,
)
