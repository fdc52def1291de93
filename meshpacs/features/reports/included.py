"""The reports that a link or an export includes, which may have only some series of a study."""

from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Frozen, field
from meshpacs.features.reports.archived import reports_in
from meshpacs.features.reports.views import ReportView
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import text_in
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.query.reported_images import NO_IMAGES, has_lost_images, late_images, without_captures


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
    with_replaced_images: frozenset[str] = frozenset()
    """The UIDs of the reports with a key image of which another version has become active."""
    has_no_images: bool = False
    has_late_images: bool = False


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
    instances = without_captures(
        (entry.series_uid, entry.modality, entry.sop_class) for entry in study.entries()
    )
    late = late_images(instances, (report.coverage for report in reports))
    return IncludedReports(
        reports=reports,
        images=by_uid(document for _, document in metadata.instances()),
        continued=frozenset(report.uid for report in every[: max(left_out, default=0)]),
        with_lost_images=with_lost_images(reports, study.entries()),
        has_no_images=all(modality in NO_IMAGES for _, modality in instances),
        has_late_images=bool(late) or study.has_reopening_images(),
        with_replaced_images=with_replaced_images(reports, study.is_replaced),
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


def with_replaced_images(
    reports: Iterable[ReportView], is_replaced: Callable[..., bool]
) -> frozenset[str]:
    """The UIDs of the reports with replaced key images. For worker threads.

    `is_replaced` is `InstanceVersions.is_replaced` for their study.
    """
    return frozenset(
        report.uid
        for report in reports
        for version in report.key_versions
        if is_replaced((version.sop_uid, version.root), origin=version.origin, since=report.uid)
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
