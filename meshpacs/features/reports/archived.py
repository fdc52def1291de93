"""`ArchivedReports`: reads reports in this archive, and adds them to this clinic's studies."""

import trio

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_REPORTS_PER_STUDY
from meshpacs.common.structs import Component, replace
from meshpacs.features.attachments.attachments import Attachments
from meshpacs.features.reports.documents import read_reports, report_file
from meshpacs.features.reports.views import ReportSource, ReportView
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import Gate, LocalUser
from meshpacs.node.ownership.ownership import Ownership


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

    async def add(self, report: ReportView, pdf: bytes = b"") -> bool:
        """Store a report durably. False if the study already has a report with its UID.

        Raises:
            LocalFault: this clinic does not own the study, or it cannot have another report.
        """
        study_uid, read = report.study_uid, self._context.executor.read
        async with self._adding:
            if not await read(self._ownership.owns, study_uid):
                raise LocalFault("This clinic does not own the study of this report.")
            if report.uid in (entries := await read(self.entries, study_uid)):
                return False
            if len(earlier := await self.of_study(study_uid)) >= MAX_REPORTS_PER_STUDY:
                raise LocalFault("The study has {n} reports.").format(n=len(earlier))
            if report.source is ReportSource.RECEIVED:
                report = replace(report, predecessor=_predecessor(earlier, is_pdf=bool(pdf)))
            study = await self._attachments.check(study_uid)
            pieces = report_file(report, pdf, study, entries, len(earlier) + 1)
            await self._attachments.store(pieces, f"report of {report.clinic}")
        return True

    async def get(self, study_uid: str, uid: str) -> ReportView:
        """One report that was added."""
        for each in await self.of_study(study_uid):
            if each.uid == uid:
                return each
        raise Unavailable("The report is no longer in this archive.")


def _predecessor(earlier: list[ReportView], *, is_pdf: bool) -> str:
    """The UID of the received report that the next one replaces or adds to; empty if none.

    Addenda are skipped, so that a correction replaces the findings. One message can have both a
    text and a PDF document, so a report in the same format comes first.
    """
    received = [e for e in earlier if e.source is ReportSource.RECEIVED and not e.is_addendum]
    found = [each for each in received if each.is_pdf == is_pdf] or received
    return found[-1].uid if found else ""
