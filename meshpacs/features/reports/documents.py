"""Writes a report as a Basic Text SR (PS3.3 A.35.1) or Encapsulated PDF, and reads reports."""

import re
import unicodedata
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from itertools import zip_longest
from typing import Any

import msgspec

from meshpacs.archive.index.program_results import EDITOR_MODEL, INTERFACE_MODEL, is_flagged
from meshpacs.archive.index.reported_or_unread import REPORT_TITLES
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Digest, Micros, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_KEY_IMAGES, MAX_REPORT_CHARACTERS
from meshpacs.common.structs import replace
from meshpacs.dataset.dates import DAY_US, parse_dt
from meshpacs.dataset.person_names import person_name
from meshpacs.dataset.uids import ENCAPSULATED_PDF, uid_from
from meshpacs.features.attachments import instances
from meshpacs.features.reports.marks import KeyView, KeyViews
from meshpacs.features.reports.views import (
    KeyImages,
    KeyVersion,
    ReportSource,
    ReportStatus,
    ReportView,
)
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import attributes, items_in, text_in
from meshpacs.query.reported_images import is_coverage

BASIC_TEXT_SR = "1.2.840.10008.5.1.4.1.1.88.11"

TITLE = REPORT_TITLES[0], "LN", "Diagnostic Imaging Report"
FINDINGS = "121070", "DCM", "Findings"
ADDENDUM = "121078", "DCM", "Addendum"
ADDENDED = "121361", "DCM", "Addended report"
FINDING = "121071", "DCM", "Finding"
KEY_IMAGES = "121180", "DCM", "Key Images"
ILLUSTRATION = "121080", "DCM", "Best illustration of finding"
OBSERVER = "121008", "DCM", "Person Observer Name"

MODELS = {ReportSource.SIGNED: EDITOR_MODEL, ReportSource.RECEIVED: INTERFACE_MODEL}
"""Manufacturer's Model Name, by which a report's source is known."""

DESCRIPTIONS = {
    ReportStatus.PRELIMINARY: "Preliminary report",
    ReportStatus.FINAL: "Report",
    ReportStatus.CORRECTED: "Corrected report",
    ReportStatus.OUTDATED: "Outdated report",
    ReportStatus.WITHDRAWN: "Withdrawal of a report",
}
WITHDRAWN_ADDENDUM = "Withdrawal of an addendum"

CREATOR_TAG = "00290010"
CREATOR = "meshpacs"
VIEW_TAG = "00291001"
"""The private attribute in a key image's content item that has its `KeyView` as JSON."""

VERSION_TAG = "00291002"
"""The private attribute in that item with the origin and root of its `KeyVersion`."""

_VERSION = re.compile(r"((?:[0-9a-f]{2})+) ((?:[0-9a-f]{2})+)")

MAX_VIEW_BYTES = 256 * 1024
"""The size of all views of a report's key images."""

_NO_TEXT = re.compile("[\0-\x09\x0b-\x1f\x7f-\x9f\ud800-\udfff]")


def check_size(text: str, key_images: KeyImages, views: KeyViews = ()) -> None:
    """Raise `LocalFault` if a report or draft is beyond the limits."""
    if len(text) > MAX_REPORT_CHARACTERS or len(key_images) > MAX_KEY_IMAGES:
        raise LocalFault(
            "A report can have {characters} characters and {n} key images.",
            "Shorten it, and put the rest in an addendum.",
        ).format(characters=MAX_REPORT_CHARACTERS, n=MAX_KEY_IMAGES)
    if len(msgspec.json.encode(views)) > MAX_VIEW_BYTES:
        raise LocalFault("The key images have too many annotations.", "Remove some key images.")
    if len(views) > len(key_images) or not all(
        len(uid) <= 64 and 0 <= frame < 2**31 for uid, frame in key_images
    ):
        raise unknown_key_image()


def unknown_key_image() -> LocalFault:
    return LocalFault("A key image does not belong to this study.", "Remove it from the report.")


