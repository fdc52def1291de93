"""Receipts: a member's answer without its rows, signed and sealed (PROTOCOL 5.8).

All have one size, so the nodes that forward them cannot tell who has found something.
"""

import struct

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import Micros, NodeId, QueryId
from meshpacs.common.structs import Frozen
from meshpacs.mesh.protocol.answers import MessageCrypto
from meshpacs.query.query import Status

RECEIPT_CONTEXT = b"meshpacs/receipt/1"

STATUSES = (
    Status.ANSWERED, Status.TRUNCATED, Status.REFUSED, Status.BUSY, Status.UNSUPPORTED,
    Status.SKEWED, Status.FAILED, Status.TEXT_OFF,
)  # fmt: skip
"""The statuses, indexed by their number on the wire."""

_FIELDS = struct.Struct(">32sB?HqqI")

RECEIPT_BYTES = _FIELDS.size + 64 + 48
"""Size of a sealed receipt, including the signature and the sealed box."""


class Receipt(Frozen):
    """The fields of `Done`, but instead of the rows' digest only whether there are any rows."""

    responder: NodeId
    status: Status
    has_rows: bool
    hops: int
    as_of_us: Micros
    skew_us: Micros = 0
    lost: int = 0


def seal_receipt(
    crypto: MessageCrypto, query_id: QueryId, reply_key: bytes, receipt: Receipt
) -> bytes:
    """Sign a receipt for one query, and seal it for the origin."""
    fields = _FIELDS.pack(
        receipt.responder, STATUSES.index(receipt.status), receipt.has_rows, receipt.hops,
        receipt.as_of_us, receipt.skew_us, receipt.lost,
    )  # fmt: skip
    return crypto.seal(reply_key, fields + crypto.sign(RECEIPT_CONTEXT, query_id + fields))


def read_receipt(
    crypto: MessageCrypto, query_id: QueryId, keys: tuple[bytes, bytes], sealed: bytes
) -> Receipt:
    """Unseal a receipt with the query's reply keys, and verify it.

    Raises:
        PeerFault: it is forged or malformed.
    """
    plain = crypto.unseal(*keys, sealed) if len(sealed) == RECEIPT_BYTES else None
    if plain is None:
        raise PeerFault("A receipt was not sealed for its query.")
    fields, signature = plain[: _FIELDS.size], plain[_FIELDS.size :]
    responder, status, *rest = _FIELDS.unpack(fields)
    if not crypto.verify(responder, RECEIPT_CONTEXT, query_id + fields, signature):
        raise PeerFault("The signature of a receipt is wrong.")
    if status >= len(STATUSES):
        raise PeerFault("The status of a receipt is not one that a holder can report.")
    return Receipt(responder, STATUSES[status], *rest)
