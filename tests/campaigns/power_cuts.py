"""Cuts the power while a node works, and checks what it had acknowledged.

The founder's home is on a recorded disk. From one recording, the disk of any moment can be made as
a power cut may leave it. That is used in two ways:

- Of many moments of each recording, the home is opened as a start does, and compared with what was
  acknowledged by then.
- The founder continues with what the last cut has left, in the same mesh. So power cuts accumulate,
  and some happen during the repair of the one before.

A round is either work of the founder, an `init`, or a `join`.
"""

import argparse
import random
import shutil
import subprocess
from bisect import bisect_left, bisect_right
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic

from meshpacs.node.core.config import Config
from meshpacs.node.core.founding import found
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from testbed.nodes import (
    Json,
    NodeProcess,
    ending,
    found_and_join,
    local_addresses,
    up_all,
    wait_complete,
    wait_known,
    wait_linked,
)
from tests.campaigns.acknowledged import Acknowledged, StudyFiles
from tests.campaigns.campaign import (
    CUT_LINE,
    Campaign,
    CampaignContext,
    Expected,
    Outcome,
    check_log,
)
from tests.campaigns.interruption import BackgroundTask, Command, Interruptions
from tests.campaigns.recorded_disk import (
    RecordedDisk,
    Recording,
    recorded_disk,
    require_recorded_disks,
)
from tests.campaigns.two_nodes import FILES_PER_REQUEST, TwoNodes

IMPORTED = {8: 10, 256: 3}
LARGE = {8: 4, 256: 2, 1024: 1}
"""Number of images by width; the largest are 2 MB, which are two leaves."""

SENT = {8: 100}, {8: 12, 256: 3}, {8: 5, 1024: 1, 1536: 1}
"""The same for studies that arrive by C-STORE or STOW-RS. The largest image is 4.7 MB."""

ASSOCIATIONS = 1, 2, 4
SENT_TWICE = 0, 0, 0.3
"""Associations that send one study, and the share of its images that are sent twice."""

HOME = "home"
"""The founder's home on its disk."""

WARNING = Expected("warnings", text='"level": "warning"')


