"""Messages of storage commitment, push model (PS3.4 J.3).

The SCU sends an N-ACTION with a Transaction UID and references to instances. When the SCP knows
which of them it keeps, it sends an N-EVENT-REPORT with the same Transaction UID, which lists each
instance as committed or failed. Attributes about storage media are ignored.
"""

from collections.abc import Iterator

from meshpacs.common.instances import InstanceReference
from meshpacs.common.limits import (
    MAX_COMMITMENT_BYTES,
    MAX_COMMITMENT_INSTANCES,
    MAX_UID_CHARACTERS,
)
from meshpacs.common.structs import Frozen
from meshpacs.dataset import encoding
from meshpacs.dataset.attributes import Record, first_text
from meshpacs.dataset.uids import STORAGE_COMMITMENT
from meshpacs.dicom.protocol import statuses
from meshpacs.dicom.protocol.identifiers import RETRIEVE_AE_TITLE
from meshpacs.dicom.protocol.messages import ActionRequest, EventReportRequest

PUSH_MODEL_INSTANCE = "1.2.840.10008.1.20.1.1"
"""The well-known SOP Instance (PS3.4 J.3.5)."""

REQUEST_COMMITMENT = 1
"""Action Type ID (PS3.4 table J.3-1)."""

# Event Type IDs (PS3.4 table J.3-2)
ALL_COMMITTED = 1
FAILURES_EXIST = 2

TRANSACTION_UID = 0x0008_1195
FAILURE_REASON = 0x0008_1197
FAILED_SEQUENCE = 0x0008_1198
REFERENCED_SEQUENCE = 0x0008_1199
REFERENCED_CLASS = 0x0008_1150
REFERENCED_INSTANCE = 0x0008_1155

BOUNDS = encoding.DataSetLimits(
    MAX_COMMITMENT_BYTES,
    elements=6 * MAX_COMMITMENT_INSTANCES + 64,  # an item, its end and four attributes
    items=MAX_COMMITMENT_INSTANCES,
)
"""Limits of a data set with the most instances."""


class CommitmentRequest(Frozen):
    """The data set of an N-ACTION (PS3.4 table J.3-1)."""

    transaction_uid: str
    references: tuple[InstanceReference, ...]
    """The instances, in the order of the request and without duplicates."""


class CommitmentReport(Frozen):
    """The data set of an N-EVENT-REPORT (PS3.4 table J.3-2)."""

    transaction_uid: str
    committed: tuple[InstanceReference, ...]
    failed: tuple[tuple[InstanceReference, int], ...] = ()
    """Instances that are not committed, each with its Failure Reason."""
    retrieve_title: str = ""
    """AE title from which the committed instances can be retrieved."""

    @property
    def event_type(self) -> int:
        """Event Type ID."""
        return FAILURES_EXIST if self.failed else ALL_COMMITTED


# ---------------------------------------------------------------- command sets


def action_request(message_id: int) -> ActionRequest:
    """Make the command set of a request; `write_commitment_request` encodes its data set."""
    return ActionRequest(
        has_data=True,
        message_id=message_id,
        requested_sop_class=STORAGE_COMMITMENT,
        requested_sop_uid=PUSH_MODEL_INSTANCE,
        action_type=REQUEST_COMMITMENT,
    )


def event_report_request(message_id: int, event_type: int) -> EventReportRequest:
    """Make the command set of a report; `write_commitment_report` encodes its data set."""
    return EventReportRequest(
        has_data=True,
        message_id=message_id,
        sop_class=STORAGE_COMMITMENT,
        sop_uid=PUSH_MODEL_INSTANCE,
        event_type=event_type,
    )


def check_action(request: ActionRequest, abstract_syntax: str) -> int | None:
    """Return the status with which an N-ACTION must be refused (PS3.7 10.1.4.1.10), or None.

    `abstract_syntax` is that of its presentation context.
    """
    if request.requested_sop_class != abstract_syntax:
        return statuses.NO_SUCH_CLASS
    if request.requested_sop_uid != PUSH_MODEL_INSTANCE:
        return statuses.NO_SUCH_INSTANCE
    if request.action_type != REQUEST_COMMITMENT:
        return statuses.NO_SUCH_ACTION
    return None if request.has_data else statuses.NO_SUCH_ARGUMENT


