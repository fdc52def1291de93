"""Runs this node's own queries, from signing to the final report (PROTOCOL 4, 5.3, 5.4).

A query has two phases. First its Asks flood the mesh and answers return. When the flood has
closed, or the deadline is near, the members without an answer are asked directly by `Recall`, so
that one crashed or uncooperative forwarder does not hide the clinics behind it. Then the query ends
with a report that names every member. Members that were silent before are not waited for.

A pruned flood brings back receipts, and holders are recalled at once. If that fails, or the flood
did, the query is flooded again over all links, which then carry the rows too. A holder is not
recalled if its receipt confirms the rows in `list_answer_cache.py`. A member can provoke the second
flood by withholding its answer, and forwarders then see the padded sizes of the answers.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache

from meshpacs.common.errors import LocalFault, PeerFault, Unavailable
from meshpacs.common.ids import MILLISECOND, SECOND, MeshId, Micros, NodeId, QueryId
from meshpacs.common.limits import MAX_OWN_QUERIES, MAX_QUERY_BYTES, MAX_RECALLS, MAX_TTL
from meshpacs.common.members import Member, MemberList
from meshpacs.common.structs import Mutable, field, replace
from meshpacs.dataset.attributes import Level
from meshpacs.mesh.protocol.admission_control import NOT_FORWARDED, RateLimiter, query_interval_us
from meshpacs.mesh.protocol.answers import (
    AGAIN_CONTEXT,
    ASK_CONTEXT,
    AnswerReader,
    AskBody,
    MessageCrypto,
    VerifiedAnswer,
)
from meshpacs.mesh.protocol.codec import pack, unpack
from meshpacs.mesh.protocol.effects import (
    DeliverFinal,
    DeliverRows,
    Effect,
    ReportFault,
    Send,
    SendDirect,
)
from meshpacs.mesh.protocol.list_answer_cache import AnswerCache, CachedAnswers
from meshpacs.mesh.protocol.messages import Ask, Ping, Recall
from meshpacs.mesh.protocol.neighbours import FailureDetector, Neighbours
from meshpacs.mesh.protocol.receipts import read_receipt
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.mesh.protocol.timers import Timers, WallClock
from meshpacs.query.query import (
    Ball,
    CompletenessReport,
    MemberAnswer,
    Query,
    Row,
    Scope,
    Status,
)

CACHED_QUERIES = 16
"""Number of queries whose hash and decoded body are cached, as several neighbours send each.

A hostile member's queries can take 0.6 MB each once they are decoded.
"""

MAX_HOLDERS = 2 * MAX_RECALLS
"""Number of members with rows above which a second flood is faster than a direct link to each."""


@lru_cache(CACHED_QUERIES)
def query_id_of(body: bytes) -> QueryId:
    """Return the id of a query: the first 16 bytes of its signed body's SHA-256. PROTOCOL 4.2."""
    return QueryId(hashlib.sha256(body).digest()[:16])


@lru_cache(CACHED_QUERIES)
def ask_body_of(body: bytes) -> AskBody:
    """Decode the signed body of a query.

    Raises:
        Malformed: a value is missing or invalid.
    """
    return unpack(AskBody, body)


class OwnQuery(Mutable):
    """One open query of this node."""

    query_id: QueryId
    body: bytes
    signature: bytes
    ttl: int
    """The query's TTL; 0 for a query to all members."""
    asked_us: Micros
    deadline: Micros
    reader: AnswerReader
    silent_before: dict[NodeId, None]
    """Members that were silent when the query began."""
    pruned: bool
    cached: CachedAnswers | None
    """The holders' last answers; None unless the query is sorted and its flood is pruned."""
    answers: dict[NodeId, MemberAnswer] = field(default_factory=dict)
    recalling: bool = False
    """Whether the second phase has begun, in which members without an answer are recalled."""
    failed: bool = False
    """Whether the flood had a failure, so that members without an answer may be within the TTL."""
    not_reached: dict[NodeId, None] = field(default_factory=dict)
    """Members that the query never reached, as they say themselves."""
    waiting: deque[NodeId] = field(default_factory=deque)
    """Members to recall when fewer recalls are open."""
    recalls: dict[int, NodeId] = field(default_factory=dict)
    """The open recalls: the recalled member for each token."""
    holders: dict[NodeId, None] = field(default_factory=dict)
    """Members whose receipts say that they have rows, and whose rows have not arrived yet."""
    searching: dict[NodeId, None] = field(default_factory=dict)
    """Members that have acknowledged a recall."""
    missed: list[NodeId] = field(default_factory=list)
    """Members that a flood without failures has not reached."""
    again: bool = False
    """Whether the second flood has begun."""
    flooding_again: bool = False
    """Whether the second flood is still open."""


