"""Applies orders (ORM, OMG, OMI) and appointments (SIU) to the worklist.

All orders of a message are read and checked before the first one is applied.
"""

import re
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen, asdict, replace
from meshpacs.dicom.scp.worklist_entries import Entry, checked_entry, entry_of, read_entry
from meshpacs.features.practice_software import orders
from meshpacs.features.practice_software.hl7 import fields
from meshpacs.features.practice_software.hl7.codec import Code, Message, Place, Refusal, Segment
from meshpacs.features.practice_software.hl7.fields import Found, at, first_of, name_in
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.practice_store import OrderNumbers
from meshpacs.typed.modalities import codes_of

PLACING, CANCELLING = ("NW", "XO", "XX", "SN"), ("CA", "OC", "DC", "OD")
"""Order control codes (HL7 table 0119)."""

BOOKING, UNBOOKING = ("S12", "S13", "S14"), ("S15", "S16", "S17", "S26")
"""Trigger events of SIU."""

UNBOOKED = ("cancelled", "deleted", "dc", "noshow")
"""States of an appointment (HL7 table 0278)."""

SECTIONS = {"CUS": "US", "OUS": "US", "VUS": "US", "NMS": "NM", "EC": "ECG", "RAD": ""}
"""The modality for each code of OBR-24 (HL7 table 0074) that is not a usual modality name."""

REPEATED = {"application": 5, "facility": 6, "version": 12, "charset": 18}
"""The fields of MSH that the results of an order repeat."""

GUESSED = ("BMD", "CR", "CT", "DX", "ECG", "MG", "MR", "NM", "OCT", "US", "XA")
"""Modalities that are recognized in a description. Others, such as OP and PA, are also words."""


class _Request(Frozen):
    """One examination of a message."""

    cancels: bool
    numbers: OrderNumbers
    place: Place
    """The field that has the examination's order number."""
    start: Found
    values: dict[str, Found]
    """The values of the examination, by the fields of a worklist entry."""
    details: dict[str, str]
    study: Found
    procedure_id: str = ""
    step_id: str = ""
    only_changes: bool = False
    """Whether the message only changes the examination, without saying that it is to be done."""


async def apply_orders(node: NodeService, message: Message, received_s: float | None) -> None:
    """Make, change or cancel the entries of a message. Raises `Refusal`."""
    header, pid = message.first("MSH"), message.first("PID")
    source, patient = fields.source_of(header), fields.patient_of(pid, node.patients.own_issuer)
    named = patient if patient.number else None
    checked = []
    for request in await trio.to_thread.run_sync(lambda: [*_requests(message)]):
        places = {name: pid.at(field) for name, field in fields.OF_PID.items()}
        places |= {name: found.place for name, found in request.values.items()}
        places |= {"date": request.start.place, "study_uid": request.study.place}
        with fields.located(request.place, Code.UNKNOWN_KEY_IDENTIFIER, places):
            known = await orders.known_orders(node, source, request.numbers, named, received_s)
            if request.only_changes and known and all(each.cancelled for each in known):
                raise LocalFault("This order was cancelled.", "Place it again with ORC-1 NW.")
            name = known[0].name if known else ""
            order = None if request.cancels else await _order(node, message, request, name)
        checked.append((request, places, order))
    for request, places, order in checked:
        with fields.located(request.place, Code.UNKNOWN_KEY_IDENTIFIER, places):
            if order:
                await orders.place_order(node, order, received_s)
            else:
                await orders.cancel_order(node, source, request.numbers, named, received_s)


async def _order(node: NodeService, message: Message, request: _Request, name: str) -> orders.Order:
    """The checked order. Empty fields keep the values of the entry with this name."""
    header, pid = message.first("MSH"), message.first("PID")
    sent = request.values | fields.patient_values(pid, node.patients.own_issuer)
    file = node.context.home.scheduled / f"{name}.json"
    old = await trio.to_thread.run_sync(read_entry, file) if name else None
    values = asdict(entry_of(old) if old else Entry())
    values |= {key: "" for key, field in fields.OF_PID.items() if pid.is_null(field)}
    values |= {key: found.text for key, found in sent.items() if found.text}
    if start := fields.moment_of(request.start):
        values |= {"date": f"{start:%Y%m%d}", "time": f"{start:%H%M}"}
    usual = node.context.config.config.hl7_modality
    if not values["modality"] or (usual and codes_of(usual)[0] in codes_of(values["modality"])):
        values["modality"] = usual  # XR can mean CR or DX
    if not values["modality"]:
        fault = LocalFault("The modality is missing.", "Send it, or set hl7.modality.")
        raise Refusal(sent["modality"].place, Code.REQUIRED_FIELD_MISSING, fault)
    values["description"] = values["description"] or values["modality"]
    for key in ("description", "referrer"):  # these identify nothing, so they are made to fit
        values[key] = " ".join(values[key].replace("\\", "/").split())[:64]
    entry = Entry(**values)
    checked_entry(entry, datetime.now(UTC).astimezone(), entry_of(old) if old else None)
    ids = (each if len(each) <= 16 else "" for each in (request.procedure_id, request.step_id))
    details = request.details | {key: at(header, field).text for key, field in REPEATED.items()}
    return orders.Order(
        fields.source_of(header), request.numbers, entry, request.study.text, next(ids), next(ids),
        details,
    )  # fmt: skip


