"""The PDUs of the DICOM upper layer, and their encoding (PS3.8 9.3, PS3.7 annex D).

There are seven. Six are classes here, which `encode` writes and `pdu_reader` reads. P-DATA-TF has
no class, because a data set is never held in memory as a whole: its parts are received as
`PdvFragment`s, and sent after a header from `data_pdu_header`.
"""

import struct
from enum import IntEnum
from typing import assert_never

from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen

APPLICATION_CONTEXT = "1.2.840.10008.3.1.1.1"
"""The DICOM application context name (PS3.7 A.2.1)."""

PROTOCOL_VERSION = 1
"""Bit 0 stands for version 1, the only one (PS3.8 9.3.2)."""

TITLE_BYTES = 16
"""Size of an AE title in A-ASSOCIATE-RQ and -AC (PS3.8 9.3.2)."""

PDV_HEADER_BYTES = 6
"""Item length, presentation context ID and message control header (PS3.8 9.3.5.1, E.2)."""


class PduType(IntEnum):
    """PDU types (PS3.8 9.3.1)."""

    ASSOCIATE_RQ = 1
    ASSOCIATE_AC = 2
    ASSOCIATE_RJ = 3
    DATA = 4
    RELEASE_RQ = 5
    RELEASE_RP = 6
    ABORT = 7


class ItemType(IntEnum):
    """Types of the items in A-ASSOCIATE-RQ and -AC (PS3.8 9.3.2, D.1; PS3.7 D.3.3)."""

    APPLICATION_CONTEXT = 0x10
    CONTEXT_RQ = 0x20
    CONTEXT_AC = 0x21
    ABSTRACT_SYNTAX = 0x30
    TRANSFER_SYNTAX = 0x40
    USER_INFORMATION = 0x50
    MAXIMUM_LENGTH = 0x51
    IMPLEMENTATION_CLASS = 0x52
    ASYNC_OPERATIONS = 0x53
    ROLE_SELECTION = 0x54
    IMPLEMENTATION_VERSION = 0x55
    EXTENDED = 0x56


class Result(IntEnum):
    """Result of one proposed presentation context (PS3.8 table 9-18)."""

    ACCEPTED = 0
    USER_REJECTION = 1
    NO_REASON = 2
    ABSTRACT_SYNTAX_NOT_SUPPORTED = 3
    TRANSFER_SYNTAXES_NOT_SUPPORTED = 4


class ProposedContext(Frozen):
    """A presentation context as the requestor proposes it (PS3.8 9.3.2.2)."""

    id: int
    abstract_syntax: str
    transfer_syntaxes: tuple[str, ...]


class ContextResult(Frozen):
    """The acceptor's answer to a proposed presentation context (PS3.8 9.3.3.2)."""

    id: int
    result: int
    """A `Result`, or another number that a peer has sent."""
    transfer_syntax: str
    """The accepted transfer syntax; only significant if the context is accepted."""


class RoleSelection(Frozen):
    """SCP/SCU role selection for one SOP class (PS3.7 D.3.3.4): roles of the requestor."""

    sop_class: str
    scu: bool
    scp: bool


class ExtendedNegotiation(Frozen):
    """SOP class extended negotiation (PS3.7 D.3.3.5); each service class defines the bytes."""

    sop_class: str
    information: bytes


class UserInformation(Frozen):
    """The user information item (PS3.8 9.3.2.3, PS3.7 D.3.3).

    Common extended negotiation, which has no answer, is ignored. So is a user identity: an answer
    would confirm it, and this node does not check it (D.3.3.6, D.3.3.7).
    """

    max_length: int
    """Maximum length of a P-DATA-TF that the sender of this item accepts (PS3.8 D.1).

    It excludes the first 6 bytes of the PDU; 0 means no limit.
    """
    implementation_class: str
    implementation_version: str = ""
    async_operations: tuple[int, int] | None = None
    """The asynchronous operations window: invoked, performed.

    None means one operation each, and gets no answer.
    """
    roles: tuple[RoleSelection, ...] = ()
    extended: tuple[ExtendedNegotiation, ...] = ()