class OwnQueries:
    """All open queries of this node."""

    def __init__(
        self,
        mesh: MeshId,
        boot: int,
        member_list: MemberList,
        wall_clock: WallClock,
        neighbours: Neighbours,
        failure_detector: FailureDetector,
        crypto: MessageCrypto,
        new_token: Callable[[], int],
        settings: Settings,
        newest_members: Callable[[], Mapping[NodeId, Member]],
    ) -> None:
        """Begin without queries.

        `boot` must be higher than at any earlier start, so that no counter is used twice.
        `new_token` is shared with the flood, because answers to its Asks and to recalls arrive
        over the same links.
        """
        self._mesh = mesh
        self._boot = boot
        self._member_list = member_list
        self._wall_clock = wall_clock
        self._neighbours = neighbours
        self._failure_detector = failure_detector
        self._crypto = crypto
        self._new_token = new_token
        self._settings = settings
        self._newest_members = newest_members
        self.answer_cache = AnswerCache()
        self._counter = 0
        self._rate_limiter = RateLimiter()
        self._open: dict[QueryId, OwnQuery] = {}
        self._by_token: dict[int, QueryId] = {}
        """The query of each open recall."""
        self._sought: set[NodeId] = set()
        """Members that even a second flood did not reach. They stay listed until they answer."""
        self.deadlines: Timers[QueryId] = Timers()
        self.flood_timeouts: Timers[QueryId] = Timers()
        """When to begin the second phase though the flood has not closed."""
        self.recall_timeouts: Timers[int] = Timers()
        """When a recall must be acknowledged, then answered."""
        self.finished: deque[QueryId] = deque()
        """Ended queries whose waves can be forgotten, until the engine takes them out."""
        self.only_recalled: list[NodeId] = []
        """Members that have answered though no flood reached them, until the engine takes them."""
        self.second_floods: deque[Ask] = deque()
        """The first Ask of each second flood, until the engine takes it out."""

    def __len__(self) -> int:
        return len(self._open)

    @property
    def recalls(self) -> int:
        """Number of open recalls."""
        return len(self._by_token)

    def get(self, query_id: QueryId) -> OwnQuery | None:
        """Return this query if it is open and this node's own."""
        return self._open.get(query_id)

    # ------------------------------------------------------------ the beginning

    def begin(
        self,
        query: Query,
        scope: Scope,
        now: Micros,
        budget_us: Micros,
        *,
        pruned: bool,
        tree_of: NodeId | None,
    ) -> OwnQuery:
        """Sign a query and open it; the engine sends it.

        Raises:
            Unavailable: this node asked too often, or has too many open queries.
            LocalFault: the scope, the time or the query is beyond the limits.
        """
        ttl = scope.ttl if isinstance(scope, Ball) else 0
        if isinstance(scope, Ball) and not 1 <= ttl <= MAX_TTL:
            raise LocalFault(
                "A TTL of {ttl} is not possible.", "Ask for 1 to {limit} hops."
            ).format(ttl=ttl, limit=MAX_TTL)
        most_us = self._settings.budget_most_us
        if not MILLISECOND <= budget_us <= most_us:
            raise LocalFault("A query cannot take {n:g} s.", "Allow it up to {m} s.").format(
                n=budget_us / SECOND, m=most_us // SECOND
            )
        cached = self.answer_cache.get(query, now) if pruned and query.order else None
        keys = self._crypto.reply_keys()
        body = pack(
            AskBody(
                mesh=self._mesh,
                origin=self._member_list.node,
                boot=self._boot,
                counter=self._counter + 1,
                sent_at_us=self._wall_clock.at(now),
                ttl0=ttl,
                budget_ms=budget_us // MILLISECOND,
                roster_head=self._member_list.head,
                key_epoch=0,
                query=query,
                reply_key=keys[0],
                pruned=pruned,
                compressed=self._wants_compression(query) or None,
                tree_of=tree_of,
                repeated=True if cached and cached.by_holder else None,
            )
        )
        if len(body) > MAX_QUERY_BYTES:
            raise LocalFault(
                "The query has {n} bytes; at most {limit} can be sent.",
                "Ask with fewer or shorter values.",
            ).format(n=len(body), limit=MAX_QUERY_BYTES)
        # The query counts against the rate limit only now that it is known to be valid.
        self._count_query(now)
        self._counter += 1
        query_id = query_id_of(body)
        deadline = now + budget_us
        own_query = self._open[query_id] = OwnQuery(
            query_id,
            body,
            signature=self._crypto.sign(ASK_CONTEXT, body),
            ttl=ttl,
            asked_us=now,
            deadline=deadline,
            reader=AnswerReader(query_id, keys, self._crypto),
            silent_before=self._failure_detector.all_silent(),
            pruned=pruned,
            cached=cached,
        )
        self.deadlines.set(query_id, deadline)
        # The end of the budget is reserved for recalls, in case the flood does not close.
        recall_phase_us = min(self._settings.recall_us, budget_us // 3)
        self.flood_timeouts.set(query_id, deadline - recall_phase_us)
        return own_query

    def _wants_compression(self, query: Query) -> bool:
        """Whether holders are to compress their rows: those of instances and of sorted lists.

        A list has many patients. A member that may not browse them could add a study to it, and
        test guesses about the others by the compressed size.
        """
        if query.level is Level.IMAGE:
            return True
        if query.order is None:
            return False
        return not any(member.limits_readers for member in self._newest_members().values())

    def _count_query(self, now: Micros) -> None:
        if len(self._open) >= MAX_OWN_QUERIES:
            raise Unavailable(
                "{limit} queries of this node are open.", "Wait until one has ended."
            ).format(limit=MAX_OWN_QUERIES)
        interval = query_interval_us(len(self._member_list), len(self._neighbours))
        wait_us = self._rate_limiter.wait_us(self._member_list.node, now, interval)
        if wait_us:
            raise Unavailable("This node asks the mesh too often.", "Wait {n:.1f} s.").format(
                n=wait_us / SECOND
            )
        self._rate_limiter.count(self._member_list.node, now, interval)

    # ------------------------------------------------------------ answers

    def add_local(
        self,
        query: OwnQuery,
        rows: tuple[Row, ...],
        now: Micros,
        status: Status,
        lost: int = 0,
        unindexed: int = 0,
        hung_us: Micros = 0,
    ) -> list[Effect]:
        """Add the answer of this node's own archive, unless the query has it already.

        `hung_us` is how long the archive has been hung.
        """
        if self._member_list.node in query.answers:
            return []
        answer = MemberAnswer(
            self._member_list.node,
            status,
            len(rows),
            took_us=now - query.asked_us,
            as_of_us=self._wall_clock.at(now),
            skew_us=hung_us,
            lost=lost,
            unindexed=unindexed,
        )
        return self._account(query, answer, rows) + self._finish_if_over(query, now)

    def add_remote(self, query: OwnQuery, verified: VerifiedAnswer, now: Micros) -> list[Effect]:
        """Add another member's answer. If it arrives by both flood and recall, the first counts."""
        done = verified.done
        self._failure_detector.heard(done.responder, now)
        if not self._member_list.answers(done.responder) or done.responder in query.answers:
            return []
        return self._add_verified(query, verified, now) + self._finish_if_over(query, now)

    def _add_verified(self, query: OwnQuery, verified: VerifiedAnswer, now: Micros) -> list[Effect]:
        done = verified.done
        if query.cached:
            query.cached.by_holder[done.responder] = verified.encoded
        answer = MemberAnswer(
            done.responder,
            verified.status,
            len(verified.rows),
            done.hops,
            now - query.asked_us,
            done.as_of_us,
            skew_us=done.skew_us,
            lost=done.lost,
            unindexed=done.unindexed or 0,
        )
        return self._account(query, answer, verified.rows)

    def add_receipts(
        self, query: OwnQuery, peer: NodeId, receipts: Iterable[bytes], now: Micros
    ) -> list[Effect]:
        """Add the receipts that came from a peer, and recall the members that have new rows."""
        effects: list[Effect] = []
        fault = ""
        for sealed in receipts:
            try:
                receipt = read_receipt(self._crypto, query.query_id, query.reader.keys, sealed)
            except PeerFault as error:  # a node downstream may have forged it
                fault = error.what
                continue
            node = receipt.responder
            self._failure_detector.heard(node, now)
            if not self._member_list.answers(node) or node in query.answers:
                continue
            if not receipt.has_rows:
                # The receipt is the whole answer.
                query.answers[node] = answer = MemberAnswer(
                    node, receipt.status, 0, receipt.hops, now - query.asked_us, receipt.as_of_us,
                    skew_us=receipt.skew_us, lost=receipt.lost,
                )  # fmt: skip
                effects += _deliver(query, answer, ())
            elif query.cached and (unchanged := query.cached.confirmed_by(receipt, query.query_id)):
                effects += self._add_verified(query, unchanged, now)
            elif node not in query.holders:
                # The member has new rows, so it is recalled before those that may have none.
                query.holders[node] = None
                if node not in query.recalls.values() and node not in query.waiting:
                    query.waiting.appendleft(node)
        if fault:
            effects.append(ReportFault(peer, fault))
        return effects + self._recall(query, now)

    def _account(
        self, query: OwnQuery, answer: MemberAnswer, rows: tuple[Row, ...]
    ) -> list[Effect]:
        query.answers[answer.node] = answer
        query.holders.pop(answer.node, None)
        return _deliver(query, answer, rows)

    def _without_answer(self, query: OwnQuery) -> list[NodeId]:
        return [
            node
            for node, member in self._member_list.members.items()
            if member.answers and node not in query.answers
        ]

    # ------------------------------------------------------------ recalls

    def on_flood_closed(self, query: OwnQuery, now: Micros, *, failed: bool) -> list[Effect]:
        """Begin the second phase: recall the members without an answer."""
        if query.recalling:
            return []
        query.recalling = True
        not_forwarded = any(answer.status in NOT_FORWARDED for answer in query.answers.values())
        query.failed = failed or query.reader.spoiled or not_forwarded
        self.flood_timeouts.clear(query.query_id)
        # If nothing failed, a member that did not answer is beyond the TTL.
        if not query.failed and query.ttl:
            return self._recall(query, now)

        silent: list[NodeId] = []
        lacks_answers = False
        for node in self._without_answer(query):
            if node in query.silent_before and self._failure_detector.silent(node):
                # It is probably off, so the user does not wait for it.
                silent.append(node)
            elif node != self._member_list.node and node not in query.holders:
                query.waiting.append(node)
                lacks_answers = True
                if not query.failed:
                    query.missed.append(node)

        # A failure may hide members that cannot be dialled, and only a second flood finds them.
        # A silent member is worth one such flood, but not one for each query.
        may_hide_members = query.failed and lacks_answers
        may_hide_silent = failed and not self._sought.issuperset(silent)
        if may_hide_members or may_hide_silent or len(query.holders) > MAX_HOLDERS:
            self._flood_again(query, now)
        return self._ping_silent(silent, now) + self._recall(query, now)

    def _flood_again(self, query: OwnQuery, now: Micros) -> None:
        """Begin the second flood of a pruned query, unless it had one."""
        if query.pruned and not query.again:
            query.again = query.flooding_again = True
            remaining_ms = (query.deadline - now) // MILLISECOND
            again = self._crypto.sign(AGAIN_CONTEXT, query.body)
            ask = Ask(0, 0, 0, remaining_ms, query.body, query.signature, again)
            self.second_floods.append(ask)

    def on_second_flood_closed(self, query: OwnQuery, now: Micros) -> list[Effect]:
        """Handle the end of the second flood: it brings no more answers."""
        query.flooding_again = False
        return self._finish_if_over(query, now)

    def on_flood_timeout(self, query_id: QueryId, now: Micros) -> list[Effect]:
        """Begin the second phase although the flood is still open: a branch has failed."""
        return self.on_flood_closed(self._open[query_id], now, failed=True)

    def _ping_silent(self, silent: list[NodeId], now: Micros) -> list[Effect]:
        """Ping silent members that are not neighbours, so that a later query waits for them.

        If the only path to such a member leads through one that drops its answers, nothing else
        would show that it is back. Neighbours have their keepalives.
        """
        pause = self._settings.keepalive_us
        effects: list[Effect] = []
        for node in silent:
            if len(effects) == MAX_RECALLS:
                break
            if node not in self._neighbours and self._failure_detector.ping_due(node, now, pause):
                effects.append(SendDirect(node, Ping(0)))
        return effects

    def _recall(self, query: OwnQuery, now: Micros) -> list[Effect]:
        """Recall waiting members, up to `MAX_RECALLS` at once. End the query if it is over."""
        effects: list[Effect] = []
        remaining_ms = (query.deadline - now) // MILLISECOND
        while query.waiting and len(query.recalls) < MAX_RECALLS and remaining_ms > 0:
            peer = query.waiting.popleft()
            if peer in query.answers:
                continue
            token = self._new_token()
            query.recalls[token] = peer
            self._by_token[token] = query.query_id
            timeout = max(self._settings.recall_ack_us, self._neighbours.ack_timeout_us(peer))
            member = self._newest_members().get(peer)
            if peer not in self._neighbours and member is not None and member.relays:
                timeout = self._settings.relayed_ack_us
            self.recall_timeouts.set(token, now + timeout)
            message = Recall(token, remaining_ms, query.body, query.signature)
            # If a neighbour has just missed a deadline, perhaps only its link has failed.
            linked = peer in self._neighbours and not self._failure_detector.silent(peer)
            effects.append(Send(peer, message) if linked else SendDirect(peer, message))
        return effects + self._finish_if_over(query, now)

    def recalled(self, peer: NodeId, token: int) -> OwnQuery | None:
        """Return the query for which this member was recalled with this token."""
        query_id = self._by_token.get(token)
        query = self._open.get(query_id) if query_id is not None else None
        return query if query is not None and query.recalls.get(token) == peer else None

    def on_recall_got(self, peer: NodeId, token: int) -> None:
        """Handle the Got for a recall: the member may now search until the query's deadline."""
        query = self.recalled(peer, token)
        if query is not None:
            query.searching[peer] = None
            self.recall_timeouts.set(token, query.deadline)

    def on_recall_closed(self, peer: NodeId, token: int, now: Micros) -> list[Effect]:
        """Handle the Closed of a recall. A member that has not answered counts as not reached."""
        query = self.recalled(peer, token)
        if query is None:
            return []
        query.not_reached[peer] = None
        return self._end_recall(query, token, now)

    def on_recall_timeout(self, token: int, now: Micros) -> list[Effect]:
        """Handle a recall that was not acknowledged in time."""
        query = self._open[self._by_token[token]]
        self._note_late(query, query.recalls[token], now)
        return self._end_recall(query, token, now)

    def on_link_lost(self, peer: NodeId, now: Micros) -> list[Effect]:
        """Repeat a neighbour's recalls over a direct link: perhaps only its link has failed."""
        effects: list[Effect] = []
        for query, token in self._recalls_of(peer):
            query.waiting.append(peer)
            effects += self._end_recall(query, token, now)
        return effects

    def on_unreachable(self, peer: NodeId, now: Micros) -> list[Effect]:
        """End the recalls of a member because a direct link to it failed."""
        effects: list[Effect] = []
        for query, token in self._recalls_of(peer):
            self._failure_detector.missed(peer)
            effects += self._end_recall(query, token, now)
        return effects

    def _recalls_of(self, peer: NodeId) -> list[tuple[OwnQuery, int]]:
        return [
            (query, token)
            for query in self._open.values()
            for token, node in query.recalls.items()
            if node == peer
        ]

    def _end_recall(self, query: OwnQuery, token: int, now: Micros) -> list[Effect]:
        del query.recalls[token]
        del self._by_token[token]
        self.recall_timeouts.clear(token)
        return self._recall(query, now)

    # ------------------------------------------------------------ the end

    def on_deadline(self, query_id: QueryId, now: Micros) -> list[Effect]:
        """End a query at its deadline. A very short budget does not mark members as silent."""
        query = self._open[query_id]
        if query.deadline - query.asked_us >= self._settings.recall_ack_us:
            for peer in query.recalls.values():
                self._note_late(query, peer, now)
        return self._finish(query, now)

    def _note_late(self, query: OwnQuery, peer: NodeId, now: Micros) -> None:
        """Record a member that has not answered in time, as hung or as silent.

        It is hung if it has acknowledged its recall and has had `hung_us` to search.
        """
        took_us = now - query.asked_us
        is_searching = peer in query.searching and peer not in query.holders
        if is_searching and took_us >= self._settings.hung_us:
            hung = MemberAnswer(peer, Status.FAILED, took_us=took_us, skew_us=took_us)
            query.answers.setdefault(peer, hung)
        else:
            self._failure_detector.missed(peer)

    def cancel(self, query_id: QueryId, now: Micros) -> list[Effect]:
        """End a query whose answer nobody needs any more."""
        query = self._open.get(query_id)
        return [] if query is None else self._finish(query, now, cancelled=True)

    def _finish_if_over(self, query: OwnQuery, now: Micros) -> list[Effect]:
        """End a query if nothing more can arrive, or if every member has answered."""
        searching = self._member_list.answering and self._member_list.node not in query.answers
        recalls_ended = query.recalling and not query.recalls and not query.waiting
        if recalls_ended and query.holders:  # these holders cannot be reached directly
            self._flood_again(query, now)
        if recalls_ended and not searching and not query.flooding_again:
            return self._finish(query, now)
        # Comparing the counts is quick, and shows that answers are missing. It does not show that
        # none is: some of those who answered may have left the mesh since.
        if len(query.answers) < self._member_list.answerer_count or self._without_answer(query):
            return []
        return self._finish(query, now)

    def _finish(self, query: OwnQuery, now: Micros, *, cancelled: bool = False) -> list[Effect]:
        """Close a query, and deliver the report with the status of each member."""
        query_id = query.query_id
        del self._open[query_id]
        for token in query.recalls:
            del self._by_token[token]
            self.recall_timeouts.clear(token)
        self.deadlines.clear(query_id)
        self.flood_timeouts.clear(query_id)
        self.finished.append(query_id)
        self._cache_answers(query, now, cancelled=cancelled)
        if query.again:
            self._sought = set(self._without_answer(query))
        self._sought.difference_update(query.answers)

        members = tuple(
            self._result(query, node)
            for node in sorted(self._member_list.members)
            if self._member_list.members[node].answers
        )
        # After a failure, members that the flood missed look like those that are too far away.
        has_outside = any(member.status is Status.OUTSIDE for member in members)
        doubtful = query.failed and has_outside
        # If the flood ended with hops to spare, a larger TTL would reach nobody else.
        is_exhausted = query.recalling and all(member.hops < query.ttl for member in members)
        no_path = has_outside and is_exhausted and not query.failed
        for member in members:
            self._failure_detector.answered(member)
        self.only_recalled += (node for node in query.missed if node in query.answers)
        took_us = now - query.asked_us
        report = CompletenessReport(
            query_id, members, took_us, cancelled, doubtful, no_path=no_path
        )
        return [DeliverFinal(query_id, report)]

    def _cache_answers(self, query: OwnQuery, now: Micros, *, cancelled: bool) -> None:
        """Cache the answers that needed more than a receipt.

        The earlier answer of a member that has not answered stays only if nobody waited for it.
        """
        if query.cached is None:
            return
        holders = {
            node for node, answer in query.answers.items() if answer.rows or answer.unindexed
        }
        if cancelled:
            holders.update(self._without_answer(query))
        query.cached.retain(holders)
        self.answer_cache.put(query.cached, now)

    def _result(self, query: OwnQuery, node: NodeId) -> MemberAnswer:
        """A member's entry in the report. FAILED with a duration means HUNG."""
        answer = query.answers.get(node) or self._absent(query, node)
        if answer.hung_us <= 0:
            return answer
        since_us = self._wall_clock.at(query.asked_us + answer.took_us - answer.hung_us)
        return replace(answer, status=Status.HUNG, skew_us=0, since_us=max(0, since_us))

    def _absent(self, query: OwnQuery, node: NodeId) -> MemberAnswer:
        """The report's entry for a member without an answer."""
        if node == self._member_list.node:
            return MemberAnswer(node, Status.FAILED)
        if query.ttl and (node in query.not_reached or not query.failed):
            return MemberAnswer(node, Status.OUTSIDE)
        since = self._failure_detector.last_heard(node)
        since_us = 0 if since is None else self._wall_clock.at(since)
        return MemberAnswer(node, Status.UNREACHABLE, since_us=since_us)


def _deliver(query: OwnQuery, answer: MemberAnswer, rows: tuple[Row, ...]) -> list[Effect]:
    has_searched = answer.status in (Status.ANSWERED, Status.TRUNCATED)
    return [DeliverRows(query.query_id, answer.node, rows)] if has_searched else []
