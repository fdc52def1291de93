"""The rules for a work item, a Unified Procedure Step (PS3.4 annex CC).

Work items are data sets in the DICOM JSON model. These functions return changed ones, and the
events that subscribers get. `now` is the present time as DT.
"""

from collections.abc import Iterable, Mapping
from enum import IntEnum, StrEnum
from typing import Any

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen

Json = Mapping[str, Any]

STATE = "00741000"
TRANSACTION_UID = "00081195"
SOP_CLASS = "00080016"
SOP_UID = "00080018"
AFFECTED_UID = "00001000"
READINESS = "00404041"
PROGRESS = "00741002"
PERFORMED = "00741216"
REASON = "00741238"
REASON_CODES = "0074100E"
STATIONS = "00404025"
PERFORMERS = "00404034"
MODIFIED = "00404010"
WORKLIST_LABEL = "00741202"
CANCELED_AT = "00404052"

DEFAULT_LABEL = {"vr": "LO", "Value": ["meshpacs"]}
"""The Worklist Label of a work item that has none (table CC.2.5-3)."""

RETURNED: Mapping[str, str] = {
    "00081080": "LO", "00081084": "SQ", "00100010": "PN", "00100020": "LO", "00100021": "LO",
    "00100024": "SQ", "00100030": "DA", "00100040": "CS", "00101002": "SQ", "0020000D": "UI",
    "00380010": "LO", "00380014": "SQ", "00404018": "SQ", "00404021": "SQ", STATIONS: "SQ",
    "00404026": "SQ", "00404027": "SQ", PERFORMERS: "SQ", "0040A370": "SQ", PROGRESS: "SQ",
    "00741210": "SQ",
}  # fmt: skip
"""The return keys of type 2 (table CC.2.5-3), which each match has, with their VRs."""

UPS_PUSH = "1.2.840.10008.5.1.4.34.6.1"
"""SOP class of all work items."""

REQUIRED: Mapping[str, str] = {
    "00741200": "ScheduledProcedureStepPriority",
    "00741204": "ProcedureStepLabel",
    "00404005": "ScheduledProcedureStepStartDateTime",
    READINESS: "InputReadinessState",
}
"""Required attributes of a new work item (table CC.2.5-3)."""

REQUIRED_AT_END: Mapping[str, str] = {
    "00404028": "PerformedStationNameCodeSequence",
    "00404050": "PerformedProcedureStepStartDateTime",
    "00404051": "PerformedProcedureStepEndDateTime",
    "00404019": "PerformedWorkitemCodeSequence",
}
"""Required attributes of a completed work item's performed procedure (CC.2.5.1.1)."""

FIXED = frozenset({STATE, TRANSACTION_UID, SOP_CLASS, SOP_UID, AFFECTED_UID})
"""Attributes that an update cannot change."""


class State(StrEnum):
    SCHEDULED = "SCHEDULED"
    IN_PROGRESS = "IN PROGRESS"
    COMPLETED = "COMPLETED"
    CANCELED = "CANCELED"

    @property
    def final(self) -> bool:
        """Whether the state is final, so that the work item can no longer change."""
        return self in (State.COMPLETED, State.CANCELED)


class EventType(IntEnum):
    """Types of events for subscribers (table CC.2.4-1)."""

    STATE = 1
    CANCEL_REQUESTED = 2
    PROGRESS = 3
    ASSIGNED = 5


class Event(Frozen):
    type: EventType
    attributes: Json


class WrongState(LocalFault):
    """The request does not fit the state of the work item."""


class WrongTransaction(LocalFault):
    """The Transaction UID is missing or wrong."""


class AlreadyThere(LocalFault):
    """The work item is in the requested state already."""


def first_value(item: Json, tag: str) -> Any:
    """The first value of an attribute; empty if there is none."""
    attribute = item.get(tag)
    values = attribute.get("Value") if isinstance(attribute, dict) else None
    return values[0] if values and isinstance(values, list) else ""


def state_of(item: Json) -> State:
    """The state of a stored work item."""
    return State(first_value(item, STATE))


