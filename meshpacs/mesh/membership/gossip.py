"""Keeps the rosters of neighbours equal (PROTOCOL 1.7).

Both sides of a new control link send `Heads`. The answer has the founders' entries that the sender
lacks and, if admissions or records differ, the receiver's `Digests`, which are answered with the
missing ones. Each answer ends with a `RosterNews` with `last` set, even if it is empty. The link is
*settled* once the neighbour's heads and all its answers have come.

What a merge has added goes to all other neighbours at once. New `Heads` follow, so that what could
not be merged yet is requested again. This ends, because only changes are forwarded.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import assert_never

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.limits import MAX_ROSTER_DIGESTS
from meshpacs.common.members import Member
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.protocol.effects import Effect, KeepRoster, Send
from meshpacs.mesh.protocol.messages import Digests, Heads, RosterItems, RosterNews

RosterMessage = Heads | Digests | RosterNews


@dataclass(slots=True)
class _Neighbour:
    heads: Heads | None = None
    """The last heads that it sent."""
    answers_due: int = 0
    settled: bool = False
    """Whether both rosters were equal once. Later changes are sent at once."""

    def settle(self) -> None:
        """Note whether heads and all answers have come."""
        self.settled = self.settled or (self.heads is not None and not self.answers_due)


class RosterGossip:
    """Compares this node's roster with its neighbours'."""

    def __init__(self, roster: Roster) -> None:
        """Whoever else merges items into the roster passes them to `learn`."""
        self.roster = roster
        self._neighbours: dict[NodeId, _Neighbour] = {}
        self._head = roster.head()

    def members(self) -> Mapping[NodeId, Member]:
        """The present members."""
        return self.roster.members()

    def head(self) -> Digest:
        """The digest of who is a member."""
        return self.roster.head()

    def linked(self, peer: NodeId) -> list[Effect]:
        """Start on a new control link; `Heads` must be the first message."""
        self._neighbours[peer] = _Neighbour(answers_due=1)
        return [Send(peer, self.roster.heads())]

    def settled(self, peer: NodeId) -> bool:
        """Whether the rosters have been compared completely since the link came up."""
        neighbour = self._neighbours.get(peer)
        return neighbour is not None and neighbour.settled

    def receive(
        self, peer: NodeId, message: RosterMessage, neighbours: Sequence[NodeId]
    ) -> tuple[list[Effect], bool]:
        """Process a member's message; also return whether members or head have changed.

        `neighbours` are those with a control link.
        """
        match message:
            case Heads():
                return self._compare(peer, message), False
            case Digests():
                lacking = self.roster.lacking(message)
                return [Send(peer, news) for news in lacking.messages()], False
            case RosterNews():
                known = self._neighbours.get(peer)
                if known is not None and message.last:
                    known.answers_due = max(0, known.answers_due - 1)
                    known.settle()
                news = self.roster.merge(message.entries, message.admissions, message.records)
                return self._forward(news, neighbours, peer)
            case _:
                assert_never(message)

    def learn(self, news: RosterItems, neighbours: Sequence[NodeId]) -> tuple[list[Effect], bool]:
        """Store and forward what this node itself has merged, such as its own record."""
        return self._forward(news, neighbours, None)

    def _compare(self, peer: NodeId, heads: Heads) -> list[Effect]:
        ours = self.roster.heads()
        answer = RosterItems(entries=self.roster.entries_beyond(heads)).messages()
        digests: tuple[Digests, ...] = ()
        if (heads.admissions, heads.records) != (ours.admissions, ours.records):
            digests = self.roster.digests(MAX_ROSTER_DIGESTS)
        neighbour = self._neighbours.get(peer)
        if neighbour is not None:
            neighbour.heads = heads
            neighbour.answers_due += len(digests)
            neighbour.settle()
        messages: tuple[RosterMessage, ...] = (*answer, *digests)
        return [Send(peer, message) for message in messages]

    def _forward(
        self, news: RosterItems, neighbours: Sequence[NodeId], source: NodeId | None
    ) -> tuple[list[Effect], bool]:
        if not news:
            return [], False
        effects: list[Effect] = [KeepRoster(news.entries, news.admissions, news.records)]
        heads, head = self.roster.heads(), self.roster.head()
        for peer in neighbours:
            neighbour = self._neighbours.setdefault(peer, _Neighbour())
            lacking = self._other_branch(neighbour, news) if peer == source else news
            if lacking:
                # These messages answer nothing, so none is the last of an answer.
                effects += [Send(peer, replace(part, last=False)) for part in lacking.messages()]
            effects.append(Send(peer, heads))
            neighbour.answers_due += 1
        changed, self._head = head != self._head, head
        return effects, changed

    def _other_branch(self, source: _Neighbour, news: RosterItems) -> RosterItems:
        """The entries that the source of the news lacks itself.

        If a founder's chain is forked, it lacks the other branch, which its heads did not show.
        """
        if source.heads is None:
            return RosterItems()
        beyond = self.roster.entries_beyond(source.heads)
        return RosterItems(entries=tuple(entry for entry in beyond if entry not in news.entries))
