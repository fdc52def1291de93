"""The finding for members that cannot find this node, because its public address has changed."""

from collections.abc import Mapping, Sequence

from meshpacs.common import quoting
from meshpacs.common.ids import NodeId
from meshpacs.common.members import Member, Role
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.node.membership.address_change import AddressChange
from meshpacs.operation.health.verdicts import ABSENT, Observation
from meshpacs.operation.health.views import PeerView


def with_address_change(
    peers: Sequence[PeerView],
    seen: Mapping[NodeId, Observation],
    members: Mapping[NodeId, Member],
    *,
    own: Member,
    change: AddressChange,
    is_advertised: bool,
) -> list[PeerView]:
    """The members, with one finding for all that the change has cut off.

    Those are the missed members that have not been heard since, if this node is their only relay,
    or if nobody has been heard. A rented relay would have passed the new address on.
    """
    if any(member.role is Role.RELAY for member in members.values()):
        return list(peers)
    unheard = {node for node, member in seen.items() if member.heard_us < change.noticed_us}
    is_alone = unheard == seen.keys()
    cut_off = [
        peer
        for peer in peers
        if peer.node in unheard
        and seen[peer.node].condition in ABSENT
        and peer.finding.level is not Health.FINE
        and (is_alone or members[peer.node].relays == (own.node,))
    ]
    problem = Problem(
        Health.DEGRADED,
        "This node's public address has changed from {before} to {after}. Not heard since: "
        "{names}.",
        _remedy(own, change, is_advertised=is_advertised),
    ).format(before=change.old, after=change.new, names=", ".join(peer.name for peer in cut_off))
    return [replace(peer, finding=problem) if peer in cut_off else peer for peer in peers]


def _remedy(own: Member, change: AddressChange, *, is_advertised: bool) -> str:
    if is_advertised:
        advice = phrase("Check that mesh.advertise has a name that leads to the new address.")
    else:
        advice = phrase(
            "A dynamic DNS name or a rented relay prevents this: see `meshpacs help "
            "connect-clinics`."
        )
    repair = phrase(  # without backticks, which would add this node's `--home`
        "To reconnect now, run at each of these clinics: meshpacs peers --address {clinic} "
        "{address}",
        clinic=quoting.quote(own.name),
        address=change.new,
    )
    return joined(advice, repair)
