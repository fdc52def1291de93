"""Statuses of DIMSE responses, and the errors that a DICOM peer can make."""

from meshpacs.common.errors import PeerFault
from meshpacs.dataset.encoding import MalformedIdentifier
from meshpacs.node.incoming.views import NotStoredReason

# ---------------------------------------------------------------- all services (PS3.7 annex C)

SUCCESS = 0x0000
INVALID_ATTRIBUTE_VALUE = 0x0106
PROCESSING_FAILURE = 0x0110
DUPLICATE_INSTANCE = 0x0111
NO_SUCH_INSTANCE = 0x0112
NO_SUCH_EVENT_TYPE = 0x0113
NO_SUCH_ARGUMENT = 0x0114
INVALID_ARGUMENT = 0x0115
INVALID_INSTANCE = 0x0117
NO_SUCH_CLASS = 0x0118
CLASS_INSTANCE_CONFLICT = 0x0119
MISSING_ATTRIBUTE = 0x0120
MISSING_ATTRIBUTE_VALUE = 0x0121
SOP_CLASS_NOT_SUPPORTED = 0x0122
NO_SUCH_ACTION = 0x0123
NOT_AUTHORIZED = 0x0124
UNRECOGNIZED_OPERATION = 0x0211
RESOURCE_LIMITATION = 0x0213

DUPLICATE_TRANSACTION = 0x0131
"""The Transaction UID is in use (PS3.3 C.14.1.1).

This Failure Reason exists only in storage commitment. The other Failure Reasons have the numbers of
the statuses above.
"""

# ---------------------------------------------------------------- C-STORE (PS3.4 table B.2-1)

STORE_OUT_OF_RESOURCES = 0xA700
STORE_DATA_SET_MISMATCH = 0xA900
"""The data set's SOP class or instance differs from that of the request."""
STORE_CANNOT_UNDERSTAND = 0xC000

STORE_STATUSES = {
    NotStoredReason.NO_ROOM: STORE_OUT_OF_RESOURCES,
    NotStoredReason.MISMATCH: STORE_DATA_SET_MISMATCH,
    NotStoredReason.UNREADABLE: STORE_CANNOT_UNDERSTAND,
    NotStoredReason.FAILED: STORE_OUT_OF_RESOURCES,
}
"""The status of a C-STORE by the reason why the instance was not stored."""

# ---------------------------------------------------------------- C-FIND, C-GET and C-MOVE
# (PS3.4 tables C.4-1 to C.4-3)

PENDING = 0xFF00
PENDING_IGNORED_KEYS = 0xFF01
"""A match of a C-FIND that has ignored some optional keys."""
CANCELLED = 0xFE00
"""Ended by a C-CANCEL."""
SUB_OPERATIONS_WARNING = 0xB000
"""All sub-operations are complete, one or more with a failure or warning."""
OUT_OF_RESOURCES = 0xA700
CANNOT_COUNT_MATCHES = 0xA701
CANNOT_PERFORM_SUB_OPERATIONS = 0xA702
MOVE_DESTINATION_UNKNOWN = 0xA801
IDENTIFIER_MISMATCH = 0xA900
"""The identifier does not match the SOP class: its level or a unique key is missing or wrong."""
UNABLE_TO_PROCESS = 0xC001
"""PS3.4 has Cxxx, without a meaning for the last three digits."""
INCOMPLETE = UNABLE_TO_PROCESS
"""Some members have not answered, and the caller wants a failure in that case.

The Error Comment says so.
"""


def is_pending(status: int) -> bool:
    """Whether more responses follow."""
    return status in (PENDING, PENDING_IGNORED_KEYS)


STORE_LATER = frozenset({*range(0xA700, 0xA800), RESOURCE_LIMITATION})
"""The failures of C-STORE that are worth another attempt: A7xx (PS3.4 B.2.3), and 0213."""


def is_warning(status: int) -> bool:
    """Whether the operation is complete, but not quite as requested (PS3.7 C.1.3, PS3.4 B.2.3)."""
    return status in (0x0001, 0x0107, 0x0116) or status >> 12 == 0xB


# ---------------------------------------------------------------- errors of peers


class MalformedPdu(PeerFault):
    """A PDU breaks PS3.8 9.3; the association must be aborted."""


class UnknownPdu(PeerFault):
    """A PDU type is not in PS3.8 9.3.1; most likely the peer speaks another protocol."""


class UnexpectedTls(UnknownPdu):
    """The peer speaks TLS on a connection without TLS."""


class PduTooLarge(PeerFault):
    """The length of a PDU exceeds its limit; nothing of it was buffered."""


class MalformedMessage(PeerFault):
    """A command set or the order of fragments breaks PS3.7; the association must be aborted."""


class IdentifierMismatch(MalformedIdentifier):
    """The level or a unique key of an identifier is missing or wrong for its SOP class."""

    def __init__(self, what: str, *offending: int) -> None:
        """`what` is sent to the peer as Error Comment, so it names tags and never values."""
        super().__init__(what)
        self.offending = offending
        """Tags of the Offending Element."""
