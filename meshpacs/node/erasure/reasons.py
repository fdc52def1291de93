"""The reasons that a user can give for an erasure or a legal hold."""

from enum import StrEnum


class EraseReason(StrEnum):
    """Why a study is erased. Other members see the reason, so it is not free text."""

    WRONG_PATIENT = "wrong-patient"
    FAULTY = "faulty"
    REQUESTED = "requested"
    """The patient has requested it."""
    EXPIRED = "expired"
    """Its retention period has ended."""
    TEST = "test"
    OTHER = "other"


FAULTY_AGAIN = "faulty-again"
"""The reason with which a node erases faulty images that have come back in another encoding."""


class HoldReason(StrEnum):
    RETENTION = "retention"
    LEGAL = "legal"
    OTHER = "other"
