"""`found` creates a node in a new mesh, for `meshpacs init`."""

import os
import secrets
from pathlib import Path

from meshpacs.common.disk import read_secret, remove_file, write_secret
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import MeshId, NodeId
from meshpacs.common.members import Role
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, Secret
from meshpacs.mesh.membership import founder_chains
from meshpacs.mesh.membership.keys import FounderKey
from meshpacs.mesh.membership.roster import Roster
from meshpacs.node.core.config import Config
from meshpacs.node.core.home import Home
from meshpacs.node.core.new_home import stored_or_new_identity, write_home
from meshpacs.node.core.new_settings import update_prepared, with_browsing, with_issuer
from meshpacs.node.core.stored_identity import SECRET_BYTES


class FoundedMesh(Frozen):
    """A new node in a new mesh."""

    node: NodeId
    name: str
    mesh: MeshId
    mesh_name: str
    recovery_key: Secret[str]
    """The founder's private key, to be kept on paper. It is shown once and not stored."""
    issuer: str = ""
    """The Issuer of Patient ID that was written into config.toml."""
    unwritten: str = ""
    """A warning about the settings that a read-only config.toml lacks; empty if there are none."""


def found(
    home: Home,
    config: Config,
    mesh_name: str,
    separate: bool | None = None,
    key_file: Path | None = None,
) -> FoundedMesh:
    """Create a node, and a new mesh with the node as its founder.

    `separate` sets the node up as a separate practice. `key_file` gets the recovery key before the
    node exists, so that no interruption leaves a mesh without it.

    Raises:
        LocalFault: the home is in use or has a node, a name cannot be used, or `key_file` exists
            or cannot be written.
    """
    home.require_no_node()  # before the lock too: a running node holds it, and is the reason
    with home.lock():
        home.require_no_node()
        config = with_browsing(config, separate)
        identity = stored_or_new_identity(home)
        founder = _founder_key(home, key_file)
        mesh, genesis = founder_chains.found(founder, mesh_name, secrets.token_bytes(32))
        roster = Roster(mesh)
        roster.merge([genesis])
        number, previous = roster.next_entry(founder.public)
        add = founder_chains.Add(identity.chain[0], Role.MEMBER.value)
        own = founder_chains.write_entry(founder, mesh, number, previous, add)
        roster.merge([own])
        config, unwritten = update_prepared(home, with_issuer(home, config, identity.node))
        write_secret(home.founder_key, founder.pack())
        if key_file is not None and not os.path.lexists(key_file):
            _write_recovery_key(home, founder, key_file)
        write_secret(home.mesh_secret, secrets.token_bytes(SECRET_BYTES))
        write_home(home, config, mesh, mesh_name, [("entry", genesis), ("entry", own)])
        return FoundedMesh(
            identity.node, config.name, mesh, mesh_name, founder.paper(), config.issuer, unwritten
        )


def _founder_key(home: Home, key_file: Path | None) -> FounderKey:
    """A new founder key, or the one that an interrupted attempt has written to `key_file`.

    Raises:
        LocalFault: `key_file` has anything else, which may be another mesh's only recovery key.
    """
    if key_file is None or not os.path.lexists(key_file):
        return FounderKey.create()
    if home.founder_key.exists() and key_file.is_file():
        earlier = FounderKey.unpack(read_secret(home.founder_key))
        if read_secret(key_file).strip() == earlier.paper().encode():
            return earlier
    raise LocalFault(
        "{file} exists, and may have the recovery key of another mesh.",
        "Choose another file. If {folder} should already have a node, mount its disk.",
    ).format(file=key_file, folder=home.folder)


def _write_recovery_key(home: Home, founder: FounderKey, key_file: Path) -> None:
    try:
        write_secret(key_file, f"{founder.paper()}\n".encode())
    except OSError as error:
        remove_file(home.founder_key)  # the home may join a mesh instead
        raise LocalFault(
            "The recovery key cannot be written to {file}: {cause}.",
            "Choose a file in a folder that the node's user can write to.",
        ).format(file=key_file, cause=phrase(error.strerror or str(error))) from error
