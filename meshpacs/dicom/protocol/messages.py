"""DIMSE messages: command sets, and how messages are divided into fragments (PS3.7, PS3.8 annex E).

A message is a command set and, for some, a data set. A command set is a list of elements of group
0000 in implicit little endian (PS3.7 6.3.1). Here it is an object of a subclass of `Command`, which
`encode` and `decode` translate. `MessageReader` puts messages together from fragments, and
`command_pdus` and `data_pdus` divide them.
"""

import struct
from collections.abc import Container, Iterator, Mapping
from typing import Any, ClassVar

from meshpacs.common.limits import MAX_COMMAND_BYTES, MAX_UID_CHARACTERS
from meshpacs.common.structs import Frozen
from meshpacs.dataset.encoding import padded
from meshpacs.dicom.protocol.pdu import PdvFragment, data_pdu_header
from meshpacs.dicom.protocol.statuses import MalformedMessage

NO_DATA_SET = 0x0101
"""Command Data Set Type without a data set; any other value means that one follows (PS3.7 E.1)."""

DATA_SET = 0x0001

MEDIUM = 0x0000
"""Priority (PS3.7 E.1); LOW is 2, HIGH 1."""

MAX_TEXT = 64
"""Characters of an LO, such as the Error Comment (PS3.5 6.2)."""

Value = int | str | tuple[int, ...]

US = "US"
UI = "UI"
AE = "AE"
LO = "LO"
AT = "AT"

ELEMENTS: Mapping[str, tuple[int, str]] = {
    "sop_class": (0x0002, UI),
    "requested_sop_class": (0x0003, UI),
    "message_id": (0x0110, US),
    "responded_id": (0x0120, US),
    "destination": (0x0600, AE),
    "priority": (0x0700, US),
    "status": (0x0900, US),
    "offending": (0x0901, AT),
    "comment": (0x0902, LO),
    "error_id": (0x0903, US),
    "sop_uid": (0x1000, UI),
    "requested_sop_uid": (0x1001, UI),
    "event_type": (0x1002, US),
    "action_type": (0x1008, US),
    "remaining": (0x1020, US),
    "completed": (0x1021, US),
    "failed": (0x1022, US),
    "warning": (0x1023, US),
    "originator": (0x1030, AE),
    "originator_id": (0x1031, US),
}
"""Element number in group 0000, and VR, of each field of the classes (PS3.7 table E.1-1)."""

COMMAND_FIELD = 0x0100
DATA_SET_TYPE = 0x0800


# ---------------------------------------------------------------- the messages


class Command(Frozen, kw_only=True):
    """The command set of any message."""

    FIELD: ClassVar[int]
    """Command Field (0000,0100)."""
    REQUIRED: ClassVar[frozenset[str]] = frozenset()
    """Fields that a peer must send. Others that PS3.7 requires are sometimes missing in practice,
    and are not needed."""
    REQUIRES_DATA: ClassVar[bool] = False
    """Whether a data set must follow."""

    has_data: bool = False
    """Whether a data set follows."""


class Request(Command, kw_only=True):
    """Any request but C-CANCEL."""

    REQUIRED = frozenset({"message_id", "sop_class"})
    message_id: int = 0
    sop_class: str = ""


class Response(Command, kw_only=True):
    """Any response."""

    REQUIRED = frozenset({"responded_id", "status"})
    responded_id: int = 0
    """Message ID of the request."""
    sop_class: str = ""
    status: int = 0
    comment: str = ""
    """Error Comment, which must not contain any value of a data set."""
    offending: tuple[int, ...] = ()
    """Tags of the Offending Element."""


class EchoRequest(Request, kw_only=True):
    """C-ECHO-RQ (PS3.7 9.3.5.1)."""

    FIELD = 0x0030


class EchoResponse(Response, kw_only=True):
    """C-ECHO-RSP (PS3.7 9.3.5.2)."""

    FIELD = 0x8030


class StoreRequest(Request, kw_only=True):
    """C-STORE-RQ (PS3.7 9.3.1.1)."""

    FIELD = 0x0001
    REQUIRED = Request.REQUIRED | {"sop_uid"}
    REQUIRES_DATA = True
    sop_uid: str = ""
    priority: int = MEDIUM
    originator: str = ""
    """Move Originator AE Title, if this is a sub-operation of a C-MOVE."""
    originator_id: int = 0
    """Message ID of that C-MOVE."""


