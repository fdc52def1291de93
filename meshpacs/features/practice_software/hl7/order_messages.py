"""Applies orders (ORM, OMG, OMI) and appointments (SIU) to the worklist.

All orders of a message are read and checked before the first one is applied.
"""

from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime

import trio

from meshpacs.common import limits
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen, asdict, field, replace
from meshpacs.dicom.scp.worklist_entries import (
    Entry,
    Identifiers,
    checked_entry,
    entry_of,
    read_entry,
)
from meshpacs.features.practice_software import orders
from meshpacs.features.practice_software.hl7 import fields, order_attributes, other_orders, services
from meshpacs.features.practice_software.hl7.codec import Code, Message, Place, Refusal, Segment
from meshpacs.features.practice_software.hl7.fields import Arrival, Found, at, first_of, name_in
from meshpacs.features.practice_software.hl7.order_attributes import PRIORITIES
from meshpacs.features.practice_software.hl7.other_orders import OtherOrder, service_digest
from meshpacs.features.practice_software.hl7.services import Purpose, Triage
from meshpacs.features.practice_software.hl7.triage import triage_for
from meshpacs.features.practice_software.model.examinations import (
    Intent,
    fitted_description,
    is_same_examination,
    side_in,
)
from meshpacs.features.practice_software.patient_changes import keep_objections
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.placed_orders import OrderNumbers, PlacedOrder
from meshpacs.node.worklist.practice_file import Source
from meshpacs.typed.modalities import codes_of

NEW = ("NW", "SN", "CH", "RO", "PA")
CHANGES = ("XO", "XX", "XR")
CANCELLING = ("CA", "OC", "CR", "DC", "OD", "DR", "RP", "RU", "RQ")
HOLDING = ("HD", "OH", "HR")
NEWS = ("SC", "OK", "NA", "RE", "SR", "RR", "RL", "OE", "OR")
"""Order control codes (HL7 table 0119). News has an effect only by the order's status."""

SUPPORTED = (*NEW, *CHANGES, *CANCELLING, *NEWS)

STATES = {
    "CANCELLED": "CA", "CANCELED": "CA", "DISCONTINUED": "DC", "SCHEDULED": "SC", "COMPLETED": "CM",
}  # fmt: skip
"""Words for the states of an order (HL7 table 0038)."""

BOOKING = ("S12", "S13", "S14", "S18", "S19")
"""Trigger events of SIU that book or change an appointment."""

UNBOOKING = ("S15", "S16", "S17", "S26")
"""Trigger events of SIU that call an appointment off."""

UNBOOKED = ("cancelled", "canceled", "no show", "deleted", "dc", "noshow")
"""States of an appointment (HL7 table 0278)."""

REPEATED = {"application": 5, "facility": 6, "version": 12, "charset": 18}
"""The fields of MSH that the results of an order repeat."""


class _Request(Frozen, kw_only=True):
    """One examination of a message."""

    intent: Intent
    numbers: OrderNumbers
    place: Place
    """The field that has the examination's order number."""
    start: Found
    values: dict[str, Found]
    """The values of the examination, by the fields of a worklist entry."""
    details: dict[str, str]
    study: Place
    identifiers: Identifiers
    default_modality: str
    only_changes: bool = False
    """Whether the message only changes the examination, without saying that it is to be done."""

    @property
    def cancels(self) -> bool:
        return self.intent is Intent.CANCEL


class _Requests(Frozen):
    imaging: list[_Request] = field(default_factory=list)
    others: list[OtherOrder] = field(default_factory=list)


class _Control(Frozen):
    """What an ORC segment asks for, by its order control code and the order's state."""

    code: str
    state: str

    @classmethod
    def of(cls, orc: Segment) -> "_Control":
        state = orc.text(5).upper()
        return cls(code=orc.text(1).upper(), state=STATES.get(state, state))

    @property
    def cancels(self) -> bool:
        return self.code in CANCELLING or self.state in ("CA", "DC", "RP")

    @property
    def holds(self) -> bool:
        return not self.cancels and (self.state == "HD" or self.code in HOLDING)

    @property
    def is_due(self) -> bool:
        """Whether the examination is to be done. Its progress comes from MPPS, not from news."""
        return self.state == "SC" or (self.code not in NEWS and self.state != "CM")

    @property
    def only_changes(self) -> bool:
        return not self.cancels and self.code in CHANGES and self.state != "SC"

    @property
    def intent(self) -> Intent:
        if self.cancels:
            return Intent.CANCEL
        return Intent.NEW if self.code in NEW else Intent.CHANGE


