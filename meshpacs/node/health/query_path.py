"""`QueryPath`: sends a test query, and asks each member how the query reached it (PROTOCOL 4.9)."""

from meshpacs.common.ids import Micros, NodeId, QueryId
from meshpacs.dataset.attributes import UNIQUE_KEYS, Level
from meshpacs.mesh.protocol.effects import Effect
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import AskTrace, Trace
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import ask_members, request
from meshpacs.node.health.history_views import HopView, QueryPathView
from meshpacs.node.search.finder import ask_everyone
from meshpacs.query.query import MemberAnswer, Query, Status

NO_STUDY = Query(Level.STUDY, keys=((UNIQUE_KEYS[Level.STUDY], ("2.25.0",)),))

ANSWER_S = 5.0


class QueryPath:
    def __init__(self, context: NodeContext) -> None:
        self._context = context
        context.requests.serve(AskTrace, self._answer)

    async def test(self) -> QueryPathView:
        """Ask everyone for a study that does not exist.

        Raises:
            Unavailable: this node asks too often.
        """
        context = self._context
        _, report = await ask_everyone(context, NO_STUDY)
        answers = [each for each in report.members if each.node != context.node]
        traces = await ask_members(
            context.connections,
            [each.node for each in answers if each.status is not Status.UNREACHABLE],
            lambda link: request(link, AskTrace(report.query_id), Trace),
            ANSWER_S,
            "trace_unheard",
        )
        names, members = context.names(), context.roster.members()

        def hop(answer: MemberAnswer) -> HopView:
            trace = traces.get(answer.node)
            if not isinstance(trace, Trace):
                trace = Trace((context.node,) if answer.hops == 1 else (), ())
            others = members.keys() - {answer.node}
            return HopView(
                answer.node, names.get(answer.node, ""), answer.status, answer.hops, answer.took_us,
                next((node for node in trace.parents if node in others), None),
                tuple(sorted(others.intersection(trace.neighbours))),
            )  # fmt: skip

        hops = sorted(map(hop, answers), key=lambda h: (not h.hops, h.hops, h.name.casefold()))
        return QueryPathView(report.took_us, report.complete, tuple(hops))

    async def _answer(self, peer: NodeId, query: AskTrace) -> Trace:
        def work(engine: Engine, _now: Micros) -> tuple[Trace, list[Effect]]:
            return _trace(engine, peer, query.query_id), []

        return await self._context.engine_driver.call(work)


def _trace(engine: Engine, asker: NodeId, query_id: QueryId) -> Trace:
    """A query's trace at this node, which only the query's origin may see."""
    for trace in engine.traces.all():
        if (trace.query_id, trace.origin) == (query_id, asker):
            parents = tuple(step.parent for step in trace.passes if step.parent is not None)
            return Trace(parents, tuple(each.node for each in engine.peers.all()))
    return Trace((), ())