class StoreResponse(Response, kw_only=True):
    """C-STORE-RSP (PS3.7 9.3.1.2)."""

    FIELD = 0x8001
    sop_uid: str = ""


class FindRequest(Request, kw_only=True):
    """C-FIND-RQ (PS3.7 9.3.2.1)."""

    FIELD = 0x0020
    REQUIRES_DATA = True
    priority: int = MEDIUM


class FindResponse(Response, kw_only=True):
    """C-FIND-RSP (PS3.7 9.3.2.2)."""

    FIELD = 0x8020


class GetRequest(Request, kw_only=True):
    """C-GET-RQ (PS3.7 9.3.3.1)."""

    FIELD = 0x0010
    REQUIRES_DATA = True
    priority: int = MEDIUM


class MoveRequest(Request, kw_only=True):
    """C-MOVE-RQ (PS3.7 9.3.4.1)."""

    FIELD = 0x0021
    REQUIRED = Request.REQUIRED | {"destination"}
    REQUIRES_DATA = True
    priority: int = MEDIUM
    destination: str = ""


class RetrieveResponse(Response, kw_only=True):
    """A response with the numbers of sub-operations (PS3.7 tables 9.1-3 and 9.1-4)."""

    remaining: int | None = None
    """Remaining sub-operations; only while pending or if cancelled (PS3.7 9.1.4.1.7)."""
    completed: int | None = None
    failed: int | None = None
    warning: int | None = None


class GetResponse(RetrieveResponse, kw_only=True):
    """C-GET-RSP (PS3.7 9.3.3.2)."""

    FIELD = 0x8010


class MoveResponse(RetrieveResponse, kw_only=True):
    """C-MOVE-RSP (PS3.7 9.3.4.2)."""

    FIELD = 0x8021


class CancelRequest(Command, kw_only=True):
    """C-CANCEL-RQ (PS3.7 9.3.2.3): ends the operation of the request `responded_id`."""

    FIELD = 0x0FFF
    REQUIRED = frozenset({"responded_id"})
    responded_id: int = 0


class ActionRequest(Request, kw_only=True):
    """N-ACTION-RQ (PS3.7 10.3.4.1)."""

    FIELD = 0x0130
    REQUIRED = frozenset({"message_id", "requested_sop_class", "requested_sop_uid", "action_type"})
    requested_sop_class: str = ""
    requested_sop_uid: str = ""
    action_type: int = 0


class ActionResponse(Response, kw_only=True):
    """N-ACTION-RSP (PS3.7 10.3.4.2)."""

    FIELD = 0x8130
    sop_uid: str = ""
    action_type: int | None = None


class EventReportRequest(Request, kw_only=True):
    """N-EVENT-REPORT-RQ (PS3.7 10.3.1.1)."""

    FIELD = 0x0100
    REQUIRED = frozenset({"message_id", "sop_class", "sop_uid", "event_type"})
    sop_uid: str = ""
    event_type: int = 0


class EventReportResponse(Response, kw_only=True):
    """N-EVENT-REPORT-RSP (PS3.7 10.3.1.2)."""

    FIELD = 0x8100
    sop_uid: str = ""
    event_type: int | None = None


class CreateRequest(Request, kw_only=True):
    """N-CREATE-RQ (PS3.7 10.3.5.1)."""

    FIELD = 0x0140
    sop_uid: str = ""


class CreateResponse(Response, kw_only=True):
    """N-CREATE-RSP (PS3.7 10.3.5.2)."""

    FIELD = 0x8140
    sop_uid: str = ""
    error_id: int | None = None


class SetRequest(Request, kw_only=True):
    """N-SET-RQ (PS3.7 10.3.3.1)."""

    FIELD = 0x0120
    REQUIRED = frozenset({"message_id", "requested_sop_class", "requested_sop_uid"})
    requested_sop_class: str = ""
    requested_sop_uid: str = ""


class SetResponse(Response, kw_only=True):
    """N-SET-RSP (PS3.7 10.3.3.2)."""

    FIELD = 0x8120
    sop_uid: str = ""
    error_id: int | None = None


class UnknownRequest(Request, kw_only=True):
    """A request that this node does not support."""

    FIELD = -1
    REQUIRED = frozenset({"message_id"})
    field: int = 0


