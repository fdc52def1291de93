"""Prunes the links over which an origin's queries arrive twice (PROTOCOL 4.8).

For each origin a node has one *parent*: the origin if it is a neighbour, else the neighbour that
first brought its newest query. Each `Got` tells the sender whether it is that parent. Since only
the newest query counts, queries that overtake each other neither prune a node's last link nor make
a cycle of parents. No result depends on the tree: who is missed is recalled.
"""

from collections.abc import Collection
from dataclasses import dataclass, field

from meshpacs.common.ids import NodeId
from meshpacs.mesh.protocol.answers import AskBody
from meshpacs.mesh.protocol.effects import Effect, Send
from meshpacs.mesh.protocol.messages import Graft
from meshpacs.mesh.protocol.neighbours import Neighbours

FULL_EVERY = 32
"""One of so many queries of an origin takes all links, which makes the tree's paths short again."""

PREFIX_BYTES = 4
"""Of an origin's id in `Graft`. Two origins with one prefix only cost some duplicates."""


@dataclass(slots=True)
class _Tree:
    """This node's place in the tree of one origin."""

    parent: NodeId | None = None
    boot: int = 0
    counter: int = 0
    missed: bool = False
    """A flood has missed this node, and no query has come first from the origin since."""
    pruned: list[NodeId] = field(default_factory=list)
    """Neighbours that have another parent."""


class Pruning:
    """The trees of all origins."""

    def __init__(self, neighbours: Neighbours) -> None:
        self._neighbours = neighbours
        self._trees: dict[NodeId, _Tree] = {}

    def _tree(self, origin: NodeId) -> _Tree:
        return self._trees.get(origin) or self._trees.setdefault(origin, _Tree())

    # ------------------------------------------------------------ as a receiver

    def accepted(self, body: AskBody, peer: NodeId) -> None:
        """A neighbour has brought the first copy of a query."""
        tree = self._tree(body.origin)
        if body.boot != tree.boot or body.counter > tree.counter or tree.parent is None:
            tree.missed &= peer != body.origin
            origin = None if tree.missed else self._neighbours.get(body.origin)
            tree.parent = body.origin if origin is not None and origin.carries else peer
            tree.boot, tree.counter = body.boot, body.counter

    def is_parent(self, origin: NodeId, peer: NodeId) -> bool:
        """Whether a neighbour must go on sending an origin's queries."""
        tree = self._trees.get(origin)
        return peer == origin or tree is None or tree.parent in (peer, None)

    def missed(self, origin: NodeId) -> list[Effect]:
        """A query has come by a recall or a second flood, and not by its tree."""
        self._tree(origin).missed = True
        return self._graft([origin])

    def _graft(self, origins: Collection[NodeId]) -> list[Effect]:
        """Ask all neighbours for the queries of these origins again."""
        for origin in origins:
            self._tree(origin).parent = None
        message = Graft(b"".join(origin[:PREFIX_BYTES] for origin in origins))
        return [Send(each.node, message) for each in self._neighbours.all() if origins]

    def unlinked(self, peer: NodeId) -> list[Effect]:
        """A link has ended. A new one with this member carries everything."""
        orphaned = []
        for origin, tree in self._trees.items():
            if peer in tree.pruned:
                tree.pruned.remove(peer)
            if tree.parent == peer:
                orphaned.append(origin)
        return self._graft(orphaned)

    # ------------------------------------------------------------ as a sender

    def pruned(self, body: AskBody) -> Collection[NodeId]:
        """The neighbours that do not get this query."""
        tree = self._trees.get(body.origin)
        if tree is None or not body.pruned or body.counter % FULL_EVERY == 0:
            return ()
        return set(tree.pruned)

    def acknowledged(self, origin: NodeId, peer: NodeId, *, prune: bool) -> None:
        """A neighbour has said whether it needs this link for an origin's queries."""
        pruned = self._tree(origin).pruned
        if prune and peer not in pruned:
            pruned.append(peer)
        elif not prune and peer in pruned:
            pruned.remove(peer)

    def grafted(self, peer: NodeId, message: Graft) -> None:
        """A neighbour wants the queries of some origins again."""
        names = message.origins
        wanted = {names[at : at + PREFIX_BYTES] for at in range(0, len(names), PREFIX_BYTES)}
        for origin, tree in self._trees.items():
            if origin[:PREFIX_BYTES] in wanted and peer in tree.pruned:
                tree.pruned.remove(peer)
