"""Prunes the links over which an origin's queries arrive twice (PROTOCOL 4.8).

For each origin a node has one *parent*: the origin if it is a neighbour, else the neighbour that
first brought its newest query. Each `Got` tells the sender whether it is that parent; if not, the
sender skips the link for this origin's later queries. Invariants:

- Only the newest query sets the parent, so queries that overtake each other neither prune a node's
  last link nor make a cycle of parents.
- `on_new_query` runs before the `Got` is built; otherwise a new parent would be told to prune.
- A node without a parent prunes nothing, and one that loses its parent grafts all links.
- No result depends on the tree: the origin recalls the members that a flood missed.
"""

from collections.abc import Collection

from meshpacs.common.ids import SECOND, Micros, NodeId
from meshpacs.common.structs import Mutable, field
from meshpacs.mesh.protocol.answers import AskBody
from meshpacs.mesh.protocol.effects import Effect, Send
from meshpacs.mesh.protocol.messages import Graft
from meshpacs.mesh.protocol.neighbours import Neighbours

FULL_EVERY = 32
"""Every 32nd query of an origin takes all links, which makes the tree's paths short again."""

STALE_US: Micros = 600 * SECOND
"""Time without a query of its own after which a node takes over the newest query's tree."""

PREFIX_BYTES = 4
"""Length of an origin's id prefix in `Graft`. A collision only costs some duplicates."""


class _Tree(Mutable):
    """This node's place in the tree of one origin."""

    parent: NodeId | None = None
    boot: int = 0
    counter: int = 0
    missed: bool = False
    """Whether a flood has missed this node, and no query has since come first from the origin."""
    pruned: list[NodeId] = field(default_factory=list)
    """Neighbours that get this origin's queries from another parent, and are skipped."""


class Pruning:
    """The broadcast trees of all origins, as this node sees them."""

    def __init__(self, neighbours: Neighbours) -> None:
        self._neighbours = neighbours
        self._trees: dict[NodeId, _Tree] = {}
        self._newest: NodeId | None = None
        """The origin of the last pruned query, unless that was this node."""
        self._asked_us: Micros | None = None

    def tree_to_take(self, now: Micros) -> NodeId | None:
        """Return the origin whose tree this node's new query takes over; None to use its own.

        Without this, each origin would have to prune each new link by sending duplicates, and most
        links are new each day.
        """
        is_stale = self._asked_us is None or now - self._asked_us > STALE_US
        newest = self._newest
        self._newest = None
        self._asked_us = now
        return newest if is_stale else None

    def _tree(self, origin: NodeId) -> _Tree:
        return self._trees.get(origin) or self._trees.setdefault(origin, _Tree())

    # ------------------------------------------------------------ as a receiver

    def on_new_query(self, body: AskBody, peer: NodeId) -> None:
        """Choose the parent in an origin's tree, after `peer` was the first to bring a query."""
        tree = self._tree(body.origin)
        is_newest = body.boot != tree.boot or body.counter > tree.counter
        if not is_newest and tree.parent is not None:
            return
        if peer == body.origin:
            tree.missed = False
        # A link with the origin is the shortest path, even if a detour was faster this time. But
        # after a flood has missed this node, that link must first show that it works.
        origin = None if tree.missed else self._neighbours.get(body.origin)
        tree.parent = body.origin if origin is not None and origin.carries else peer
        tree.boot = body.boot
        tree.counter = body.counter
        self._newest = body.origin
        if body.tree_of is not None:
            # The origin takes over another's tree. Queries now also travel towards that tree's
            # root, so the link to its parent is not pruned. Without a parent, no link is.
            template = self._trees.get(body.tree_of, _Tree())
            tree.pruned = [node for node in template.pruned if template.parent not in (node, None)]

    def is_parent(self, origin: NodeId, peer: NodeId) -> bool:
        """Whether this neighbour is the parent for an origin, and must keep sending its queries."""
        tree = self._trees.get(origin)
        return peer == origin or tree is None or tree.parent in (peer, None)

    def on_missed(self, origin: NodeId) -> list[Effect]:
        """Repair an origin's tree after a query came only by a recall or a second flood."""
        self._tree(origin).missed = True
        return self._graft([origin])

    def _graft(self, origins: Collection[NodeId]) -> list[Effect]:
        """Ask all neighbours to send the queries of these origins again."""
        if not origins:
            return []
        for origin in origins:
            self._tree(origin).parent = None
        message = Graft(b"".join(origin[:PREFIX_BYTES] for origin in origins))
        return [Send(neighbour.node, message) for neighbour in self._neighbours.all()]

    def on_link_lost(self, peer: NodeId) -> list[Effect]:
        """Graft the trees whose parent was this peer. A new link with it starts unpruned."""
        orphaned = []
        for origin, tree in self._trees.items():
            if peer in tree.pruned:
                tree.pruned.remove(peer)
            if tree.parent == peer:
                orphaned.append(origin)
        return self._graft(orphaned)

    # ------------------------------------------------------------ as a sender

    def pruned(self, body: AskBody) -> Collection[NodeId]:
        """The neighbours to which this query is not forwarded."""
        tree = self._trees.get(body.origin)
        if tree is None or not body.pruned or body.counter % FULL_EVERY == 0:
            return ()
        return set(tree.pruned)

    def on_got(self, origin: NodeId, peer: NodeId, *, prune: bool) -> None:
        """Prune or restore a link for an origin's queries, as the neighbour's `Got` asks."""
        pruned = self._tree(origin).pruned
        if prune and peer not in pruned:
            pruned.append(peer)
        elif not prune and peer in pruned:
            pruned.remove(peer)

    def on_graft(self, peer: NodeId, message: Graft) -> None:
        """Restore a neighbour's link for the origins that its `Graft` names."""
        packed = message.origins
        prefixes = {packed[at : at + PREFIX_BYTES] for at in range(0, len(packed), PREFIX_BYTES)}
        for origin, tree in self._trees.items():
            if origin[:PREFIX_BYTES] in prefixes and peer in tree.pruned:
                tree.pruned.remove(peer)
