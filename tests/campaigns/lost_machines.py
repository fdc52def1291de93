"""Loses a clinic's machine again and again, and restores its node from a backup.

The backup is made while the node receives and fetches studies, and is itself killed now and then.
All that was acknowledged before it must be in the restored home, byte for byte. What came in later
must come back from the other clinic, and what was erased later must not. Every other round uses an
encrypted backup, which is restored with the key alone and must show nothing, also after a kill.
"""

import argparse
import random
import shutil
import subprocess
import threading
from itertools import count
from pathlib import Path
from time import monotonic, sleep

from meshpacs.archive.archive import Archive
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.common.errors import MeshError
from testbed.nodes import Broken, found_and_join, up_all, wait_complete
from tests.campaigns.acknowledged import Roots, StudyFiles, write_study
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome
from tests.campaigns.copy_kills import CopyingNode
from tests.campaigns.interruption import TASK_LIMIT_S, BackgroundTask, Command

IMAGES = {64: 10, 1024: 2}
"""Number of images by width: 8 kB, and 2 MB, which are two leaves."""

KILLED = 0.3
"""Share of the backups that are killed and repeated."""

ERASED = 0.3
"""Share of the rounds with an erasure after the backup. One member may erase 20 studies an hour."""

LATEST_S = 1.5
"""A backup begins up to so long after the import, and is killed up to so long after its begin."""

SETTLE_S = 180.0
"""Time in which both clinics must have all studies."""