async def apply_orders(node: NodeService, message: Message, arrival: Arrival) -> str:
    """Make, change or cancel the entries of a message. Raises `Refusal`.

    All orders are checked before the first is applied. For a message that has waited,
    `arrival.only` can name the orders that are left to apply.

    Returns why the message needs no action; "" if it has had an effect.
    """
    header = message.first("MSH")
    pid = message.first("PID")
    store = node.practice_store
    source = fields.source_of(header)
    sent_s = fields.sent_s(header, arrival.received_s or store.now_s())
    requests = await _read_requests(node, source, message, arrival.only)
    if arrival.only:
        placing = (request.numbers for request in requests.imaging if not request.cancels)
        await other_orders.forget(store, source, placing)
    patients = fields.patients_of(pid, node.patients.own_issuer)
    checked = []
    others = list(requests.others)
    for request in requests.imaging:
        related = await store.orders.with_numbers(request.numbers)
        if not related and await _cancels_other_order(node, source, request):
            others.append(OtherOrder(request.numbers, request.intent, Purpose.OTHER, request.place))
            continue
        patient = await _patient_of(node, source, patients, related)
        identified = patient if patient.number else None
        mention = orders.Mention(
            source, request.numbers, identified, request.intent, sent_s, arrival.received_s
        )
        places = _places_of(request, pid)
        with fields.located(request.place, Code.UNKNOWN_KEY_IDENTIFIER, places):
            known = await orders.known_orders(node, mention)
            if request.only_changes and known and all(order.cancelled for order in known):
                raise LocalFault("This order was cancelled.", "Place it again with ORC-1 NW.")
            action: orders.Order | orders.Mention = mention
            if not request.cancels:
                action = await _order(node, message, request, mention, known)
        checked.append((request.place, places, action))

    if others:
        await other_orders.set_aside(node, message, arrival, others, has_imaging=bool(checked))
    if not checked:
        return fields.NOT_FOR_IMAGING if others else fields.ONLY_NEWS
    # 0.4.0 may have chosen another of the PID's IDs. Objections under that ID must still hold.
    for former in patients[1:]:
        await keep_objections(node, former.patient_id, patients[0].patient_id)
    for place, places, action in checked:
        with fields.located(place, Code.UNKNOWN_KEY_IDENTIFIER, places):
            if isinstance(action, orders.Order):
                await orders.place_order(node, action)
            else:
                await orders.cancel_order(node, action)
    return ""


async def _cancels_other_order(node: NodeService, source: Source, request: _Request) -> bool:
    """Whether a request cancels an order that the node has counted as not being for imaging."""
    store = node.practice_store
    return request.cancels and await other_orders.was_counted(store, source, request.numbers)


def _places_of(request: _Request, pid: Segment) -> dict[str, Place]:
    """Where each field of the worklist entry comes from, so that a refusal can point there."""
    places = {name: pid.at(field) for name, field in fields.OF_PID.items()}
    places |= {name: found.place for name, found in request.values.items()}
    return places | {"date": request.start.place, "study_uid": request.study}


async def _read_requests(
    node: NodeService, source: Source, message: Message, only: Collection[str]
) -> _Requests:
    """The requests of a message. One about a stored order is for imaging, whatever it looks like.

    If `only` has digests, the other requests are left out. Raises `Refusal`.
    """
    triage = await triage_for(node, message)
    requests = await trio.to_thread.run_sync(_requests, message, triage, ())
    stored = [
        other.numbers
        for other in requests.others
        if await _is_stored(node, source, other, requests)
    ]
    if stored:
        requests = await trio.to_thread.run_sync(_requests, message, triage, stored)
    if not only:
        return requests
    return _Requests(
        imaging=[
            request
            for request in requests.imaging
            if service_digest(source, request.numbers) in only
        ],
        others=[
            other for other in requests.others if service_digest(source, other.numbers) in only
        ],
    )


