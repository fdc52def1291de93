"""Decodes PDUs from a stream of bytes, however it is divided (PS3.8 9.3).

Only headers and small PDUs are buffered, each within its limit; the data of a P-DATA-TF is returned
as views of the bytes that were fed. Each length is checked against the PDU or item around it. Items
of unknown type and reserved bytes are ignored, as PS3.8 9.3.1 requires.
"""

import struct
from collections.abc import Callable, Iterator, Sized
from functools import lru_cache
from typing import TypeVar

from meshpacs.common import limits
from meshpacs.common.errors import PeerFault
from meshpacs.dicom.protocol.pdu import (
    PDV_HEADER_BYTES,
    TITLE_BYTES,
    Abort,
    AssociateAccept,
    AssociateReject,
    AssociateRequest,
    ContextResult,
    ExtendedNegotiation,
    ItemType,
    Pdu,
    PduType,
    PdvFragment,
    ProposedContext,
    ReleaseReply,
    ReleaseRequest,
    RoleSelection,
    UserInformation,
)
from meshpacs.dicom.protocol.statuses import MalformedPdu, PduTooLarge, UnexpectedTls, UnknownPdu

HEADER_BYTES = 6
"""Type, reserved byte and length of every PDU."""

SMALL_BYTES = 4
"""Length of A-ASSOCIATE-RJ, A-RELEASE-RQ, A-RELEASE-RP and A-ABORT."""

LENGTH_LIMITS = {
    PduType.ASSOCIATE_RQ: limits.MAX_ASSOCIATE_BYTES,
    PduType.ASSOCIATE_AC: limits.MAX_ASSOCIATE_BYTES,
    PduType.ASSOCIATE_RJ: SMALL_BYTES,
    PduType.RELEASE_RQ: SMALL_BYTES,
    PduType.RELEASE_RP: SMALL_BYTES,
    PduType.ABORT: SMALL_BYTES,
}

REMEMBERED_ITEMS = 1024
REMEMBERED_BYTES = 1024
"""The number of decoded items of one kind that are kept, and the length of the longest."""

FIXED_BYTES = 68
"""Version, AE titles and reserved bytes at the start of A-ASSOCIATE-RQ and -AC (PS3.8 9.3.2)."""

UID_CHARACTERS = 64
"""Maximum length of a UID (PS3.5 9.1)."""

TLS_RECORDS = (0x15, 0x16)
"""First byte of TLS: an alert or a handshake (RFC 8446 5.1). No PDU has these types."""

T = TypeVar("T")


# ---------------------------------------------------------------- the stream