class AssociateRequest(Frozen):
    """A-ASSOCIATE-RQ (PS3.8 9.3.2)."""

    called: str
    calling: str
    contexts: tuple[ProposedContext, ...]
    user: UserInformation
    application_context: str = APPLICATION_CONTEXT
    version: int = PROTOCOL_VERSION


class AssociateAccept(Frozen):
    """A-ASSOCIATE-AC (PS3.8 9.3.3). The titles are those of the request, and have no meaning."""

    called: str
    calling: str
    contexts: tuple[ContextResult, ...]
    user: UserInformation
    application_context: str = APPLICATION_CONTEXT
    version: int = PROTOCOL_VERSION


class AssociateReject(Frozen):
    """A-ASSOCIATE-RJ (PS3.8 9.3.4)."""

    result: int
    """1 permanent, 2 transient."""
    source: int
    """1 service user, 2 service provider (ACSE), 3 service provider (presentation)."""
    reason: int


class ReleaseRequest(Frozen):
    """A-RELEASE-RQ (PS3.8 9.3.6)."""


class ReleaseReply(Frozen):
    """A-RELEASE-RP (PS3.8 9.3.7)."""


class Abort(Frozen):
    """A-ABORT (PS3.8 9.3.8)."""

    source: int
    """0 service user, 2 service provider."""
    reason: int = 0
    """If the service provider aborts: 0 not specified, 1 unrecognized PDU, 2 unexpected PDU, 4
    unrecognized PDU parameter, 5 unexpected PDU parameter, 6 invalid PDU parameter value."""


Pdu = (
    AssociateRequest | AssociateAccept | AssociateReject | ReleaseRequest | ReleaseReply | Abort
)  # fmt: skip


class PdvFragment(Frozen):
    """A part of a message as it was received: one PDV, or a part of one (PS3.8 9.3.5, E.2)."""

    context: int
    command: bool
    """Whether the fragment belongs to a command set, and not to a data set."""
    last: bool
    """Whether the fragment is the last of its command set or data set."""
    data: memoryview
    """The fragment's bytes; valid until `PduReader.feed` is called again."""


# ---------------------------------------------------------------- rejections

NO_REASON_GIVEN = AssociateReject(1, 1, 1)
APPLICATION_CONTEXT_NOT_SUPPORTED = AssociateReject(1, 1, 2)
CALLING_TITLE_NOT_RECOGNIZED = AssociateReject(1, 1, 3)
CALLED_TITLE_NOT_RECOGNIZED = AssociateReject(1, 1, 7)
PROTOCOL_VERSION_NOT_SUPPORTED = AssociateReject(1, 2, 2)
LOCAL_LIMIT_EXCEEDED = AssociateReject(2, 3, 2)
"""The rejection when a limit on associations is reached (PS3.8 table 9-21)."""

_REJECT_REASONS = {
    (1, 1): phrase("no reason given"),
    (1, 2): phrase("application context name not supported"),
    (1, 3): phrase("calling AE title not recognized"),
    (1, 7): phrase("called AE title not recognized"),
    (2, 1): phrase("no reason given by the provider"),
    (2, 2): phrase("protocol version not supported"),
    (3, 1): phrase("temporary congestion"),
    (3, 2): phrase("local limit exceeded"),
}
"""The terms of PS3.8 table 9-21, by source and reason."""


def describe_reject(reject: AssociateReject) -> str:
    """Describe a rejection in the terms of PS3.8 table 9-21."""
    result = phrase("permanent") if reject.result == 1 else phrase("transient")
    reason = _REJECT_REASONS.get((reject.source, reject.reason))
    return phrase(
        "{result}: {reason}",
        result=result,
        reason=reason
        or phrase("source {source}, reason {reason}", source=reject.source, reason=reject.reason),
    )


# ---------------------------------------------------------------- encoding


