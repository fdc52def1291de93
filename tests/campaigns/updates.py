"""Updates a mesh of the previous release, one clinic after another, while all go on searching.

Each clinic has its own installation and is updated by the steps of docs/update.md. Answers at the
others may lack it only while its node is down.
"""

import argparse
import shutil
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from threading import Event
from time import monotonic, sleep

from meshpacs.common.errors import MeshError
from meshpacs.node.core.home import Home
from testbed.nodes import NotHere, ending, up_all, wait_complete
from tests.campaigns.acknowledged import Acknowledged, StudyFiles, write_study
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome, check_log
from tests.campaigns.previous_release import INTERPRETER, Clinic, install_release
from tests.releases import PREVIOUS_RELEASE, PROJECT

NAMES = ("Alster", "Bille", "Dove", "Este", "Fuhle")

IMAGES = {64: 3}
"""Number of images by width, of each study."""

PAUSE_S = 0.5
"""Between two queries of one clinic."""

SETTLE_S = 10.0
"""Between two updates."""

MARGIN_S = 2.0
"""For so much longer than a clinic is down may answers lack it, because it connects again. A query
that runs when its node stops can still be complete."""


@dataclass(frozen=True, slots=True)
class Query:
    """One query of the whole mesh."""

    began: float
    ended: float
    complete: bool
    """It has found all studies, and says so."""


@dataclass(slots=True)
class Searcher:
    """Asks one clinic for all studies, again and again."""

    clinic: Clinic
    queries: list[Query] = field(default_factory=list)

    def search(self, stop: Event) -> None:
        """Search until `stop`. A node that is down gives no complete answer."""
        while not stop.wait(PAUSE_S):
            began = monotonic()
            try:
                found = self.clinic.ask("/v1/find", {"keys": ["PatientName=*"], "scope": "mesh"})
                complete = found["complete"] and len(found["matches"]) == len(NAMES)
            except (MeshError, OSError):
                complete = False
            self.queries.append(Query(began, monotonic(), complete))

    def incomplete_s(self, since: float, until: float) -> float:
        """Time from the first incomplete query to the first of those that are complete again."""
        queries = [query for query in self.queries if since < query.ended and query.began < until]
        lacking = [at for at, query in enumerate(queries) if not query.complete]
        if not lacking:
            return 0.0
        after = queries[lacking[-1] + 1 :]
        return (after[0].began if after else until) - queries[lacking[0]].began


@dataclass(frozen=True, slots=True)
class Update:
    """The times of one clinic's update."""

    clinic: Clinic
    stopped: float
    """Just before its node is told to stop."""
    installed: float
    ready: float
    """Its new program accepts requests."""
    settled: float
    """Just before the next update."""


def add_options(_parser: argparse.ArgumentParser) -> None:
    """None."""


