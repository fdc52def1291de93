"""Caches the answers to sorted queries, which an open list repeats (PROTOCOL 5.14).

The cache works like HTTP's revalidation by ETag: it saves bytes, and never a search. A cached
answer is used only after its holder has searched again, and has sent a receipt with its digest. So
no result depends on what the cache has or forgets.
"""

import hashlib
from collections.abc import Container

from meshpacs.common import limits
from meshpacs.common.cache import Cache, Stamp, unchanging
from meshpacs.common.ids import SECOND, Micros, NodeId, QueryId
from meshpacs.common.structs import Frozen, replace
from meshpacs.mesh.protocol.answers import Answer, Done, Rows, VerifiedAnswer, packed_rows
from meshpacs.mesh.protocol.codec import pack, unpack
from meshpacs.mesh.protocol.receipts import Receipt, answer_digest
from meshpacs.query.query import Query

OVERHEAD_BYTES = 512
"""Estimated memory of a cached answer besides its signed part and its rows."""


class CachedAnswers(Frozen):
    """The holders' last answers to one query. Each open query has its own copy."""

    key: bytes
    stamp: object
    """The cache's stamp when the query began."""
    by_holder: dict[NodeId, Answer]
    """The answers as they arrived, since decoded rows take many times the memory."""

    def confirmed_by(self, receipt: Receipt, query_id: QueryId) -> VerifiedAnswer | None:
        """Return the whole answer that a receipt stands for; None unless its rows are cached."""
        answer = self.by_holder.get(receipt.responder)
        if answer is None:
            return None
        earlier = unpack(Done, answer.done)
        if receipt.digest != answer_digest(query_id, earlier.rows, earlier.unindexed or 0):
            return None
        done = replace(
            earlier,
            query_id=query_id,
            status=receipt.status,
            hops=receipt.hops,
            as_of_us=receipt.as_of_us,
            lost=receipt.lost,
        )
        return VerifiedAnswer(done, receipt.status, unpack(Rows, packed_rows(answer)).rows, answer)

    def retain(self, holders: Container[NodeId]) -> None:
        """Forget the answers of all members but these."""
        for node in list(self.by_holder):
            if node not in holders:
                del self.by_holder[node]


class AnswerCache:
    """The last answers to this node's sorted queries, by the query's content."""

    def __init__(self) -> None:
        self._now: Micros = 0
        self._cache = Cache[dict[NodeId, Answer]](
            limits.MAX_CACHED_ANSWER_BYTES, limits.CACHED_ANSWER_S, unchanging, self._now_s
        )

    def _now_s(self) -> float:
        return self._now / SECOND

    def follow(self, revision: Stamp) -> None:
        """Forget all answers whenever `revision` changes, as after a decision about a patient."""
        self._cache.stamp = revision

    def get(self, query: Query, now: Micros) -> CachedAnswers:
        """Return a copy of the last answers to a query, which may be none."""
        self._now = now
        key = hashlib.sha256(pack(query)).digest()
        return CachedAnswers(key, self._cache.stamp(), dict(self._cache.get(key) or {}))

    def put(self, answers: CachedAnswers, now: Micros) -> None:
        """Replace the last answers to a query, unless the revision has changed since `get`."""
        self._now = now
        size = sum(
            len(answer.done) + len(answer.rows) + OVERHEAD_BYTES
            for answer in answers.by_holder.values()
        )
        if 0 < size <= limits.MAX_CACHED_ANSWER_BYTES:
            self._cache.add(answers.key, answers.by_holder, size, answers.stamp)
        else:
            self._cache.remove(answers.key)
