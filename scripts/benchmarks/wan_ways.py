"""The programs that `wan` compares. Each brings a study from the north to the south."""

import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from time import perf_counter, sleep
from typing import Literal

from benchmarks.measurement import (
    BenchmarkContext,
    Stopwatch,
    Unmeasurable,
)
from meshpacs.transcoding.transfer_syntax import MODULES
from testbed.images import Study
from testbed.line import ADDRESSES, Line
from testbed.namespaces import Clinic, entered, inside
from testbed.nodes import NodeProcess, NotHere, ending, wait_complete, wait_listening
from testbed.orthanc import tuned_orthanc, unpacked_program

TCP, ORTHANC, RSYNC = "plain TCP", "Orthanc 1.12 with gzip", "rsync -z"
DEFAULT, PIXEL = "default installation", "with pixel"
PEERS = ORTHANC, RSYNC
NO_BBR, ONE_LINK = "without BBR", "one link without BBR"

PIXEL_MODULES = *MODULES, "PIL"
"""The default installation lacks these."""

ROUND_TRIP_MS = 30

TCP_BYTES = 26_000_000
"""Plain TCP sends no more; the time for the rest follows from the speed of the second half."""

ISSUER = "BENCH"
"""Of the Patient IDs of both clinics, so that a prior is certainly the patient's."""

ORTHANC_FILES = 56
"""Orthanc sends no more, one by one, and its time is scaled: all would take a minute."""

RSYNC_PORT = 8730

STALL_S = 60.0


@dataclass(frozen=True, slots=True)
class Sample:
    """A study, and how it is sent."""

    name: str
    study: Study
    folder: Path
    goals: dict[str, float | None]
    """The installations that send it, and how many times as good as plain TCP."""
    peer_goals: dict[str, float | None] = field(default_factory=dict)
    """How many times as fast as the faster peer. Without any, the peers do not send it."""
    round_trip_ms: int = ROUND_TRIP_MS
    loss: float = 0.0
    shows: Literal["time", "bytes", "loss", "first image"] = "time"
    once: bool = False
    """Whether only the first round sends it."""

    @property
    def files(self) -> list[Path]:
        """Its instances."""
        return sorted(self.folder.iterdir())

    @property
    def size(self) -> int:
        """The bytes of all files."""
        return sum(file.stat().st_size for file in self.files)

    def is_sent_by(self, way: str) -> bool:
        """Whether this way is measured with it."""
        if way == TCP:
            return self.shows in ("time", "bytes")
        return way in self.goals or (way in PEERS and bool(self.peer_goals))


Send = Callable[[Sample], float]
"""Brings a sample from north to south, and removes it there. Returns the seconds of the former."""

Way = Callable[[Line, Path, Sequence[Sample]], AbstractContextManager[Send]]
"""Starts the programs at both ends of a line in a new folder, with the samples in the north."""


def installed_ways(context: BenchmarkContext) -> dict[str, Way]:
    """The ways whose programs are here, by name."""
    default = partial(_fetches, without=PIXEL_MODULES)
    ways: dict[str, Way] = {
        ORTHANC: _orthanc_peers,
        RSYNC: _rsync,
        DEFAULT: default,
        NO_BBR: default,
        ONE_LINK: partial(default, one_link=True),
        PIXEL: _fetches,
        TCP: _plain_tcp,
    }
    try:
        unpacked_program()
    except NotHere as error:
        context.say(f"{error} Left out.")
        del ways[ORTHANC]
    if shutil.which("rsync") is None:
        context.say("rsync is not installed (Debian: apt-get install rsync); left out")
        del ways[RSYNC]
    return ways


# ---------------------------------------------------------------- the ways


@contextmanager
def _plain_tcp(line: Line, _folder: Path, _samples: Sequence[Sample]) -> Iterator[Send]:
    north, south = line.ends

    def serve(size: int) -> None:
        connection, _ = server.accept()
        with connection:
            connection.settimeout(STALL_S)
            connection.sendall(bytes(size))

    def send(sample: Sample) -> float:
        size = min(sample.size, TCP_BYTES)
        received, half = 0, (0.0, 0)
        with entered(south), ThreadPoolExecutor(1) as thread:
            thread.submit(serve, size)
            began = perf_counter()
            with socket.create_connection(server.getsockname(), STALL_S) as connection:
                while data := connection.recv(1 << 20):
                    received += len(data)
                    half = (perf_counter(), received) if received <= size // 2 else half
            ended = perf_counter()
        if received != size:
            raise Unmeasurable(f"Plain TCP brought {received} of {size} bytes.")
        return ended - began + (sample.size - size) * (ended - half[0]) / (size - half[1])

    with entered(north):
        server = socket.create_server((ADDRESSES[0], 0))
    with server:
        server.settimeout(STALL_S)
        yield send


@contextmanager
def _orthanc_peers(line: Line, folder: Path, samples: Sequence[Sample]) -> Iterator[Send]:
    north, south = line.ends

    def send(sample: Sample) -> float:
        files = sample.files[:ORTHANC_FILES]
        with entered(north):
            (study,) = sender.ask("/tools/lookup", sample.study.uid.encode())
            order = {"Resources": [study["ID"]], "Compress": True, "Synchronous": False}
            with Stopwatch() as watch:
                job = sender.ask("/peers/south/store", order)["Path"]
                while sender.ask(job)["State"] in ("Pending", "Running"):
                    sleep(0.05)
        with entered(south):
            _check_count(ORTHANC, receiver.ask("/statistics")["CountInstances"], files)
            receiver.ask(study["Path"], method="DELETE")
        return watch.s * sample.size / sum(file.stat().st_size for file in files)

    with ExitStack() as stack:
        with entered(south):
            reachable = {"RemoteAccessAllowed": True}  # by the line alone
            receiver = stack.enter_context(tuned_orthanc(folder / "south", options=reachable))
        with entered(north):
            peers = {"OrthancPeers": {"south": [f"http://{ADDRESSES[1]}:{receiver.http_port}/"]}}
            sender = stack.enter_context(tuned_orthanc(folder / "north", options=peers))
            sender.import_files(
                *(file for sample in samples for file in sample.files[:ORTHANC_FILES])
            )
        yield send


