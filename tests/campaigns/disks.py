"""Fills the disk of a node, then makes it read-only, failing and slow.

The founder's home is on a small disk of its own. In each round:

1. *Full:* it imports until images are refused by name. Queries, fetches from it and deletions
   continue. What was refused is accepted once there is space, without a restart.
2. *Full to the last byte:* another program fills the disk. News of the mesh cannot be written. A
   deletion frees some space. The node is killed, and starts again.
3. *Read-only, then failing:* each write is refused by name, and what only reads continues. After
   that all is as before, without a restart.
4. *Slow:* imports take long, and queries of the other node do not wait for them.

At the end of a round, the founder must have all that it has acknowledged.
"""

import argparse
import errno
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from time import monotonic, sleep

from meshpacs.common.errors import MeshError
from testbed.nodes import Broken, NodeProcess, ending, found_and_join, wait_complete
from tests.campaigns.acknowledged import StudyFiles, identify
from tests.campaigns.campaign import (
    CUT_LINE,
    Campaign,
    CampaignContext,
    Expected,
    Outcome,
    check_log,
    read_log,
)
from tests.campaigns.interruption import BackgroundTask
from tests.campaigns.small_disk import DiskFaults, SmallDisk, small_disk
from tests.campaigns.two_nodes import TwoNodes

SIZE_MIB = 80
KEEP_FREE_MIB = 16

SIDE = 256
"""Pixels of an image, which has 128 KiB: a dozen studies fill the disk."""

DELAY_MS = 1020
"""For each sync of a slow disk. `status` reports a disk as slow from a second on."""

QUICK_INSTANCES, SLOW_INSTANCES = 10, 2
"""Imported before and while the disk is slow. Each has two syncs, and `status` needs 20 syncs of
which one in twenty is slow."""

LIMIT_S = 300.0
"""For what must happen at some time."""

EXPECTED = (
    CUT_LINE,
    Expected("state of the disk, when it changes", "disk_trouble"),
    Expected("news of the mesh that could not be written", "ledger_failed"),
    Expected("entries of the access record that wait for the disk", "access_record_waits"),
    Expected("the text index, which waits for the disk", "worker_failed", '"text_index"'),
    Expected("times of contact, if they are due while the disk is full", "last_heard_not_written"),
    Expected("repairs after a kill", "archive_repaired"),
    Expected(
        "files that are compared later, when the disk works", "worker_failed", '"archive_check"'
    ),
    Expected("the audit log, which waits for the disk", "worker_failed", '"audit_log"'),
    Expected(
        "metadata that is prepared on request instead", "worker_failed", '"metadata_preparation"'
    ),
    Expected("retrievals that are counted later", "worker_failed", '"member_activity"'),
    Expected("the same at a stop", "member_activity_lost"),
    Expected("owners that are recorded later", "worker_failed", '"owner_record"'),
    Expected("issuers that are corrected later", "worker_failed", '"addition_issuers"'),
    Expected("images that are checked later", "worker_failed", '"image_checks"'),
    Expected("a start that a full disk refuses", text="The disk that holds"),
    Expected("a start that a full disk refuses", text="Make room on it"),
)
STATES = {"low", "full", "read-only", "failing", "slow"}
"""States of the disk that the log must report."""


