"""The reports that a link or an export includes, which may have only some series of a study."""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Frozen, field
from meshpacs.features.reports.archived import reports_in
from meshpacs.features.reports.views import ReportView
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import text_in
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.query.reported_images import NO_IMAGES, has_lost_images, late_images


class IncludedReports(Frozen, kw_only=True):
    """The reports that a reader gets, and what the reader must know about them."""

    reports: Sequence[ReportView] = ()
    images: Mapping[str, Json] = field(default_factory=dict)
    """The metadata of the key images that the reader gets, by SOP Instance UID."""
    continued: frozenset[str] = frozenset()
    """The UIDs of the reports that are followed by one that the reader does not get."""
    with_lost_images: frozenset[str] = frozenset()
    """The UIDs of the reports that cover images which the study no longer has."""
    has_no_images: bool = False
    has_late_images: bool = False


def included_reports(study: OpenStudy, entries: Sequence[InstanceEntry]) -> IncludedReports:
    """The reports and key images among some instances of a study. For worker threads.

    All of the study's reports are read, as one that is left out may replace an included one.
    """
    every, uids = reports_in(study), {each.sop_uid for each in entries}
    if not (reports := [each for each in every if each.uid in uids]):
        return IncludedReports()
    left_out = [i for i, e in enumerate(every) if e.uid not in uids and not e.is_program_result]
    wanted = key_image_uids(reports)
    metadata = study.instance_metadata([each for each in entries if each.sop_uid in wanted])
    instances = [(each.series_uid, each.modality) for each in study.entries()]
    return IncludedReports(
        reports=reports,
        images=by_uid(document for _, document in metadata.instances()),
        continued=frozenset(each.uid for each in every[: max(left_out, default=0)]),
        with_lost_images=with_lost_images(reports, study.entries()),
        has_no_images=all(modality in NO_IMAGES for _, modality in instances),
        has_late_images=bool(late_images(instances, (each.coverage for each in reports))),
    )


def with_lost_images(
    reports: Iterable[ReportView], entries: Iterable[InstanceEntry]
) -> frozenset[str]:
    """The UIDs of the reports that cover more than a study's `entries`, if any are known."""
    instances = [(each.series_uid, each.modality) for each in entries]
    return frozenset(e.uid for e in reports if instances and has_lost_images(instances, e.coverage))


def key_image_uids(reports: Iterable[ReportView]) -> frozenset[str]:
    """The images that are shown with reports. Those of a program's results are not."""
    return frozenset(
        uid for each in reports if not each.is_program_result for uid, _ in each.key_images
    )


def by_uid(metadata: Iterable[bytes]) -> dict[str, Json]:
    """Decode instances in DICOM JSON, and index them by SOP Instance UID."""
    return {text_in(each, "SOPInstanceUID"): each for each in map(msgspec.json.decode, metadata)}
