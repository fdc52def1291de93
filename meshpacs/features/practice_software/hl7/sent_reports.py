"""`SentReport`: one report of an ORU or MDM message, with all that identifies it."""

from collections.abc import Iterator, Sequence

from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.uids import uid_from
from meshpacs.features.practice_software.hl7 import fields
from meshpacs.features.practice_software.hl7.codec import (
    Message,
    Place,
    Refusal,
    Segment,
    dicom_name,
)
from meshpacs.features.practice_software.hl7.fields import at, first_of, name_in
from meshpacs.features.practice_software.hl7.report_contents import (
    EDITS,
    OBSOLETE,
    REPLACEMENTS,
    contents_of,
    parts_of,
    quoted_in,
    status_of,
)
from meshpacs.features.practice_software.hl7.services import Triage
from meshpacs.features.reports.versions import examination_uid, precedes
from meshpacs.features.reports.views import ReportStatus, ReportView
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.placed_orders import OrderNumbers
from meshpacs.node.worklist.practice_file import name_for
from meshpacs.node.worklist.repeated_messages import EndedReport

SUMMARY_CHARACTERS = 240


class SentReport(Frozen):
    patients: Sequence[StudyPatient]
    """Its patient, with each ID that the node may have."""
    of_patient: Place
    numbers: OrderNumbers
    place: Place
    """The field that names its study."""
    version: ReportView
    """Its status, signer and times."""
    key: str
    """The same for each repetition of this version."""
    contents: list[tuple[Place, str | bytes]]
    document: str
    """The digest of TXA-12 and its sender; empty if there is none."""
    parent: str
    """Likewise for the document that it replaces."""
    added_to: str
    """Likewise for the document that it is an addendum to."""
    quoted: str
    """The text that a withdrawal repeats."""
    is_obsolete: bool
    is_edit: bool
    confirms: bool
    """Whether it only changes the status of a text that was sent before."""
    is_other: bool
    """Whether it is only counted, unless it names an order or study."""

    @property
    def withdraws(self) -> bool:
        return self.version.status is ReportStatus.WITHDRAWN

    @property
    def ended_document(self) -> str:
        """The digest of the numbered document that it replaces or withdraws; empty if none."""
        return self.parent or (self.document if self.withdraws or self.is_edit else "")

    @property
    def summary(self) -> str:
        """Its numbers and service, and the beginning of its text."""
        sent = self.numbers
        texts = (content for _, content in self.contents if isinstance(content, str))
        parts = sent.placer, sent.filler, sent.accession, sent.service, sent.side
        text = " · ".join(filter(None, (*dict.fromkeys(parts), self.quoted or next(texts, ""))))
        return " ".join(text[: 2 * SUMMARY_CHARACTERS].split())[:SUMMARY_CHARACTERS]

    def document_uid(self, study_uid: str, *, of_parent: bool = False) -> str:
        """Identifies the document in all its versions. Without a number, its examination does."""
        sent = self.numbers
        if of_parent or self.document:
            name = self.parent if of_parent else self.document
            return name and uid_from(ascii((study_uid, name)))
        name = name_for(sent.placer, sent.filler, sent.step, sent.service, sent.side)
        return examination_uid(ascii((study_uid, name)), sent.placer, sent.service)

    def ending(self, document: str) -> EndedReport:
        """The record that this message ends a numbered document, or its examination's report."""
        sent = OrderNumbers() if document else self.numbers
        names = document, sent.placer, sent.filler, sent.accession, sent.study_uid
        # The withdrawal of a report covers its addenda, but not the other way round.
        kind = (
            "addendum"
            if self.version.is_addendum
            else ""
            if self.withdraws or document
            else "report"
        )
        details = sent.step, sent.service, sent.side, kind
        digests = ([name and name_for(name) for name in some] for some in (names, details))
        times = self.version.signed_us, self.version.sent_us
        return EndedReport(next(digests), next(digests), *times, self.withdraws)

    def is_ended_by(self, ended: EndedReport, *, has_waited: bool) -> bool:
        """Whether a message has withdrawn or replaced it. At equal times, their arrival decides."""
        own = self.ending(self.document if ended.names[0] else "")
        names = [(a, b) for a, b in zip(own.names, ended.names, strict=True) if a and b]
        details = [(a, b) for a, b in zip(own.details, ended.details, strict=True) if a and b]
        is_meant = bool(names) and all(a == b for a, b in names + details)
        until_us = ended.sent_us + 1 if has_waited else ended.sent_us
        return is_meant and precedes(self.version, ended.signed_us, until_us)


