"""The overlay as a graph, from the neighbours that each member names."""

from collections.abc import Mapping, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.node.health.views import OverlayMemberView, OverlayView, PeerState, PeerView


def overlay_of(
    own: NodeId, name: str, peers: Sequence[PeerView], named: Mapping[NodeId, Sequence[NodeId]]
) -> OverlayView:
    """Merge the members' neighbour lists.

    `named` has none for absent members and older releases.
    """
    names = {own: name} | {peer.node: peer.name for peer in peers}
    off = {p.node for p in peers if p.state in (PeerState.UNREACHABLE, PeerState.SUSPENDED)}
    order = {node: place for place, node in enumerate(names)}.__getitem__
    sees = {
        node: tuple(sorted((names.keys() & named[node]) - {node}, key=order))
        for node in names
        if node in named and node not in off
    }
    linked: dict[NodeId, set[NodeId]] = {node: set() for node in names}
    one_sided = []
    for node, neighbours in sees.items():
        for other in neighbours:
            if other in off or node not in sees.get(other, (node,)):
                one_sided.append((node, other))
            else:
                linked[node].add(other)
                linked[other].add(node)
    components, placed = [], set[NodeId]()
    for node in sees:
        found, edge = set[NodeId](), {node} - placed
        while edge:
            found |= edge
            edge = {other for each in edge for other in linked[each]} - found
        if found:
            placed |= found
            components.append(tuple(sorted(found, key=order)))
    unlisted = tuple(node for node in names if node not in sees and node not in off)
    return OverlayView(
        tuple(peers),
        tuple(OverlayMemberView(node, names[node], sees.get(node)) for node in names),
        tuple((a, b) for a in names for b in sorted(linked[a], key=order) if order(a) < order(b)),
        tuple(one_sided),
        tuple(components),
        unlisted,
        split=len(components) > 1 and any(map(set(unlisted).isdisjoint, components)),
    )