def add_options(parser: argparse.ArgumentParser) -> None:
    """How many rounds."""
    parser.add_argument("--rounds", type=int, default=5)


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Run all rounds on one disk."""
    outcome = Outcome()
    with small_disk(context.folder / "disk", SIZE_MIB) as disk:
        faults = DiskFaults(context.folder, disk)
        campaign = DiskCampaign(context, outcome, disk, faults)
        founder, member = campaign.nodes
        other_disk = context.folder / "alster.log"
        with ending(campaign.nodes):
            found_and_join(campaign.nodes)
            founder.end()
            founder.configure("keep_free_mib", KEEP_FREE_MIB)
            member.up()
            for number in range(options.rounds):
                context.say(f"round {number + 1} of {options.rounds}")
                # Every second time the log is on the disk that fails.
                founder.log_file = other_disk if number % 2 == 0 else None
                with faults.installed():
                    campaign.run_round()
        for log in (member.log, founder.home / "log", other_disk):
            check_log(log, log.name, outcome, *EXPECTED)
        changes = [line for line in read_log(other_disk) if line.get("event") == "disk_trouble"]
        reported = {str(line["state"]) for line in changes} - {"stuck"}
        outcome.check(reported == STATES, f"the log reports the states {sorted(reported)}")
    return outcome


class DiskCampaign(TwoNodes):
    """The steps of a round."""

    def __init__(
        self, context: CampaignContext, outcome: Outcome, disk: SmallDisk, faults: DiskFaults
    ) -> None:
        super().__init__(context, outcome, "disks")
        self.founder = NodeProcess(self.founder.name, disk.folder / "home")
        self._disk, self._faults = disk, faults

    @property
    def _studies(self) -> dict[str, int]:
        """Number of instances that the founder must have, by Study Instance UID."""
        acknowledged = self.acknowledged[self.founder.name].instances
        return {uid: len(roots) for uid, roots in acknowledged.items()}

    def run_round(self) -> None:
        """Start the founder, do all steps, and kill it."""
        self.founder.up()
        wait_complete(self.nodes)
        self.fill()
        self.fill_to_the_last_byte()
        self.refuse_writes()
        self.slow_down()
        self.compare_and_delete()
        self.founder.kill()

    # ---------------------------------------------------------------- full

    def fill(self) -> None:
        """Import until only the space is left that is kept free."""
        check = self.outcome.check
        study, refused = self._import_until_refused()
        self._check_status("broken", "full")
        free = self._disk.free_bytes()
        check(free >= (KEEP_FREE_MIB - 4) << 20, f"only {free} bytes are left of those kept free")
        self._check_queries()
        large = self.import_whole(self.member, {SIDE: 40})
        self._check_refusal(
            "a fetch that needs more space",
            f"no room for the missing part of the study {large.uid}",
            lambda: self.fetch(self.founder, large),
        )
        first, second, *_, last = self._studies
        count = self._studies[first]
        fetched = self.member.ask("/v1/fetch", {"study_uid": first})
        check(
            fetched["instances"] == count and not fetched["partial"],
            f"a full node sent {fetched['instances']} of {count} instances",
        )
        self._check_refusal(
            "deleting the last copy",
            "are in no other archive that answered",
            lambda: self._delete(last),
        )
        self._delete(first)
        self._delete(second, even_if_last=True)
        self._import_refused(study, refused)
        self._check_queries()
        again = self.member.ask("/v1/fetch", {"study_uid": first})
        check(again["already_here"], "a fetched study is incomplete once the original is deleted")

    def fill_to_the_last_byte(self) -> None:
        """Another program takes the rest."""
        self._free_space()
        self._disk.fill(self.draw.choice((0, 0, 1, 3, 8)) * 4096)
        study = self.new_study({SIDE: 3})
        refused = self.import_study(self.founder, study)
        self.outcome.check(len(refused) == 3, f"3 instances on a full disk, {len(refused)} refused")
        self._check_status("broken", "full")
        self._check_queries()
        name = self._rename_member()
        self._wait("news on a full disk", partial(self._knows, name))
        # The reserve suffices for one of the two.
        if self.draw.random() < 0.5:
            self._delete(self.draw.choice(list(self._studies)), even_if_last=True)
        else:
            self._restart()
        self._check_queries()
        self._disk.fill()
        self._check_queries()
        self.founder.kill()
        self._check_refusal("a start on a full disk", r"is full\.\s+Make room", self.founder.up)
        self.founder.end()
        self._disk.remove_filler()
        self.founder.up()
        wait_complete(self.nodes)
        self._check_queries()
        self._import_refused(study, refused)
        self._wait("a new reserve", self._has_reserve)
        self._restart()
        self._wait("news that came on a full disk", partial(self._knows, name))

    def _import_until_refused(self) -> tuple[StudyFiles, dict[str, str]]:
        """The study that does not fit, and its refused files."""
        while True:
            study = self.new_study({SIDE: self.draw.randint(5, 25)})
            if refused := self.import_study(self.founder, study):
                # `status` merges the index's write-ahead log, which may free some space.
                self.founder.client().get("/v1/status")
                refused = self.import_study(self.founder, study, tuple(refused))
            if refused:
                reasons = set(refused.values())
                self.outcome.check(
                    all("There is no room" in reason for reason in reasons),
                    f"a full disk is not the reason: {reasons}",
                )
                return study, refused

    def _import_refused(self, study: StudyFiles, refused: dict[str, str]) -> None:
        """What was refused must be accepted now."""
        again = self.import_study(self.founder, study, tuple(refused))
        self.outcome.check(not again, f"refused, though the disk can be written again: {again}")
        self._wait("the state `low`", self._is_low)

    def _free_space(self) -> None:
        """Delete the largest studies until there is space for some images."""
        while self._disk.free_bytes() < (KEEP_FREE_MIB + 6) << 20 and len(self._studies) > 1:
            self._delete(max(self._studies, key=self._studies.__getitem__), even_if_last=True)

    # ---------------------------------------------------------------- read-only, failing and slow

    def refuse_writes(self) -> None:
        """Nothing can be written for a while, for one reason and then for another."""
        self._free_space()
        known = next(iter(self._studies))
        self.member.ask("/v1/fetch", {"study_uid": known})
        refused: list[tuple[StudyFiles, dict[str, str]]] = []
        try:
            for error, words, state in (
                (errno.EROFS, "cannot be written", "read-only"),
                (errno.EIO, "Input/output error", "failing"),
            ):
                study = self.new_study({SIDE: 2})
                self._faults.set(error)
                reasons = self.import_study(self.founder, study)
                refused.append((study, reasons))
                self.outcome.check(
                    len(reasons) == 2 and all(words in reason for reason in reasons.values()),
                    f"2 instances on a disk that is {state}: {reasons}",
                )
                self._check_status("broken", state)
                self._check_queries()
                self._check_refusal(
                    f"deleting on a disk that is {state}",
                    f"{words}|could not be read or written",
                    lambda: self._delete(known, even_if_last=True),
                )
                name = self._rename_member()
                self._wait(f"news on a disk that is {state}", partial(self._knows, name))
                self.outcome.counts[f"disks that were {state}"] += 1
        finally:
            self._faults.set()
        for study, reasons in refused:
            self._import_refused(study, reasons)
        self._check_queries()

    def slow_down(self) -> None:
        """Each sync takes `DELAY_MS` longer."""
        self._free_space()
        self._restart()  # which forgets how long earlier syncs took
        self.import_whole(self.founder, {SIDE: QUICK_INSTANCES})
        known, count = next(iter(self._studies.items()))
        study = self.new_study({SIDE: SLOW_INSTANCES})
        took_s: list[float] = []
        self._faults.set(delay_ms=DELAY_MS)
        try:
            importing = BackgroundTask(lambda: self.import_study(self.founder, study))
            while importing.running or len(took_s) < 10:
                began = monotonic()
                self._check_query(self.member, known, count)
                took_s.append(monotonic() - began)
                sleep(0.05)
            refused = importing.join().result
            self._check_status("degraded", "slow")
        finally:
            self._faults.set()
        self.outcome.check(refused == {}, f"a slow disk refuses {refused}")
        self.outcome.check(
            median(took_s) < DELAY_MS / 1000,
            f"half of {len(took_s)} queries take {median(took_s):.2f} s while a slow disk imports",
        )
        self.outcome.notes.append(
            f"while a disk took {DELAY_MS} ms longer for each sync: {len(took_s)} queries of the "
            f"other node, median {1000 * median(took_s):.0f} ms, max {1000 * max(took_s):.0f} ms"
        )
        self._check_query(self.founder, study.uid, SLOW_INSTANCES)

    # ---------------------------------------------------------------- the end of a round

    def compare_and_delete(self) -> None:
        """Export all studies, compare them with what was acknowledged, and delete them."""
        check = self.outcome.check
        acknowledged = dict(self.acknowledged[self.founder.name].instances)
        for uid, roots in acknowledged.items():
            folder = self.context.folder / f"exported-{uid}"
            folder.mkdir()
            done = self.founder.ask("/v1/fetch", {"study_uid": uid, "to": str(folder)})
            exported = dict(identify(p.read_bytes()) for p in folder.rglob("*") if p.is_file())
            check(
                exported == roots and not done["conflicts"],
                f"study {uid}: {len(exported.items() & roots.items())} of {len(roots)} "
                "acknowledged instances are unchanged",
            )
            self.outcome.counts["instances compared byte for byte"] += len(roots)
            self._delete(uid, even_if_last=True)
        left = list((self.founder.archive / "blobs").rglob("*.dcm"))
        check(not left, f"{len(left)} files of deleted studies are left")

    # ---------------------------------------------------------------- parts of the steps

    def _restart(self) -> None:
        self.founder.kill()
        self.founder.up()
        wait_complete(self.nodes)

    def _check_queries(self) -> None:
        """Both nodes must find exactly what the founder has acknowledged."""
        for node in self.nodes:
            for uid, count in self._studies.items():
                self._check_query(node, uid, count)

    def _check_query(self, node: NodeProcess, uid: str, count: int) -> None:
        found = node.ask("/v1/find", {"keys": [f"StudyInstanceUID={uid}"], "scope": "mesh"})
        self.outcome.counts["queries to all members"] += 1
        counts = [
            int(match["attributes"]["NumberOfStudyRelatedInstances"]) for match in found["matches"]
        ]
        self.outcome.check(
            found["complete"] and counts == [count],
            f"{node.name} finds {counts} instances of study {uid}, which has {count}",
        )

    def _check_status(self, level: str, state: str) -> None:
        """`meshpacs status` must report the disk, with the exit code, and say what to do."""
        status = self.founder.run("status", codes=(0, 1, 2))
        self.outcome.check(
            (status["level"], status["archive"]["disk"]) == (level, state),
            f"status reports {status['level']}, {status['archive']['disk']} instead of {level}, "
            f"{state}: {status['troubles']}",
        )
        self.outcome.check(
            status["troubles"] and all(trouble["mend"] for trouble in status["troubles"]),
            f"status does not say what to do: {status['troubles']}",
        )

    def _check_refusal(self, what: str, words: str, act: Callable[[], object]) -> None:
        """This must fail with an error that has these words."""
        try:
            act()
        except (MeshError, Broken) as error:
            found = re.search(words, str(error), re.DOTALL)
            self.outcome.check(found, f"{what} was refused with: {error}")
            self.outcome.counts["requests refused by name"] += 1
        else:
            self.outcome.check(False, f"{what} was not refused")

    def _delete(self, uid: str, **options: bool) -> None:
        body = {"study_uid": uid, "confirmed": True, **options}
        result = self.founder.client().post("/v1/delete", body, answer_s=None)
        self.outcome.check(result["deleted"], f"study {uid} was not deleted: {result}")
        del self.acknowledged[self.founder.name].instances[uid]
        self.outcome.counts["studies deleted"] += 1

    def _wait(self, what: str, happened: Callable[[], bool]) -> None:
        until = monotonic() + LIMIT_S
        while not happened():
            if monotonic() > until:
                self.outcome.check(False, f"{what}: not within {LIMIT_S:.0f} s")
                return
            sleep(0.2)

    def _is_low(self) -> bool:
        status = self.founder.client().get("/v1/status")
        return bool(status["level"] == "degraded" and status["archive"]["disk"] == "low")

    def _has_reserve(self) -> bool:
        self.founder.client().get("/v1/status")
        return Path(self.founder.archive, "reserve").exists()

    def _rename_member(self) -> str:
        """Give the other node a new name, which the founder has to remember."""
        name = f"Bille {self.draw.randrange(10**6)}"
        self.member.configure("name", name)
        self.member.client().post("/v1/config/reload")
        return name

    def _knows(self, name: str) -> bool:
        """Whether the founder knows a member with this name."""
        return any(peer["name"] == name for peer in self.founder.client().get("/v1/peers")["peers"])


DISKS = Campaign(
    "disks",
    "A node on a small disk that is filled, to the last byte too, made read-only, and "
    "slow. About 5 minutes.",
    add_options,
    run,
)
