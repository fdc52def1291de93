"""`HeardMembers`: the stored record of a restored node's wait; see `restored_home.py`."""

from meshpacs.common.ids import NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.structs import Frozen
from meshpacs.node.core.home import Home


class HeardMembers(Frozen):
    members: frozenset[NodeId] = frozenset()
    """The members whose notes the node has had since it began to wait, or has given up on."""
    awaited: frozenset[NodeId] = frozenset()
    """All who have been members since then."""
    is_acknowledged: bool = False
    """Whether only the studies of unheard members still wait."""


def mark_unheard(home: Home) -> None:
    """Make a restored home wait for all members, and for those that its backup still awaited."""
    file = JsonFile(home.heard_since_restore, HeardMembers)
    file.write(HeardMembers(awaited=file.now.awaited - file.now.members))