class PduReader:
    """Decodes the bytes that one peer sends."""

    def __init__(self, max_length: int = limits.MAX_PDU_BYTES) -> None:
        """`max_length` is the maximum length of a P-DATA-TF that was sent to the peer."""
        self._max_length = max_length
        self._held = bytearray()
        """A header or small PDU that is not complete yet."""
        self._type: PduType | None = None
        """Type of the current PDU; None between PDUs."""
        self._pdu_left = 0
        """Bytes of the current PDU that are still to be read."""
        self._pdv_left = 0
        """Bytes of the current PDV that are still to be read."""
        self._context = 0
        self._control = 0
        """Message control header of the current PDV (PS3.8 E.2)."""
        self._fault: PeerFault | None = None

    def feed(self, data: memoryview) -> Iterator[Pdu | PdvFragment]:
        """Decode these bytes while the iterator is used; use it up before the next call.

        Raises (while iterated):
            PeerFault: the stream breaks PS3.8. What came before is valid, and any later call raises
                the same error.
        """
        if self._fault is not None:
            raise self._fault
        try:
            yield from self._decode(data)
        except PeerFault as fault:
            self._fault = fault
            raise

    def _decode(self, data: memoryview) -> Iterator[Pdu | PdvFragment]:
        while True:
            if self._type is None:
                header, data = self._take(data, HEADER_BYTES)
                if header is None:
                    return
                self._begin_pdu(header)
            elif self._type is not PduType.DATA:
                body, data = self._take(data, self._pdu_left)
                if body is None:
                    return
                kind = self._type
                self._type = None
                self._pdu_left = 0
                yield _pdu(kind, body)
            elif self._pdv_left:
                if not data:
                    return
                fragment = data[: self._pdv_left]
                data = data[self._pdv_left :]
                self._pdu_left -= len(fragment)
                self._pdv_left -= len(fragment)
                yield self._fragment(fragment)
            elif self._pdu_left:
                if self._pdu_left < PDV_HEADER_BYTES:
                    raise MalformedPdu("A P-DATA-TF has bytes after its last PDV.")
                header, data = self._take(data, PDV_HEADER_BYTES)
                if header is None:
                    return
                self._begin_pdv(header)
                if not self._pdv_left:
                    yield self._fragment(data[:0])
            else:
                self._type = None

    def _take(self, data: memoryview, size: int) -> tuple[memoryview | None, memoryview]:
        """Return `size` bytes, or None until all have arrived, and the data after them."""
        if not self._held and len(data) >= size:
            return data[:size], data[size:]
        missing = size - len(self._held)
        self._held += data[:missing]
        if len(self._held) < size:
            return None, data[:0]
        complete = memoryview(self._held)
        self._held = bytearray()
        return complete, data[missing:]

    def _begin_pdu(self, header: memoryview) -> None:
        number, length = struct.unpack(">BxL", header)
        try:
            kind = PduType(number)
        except ValueError:
            if number in TLS_RECORDS:
                raise UnexpectedTls(
                    "It speaks TLS to a port for DICOM without TLS.",
                    "Set it to the port for TLS, or switch TLS off there.",
                ) from None
            raise UnknownPdu(
                f"DICOM has no PDU of type {number:02X}H.",
                "Check that the system is set to use DICOM, without TLS, on this port.",
            ) from None
        if kind is PduType.DATA:
            if length > self._max_length:
                raise PduTooLarge(
                    f"A P-DATA-TF has {length} bytes, more than the maximum of {self._max_length}."
                )
            if length < PDV_HEADER_BYTES:
                raise MalformedPdu(f"A P-DATA-TF of {length} bytes has no PDV.")
        else:
            if length > LENGTH_LIMITS[kind]:
                raise PduTooLarge(f"A PDU of type {number:02X}H has {length} bytes.")
            if LENGTH_LIMITS[kind] == SMALL_BYTES and length != SMALL_BYTES:
                raise MalformedPdu(f"A PDU of type {number:02X}H has {length} bytes, not 4.")
        self._type = kind
        self._pdu_left = length

    def _begin_pdv(self, header: memoryview) -> None:
        length, self._context, self._control = struct.unpack(">LBB", header)
        if length < 2 or length + 4 > self._pdu_left:
            raise MalformedPdu(f"A PDV of {length} bytes is in a PDU with {self._pdu_left} left.")
        if self._context % 2 == 0:
            raise MalformedPdu(f"The presentation context ID {self._context} of a PDV is even.")
        self._pdu_left -= PDV_HEADER_BYTES
        self._pdv_left = length - 2

    def _fragment(self, data: memoryview) -> PdvFragment:
        last = bool(self._control & 2) and not self._pdv_left
        return PdvFragment(self._context, bool(self._control & 1), last, data)


def _pdu(kind: PduType, body: memoryview) -> Pdu:
    match kind:
        case PduType.ASSOCIATE_RQ:
            request = AssociateRequest(*_associate(body, ItemType.CONTEXT_RQ, _proposed_context))
            if not 0 < len(request.contexts) == len({context.id for context in request.contexts}):
                what = "An A-ASSOCIATE-RQ has no presentation contexts, or two with one ID."
                raise MalformedPdu(what)
            return request
        case PduType.ASSOCIATE_AC:
            return AssociateAccept(*_associate(body, ItemType.CONTEXT_AC, _context_result))
        case PduType.ASSOCIATE_RJ:
            return AssociateReject(body[1], body[2], body[3])
        case PduType.RELEASE_RQ:
            return ReleaseRequest()
        case PduType.RELEASE_RP:
            return ReleaseReply()
        case _:
            assert kind is PduType.ABORT, "a P-DATA-TF is read in parts"
            return Abort(body[2], body[3])


