"""Stores the text or PDF of an ORU or MDM message as the report of a study of this clinic.

The message must name the study and its patient. A report is never assigned by the patient alone.
"""

from base64 import b64decode
from collections.abc import Iterable, Iterator
from datetime import datetime

from meshpacs.common import limits
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID
from meshpacs.dataset.person_names import are_same_name, are_similar_names
from meshpacs.features.practice_software.hl7 import fields
from meshpacs.features.practice_software.hl7.codec import (
    Code,
    Message,
    Place,
    Refusal,
    Segment,
    dicom_name,
)
from meshpacs.features.practice_software.hl7.fields import Found, at, first_of, name_in
from meshpacs.features.practice_software.studies import own_studies_with
from meshpacs.features.reports.reports import Reports
from meshpacs.features.reports.views import ReportStatus
from meshpacs.node.patients.person import patient_in, study_uid_of
from meshpacs.node.patients.timeline import has_only_attachments
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.practice_store import OrderNumbers, name_for
from meshpacs.query.merge import Match
from meshpacs.query.order import ACCESSION

ADDENDUM, REPLACEMENT = "T06", "T10"
REVISIONS = "T08", REPLACEMENT
DOCUMENTS = "T02", "T04", ADDENDUM, *REVISIONS
"""The trigger events of MDM that carry a document."""

STATES = {
    **dict.fromkeys(("", "F", "AU", "LA"), ReportStatus.FINAL),
    **dict.fromkeys(("P", "R", "A", "DI", "DO", "IN", "IP", "PA"), ReportStatus.PRELIMINARY),
    "C": ReportStatus.CORRECTED,
}
"""By the status of a result or document (HL7 tables 0123 and 0271)."""

TEXTS, CODES = ("TX", "FT", "ST", ""), ("CE", "CWE", "CNE")

PDF_STARTS = ("JVBERi0", "255044462")
"""`%PDF-` in Base64 and in hexadecimal digits."""

NO_SPACES = str.maketrans("", "", " \t\r\n")


class _Report(Frozen):
    study_uid: str
    contents: list[tuple[Place, str | bytes]]
    status: ReportStatus
    signer: str
    signed_at: datetime | None
    number: str
    parent: str


async def apply_reports(
    node: NodeService, reports: Reports, message: Message, _received_s: float | None
) -> None:
    """Store the reports of a message, after all of them are read. Raises `Refusal`."""
    header, found = message.first("MSH"), []
    event = fields.event_of(message).text
    for group in message.groups("PID") or [message]:
        for part in [group] if header.text(9) == "MDM" else _results(group):
            obr, txa = part.first("OBR"), part.first("TXA")
            state = first_of(at(txa, 17), at(obr, 25), at(part.first("OBX"), 11))
            if (status := STATES.get(state.text)) is None:
                raise fields.unsupported(state, "AU, LA, PA" if txa else "F, C, P")
            if event in REVISIONS and status is ReportStatus.FINAL:
                status = ReportStatus.CORRECTED
            elif event == ADDENDUM and status is ReportStatus.CORRECTED:
                status = ReportStatus.FINAL
            contents = _contents(part)
            signer = dicom_name(obr.text(32, 1, sub)[:64] for sub in range(2, 7))
            others = name_in(txa, 22), name_in(txa, 9), name_in(obr, 32)
            signer = signer or first_of(*others, name_in(part.first("OBX"), 16)).text
            signed = fields.moment_of(first_of(at(txa, 22, 15), at(obr, 22), at(txa, 4)))
            study_uid = await _study_of(node, group.first("PID"), part)
            number = _document_number(header, txa, 12)
            # In the other events, the parent is the report that an addendum adds to.
            parent = _document_number(header, txa, 13) if event == REPLACEMENT else ""
            found.append(_Report(study_uid, contents, status, signer, signed, number, parent))
    stored: set[str] = set()
    for each in found:
        key = name_for(fields.source_of(header), each.signer, each.signed_at)
        for place, content in each.contents:
            with fields.located(place, Code.DATA_TYPE_ERROR):
                report = await reports.receive(
                    each.study_uid, key, content, status=each.status, signer=each.signer,
                    signed_at=each.signed_at, is_addendum=event == ADDENDUM, number=each.number,
                    parent=each.parent, beside=stored,
                )  # fmt: skip
            stored.add(report.uid)