async def _is_stored(
    node: NodeService, source: Source, other: OtherOrder, among: _Requests
) -> bool:
    """Whether a request is about a stored examination, and not a test or drug under its number."""
    numbers = other.numbers
    related = await orders.related_orders(node, source, numbers)
    if not related:
        return False
    known = {
        order.numbers.service or order.details.get("service") or order.description
        for order in related
    }
    if numbers.service in known or (numbers.of_appointment and not numbers.service):
        return True
    beside = [request.numbers for request in among.imaging]
    beside += (order.numbers for order in among.others if order is not other)
    if other.intent is Intent.NEW or any(map(numbers.agree_with, beside)):
        return False
    store = node.practice_store
    return not (
        await other_orders.was_counted(store, source, numbers)
        or await other_orders.was_doubted(store, source, numbers)
    )


async def _patient_of(
    node: NodeService, source: Source, sent: Sequence[StudyPatient], related: Sequence[PlacedOrder]
) -> StudyPatient:
    """The patient of a message about these orders.

    An order of 0.4.0 keeps its Patient ID, which its images may have by now. So does an order
    whose patient was merged while the message was on its way.
    """
    later = await node.practice_store.changes.later_ids(source, sent[0].number) if related else []
    for order in related:
        was_merged = order.patient.number != sent[0].number and order.patient.number in later
        if was_merged:
            return order.patient
    ordered_ids = {order.patient.number for order in related}
    return next((patient for patient in sent if patient.number in ordered_ids), sent[0])


async def _order(
    node: NodeService,
    message: Message,
    request: _Request,
    mention: orders.Mention,
    known: Sequence[PlacedOrder],
) -> orders.Order:
    """The checked order. Empty fields keep the values of the `known` examination's entry."""
    header = message.first("MSH")
    pid = message.first("PID")
    home = node.context.home
    patient = mention.patient or StudyPatient("", "", "", "")
    sent = request.values | fields.patient_values(pid, patient)
    old = None
    side = request.numbers.side
    for order in known[:1]:
        old = await trio.to_thread.run_sync(read_entry, home.scheduled / f"{order.name}.json")
        side = side or order.numbers.side
    values = asdict(entry_of(old) if old else Entry())
    values |= {key: "" for key, field in fields.OF_PID.items() if pid.is_null(field)}
    values |= {key: found.text for key, found in sent.items() if found.text}
    if start := fields.moment_of(request.start, header):
        values |= {"date": f"{start:%Y%m%d}", "time": f"{start:%H%M}"}
    usual = request.default_modality
    if not values["modality"] or (usual and codes_of(usual)[0] in codes_of(values["modality"])):
        values["modality"] = usual  # XR can mean CR or DX
    if not values["modality"]:
        fault = LocalFault("The modality is missing.", "Send it, or set hl7.modality.")
        raise Refusal(sent["modality"].place, Code.REQUIRED_FIELD_MISSING, fault)
    # These identify nothing, so they are made to fit.
    values["description"] = fitted_description(values["description"] or values["modality"], side)
    values["referrer"] = fitted_description(values["referrer"], "")
    entry = Entry(**values)
    checked_entry(entry, datetime.now(UTC).astimezone(), entry_of(old) if old else None)
    details = request.details | {key: at(header, field).text for key, field in REPEATED.items()}
    return orders.Order(mention, entry, request.identifiers, details)


def _requests(message: Message, triage: Triage, stored: Collection[OrderNumbers]) -> _Requests:
    """The examinations of a message, each with numbers of its own. `stored` ones always count."""
    is_siu = message.first("MSH").text(9) == "SIU"
    read = list((_appointments if is_siu else _orders)(message, triage, stored))
    found = _Requests(others=[order for order in read if isinstance(order, OtherOrder)])
    requests = _by_step([order for order in read if isinstance(order, _Request)])
    if len(requests) > limits.MAX_HL7_GROUPS:
        raise fields.too_many(requests[-1].place, limits.MAX_HL7_GROUPS)
    placing = [request for request in requests if not request.cancels]
    for request in requests:
        numbers = request.numbers
        if not (numbers.placer or numbers.filler):
            raise fields.missing(request.place)
        siblings = []
        if not request.cancels:
            siblings = [other for other in placing if other.numbers.agree_with(numbers)]
        twins = [id(other) for other in siblings if is_same_examination(other.numbers, numbers)]
        if twins[1:]:
            numbers = replace(numbers, step=f"{numbers.step}#{twins.index(id(request)) + 1}")
        # If an order lists several examinations, each is new and does not change its siblings.
        intent = Intent.NEW if siblings[1:] else request.intent
        found.imaging.append(replace(request, numbers=numbers, intent=intent))
    return found


