"""`Receiver`: applies each HL7 message once, and makes its acknowledgement.

The message's effect is made durable first, then its digest, and only then is it acknowledged. After
a crash in between the sender repeats the message, and every effect is idempotent. The digest stops
a repetition that comes after later messages, such as an order after its cancellation.
"""

import re
import secrets
import textwrap
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

import trio

from meshpacs.common import limits
from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.errors import LocalFault
from meshpacs.common.logger import log
from meshpacs.common.structs import replace
from meshpacs.common.workers import fault_of, log_fault, logged
from meshpacs.features.practice_software.hl7 import codec, fields
from meshpacs.features.practice_software.hl7.codec import Code, Message, Place, Refusal, Segment
from meshpacs.features.practice_software.hl7.fields import Arrival, at
from meshpacs.features.practice_software.hl7.former_ids import join_former_ids
from meshpacs.features.practice_software.hl7.mllp import END, Frame
from meshpacs.features.practice_software.hl7.order_messages import BOOKING, UNBOOKING, apply_orders
from meshpacs.features.practice_software.hl7.patient_messages import EVENTS, apply_patients
from meshpacs.features.practice_software.hl7.report_contents import DOCUMENTS
from meshpacs.features.practice_software.hl7.report_messages import apply_reports
from meshpacs.features.practice_software.hl7.report_studies import NoStudy
from meshpacs.features.practice_software.hl7.sent_reports import read_reports
from meshpacs.features.practice_software.hl7.triage import triage_for
from meshpacs.features.practice_software.orders import NO_SUCH_ORDER
from meshpacs.features.practice_software.studies import messages_about
from meshpacs.features.reports.reports import Reports
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.practice_file import name_for
from meshpacs.node.worklist.refused_messages import RefusedMessage
from meshpacs.typed.hl7_charsets import UTF_8, codec_of

TYPES = {
    "ORM": ("orders", ("O01",)),
    "OMG": ("orders", ("O19",)),
    "OMI": ("orders", ("O23",)),
    "SIU": ("orders", (*BOOKING, *UNBOOKING)),
    "ADT": ("patients", EVENTS),
    "ORU": ("reports", ("R01",)),
    "MDM": ("reports", DOCUMENTS),
}
"""The subject and the trigger events of each message type."""

OTHER_TYPES = frozenset({
    "BAR", "DFT", "MFN", "OMB", "OMD", "OML", "OMN", "OMP", "OMS", "ORL", "ORR", "OUL", "PPR",
    "RAS", "RDE", "RDS", "RGV", "VXU", "SIU^S23", "SIU^S24", "ORU^R30", "ORU^R31", "ORU^R32",
})  # fmt: skip
"""Messages about bills, master files, laboratories, drugs and the like. They need no action."""

VERSIONS = re.compile(r"2\.[3-9](\.\d)?")
"""Versions after 2.5.1 only add to the fields that are read."""

REJECTED = (
    Code.UNSUPPORTED_MESSAGE_TYPE, Code.UNSUPPORTED_EVENT_CODE, Code.UNSUPPORTED_VERSION_ID,
    Code.UNSUPPORTED_PROCESSING_ID, Code.APPLICATION_INTERNAL_ERROR,
)  # fmt: skip
"""The conditions that are answered with AR. AE means an error in the content."""

ON_SUCCESS = ("AL", "SU")
"""The values of MSH-15 and MSH-16 that ask for a positive acknowledgement (HL7 table 0155)."""

CUT = END
"""A byte that ends the stored beginning of an oversized message. No whole message contains it."""