def check_event_report(request: EventReportRequest, abstract_syntax: str) -> int | None:
    """Return the status with which to refuse an N-EVENT-REPORT (PS3.7 10.1.1.1.8), or None."""
    if request.sop_class != abstract_syntax:
        return statuses.NO_SUCH_CLASS
    if request.sop_uid != PUSH_MODEL_INSTANCE:
        return statuses.NO_SUCH_INSTANCE
    if request.event_type not in {ALL_COMMITTED, FAILURES_EXIST}:
        return statuses.NO_SUCH_EVENT_TYPE
    return None if request.has_data else statuses.NO_SUCH_ARGUMENT


# ---------------------------------------------------------------- data sets


def read_commitment_request(data: bytes | bytearray, *, explicit: bool) -> CommitmentRequest:
    """Decode the data set of an N-ACTION.

    Raises:
        OversizedIdentifier: it has more instances than `MAX_COMMITMENT_INSTANCES`.
        MalformedIdentifier: the error names the attribute that is missing or invalid.
    """
    record = _read(data, explicit=explicit)
    references = dict.fromkeys(ref for ref, _ in _items(record, REFERENCED_SEQUENCE))
    if not references:
        raise encoding.MalformedIdentifier(
            "Referenced SOP Sequence (0008,1199) is missing or empty."
        )
    return CommitmentRequest(_uid(record, TRANSACTION_UID, "Transaction UID"), tuple(references))


def write_commitment_request(asked: CommitmentRequest, *, explicit: bool) -> bytes:
    """Encode the data set of an N-ACTION."""
    record: Record = {
        TRANSACTION_UID: (asked.transaction_uid,),
        REFERENCED_SEQUENCE: tuple(_item(reference) for reference in asked.references),
    }
    return encoding.write_data_set(record, explicit=explicit)


def read_commitment_report(data: bytes | bytearray, *, explicit: bool) -> CommitmentReport:
    """Decode the data set of an N-EVENT-REPORT.

    Raises:
        MalformedIdentifier: the error names the attribute that is missing or invalid.
    """
    record = _read(data, explicit=explicit)
    return CommitmentReport(
        _uid(record, TRANSACTION_UID, "Transaction UID"),
        tuple(ref for ref, _ in _items(record, REFERENCED_SEQUENCE)),
        tuple((ref, _reason(item)) for ref, item in _items(record, FAILED_SEQUENCE)),
        first_text(record, RETRIEVE_AE_TITLE),
    )


def write_commitment_report(report: CommitmentReport, *, explicit: bool) -> bytes:
    """Encode the data set of an N-EVENT-REPORT, without a sequence that would be empty."""
    record: Record = {TRANSACTION_UID: (report.transaction_uid,)}
    if report.committed:
        record[RETRIEVE_AE_TITLE] = (report.retrieve_title,)
        record[REFERENCED_SEQUENCE] = tuple(_item(reference) for reference in report.committed)
    if report.failed:
        record[FAILED_SEQUENCE] = tuple(
            _item(reference) | {FAILURE_REASON: (str(reason),)}
            for reference, reason in report.failed
        )
    return encoding.write_data_set(record, explicit=explicit)


def _read(data: bytes | bytearray, *, explicit: bool) -> Record:
    return encoding.read_data_set(data, explicit=explicit, default="latin_1", bounds=BOUNDS).record


def _item(reference: InstanceReference) -> Record:
    return {REFERENCED_CLASS: (reference.sop_class,), REFERENCED_INSTANCE: (reference.sop_uid,)}


def _items(record: Record, sequence: int) -> Iterator[tuple[InstanceReference, Record]]:
    """Return the reference in each item of a sequence, and the item."""
    for item in record.get(sequence, ()):
        assert not isinstance(item, str), "the VR is SQ"
        yield (
            InstanceReference(
                _uid(item, REFERENCED_CLASS, "Referenced SOP Class UID"),
                _uid(item, REFERENCED_INSTANCE, "Referenced SOP Instance UID"),
            ),
            item,
        )


def _reason(item: Record) -> int:
    text = first_text(item, FAILURE_REASON)
    if not text:
        raise encoding.MalformedIdentifier("Failure Reason (0008,1197) is missing.")
    return int(text)


def _uid(record: Record, tag: int, what: str) -> str:
    text = first_text(record, tag)
    # Letters are allowed, because de-identified archives have UIDs with letters.
    if not (text.isascii() and text.isprintable() and 1 <= len(text) <= MAX_UID_CHARACTERS):
        raise encoding.MalformedIdentifier(
            f"{what} ({tag >> 16:04X},{tag & 0xFFFF:04X}) is not a UID."
        )
    return text
