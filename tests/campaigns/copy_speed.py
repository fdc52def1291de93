"""Measures copies on a line of 20 Mbit/s, beside a person's fetch and with speed limits.

Two clinics run in network namespaces, which a veth pair connects. `tc` limits its speed.
"""

import argparse
import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic, sleep

from testbed import namespaces
from testbed.images import Study, write_slices
from testbed.namespaces import DEVICE, connect, ip, run_program
from testbed.nodes import Broken, ending
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome, check_log

LINE_MBIT = 20
LIMIT_MBIT = 2

SLICES = 60
"""Images of each study, 0.5 MB each: 13 s on the line."""

STUDIES = 10
"""Studies to copy: more than the line can carry while this runs."""

SOON_S = 2.0
"""After this time a person's fetch must have `SHARE` of the line."""
SHARE = 0.8

WINDOW_S = 10.0
"""A limit must be held over any such time, within `TOLERANCE`."""
TOLERANCE = 0.1

SAMPLE_S = 0.25
BUSY_S = 120.0
"""Longest wait until copies use the line."""

APPLIED_S = 5.0
"""Until a node has read its changed configuration."""

ADDRESSES = {"North": "198.18.0.1", "South": "198.18.0.2"}
"""For benchmarks (RFC 2544), and not routed."""


class Clinic(namespaces.Clinic):
    """A node whose line is measured."""

    def received_bytes(self) -> int:
        """What has come over the line so far, with all headers."""
        output = ip("-n", self.namespace, "-s", "-j", "link", "show", DEVICE)
        return int(json.loads(output)[0]["stats64"]["rx"]["bytes"])

    def speeds(self, duration_s: float, window_s: float) -> list[float]:
        """Mbit/s that came over the line, in each window of this time."""
        samples: list[tuple[float, int]] = []
        end_s = monotonic() + duration_s
        while monotonic() < end_s:
            samples.append((monotonic(), self.received_bytes()))
            sleep(SAMPLE_S)
        found = []
        for begin_s, before in samples:
            later = next((s for s in samples if s[0] >= begin_s + window_s), None)
            if later is not None:
                found.append((later[1] - before) * 8 / 1e6 / (later[0] - begin_s))
        return found


def add_options(parser: argparse.ArgumentParser) -> None:
    """How long the limits are measured."""
    parser.add_argument("--seconds", type=float, default=30, help="for each speed limit")


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Let one clinic copy studies of the other, and measure the line."""
    outcome = Outcome()
    north, south = (Clinic(name, context.folder / name.lower()) for name in ADDRESSES)
    with _line(north, south), ending([north, south]):
        files = context.folder / "files"
        for number in range(STUDIES):
            write_slices(
                Study(number), SLICES, files / str(number), seed=context.seed, compressible=False
            )
        _create_mesh(north, south)
        north.run("import", str(files))
        shutil.rmtree(files)
        south.up()
        _wait_busy(south)
        _check_fetch(north, south, context, outcome)
        for limited in (south, north):
            limited.configure("copies.limits", [f"{LIMIT_MBIT} Mbit/s"])
            sleep(APPLIED_S)
            _check_limit(limited, south, options.seconds, outcome)
            limited.configure("copies.limits", [])
        for node in (south, north):
            node.down()
            check_log(node.log, node.name, outcome)
    return outcome


def _check_fetch(north: Clinic, south: Clinic, context: CampaignContext, outcome: Outcome) -> None:
    """Fetch a new study, which is not copied yet, while others are being copied."""
    study, files = Study(STUDIES), context.folder / "new"
    write_slices(study, SLICES, files, seed=context.seed, compressible=False)
    north.run("import", str(files))
    done = south.run("fetch", study.uid)
    took_s, mbit = done["took_us"] / 1e6, done["bytes"] * 8 / 1e6
    outcome.notes.append(
        f"a person's fetch beside copies: {mbit / took_s:.1f} of {LINE_MBIT} Mbit/s, "
        f"from the first query on"
    )
    outcome.check(
        mbit >= SHARE * LINE_MBIT * (took_s - SOON_S),
        f"the fetch of {mbit:.0f} Mbit took {took_s:.1f} s",
    )


def _check_limit(limited: Clinic, south: Clinic, duration_s: float, outcome: Outcome) -> None:
    speeds = south.speeds(duration_s, WINDOW_S)
    lowest, highest = min(speeds), max(speeds)
    outcome.notes.append(
        f"a limit of {LIMIT_MBIT} Mbit/s at {limited.name}: {lowest:.2f} to {highest:.2f} Mbit/s "
        f"over any {WINDOW_S:.0f} s"
    )
    outcome.check(
        LIMIT_MBIT * (1 - TOLERANCE) <= lowest <= highest <= LIMIT_MBIT * (1 + TOLERANCE),
        f"the limit at {limited.name} was not held",
    )


def _wait_busy(south: Clinic) -> None:
    """Wait until copies use the line."""
    until = monotonic() + BUSY_S
    while max(south.speeds(2, 1)) < SHARE * LINE_MBIT:
        if monotonic() > until:
            raise Broken(f"{south.name} makes no copies, or slowly.")


def _create_mesh(north: Clinic, south: Clinic) -> None:
    """Both are members with copies. The first is up."""

    def options(node: Clinic) -> tuple[str, ...]:
        listen = f"{ADDRESSES[node.name]}:7117"
        return "--name", node.name, "--mesh-listen", listen, "--copies", "2", "--space", "10"

    north.run("init", *options(north))
    north.up()
    south.run("join", north.run("invite")["text"], *options(south))


# ---------------------------------------------------------------- the line


@contextmanager
def _line(*clinics: Clinic) -> Iterator[None]:
    """Create the namespaces and connect them.

    Raises:
        NotHere: this host cannot do that.
    """
    one, other = (clinic.name for clinic in clinics)
    with namespaces.namespaces((one, other), ("tc",)):
        connect(one, DEVICE, other, DEVICE)
        for clinic in clinics:
            inside = ("-n", clinic.namespace)
            ip(*inside, "addr", "add", f"{ADDRESSES[clinic.name]}/24", "dev", DEVICE)
            rate = ("tbf", "rate", f"{LINE_MBIT}mbit", "burst", "32k", "latency", "100ms")
            run_program("tc", *inside, "qdisc", "add", "dev", DEVICE, "root", *rate)
        yield


COPY_SPEED = Campaign(
    "copyspeed",
    "Do copies leave the line to people, and keep to their speed limits? About 2 minutes.",
    add_options,
    run,
)
