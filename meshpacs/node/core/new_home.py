"""Writes the files of a new node, for `founding.py` and `joining.py`.

Both hold the home's lock and write `mesh.json` last, so they can be repeated after a crash.
"""

from collections.abc import Mapping

from meshpacs.common.clock import wall_us
from meshpacs.common.disk import read_secret, remove_file, write_durably, write_secret
from meshpacs.common.ids import MeshId, NodeId
from meshpacs.mesh.membership.keys import Identity
from meshpacs.mesh.roster_store import Kind, RosterLog
from meshpacs.node.core.config import Config
from meshpacs.node.core.config_file import default_toml, load_config, vital_settings
from meshpacs.node.core.home import Home


def stored_or_new_identity(home: Home) -> Identity:
    """The identity of an earlier attempt, or a new one, which is stored before it is used."""
    if home.identity_key.exists():
        return Identity.unpack(read_secret(home.identity_key))
    identity = Identity.create()
    write_secret(home.identity_key, identity.pack())
    return identity


def write_home(
    home: Home,
    config: Config,
    mesh: MeshId,
    mesh_name: str,
    roster: list[tuple[Kind, bytes]],
    clinics: Mapping[NodeId, str] | None = None,
) -> None:
    """Write all files but the secrets, `mesh.json` last. Replace the files of a crashed attempt."""
    remove_file(home.roster_log, missing_ok=True)
    RosterLog(home.roster_log).append(roster)
    if not home.config.exists():
        write_durably(home.config, default_toml(config, clinics).encode())
    home.admin_token()
    facts = {"mesh": mesh.hex(), "mesh_name": mesh_name, "joined_us": str(wall_us())}
    home.write_mesh_file(facts | vital_settings(load_config(home.config)))
