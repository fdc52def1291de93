"""The stored record of a restored node's wait, and its checklist; see `awaited_notes.py`."""

from meshpacs.common.ids import NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.structs import Frozen
from meshpacs.node.core.home import Home

CHECKLIST = """\
restricted patients       `meshpacs restrict --list`
opt-outs                  `meshpacs patient opt-out --list`
erasures                  `meshpacs erase --list`
legal holds               `meshpacs hold --list`
corrections               `meshpacs conflicts`
users and their rights    `meshpacs user list`
removed AEs               `meshpacs dicom ae list`
unlinked Patient IDs      `meshpacs patient links`
removed tokens            `meshpacs token list`
revoked links             `meshpacs share list`
removed forwarding rules  `meshpacs forward list`
readers and holders       [readers] and copies.members in config.toml"""
"""The decisions that an administrator must repeat if no other clinic brings them back."""


class HeardMembers(Frozen):
    members: frozenset[NodeId] = frozenset()
    """The members whose notes the node has applied. The first of them has sent its roster, too."""
    is_acknowledged: bool = False
    """Whether an administrator has ended the wait."""


def mark_unheard(home: Home) -> None:
    """Make a restored home wait for all members."""
    JsonFile(home.heard_since_restore, HeardMembers).write(HeardMembers())
