"""Kills a node (`kill -9`) at random moments of its work, and checks what it had acknowledged.

Both nodes stay up between the rounds. The founder has 10,000 instances from the start; the second
member fetches from it. Each round begins a piece of work, kills one of those that take part, starts
it again, compares it with what was acknowledged, and does the work again. At the end both archives
are read completely.
"""

import argparse
import shutil
import sqlite3
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from statistics import median
from time import monotonic, sleep

from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.common.errors import MeshError
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from testbed.images import stock
from testbed.nodes import (
    Json,
    NodeProcess,
    ending,
    found_and_join,
    up_all,
    wait_complete,
    wait_linked,
)
from tests.campaigns.acknowledged import StudyFiles
from tests.campaigns.campaign import (
    CUT_LINE,
    Campaign,
    CampaignContext,
    Expected,
    Outcome,
    check_log,
)
from tests.campaigns.interruption import BackgroundTask, Interruptions
from tests.campaigns.two_nodes import FILES_PER_REQUEST, TwoNodes

SHARES = {
    ("import", "founder"): 180,
    ("STOW-RS", "founder"): 120,
    ("fetch", "member"): 200,
    ("fetch", "founder"): 150,
    ("query", "member"): 50,
    ("query", "founder"): 50,
    ("join", "joiner"): 75,
    ("join", "founder"): 75,
    ("revocation", "founder"): 60,
    ("revocation", "member"): 40,
}
"""The work, who is killed, and how often of 1,000 times."""

STUDY_INSTANCES = 40
"""Instances of each study that the founder has from the start."""

IMPORTED = {8: 24, 512: 8}
FETCHED = {8: 4, 512: 16, 1024: 4}
"""Number of images by width: 128 bytes, 0.5 MB, and 2 MB, which are two leaves."""

REPEATS = 3
"""One piece of work is killed up to so many times before it may end."""

STOP_EVERY = 30
"""Rounds between two clean stops."""

JOINED = 2
"""Members beside the two nodes. They are never up, so that more would only slow down the others."""

WARNING = Expected("warnings", text='"level": "warning"')


