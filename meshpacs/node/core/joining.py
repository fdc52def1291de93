"""`join` creates a node in an existing mesh, with an invite."""

import time
from collections.abc import Sequence

import trio

from meshpacs import __version__
from meshpacs.common.addresses import is_loopback, is_private, parse_address
from meshpacs.common.disk import write_secret
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import MeshId, NodeId, short
from meshpacs.common.members import Role
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.structs import Frozen, replace
from meshpacs.mesh.membership.invite import BadInvite, Invite, invite_in, read_invite
from meshpacs.mesh.membership.keys import Identity
from meshpacs.mesh.membership.node_record import write_record
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.roster_store import with_kinds
from meshpacs.mesh.transport.dialer import dial_invite
from meshpacs.mesh.transport.join import JoinResult, NameTaken, is_name_taken, request_to_join
from meshpacs.mesh.transport.link import Link
from meshpacs.mesh.transport.local_network import LocalNetwork
from meshpacs.node.core.clinic_names import shown_names
from meshpacs.node.core.config import Config
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.default_issuer import is_default_issuer
from meshpacs.node.core.holder_choice import possible_holders, read_holders, refuse_all_holders
from meshpacs.node.core.home import Home
from meshpacs.node.core.new_home import stored_or_new_identity, write_home
from meshpacs.node.core.new_settings import for_role, update_prepared, with_browsing, with_issuer
from meshpacs.node.core.own_addresses import local_port

SEARCH_AFTER_S = 1.0
"""Seconds until the local network is searched for members, too. Most members answer sooner."""

SEARCH_S = 4.0
"""Seconds to find a member on the local network. Measured: 1.7 s."""

JOIN_S = 60.0
"""Seconds that joining may take: enough for a large roster over a slow connection."""

ELSEWHERE = (
    "The invite has private addresses, which can be reached only from one local network. For "
    "clinics elsewhere a router must forward the port, which some internet connections do not "
    "allow, or the mesh needs a relay. Then ask for a new invite."
)


class JoinedMesh(Frozen):
    """A new node in an existing mesh."""

    node: NodeId
    name: str
    mesh: MeshId
    mesh_name: str
    role: Role
    members: int
    """Number of current members, including this node."""
    through: NodeId
    """The member that admitted this node."""
    through_name: str
    issuer: str = ""
    """The Issuer of Patient ID that was written into config.toml."""
    unwritten: str = ""
    """A warning about the settings that a read-only config.toml lacks; empty if there are none."""


async def join(
    home: Home,
    invite_text: str,
    config: Config,
    separate: bool | None = None,
    holders: Sequence[str] = (),
    *,
    may_rejoin: bool = True,
) -> JoinedMesh:
    """Create a node that is a member of the invite's mesh.

    `separate` says whether it is a separate practice; by default the invite does. `holders` are
    the typed names of the clinics that may keep its copies. Only a member learns the members'
    names, so they are checked after the admission. The admitting member refuses a name that is
    taken. With `may_rejoin`, a clinic that brings its former issuer may have the name of a member:
    that is its former node.

    Can be repeated after a failure or a crash: the identity is stored before the invite is used,
    and an invite admits the same identity again.

    Raises:
        LocalFault: the home is in use or has a node, the invite is invalid or has expired, the
            name is taken, or the holders are unknown or too few.
        Unavailable: no member could be reached, or it refused; the error says why.
        PeerFault: the node that answered does not belong to the invite's mesh.
    """
    home.require_no_node()  # before the lock too: a running node holds it, and is the reason
    invite = read_unexpired_invite(invite_in(invite_text))
    with home.lock():
        home.require_no_node()
        if separate is None and invite.separate_practices:
            separate = True
        config = for_role(home, with_browsing(config, separate), invite.role)
        identity = stored_or_new_identity(home)
        # Before the admission, so that a file that cannot be written costs no invite.
        config, unwritten = update_prepared(home, with_issuer(home, config, identity.node))
        rejoins = (
            may_rejoin and config.issuer and not is_default_issuer(config.issuer, identity.node)
        )
        joined, through = await _ask_for_admission(
            invite, identity, config, needs_free_name=not rejoins
        )
        roster = joined.roster
        if not rejoins and is_name_taken(config.name, roster, identity.node):
            raise _taken_name_error(config.name)  # a member with 0.10.0 admits any name
        config = _with_partners(config, holders, roster, identity.node)
        if holders:
            update_prepared(home, config, shown_names(roster))
        everything = roster.everything()
        records = with_kinds(everything.entries, everything.admissions, everything.records)
        write_secret(home.mesh_secret, joined.secret)
        write_home(home, config, roster.mesh, roster.name, records, shown_names(roster))
        members = roster.members()
        return JoinedMesh(
            node=identity.node,
            name=config.name,
            mesh=roster.mesh,
            mesh_name=roster.name,
            role=members[identity.node].role,
            members=len(members),
            through=through,
            through_name=members[through].name if through in members else short(through),
            issuer=config.issuer,
            unwritten=unwritten,
        )