def report_text(typed: str) -> str:
    """A text with line feeds as its only control characters. Raises `LocalFault` if it is empty."""
    lines = unicodedata.normalize("NFC", typed).splitlines()
    if not (text := _NO_TEXT.sub(" ", "\n".join(lines)).strip()):
        raise LocalFault("The report has no text.")
    return text


# ---------------------------------------------------------------- writing


def report_file(
    report: ReportView,
    pdf: bytes,
    study: Json,
    entries: Mapping[str, InstanceEntry],
    replaces: Collection[str] = (),
) -> list[bytes]:
    """The pieces of the file of a study's report.

    `study` has the attributes of patient and study, and `entries` its instances. References to
    others are left out: they were erased after the report was signed. `replaces` are the UIDs of
    the report's earlier versions. Without any, it adds to its predecessor.
    """
    at = datetime.fromtimestamp(report.signed_us / SECOND, UTC).astimezone()
    moment = f"{at:%Y%m%d%H%M%S.%f%z}"
    is_final = report.status.is_final
    name = _person(report.signer)
    content = []
    if name:
        content.append(_item("PNAME", OBSERVER, "HAS OBS CONTEXT", PersonName=name))
    own = attributes(
        SOPInstanceUID=report.uid,
        SeriesInstanceUID=uid_from(report.uid),
        InstanceNumber=report.number,
        ManufacturerModelName=MODELS[report.source],
        InstitutionName=instances.plain(report.clinic),
        ConceptNameCodeSequence=_code(TITLE),
        VerificationFlag="VERIFIED" if is_final and (name or pdf) else "UNVERIFIED",
    )
    if report.document_uid:
        own |= attributes(ObservationUID=report.document_uid)
    if report.coverage:
        own |= attributes(ImageComments=report.coverage)
    if report.sent_us:
        sent = datetime.fromtimestamp(report.sent_us / SECOND, UTC).astimezone()
        own |= attributes(
            InstanceCreationDate=f"{sent:%Y%m%d}", InstanceCreationTime=f"{sent:%H%M%S.%f}"
        )
    before = [entries[uid] for uid in replaces or [report.predecessor] if uid in entries]
    if before:
        # Only this purpose tells an addition from a replacement: see `_earlier_versions`.
        purpose = {} if replaces else attributes(PurposeOfReferenceCodeSequence=_code(ADDENDED))
        earlier = _references(report.study_uid, before, purpose)
        own |= attributes(PredecessorDocumentsSequence=earlier)
    if pdf:
        own |= attributes(AcquisitionDateTime=moment)
    else:
        text = _item("TEXT", FINDING, TextValue=report.text.replace("\n", "\r\n"))
        content.append(_section(ADDENDUM if report.is_addendum else FINDINGS, [text]))
        own |= _document_state(report, moment, is_final=is_final)
    key_images = zip_longest(report.key_images, report.key_views)
    images = [(entries[uid], frame, view) for (uid, frame), view in key_images if uid in entries]
    if images:
        versions = {version.sop_uid: version for version in report.key_versions}
        items = [_key_image(*image, versions.get(image[0].sop_uid)) for image in images]
        content.append(_section(KEY_IMAGES, items))
        evidence = _references(report.study_uid, {entry for entry, *_ in images}, {})
        own |= attributes(CurrentRequestedProcedureEvidenceSequence=evidence)
    if content:
        own |= attributes(
            ValueType="CONTAINER", ContinuityOfContent="SEPARATE", ContentSequence=content
        )
    title = ADDENDUM[2] if report.is_addendum else DESCRIPTIONS[report.status]
    if report.is_addendum and report.status is ReportStatus.WITHDRAWN:
        title = WITHDRAWN_ADDENDUM
    attachment = instances.Attachment(title, study, at, own)
    if pdf:
        head, tail = instances.around_pdf(attachment, len(pdf))
        return [head, pdf, tail]
    return instances.structured_file(attachment, BASIC_TEXT_SR)