class Receiver:
    """Handles the messages of all connections, one at a time."""

    def __init__(self, node: NodeService, reports: Reports) -> None:
        self._node = node
        self._store = node.practice_store
        self._appliers = {
            "orders": partial(apply_orders, node),
            "patients": partial(apply_patients, node),
            "reports": partial(apply_reports, node, reports),
        }
        self._one = trio.StrictFIFOLock()
        self._store.refused.retries["hl7"] = self._retry

    async def answer(self, frame: Frame, host: str) -> bytes | None:
        """Apply or refuse a message, and return its ACK; None if the message is itself an ACK."""
        message = Message()
        refusal = None
        unused = ""
        data = frame.data if frame.is_whole else frame.data + CUT
        async with self._one:
            try:
                message = Message([codec.parse_header(data)])
                if message.first("MSH").text(9) == "ACK":
                    return None
                message = await self._parse(data)
                act_for(ActingUser(f"HL7 {at(message.first('MSH'), 3).text}".strip(), host))
                unused = await self._apply_once(message, Arrival(data=data))
                if await self._store.refused.is_waiting(name := name_for(data)):
                    await self._store.file.remove([name])
            except Refusal as error:
                # The traceback would keep the message in memory, in a reference cycle.
                refusal = error.with_traceback(None)
            except Exception as error:  # noqa: BLE001 - a full disk, say; the sender must know
                log_fault("hl7", fault := fault_of(error), "hl7_message_failed")
                refusal = Refusal(Place("MSH"), Code.APPLICATION_INTERNAL_ERROR, fault)
            if refusal:
                log.warning("hl7_refused", host=host, field=str(refusal.place), code=refusal.code)
                refusal = await self._keep(data, message, refusal)
        if not refusal:
            with logged("hl7_messages_not_retried"):
                await self._retry_after(message)
        charset = self._node.context.config.config.hl7_charset
        return _acknowledgement(message.first("MSH"), refusal, unused, charset)

    async def _retry_after(self, message: Message) -> None:
        """Retry the reports that a message may have withdrawn, or its order's cancellations."""
        subject, _ = TYPES.get(message.first("MSH").text(9), ("", ()))
        number = fields.patient_of(message.first("PID"), self._node.patients.own_issuer).number
        if subject == "orders":
            waiting = [
                row for row in await self._store.refused.waiting() if NO_SUCH_ORDER in row.reason
            ]
        elif subject == "reports" and await self._store.repeated.ended(number):
            waiting = await self.refused_reports()
        else:
            return
        source = fields.source_of(message.first("MSH"))
        numbers = (
            {number, *await self._store.changes.later_ids(source, number)} if waiting else set()
        )
        for refused in await messages_about(self._store, waiting, numbers):
            with suppress(LocalFault):  # it goes on waiting
                await self._store.refused.retry(refused.name)

    async def refused_reports(self) -> list[RefusedMessage]:
        """The waiting ORU and MDM messages, with one that is just being refused."""
        async with self._one:
            return [message for message in await self._store.refused.waiting() if message.is_report]

    async def _retry(self, refused: RefusedMessage, data: bytes, study_uid: str) -> None:
        arrival = Arrival(
            refused.received_s, study_uid, name=refused.name, only=refused.only, data=data
        )
        async with self._one:
            await self._apply_once(await self._parse(data), arrival)

    async def _parse(self, data: bytes) -> Message:
        if data.endswith(CUT):
            fault = LocalFault(
                "The message is larger than {n} MiB.", "Send a smaller document."
            ).format(n=limits.MAX_HL7_MESSAGE_BYTES // limits.MIB)
            raise Refusal(Place("MSH"), Code.DATA_TYPE_ERROR, fault)
        charset = self._node.context.config.config.hl7_charset
        return await trio.to_thread.run_sync(codec.parse, data, charset)

    async def _apply_once(self, message: Message, arrival: Arrival) -> str:
        """Apply a message unless it is a repetition. Returns why it has no effect, or "".

        Some senders give a repetition a new time, and some use one control ID for many messages. So
        the time counts only for a control ID that has come with different contents.
        """
        header = message.first("MSH")
        known = self._store.repeated.was_handled
        other = OTHER_TYPES & {header.text(9), fields.kind_of(message)}
        if other and not message.all("MSH")[1:]:
            self._store.ignored[min(other)] += 1
            return fields.NOT_FOR_IMAGING
        _check_structure(message)
        sender = fields.source_of(header), header.text(10), *arrival.only
        body = name_for(
            header.repetitions(9), [str(segment.fields) for segment in message.segments[1:]]
        )
        control_id, reused, content, exact = (
            bytes.fromhex(name_for(sender, *parts))
            for parts in ((), ("reused",), (body,), (body, header.text(7)))
        )
        is_used = await known(control_id)
        if is_used and await known(exact if await known(reused) else content):
            return ""
        subject, _ = TYPES[header.text(9)]
        await join_former_ids(self._node, message)
        if unused := await self._appliers[subject](message, arrival):
            self._store.ignored[fields.kind_of(message)] += 1
        else:
            await self._store.repeated.note_handled(
                reused if is_used else control_id, content, exact
            )
        return unused

    async def _keep(self, data: bytes, message: Message, refusal: Refusal) -> Refusal:
        """Keep a refused message for staff. Returns the refusal, which says so if that failed."""
        with logged("hl7_refusal_not_kept"):
            own_issuer = self._node.patients.own_issuer
            now_s = self._store.now_s()
            waiting = fields.as_waiting(message, name_for(data), own_issuer, now_s)
            waiting = await self._described(waiting, message, refusal)
            if await self._store.refused.keep(waiting, data, refusal):
                return refusal
        if not isinstance(refusal, NoStudy):
            return refusal
        fault = LocalFault("The report has no study, and was not kept.", "Send it again later.")
        return Refusal(refusal.place, Code.APPLICATION_INTERNAL_ERROR, fault)

    async def _described(
        self, waiting: RefusedMessage, message: Message, refusal: Refusal
    ) -> RefusedMessage:
        """Add what staff need to find the study of a report. Other messages stay as they are."""
        is_report = message.first("MSH").text(9) in ("ORU", "MDM")
        if is_report and (
            isinstance(refusal, NoStudy) or refusal.code is Code.UNKNOWN_KEY_IDENTIFIER
        ):
            triage = await triage_for(self._node, message)
            for report in read_reports(message, "", triage, self._store.now_s()):
                number = report.numbers.accession or report.numbers.filler or report.numbers.placer
                return replace(
                    waiting, status=report.version.status, summary=report.summary, accession=number
                )
        return waiting


def _check_structure(message: Message) -> None:
    header = message.first("MSH")
    event = fields.event_of(message)
    if header.text(9) not in TYPES:
        raise fields.unsupported(at(header, 9), ", ".join(TYPES), Code.UNSUPPORTED_MESSAGE_TYPE)
    _, events = TYPES[header.text(9)]
    if event.text not in events and (event.text or len(events) > 1):
        known = ", ".join(events) if len(events) < 20 else f"{events[0]} to {events[-1]}"
        raise fields.unsupported(event, known, Code.UNSUPPORTED_EVENT_CODE)
    if not VERSIONS.fullmatch(header.text(12)):
        versions = "2.3, 2.3.1, 2.4, 2.5, 2.5.1"
        raise fields.unsupported(at(header, 12), versions, Code.UNSUPPORTED_VERSION_ID)
    if TYPES[header.text(9)][0] == "reports" and header.text(11).upper() in ("T", "D"):
        fault = LocalFault("This report is for training or debugging.", "Send P for a real one.")
        raise Refusal(header.at(11), Code.UNSUPPORTED_PROCESSING_ID, fault)
    pointer = fields.first_of(at(message.first("DSC"), 1), at(header, 14))
    if pointer.text not in ("", "NE", "ER", *ON_SUCCESS):  # some senders leave out a field
        fault = LocalFault("This is only a part of a message.", "Send the message in one piece.")
        raise Refusal(pointer.place, Code.SEGMENT_SEQUENCE_ERROR, fault)
    most = dict.fromkeys(("PID", "ORC", "OBR", "IPC", "AIS"), limits.MAX_HL7_GROUPS)
    most |= {"MSH": 1, "SCH": 1, "OBX": limits.MAX_HL7_OBSERVATIONS}
    most |= {} if header.text(9) in ("ADT", "ORU") else {"PID": 1}
    text_bytes = 0
    for segment in message.segments:
        text_bytes += (
            0 if (segment.name, segment.text(2)) == ("OBX", "ED") else len(str(segment.fields))
        )
        if text_bytes > limits.MAX_HL7_TEXT_BYTES:
            raise codec.too_much_text(segment.at())
        if segment.sequence > most.get(segment.name, segment.sequence):
            raise fields.too_many(segment.at(), most[segment.name])


def _acknowledgement(
    header: Segment, refusal: Refusal | None, unused: str, default_charset: str
) -> bytes:
    """The only ACK of a message, in the message's version and character set.

    It is a commit acknowledgement if the sender asks for that, and expects no application
    acknowledgement after success. `unused` says why an accepted message has had no effect; only
    versions from 2.5 on can say that without reporting an error.
    """
    mode = "C" if header.text(15) in ON_SUCCESS and header.text(16) not in ON_SUCCESS else "A"
    version = header.text(12) if VERSIONS.fullmatch(header.text(12)) else "2.5.1"
    charset = header.text(18) or default_charset
    control_id = at(header, 10).text
    try:
        codec_of(charset)
    except LocalFault:
        charset = UTF_8
    segments: list[codec.Fields] = [("MSA", {1: f"{mode}A", 2: control_id})]
    if unused and version >= "2.5":
        segments.append(("ERR", {3: ("0", "Message accepted", "HL70357"), 4: "I", 8: unused}))
    if refusal:
        place = refusal.place
        code = refusal.code
        text = str(refusal)
        brief = textwrap.shorten(text[:250], 80, placeholder=" ...")
        location = place.segment, str(place.sequence), str(place.field or "")
        condition = str(code), code.name.replace("_", " ").capitalize(), "HL70357"
        error: dict[int, codec.Value] = {2: location, 3: condition, 4: "E", 8: text[:250]}
        segments = [
            ("MSA", {1: mode + ("R" if code in REJECTED else "E"), 2: control_id, 3: brief}),
            ("ERR", error if version >= "2.5" else {1: (*location, condition)}),
        ]
    names = {n: [at(header, n, part).text for part in (1, 2, 3)] for n in (3, 4, 5, 6)}
    return codec.build(
        ("ACK", at(header, 9, 2).text, "ACK"),
        segments,
        control_id=secrets.token_hex(10),
        now=datetime.now(UTC).astimezone(),
        sender=(names[5], names[6]),
        receiver=(names[3], names[4]),
        version=version,
        charset=charset,
        processing=at(header, 11).text or "P",
    )