def read_reports(
    message: Message, own_issuer: str, triage: Triage, received_s: float
) -> Iterator[SentReport]:
    """The reports of a message. Raises `Refusal`."""
    header = message.first("MSH")
    event = fields.event_of(message).text
    source = fields.source_of(header)
    sent_us = round(fields.sent_s(header, received_s) * SECOND)
    for group in message.groups("PID") or [message]:
        pid = group.first("PID")
        for part, observed in [(group, group)] if header.text(9) == "MDM" else parts_of(group):
            txa = part.first("TXA")
            is_other = triage.is_other_result(observed)
            try:
                version, is_dated = _version(observed, header, event, sent_us)
                contents = contents_of(observed)
            except Refusal:
                if is_other:
                    continue
                raise
            own, parent = (first_of(at(txa, n), at(txa, n, 3)).text for n in (12, 13))
            numbers, place = _numbers(part, triage.accession_field)
            # A withdrawal may follow each of several versions that have one time.
            times = (
                version.signed_us if is_dated else 0,
                sent_us if version.status is ReportStatus.WITHDRAWN else 0,
            )
            # In the other events, the parent is the report that an addendum adds to.
            replaces = parent not in ("", own) and event in REPLACEMENTS
            yield SentReport(
                patients=fields.patients_of(pid, own_issuer),
                of_patient=pid.at(3 if pid else 0),
                numbers=numbers,
                place=place,
                version=version,
                key=name_for(source, version.signer, own, numbers.placer, numbers.filler, *times),
                contents=contents,
                document=own and name_for(source, own),
                parent=name_for(source, parent) if replaces else "",
                added_to=name_for(source, parent) if parent and version.is_addendum else "",
                quoted=quoted_in(observed) if version.status is ReportStatus.WITHDRAWN else "",
                is_obsolete=txa.text(19).upper() == OBSOLETE,
                is_edit=event in (*EDITS, *REPLACEMENTS),
                confirms=event == "T03" or any(obx.text(11) == "U" for obx in observed.all("OBX")),
                is_other=is_other,
            )


def _version(
    part: Message, header: Segment, event: str, sent_us: Micros
) -> tuple[ReportView, bool]:
    """A report's status, signer and times, and whether it has a time besides its message's."""
    obr = part.first("OBR")
    txa = part.first("TXA")
    status, is_addendum = status_of(part, event)
    signed = fields.moment_of(
        first_of(at(txa, 22, 15), at(obr, 22), at(txa, 8), at(txa, 4)), header
    )
    others = name_in(txa, 22), name_in(txa, 9), name_in(obr, 32), name_in(part.first("OBX"), 16)
    signer = dicom_name(obr.text(32, 1, sub)[:64] for sub in range(2, 7)) or first_of(*others).text
    signed_us = round(signed.timestamp() * SECOND) if signed else sent_us
    version = ReportView(
        uid="", study_uid="", text="", signer=signer, clinic="", signed_us=signed_us, status=status
    )
    return replace(version, is_addendum=is_addendum, sent_us=sent_us), signed is not None


def _numbers(part: Message, accession_field: str) -> tuple[OrderNumbers, Place]:
    """The values by which a report names its examination, and the place of the most certain."""
    obr = part.first("OBR")
    txa = part.first("TXA")
    study = fields.study_in(part)
    numbers, place = fields.numbers_in(part.first("ORC"), obr, part.first("IPC"), accession_field)
    if txa and not (numbers.placer or numbers.filler):
        numbers = replace(numbers, placer=at(txa, 14).text, filler=at(txa, 15).text)
    if not numbers.accession and (txa or numbers.placer or numbers.filler):
        place = txa.at(14) if txa else obr.at(2)
    return replace(numbers, study_uid=study.text), study.place if study.text else place
