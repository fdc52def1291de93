"""Kills nodes (`kill -9`) at random moments while they copy each other's studies.

The nodes receive studies all the time, each of which two clinics shall hold, and erase some. At
the end there must be two complete copies of each study, whoever has promised to keep a copy must
have it, and no node may have anything of an erased study.
"""

import argparse
import random
import shutil
import sqlite3
import sys
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from time import monotonic, sleep, time

from meshpacs.archive.archive import Archive
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from testbed.nodes import NodeProcess, ending, found_and_join, up_all, wait_complete
from tests.campaigns import quick_copies
from tests.campaigns.acknowledged import Acknowledged, StudyFiles, write_study
from tests.campaigns.campaign import (
    CUT_LINE,
    Campaign,
    CampaignContext,
    Expected,
    Outcome,
    check_log,
    read_log,
)
from tests.campaigns.interruption import TASK_LIMIT_S, BackgroundTask, Interruptions

NAMES = ("Alster", "Bille", "Dove", "Este")

SIZES = ({8: 3}, {512: 4}, {8: 1, 1024: 1})
"""Number of images by width: 128 bytes, 0.5 MB, and 2 MB, which are two leaves."""

LATEST_S = 2.0
"""A node is killed up to so long after an import has begun."""

ERASED = 0.25
"""Share of the rounds in which a study is erased. One member may erase 20 an hour."""

SETTLE_S = 240.0
"""Time in which all copies must be made once nobody is killed any more."""

WARNING = Expected("warnings", text='"level": "warning"')


