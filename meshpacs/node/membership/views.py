"""Results of the commands about members."""

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.members import Role
from meshpacs.common.structs import Frozen
from meshpacs.mesh.transport.relay_quotas import ReachedLimit


class ReachView(Frozen):
    """How other members connect to this node (PROTOCOL 14)."""

    dialled: bool | None = None
    """Whether other members can dial this node; None if unknown, or if no member can try."""
    relays: tuple[str, ...] = ()
    """Names of the members that relay calls to this node if it cannot be dialled."""
    router: str = ""
    """The router's answer to the request for a port mapping, as a sentence."""
    relays_for: tuple[str, ...] = ()
    """Names of the members that are called through this node."""
    relayed_connections: int = 0
    """Connections that this node relays now."""
    relayed_bytes: int = 0
    """Bytes that this node has relayed since its start."""
    limits_reached: tuple[ReachedLimit, ...] = ()
    """The limits because of which this node refuses to relay some calls."""


class InviteView(Frozen):
    """An invite for one clinic."""

    text: str
    mesh_name: str
    role: Role
    expires_us: Micros
    addresses: tuple[str, ...]
    changing_address: str = ""
    """The router's public IP address and port, if the mesh can be reached at no other address."""
    separate_practices: bool = False
    """Whether the inviting clinic is a separate practice, as the new one then is by default."""


class FounderView(Frozen):
    """A founder's key, which decides who is a member."""

    id: str
    """The beginning of the key's fingerprint."""
    here: bool
    """Whether this node has the key."""


class FounderRequestView(Frozen):
    """A new founder's key, which a founder has yet to accept."""

    request: str
    """The text to give to a founder."""
    recovery_key: str


class MemberView(Frozen):
    """A member that a request has named."""

    node: NodeId
    name: str


class RosterUpdateView(Frozen):
    """The result of `join` in a home that already has a node."""

    members: int
    """Number of current members, including this node."""
    through: MemberView
    """The member that has sent its roster."""
    new_members: tuple[MemberView, ...]
    """The members that this node did not know before."""


class AwayView(Frozen):
    """An absence that this node has announced."""

    until_us: Micros
    """The end of the absence; 0 if this node is not away."""
    told: int
    """Number of members that were connected, and that pass the announcement on."""


class DepartureView(Frozen):
    """A member that is to leave the mesh, and the studies that would be lost with it."""

    node: NodeId
    name: str
    retired: bool
    """Whether the member's copies count as lost, so that replacements are made."""
    copied: bool
    """Whether the member takes part in replication. If not, its studies must be fetched by hand."""
    complete: bool
    """Whether `only_there` is complete, because the member has answered in time."""
    only_there: tuple[str, ...]
    """Studies that are complete only at this member, among all members that answered."""
    restricted: int = 0
    """Further studies that the member has restricted: no other clinic gets copies of them."""
    unreleased: int = 0
    """Further studies that the member has migrated and not released. They have no copies either."""
    without_consent: int = 0
    """Further studies that have no copies, because their patients have not consented."""
    released_to: tuple[str, ...] = ()
    """Readers of collections that have studies which only this member can withdraw."""
