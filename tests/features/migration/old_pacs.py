"""`OldPacs`: a source in memory, with the habits of real ones."""

import random
from collections.abc import Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from meshpacs.common.errors import Unavailable
from meshpacs.dataset.attributes import (
    PATIENT_ID,
    PATIENT_NAME,
    SERIES_INSTANCE_UID,
    SOP_INSTANCE_UID,
    STUDY_INSTANCE_UID,
    UNIQUE_KEYS,
    Level,
)
from meshpacs.features.migration.listing import (
    INSTANCES_OF_SERIES,
    INSTANCES_OF_STUDY,
    SOP_CLASS_UID,
)
from meshpacs.features.migration.source import Answer, Keys, Part
from meshpacs.node.replication.intervals import Intervals
from meshpacs.query.order import STUDY_DATE, STUDY_TIME
from tests.dataset.small_files import CT, instance
from tests.waiting import HANG_S, until

FAST = Intervals(look_s=0.1, quiet_s=0.1, growing_s=1.0, offer_s=0.5)
COPYING = {"copies_least": 2, "copies_space_gib": 1, "copy_intervals": FAST}


def _recent_without_keys(keys):
    return keys if any(keys.values()) else {STUDY_DATE: "20240101-20991231"}


def _recent_without_a_date(keys):
    return (
        keys
        if keys.get(STUDY_DATE) or keys[STUDY_INSTANCE_UID]
        else {**keys, STUDY_DATE: "20240101-20991231"}
    )


def _last_month_of_a_range(keys):
    low, dash, high = keys.get(STUDY_DATE, "").partition("-")
    return _recent_without_a_date(
        {**keys, STUDY_DATE: f"{max(low, high[:6] + '01')}-{high}"} if dash else keys
    )


NARROWINGS = _recent_without_keys, _recent_without_a_date, _last_month_of_a_range


@dataclass
class OldPacs:
    limit: int = 10**9
    refuses_more: bool = False
    """It fails instead of cutting an answer off."""
    counts: bool = True
    ignored: tuple[int, ...] = ()
    refuses: Callable[[Keys], bool] = lambda _: False
    ignores_case: bool = False
    narrows: Callable[[Keys], Keys] = lambda keys: keys
    """The query for studies that it answers instead."""
    reorders: random.Random | None = None
    repeats: str = ""
    """It lists some matches twice: `before` or `after` it applies its limit."""
    database: dict[str, dict[int, str]] = field(default_factory=dict)
    """By study, values that it lists, and that its files do not have."""
    is_up: bool = True
    broken: set[str] = field(default_factory=set)
    """A retrieval ends at these instances."""
    on_sent: Callable[[str], object] = lambda _: None
    rows: list[dict[int, str]] = field(default_factory=list)
    sent: list[str] = field(default_factory=list)
    queries: int = 0
    methods = ("get",)

    def add(
        self,
        study,
        count=1,
        *,
        day="20200101",
        time="1200",
        patient="4711",
        first=1,
        name="Muster^Eva",
    ):
        self.rows += [
            {
                STUDY_INSTANCE_UID: study, SERIES_INSTANCE_UID: f"{study}.1",
                SOP_INSTANCE_UID: f"{study}.1.{number}", STUDY_DATE: day, STUDY_TIME: time,
                PATIENT_ID: patient, PATIENT_NAME: name, SOP_CLASS_UID: CT,
            }
            for number in range(first, first + count)
        ]  # fmt: skip

    @staticmethod
    def file(row):
        uids = row[SOP_INSTANCE_UID], row[STUDY_INSTANCE_UID], row[SERIES_INSTANCE_UID]
        return instance(
            uids[0], study=uids[1], series=uids[2], PatientID=row[PATIENT_ID],
            PatientName=row[PATIENT_NAME], StudyDate=row[STUDY_DATE],
        )  # fmt: skip

    @asynccontextmanager
    async def session(self):
        yield self

    def _matches(self, value, tag, wanted):
        if not wanted or tag in self.ignored:
            return True
        if tag in (STUDY_DATE, STUDY_TIME) and "-" in wanted:
            low, high = wanted.split("-")
            return bool(value) and low <= value.ljust(6, "0") <= high
        if self.ignores_case:
            value, wanted = value.lower(), wanted.lower()
        return value.startswith(wanted[:-1]) if wanted[-1] == "*" else value in wanted.split("\\")

    async def find(self, level, keys):
        await trio.lowlevel.checkpoint()
        self.queries += 1
        if not self.is_up:
            raise Unavailable("OLD cannot be reached.")
        rows, groups = self.rows, {}
        if self.database:
            rows = [row | self.database.get(row[STUDY_INSTANCE_UID], {}) for row in rows]
        for tag, wanted in (self.narrows(keys) if level is Level.STUDY else keys).items():
            rows = [e for e in rows if self._matches(e[tag], tag, wanted)] if wanted else rows
        for row in rows:
            groups.setdefault(row[UNIQUE_KEYS[level]], []).append(row)
        if self.refuses(keys) or (self.refuses_more and len(groups) > self.limit):
            return Answer((), True, "OLD refuses.")
        tag = INSTANCES_OF_STUDY if level is Level.STUDY else INSTANCES_OF_SERIES
        found = [e[0] | {tag: str(len(e)) * self.counts} for e in groups.values()]
        found = found[:1] * (self.repeats == "before" and self.limit > 2) + found
        if self.reorders:
            self.reorders.shuffle(found)
        found = found[: self.limit]
        return Answer(tuple(found + found[::2] * (self.repeats == "after")))

    async def retrieve(self, method, part: Part, sink):
        for row in [each for each in self.rows if each[STUDY_INSTANCE_UID] == part.study]:
            uid = row[SOP_INSTANCE_UID]
            if part.instances and uid not in part.instances:
                continue
            if not self.is_up:
                raise Unavailable("OLD has hung up.")
            if uid in self.broken:
                return "OLD cannot read its file."
            async with sink.file() as receiver:
                await receiver.write(memoryview(self.file(row)))
                await receiver.commit()
            self.sent.append(uid)
            self.on_sent(uid)
        return ""


async def attach(node, pacs):
    """Run the migration of a `LocalNode` until it stops, as the daemon does."""
    service = node.service

    async def open_source(_settings):
        return pacs

    async def run():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(service.migration.run, open_source)
            await service.stopping.wait()
            nursery.cancel_scope.cancel()

    node.nursery.start_soon(run)
    await until(lambda: service.migration._open_source)
    return service.migration


async def view_when(migration, condition=lambda view: view.phase in ("finished", "stopped")):
    with trio.fail_after(HANG_S):
        while not condition(view := await migration.view()):
            await trio.sleep(0.01)
    return view


async def migrate(migration, **options):
    await migration.start("OLD", **options)
    return await view_when(migration)


async def verified(migration):
    await migration.start(verify=True)
    view = await view_when(migration, lambda view: view.verification.ended_us)
    return {name: count for name, count in view.verification.findings.items() if count}


async def report(migration):
    return "".join([piece async for piece in await migration.report()])