def add_options(parser: argparse.ArgumentParser) -> None:
    """How many kills, and how long."""
    parser.add_argument("--times", type=int, default=200, help="kills (200: about 20 minutes)")
    parser.add_argument("--nodes", type=int, default=len(NAMES), choices=range(2, len(NAMES) + 1))
    parser.add_argument("--minutes", type=float, default=60, help="end after so many at the latest")


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Kill nodes, then compare what they have with what they have promised."""
    outcome = Outcome()
    campaign = CopyKills(context, outcome, NAMES[: options.nodes])
    with ending(campaign.nodes):
        campaign.prepare()
        rounds, until = 0, monotonic() + 60 * options.minutes
        while outcome.counts["kills"] < options.times and monotonic() < until:
            campaign.next_round()
            rounds += 1
            if rounds % 10 == 0:
                context.say(f"{outcome.counts['kills']} of {options.times} kills")
        campaign.settle()
        with ThreadPoolExecutor(len(campaign.nodes)) as pool:
            list(pool.map(campaign.interruptions.stop, campaign.nodes))
        campaign.check_copies()
    return outcome


@dataclass
class CopyingNode(NodeProcess):
    """A node that copies studies soon after they have come."""

    def command(self, *arguments: str) -> list[str]:
        """A `meshpacs` command line for this home."""
        program = [str(Path(quick_copies.__file__))]
        return [sys.executable, *program, "--home", str(self.home), *arguments]


class CopyKills:
    """The rounds, and the check at the end."""

    def __init__(
        self, context: CampaignContext, outcome: Outcome, names: Sequence[str] = NAMES
    ) -> None:
        self.context, self.outcome = context, outcome
        self.draw = random.Random(f"{context.seed}/copies")
        self.interruptions = Interruptions(outcome, self.draw)
        self.nodes = [CopyingNode(name, context.folder / name.lower()) for name in names]
        self._acknowledged = {name: Acknowledged() for name in names}
        self._studies: dict[str, StudyFiles] = {}
        self._origins: dict[str, CopyingNode] = {}
        """Where each of these studies came in."""
        self._erased: list[str] = []
        self._numbers = count(1)

    def prepare(self) -> None:
        """Start the mesh, with copies switched on."""
        found_and_join(self.nodes, "Copies")
        for node in self.nodes:
            node.configure("least", 2)
            node.configure("space_gib", 10)
        up_all(self.nodes)
        wait_complete(self.nodes)

    def next_round(self) -> None:
        """Import or erase a study, and kill one or two nodes meanwhile or soon afterwards."""
        if self._studies and self.draw.random() < ERASED:
            uid = self.draw.choice(list(self._studies))
            del self._studies[uid]
            self._erased.append(uid)
            if not self._kill_during(lambda: self._erase(uid)):
                self._erase(uid)
            self.outcome.counts["erasures"] += 1
            return
        number = next(self._numbers)
        sizes = self.draw.choice(SIZES)
        study = write_study(number, self.context.folder, sizes, self.context.seed)
        self._studies[study.uid] = study
        receiver = self._origins[study.uid] = self.draw.choice(self.nodes)
        if not self._kill_during(lambda: receiver.import_files(study.folder)):
            receiver.import_files(study.folder)
        shutil.rmtree(study.folder)

    def _kill_during(self, act: Callable[[], object]) -> bool:
        """Kill one or two nodes while this is done; returns whether it has succeeded."""
        victims = self.draw.sample(self.nodes, self.draw.randint(1, 2))
        task = BackgroundTask(act)
        sleep(self.draw.uniform(0, LATEST_S))
        for victim in victims:
            victim.kill()
            self.outcome.counts["kills"] += 1
        task.join()
        with ThreadPoolExecutor(len(victims)) as pool:
            list(pool.map(self._restart, victims))
        return task.error is None

    def _erase(self, uid: str) -> None:
        """Erase a study, unless that was done."""
        body = {"study_uid": uid, "reason": "test", "confirmed": True}
        try:
            self._origins[uid].client().post("/v1/erase", body, answer_s=TASK_LIMIT_S)
        except LocalFault as fault:
            if "is not owned by this clinic" not in fault.what:
                raise

    def _restart(self, node: NodeProcess) -> None:
        self.interruptions.restart(node, self._acknowledged[node.name])

    def settle(self) -> None:
        """Wait until no node lacks copies."""
        until = monotonic() + SETTLE_S
        while monotonic() < until:
            views = [node.client().get("/v1/copies") for node in self.nodes]
            decided = sum(view["studies"] for view in views)
            erased = [len(node.client().get("/v1/erasures")["erasures"]) for node in self.nodes]
            if (
                decided >= len(self._studies)
                and not any(view["owed"] for view in views)
                and min(erased) >= len(self._erased)
            ):
                self.outcome.notes.append(
                    f"all copies made {SETTLE_S - (until - monotonic()):.0f} s after the last kill"
                )
                return
            sleep(1)
        owed = {node.name: view["owed"] for node, view in zip(self.nodes, views, strict=True)}
        self.outcome.check(False, f"copies are still owed: {owed}, {decided} studies are decided")

    def check_copies(self) -> None:
        """Compare all archives with the studies, and with the promises."""
        held = {self._id(node): self._held(node) for node in self.nodes}
        for uid in self._studies:
            holders = sum(uid in studies for studies in held.values())
            self.outcome.check(holders >= 2, f"study {uid} is complete at {holders} clinics")
            self.outcome.counts["complete copies"] += holders
        for node in self.nodes:
            with Archive.open(node.archive) as archive:
                back = [uid for uid in self._erased if archive.study_entries(uid)]
            self.outcome.check(not back, f"{node.name} has erased studies: {back}")
        self.outcome.counts["studies"] = len(self._studies)
        for node in self.nodes:
            with closing(sqlite3.connect(Home(node.home).copies)) as store:
                promised = store.execute(
                    "SELECT study_uid, holder FROM copies JOIN studies USING (study)"
                    " WHERE decider = ? AND until_s > ? AND NOT leaving",
                    (self._id(node), time()),
                ).fetchall()
            for uid, holder in promised:
                self.outcome.check(
                    uid in held[holder],
                    f"{holder.hex()[:8]} has promised {uid} to {node.name}, and does not have it",
                )
                self.outcome.counts["promises checked"] += 1
            check_log(node.log, node.name, self.outcome, WARNING, CUT_LINE)
            for line in read_log(node.log):
                if line.get("event") in {"copy_failed", "offer_failed", "promises_unreported"}:
                    self.outcome.counts[f"interrupted: {line['event']}"] += 1

    def _id(self, node: NodeProcess) -> bytes:
        return read_stored_identity(Home(node.home)).identity.node

    def _held(self, node: NodeProcess) -> Mapping[str, object]:
        """The studies that a node has completely, as they were sent."""
        with Archive.open(node.archive) as archive:
            return {
                uid: None
                for uid, study in self._studies.items()
                if study.roots
                == {entry.sop_uid: entry.root.hex() for entry in archive.study_entries(uid)}
            }


COPIES = Campaign(
    "copies",
    "kill -9 of nodes at random moments while they copy each other's studies; 200 times in about "
    "20 minutes.",
    add_options,
    run,
)
