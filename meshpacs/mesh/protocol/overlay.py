"""Chooses the members to connect to: all in a small mesh, else a few at random (PROTOCOL 7)."""

from collections.abc import Callable, Iterable, Mapping

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.members import Member, MemberList
from meshpacs.mesh.protocol.effects import Dial, Disconnect, Effect
from meshpacs.mesh.protocol.neighbours import Neighbours
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.mesh.protocol.timers import Timers

FAILURES = 4
"""Failed dials after which twice as many members are dialled at the same time, then three times as
many, and so on. Fewer would add needless links when a few members are off, as every night."""


class Overlay:
    """Dials members until this node has enough neighbours, and again when links fail."""

    def __init__(
        self,
        member_list: MemberList,
        neighbours: Neighbours,
        draws: Draws,
        settings: Settings,
        newest: Callable[[], Mapping[NodeId, Member]],
    ) -> None:
        """Dial nobody until `fill` is called.

        `newest` returns the members by their newest records, for which `member_list` is not
        replaced.
        """
        self._member_list = member_list
        self._neighbours = neighbours
        self._draws = draws
        self._settings = settings
        self._newest = newest
        self._dialling: dict[NodeId, None] = {}
        self._failures = 0
        """Dials that failed or took long since this node last had enough neighbours."""
        self._refusals = 0
        """Links that peers have refused since this node last had enough neighbours."""
        self._pauses: dict[NodeId, Micros] = {}
        """The last pause before dialling a member again."""
        self._lost: dict[NodeId, None] = {}
        """Neighbours that this node had dialled, until they answer again."""
        self.slow_dials: Timers[NodeId] = Timers()
        """When another member is dialled too, because a dial takes long or was refused."""
        self.redials: Timers[NodeId] = Timers()
        """When a member that could not be reached may be dialled again."""

    @property
    def _fully_connected(self) -> bool:
        return len(self._member_list) <= self._settings.full_mesh

    def fill(self, now: Micros) -> list[Effect]:
        """Dial members to make up the missing number of neighbours."""
        if self._settings.frozen_overlay:
            chosen = self._candidates(self._settings.frozen_neighbours)
        elif self._fully_connected:
            chosen = self._candidates(sorted(self._member_list.members))
        else:
            chosen = self._choose()
            for node in chosen:
                self.slow_dials.set(node, now + self._settings.dial_us)
        self._dialling.update(dict.fromkeys(chosen))
        return [Dial(node) for node in chosen]

    def _candidates(self, members: Iterable[NodeId]) -> list[NodeId]:
        return [
            node
            for node in members
            if node in self._member_list
            and node != self._member_list.node
            and node not in self._neighbours
            and node not in self._dialling
            and node not in self.redials
        ]

    def _choose(self) -> list[NodeId]:
        """Choose random members, first those that can be dialled and have not failed lately.

        After a power cut most members may be off. So every few failures as many more are dialled at
        the same time, until there are enough neighbours.
        """
        neighbours = self._neighbours.all()
        missing = max(
            self._settings.neighbours - len(neighbours),
            self._settings.self_dialled - sum(each.outbound for each in neighbours),
        )
        if missing <= 0:
            self._failures = self._refusals = 0
            self._pauses = {node: self._pauses[node] for node in self._lost if node in self._pauses}
            return []
        at_once = missing * (1 + self._failures // FAILURES)
        wanted = min(at_once, self._settings.dials_most) - len(self.slow_dials)
        if wanted <= 0:
            return []
        rested: list[NodeId] = []
        failed: list[NodeId] = []
        relayed: list[NodeId] = []
        newest = self._newest()
        for node in self._candidates(sorted(self._member_list.members)):
            if node in newest and newest[node].relays:
                relayed.append(node)
            else:
                (failed if node in self._pauses else rested).append(node)
        chosen: list[NodeId] = []
        for group in (rested, failed):
            while group and len(chosen) < wanted:
                chosen.append(self._pick(group))
        if relayed and not (chosen or neighbours or self.slow_dials):
            # Only nodes behind the same router can dial such a member, so try one at a time.
            chosen.append(self._pick(relayed))
        return chosen

    def _pick(self, group: list[NodeId]) -> NodeId:
        return group.pop(self._draws.below("overlay/pick", len(group)))

    def redial_lost(self, due: list[NodeId]) -> list[Effect]:
        """Dial neighbours that did not answer, also if there are enough others.

        Otherwise the two parts of a mesh that was split would never be connected again. These dials
        take less than the pings of the lost links did.
        """
        lost = self._candidates(node for node in due if node in self._lost)
        self._dialling.update(dict.fromkeys(lost))
        return [Dial(node) for node in lost]

    def surplus(self, peer: NodeId) -> NodeId | None:
        """The neighbour to disconnect, if a lost one is linked again and there are too many."""
        if peer not in self._lost:
            return None
        del self._lost[peer]
        dialled = [each.node for each in self._neighbours.all() if each.outbound]
        if len(dialled) < self._settings.neighbours:
            return None
        return dialled[self._draws.below("overlay/surplus", len(dialled))]

    def dial_is_slow(self, peer: NodeId) -> None:
        """A dial takes long. It goes on, but others are dialled meanwhile."""
        self._failures += peer in self._dialling

    def refuse(self, peer: NodeId, *, outbound: bool) -> list[Effect]:
        """Close a new link if this node has enough neighbours; no effects if it is accepted."""
        if self._settings.frozen_overlay:
            fixed = self._settings.frozen_neighbours
            if fixed and peer not in fixed:
                return [Disconnect(peer, "it is not one of the configured neighbours")]
            return []
        most = self._settings.neighbours_most
        if outbound or self._fully_connected or len(self._neighbours) < most:
            return []
        return [Disconnect(peer, f"this node has {most} neighbours already")]

    def silent(self, peer: NodeId, now: Micros) -> None:
        """A neighbour does not answer its pings, and its link is closed."""
        neighbour = self._neighbours.get(peer)
        if neighbour is not None and neighbour.outbound and not self._fully_connected:
            self._lost[peer] = None
        self.failed(peer, now)

    def unlinked(self, peer: NodeId, now: Micros) -> None:
        """The link with a neighbour has ended.

        If it ended before the first Pong, the other side probably has enough neighbours. Then the
        next member is dialled after a pause, which grows, since all members may have enough.
        """
        self.failed(peer, now)
        neighbour = self._neighbours.get(peer)
        if neighbour is not None and neighbour.outbound and not neighbour.rtt_us:
            pause = (self._settings.redial_us << self._refusals) // 16
            self._refusals += pause < self._settings.redial_most_us
            self.slow_dials.set(peer, now + min(pause, self._settings.redial_most_us))

    def failed(self, peer: NodeId, now: Micros) -> None:
        """Pause before dialling a member again that could not be reached or whose link ended.

        Half of each pause is random, so that two nodes that lost each other, or a whole mesh after
        a power cut, do not keep dialling at the same moments.
        """
        self._dialling.pop(peer, None)
        if peer in self.slow_dials:
            self.slow_dials.clear(peer)
            self._failures += 1
        if peer not in self._member_list:
            return
        if self._settings.frozen_overlay and peer not in self._settings.frozen_neighbours:
            return
        last = self._pauses.get(peer, self._settings.redial_us // 2)
        most = self._settings.redial_most_us
        pause = min(2 * last, most if self._neighbours else most // 2)
        self._pauses[peer] = pause
        wait = pause // 2 + self._draws.below("overlay/rest", pause // 2)
        self.redials.set(peer, now + wait)

    def forget(self, peer: NodeId) -> None:
        """Forget dials and pauses of a member that has a link now, or that has left the mesh."""
        self._dialling.pop(peer, None)
        self.slow_dials.clear(peer)
        self._pauses.pop(peer, None)
        self.redials.clear(peer)
