"""The reports that a reader gets, with the warnings that belong to each.

Whatever shows a report gets it from `Reports.whole`, and shows it with its `warnings`. A link or an
export instead describes the files that it includes, which may be only some series of a study. It
uses `included_reports`, and its warnings say if a later report is left out.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from meshpacs.common.instances import InstanceEntry
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, field
from meshpacs.features.reports.archived import reports_in
from meshpacs.features.reports.views import ReportStatus, ReportView
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import text_in
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.query.reported_images import NO_IMAGES, has_lost_images, late_images

_LOST_IMAGES = phrase(
    "Some images that this text covers were moved or erased since, or are not available. "
    "Check whether it still applies."
)
_REPLACED_IMAGES = phrase(
    "Some key images were replaced after this text was signed. Check whether it still applies."
)
_NO_IMAGES = phrase(
    "No images of this study are available. "
    "If they were removed as another patient's, this report is not valid."
)
_LATE = phrase("Further or replaced images have arrived since. This report does not cover them.")
_WITHOUT_REPORT = phrase("The text to which this addendum refers is not included here.")
_CONTINUED = phrase(
    "The study has a later report or addendum that is not included here. Ask the clinic for it."
)
_LOST = phrase("A file of this study is damaged or missing. It may be a later report or addendum.")


class IncludedReports(Frozen, kw_only=True):
    """The reports that a reader gets, and what the reader must know about them."""

    reports: Sequence[ReportView] = ()
    images: Mapping[str, Json] = field(default_factory=dict)
    """The metadata of the key images that the reader gets, by SOP Instance UID."""
    continued: frozenset[str] = frozenset()
    """The UIDs of the reports that are followed by one that the reader does not get."""
    with_lost_images: frozenset[str] = frozenset()
    """The UIDs of the reports that cover images which the study no longer has."""
    unheard: tuple[str, ...] = ()
    """Names of the clinics that have not answered, and may have later reports."""
    lost: frozenset[str] = frozenset()
    """`Reports.lost`. One that another clinic has supplied is also among `reports`."""
    with_replaced_images: frozenset[str] = frozenset()
    """The UIDs of the reports with a key image of which another version has become active."""
    has_no_images: bool = False
    has_late_images: bool = False

    def warnings(self, report: ReportView) -> list[str]:
        """The sentences that say what has happened, or may have, since a report was written."""
        known = {"", *(other.uid for other in self.reports)}
        last = [other for other in self.reports if not other.is_program_result][-1:]
        unheard = phrase(
            "No answer from {clinics}. A later report or addendum may exist there.",
            clinics=", ".join(self.unheard),
        )
        applies = {
            phrase("Withdrawn by its sender."): report.is_replaced and report.is_withdrawn,
            phrase("Replaced by a later report."): report.is_replaced and not report.is_withdrawn,
            _LOST_IMAGES: report.uid in self.with_lost_images and not self.has_no_images,
            _REPLACED_IMAGES: report.uid in self.with_replaced_images,
            _WITHOUT_REPORT: report.is_addendum and report.predecessor not in known,
            _CONTINUED: report.uid in self.continued,
            unheard: self.unheard and not report.is_program_result,
            _LOST: self.lost - known and not report.is_program_result,
            _NO_IMAGES: self.has_no_images and report.status is not ReportStatus.WITHDRAWN,
            _LATE: self.has_late_images and report in last,
        }
        return [warning for warning in applies if applies[warning]]

    def sequels(self, report: ReportView) -> list[ReportView]:
        """The later addenda of one of the reports, and the versions that replace it."""
        found = [report]
        for later in self.reports[self.reports.index(report) + 1 :]:
            follows = later.is_addendum or any(later.predecessor == one.uid for one in found)
            if follows and not later.is_program_result:
                found.append(later)
        return found[1:]


def included_reports(study: OpenStudy, entries: Sequence[InstanceEntry]) -> IncludedReports:
    """The reports and key images among some instances of a study. For worker threads.

    All of the study's reports are read, as one that is left out may replace an included one.
    """
    every = reports_in(study)
    uids = {entry.sop_uid for entry in entries}
    if not (reports := [report for report in every if report.uid in uids]):
        return IncludedReports()
    left_out = [
        i
        for i, report in enumerate(every)
        if report.uid not in uids and not report.is_program_result
    ]
    wanted = key_image_uids(reports)
    metadata = study.instance_metadata([entry for entry in entries if entry.sop_uid in wanted])
    instances = [(entry.series_uid, entry.modality) for entry in study.images_to_read()]
    late = late_images(instances, (report.coverage for report in reports))
    return IncludedReports(
        reports=reports,
        images=by_uid(document for _, document in metadata.instances()),
        continued=frozenset(report.uid for report in every[: max(left_out, default=0)]),
        with_lost_images=with_lost_images(reports, study.entries()),
        has_no_images=all(entry.modality in NO_IMAGES for entry in study.entries()),
        has_late_images=bool(late) or study.has_reopening_images(),
        with_replaced_images=frozenset(
            report.uid
            for report in reports
            for key in report.key_versions
            if study.is_replaced((key.sop_uid, key.root), origin=key.origin, since=report.uid)
        ),
    )


def with_lost_images(
    reports: Iterable[ReportView], entries: Iterable[InstanceEntry]
) -> frozenset[str]:
    """The UIDs of the reports that cover more than a study's `entries`, if any are known."""
    instances = [(entry.series_uid, entry.modality) for entry in entries]
    return frozenset(
        report.uid
        for report in reports
        if instances and has_lost_images(instances, report.coverage)
    )


def key_image_uids(reports: Iterable[ReportView]) -> frozenset[str]:
    """The images that are shown with reports. Those of a program's results are not."""
    return frozenset(
        uid for report in reports if not report.is_program_result for uid, _ in report.key_images
    )


def by_uid(metadata: Iterable[bytes]) -> dict[str, Json]:
    """Decode instances in DICOM JSON, and index them by SOP Instance UID."""
    return {
        text_in(document, "SOPInstanceUID"): document
        for document in map(msgspec.json.decode, metadata)
    }