def add_options(parser: argparse.ArgumentParser) -> None:
    """How many rounds and power cuts."""
    parser.add_argument("--times", type=int, default=60, help="rounds, each ends with a power cut")
    parser.add_argument("--minutes", type=float, default=90, help="end after so many at the latest")
    parser.add_argument("--looks", type=int, default=24, help="moments checked in each round")


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Run all rounds."""
    require_recorded_disks()
    outcome = Outcome()
    campaign = PowerCutCampaign(context, outcome, options.looks)
    with ending([campaign.member]):
        campaign.prepare()
        until = monotonic() + 60 * options.minutes
        for number in range(1, options.times + 1):
            if monotonic() > until:
                break
            rounds = campaign.work_round, campaign.init_round, campaign.join_round
            (run_round,) = campaign.draw.choices(rounds, (6, 1, 3))
            with TemporaryDirectory(prefix=f"round-{number}-", dir=context.folder) as folder:
                run_round(Path(folder))
            if number % 10 == 0:
                context.say(f"{number} of {options.times}, {len(outcome.failures)} failures")
        campaign.finish()
    return outcome


class History:
    """What a node had acknowledged at each moment of a recording."""

    def __init__(self, start: Acknowledged) -> None:
        self._positions = [0]
        self._states = [start.copy()]

    def add(self, disk: RecordedDisk, state: Acknowledged) -> None:
        """The node has acknowledged something just now."""
        self._positions.append(disk.position)
        self._states.append(state.copy())

    def moment(self, recording: Recording, draw: random.Random) -> int:
        """The number of changes up to any moment, or up to an acknowledgement as often.

        What an acknowledgement promises too early may be durable soon after it.
        """
        if draw.random() < 0.5:
            return draw.randrange(len(recording.positions))
        return bisect_left(recording.positions, draw.choice(self._positions))

    def at(self, position: int) -> Acknowledged:
        """The state when the recording had this length."""
        return self._states[bisect_right(self._positions, position) - 1]


class PowerCutCampaign(TwoNodes):
    """The founder loses its power; the other member, on a real disk, does not."""

    def __init__(self, context: CampaignContext, outcome: Outcome, cuts: int) -> None:
        super().__init__(context, outcome, "cuts")
        self.interruptions = Interruptions(outcome, self.draw)
        self._cuts = cuts
        """Moments that are checked in each round."""
        self._left = context.folder / "left"
        """What the last power cut has left of the founder's disk."""
        self._state = self.acknowledged[self.founder.name]
        self._disk: RecordedDisk
        self._history: History
        self._joined: list[str] = []
        """IDs of members that are not revoked yet."""

    def prepare(self) -> None:
        """Start the mesh on a real disk."""
        self._left.mkdir()
        self.founder = NodeProcess(self.founder.name, self._left / HOME)
        with ending([self.founder]):
            found_and_join(self.nodes, "Power cuts")
            up_all([self.member])
            wait_complete(self.nodes)
            self._state.node = self.founder.client().get("/v1/status")["node"]
            self._state.members.add(self.member.client().get("/v1/status")["node"])
            self.add_token()
            self.founder.down()

    def finish(self) -> None:
        """Start the founder once more, on a real disk, and compare everything."""
        self.founder = NodeProcess(self.founder.name, self._left / HOME)
        with ending([self.founder]):
            self._restart()
            wait_linked(self.founder, self.member)
            for node in self.nodes:
                self.check_roster(node)
            self.interruptions.stop(self.founder)
        self._state.check_home(Home(self.founder.home), self.outcome, "at the end")
        self.outcome.notes.append(self.interruptions.restart_times())

    def on_acknowledged(self) -> None:
        """Remember when it was."""
        self._history.add(self._disk, self._state)

    # ---------------------------------------------------------------- work of the founder

    def work_round(self, folder: Path) -> None:
        """Start with what the last power cut has left, work, and lose the power."""
        self._history = History(self._state)
        with recorded_disk(folder, self._left) as self._disk:
            self.founder = NodeProcess(self.founder.name, self._disk.folder / HOME)
            with ending([self.founder]):  # the disk cannot be unmounted before
                self._work()
        self._check_cuts(folder, "work", self._left)

    def _work(self) -> None:
        interrupt = partial(
            self.interruptions.interrupt, kill=self.founder.kill, position=self._position
        )
        if self.draw.random() < 0.25:
            self.founder.log.unlink(missing_ok=True)
            self.founder.start()
            interrupt("a start", self.founder.wait_ready)
            return
        self._restart()
        self.on_acknowledged()
        if self.draw.random() < 0.8:
            interrupt("work", self._all_work)
            return
        self._import()  # so that the index has a write-ahead log to merge
        self._receive()
        interrupt("a stop", self._stop)

    def _position(self) -> float:
        return self._disk.position

    def _restart(self) -> None:
        # Nobody syncs a log, so what a power cut has left of it may be zeros.
        self.founder.log.unlink(missing_ok=True)
        self.interruptions.restart(self.founder, self._state)
        check_log(self.founder.log, self.founder.name, self.outcome, WARNING, CUT_LINE)

    def _stop(self) -> None:
        process = self.founder.process
        assert process is not None
        self.founder.client().post("/v1/stop")
        process.wait()

    def _all_work(self) -> None:
        work = [self._import, self._import, self._receive, self._receive, self._fetch]
        work += [self._stow, self._stow, self._delete, self._invite, self._revoke]
        self.draw.shuffle(work)
        for act in work:
            act()
            self.outcome.counts[f"done before a power cut:{act.__name__.replace('_', ' ')}"] += 1

    def _images(self) -> dict[int, int]:
        return LARGE if self.draw.random() < 1 / 3 else IMPORTED

    def _import(self) -> None:
        self.import_whole(self.founder, self._images())

    def _receive(self) -> None:
        """Receive a study by C-STORE."""
        study, names = self._to_send()
        self.send(self.founder, study, names, self.draw.choice(ASSOCIATIONS))
        shutil.rmtree(study.folder)

    def _stow(self) -> None:
        """Receive a study by STOW-RS."""
        study, names = self._to_send()
        self.stow(study, names, self.draw.choice(FILES_PER_REQUEST))
        shutil.rmtree(study.folder)

    def _to_send(self) -> tuple[StudyFiles, list[str]]:
        """A new study, and the names of its files, some of them twice."""
        study = self.new_study(self.draw.choice(SENT))
        twice = self.draw.choice(SENT_TWICE)
        names = [n for n in study.sop_uids for _ in range(1 + (self.draw.random() < twice))]
        return study, names

    def _delete(self) -> None:
        """Delete any study, or the last one, which may still be on its way to the disk."""
        studies = [uid for uid in self._state.instances if uid not in self._state.deleting]
        if not studies:
            return
        study_uid = self.draw.choice((studies[-1], self.draw.choice(studies)))
        self._state.deleting.add(study_uid)
        self.on_acknowledged()
        body = {"study_uid": study_uid, "even_if_last": True, "confirmed": True}
        self.founder.client().post("/v1/delete", body, answer_s=None)
        self._state.delete(study_uid)
        self.on_acknowledged()

    def _fetch(self) -> None:
        self.fetch(self.founder, self.import_whole(self.member, self._images()))

    def _invite(self) -> None:
        """Admit a member, which is never up."""
        home = self.new_home()
        result = self.join(home, self.invite()).run()
        if result["through"]["name"] == self.founder.name:
            self._state.members.add(result["node"])
            self.on_acknowledged()
        self._joined.append(result["node"])
        shutil.rmtree(home)

    def _revoke(self) -> None:
        if self._joined:
            node = self._joined.pop(0)
            wait_known(self.founder, node)
            self.revoke(node)

    # ---------------------------------------------------------------- init and join

    def init_round(self, folder: Path) -> None:
        """An `init` that loses the power must be possible again, unless it has reported success."""
        home, result = self._run_command(folder, "init", "--name", "Lühe", *local_addresses())
        if not home.has_node:
            self.outcome.check(result is None, "a mesh was founded, and is gone")
            found(home, Config(name="Lühe"), "Again")
            self.outcome.counts["`init` repeated"] += 1

    def join_round(self, folder: Path) -> None:
        """The same for a `join`, with the same invite."""
        name = f"Este {folder.name}"  # `join` refuses the name of an earlier round's member
        arguments = ("join", self._offline_invite(folder), "--name", name, *local_addresses())
        home, result = self._run_command(folder, *arguments)
        if not home.has_node:
            self.outcome.check(result is None, "a node had joined, and is gone")
            again = NodeProcess("Este", home.folder).command(*arguments)
            task = BackgroundTask(Command(again).run).join()
            self.outcome.check(task.error is None, f"a repeated `join` fails: {task.error}")
            self.outcome.counts["`join` repeated"] += 1
        if home.has_node:
            self._joined.append(read_stored_identity(home).identity.node.hex())

    def _offline_invite(self, folder: Path) -> str:
        """An invite of the founder, which is down afterwards, so that the member accepts it."""
        founder = NodeProcess(self.founder.name, folder / "founder")
        copy_folder(self._left / HOME, founder.home)
        with ending([founder]):
            founder.up()
            wait_linked(founder, self.member)
            invite = str(founder.client().post("/v1/invite", {"local": True})["text"])
            founder.kill()
        shutil.rmtree(self._left / HOME)
        copy_folder(founder.home, self._left / HOME)
        return invite

    def _run_command(self, folder: Path, *arguments: str) -> tuple[Home, Json | None]:
        """Run a command on an empty disk. The home that is left, and the result if it ended."""
        self._history = History(Acknowledged())
        with recorded_disk(folder) as self._disk:
            node = NodeProcess(arguments[0], self._disk.folder / HOME)
            command = Command(node.command(*arguments))
            work = f"`{arguments[0]}`"
            task = self.interruptions.interrupt(work, command.run, command.kill, self._position)
            if task.result is not None:
                self._history.add(self._disk, Acknowledged(node=task.result["node"]))
        left = folder / "left"
        self._check_cuts(folder, work, left)
        return Home(left / HOME), task.result

    # ---------------------------------------------------------------- power cuts

    def _check_cuts(self, folder: Path, work: str, left: Path) -> None:
        """Check the disk of several moments. The folder `left` becomes what the last cut leaves."""
        recording = Recording.read(folder / "recording")
        last = len(recording.changes)
        moments = [self._history.moment(recording, self.draw) for _ in range(self._cuts)]
        content = left if left.exists() else None
        new = folder / "new"
        for disk, position, description in recording.power_cuts(
            [*moments, last], self.draw, folder, content
        ):
            if position == recording.positions[-1] and not new.exists():
                copy_folder(disk, new)  # before the check, which repairs what it opens
            name = f"{work}, {folder.name}, {description}"
            self._history.at(position).check_home(Home(disk / HOME), self.outcome, name)
            self.outcome.counts[f"power cuts: {work}"] += 1
        shutil.rmtree(left, ignore_errors=True)
        new.rename(left)


def copy_folder(source: Path, target: Path) -> None:
    """Copy a folder to a new one. Files with several names remain one file."""
    subprocess.run(["cp", "-a", str(source), str(target)], check=True)


POWER_CUTS = Campaign(
    "powercuts",
    "The power fails while images arrive, during imports, fetches, deletions, joins, roster "
    "updates, starts: writes that were not synced are lost or torn; 60 rounds, 1,500 cuts, in "
    "about a quarter of an hour. Linux with FUSE.",
    add_options,
    run,
)
