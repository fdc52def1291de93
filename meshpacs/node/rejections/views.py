"""Results of `rejections`."""

from enum import StrEnum

from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen


class RejectionState(StrEnum):
    APPLIED = "applied"
    """All its instances are hidden, or deleted by now."""
    WAITING = "waiting"
    """Some of its instances are not hidden yet."""
    DISMISSED = "dismissed"
    """A user has decided that it hides nothing further."""
    WITHDRAWN = "withdrawn"


class RejectionView(Frozen):
    """A rejection note that this clinic has received."""

    note_uid: str
    study_uid: str
    reason: str
    sender: str
    at_us: Micros
    instances: int
    hidden: int
    state: RejectionState
    why: str
    """Why it waits."""
