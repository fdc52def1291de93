"""The bytes between five nodes for everything that repeats: idling, searches and open views.

One clinic acts, and the IP packets of all five are counted. The sum is also what each clinic sends
if all of them act alike.

A day is scaled from single requests, and from a minute of idling. The nodes need no relay.
"""

import json
import random
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from statistics import median
from time import monotonic, sleep, strftime

from benchmarks.measurement import BenchmarkContext, Figure, Goal, Unmeasurable, under
from benchmarks.study_list import User, add_bench_user, value_after
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID
from meshpacs.query.order import STUDY_DATE
from meshpacs.web.page.mesh.mesh import OVERLAY_S
from meshpacs.web.page.studies.studies import REFRESH_S
from meshpacs.web.page.studies.study_filters import PAGE_ROWS
from meshpacs.web.page.worklist.scheduled import PRIORS_S
from testbed.grown_mesh import USUAL
from testbed.images import Study, small_image
from testbed.internet import address_of, internet
from testbed.line import device_bytes
from testbed.namespaces import Clinic, entered
from testbed.nodes import ending, wait_complete

NAMES = "North", "South", "East", "West", "Centre"
OTHERS = len(NAMES) - 1

OLD_STUDIES = 110
UNREAD = 20
SCHEDULED = 20

WORKING_DAY_S = 10 * 3600
DAILY_CHANGES = 120
DAILY_SEARCHES = 20
DAILY_SCHEDULED_LOADS = DAILY_CHANGES + WORKING_DAY_S // PRIORS_S
"""The open view "Scheduled" searches for priors after each change here, and after `PRIORS_S`."""
DAILY_GOAL = under(50)

PAGE_POLL_S = 10
STUDY_POLL_S = 15
PANEL_POLL_S = 20
"""The intervals of live.js, study_watch.js and report_panel.html."""

START_S = 45
"""Time for the contacts that follow a start, which would otherwise count as a day's traffic."""
IDLE_S = 60
SETTLE_S = 0.2
"""Time for the last packets of an activity, and for their delayed acknowledgements."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Count each activity, and scale it to a day."""
    with context.temporary_folder_in_memory("traffic") as folder, _mesh(folder) as clinics:
        archives = _Archives(folder, context.seed)
        for clinic in clinics:
            archives.add(clinic, OLD_STUDIES)
        sleep(context.size(START_S, 0))
        with entered(NAMES[0]):
            activities = _Activities(context, clinics, archives)
            return [
                *activities.unread_list(),
                *activities.plain_list(),
                *activities.idling(),
                *activities.mesh_view(),
                *activities.priors(),
                *activities.open_study(),
                *activities.scheduled(),
            ]


@contextmanager
def _mesh(folder: Path) -> Iterator[list[Clinic]]:
    """Five linked clinics that make no copies, each behind its own line."""
    clinics = [Clinic(name, folder / name) for name in NAMES]

    def start(clinic: Clinic, *command: str) -> None:
        address = f"{address_of(NAMES.index(clinic.name))}:7117"
        clinic.run(*command, "--name", clinic.name, "--mesh-listen", address, "--copies", "0")
        add_bench_user(clinic)
        clinic.up()

    def join(clinic: Clinic) -> None:
        with entered(NAMES[0]):
            invite = clinics[0].client().post("/v1/invite", {})["text"]
        start(clinic, "join", invite)

    with internet(NAMES, USUAL), ending(clinics), ThreadPoolExecutor() as pool:
        start(clinics[0], "init")
        list(pool.map(join, clinics[1:]))
        for clinic in clinics:
            with entered(clinic.name):
                wait_complete([clinic], len(NAMES))
        yield clinics


class _Archives:
    """Imports generated studies. Their UIDs are random, as counted ones would compress too well."""

    def __init__(self, folder: Path, seed: int) -> None:
        self._folder = folder
        self._draw = random.Random(seed)
        self._numbers = count(1)

    def add(self, clinic: Clinic, studies: int, *, of_today: bool = False) -> list[str]:
        """Import so many studies at a clinic, and return their UIDs."""
        files = {}
        for _ in range(studies):
            uid = f"1.2.826.0.1.3680043.8.498.{self._draw.getrandbits(96)}"
            texts = {STUDY_INSTANCE_UID: uid}
            if of_today:
                texts[STUDY_DATE] = strftime("%Y%m%d")
            files[uid] = self._folder / f"{uid}.dcm"
            files[uid].write_bytes(small_image(Study(next(self._numbers)), texts))
        with entered(clinic.name):
            clinic.import_files(*files.values())
        return list(files)