def _with(item: Json, tag: str, vr: str, value: str) -> Json:
    return {**item, tag: {"vr": vr, "Value": [value]}}


def _state_event(item: Json) -> Event:
    tags = (STATE, READINESS, REASON, REASON_CODES)
    values = {**item, **_progress(item)}
    return Event(EventType.STATE, {tag: values[tag] for tag in tags if tag in values})


def _progress(item: Json) -> Json:
    """The item of the Procedure Step Progress Information Sequence."""
    found = first_value(item, PROGRESS)
    return found if isinstance(found, dict) else {}


def _canceled(item: Json, reasons: Json, now: str) -> Json:
    """Complete a canceled work item with the time, which the SCP adds if it is missing.

    See table CC.2.5-3.
    """
    progress: Json = {**_progress(item), **reasons}
    if not first_value(progress, CANCELED_AT):
        progress = _with(progress, CANCELED_AT, "DT", now)
    sequence = {"vr": "SQ", "Value": [dict(sorted(progress.items()))]}
    return _with({**item, PROGRESS: sequence}, STATE, "CS", State.CANCELED)


def shown(item: Json) -> Json:
    """A work item as clients get it. Only its performer knows the Transaction UID."""
    whole = {tag: {"vr": vr} for tag, vr in RETURNED.items()} | dict(item)
    if not first_value(whole, WORKLIST_LABEL):
        whole[WORKLIST_LABEL] = DEFAULT_LABEL
    return {tag: whole[tag] for tag in sorted(whole) if tag != TRANSACTION_UID}


def new_item(item: Json, uid: str, now: str) -> Json:
    """A new work item, as it is stored.

    Raises:
        LocalFault: something is missing, or it is not new.
    """
    if first_value(item, STATE) not in ("", State.SCHEDULED):
        raise LocalFault("A new work item must be SCHEDULED.", "Change the state afterwards.")
    if first_value(item, TRANSACTION_UID):
        raise LocalFault("A new work item has no Transaction UID.", "Leave it out.")
    missing = [name for tag, name in REQUIRED.items() if not first_value(item, tag)]
    if missing:
        raise LocalFault(f"The work item lacks {', '.join(missing)}.", "Add it.")
    kept = {tag: value for tag, value in item.items() if tag not in FIXED and tag[:4] != "0000"}
    if not first_value(kept, WORKLIST_LABEL):
        kept[WORKLIST_LABEL] = DEFAULT_LABEL
    named = _with(_with(kept, SOP_CLASS, "UI", UPS_PUSH), SOP_UID, "UI", uid)
    return _with(_with(named, MODIFIED, "DT", now), STATE, "CS", State.SCHEDULED)


def events_of_new(item: Json) -> tuple[Event, ...]:
    """The events for a work item that is new, or new to a subscriber."""
    return (_state_event(item), *_assignment(item))


def _assignment(item: Json) -> Iterable[Event]:
    assigned = {tag: item[tag] for tag in (STATIONS, PERFORMERS) if first_value(item, tag)}
    if assigned:
        yield Event(EventType.ASSIGNED, assigned)


def _check_transaction(item: Json, transaction_uid: str) -> None:
    if not transaction_uid:
        raise WrongTransaction(
            "The Transaction UID is missing.", "Send the one with which the work item was started."
        )
    if transaction_uid != first_value(item, TRANSACTION_UID):
        raise WrongTransaction(
            "The Transaction UID is incorrect.",
            "Send the one with which the work item was started.",
        )


