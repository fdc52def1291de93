"""The steps for `config.toml`."""

from contextlib import suppress

from meshpacs.common.disk import write_durably
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.text_files import parse_toml, read_text
from meshpacs.mesh.replication.lease_schema import owned_by
from meshpacs.node.core.clinic_names import shown_names
from meshpacs.node.core.config import ALL_MEMBERS, UNCONFIRMED
from meshpacs.node.core.config_change import change_settings, remove_setting
from meshpacs.node.core.config_file import RETIRED_KEYS, load_config
from meshpacs.node.core.holder_choice import possible_holders
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from meshpacs.upgrades.databases import select, tables

RETIRED_COMMENTS = {
    "readers.hide_patients": """\
# Members that are in neither `copies.members` nor `readers.browse` get the name in a search only if
# they have that patient. It is not anonymity: `meshpacs help security`.
""",
    "dicom.trust_host": """\
# Whether all accounts of this host may call without being listed, and not only the node's own and
# root. `init` and `join` set false.
""",
}

ENCRYPT_COMMENT = """\
# Whether backups in new folders are encrypted. `meshpacs backup-key` shows their key.
"""


def convert_settings(home: Home) -> None:
    """Release 0.9.0 trusted the host's accounts, and let a separate practice allow all holders.

    A file that stays as it is, such as a read-only one, is safe: the node ignores the options,
    makes no further copies, and asks for holders.
    """
    for step in (_let_trusted_accounts_store, _keep_present_holders, _encrypt_new_backups):
        with suppress(MeshError):
            step(home)


def remove_retired_options(home: Home) -> None:
    """Clean a file of 0.9.0, also one that was put back later. Nobody gains a right by that."""
    with suppress(MeshError):
        if "trust_host" in _dicom_table(home):
            _encrypt_new_backups(home)
        for key in RETIRED_KEYS:
            remove_setting(home.config, key, RETIRED_COMMENTS[key])


def _let_trusted_accounts_store(home: Home) -> None:
    if _dicom_table(home).get("trust_host", True):
        write_durably(home.local_senders, b"")


def _encrypt_new_backups(home: Home) -> None:
    """Up to release 0.9.0, `init` and `join` wrote `encrypt = false`, which nobody had chosen."""
    remove_setting(home.config, "backup.encrypt", ENCRYPT_COMMENT)


def _dicom_table(home: Home) -> dict[str, object]:
    table = parse_toml(read_text(home.config), str(home.config)).get("dicom")
    return table if isinstance(table, dict) else {}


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
    change_settings(home.config, {"copies.members": entries}, clinics=shown_names(stored.roster))


def _holders(home: Home, own: NodeId) -> set[NodeId]:
    """The nodes that hold a study of this one. Older stores lack some tables."""
    found = tables(home.copies)
    is_own = owned_by(own) if "successors" in found else f"origin = x'{own.hex()}'"
    if "added_to" in found:
        is_own += " AND study NOT IN (SELECT study FROM added_to)"
    statement = f"SELECT DISTINCT holder FROM copies JOIN studies USING (study) WHERE {is_own}"  # noqa: S608
    return set(select(home.copies, statement))
