"""The overlay as a graph, from the neighbours that each member names."""

from collections.abc import Iterable, Mapping, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.operation.health.views import OverlayMemberView, OverlayView, PeerState, PeerView

Groups = tuple[tuple[NodeId, ...], ...]


def overlay_of(
    own: NodeId, name: str, peers: Sequence[PeerView], named: Mapping[NodeId, Sequence[NodeId]]
) -> OverlayView:
    """Merge the members' neighbour lists.

    `named` has none for absent members.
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
            # A member without a list cannot contradict, so the link is believed.
            is_denied = other in sees and node not in sees[other]
            if other in off or is_denied:
                one_sided.append((node, other))
            else:
                linked[node].add(other)
                linked[other].add(node)
    components = _components(sees, linked)
    unlisted = tuple(node for node in names if node not in sees and node not in off)
    # Parts may be joined through members without a list, unless one part has no such member.
    is_split = len(components) > 1 and any(map(set(unlisted).isdisjoint, components))
    return OverlayView(
        tuple(peers),
        tuple(OverlayMemberView(node, names[node], sees.get(node)) for node in names),
        tuple((a, b) for a in names for b in sorted(linked[a], key=order) if order(a) < order(b)),
        tuple(one_sided),
        components,
        unlisted,
        split=is_split,
    )


def split_groups(
    online: Sequence[NodeId],
    named: Mapping[NodeId, Sequence[NodeId]],
    relays: Mapping[NodeId, Sequence[NodeId]],
) -> Groups:
    """The components if the overlay is split for certain; otherwise none.

    The lists may be old, so a link counts if either end names it. A member's relays count as
    links, because its queries pass them.
    """
    linked: dict[NodeId, set[NodeId]] = {node: set() for node in online}
    for node in online:
        for other in linked.keys() & {*named.get(node, ()), *relays.get(node, ())}:
            linked[node].add(other)
            linked[other].add(node)
    components = _components([node for node in online if node in named], linked)
    is_split = len(components) > 1 and any(
        named.keys() >= set(component) for component in components
    )
    return components if is_split else ()


def _components(starts: Iterable[NodeId], linked: Mapping[NodeId, set[NodeId]]) -> Groups:
    """The connected components that contain these members, each in the order of `linked`."""
    components = []
    placed = set[NodeId]()
    for node in starts:
        found = set[NodeId]()
        edge = {node} - placed
        while edge:
            found |= edge
            edge = {other for node in edge for other in linked[node]} - found
        if found:
            placed |= found
            components.append(tuple(node for node in linked if node in found))
    return tuple(components)