def _document_state(report: ReportView, moment: str, *, is_final: bool) -> dict[str, Any]:
    state = attributes(
        ObservationDateTime=moment,
        CompletionFlag="COMPLETE" if is_final else "PARTIAL",
        ReferencedPerformedProcedureStepSequence=[],
        PerformedProcedureCodeSequence=[],
    )
    if is_final or report.status is ReportStatus.PRELIMINARY:
        state |= attributes(PreliminaryFlag="FINAL" if is_final else "PRELIMINARY")
    if not (is_final and (name := _person(report.signer))):
        return state
    observer = attributes(
        VerifyingObserverName=name,
        VerifyingOrganization=instances.plain(report.clinic),
        VerificationDateTime=moment,
        VerifyingObserverIdentificationCodeSequence=[],
    )
    return state | attributes(VerifyingObserverSequence=observer)


def _person(name: str) -> dict[str, str]:
    """A PN value. A typed name stays one component, as its parts cannot be told apart."""
    parts = instances.plain(name.replace("=", " ")).split("^")[:5]
    return {"Alphabetic": "^".join(parts)} if any(parts) else {}


def _code(code: tuple[str, str, str]) -> Json:
    return attributes(CodeValue=code[0], CodingSchemeDesignator=code[1], CodeMeaning=code[2])


def _item(kind: str, name: tuple[str, str, str], to: str = "CONTAINS", **values: object) -> Json:
    return attributes(
        RelationshipType=to, ValueType=kind, ConceptNameCodeSequence=_code(name), **values
    )


def _section(name: tuple[str, str, str], items: list[Json]) -> Json:
    return _item("CONTAINER", name, ContinuityOfContent="SEPARATE", ContentSequence=items)


def _key_image(
    entry: InstanceEntry, frame: int, view: KeyView | None, version: KeyVersion | None
) -> Json:
    item = _item("IMAGE", ILLUSTRATION, ReferencedSOPSequence=_sop(entry, frame))
    texts = {
        VIEW_TAG: view and msgspec.json.encode(view).decode(),
        VERSION_TAG: version and f"{version.origin.hex()} {version.root.hex()}",
    }
    private = {tag: {"vr": "UT", "Value": [text]} for tag, text in texts.items() if text}
    return {CREATOR_TAG: {"vr": "LO", "Value": [CREATOR]}, **private, **item} if private else item


def _sop(entry: InstanceEntry, frame: int = 0) -> Json:
    sop = attributes(ReferencedSOPClassUID=entry.sop_class, ReferencedSOPInstanceUID=entry.sop_uid)
    return sop | attributes(ReferencedFrameNumber=frame) if frame else sop


def _references(study_uid: str, entries: Iterable[InstanceEntry], more: Json) -> Json:
    """A Hierarchical SOP Instance Reference (PS3.3 table C.17-3), with `more` in each item."""
    sops: dict[str, list[Json]] = {}
    for entry in sorted(entries):
        sops.setdefault(entry.series_uid, []).append({**_sop(entry), **more})
    series = [attributes(SeriesInstanceUID=uid, ReferencedSOPSequence=sops[uid]) for uid in sops]
    return attributes(StudyInstanceUID=study_uid, ReferencedSeriesSequence=series)


# ---------------------------------------------------------------- reading


