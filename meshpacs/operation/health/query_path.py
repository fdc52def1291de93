"""`QueryPath`: sends a test query, and asks each member how the query reached it (PROTOCOL 4.9)."""

from collections.abc import Mapping

from meshpacs.common.ids import Micros, NodeId, QueryId
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import UNIQUE_KEYS, Level
from meshpacs.mesh.protocol.effects import Effect
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import AskTrace, Trace
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import ask_members, request
from meshpacs.node.search.finder import ask_everyone
from meshpacs.operation.health.history_views import HopView, QueryPathView
from meshpacs.query.query import Ball, Everyone, MemberAnswer, Query, Scope, Status

NO_STUDY = Query(Level.STUDY, keys=((UNIQUE_KEYS[Level.STUDY], ("2.25.0",)),))

ANSWER_S = 5.0

NOT_REACHED = (Status.UNREACHABLE, Status.OUTSIDE)


class TracedQuery(Frozen):
    """A test query's answers, and its trace at each member."""

    took_us: Micros
    complete: bool
    answers: tuple[MemberAnswer, ...]
    """Those of the other members."""
    traces: Mapping[NodeId, Trace]
    """One for each answer, and this node's own."""


class QueryPath:
    def __init__(self, context: NodeContext) -> None:
        self._context = context
        context.requests.serve(AskTrace, self._answer)

    async def test(self) -> QueryPathView:
        """Ask everyone for a study that does not exist.

        Raises:
            Unavailable: this node asks too often.
        """
        query = await self._send(Everyone())
        names = self._context.names()
        members = self._context.roster.members()

        def hop(answer: MemberAnswer) -> HopView:
            trace = query.traces[answer.node]
            others = members.keys() - {answer.node}
            return HopView(
                answer.node, names.get(answer.node, ""), answer.status, answer.hops, answer.took_us,
                next((node for node in trace.parents if node in others), None),
                tuple(sorted(others.intersection(trace.neighbours))),
            )  # fmt: skip

        hops = sorted(
            map(hop, query.answers), key=lambda h: (not h.hops, h.hops, h.name.casefold())
        )
        return QueryPathView(query.took_us, query.complete, tuple(hops))

    async def with_ttl(self, ttl: int) -> TracedQuery:
        """Ask the members within `ttl` hops for a study that does not exist.

        Raises:
            Unavailable: this node asks too often.
        """
        return await self._send(Ball(ttl))

    async def _send(self, scope: Scope) -> TracedQuery:
        context = self._context
        _, report = await ask_everyone(context, NO_STUDY, scope)
        answers = tuple(answer for answer in report.members if answer.node != context.node)
        question = AskTrace(report.query_id)
        replies = await ask_members(
            context.connections,
            [answer.node for answer in answers if answer.status not in NOT_REACHED],
            lambda link: request(link, question, Trace),
            ANSWER_S,
            "trace_unheard",
        )
        traces = {context.node: await self._answer(context.node, question)}
        for answer in answers:
            trace = replies.get(answer.node)
            if not isinstance(trace, Trace):
                trace = Trace((context.node,) if answer.hops == 1 else (), ())
            traces[answer.node] = trace
        return TracedQuery(report.took_us, report.complete, answers, traces)

    async def _answer(self, peer: NodeId, query: AskTrace) -> Trace:
        def work(engine: Engine, _now: Micros) -> tuple[Trace, list[Effect]]:
            return _trace(engine, peer, query.query_id), []

        return await self._context.engine_driver.call(work)


def _trace(engine: Engine, asker: NodeId, query_id: QueryId) -> Trace:
    """A query's trace at this node, which only the query's origin may see."""
    for trace in engine.traces.all():
        if (trace.query_id, trace.origin) == (query_id, asker):
            parents = tuple(step.parent for step in trace.passes if step.parent is not None)
            neighbours = tuple(peer.node for peer in engine.peers.all())
            return Trace(parents, neighbours, tuple(trace.duplicates))
    return Trace((), ())
