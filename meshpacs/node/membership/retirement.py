"""`Retirement`: retires a member, so that no study is lost when it leaves.

Its copies no longer count, and the others replace them (PROTOCOL 10.2). Then it can be revoked.
"""

from collections.abc import Callable, Iterator
from typing import Protocol

import trio

from meshpacs.common.ids import NodeId
from meshpacs.common.logger import log
from meshpacs.common.problems import Health, Problem
from meshpacs.mesh.membership.founder_chains import Retire
from meshpacs.mesh.protocol.messages import AskUnreleased, Unreleased
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import ask_members, request
from meshpacs.node.membership.membership import Membership
from meshpacs.node.membership.views import DepartureView

COMPARISON_S = 25.0
"""Time limit in seconds for comparing a member's studies with those of the others."""

COUNT_S = 10.0
"""Time limit in seconds for the member to count its unreleased studies."""


class MemberStudies(Protocol):
    """The methods of `node/study_state/states.py` that a retirement needs."""

    async def only_at(self, node: NodeId, found: dict[str, None]) -> bool: ...

    def restricted_by(self, node: NodeId) -> int: ...


class Retirement:
    """Retires members, and finds the studies that only they have."""

    def __init__(
        self,
        context: NodeContext,
        membership: Membership,
        states: MemberStudies,
        unreleased: Callable[[], tuple[int, int]],
    ) -> None:
        """`unreleased` counts, in a thread, the unreleased studies and those without consent."""
        self._context = context
        self._membership = membership
        self._states = states
        self._unreleased = unreleased
        context.requests.serve(AskUnreleased, self._answer)

    async def _answer(self, _peer: NodeId, _request: AskUnreleased) -> Unreleased:
        return Unreleased(*await self._context.executor.read(self._unreleased))

    async def _unreleased_at(self, node: NodeId) -> Unreleased | None:
        """The number of a member's unreleased studies; None if it does not answer."""
        if node not in self._context.other_archives():
            return Unreleased(0)
        answers = await ask_members(
            self._context.connections,
            [node],
            lambda link: request(link, AskUnreleased(), Unreleased),
            COUNT_S,
            "unreleased_studies_unheard",
        )
        answer = answers[node]
        return answer if isinstance(answer, Unreleased) else None

    async def retire(self, who: str, *, confirmed: bool) -> DepartureView:
        """Retire a member, if `confirmed`, and list the studies that only it has.

        Raises:
            LocalFault: `who` is no member or this node, or this node has no founder's key.
            Unavailable: the node is too busy.
        """
        self._membership.check_founder()
        node = self._membership.find_member(who)
        member = self._context.roster.members().get(node)
        if confirmed and member is not None and not member.retired:
            await self._membership.decide(Retire(node))
            log.info("member_retired", peer=node.hex()[:8])
            await self._membership.audit(f"member {member.name} ({node.hex()[:8]}) retired")
        unreleased = await self._unreleased_at(node)  # first, or a release in between is missed
        only_there: dict[str, None] = {}
        complete = False
        with trio.move_on_after(COMPARISON_S):
            complete = await self._states.only_at(node, only_there)
        member = self._context.roster.members().get(node)
        return DepartureView(
            node=node,
            name=self._context.names().get(node, node.hex()[:8]),
            retired=member is not None and member.retired,
            copied=member is not None and bool(member.hours),
            complete=complete and unreleased is not None,
            only_there=tuple(sorted(only_there)),
            restricted=self._states.restricted_by(node),
            unreleased=unreleased.studies if unreleased else 0,
            without_consent=unreleased.without_consent if unreleased else 0,
            released_to=self._context.hooks.released.readers_of(node),
        )


def retirement_note(context: NodeContext) -> Iterator[Problem]:
    """The notice for a node that a founder has retired."""
    own = context.roster.members().get(context.node)
    if own is not None and own.retired:
        yield Problem(
            Health.FINE,
            "This clinic is leaving the mesh: the others are copying the studies that only it has.",
            "Keep this node running until the founding clinic revokes it.",
        )