def add_options(parser: argparse.ArgumentParser) -> None:
    """How many kills, and how large the archive is."""
    parser.add_argument("--times", type=int, default=1000, help="kills (1000: about 90 minutes)")
    parser.add_argument("--minutes", type=float, default=90, help="end after so many at the latest")
    parser.add_argument("--instances", type=int, default=10_000, help="in the archive at the start")


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Run all rounds, then read both archives."""
    outcome = Outcome()
    campaign = KillCampaign(context, outcome, options.instances)
    with ending(campaign.nodes):
        campaign.prepare()
        rounds, until = 0, monotonic() + 60 * options.minutes
        while campaign.kills.total() < options.times and monotonic() < until:
            campaign.next_round(options.times)
            rounds += 1
            if rounds % STOP_EVERY == 0:
                node = campaign.draw.choice(campaign.nodes)
                campaign.interruptions.stop(node)
                campaign.restart(node)
                context.say(
                    f"{campaign.kills.total()} of {options.times}, {len(outcome.failures)} failures"
                )
        campaign.finish()
    return outcome


class KillCampaign(TwoNodes):
    """The rounds, and what is checked after each."""

    def __init__(self, context: CampaignContext, outcome: Outcome, instances: int) -> None:
        super().__init__(context, outcome, "moments")
        self.interruptions = Interruptions(outcome, self.draw)
        self.kills: Counter[tuple[str, str]] = Counter()
        self._studies = max(1, instances // STUDY_INSTANCES)
        self._joined: list[str] = []
        """IDs of members that are not revoked yet."""
        self._sent_again_mb: list[float] = []

    def prepare(self) -> None:
        """Start the mesh, and do each kind of work once without a kill, to measure it."""
        found_and_join(self.nodes, "Kills")
        self.add_token()
        self.founder.end()
        stock(self.founder.archive, 1, self._studies, STUDY_INSTANCES)
        up_all(self.nodes)
        wait_complete(self.nodes)
        for node in self.nodes:
            self.acknowledged[node.name].boot = node.client().get("/v1/status")["boot"]
        measure = partial(self.interruptions.interrupt, kill=None)
        study = self.new_study(IMPORTED)
        measure("import", partial(self.import_study, self.founder, study))
        measure("STOW-RS", partial(self._stow, self.new_study(IMPORTED)))
        study = self.import_whole(self.founder, FETCHED)
        measure("fetch", partial(self.fetch, self.member, study))
        measure("query", self._find)
        home = self.new_home()
        measure("join", self.join(home, self.invite()).run)
        self._admit(home)
        measure("revocation", partial(self.revoke, self._joined.pop()))

    def next_round(self, times: int) -> None:
        """Choose the work and who is killed, among those that have not had their share."""
        total = sum(SHARES.values())
        left = [max(0.0, times * n / total - self.kills[key]) for key, n in SHARES.items()]
        ((work, victim),) = self.draw.choices(list(SHARES), left)
        rounds = {
            "import": partial(
                self._store_round, "import", partial(self.import_study, self.founder)
            ),
            "STOW-RS": partial(self._store_round, "STOW-RS", self._stow),
            "fetch": self._fetch_round,
            "query": self._query_round,
            "join": self._join_round,
            "revocation": self._revocation_round,
        }
        rounds[work](victim)

    def finish(self) -> None:
        """Compare both nodes with everything that they have acknowledged."""
        check = self.outcome.check
        for node in self.nodes:
            self.check_roster(node)
            self.interruptions.stop(node)
            check_log(node.log, node.name, self.outcome, WARNING, CUT_LINE)
            with Archive.open(node.archive) as archive:
                check(not archive.repaired.sentences, f"{node.name}: repairs after a clean stop")
                self.acknowledged[node.name].check_archive(archive, self.outcome, node.name)
                self.outcome.counts[f"instances at {node.name}"] = archive.counts().instances
        for (work, victim), kills in self.kills.items():
            self.outcome.counts[f"kills: {work}, {victim} killed"] = kills
        self.outcome.counts["kills"] = self.kills.total()
        self.outcome.notes.append(self.interruptions.restart_times())
        if self._sent_again_mb:
            self.outcome.notes.append(
                f"sent again to a member that was killed during a fetch: median "
                f"{median(self._sent_again_mb):.2f} MB, max {max(self._sent_again_mb):.2f} MB"
            )

    def restart(self, node: NodeProcess) -> None:
        """Start a node again."""
        self.interruptions.restart(node, self.acknowledged[node.name])

    def _interrupt(self, work: str, victim: str, act: Callable[[], Json]) -> Json | None:
        """Kill the victim during this work, and start it again. The result, if there is one."""
        node = self.founder if victim == "founder" else self.member
        is_awaited = (work, victim) == ("fetch", "founder")  # a fetch waits a minute for its holder

        def kill() -> None:
            node.kill()
            if is_awaited:
                self.restart(node)

        task = self.interruptions.interrupt(work, act, kill)
        self.kills[work, victim] += 1
        if not is_awaited:
            self.restart(node)
        return task.result

    def _repeats(self) -> range:
        return range(self.draw.randint(1, REPEATS))

    # ---------------------------------------------------------------- rounds

    def _stow(self, study: StudyFiles) -> Json:
        """Like `import_study`. A refusal is an error."""
        self.stow(study, list(study.sop_uids), self.draw.choice(FILES_PER_REQUEST))
        return {}

    def _store_round(self, work: str, store: Callable[[StudyFiles], Json], victim: str) -> None:
        study = self.new_study(IMPORTED)
        for _ in self._repeats():
            self._interrupt(work, victim, partial(store, study))
            acknowledged = self.acknowledged[self.founder.name].instances.get(study.uid, {})
            shown = self._shown(self.founder, study)
            lost = acknowledged.keys() - shown
            self.outcome.check(not lost, f"lost after a kill, though acknowledged: {lost}")
        refused = store(study)
        self.outcome.check(
            not refused and self._shown(self.founder, study) == study.roots.keys(),
            f"study {study.uid} is incomplete after another {work}: {refused}",
        )
        shutil.rmtree(study.folder)

    def _fetch_round(self, victim: str) -> None:
        study = self.import_whole(self.founder, FETCHED)
        sent = self._content_sent()
        for _ in self._repeats():
            wait_linked(self.member, self.founder)
            self._interrupt("fetch", victim, partial(self.fetch, self.member, study))
            if self._check_fetched(study):
                break
        wait_linked(self.member, self.founder)
        for _ in range(3):
            with suppress(MeshError):
                if not self.fetch(self.member, study)["partial"]:
                    break
            sleep(1)
        self.outcome.check(self._check_fetched(study), f"study {study.uid} cannot be fetched again")
        if victim == "member":  # the founder's counters begin anew with each start
            again = self._content_sent() - sent - study.size_bytes
            self._sent_again_mb.append(max(0, again) / 1e6)

    def _query_round(self, victim: str) -> None:
        for _ in self._repeats():
            wait_linked(self.member, self.founder)
            self._check_answer(self._interrupt("query", victim, self._find))
        wait_linked(self.member, self.founder)
        answered = self._check_answer(self._find())
        self.outcome.check(answered, "the founder is linked again, and does not answer")

    def _join_round(self, victim: str) -> None:
        """The invite must remain valid until somebody has joined with it, and no longer."""
        home, invite = self.new_home(), self.invite()
        for _ in self._repeats():
            command = self.join(home, invite)
            if victim == "joiner":
                self.interruptions.interrupt("join", command.run, command.kill)
                self.kills["join", victim] += 1
            else:
                self._interrupt("join", victim, command.run)
            if Home(home).has_node:
                break
        else:
            task = BackgroundTask(self.join(home, invite).run).join()
            self.outcome.check(task.result, f"the invite of a killed join is refused: {task.error}")
        self._admit(home)
        if self.draw.random() < 0.2:
            home = self.new_home()
            task = BackgroundTask(self.join(home, invite).run).join()
            self.outcome.check(task.error is not None, "an invite was accepted twice")
            self.outcome.counts["second users of an invite refused"] += task.error is not None
            shutil.rmtree(home, ignore_errors=True)
        self.check_roster(self.founder)
        if len(self._joined) > JOINED:
            self.revoke(self._joined.pop(0))

    def _revocation_round(self, victim: str) -> None:
        if not self._joined:
            home = self.new_home()
            self.join(home, self.invite()).run()
            self._admit(home)
        node = self._joined.pop(self.draw.randrange(len(self._joined)))
        if self._interrupt("revocation", victim, partial(self.revoke, node)) is None:
            revoked = self.founder.client().get("/v1/status")["roster"]["revoked"]
            if node in revoked:
                self.acknowledged[self.founder.name].revoke(node)
            else:
                self.revoke(node)
        wait_linked(self.member, self.founder)
        for each in self.nodes:
            self.check_roster(each)

    # ---------------------------------------------------------------- parts of rounds

    def _admit(self, home: Path) -> None:
        """Note the member that has joined with this home."""
        node = read_stored_identity(Home(home)).identity.node.hex()
        self.acknowledged[self.founder.name].members.add(node)
        self._joined.append(node)
        shutil.rmtree(home)

    def _find(self) -> Json:
        """Find all studies that the founder has from the start."""
        return self.member.ask("/v1/find", {"keys": ["AccessionNumber=A*"], "scope": "mesh"})

    def _check_answer(self, found: Json | None) -> bool:
        """A member that answered must have sent all its rows. Whether the founder answered."""
        if found is None:
            return False
        answered = any(
            member["name"] == self.founder.name and member["status"] == "answered"
            for member in found["report"]["members"]
        )
        rows = sum(
            self.founder.name in {holder["name"] for holder in match["holders"]}
            for match in found["matches"]
        )
        self.outcome.check(
            rows >= self._studies if answered else not found["complete"],
            f"{rows} of {self._studies} rows in an answer that calls itself complete",
        )
        self.outcome.counts["answers " + ("with" if answered else "without") + " the founder"] += 1
        return answered

    def _shown(self, node: NodeProcess, study: StudyFiles) -> set[str]:
        """The SOP Instance UIDs of a study that a node shows."""
        keys = [f"StudyInstanceUID={study.uid}", "SOPInstanceUID="]
        found = node.ask("/v1/find", {"keys": keys, "level": "IMAGE", "scope": "local"})
        return {match["attributes"]["SOPInstanceUID"] for match in found["matches"]}

    def _check_fetched(self, study: StudyFiles) -> bool:
        """The member must show all of a study, or none, or mark it as incomplete. Whether all."""
        shown = self._shown(self.member, study)
        complete = shown == study.roots.keys()
        path = f"file:{self.member.archive / INDEX_FILE}?mode=ro"
        with closing(sqlite3.connect(path, uri=True)) as index:
            partial_studies = {
                uid for (uid,) in index.execute("SELECT study_uid FROM partial_studies")
            }
        self.outcome.check(
            complete or not shown or study.uid in partial_studies,
            f"the member shows {len(shown)} of {len(study.roots)} instances of {study.uid}",
        )
        acknowledged = self.acknowledged[self.member.name].instances.get(study.uid, {})
        self.outcome.check(
            acknowledged.keys() <= shown, f"the member has lost instances of {study.uid}"
        )
        return complete

    def _content_sent(self) -> int:
        """Bytes of content that the founder has sent since it started."""
        counters = self.founder.client().get("/v1/counters")["counters"]
        return sum(line["bytes_out"] for line in counters if line["purpose"] == "bulk")


KILLS = Campaign(
    "kills",
    "kill -9 at random moments of import, STOW-RS, fetch, query, join and roster update; 1,000 "
    "times in about 90 minutes.",
    add_options,
    run,
)