def _by_step(requests: list[_Request]) -> list[_Request]:
    """Join the requests for one step: IHE repeats a step's segments for each of its protocols."""
    found: dict[object, _Request] = {}
    for n, request in enumerate(requests):
        key = (
            (request.numbers, request.intent, request.values["modality"].text)
            if request.details.get("step_id")
            else n
        )
        if (first := found.setdefault(key, request)) is not request:
            old = first.identifiers
            new = request.identifiers
            joined = order_attributes.with_protocols(old.step_attributes, new.step_attributes)
            found[key] = replace(first, identifiers=replace(old, step_attributes=joined))
    return list(found.values())


def _orders(
    message: Message, triage: Triage, stored: Collection[OrderNumbers]
) -> Iterator[_Request | OtherOrder]:
    """The examinations of an order message, and its other orders."""
    if not (groups := message.groups("ORC")):
        raise fields.missing(Place("ORC"))
    has_children = any(orc.text(1).upper() == "CH" for orc in message.all("ORC"))
    for group in groups:
        orc = group.first("ORC")
        control = _Control.of(orc)
        intent = control.intent
        is_parent = control.code == "PA" and has_children  # its children are the examinations
        for part in group.groups("OBR") or [group]:
            obr = part.first("OBR")
            purpose = triage.purpose_of(orc, part)
            numbers, _ = _numbers_in(orc, obr, Segment("IPC"), triage.accession_field)
            is_imaging = purpose is Purpose.IMAGING or numbers in stored
            if not is_imaging:
                if not (control.cancels or control.is_due):
                    # A mere status update would not affect an imaging order either.
                    purpose = Purpose.OTHER
                yield OtherOrder(numbers, intent, purpose, obr.at(24), fields.department_of(obr))
            elif control.holds:
                fault = LocalFault(
                    "The order is on hold.", "Cancel its entry, or tell the technician."
                )
                place = orc.at(5) if control.state == "HD" else orc.at(1)
                raise Refusal(place, Code.TABLE_VALUE_NOT_FOUND, fault)
            elif control.code not in SUPPORTED:
                raise fields.unsupported(at(orc, 1), ", ".join(SUPPORTED))
            elif control.cancels or (control.is_due and not is_parent):
                for ipc in part.all("IPC") or [Segment("IPC")]:
                    request = _examination(message, group, part, ipc, triage)
                    yield replace(request, intent=intent, only_changes=control.only_changes)


def _numbers_in(
    orc: Segment, obr: Segment, ipc: Segment, accession_field: str
) -> tuple[OrderNumbers, Place]:
    """Like `fields.numbers_in`. The accession number stands in for missing order numbers."""
    numbers, of_accession = fields.numbers_in(orc, obr, ipc, accession_field)
    if not (numbers.placer or numbers.filler):
        numbers = replace(numbers, filler=numbers.accession)
    return numbers, of_accession


def _examination(
    message: Message, order: Message, part: Message, ipc: Segment, triage: Triage
) -> _Request:
    orc = order.first("ORC")
    obr = part.first("OBR")
    study = fields.study_in(part, ipc)
    numbers, of_accession = _numbers_in(orc, obr, ipc, triage.accession_field)
    numbers = replace(numbers, study_uid=study.text)
    if {fields.coded_side(obr), fields.described_side(obr)} == {"left", "right"}:
        fault = LocalFault("The description and the code name different sides.")
        raise Refusal(obr.at(4), Code.DATA_TYPE_ERROR, fault)
    timing = part.first("TQ1") or order.first("TQ1")
    start = first_of(
        at(timing, 7), at(orc, 7, 4), at(obr, 27, 4), at(obr, 36), at(obr, 7), at(obr, 6)
    )
    section = first_of(at(ipc, 5), at(obr, 24)) if ipc else at(obr, 24)
    described = obr.text(4, 2) or obr.text(44, 2) or obr.text(4, 5) or obr.text(4)
    values = {
        "accession": Found(numbers.accession, of_accession),
        "modality": Found(triage.modality_of(obr, ipc), section.place),
        "station": Found(ipc.text(9) if len(ipc.text(9)) <= 16 else "", ipc.at(9)),
        "description": Found(described, obr.at(4)),
        "referrer": first_of(name_in(message.first("PV1"), 8), name_in(obr, 16), name_in(orc, 12)),
    }
    procedure_id, step_id = fields.step_ids(obr, ipc, triage.accession_field)
    details = {
        "service": at(obr, 4).text, "procedure_id": procedure_id, "step_id": step_id,
        "placer_namespace": first_of(at(orc, 2, 2), at(obr, 2, 2)).text,
    }  # fmt: skip
    identifiers = Identifiers(
        procedure_id=procedure_id if len(procedure_id) <= 16 else "",
        step_id=step_id if len(step_id) <= 16 else "",
        attributes=order_attributes.order_attributes(message, order, part),
        step_attributes=order_attributes.step_attributes(obr, ipc, described),
        allergies=order_attributes.allergies_in(message, "IAM"),
    )
    return _Request(
        intent=Intent.NEW,
        numbers=numbers,
        place=orc.at(2),
        start=start,
        values=values,
        details=details,
        study=study.place,
        identifiers=identifiers,
        default_modality=triage.default_for(fields.department_of(obr)),
    )


