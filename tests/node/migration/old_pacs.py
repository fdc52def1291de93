"""`OldPacs`: a source in memory, with the habits of real ones."""

from collections.abc import Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from meshpacs.common.errors import Unavailable
from meshpacs.dataset.attributes import (
    PATIENT_ID,
    SERIES_INSTANCE_UID,
    SOP_INSTANCE_UID,
    STUDY_INSTANCE_UID,
    UNIQUE_KEYS,
    Level,
)
from meshpacs.node.migration.listing import INSTANCES_OF_SERIES, INSTANCES_OF_STUDY
from meshpacs.node.migration.source import Answer, Keys, Part
from meshpacs.query.order import STUDY_DATE, STUDY_TIME
from tests.dataset.small_files import instance
from tests.waiting import HANG_S, until


@dataclass
class OldPacs:
    limit: int = 10**9
    refuses_more: bool = False
    """It fails instead of cutting an answer off."""
    counts: bool = True
    ignored: tuple[int, ...] = ()
    refuses: Callable[[Keys], bool] = lambda _: False
    ignores_case: bool = False
    is_up: bool = True
    broken: set[str] = field(default_factory=set)
    """A retrieval ends at these instances."""
    on_sent: Callable[[str], object] = lambda _: None
    rows: list[dict[int, str]] = field(default_factory=list)
    sent: list[str] = field(default_factory=list)
    queries: int = 0
    methods = ("get",)

    def add(self, study, count=1, *, day="20200101", time="1200", patient="4711", first=1):
        self.rows += [
            {
                STUDY_INSTANCE_UID: study, SERIES_INSTANCE_UID: f"{study}.1",
                SOP_INSTANCE_UID: f"{study}.1.{number}", STUDY_DATE: day, STUDY_TIME: time,
                PATIENT_ID: patient,
            }
            for number in range(first, first + count)
        ]  # fmt: skip

    @staticmethod
    def file(row):
        uids = row[SOP_INSTANCE_UID], row[STUDY_INSTANCE_UID], row[SERIES_INSTANCE_UID]
        return instance(
            uids[0], study=uids[1], series=uids[2], PatientID=row[PATIENT_ID],
            PatientName="Muster^Eva", StudyDate=row[STUDY_DATE],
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
        for tag, wanted in keys.items():
            rows = [e for e in rows if self._matches(e[tag], tag, wanted)] if wanted else rows
        for row in rows:
            groups.setdefault(row[UNIQUE_KEYS[level]], []).append(row)
        if self.refuses(keys) or (self.refuses_more and len(groups) > self.limit):
            return Answer((), True, "OLD refuses.")
        tag = INSTANCES_OF_STUDY if level is Level.STUDY else INSTANCES_OF_SERIES
        found = [e[0] | {tag: str(len(e)) * self.counts} for e in groups.values()]
        return Answer(tuple(found[: self.limit]))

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