# ---------------------------------------------------------------- A-ASSOCIATE-RQ and -AC


def _associate(
    body: memoryview, context_type: ItemType, read_context: Callable[[memoryview], T]
) -> tuple[str, str, tuple[T, ...], UserInformation, str, int]:
    """Return the fields of a request or an acceptance, which differ only in their contexts."""
    if len(body) < FIXED_BYTES:
        raise MalformedPdu("An associate PDU ends within its fixed part.")
    version, called, calling = struct.unpack_from(">H2x16s16s", body)
    application: str | None = None
    user: UserInformation | None = None
    contexts: list[T] = []
    for kind, item in _items(body[FIXED_BYTES:], "an associate PDU"):
        if kind == ItemType.APPLICATION_CONTEXT:
            application = _once(application, _uid(item, "application context"), "application")
        elif kind == context_type:
            _check_count(contexts, limits.MAX_PRESENTATION_CONTEXTS, "presentation contexts")
            contexts.append(read_context(item))
        elif kind == ItemType.USER_INFORMATION:
            user = _once(user, _user_information(item), "user information")
    if user is None:
        raise MalformedPdu("An associate PDU has no user information.")
    return _title(called), _title(calling), tuple(contexts), user, application or "", version


def _title(raw: bytes) -> str:
    """Decode an AE title without its padding, which should be spaces (PS3.8 9.3.2).

    Some programs end it with a null, after which any bytes may follow. An invalid title does not
    make the PDU malformed: no AE has that title, so the acceptor rejects it.
    """
    text = raw.partition(b"\0")[0].decode("latin_1")
    return "".join(c if c.isascii() and c.isprintable() else "\ufffd" for c in text).strip(" ")


def _remembered(read: Callable[[memoryview], T]) -> Callable[[memoryview], T]:
    """Decode each short item only once: an AE proposes the same 120 contexts in each C-GET."""

    @lru_cache(REMEMBERED_ITEMS)
    def read_once(data: bytes) -> T:
        return read(memoryview(data))

    return lambda item: read_once(bytes(item)) if len(item) <= REMEMBERED_BYTES else read(item)


@_remembered
def _proposed_context(item: memoryview) -> ProposedContext:
    context_id = _context_id(item)
    abstract: str | None = None
    transfer: list[str] = []
    for kind, inner in _items(item[4:], "a presentation context"):
        if kind == ItemType.ABSTRACT_SYNTAX:
            abstract = _once(abstract, _uid(inner, "abstract syntax"), "abstract syntax")
        elif kind == ItemType.TRANSFER_SYNTAX:
            _check_count(transfer, limits.MAX_TRANSFER_SYNTAXES, "transfer syntaxes in one context")
            transfer.append(_uid(inner, "transfer syntax"))
    if abstract is None or not transfer:
        raise MalformedPdu(f"The presentation context {context_id} lacks a syntax.")
    return ProposedContext(context_id, abstract, tuple(transfer))


def _context_result(item: memoryview) -> ContextResult:
    context_id = _context_id(item)
    result = item[2]
    syntax = ""
    for kind, inner in _items(item[4:], "a presentation context"):
        # If the context is not accepted, the syntax is not significant and often empty.
        if kind == ItemType.TRANSFER_SYNTAX and result == 0:
            syntax = _uid(inner, "transfer syntax")
    if result == 0 and not syntax:
        raise MalformedPdu(
            f"The accepted presentation context {context_id} has no transfer syntax."
        )
    return ContextResult(context_id, result, syntax)


def _context_id(item: memoryview) -> int:
    if len(item) < 4:
        raise MalformedPdu("A presentation context item ends within its fixed part.")
    if item[0] % 2 == 0:
        raise MalformedPdu(f"The presentation context ID {item[0]} is even.")
    return item[0]