def _document_number(header: Segment, txa: Segment, field: int) -> str:
    """A document's number together with its sender; empty if the field has none."""
    number = first_of(at(txa, field), at(txa, field, 3)).text
    return number and name_for(fields.source_of(header), number)


def _results(patient: Message) -> Iterator[Message]:
    """Each OBR with its observations, and with the ORC before it."""
    if not patient.first("OBR"):
        raise fields.missing(Place("OBR"))
    part: list[Segment] = []
    has_request = False
    for segment in patient.segments:
        if segment.name in ("ORC", "OBR"):
            if has_request:
                yield Message(part)
                part = []
            has_request = segment.name == "OBR"
        part.append(segment)
    yield Message(part)


def _contents(part: Message) -> list[tuple[Place, str | bytes]]:
    """The PDF documents of a report, and its text."""
    lines: list[str] = []
    heading, observed = "", [each for each in part.all("OBX") if _is_content(each)]
    contents: list[tuple[Place, str | bytes]] = [*_pdfs(e for e in observed if e.text(2) == "ED")]
    observed = [each for each in observed if each.text(2) != "ED"]
    has_sections = len({each.text(3, 2) for each in observed}) > 1
    for obx in observed:
        kind = obx.text(2)
        if (has_sections or kind not in TEXTS) and heading != (heading := obx.text(3, 2)):
            lines += ["", heading and f"{heading}:"]
        values = obx.repetitions(5) or [""]
        if kind in CODES:
            values = [obx.text(5, 2, repetition=n) or v for n, v in enumerate(values, 1)]
        elif kind in ("NM", "SN"):
            values = [f"{each.replace('^', '')} {at(obx, 6).text}".strip() for each in values]
        lines += values
    if text := "\n".join(lines).strip():
        after = part.segments[part.segments.index(part.first("OBR") or observed[0]) :]
        notes = (line for nte in Message(after).all("NTE") for line in nte.repetitions(3))
        contents.insert(0, (observed[0].at(5), "\n".join((text, *notes))))
    if not contents:
        raise fields.missing(part.first("OBX").at(5))
    return contents


def _is_content(obx: Segment) -> bool:
    """Whether an observation is part of the report: not a UID or a link, and not withdrawn."""
    is_uid = fields.is_study_uid(obx) or obx.text(3, 2).endswith("Instance UID")
    return not is_uid and obx.text(2) not in ("RP", "HD") and obx.text(11) not in ("D", "W")


def _pdfs(observed: Iterable[Segment]) -> Iterator[tuple[Place, bytes]]:
    """The documents in these OBX segments. One may span several, as OBX-5 is limited to 64 K."""
    documents: list[tuple[Segment, list[str]]] = []
    for obx in observed:
        piece = obx.syntax.unescaped(obx.raw(5, 5) or obx.raw(5, 4) or obx.raw(5))
        piece = piece.translate(NO_SPACES)
        kinds = {(e.text(3), e.text(5, 3)) for e in (obx, documents[-1][0])} if documents else ()
        if len(kinds) != 1 or piece.startswith(PDF_STARTS):
            if len(documents) >= limits.MAX_HL7_GROUPS:
                raise fields.too_many(obx.at(), limits.MAX_HL7_GROUPS)
            documents.append((obx, []))
        documents[-1][1].append(piece)
    return ((obx.at(5), _pdf(obx, pieces)) for obx, pieces in documents)


