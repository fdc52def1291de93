"""`ArchivedReports`: reads reports in this archive, and adds them to this clinic's studies."""

from collections.abc import Collection

import trio

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_REPORTS_PER_STUDY
from meshpacs.common.structs import Component, replace
from meshpacs.features.attachments.attachments import Attachments
from meshpacs.features.reports.documents import read_reports, report_file
from meshpacs.features.reports.views import ReportSource, ReportStatus, ReportView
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

    async def add(
        self, report: ReportView, pdf: bytes = b"", parent: str = "", beside: Collection[str] = ()
    ) -> bool:
        """Store a report durably. False if the study already has a report with its UID.

        `parent` and `beside` are as in `Reports.receive`.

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
            replaces = False
            if report.source is ReportSource.RECEIVED:
                others = [each for each in earlier if each.uid not in beside]
                report, replaces = _placed(report, others, parent)
            study = await self._attachments.check(study_uid)
            pieces = report_file(report, pdf, study, entries, len(earlier) + 1, replaces=replaces)
            await self._attachments.store(pieces, f"report of {report.clinic}")
        return True

    async def get(self, study_uid: str, uid: str) -> ReportView:
        """One report that was added."""
        for each in await self.of_study(study_uid):
            if each.uid == uid:
                return each
        raise Unavailable("The report is no longer in this archive.")


def _placed(report: ReportView, earlier: list[ReportView], parent: str) -> tuple[ReportView, bool]:
    """A received report with its predecessor, and whether it replaces that or adds to it.

    It replaces the document with its own number, or else the `parent`, and is an addendum if that
    is one. A new addendum replaces only its preliminary version, as some senders give one number to
    all documents of a study. Without a match, it follows the latest findings. A preliminary report
    never replaces a final one.
    """
    preliminary = ReportStatus.PRELIMINARY
    received = [each for each in earlier if each.source is ReportSource.RECEIVED]
    named = _versions(received, report.document_uid) or _versions(received, parent)
    if report.is_addendum:
        drafts = [e for e in named if e.status is preliminary and not e.is_replaced]
        named = [each for each in drafts if each.is_addendum]

    def rank(each: ReportView) -> tuple[bool, ...]:
        """One message can have both a text and a PDF document, so the same format comes first."""
        is_format, is_final = each.is_pdf == report.is_pdf, each.status is not preliminary
        return not each.is_addendum, is_format, not each.is_replaced, is_final

    if not (found := named or [each for each in received if not each.is_addendum]):
        return report, False
    before = max(reversed(found), key=rank)
    is_addendum = report.is_addendum or before.is_addendum
    replaces = before.is_addendum == is_addendum
    if replaces and report.status is preliminary and before.status is not preliminary:
        return replace(report, is_addendum=is_addendum), False
    return replace(report, predecessor=before.uid, is_addendum=is_addendum), replaces


def _versions(received: list[ReportView], document_uid: str) -> list[ReportView]:
    """The reports with a document number, and those that have replaced them; the oldest first."""
    found: dict[str, ReportView] = {}
    for each in received if document_uid else ():
        before = found.get(each.predecessor)
        if each.document_uid == document_uid or (before and before.is_addendum == each.is_addendum):
            found[each.uid] = each
    return [*found.values()]