def encode(pdu: Pdu) -> bytes:
    """Encode a PDU."""
    match pdu:
        case AssociateRequest():
            contexts = b"".join(map(_proposed_context, pdu.contexts))
            return _associate(PduType.ASSOCIATE_RQ, pdu, contexts)
        case AssociateAccept():
            contexts = b"".join(map(_context_result, pdu.contexts))
            return _associate(PduType.ASSOCIATE_AC, pdu, contexts)
        case AssociateReject():
            body = struct.pack("BBBB", 0, pdu.result, pdu.source, pdu.reason)
            return _pdu(PduType.ASSOCIATE_RJ, body)
        case ReleaseRequest():
            return _pdu(PduType.RELEASE_RQ, bytes(4))
        case ReleaseReply():
            return _pdu(PduType.RELEASE_RP, bytes(4))
        case Abort():
            return _pdu(PduType.ABORT, struct.pack("BBBB", 0, 0, pdu.source, pdu.reason))
        case _:
            assert_never(pdu)


def data_pdu_header(context: int, *, command: bool, last: bool, size: int) -> bytes:
    """Encode the header of a P-DATA-TF with one PDV, for `size` bytes of a message."""
    control = command | last << 1
    return struct.pack(
        ">BBLLBB", PduType.DATA, 0, size + PDV_HEADER_BYTES, size + 2, context, control
    )  # fmt: skip


def max_fragment_bytes(max_length: int, limit: int) -> int:
    """Compute how many bytes of a message fit into one P-DATA-TF.

    `max_length` is the peer's maximum length, and `limit` ours. The result is even, because
    fragments must be (PS3.8 E.2).
    """
    length = min(max_length, limit) if max_length else limit
    return (length - PDV_HEADER_BYTES) & ~1


def _pdu(kind: PduType, body: bytes) -> bytes:
    return struct.pack(">BBL", kind, 0, len(body)) + body


def _associate(kind: PduType, pdu: AssociateRequest | AssociateAccept, contexts: bytes) -> bytes:
    called = _title(pdu.called)
    calling = _title(pdu.calling)
    fixed = struct.pack(">HH16s16s32x", pdu.version, 0, called, calling)
    name = _uid_item(ItemType.APPLICATION_CONTEXT, pdu.application_context)
    return _pdu(kind, fixed + name + contexts + _user_information(pdu.user))


def _title(title: str) -> bytes:
    return title.encode("ascii").ljust(TITLE_BYTES)


def _item(kind: ItemType, body: bytes) -> bytes:
    return struct.pack(">BBH", kind, 0, len(body)) + body


def _uid_item(kind: ItemType, uid: str) -> bytes:
    return _item(kind, uid.encode("ascii"))


def _proposed_context(context: ProposedContext) -> bytes:
    abstract = _uid_item(ItemType.ABSTRACT_SYNTAX, context.abstract_syntax)
    transfer = [_uid_item(ItemType.TRANSFER_SYNTAX, uid) for uid in context.transfer_syntaxes]
    return _item(ItemType.CONTEXT_RQ, bytes((context.id, 0, 0, 0)) + abstract + b"".join(transfer))


def _context_result(context: ContextResult) -> bytes:
    syntax = _uid_item(ItemType.TRANSFER_SYNTAX, context.transfer_syntax)
    return _item(ItemType.CONTEXT_AC, bytes((context.id, 0, context.result, 0)) + syntax)


def _user_information(user: UserInformation) -> bytes:
    parts = [
        _item(ItemType.MAXIMUM_LENGTH, struct.pack(">L", user.max_length)),
        _uid_item(ItemType.IMPLEMENTATION_CLASS, user.implementation_class),
    ]
    if user.async_operations is not None:
        parts.append(_item(ItemType.ASYNC_OPERATIONS, struct.pack(">HH", *user.async_operations)))
    parts.extend(
        _item(ItemType.ROLE_SELECTION, _sized_uid(role.sop_class) + bytes((role.scu, role.scp)))
        for role in user.roles
    )
    if user.implementation_version:
        parts.append(_uid_item(ItemType.IMPLEMENTATION_VERSION, user.implementation_version))
    parts.extend(
        _item(ItemType.EXTENDED, _sized_uid(extended.sop_class) + extended.information)
        for extended in user.extended
    )
    return _item(ItemType.USER_INFORMATION, b"".join(parts))


def _sized_uid(uid: str) -> bytes:
    return struct.pack(">H", len(uid)) + uid.encode("ascii")