class _Activities:
    """What a user at the first clinic does, by the requests that a browser would send."""

    def __init__(
        self, context: BenchmarkContext, clinics: Sequence[Clinic], archives: _Archives
    ) -> None:
        self._context = context
        self._clinics = clinics
        self._archives = archives
        self._user = User(clinics[0])

    def unread_list(self) -> list[Figure]:
        for clinic in self._clinics:
            self._archives.add(clinic, UNREAD // len(NAMES), of_today=True)
        refresh = self._open_list({"report": "unread"}, UNREAD)
        return self._refreshes("Unread", refresh, goal=under(5 * OTHERS), daily_goal=None)

    def plain_list(self) -> list[Figure]:
        refresh = self._open_list({"sort": "-date"}, PAGE_ROWS)
        return self._refreshes("list", refresh, goal=under(2.5 * OTHERS), daily_goal=DAILY_GOAL)

    def _refreshes(
        self, name: str, refresh: Callable[[], str], *, goal: Goal, daily_goal: Goal | None
    ) -> list[Figure]:
        def change_and_refresh() -> None:
            (uid,) = self._archives.add(self._clinics[1], 1, of_today=True)
            if uid not in refresh():
                raise Unmeasurable("The list does not show a new study.")

        unchanged = self._repeated(refresh)
        changed = self._repeated(change_and_refresh)
        changes = DAILY_CHANGES * OTHERS
        daily_kb = median(unchanged) * (WORKING_DAY_S / REFRESH_S - changes)
        daily_kb += median(changed) * changes
        return [
            Figure(f"{name}, unchanged", "kB", unchanged, "one refresh", goal),
            Figure(f"{name}, changed", "kB", changed, "one other clinic has a new study"),
            _daily(name, daily_kb, f"ten hours, {changes} changes elsewhere", daily_goal),
        ]

    def idling(self) -> list[Figure]:
        began_s = monotonic()
        sent_kb = _kilobytes(lambda: sleep(self._context.size(IDLE_S, 1)))
        kb_per_s = sent_kb / len(NAMES) / (monotonic() - began_s)
        return [_daily("idling", kb_per_s * 24 * 3600, "24 hours", goal=None)]

    def mesh_view(self) -> list[Figure]:
        """The view asks the members at its first refresh, and again after `OVERLAY_S`."""
        refreshes = ["/mesh/state"] * round(OVERLAY_S / PAGE_POLL_S)
        sent_kb = _kilobytes(lambda: self._read(*refreshes))
        return [
            Figure("Mesh", "kB", (sent_kb,), f"the refreshes of {OVERLAY_S:.0f} s"),
            _daily("Mesh", sent_kb * WORKING_DAY_S / OVERLAY_S, "ten hours"),
        ]

    def priors(self) -> list[Figure]:
        studies = self._archives.add(self._clinics[1], self._context.rounds + 1)
        searches = self._repeated(lambda: self._read(f"/timeline/{studies.pop()}"))
        return [
            Figure("search for priors", "kB", searches, "the timeline of another clinic's study"),
            _daily("searches for priors", median(searches) * DAILY_SEARCHES, "20 patients"),
        ]

    def open_study(self) -> list[Figure]:
        (uid,) = self._archives.add(self._clinics[1], 1, of_today=True)
        report = {"study_uid": uid, "text": "No findings.", "user": "bench"}
        with entered(NAMES[1]):
            self._clinics[1].client().post("/v1/reports/sign", report)
        self._read(f"/images/{uid}", f"/images/{uid}/contents")
        checks = self._repeated(lambda: self._read(f"/images/{uid}/count"))
        panels = self._repeated(lambda: self._read(f"/images/{uid}/reports"))
        kb_per_s = median(checks) / STUDY_POLL_S + median(panels) / PANEL_POLL_S
        return [
            Figure("open study", "kB", checks, "one check of another clinic's study"),
            Figure("report panel", "kB", panels, "one refresh, with one report"),
            _daily("study with its report panel", kb_per_s * WORKING_DAY_S, "ten hours"),
        ]

    def scheduled(self) -> list[Figure]:
        old_studies = OLD_STUDIES * len(NAMES)
        for number in range(old_studies, 0, -old_studies // SCHEDULED):
            study = Study(number)
            family, given = study.name.split("^")
            entry = {
                "family": family,
                "given": given,
                "patient_id": study.patient_id,
                "birth_date": study.birth_date,
                "modality": "CT",
                "date": strftime("%Y%m%d"),
                "description": "Thorax",
            }
            self._user.read("/scheduled/new", entry)
        loads = self._repeated(lambda: self._read("/scheduled"))
        daily_kb = median(loads) * DAILY_SCHEDULED_LOADS
        return [
            Figure("Scheduled", "kB", loads, f"one load, {SCHEDULED} patients with a prior"),
            _daily("Scheduled", daily_kb, f"{DAILY_SCHEDULED_LOADS} loads"),
        ]

    def _open_list(self, form: dict[str, str], studies: int) -> Callable[[], str]:
        """Open a list of at least so many studies. The result refreshes it, and returns rows."""
        address = value_after(self._user.read("/studies", form), 'data-more="')

        def refresh() -> str:
            rows: str = json.loads(self._read(address).splitlines()[-1])["rows"]
            if (listed := rows.count("<tr id=")) < studies:
                raise Unmeasurable(f"The list {form} has {listed} studies instead of {studies}.")
            return rows

        return refresh

    def _read(self, *paths: str) -> str:
        """Request these paths, and the counts that each view polls. Returns the last answer."""
        polled = "/todo/count", "/questions/count"
        return [self._user.read(path) for path in (*polled, *paths)][-1]

    def _repeated(self, activity: Callable[[], object]) -> tuple[float, ...]:
        """The kilobytes of each repetition of an activity, without its first run."""
        _kilobytes(activity)
        return tuple(_kilobytes(activity) for _ in range(self._context.rounds))


def _kilobytes(activity: Callable[[], object]) -> float:
    """What all clinics send during an activity, including any keepalives of that time."""
    before = _sent_bytes()
    activity()
    sleep(SETTLE_S)
    return (_sent_bytes() - before) / 1000


def _sent_bytes() -> int:
    return sum(sent for _received, sent in map(device_bytes, NAMES))


def _daily(name: str, kilobytes: float, how: str, goal: Goal | None = DAILY_GOAL) -> Figure:
    return Figure(f"a clinic's day: {name}", "MB", (kilobytes / 1000,), how, goal)
