"""Reads a node's keys and roster from its home, and replaces its keys."""

from meshpacs.common.disk import read_secret, write_secret
from meshpacs.common.errors import Damaged
from meshpacs.common.ids import MeshId
from meshpacs.common.structs import Mutable, Secret
from meshpacs.mesh.membership.keys import FounderKey, Identity
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.roster_store import KINDS, RosterLog
from meshpacs.node.core.home import Home

SECRET_BYTES = 32


class StoredIdentity(Mutable):
    """Keys and roster of a node, read from its home."""

    identity: Identity
    founder: FounderKey | None
    """The founder's key, if any. `node/membership/founders.py` can add it while the node runs."""
    secret: Secret[bytes]
    """The secret that all members share."""
    mesh: MeshId
    roster: Roster
    torn: str
    """A sentence about the torn end of `roster.log`; empty if there was none."""


def read_stored_identity(home: Home, *, may_repair: bool = True) -> StoredIdentity:
    """Read a home's keys and roster. Only a process that has its lock `may_repair` the roster.

    Raises:
        LocalFault: the home has no node, or a private file is missing or readable by others.
        Damaged: a file cannot be read.
    """
    home.require_node()
    try:
        mesh = MeshId(bytes.fromhex(home.facts()["mesh"]))
    except (KeyError, ValueError) as error:
        raise Damaged("{file} names no mesh.", "Restore this file from a backup.").format(
            file=home.mesh_file
        ) from error
    founder = (
        FounderKey.unpack(read_secret(home.founder_key)) if home.founder_key.exists() else None
    )
    secret = read_secret(home.mesh_secret)
    if len(secret) != SECRET_BYTES:
        raise Damaged("{secret} is damaged.", "Restore this file from a backup.").format(
            secret=home.mesh_secret
        )
    records, torn = RosterLog(home.roster_log).read(may_repair=may_repair)
    roster = Roster(mesh)
    roster.merge(*([signed for kind, signed in records if kind == wanted] for wanted in KINDS))
    if not roster.name:
        raise Damaged(
            "{log} does not say who founded the mesh.",
            "Restore this file from a backup, however old.",
        ).format(log=home.roster_log)
    return StoredIdentity(
        identity=read_identity(home),
        founder=founder,
        secret=secret,
        mesh=mesh,
        roster=roster,
        torn=torn,
    )


def read_identity(home: Home) -> Identity:
    """Read a home's keys. Unlike `read_stored_identity`, this is safe while the home is in use.

    Raises:
        LocalFault: the file is missing or readable by others.
        Damaged: it cannot be read.
    """
    return Identity.unpack(read_secret(home.identity_key))


def replace_keys(home: Home) -> None:
    """Give a stopped node new keys. It keeps its id, and publishes them at its next start.

    Raises:
        LocalFault: the home has no node, or it is running.
    """
    home.require_node()
    with home.lock():
        identity = read_identity(home)
        write_secret(home.identity_key, identity.rotated().pack())