def run(_options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Update all clinics, then fetch every study at each."""
    outcome = Outcome()
    clinics = _install(context)
    with ending(clinics):
        founder, *others = clinics
        founder.create("init")
        founder.up()
        for clinic in others:
            clinic.create("join", founder.run("invite", "--local")["text"])
        up_all(clinics)
        studies = []
        for number, clinic in enumerate(clinics):
            studies.append(write_study(number, context.folder, IMAGES, context.seed))
            clinic.run("import", str(studies[-1].folder))
        wait_complete(clinics)
        searchers = [Searcher(clinic) for clinic in clinics]
        for update in _update_all(clinics, searchers, context):
            _check_searches(update, searchers, outcome)
        _check_archives(clinics, studies, outcome)
    return outcome


def _install(context: CampaignContext) -> list[Clinic]:
    """Install the release for each clinic."""
    context.say(f"installing release {PREVIOUS_RELEASE} for {len(NAMES)} clinics")
    release = install_release()
    clinics = []
    for name in NAMES:
        program = context.folder / f"program-{name.lower()}"
        shutil.copytree(release, program, symlinks=True)
        clinics.append(Clinic(name, context.folder / name.lower(), release=program / INTERPRETER))
    return clinics


def _update_all(
    clinics: Sequence[Clinic], searchers: Sequence[Searcher], context: CampaignContext
) -> list[Update]:
    """Update one clinic after another, while all search."""
    stop = Event()
    with ThreadPoolExecutor(len(searchers)) as pool:
        searches = [pool.submit(searcher.search, stop) for searcher in searchers]
        try:
            sleep(SETTLE_S)
            updates = [_update(clinic, context) for clinic in clinics]
        finally:
            stop.set()
        for search in searches:
            search.result()
    return updates


def _update(clinic: Clinic, context: CampaignContext) -> Update:
    """Update a clinic as docs/update.md says, and let the mesh settle."""
    context.say(f"updating {clinic.name}")
    _pip_install(clinic, "--dry-run")  # downloads while the node works
    stopped = monotonic()
    clinic.end()
    _pip_install(clinic)
    installed = monotonic()
    clinic.up()
    ready = monotonic()
    sleep(SETTLE_S)
    return Update(clinic, stopped, installed, ready, monotonic())


def _pip_install(clinic: Clinic, *options: str) -> None:
    install = [str(clinic.release), "-m", "pip", "install", "--quiet", *options, str(PROJECT)]
    if subprocess.run(install, check=False).returncode:
        raise NotHere("pip cannot install the present program's packages.")


def _check_searches(update: Update, searchers: Sequence[Searcher], outcome: Outcome) -> None:
    """Answers elsewhere lack the clinic until it starts again, and no longer than it is down."""
    name, down_s = update.clinic.name, update.ready - update.stopped
    elsewhere = [
        searcher.incomplete_s(update.stopped, update.settled)
        for searcher in searchers
        if searcher.clinic is not update.clinic
    ]
    (own,) = (searcher for searcher in searchers if searcher.clinic is update.clinic)
    own_s = own.incomplete_s(update.ready, update.settled)
    installing_s = update.installed - update.stopped
    outcome.notes.append(
        f"{name} was down for {down_s:.1f} s, of which the new program took {installing_s:.1f} s "
        f"to install. Queries elsewhere were incomplete for {min(elsewhere):.1f} to "
        f"{max(elsewhere):.1f} s, its own for {own_s:.1f} s after the start."
    )
    outcome.check(
        max(elsewhere) <= down_s + MARGIN_S,
        f"queries elsewhere were incomplete for longer than {name} was down",
    )
    outcome.check(
        min(elsewhere) >= installing_s - MARGIN_S,
        f"queries elsewhere were complete while {name} was down",
    )
    outcome.check(own_s <= MARGIN_S, f"{name} lacked others for {own_s:.1f} s after its start")
    outcome.counts["updates"] += 1
    outcome.counts["queries"] += sum(
        update.stopped < query.began < update.settled
        for searcher in searchers
        for query in searcher.queries
    )


def _check_archives(
    clinics: Sequence[Clinic], studies: Sequence[StudyFiles], outcome: Outcome
) -> None:
    """Each clinic fetches every study, is fine, and its home is whole."""
    for clinic in clinics:
        for study in studies:
            fetched = clinic.run("fetch", study.uid)
            outcome.check(
                fetched["instances"] == len(study.roots) and not fetched["partial"],
                f"{clinic.name} has {fetched['instances']} images of {study.uid}",
            )
            outcome.counts["fetches"] += not fetched["already_here"]
        status = clinic.run("status", codes=(0, 1, 2))
        problems = [each for each in status["troubles"] if each not in status["risks"]]
        outcome.check(not problems, f"{clinic.name}: {problems}")
    instances = {study.uid: study.roots for study in studies}
    members = {clinic.node for clinic in clinics}
    for clinic in clinics:
        clinic.down()
        check_log(clinic.log, clinic.name, outcome)
        acknowledged = Acknowledged(
            clinic.node, members=members, instances=instances, sent=instances
        )
        acknowledged.check_home(Home(clinic.home), outcome, clinic.name)


UPDATES = Campaign(
    "update",
    "Updates five clinics from the last release, one by one: how long do queries lack "
    "each? About 10 minutes.",
    add_options,
    run,
)
