"""The result of storing one instance."""

from enum import StrEnum

from meshpacs.common.errors import MeshError
from meshpacs.common.structs import Frozen


class NotStoredReason(StrEnum):
    """Why a received instance was not stored."""

    NO_ROOM = "no room"
    MISMATCH = "not what was announced"
    UNREADABLE = "unreadable"
    FAILED = "failed"
    """The disk failed, or the node is stopping."""


class InstanceNotStored(MeshError):
    """A received instance was not stored."""

    def __init__(self, why: NotStoredReason, fault: MeshError) -> None:
        """`why` is for code; `fault` has the message."""
        super().__init__(fault.what, fault.mend)
        self.why = why


class InstanceStored(Frozen):
    """A received instance was stored durably."""

    outcome: str
    """`stored`, `unchanged` or `conflict`."""
    study_uid: str
    series_uid: str = ""
    sop_class: str = ""
    sop_uid: str = ""
