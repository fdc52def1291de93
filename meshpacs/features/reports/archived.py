"""`ArchivedReports`: reads reports in this archive, and adds them to this clinic's studies."""

import trio

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_REPORTS_PER_STUDY
from meshpacs.common.structs import Component, replace
from meshpacs.features.attachments.attachments import Attachments
from meshpacs.features.reports.documents import read_reports, report_file
from meshpacs.features.reports.versions import Lineage, Placement, place
from meshpacs.features.reports.views import ReportStatus, ReportView
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import Gate, LocalUser, OpenStudy
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.query.coverage import REPORT_MODALITIES


class ArchivedReports(Component):
    _context: NodeContext
    _gate: Gate
    _ownership: Ownership
    _attachments: Attachments

    def __post_init__(self) -> None:
        self._adding = trio.Lock()

    async def of_study(self, study_uid: str) -> list[ReportView]:
        """A study's reports, the oldest first. For the node itself: nothing is audited."""
        archive, read = self._context.archive, self._context.executor.read
        if not (uids := await read(archive.report_uids, study_uid)):
            return []
        study = await self._gate.open(LocalUser(upkeep=True), study_uid, None)

        def work() -> list[ReportView]:
            metadata = study.instance_metadata(archive.entries_of(study_uid, uids))
            return read_reports(document for _, document in metadata.instances())

        return await read(work)

    def entries(self, study_uid: str) -> dict[str, InstanceEntry]:
        """A study's instances by UID, also those that only a manifest lists. For worker threads."""
        here = self._context.archive.study_entries(study_uid)
        parts = (*self._ownership.origins(study_uid).values(), here)
        return {entry.sop_uid: entry for part in parts for entry in part}

    async def add(
        self, report: ReportView, pdf: bytes = b"", lineage: Lineage | None = None
    ) -> tuple[str, bool]:
        """Store a report durably. A received one has a `lineage`; see `versions.py`.

        Returns its UID, which is empty if it has no place in the study, and whether it is new.

        Raises:
            LocalFault: this clinic does not own the study, or it cannot have another report.
        """
        study_uid, read = report.study_uid, self._context.executor.read
        async with self._adding:
            if not await read(self._ownership.owns, study_uid):
                raise LocalFault("This clinic does not own the study of this report.")
            if report.uid in (entries := await read(self.entries, study_uid)):
                return report.uid, False
            earlier, now_us = await self.of_study(study_uid), self._context.clock.wall()
            placed = place(report, earlier, lineage, now_us) if lineage else Placement(report)
            if placed is None or placed.report.uid in entries:
                return placed.report.uid if placed else "", False
            if (
                len(earlier) >= MAX_REPORTS_PER_STUDY
                and report.status is not ReportStatus.WITHDRAWN
            ):
                raise LocalFault("The study has {n} reports.").format(n=len(earlier))
            number = max([len(earlier), *(each.number for each in earlier)]) + 1
            report, study = (
                replace(placed.report, number=number),
                await self._attachments.check(study_uid),
            )
            pieces = report_file(report, pdf, study, entries, placed.replaces)
            await self._attachments.store(pieces, f"report of {report.clinic}")
        return report.uid, True

    async def get(self, study_uid: str, uid: str) -> ReportView:
        """One report that was added."""
        for each in await self.of_study(study_uid):
            if each.uid == uid:
                return each
        raise Unavailable("The report is no longer in this archive.")


def is_replaced(study: OpenStudy, uid: str) -> bool:
    """Whether another report in this archive replaces a report. For worker threads."""
    found = study.instance_metadata([e for e in study.entries() if e.modality in REPORT_MODALITIES])
    reports = read_reports(document for _, document in found.instances())
    return any(each.uid == uid and each.is_replaced for each in reports)
