"""The step for `config.toml`."""

from contextlib import suppress

from meshpacs.common.errors import MeshError
from meshpacs.common.ids import NodeId
from meshpacs.mesh.replication.lease_schema import owned_by
from meshpacs.node.core.config import ALL_MEMBERS, UNCONFIRMED
from meshpacs.node.core.config_change import change_settings, remove_setting
from meshpacs.node.core.config_file import RETIRED_KEY, load_config
from meshpacs.node.core.holder_choice import possible_holders
from meshpacs.node.core.home import Home
from meshpacs.node.core.init_join import read_stored_identity
from meshpacs.upgrades.databases import select, tables

RETIRED_COMMENT = """\
# Members that are in neither `copies.members` nor `readers.browse` get the name in a search only if
# they have that patient. It is not anonymity: `meshpacs help security`.
"""


def convert_settings(home: Home) -> None:
    """Release 0.9.0 had an option for hiding, and let a separate practice allow all holders.

    A file that stays as it is, such as a read-only one, is safe: the node ignores the option, makes
    no further copies, and asks for holders.
    """
    with suppress(MeshError):
        remove_setting(home.config, RETIRED_KEY, RETIRED_COMMENT)
        if home.needs_upgrade:  # in a current home, nobody becomes a holder unchosen
            _keep_present_holders(home)


def _keep_present_holders(home: Home) -> None:
    config = load_config(home.config)
    if not (config.is_separate_practice and ALL_MEMBERS in config.copies_members):
        return
    if "copies" not in tables(home.copies):  # after a restore, a newer list may still come
        return
    stored = read_stored_identity(home)
    own = stored.identity.node
    holders = _holders(home, own) & possible_holders(stored.roster, own).keys()
    entries = (UNCONFIRMED, *sorted(node.hex() for node in holders)) if holders else ()
    change_settings(home.config, {"copies.members": entries})


def _holders(home: Home, own: NodeId) -> set[NodeId]:
    """The nodes that hold a study of this one. Older stores lack some tables."""
    found = tables(home.copies)
    is_own = owned_by(own) if "successors" in found else f"origin = x'{own.hex()}'"
    if "added_to" in found:
        is_own += " AND study NOT IN (SELECT study FROM added_to)"
    statement = f"SELECT DISTINCT holder FROM copies JOIN studies USING (study) WHERE {is_own}"  # noqa: S608
    return set(select(home.copies, statement))