def _requests(message: Message) -> Iterator[_Request]:
    """The examinations of a message, each with numbers of its own."""
    is_siu = message.first("MSH").text(9) == "SIU"
    seen = Counter[OrderNumbers]()
    requests = [*(_appointments(message) if is_siu else _orders(message))]
    counts = Counter(each.numbers for each in requests if not each.cancels)
    for each in requests:
        numbers = each.numbers
        if not (numbers.placer or numbers.filler):
            raise fields.missing(each.place)
        if counts[numbers] > 1 and not each.cancels:
            seen[numbers] += 1
            numbers = replace(numbers, step=f"{numbers.step}#{seen[numbers]}")
        yield replace(each, numbers=numbers)


def _orders(message: Message) -> Iterator[_Request]:
    if not (groups := message.groups("ORC")):
        raise fields.missing(Place("ORC"))
    for group in groups:
        orc = group.first("ORC")
        control = orc.text(1)
        cancels = control in CANCELLING or orc.text(5) in ("CA", "DC")
        if control not in (known := (*PLACING, *CANCELLING, "SC")):
            raise fields.unsupported(at(orc, 1), ", ".join(known))
        is_due = orc.text(5) == "SC" or (control != "SC" and orc.text(5) != "CM")
        if cancels or is_due:  # the progress of an examination comes from MPPS
            for part in group.groups("OBR") or [group]:
                for ipc in part.all("IPC") or [Segment("IPC")]:
                    yield _examination(message.first("PV1"), group, part, ipc, cancels=cancels)


def _examination(
    pv1: Segment, order: Message, part: Message, ipc: Segment, *, cancels: bool
) -> _Request:
    orc, obr = order.first("ORC"), part.first("OBR")

    def either(of_ipc: int, of_obr: int) -> Found:
        return first_of(at(ipc, of_ipc), at(obr, of_obr)) if ipc else at(obr, of_obr)

    accession, modality = either(1, 18), either(5, 24)
    procedure_id, step_id = either(2, 19).text, either(4, 20).text
    numbers = replace(fields.numbers_in(orc, obr), step=f"{procedure_id} {step_id}".strip())
    if not (numbers.placer or numbers.filler):
        numbers = replace(numbers, filler=accession.text)
    start = first_of(
        at(order.first("TQ1"), 7), at(orc, 7, 4), at(obr, 27, 4), at(obr, 36), at(obr, 7),
        at(obr, 6),
    )  # fmt: skip
    code = SECTIONS.get(modality.text, modality.text) or _modality_in(at(obr, 4), at(obr, 4, 2))
    values = {
        "accession": accession,
        "modality": Found(code, modality.place),
        "station": Found(ipc.text(9) if len(ipc.text(9)) <= 16 else "", ipc.at(9)),
        "description": first_of(at(obr, 4, 2), at(obr, 44, 2), at(obr, 4, 5), at(obr, 4)),
        "referrer": first_of(name_in(pv1, 8), name_in(obr, 16), name_in(orc, 12)),
    }
    study, namespace = fields.study_in(part, ipc), first_of(at(orc, 2, 2), at(obr, 2, 2))
    details = {"service": at(obr, 4).text, "placer_namespace": namespace.text}
    return _Request(
        cancels, numbers, orc.at(2), start, values, details, study, procedure_id, step_id,
        only_changes=not cancels and orc.text(1) in ("XO", "XX") and orc.text(5) != "SC",
    )  # fmt: skip


def _appointments(message: Message) -> Iterator[_Request]:
    sch, aig, ail = map(message.first, ("SCH", "AIG", "AIL"))
    cancels = fields.event_of(message).text in UNBOOKING or sch.text(25).lower() in UNBOOKED
    # An appointment for an order is that order, and must not make a second entry.
    numbers = OrderNumbers(at(sch, 26).text, at(sch, 27).text)
    if numbers == OrderNumbers():
        numbers = OrderNumbers(at(sch, 1).text, at(sch, 2).text, of_appointment=True)
    for ais in message.all("AIS") or [Segment("AIS")]:
        start = first_of(
            at(ais, 4), at(sch, 11, 4), at(message.first("TQ1"), 7), at(aig, 8), at(ail, 6)
        )
        described = first_of(at(ais, 3, 2), at(ais, 3), at(sch, 7, 2), at(sch, 7), at(sch, 6, 2))
        modality = _modality_in(at(aig, 4), at(aig, 3), at(ais, 3), described, at(ail, 3))
        values = {
            "modality": Found(modality, ais.at(3)),
            "description": described,
            "referrer": name_in(message.first("PV1"), 8),
        }
        study, details = fields.study_in(message), {"service": at(ais, 3).text}
        yield _Request(cancels, numbers, sch.at(1), start, values, details, study)


def _modality_in(*found: Found) -> str:
    """The first modality with which one of these texts begins, as in `CT2` or `MRI knee`."""
    for each in found:
        code, *others = codes_of(re.split(r"[\d\s_-]", each.text)[0])
        if code in GUESSED and not others:
            return code
    return ""
