"""Errors, named by who must act on them, and the reasons why an instance is refused.

Each error has two sentences: `what` is wrong (naming the file, field or peer), and what to do about
it, `mend`, which is empty if nothing can be done. `str(error)` gives both. Both are templates
that `format` fills; see `phrases.py`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from typing import Self

from meshpacs.common.phrases import joined, phrase


class Reason(StrEnum):
    """Why an instance was refused. The values are for API clients, and do not change."""

    NOT_DICOM = "not-dicom"
    TRUNCATED = "truncated"
    MISSING_UID = "missing-uid"
    BAD_UID = "bad-uid"
    MALFORMED = "malformed"
    TOO_DEEP = "too-deep"
    TOO_LARGE = "too-large"
    DICOMDIR = "dicomdir"
    INCOMPLETE_MEDIUM = "incomplete-medium"
    """The file is a DICOMDIR, and some of the files that it lists are missing."""
    MISMATCH = "mismatch"
    """The SOP Instance UID or the content's digest differs from the announced one."""
    UNREADABLE = "unreadable"
    """The source cannot be read: no permission, a damaged medium or zip file."""
    NO_ROOM = "no-room"
    """The archive's disk is full, or the remaining space is reserved for the node itself."""
    DISK = "disk"
    """The archive's disk is read-only or failing."""
    LEFT_OUT = "left-out"
    """A file of another node's archive that must not be imported, such as an erased one."""


class MeshError(Exception):
    """Base class of all errors that meshpacs raises."""

    def __init__(self, what: str, mend: str = "") -> None:
        """`what` says what is wrong, and `mend` how to fix it."""
        super().__init__(what, mend)
        self.what = phrase(what)
        self.mend = phrase(mend)

    def format(self, **values: object) -> Self:
        """Fill the templates that this error was made with, and return the error."""
        self.args = self.what, self.mend = tuple(phrase(text, **values) for text in self.args)
        return self

    def __str__(self) -> str:
        return joined(self.what, self.mend)


class LocalFault(MeshError):
    """The operator's input, or this software, is wrong."""


class Refused(LocalFault):
    """An instance is not stored, because of its content or source. Names no patient."""

    def __init__(self, reason: Reason, what: str, mend: str = "") -> None:
        """`reason` is for programs, the sentences are for users."""
        super().__init__(what, mend)
        self.reason = reason


def only_fault(error: BaseException) -> MeshError | None:
    """The only error in nested exception groups of nurseries, if it is a `MeshError`."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error if isinstance(error, MeshError) else None


class PeerFault(MeshError):
    """A peer broke the protocol. The state of this node is unchanged."""


class Unavailable(MeshError):
    """Something is not available here or now; another place or time may help."""


class Damaged(MeshError):
    """Stored data can no longer be read as it was written."""


class IncompleteWarning(UserWarning):
    """A result of the Python client can lack something, or not all instances were stored."""


class SharedIdWarning(UserWarning):
    """Different people in a result of the Python client have the Patient ID that was asked for."""


def fault_within(group: BaseExceptionGroup[BaseException]) -> MeshError | None:
    """The cause of an exception group from a nursery; None unless it has only `MeshError`s.

    A `PeerFault` is preferred, as it usually causes the others.
    """
    faults, rest = group.split(MeshError)
    if rest is not None or faults is None:
        return None
    found: list[MeshError] = []
    groups: list[BaseException] = [faults]
    while groups:
        error = groups.pop()
        if isinstance(error, BaseExceptionGroup):
            groups.extend(reversed(error.exceptions))
        else:
            assert isinstance(error, MeshError)
            found.append(error)
    return next((fault for fault in found if isinstance(fault, PeerFault)), found[0])


@contextmanager
def ungrouped() -> Iterator[None]:
    """Raise the cause of an exception group from a nursery in the block; see `fault_within`.

    A fault that comes together with a cancellation is dropped: no handler would see it.
    """
    try:
        yield
    except BaseExceptionGroup as group:
        if (fault := fault_within(group)) is not None:
            raise fault from group
        faults, rest = group.split(MeshError)
        if faults is not None and rest is not None and rest.subgroup(Exception) is None:
            raise rest from None
        raise