def updated(
    item: Json, changes: Json, transaction_uid: str, now: str
) -> tuple[Json, tuple[Event, ...]]:
    """Change attributes of a work item (N-SET).

    Raises:
        LocalFault: its state does not allow it, or the Transaction UID is wrong.
    """
    state = state_of(item)
    if state.final:
        raise WrongState(f"The work item is {state}.", "Make a new one.")
    if state is State.IN_PROGRESS:
        _check_transaction(item, transaction_uid)
    wrong = sorted(FIXED & changes.keys() - {TRANSACTION_UID, SOP_CLASS, SOP_UID})
    if wrong:
        raise LocalFault(f"An update cannot change {', '.join(wrong)}.", "Change the state alone.")
    applied = {tag: value for tag, value in changes.items() if tag not in FIXED}
    changed: Json = {**item, **applied}
    if applied.keys() - {PROGRESS, PERFORMED}:
        changed = _with(changed, MODIFIED, "DT", now)
    events: list[Event] = []
    if READINESS in applied and applied[READINESS] != item.get(READINESS):
        events.append(_state_event(changed))
    if PROGRESS in applied:
        events.append(Event(EventType.PROGRESS, {PROGRESS: applied[PROGRESS]}))
    if applied.keys() & {STATIONS, PERFORMERS}:
        events.extend(_assignment(changed))
    return changed, tuple(events)


def moved(
    item: Json, wanted: str, transaction_uid: str, now: str
) -> tuple[Json, tuple[Event, ...]]:
    """Change the state of a work item (table CC.1.1-2).

    Raises:
        AlreadyThere: it is in this state already.
        WrongState, WrongTransaction, LocalFault: it cannot change so.
    """
    try:
        target = State(wanted.strip().upper().replace("CANCELLED", "CANCELED"))
    except ValueError:
        target = State.SCHEDULED
    if target is State.SCHEDULED:
        raise LocalFault(
            "The request has no state that can be reached.",
            "Use IN PROGRESS, COMPLETED or CANCELED.",
        )
    state = state_of(item)
    if target is State.IN_PROGRESS:
        if not transaction_uid:
            raise WrongTransaction("The Transaction UID is missing.", "Generate a new UID.")
        if state is not State.SCHEDULED:
            raise WrongState(f"The work item is {state}.", "Choose one that is SCHEDULED.")
        item = _with(item, TRANSACTION_UID, "UI", transaction_uid)
    else:
        if state is State.SCHEDULED:
            raise WrongState("The work item is SCHEDULED.", "Change it to IN PROGRESS first.")
        _check_transaction(item, transaction_uid)
        if state is target:
            raise AlreadyThere(f"The UPS is already in the requested state of {target}.")
        if state.final:
            raise WrongState(f"The work item is {state}.", "It can no longer change.")
        if target is State.COMPLETED:
            _check_performed(item)
    changed = (
        _canceled(item, {}, now) if target is State.CANCELED else _with(item, STATE, "CS", target)
    )
    return changed, (_state_event(changed),)


def _check_performed(item: Json) -> None:
    performed = first_value(item, PERFORMED) or {}
    missing = [name for tag, name in REQUIRED_AT_END.items() if not first_value(performed, tag)]
    if missing:
        raise WrongState(
            f"UnifiedProcedureStepPerformedProcedureSequence lacks {', '.join(missing)}.",
            "Update the work item first.",
        )


def cancel_requested(
    item: Json, request: Json, requestor: str, now: str
) -> tuple[Json, tuple[Event, ...]]:
    """Request the cancellation of a work item, without being its performer.

    An item that nobody has begun is canceled at once. Otherwise its performer is told, and decides.

    Raises:
        AlreadyThere: it is canceled already.
        WrongState: it is completed.
    """
    state = state_of(item)
    if state is State.CANCELED:
        raise AlreadyThere("The UPS is already in the requested state of CANCELED.")
    if state is State.COMPLETED:
        raise WrongState("The work item is COMPLETED.", "It can no longer be canceled.")
    reasons = {tag: request[tag] for tag in (REASON, REASON_CODES) if tag in request}
    if state is State.IN_PROGRESS:
        contact = {tag: request[tag] for tag in ("0074100A", "0074100C") if tag in request}
        told = _with({**reasons, **contact}, "00741236", "AE", requestor)
        return item, (Event(EventType.CANCEL_REQUESTED, told),)
    begun = _with(item, STATE, "CS", State.IN_PROGRESS)
    canceled = _canceled(item, reasons, now)
    return canceled, (_state_event(begun), _state_event(canceled))