def _pdf(obx: Segment, pieces: list[str]) -> bytes:
    is_hex = obx.text(5, 4).casefold() == "hex"
    if any(len(each) % 4 for each in pieces):  # otherwise each may have its own padding
        pieces = ["".join(pieces)]
    try:
        data = b"".join(bytes.fromhex(e) if is_hex else b64decode(e, validate=True) for e in pieces)
    except ValueError:
        data = b""
    if b"%PDF-" not in data[:1024] or b"%%EOF" not in data[-2048:]:
        fault = LocalFault("The document is not a complete PDF in Base64.", "Send a PDF or a text.")
        raise Refusal(obx.at(5), Code.DATA_TYPE_ERROR, fault)
    return data


async def _study_of(node: NodeService, pid: Segment, part: Message) -> str:
    own_issuer = node.patients.own_issuer
    sent = fields.patient_of(pid, own_issuer)
    if not sent.number:
        raise fields.missing(pid.at(3 if pid else 0))

    def is_of_patient(study: Match) -> bool:
        known_as = node.decisions.known_as(patient_in(study.record))
        return any(_is_patient(sent, each, own_issuer) for each in known_as)

    keys = await _study_keys(node, part)
    place, fault = (
        keys[0][1].place,
        LocalFault("This clinic has no such study.", "The report waits for its images."),
    )
    for tag, key in keys:
        found = await own_studies_with(node, tag, key.text)
        own = [*filter(is_of_patient, found)]
        uids = {*map(study_uid_of, [m for m in own if not has_only_attachments(m)] or own)}
        if len(uids) > 1:
            place, fault = (
                key.place,
                LocalFault(
                    "Several studies have this accession number.", "Send the Study Instance UID."
                ),
            )
            break
        for uid in uids:  # a study can have images of two patients
            if all(map(is_of_patient, await own_studies_with(node, STUDY_INSTANCE_UID, uid))):
                return uid
        if found:
            place, fault = (
                pid.at(3),
                LocalFault(
                    "The study has another Patient ID, name or birth date.",
                    "If it is the same person, correct the study, and try again.",
                ),
            )
            break
    raise Refusal(place, Code.UNKNOWN_KEY_IDENTIFIER, fault)


async def _study_keys(node: NodeService, part: Message) -> list[tuple[int, Found]]:
    """The values by which the study is sought, the most certain first."""
    obr, txa = part.first("OBR"), part.first("TXA")
    numbers, place = fields.numbers_in(part.first("ORC"), obr), obr.at(2)
    if txa and numbers == OrderNumbers():
        numbers, place = OrderNumbers(at(txa, 14).text, at(txa, 15).text), txa.at(14)
    accession = first_of(at(obr, 18), at(part.first("IPC"), 1))
    keys = [(STUDY_INSTANCE_UID, fields.study_in(part)), (ACCESSION, accession)]
    if not accession.text:
        orders = await node.practice_store.orders_with(numbers)
        if len({each.study_uid for each in orders}) == 1:
            keys.append((STUDY_INSTANCE_UID, Found(orders[0].study_uid, place)))
            keys.append((ACCESSION, Found(orders[0].accession, place)))
        elif not orders:  # many systems use an order number as the accession number
            keys += ((ACCESSION, Found(each, place)) for each in (numbers.filler, numbers.placer))
    if given := [(tag, key) for tag, key in keys if key.text]:
        return given
    raise fields.missing(place if txa else accession.place)


def _is_patient(sent: StudyPatient, stored: StudyPatient, own_issuer: str) -> bool:
    """Whether the Patient IDs are equal, name or birth date agree, and neither contradicts.

    Many modalities drop the sender's issuer, so the study may have this clinic's issuer if both
    name and birth date agree.
    """
    names, days = (sent.patient_name, stored.patient_name), (sent.birth_date, stored.birth_date)
    agree = [are_same_name(*names) or are_similar_names(*names)] if all(names) else []
    agree += [days[0] == days[1]] if all(days) else []
    issuers = {each.issuer or own_issuer for each in (sent, stored)}
    is_certain = len(agree) >= len(issuers) and (len(issuers) == 1 or own_issuer in issuers)
    return sent.number == stored.number and is_certain and all(agree)