class UnknownResponse(Response, kw_only=True):
    """The response to an `UnknownRequest`."""

    FIELD = -1
    field: int = 0


COMMANDS: Mapping[int, type[Command]] = {
    kind.FIELD: kind
    for kind in (
        EchoRequest, EchoResponse, StoreRequest, StoreResponse, FindRequest, FindResponse,
        GetRequest, GetResponse, MoveRequest, MoveResponse, CancelRequest, ActionRequest,
        ActionResponse, EventReportRequest, EventReportResponse, CreateRequest, CreateResponse,
        SetRequest, SetResponse,
    )
}  # fmt: skip

_KINDS: list[type[Command]] = [*COMMANDS.values(), UnknownRequest, UnknownResponse]
_FIELDS: Mapping[type[Command], tuple[tuple[int, str, str], ...]] = {
    kind: tuple(sorted((*ELEMENTS[f], f) for f in kind.__struct_fields__ if f in ELEMENTS))
    for kind in _KINDS
}
"""Element, VR and name of the fields of each class, in the order in which they are sent."""


# ---------------------------------------------------------------- encoding


def encode(command: Command) -> bytes:
    """Encode a command set."""
    field = command.FIELD
    if isinstance(command, UnknownRequest | UnknownResponse):
        field = command.field
    elements = {
        COMMAND_FIELD: struct.pack("<H", field),
        DATA_SET_TYPE: struct.pack("<H", DATA_SET if command.has_data else NO_DATA_SET),
    }
    for element, vr, name in _FIELDS[type(command)]:
        value = getattr(command, name)
        if value is None or (value in {"", ()} and name not in command.REQUIRED):
            continue
        if name == "originator_id" and not getattr(command, "originator", ""):
            continue
        elements[element] = _encode_value(vr, value)
    body = b"".join(
        struct.pack("<HHL", 0, element, len(value)) + value
        for element, value in sorted(elements.items())
    )
    group_length = struct.pack("<HHLL", 0, 0, 4, len(body))
    return group_length + body


def _encode_value(vr: str, value: Value) -> bytes:
    if isinstance(value, int):
        return struct.pack("<H", value)
    if isinstance(value, tuple):
        return b"".join(struct.pack("<HH", tag >> 16, tag & 0xFFFF) for tag in value)
    raw = value.encode("ascii", "replace")
    if vr == LO:
        raw = raw[:MAX_TEXT]
    return padded(vr, raw)


def decode(data: bytes | bytearray | memoryview) -> Command:
    """Decode a command set.

    Raises:
        MalformedMessage: the error names the element; the association must be aborted.
    """
    elements = _elements(memoryview(data))
    field = _number(elements, COMMAND_FIELD, "Command Field")
    has_data = _number(elements, DATA_SET_TYPE, "Command Data Set Type") != NO_DATA_SET
    kind = COMMANDS.get(field)
    if kind is not None:
        if kind.REQUIRES_DATA and not has_data:
            raise MalformedMessage(f"A {kind.__name__} has no data set.")
        return kind(has_data=has_data, **_values(kind, elements))
    if field & 0x8000:
        raise MalformedMessage(f"A response with the Command Field {field:04X} was not requested.")
    return UnknownRequest(has_data=has_data, field=field, **_values(UnknownRequest, elements))


def _elements(data: memoryview) -> dict[int, memoryview]:
    """Return the values of the elements of group 0000 by element number."""
    elements: dict[int, memoryview] = {}
    while data:
        if len(data) < 8:
            raise MalformedMessage("A command set ends within the header of an element.")
        group, element, length = struct.unpack_from("<HHL", data)
        if group != 0 and not elements:
            tag = f"({group:04X},{element:04X})"
            raise MalformedMessage(f"A command set begins with the element {tag}.")
        if len(data) < 8 + length:
            tag = f"({group:04X},{element:04X})"
            raise MalformedMessage(f"The element {tag} is longer than the rest of its command set.")
        if group == 0:
            elements[element] = data[8 : 8 + length]
        # Elements of other groups after them are ignored: Orthanc 1.10 sends the Failed SOP
        # Instance UID List of a C-GET there, and not in the data set (observed).
        data = data[8 + length :]
    return elements


def _number(elements: Mapping[int, memoryview], element: int, name: str) -> int:
    raw = elements.get(element)
    if raw is None or len(raw) != 2:
        raise MalformedMessage(f"A command set has no valid {name} (0000,{element:04X}).")
    return int.from_bytes(raw, "little")


