"""`grown_mesh`: three practices and a hub after three years, each behind its own line.

The nodes have default settings, including their ports, since each has a network namespace. Use
`entered(clinic.name)` to reach one. Their homes are built once, and each start works on a copy:

    build/grown-mesh/VERSION-STUDIES/SCHEMA/CLINIC

Code with another schema migrates a copy of the oldest homes, once. The files of old studies are
hard links into that cache: to damage one, replace it. Studies with real images are not cached.

- The practices own the old studies (`--studies N`), of one tiny image each, and the hub has their
  copies. A text search finds only each node's newest 500, and their storage proofs are never due.
- For each series, a patient named Sample has today's study at North, and priors at South and East.
- North has restricted one patient. Each node remembers a backup that does not exist.
- The practices have learned their office hours: Monday to Friday, 7:00 to 18:00.

A start is fastest if `--folder` is on the cache's file system. Remove the cache to build it anew.
"""

import os
import shutil
import signal
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from multiprocessing import get_context
from pathlib import Path
from time import localtime, monotonic, sleep, strftime, time

import pydicom

from meshpacs.common.ids import DAY_S
from testbed import past_years
from testbed.images import Study, write_slices
from testbed.internet import Internet, Quality, address_of, internet
from testbed.line import device_bytes
from testbed.namespaces import Clinic, entered
from testbed.nodes import Broken, Json, ending, processor_s, up_all, wait_complete
from testbed.series import Series

CACHE = Path(__file__).parents[2] / "build" / "grown-mesh"

VERSION = 1
"""Raise it when the cached homes are to have other contents."""

STUDIES = 200_000

NAMES = NORTH, SOUTH, EAST, HUB = "North", "South", "East", "Hub"
PRACTICES = NORTH, SOUTH, EAST

MBIT, ROUND_TRIP_S = 20, 0.05

USUAL = Quality(upload_mbit=MBIT, download_mbit=MBIT, delay_s=ROUND_TRIP_S / 2)
CUT = replace(USUAL, loss=1.0)
BUSY = replace(USUAL, upload_mbit=MBIT / 10, delay_s=1.5)
"""Another program fills the upload: packets wait in the queue, and get a tenth of the bandwidth."""
FAST = Quality(upload_mbit=1000, download_mbit=1000, delay_s=0)
"""For copies that are made before a measurement."""

RESTRICTED = Study(900_000)
"""A study at North, whose patient is restricted."""

FIRST_SAMPLE = 900_001
"""The number of the first `Study` with real images."""

IDLE_SHARE = 0.05
"""A node that uses less of a processor is idle."""

WAIT_S = 1800.0
"""Limit for copies and background work, which include a migration."""


@dataclass(frozen=True)
class GrownMesh:
    """The clinics by name, and the failures that each can have."""

    clinics: dict[str, Clinic]
    lines: Internet

    def switch_off(self, name: str) -> None:
        """Stop a node as its service manager does."""
        self.clinics[name].end()

    def freeze(self, name: str) -> None:
        """Suspend a node's process. Its host still accepts connections."""
        self._signal(name, signal.SIGSTOP)

    def cut_off(self, name: str) -> None:
        """Drop all packets from and to a clinic."""
        self.lines.set_quality(name, CUT)

    def make_busy(self, name: str) -> None:
        """Let a clinic's upload be `BUSY`."""
        self.lines.set_quality(name, BUSY)

    def restore(self, name: str) -> None:
        """End all failures of a clinic. `wait_linked` waits until the others have noticed."""
        self.lines.set_quality(name, USUAL)
        self._signal(name, signal.SIGCONT)
        up_all([self.clinics[name]])

    def _signal(self, name: str, number: int) -> None:
        if process := self.clinics[name].process:
            process.send_signal(number)

    def line_bytes(self, name: str) -> int:
        """The bytes of all IP packets that a clinic has sent and received."""
        return sum(device_bytes(name))

    def get(self, name: str, path: str) -> Json:
        """Ask a node's admin API."""
        with entered(name):
            return self.clinics[name].client().get(path, may_take_long=True)

    def import_files(self, name: str, *paths: Path) -> None:
        """Import files or folders at a clinic."""
        with entered(name):
            self.clinics[name].import_files(*paths)

    def holders(self, owner: str, study: Study) -> list[str]:
        """The other clinics that have a complete copy of a study."""
        copies = self.get(owner, f"/v1/copies?study={study.uid}")["copies"]
        return [copy["name"] for copy in copies if copy["state"] == "kept"]

    def wait_copied(self, owner: str, *studies: Study) -> None:
        """Wait until these studies have a copy. Meanwhile all lines are fast, and then usual."""
        for name in NAMES:
            self.lines.set_quality(name, FAST)
        _wait("copied their studies", lambda: all(self.holders(owner, each) for each in studies))
        for name in NAMES:
            self.lines.set_quality(name, USUAL)

    def wait_linked(self) -> None:
        """Wait until each node gets answers from all others."""
        for name, clinic in self.clinics.items():
            with entered(name):
                wait_complete([clinic], len(NAMES))

    def wait_idle(self, quiet_s: float = 1.0) -> None:
        """Wait until no node has worked for so long."""

        def are_idle() -> bool:
            pids = [clinic.pid for clinic in self.clinics.values() if clinic.process]
            before = {pid: processor_s(pid) for pid in pids}
            sleep(quiet_s)
            return all(processor_s(pid) - s < IDLE_SHARE * quiet_s for pid, s in before.items())

        _wait("become idle", are_idle)