@contextmanager
def _rsync(line: Line, folder: Path, samples: Sequence[Sample]) -> Iterator[Send]:
    north, south = line.ends

    def send(sample: Sample) -> float:
        source = f"rsync://{ADDRESSES[0]}:{RSYNC_PORT}/{sample.folder.name}/"
        command = inside(south, "rsync", "-rz", f"--timeout={STALL_S:.0f}", source, str(received))
        with Stopwatch() as watch:
            subprocess.run(command, check=False)
        _check_count(RSYNC, len(list(received.glob("*.dcm"))), sample.files)
        shutil.rmtree(received)
        return watch.s

    folder.mkdir()
    received, configuration = folder / "received", folder / "rsyncd.conf"
    modules = "".join(f"[{each.folder.name}]\npath = {each.folder}\n" for each in samples)
    settings = f"uid = 0\nreverse lookup = no\nlog file = {folder / 'log'}\n"
    configuration.write_text(settings + modules, encoding="utf-8")
    options = "--daemon", "--no-detach", f"--port={RSYNC_PORT}", f"--config={configuration}"
    with subprocess.Popen(inside(north, "rsync", *options), stdin=subprocess.DEVNULL) as daemon:
        try:
            with entered(north):
                wait_listening(RSYNC_PORT, daemon)
            yield send
        finally:
            daemon.terminate()


@dataclass
class Installation(Clinic):
    """A node whose Python first runs `sitecustomize.py` in the folder above its home."""

    def command(self, *arguments: str) -> list[str]:
        return ["env", f"PYTHONPATH={self.home.parent}", *super().command(*arguments)]


def customize_python(folder: Path, *, without: Sequence[str], one_link: bool = False) -> None:
    """Hide modules from each `Installation` in this folder, and perhaps its parallel links."""
    hiding = f"import sys\nsys.modules.update(dict.fromkeys({without!r}))\n"
    if one_link:
        hiding += "from meshpacs.common import limits\nlimits.MAX_PARALLEL_LINKS = 1\n"
    (folder / "sitecustomize.py").write_text(hiding, encoding="utf-8")


def south_node(line: Line, folder: Path) -> NodeProcess:
    """The receiving node of the way that runs in this folder."""
    return Installation(line.ends[1], folder / "south")


@contextmanager
def linked_clinics(
    line: Line, folder: Path, *, copies: int, without: Sequence[str], one_link: bool = False
) -> Iterator[tuple[NodeProcess, NodeProcess]]:
    """Two linked nodes, north and south, that cannot import the modules `without`."""
    folder.mkdir()
    customize_python(folder, without=without, one_link=one_link)
    north, south = Installation(line.ends[0], folder / "north"), south_node(line, folder)

    def options(node: NodeProcess, address: str) -> tuple[str, ...]:
        listen = "--mesh-listen", f"{address}:7117"
        return "--name", node.name, *listen, "--copies", str(copies), "--issuer", ISSUER

    with ending([north, south]):
        north.run("init", *options(north, ADDRESSES[0]))
        north.up()
        south.run("join", north.run("invite")["text"], *options(south, ADDRESSES[1]))
        south.up()
        with entered(south.name):
            wait_complete([south], members=2)
        yield north, south


@contextmanager
def _fetches(
    line: Line,
    folder: Path,
    samples: Sequence[Sample],
    without: Sequence[str] = (),
    *,
    one_link: bool = False,
) -> Iterator[Send]:
    """A user in the south fetches the study."""

    def send(sample: Sample) -> float:
        with entered(south.name), Stopwatch() as watch:
            done = south.ask("/v1/fetch", {"study_uid": sample.study.uid})
        _check_count("The fetch", 0 if done["already_here"] else done["instances"], sample.files)
        south.run("delete", sample.study.uid, "--yes")
        return watch.s

    with linked_clinics(line, folder, copies=0, without=without, one_link=one_link) as (
        north,
        south,
    ):
        with entered(north.name):
            north.import_files(*{sample.folder for sample in samples})
        yield send


@contextmanager
def replication(line: Line, folder: Path, _samples: Sequence[Sample]) -> Iterator[Send]:
    """The north imports the study and copies it by itself. The copy stays: send a sample once."""

    def send(sample: Sample) -> float:
        with entered(north.name):
            north.import_files(sample.folder)
        with entered(south.name), Stopwatch() as watch:
            wait_arrived(south, sample, line.mbit)
        return watch.s

    with linked_clinics(line, folder, copies=2, without=PIXEL_MODULES) as (north, south):
        yield send


def wait_arrived(node: NodeProcess, sample: Sample, mbit: float) -> None:
    """Wait for the end of a transfer that the node runs by itself."""
    keys = [f"StudyInstanceUID={sample.study.uid}"]
    until = perf_counter() + STALL_S + 2 * sample.size * 8 / (mbit * 1e6)
    while not node.ask("/v1/find", {"keys": keys, "scope": "local"})["matches"]:
        if perf_counter() > until:
            raise Unmeasurable("The study has not arrived in the south.")
        sleep(0.5)


def _check_count(what: str, count: int, files: Sequence[Path]) -> None:
    if count != len(files):
        raise Unmeasurable(f"{what} brought {count} of {len(files)} instances.")