def _values(kind: type[Command], elements: Mapping[int, memoryview]) -> dict[str, Any]:
    values: dict[str, Value] = {}
    for element, vr, name in _FIELDS[kind]:
        raw = elements.get(element)
        if not raw:
            if name in kind.REQUIRED:
                raise MalformedMessage(f"A {kind.__name__} lacks (0000,{element:04X}).")
        elif vr == US:
            values[name] = _number(elements, element, name)
        elif vr == AT:
            values[name] = tuple(
                group << 16 | number
                for group, number in struct.iter_unpack("<HH", raw[: len(raw) // 4 * 4])
            )
        else:
            values[name] = _text(vr, bytes(raw), element)
    return values


def _text(vr: str, raw: bytes, element: int) -> str:
    text = raw.decode("ascii", "replace").strip(" \0")
    # UIDs and AE titles are stored, shown and sent back; an Error Comment may contain anything.
    if vr != LO and (not raw.isascii() or not text.isprintable() or len(text) > MAX_UID_CHARACTERS):
        raise MalformedMessage(f"The element (0000,{element:04X}) is not a valid {vr}.")
    return text


# ---------------------------------------------------------------- messages and fragments


class ReceivedCommand(Frozen):
    """A command set, received completely. If it `has_data`, fragments of a data set follow."""

    context: int
    """Presentation context ID."""
    command: Command


class DataSetFragment(Frozen):
    """A fragment of the data set that belongs to the last command set."""

    data: memoryview
    """The fragment's bytes; valid as long as the data of the `PdvFragment`."""
    last: bool


class MessageReader:
    """Reads the messages of one peer on one association.

    Command sets are held until they are complete; fragments of data sets are passed on.
    """

    def __init__(self, contexts: Container[int]) -> None:
        """`contexts` are the IDs of the accepted presentation contexts."""
        self._contexts = contexts
        self._command = bytearray()
        """The part of a command set that was received."""
        self._context = 0
        """Presentation context ID of the current message; 0 between messages."""
        self._expects_data = False

    @property
    def mid_message(self) -> bool:
        """Whether a part of a message was received, but not all of it."""
        return self._context != 0

    def take(self, fragment: PdvFragment) -> ReceivedCommand | DataSetFragment | None:
        """Add a fragment; return None while a command set is not complete.

        Raises:
            MalformedMessage: the association must be aborted.
        """
        if fragment.context not in self._contexts:
            raise MalformedMessage(f"The presentation context {fragment.context} is not accepted.")
        if self._context and fragment.context != self._context:
            raise MalformedMessage("A message began before the previous one was complete.")
        if fragment.command is self._expects_data:
            raise MalformedMessage("A command set and a data set came in the wrong order.")
        self._context = fragment.context
        if self._expects_data:
            if fragment.last:
                self._context = 0
                self._expects_data = False
            return DataSetFragment(fragment.data, fragment.last)
        if len(self._command) + len(fragment.data) > MAX_COMMAND_BYTES:
            raise MalformedMessage(f"A command set has more than {MAX_COMMAND_BYTES} bytes.")
        self._command += fragment.data
        if not fragment.last:
            return None
        command = decode(self._command)
        self._command = bytearray()
        self._expects_data = command.has_data
        if not self._expects_data:
            self._context = 0
        return ReceivedCommand(fragment.context, command)


def command_pdus(context: int, command: Command, max_fragment: int) -> bytes:
    """Encode a command set as P-DATA-TF PDUs, each with at most `max_fragment` bytes of it."""
    pdus = data_pdus(context, encode(command), max_fragment, command=True)
    return b"".join(header + data for header, data in pdus)


def data_pdus(
    context: int,
    data: bytes | memoryview,
    max_fragment: int,
    *,
    command: bool = False,
    last: bool = True,
) -> Iterator[tuple[bytes, memoryview]]:
    """Divide data into P-DATA-TF PDUs, each with at most `max_fragment` bytes of it.

    Returns header and data of each PDU. `last` tells whether the data set ends with this data.
    """
    view = memoryview(data)
    start = 0
    while True:
        part = view[start : start + max_fragment]
        start += len(part)
        ends = start >= len(view)
        yield data_pdu_header(context, command=command, last=last and ends, size=len(part)), part
        if ends:
            return