def _appointments(
    message: Message, triage: Triage, stored: Collection[OrderNumbers]
) -> Iterator[_Request | OtherOrder]:
    """Like `_orders`. An appointment for an order is that order, and makes no second entry."""
    sch, aig, ail = map(message.first, ("SCH", "AIG", "AIL"))
    event = fields.event_of(message).text
    study = fields.study_in(message)
    cancels = event in UNBOOKING or sch.text(25).lower() in UNBOOKED
    numbers = OrderNumbers(at(sch, 26).text, at(sch, 27).text, study_uid=study.text)
    if not (numbers.placer or numbers.filler):
        numbers = replace(
            numbers, placer=at(sch, 1).text, filler=at(sch, 2).text, of_appointment=True
        )
    identifiers = _appointment_identifiers(message)
    intent = Intent.NEW if event == "S18" else Intent.CHANGE  # S18 adds a service
    if cancels:
        intent = Intent.CANCEL
    resources = " ".join(segment.text(3, n) for segment in (aig, ail) for n in (1, 2))
    listed = message.all("AIS")
    for ais in listed or [Segment("AIS")]:
        start = first_of(
            at(ais, 4), at(sch, 11, 4), at(message.first("TQ1"), 7), at(aig, 8), at(ail, 6)
        )
        described = first_of(at(ais, 3, 2), at(ais, 3), at(sch, 7, 2), at(sch, 7), at(sch, 6, 2))
        modality = services.modality_in(
            aig.text(4), aig.text(3), ais.text(3), described.text, ail.text(3)
        )
        purpose = services.purpose_of_appointment(
            described.text, resources=resources, has_default=bool(triage.default_modality)
        )
        named = replace(numbers, service=first_of(at(ais, 3), at(ais, 3, 2)).text)
        is_imaging = purpose is Purpose.IMAGING or modality or study.text or named in stored
        if numbers.of_appointment and not (is_imaging or cancels):
            yield OtherOrder(named, intent, purpose, ais.at(3))
            continue
        values = {
            "modality": Found(modality, ais.at(3)),
            "description": described,
            "referrer": name_in(message.first("PV1"), 8),
        }
        own = numbers
        service = at(ais, 3).text
        if not cancels and (numbers.of_appointment or len(listed) > 1):
            own = replace(numbers, service=service or described.text, side=side_in(described.text))
        yield _Request(
            intent=intent,
            numbers=own,
            place=sch.at(1),
            start=start,
            values=values,
            details={"service": service},
            study=study.place,
            identifiers=identifiers,
            default_modality=triage.default_modality,
        )


def _appointment_identifiers(message: Message) -> Identifiers:
    """The attributes that all examinations of an appointment share."""
    attributes = order_attributes.patient_attributes(message)
    code = message.first("SCH").text(11, 6) or message.first("TQ1").text(9)
    if priority := PRIORITIES.get(code.upper()):
        attributes["RequestedProcedurePriority"] = priority
    notes = order_attributes.notes_in(message.all("NTE"))
    return Identifiers(
        attributes=attributes,
        allergies=order_attributes.allergies_in(message, "IAM"),
        step_attributes={"CommentsOnTheScheduledProcedureStep": notes} if notes else {},
    )