def read_reports(metadata: Iterable[bytes], unmarked: Container[str] = ()) -> list[ReportView]:
    """The reports among instances in DICOM JSON, in the order in which they were stored.

    Reports made by other programs come first, sorted by their time. `unmarked` are the UIDs of the
    instances that are known not to be marked as a program's results; see `program_results.py`.
    """
    found = []
    successors: dict[str, list[ReportView]] = {}
    for document in map(msgspec.json.decode, metadata):
        if _name(document) in REPORT_TITLES:
            report = _read(document, unmarked)
            found.append(report)
            for uid in _earlier_versions(document, report.source):
                successors.setdefault(uid, []).append(report)

    def with_successors(report: ReportView) -> ReportView:
        later = successors.get(report.uid, ())
        is_replaced = report.status is ReportStatus.OUTDATED or any(
            _replaces(other, report) for other in later
        )
        is_withdrawn = any(other.status is ReportStatus.WITHDRAWN for other in later)
        return replace(report, is_replaced=is_replaced, is_withdrawn=is_withdrawn)

    return list(
        map(
            with_successors,
            sorted(found, key=lambda report: (report.number, report.signed_us, report.uid)),
        )
    )


def _predecessors(document: Json) -> list[Json]:
    return items_in(
        document,
        "PredecessorDocumentsSequence",
        "ReferencedSeriesSequence",
        "ReferencedSOPSequence",
    )


def _is_addended(reference: Json) -> bool:
    purposes = items_in(reference, "PurposeOfReferenceCodeSequence")
    return any(text_in(purpose, "CodeValue") == ADDENDED[0] for purpose in purposes)


def _earlier_versions(document: Json, source: ReportSource) -> list[str]:
    """The UIDs of the predecessors that a report does not add to. `report_state.js` must agree.

    A report that was signed here only ever adds, although those of 0.4.0 do not say so.
    """
    before = () if source is ReportSource.SIGNED else _predecessors(document)
    return [text_in(item, "ReferencedSOPInstanceUID") for item in before if not _is_addended(item)]


def _replaces(new: ReportView, before: ReportView) -> bool:
    """Whether a new version replaces its predecessor.

    A preliminary report never replaces a final one, although 0.4.0 has stored it as its successor.
    """
    if new.is_program_result and not before.is_program_result:
        return False
    preliminary = ReportStatus.PRELIMINARY
    is_late = new.status is preliminary and before.status is not preliminary
    return not is_late and not _is_enclosure(new, before)


def _is_enclosure(new: ReportView, before: ReportView) -> bool:
    """Whether a PDF document may have come together with its predecessor, which then stays valid.

    0.4.0 has stored each document of a message as the successor of the one before it.
    """
    return (
        new.is_pdf
        and not new.document_uid
        and new.status is before.status
        and new.status is not ReportStatus.CORRECTED
    )


def _read(document: Json, unmarked: Container[str]) -> ReportView:
    """The view of a report's document, field by field. Other programs may have written it."""
    content = list(_content(document))
    names = [
        text_in(observer, "VerifyingObserverName")
        for observer in items_in(document, "VerifyingObserverSequence")
    ] + [text_in(item, "PersonName") for item in content if _name(item) == OBSERVER[0]]
    before = _predecessors(document)
    model = text_in(document, "ManufacturerModelName")
    source = next((source for source in MODELS if MODELS[source] == model), ReportSource.OTHER)
    if source is ReportSource.OTHER:
        is_addendum = any(map(_is_addended, before[-1:]))
    else:  # it may lack a predecessor, and those of 0.4.0 lack the purpose
        is_addendum = text_in(document, "SeriesDescription") in (ADDENDUM[2], WITHDRAWN_ADDENDUM)
    created = text_in(document, "InstanceCreationDate") + text_in(document, "InstanceCreationTime")
    images = [
        (item, sop)
        for item in content
        if text_in(item, "ValueType") == "IMAGE"
        for sop in items_in(item, "ReferencedSOPSequence")
    ]
    views = tuple(_view_in(item) for item, _ in images)
    comments = text_in(document, "ImageComments")
    uid = text_in(document, "SOPInstanceUID")
    status = _status(document)
    if uid not in unmarked and is_flagged(lambda keyword: text_in(document, keyword)):
        status = ReportStatus.PRELIMINARY
    program = f"{text_in(document, 'Manufacturer')} {model}".strip()
    return ReportView(
        uid=uid,
        study_uid=text_in(document, "StudyInstanceUID"),
        text="\n".join(
            line for item in content for line in text_in(item, "TextValue").splitlines()
        ),
        signer=person_name(next(filter(None, names), "")),
        clinic=text_in(document, "InstitutionName"),
        signed_us=_time_us(
            text_in(document, "ObservationDateTime")
            or text_in(document, "AcquisitionDateTime")
            or text_in(document, "ContentDate") + text_in(document, "ContentTime")
        ),
        key_images=tuple(
            (text_in(sop, "ReferencedSOPInstanceUID"), _number(sop, "ReferencedFrameNumber"))
            for _, sop in images
        ),
        key_views=views if any(views) else (),
        key_versions=tuple(filter(None, (_version_in(*image) for image in images))),
        coverage=comments if is_coverage(comments) else "",
        predecessor=text_in(before[-1], "ReferencedSOPInstanceUID") if before else "",
        status=status,
        is_program_result=source is ReportSource.OTHER and status is ReportStatus.PRELIMINARY,
        program=program if source is ReportSource.OTHER else "",
        source=source,
        is_pdf=text_in(document, "SOPClassUID") == ENCAPSULATED_PDF,
        series_uid=text_in(document, "SeriesInstanceUID"),
        is_addendum=is_addendum,
        document_uid=text_in(document, "ObservationUID"),
        sent_us=_time_us(created) if source is ReportSource.RECEIVED else 0,
        number=0 if source is ReportSource.OTHER else _number(document, "InstanceNumber"),
    )