def add_options(parser: argparse.ArgumentParser) -> None:
    """How many rounds."""
    parser.add_argument("--times", type=int, default=50, help="lost machines (50)")


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Lose the machine this often."""
    outcome = Outcome()
    clinics = LostMachines(context, outcome)
    try:
        clinics.prepare()
        for number in range(options.times):
            clinics.next_round(encrypted=number % 2 == 0)
            if number % 10 == 9:
                context.say(f"{number + 1} of {options.times} machines lost")
    finally:
        for node in (clinics.clinic, clinics.other):
            node.end()
    return outcome


class LostMachines:
    """The clinic that loses its machine, and another one."""

    def __init__(self, context: CampaignContext, outcome: Outcome) -> None:
        self.context, self.outcome = context, outcome
        self.draw = random.Random(f"{context.seed}/backups")
        self.clinic, self.other = (
            CopyingNode(
                name, context.folder / name.lower(), log_file=context.folder / f"{name}.log"
            )
            for name in ("Alster", "Bille")
        )
        self._backup = context.folder / "backup"
        self._numbers = count(1)
        self._studies: dict[str, Roots] = {}
        """All studies of both clinics that were not erased."""
        self._own: list[str] = []
        """Those that came in at the clinic."""
        self._acknowledged: dict[str, str] = {}
        """Content roots of the clinic's instances by SOP Instance UID."""
        self._lock = threading.Lock()

    def prepare(self) -> None:
        """Start both, with copies switched on."""
        nodes = [self.clinic, self.other]
        found_and_join(nodes, "Backups")
        for node in nodes:
            node.configure("least", 2)
            node.configure("space_gib", 10)
        up_all(nodes)
        wait_complete(nodes)

    def next_round(self, *, encrypted: bool) -> None:
        """Back up during an import and a fetch, lose the machine, and restore it."""
        self._backup = self.context.folder / ("encrypted" if encrypted else "backup")
        elsewhere = self._write_study()
        self.other.import_files(elsewhere.folder)
        arriving = self._write_study()
        self._own.append(arriving.uid)
        tasks = [
            BackgroundTask(lambda: self._import(arriving)),
            BackgroundTask(lambda: self.clinic.ask("/v1/fetch", {"study_uid": elsewhere.uid})),
        ]
        sleep(self.draw.uniform(0, LATEST_S))
        before = self._back_up(encrypted=encrypted)
        paper = S3HomeFiles(self.clinic.home).key().text if encrypted else ""
        for task in tasks:
            self.outcome.check(task.join().error is None, f"beside a backup: {task.error}")
        later = self._write_study()
        self._own.append(later.uid)
        self._import(later)
        self._settle("before the loss")
        if self.draw.random() < ERASED:
            self._erase(self.draw.choice(self._own))
        self.clinic.kill()
        shutil.rmtree(self.clinic.home)
        line = self.clinic.command("restore", str(self._backup))
        done = subprocess.run(
            line, input=paper, text=True, capture_output=True, timeout=TASK_LIMIT_S, check=False
        )
        if done.returncode:
            raise Broken(f"the restore has failed: {done.stderr}")
        self._compare(before)
        self.clinic.up()
        self._settle("after the restore")
        self.outcome.counts["machines lost"] += 1

    def _write_study(self) -> StudyFiles:
        number = next(self._numbers)
        study = write_study(number, self.context.folder, IMAGES, self.context.seed)
        self._studies[study.uid] = study.roots
        return study

    def _import(self, study: StudyFiles) -> None:
        for event in self.clinic.client().lines("/v1/import", {"paths": [str(study.folder)]}):
            if event["event"] == "file" and event["taken"] in {"stored", "unchanged"}:
                with self._lock:
                    self._acknowledged.update(study.instance(Path(event["name"]).name))

    def _back_up(self, *, encrypted: bool) -> dict[str, str]:
        """Make a backup; returns what was acknowledged before it began."""
        words = "backup", str(self._backup), *["--plain"] * (not encrypted)
        if self.draw.random() < KILLED:
            killed = Command(self.clinic.command(*words))
            task = BackgroundTask(killed.run)
            sleep(self.draw.uniform(0, LATEST_S))
            killed.kill()
            task.join()
            self.outcome.counts["backups killed"] += task.error is not None
            if encrypted:
                self.outcome.counts["encrypted backups killed"] += task.error is not None
                self._check_unreadable()
        with self._lock:
            before = dict(self._acknowledged)
        done = self.clinic.run(*words, codes=(1,) if encrypted else (0,))  # no key is saved
        self.outcome.check(done["tally"]["complete"], "a backup is incomplete")
        if encrypted:
            self._check_unreadable()
        return before

    def _check_unreadable(self) -> None:
        keys = ("identity.key", "founder.key", "mesh.secret")
        planted = [b"1.2.840.10008", b"SQLite format"]  # each image, each database
        planted += [(self.clinic.home / name).read_bytes() for name in keys]
        for path in filter(Path.is_file, self._backup.rglob("*")):
            visible = path.name.encode() + path.read_bytes()
            self.outcome.check(not any(each in visible for each in planted), f"{path} is readable")

    def _erase(self, uid: str) -> None:
        self._own.remove(uid)
        roots = self._studies.pop(uid)
        for sop_uid in roots:
            self._acknowledged.pop(sop_uid, None)
        body = {"study_uid": uid, "reason": "test", "confirmed": True}
        self.clinic.client().post("/v1/erase", body, answer_s=TASK_LIMIT_S)
        self._settle("after an erasure")
        self.outcome.counts["erasures"] += 1

    def _compare(self, before: dict[str, str]) -> None:
        """Everything that was acknowledged before the backup must be in the restored home."""
        with Archive.open(self.clinic.archive) as archive:
            found = {
                entry.sop_uid: entry
                for uid in archive.study_uids()
                for entry in archive.study_entries(uid)
            }
            for sop_uid, root in before.items():
                entry = found.get(sop_uid)
                same = entry is not None and entry.root.hex() == root
                self.outcome.check(same, f"{sop_uid} was acknowledged before the backup, and lost")
            for entry in found.values():
                try:
                    archive.verify(entry.root, entry.transfer_syntax)
                except MeshError as fault:
                    self.outcome.check(False, f"restored {entry.sop_uid}: {fault.what}")
            self.outcome.counts["images restored"] += len(found)

    def _settle(self, when: str) -> None:
        """Wait until both clinics have exactly the studies that were not erased."""
        # By name: an erased study that is back for a moment must not stand for a missing one.
        wanted = {uid: len(roots) for uid, roots in self._studies.items()}
        until = monotonic() + SETTLE_S
        while True:
            here = [_held(node) for node in (self.clinic, self.other)]
            if here == [wanted] * 2:
                return
            if monotonic() > until:
                counts = [(len(held), sum(held.values())) for held in here]
                raise Broken(
                    f"{when} the clinics have {counts} studies and images, not the "
                    f"{len(wanted)} and {sum(wanted.values())} wanted, after {SETTLE_S:.0f} s"
                )
            sleep(0.2)


def _held(node: CopyingNode) -> dict[str, int]:
    """A clinic's own studies, and the number of images of each."""
    keys = ["StudyInstanceUID", "NumberOfStudyRelatedInstances"]
    found = node.ask("/v1/find", {"keys": keys, "scope": "local"})
    attributes = [match["attributes"] for match in found["matches"]]
    return {each[keys[0]]: int(each[keys[1]]) for each in attributes}


BACKUPS = Campaign(
    "backups",
    "a clinic's machine is lost 50 times, each time after a backup during an import and "
    "a fetch, and restored. About 40 minutes.",
    add_options,
    run,
)
