"""Receipts: a member's answer without its rows, signed and sealed (PROTOCOL 5.8).

All have one size, so the nodes that forward them cannot tell who has found something.
"""

import hashlib
import struct

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import Digest, Micros, NodeId, QueryId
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
    """As in `Done`, except in a receipt with rows, which has its `digest` here."""
    lost: int = 0

    @property
    def digest(self) -> int:
        """The `answer_digest` if the query is repeated and the holder knows that flag, else 0.

        It has no field of its own, because released nodes forward no receipts of another size.
        """
        return self.skew_us


def answer_digest(query_id: QueryId, rows: Digest, unindexed: int) -> int:
    """Return a digest of all that an answer has and its receipt lacks; never 0 (PROTOCOL 5.14).

    It has only 63 bits. Since they depend on the query's id, nobody can prepare a collision, and
    an accidental one does not recur.
    """
    digest = hashlib.sha256(query_id + rows + unindexed.to_bytes(8, "big")).digest()
    return int.from_bytes(digest[:8], "big", signed=True) | 1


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
    fields = plain[: _FIELDS.size]
    signature = plain[_FIELDS.size :]
    responder, status, *rest = _FIELDS.unpack(fields)
    if not crypto.verify(responder, RECEIPT_CONTEXT, query_id + fields, signature):
        raise PeerFault("The signature of a receipt is wrong.")
    if status >= len(STATUSES):
        raise PeerFault("The status of a receipt is not one that a holder can report.")
    return Receipt(responder, STATUSES[status], *rest)