def _view_in(item: Json) -> KeyView | None:
    with suppress(LookupError, TypeError, msgspec.DecodeError):
        if item[CREATOR_TAG]["Value"] == [CREATOR]:
            return msgspec.json.decode(item[VIEW_TAG]["Value"][0], type=KeyView)
    return None


def _version_in(item: Json, sop: Json) -> KeyVersion | None:
    with suppress(LookupError, TypeError):
        found = _VERSION.fullmatch(item[VERSION_TAG]["Value"][0])
        if found and item[CREATOR_TAG]["Value"] == [CREATOR]:
            origin, root = map(bytes.fromhex, found.groups())
            uid = text_in(sop, "ReferencedSOPInstanceUID")
            return KeyVersion(uid, NodeId(origin), Digest(root))
    return None


def _status(document: Json) -> ReportStatus:
    if text_in(document, "Modality") == "SR":
        is_final = text_in(document, "CompletionFlag") == "COMPLETE"
    else:
        is_final = text_in(document, "VerificationFlag") != "UNVERIFIED"
    if text_in(document, "SeriesDescription") == WITHDRAWN_ADDENDUM:
        return ReportStatus.WITHDRAWN
    for status in (ReportStatus.CORRECTED, ReportStatus.OUTDATED, ReportStatus.WITHDRAWN):
        if text_in(document, "SeriesDescription") == DESCRIPTIONS[status]:
            return status
    return ReportStatus.FINAL if is_final else ReportStatus.PRELIMINARY


def _time_us(written: str) -> Micros:
    """The time in a DT value; 0 if it has none. One without an offset is local time."""
    if (period := parse_dt(written)) is not None:
        offset = period.offset_us
        zone = None if offset is None else timezone(timedelta(microseconds=offset))
        with suppress(ValueError, OverflowError, OSError):
            at = datetime(1, 1, 1, tzinfo=zone) + timedelta(microseconds=period.first_us - DAY_US)
            return max(0, round(at.timestamp() * SECOND))
    return 0


def _content(item: Json) -> Iterator[Json]:
    for child in items_in(item, "ContentSequence"):
        yield child
        yield from _content(child)


def _name(item: Json) -> str:
    return "".join(text_in(code, "CodeValue") for code in items_in(item, "ConceptNameCodeSequence"))


def _number(item: Json, keyword: str) -> int:
    text = text_in(item, keyword)[:12]
    return int(text) if text.isdecimal() else 0
