"""`ArchivedReports`: reads reports in this archive, and adds them to this clinic's studies."""

from collections.abc import Iterable, Sequence

import trio

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_REPORTS_PER_STUDY
from meshpacs.common.structs import Component, replace
from meshpacs.features.attachments.attachments import Attachments
from meshpacs.features.reports.documents import read_reports, report_file
from meshpacs.features.reports.versions import Lineage, Placement, place
from meshpacs.features.reports.views import KeyVersion, ReportStatus, ReportView
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import Gate, LocalUser, OpenStudy
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.query.reported_images import REPORT_MODALITIES


class ArchivedReports(Component):
    _context: NodeContext
    _gate: Gate
    _ownership: Ownership
    _attachments: Attachments

    def __post_init__(self) -> None:
        self._adding = trio.Lock()

    async def of_study(self, study_uid: str) -> list[ReportView]:
        """A study's reports, the oldest first. For the node itself: nothing is audited."""
        archive = self._context.archive
        read = self._context.executor.read
        if not (uids := await read(archive.report_uids, study_uid)):
            return []
        study = await self._gate.open(LocalUser(upkeep=True), study_uid, None)
        return await read(lambda: _reports_among(study, archive.entries_of(study_uid, uids)))

    def unmarked(self, study_uid: str) -> set[str]:
        """The UIDs of a study's `entries` that are not a program's results. For worker threads."""
        entries = self.entries(study_uid)
        results = self._context.archive.program_results(entries.values())
        return entries.keys() - {entry.sop_uid for entry in results}

    def entries(self, study_uid: str) -> dict[str, InstanceEntry]:
        """A study's instances by UID, also those that only a manifest lists. For worker threads."""
        here = self._context.archive.study_entries(study_uid)
        parts = (*self._ownership.origins(study_uid).values(), here)
        return {entry.sop_uid: entry for part in parts for entry in part}

    def lost(self, study_uid: str) -> frozenset[str]:
        """See `Reports.lost`. An instance that no manifest lists counts. For worker threads."""
        uids = self._context.archive.lost_instances(study_uid)
        entries = self.entries(study_uid).values() if uids else ()
        return uids - {e.sop_uid for e in entries if e.modality not in REPORT_MODALITIES}

    async def add(
        self, report: ReportView, pdf: bytes = b"", lineage: Lineage | None = None
    ) -> tuple[str, bool]:
        """Store a report durably. A received one has a `lineage`; see `versions.py`.

        Returns its UID, which is empty if it has no place in the study, and whether it is new.

        Raises:
            LocalFault: this clinic does not own the study, or it cannot have another report.
        """
        study_uid = report.study_uid
        read = self._context.executor.read
        async with self._adding:
            if not await read(self._ownership.owns, study_uid):
                raise LocalFault("This clinic does not own the study of this report.")
            if report.uid in (entries := await read(self.entries, study_uid)):
                return report.uid, False
            earlier = await self.of_study(study_uid)
            now_us = self._context.clock.wall()
            if any(
                other.uid == report.predecessor and other.is_program_result for other in earlier
            ):
                # The signer's node has taken the result for the report.
                report = following(report, earlier)
            placed = place(report, earlier, lineage, now_us) if lineage else Placement(report)
            if placed is None or placed.report.uid in entries:
                return placed.report.uid if placed else "", False
            if (
                len(earlier) >= MAX_REPORTS_PER_STUDY
                and report.status is not ReportStatus.WITHDRAWN
            ):
                raise LocalFault("The study has {n} reports.").format(n=len(earlier))
            number = max([len(earlier), *(other.number for other in earlier)]) + 1
            versions = tuple(
                KeyVersion(uid, self._context.node, entries[uid].root)
                for uid, _ in placed.report.key_images
                if uid in entries
            )
            report = replace(placed.report, number=number, key_versions=versions)
            study = await self._attachments.check(study_uid)
            pieces = report_file(report, pdf, study, entries, placed.replaces)
            await self._attachments.store(pieces, f"report of {report.clinic}")
        return report.uid, True

    async def get(self, study_uid: str, uid: str) -> ReportView:
        """One report that was added."""
        for report in await self.of_study(study_uid):
            if report.uid == uid:
                return report
        raise Unavailable("The report is no longer in this archive.")


def following(report: ReportView, earlier: Iterable[ReportView]) -> ReportView:
    """A signed text as the addendum of its study's last final report, or else as the report."""
    final = [other.uid for other in earlier if other.status.is_final and not other.is_withdrawn]
    return replace(report, predecessor=final[-1] if final else "", is_addendum=bool(final))


def reports_in(study: OpenStudy) -> list[ReportView]:
    """A study's reports in this archive, the oldest first. For worker threads."""
    return _reports_among(
        study, [entry for entry in study.entries() if entry.modality in REPORT_MODALITIES]
    )


def _reports_among(study: OpenStudy, entries: Sequence[InstanceEntry]) -> list[ReportView]:
    unmarked = {entry.sop_uid for entry in set(entries) - set(study.program_results(entries))}
    metadata = study.instance_metadata(entries)
    return read_reports((document for _, document in metadata.instances()), unmarked)