def _user_information(body: memoryview) -> UserInformation:
    max_length: int | None = None
    implementation = ""
    version = ""
    window: tuple[int, int] | None = None
    roles: list[RoleSelection] = []
    extended: list[ExtendedNegotiation] = []
    for kind, item in _items(body, "the user information"):
        if kind == ItemType.MAXIMUM_LENGTH:
            (length,) = _unpack(">L", item, "maximum length")
            max_length = _once(max_length, length, "maximum length")
        elif kind == ItemType.IMPLEMENTATION_CLASS:
            implementation = _uid(item, "implementation class UID")
        elif kind == ItemType.IMPLEMENTATION_VERSION:
            version = _text(item[:TITLE_BYTES], "implementation version").strip(" \0")
        elif kind == ItemType.ASYNC_OPERATIONS:
            invoked, performed = _unpack(">HH", item, "asynchronous operations window")
            window = _once(window, (invoked, performed), "asynchronous operations window")
        elif kind == ItemType.ROLE_SELECTION:
            _check_count(roles, limits.MAX_NEGOTIATION_ITEMS, "role selections")
            roles.append(_role_selection(item))
        elif kind == ItemType.EXTENDED:
            _check_count(extended, limits.MAX_NEGOTIATION_ITEMS, "extended negotiations")
            sop_class, information = _sized(item, "extended negotiation")
            extended.append(ExtendedNegotiation(_uid(sop_class, "SOP class"), bytes(information)))
    return UserInformation(
        # The item is mandatory; without it there is no limit (PS3.8 D.1).
        max_length=max_length or 0,
        implementation_class=implementation,
        implementation_version=version,
        async_operations=window,
        roles=tuple(roles),
        extended=tuple(extended),
    )


@_remembered
def _role_selection(item: memoryview) -> RoleSelection:
    sop_class, roles = _sized(item, "role selection")
    scu, scp = _unpack(">BB", roles, "role selection")
    return RoleSelection(_uid(sop_class, "SOP class"), scu == 1, scp == 1)


# ---------------------------------------------------------------- items and their values


def _items(body: memoryview, where: str) -> Iterator[tuple[int, memoryview]]:
    """Return the type and the content of each item."""
    while body:
        if len(body) < 4:
            raise MalformedPdu(f"The header of an item in {where} is cut off.")
        kind, length = struct.unpack_from(">BxH", body)
        if len(body) < 4 + length:
            raise MalformedPdu(f"The item {kind:02X}H in {where} is longer than the rest of it.")
        yield kind, body[4 : 4 + length]
        body = body[4 + length :]


def _once(earlier: T | None, value: T, what: str) -> T:
    """Return the value of an item that may occur only once."""
    if earlier is not None:
        raise MalformedPdu(f"An associate PDU has its {what} item twice.")
    return value


def _check_count(found: Sized, limit: int, what: str) -> None:
    if len(found) >= limit:
        raise MalformedPdu(f"An associate PDU has more than {limit} {what}.")


def _unpack(form: str, item: memoryview, what: str) -> tuple[int, ...]:
    if len(item) != struct.calcsize(form):
        raise MalformedPdu(f"The {what} item of an associate PDU has {len(item)} bytes.")
    return struct.unpack(form, item)


def _sized(item: memoryview, what: str) -> tuple[memoryview, memoryview]:
    """Return a value that follows its length, and the data after it."""
    end = 2 + int.from_bytes(item[:2], "big")
    if len(item) < end:
        raise MalformedPdu(f"The {what} item of an associate PDU is cut off.")
    return item[2:end], item[end:]


def _uid(raw: memoryview, what: str) -> str:
    # Some programs pad it with a null, which PS3.8 annex F forbids.
    text = _text(raw, what).strip(" \0")
    if not text or len(text) > UID_CHARACTERS:
        raise MalformedPdu(f"The {what} of an associate PDU is not a UID.")
    return text


def _text(raw: memoryview, what: str) -> str:
    data = bytes(raw)
    text = data.decode("latin_1")
    if not data.isascii() or not text.strip("\0").isprintable():
        raise MalformedPdu(f"The {what} of an associate PDU is not ASCII text.")
    return text