def read_unexpired_invite(invite_text: str) -> Invite:
    """Read an invite; raise `LocalFault` if it is invalid or has expired."""
    invite = read_invite(invite_text)
    if invite.expires_s < time.time():
        raise LocalFault(
            "This invite expired on {day}.",
            "Ask for a new one. If it should not have expired, check this host's clock.",
        ).format(day=time.strftime("%d %B %Y", time.gmtime(invite.expires_s)))
    return invite


def refuse_other_mesh(home: Home, invite_text: str) -> None:
    """Raise `LocalFault` if the invite is for another mesh than that of the home's node."""
    try:
        invite = read_invite(invite_text)
    except BadInvite:  # a script need not keep an invite that it has used
        return
    if invite.mesh.hex() != home.facts()["mesh"]:
        raise LocalFault(
            "This invite is for another mesh, but {folder} already has a node.",
            "Choose another folder with --home.",
        ).format(folder=home.folder)


def is_for_own_mesh(home: Home, invite_text: str) -> bool:
    """Whether the home has a node of the invite's mesh. Raises `BadInvite` if it cannot tell."""
    return home.has_node and read_invite(invite_text).mesh.hex() == home.facts()["mesh"]


def uses_own_port(home: Home, invite_text: str) -> bool:
    """Whether an invite names the node's own mesh port on this host, as with `ssh -R`."""
    config = load_config(home.config)
    own_ports = {parse_address(address, any_port=True)[1] for address in config.mesh_listen}
    invited = map(parse_address, read_invite(invite_text).addresses)
    return any(is_loopback(host) and port in own_ports for host, port in invited)


def _taken_name_error(name: str) -> LocalFault:
    return LocalFault(
        "The mesh already has a clinic named {name}.",
        "Choose another name; the same invite still works here. If this clinic joins again, "
        "have a founder revoke its former node first.",
    ).format(name=name)


def _with_partners(config: Config, typed: Sequence[str], roster: Roster, own: NodeId) -> Config:
    """The settings with the `typed` holders, if any, and checked against the members."""
    try:
        if typed:
            holders = read_holders(typed, possible_holders(roster, own), config.copies_least)
            config = replace(config, copies_members=holders)
            refuse_all_holders(config)
    except LocalFault as error:
        again = phrase("Then repeat the command: the same invite still works for this home.")
        raise LocalFault(error.what, joined(error.mend, again)) from error
    return config


async def _ask_for_admission(
    invite: Invite, identity: Identity, config: Config, *, needs_free_name: bool
) -> tuple[JoinResult, NodeId]:
    # Addresses that are not configured follow with the record that the running node publishes.
    record = write_record(
        identity,
        invite.mesh,
        number=int(time.time()),
        name=config.name,
        addresses=config.advertise,
        version=__version__,
    )
    with trio.move_on_after(JOIN_S):
        link = await _dial(invite, identity, config)
        try:
            result = await request_to_join(
                link, invite, identity, record, needs_free_name=needs_free_name
            )
        except NameTaken as error:
            raise _taken_name_error(config.name) from error
        else:
            return result, link.peer
        finally:
            with trio.move_on_after(1, shield=True):
                await link.aclose()
    raise Unavailable(
        "Joining took longer than {seconds:g} s.", "Try again with the same invite."
    ).format(seconds=JOIN_S)


async def _dial(invite: Invite, identity: Identity, config: Config) -> Link:
    """Connect to a member in the invite, or else to one on the local network."""

    async def search() -> Link:
        await trio.sleep(SEARCH_AFTER_S)
        found = await _search_local_network(invite.mesh, config)
        if not found:
            raise Unavailable("No member was found on the local network.")
        return await dial_invite(replace(invite, addresses=found), identity, __version__)

    # Nothing is sent to the local network if this node will not listen there.
    searched = config.discover and local_port(config.mesh_listen)[0]
    try:
        return await dial_invite(invite, identity, __version__, [search] if searched else ())
    except Unavailable as error:
        if any(is_private(parse_address(address)[0]) for address in invite.addresses):
            raise Unavailable(error.what, joined(error.mend, ELSEWHERE)) from error
        raise


async def _search_local_network(mesh: MeshId, config: Config) -> tuple[str, ...]:
    """The addresses of members on the local network."""
    _, own = local_port(config.mesh_listen)
    local_network = LocalNetwork(mesh)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(local_network.run, None, 0, own)
        with trio.move_on_after(SEARCH_S):
            await local_network.changed.wait()
        found = local_network.all_addresses()
        nursery.cancel_scope.cancel()
    return found