@contextmanager
def grown_mesh(
    folder: Path,
    images: Sequence[Series] = (),
    *,
    studies: int = STUDIES,
    cache: Path = CACHE,
    prepare: Callable[[GrownMesh], object] = lambda _: None,
    say: Callable[[str], object] = lambda _: None,
) -> Iterator[GrownMesh]:
    """The mesh, linked and idle, with its homes in `folder`.

    Each series of `images` becomes a patient with today's study at North and a prior at each other
    practice. `prepare` is called while all nodes are down.

    Raises:
        NotHere: this host has no network namespaces.
    """
    with internet(NAMES, USUAL) as lines:
        cached = _cached_homes(cache / f"{VERSION}-{studies}", lines, studies, say)
        say(f"starting three practices and a hub with {studies:,} studies")
        _copy_homes(cached, folder)
        with _clinics(folder, lines) as mesh:
            prepare(mesh)
            _start(mesh)
            mesh.wait_idle()  # the hub takes no copies until it has checked its archive
            mesh.wait_linked()
            if images:
                _add_samples(mesh, images, folder / "samples")
                mesh.wait_idle()
            yield mesh


@contextmanager
def _clinics(folder: Path, lines: Internet) -> Iterator[GrownMesh]:
    clinics = {name: Clinic(name, folder / name) for name in NAMES}
    with ending(list(clinics.values())):
        yield GrownMesh(clinics, lines)


def _start(mesh: GrownMesh) -> None:
    for name, clinic in mesh.clinics.items():
        past_years.skip_downtime(clinic.home, always_on=name == HUB)
    # The hub is first, so that the practices' first attempt to reach it succeeds.
    mesh.clinics[HUB].up()
    up_all(list(mesh.clinics.values()))


def _wait(what: str, is_done: Callable[[], bool]) -> None:
    until = monotonic() + WAIT_S
    while not is_done():
        if monotonic() > until:
            raise Broken(f"The nodes have not {what} within {WAIT_S:.0f} s.")
        sleep(0.5)


def _add_samples(mesh: GrownMesh, images: Sequence[Series], folder: Path) -> None:
    added = []
    for series in images:
        patient = Study(FIRST_SAMPLE + len(added))
        for years_ago, name in enumerate(PRACTICES):
            study = Study(FIRST_SAMPLE + len(added))
            day = strftime("%Y%m%d", localtime(time() - years_ago * 365 * DAY_S))
            series.write(study, series.originals, folder)
            for file in folder.iterdir():
                image = pydicom.dcmread(file)
                image.PatientID, image.PatientName = patient.patient_id, f"Sample^{series.name}"
                image.StudyDate = image.SeriesDate = day
                image.save_as(file)
            mesh.import_files(name, folder)
            shutil.rmtree(folder)
            added.append((name, study))
    for name, study in added:
        mesh.wait_copied(name, study)


# ---------------------------------------------------------------- the cache


def _cached_homes(cache: Path, lines: Internet, studies: int, say: Callable[[str], object]) -> Path:
    """The folder with the homes for this code's schema. One process at a time builds them."""
    import fcntl

    wanted, unfinished = cache / f"schema-{past_years.schema_digest()}", cache / "unfinished"
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if wanted.exists():
            return wanted
        shutil.rmtree(unfinished, ignore_errors=True)
        homes = [unfinished / name for name in NAMES]
        if others := list(cache.glob("schema-*")):
            say(f"migrating the homes in {cache}, once")
            _copy_homes(min(others, key=lambda each: each.stat().st_mtime), unfinished)
        else:
            say(f"building the homes in {cache}, once")
            _found(unfinished, lines)
            past_years.add_old_studies(homes[:-1], unfinished / HUB, studies)
        say("indexing")
        with ProcessPoolExecutor(2, get_context("spawn")) as pool:
            list(pool.map(past_years.complete_indexes, reversed(homes)))
        say("waiting for the nodes' background work")
        with _clinics(unfinished, lines) as mesh:
            _start(mesh)
            mesh.wait_idle()
        for clinic in mesh.clinics.values():
            clinic.log.unlink()
        return unfinished.rename(wanted)


def _found(folder: Path, lines: Internet) -> None:
    """Create the homes, and restrict a patient."""

    def options(name: str) -> tuple[str, ...]:
        return "--name", name, "--mesh-listen", f"{address_of(NAMES.index(name))}:7117"

    def join(name: str) -> None:
        with entered(HUB):
            invite = hub.client().post("/v1/invite", {})["text"]
        mesh.clinics[name].run("join", invite, *options(name))
        mesh.clinics[name].up()

    with _clinics(folder, lines) as mesh, ThreadPoolExecutor() as pool:
        hub = mesh.clinics[HUB]
        hub.run("init", "--mesh-name", "Three years", *options(HUB))
        hub.up()
        list(pool.map(join, PRACTICES))
        mesh.wait_linked()
        write_slices(RESTRICTED, 2, files := folder / "restricted")
        mesh.import_files(NORTH, files)
        mesh.clinics[NORTH].run("restrict", RESTRICTED.patient_id)
        shutil.rmtree(files)


def _copy_homes(source: Path, target: Path) -> None:
    """Copy all homes. On one file system images are linked, since a node never changes them."""
    target.mkdir(parents=True, exist_ok=True)
    can_link = source.stat().st_dev == target.stat().st_dev

    def copy_file(old: str, new: str) -> None:
        if can_link and old.endswith(".dcm"):
            os.link(old, new)
        else:
            shutil.copy(old, new)

    for name in NAMES:
        shutil.copytree(source / name, target / name, copy_function=copy_file)
