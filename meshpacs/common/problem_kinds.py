"""The kinds of problems, whose codes are all that other clinics learn of them (PROTOCOL 2.9)."""

from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from meshpacs.common.ids import NodeId
from meshpacs.common.problems import Problem


class ProblemKind(IntEnum):
    """A code never changes its meaning. `operation/health/kind_words.py` has the words for each."""

    OTHER = 0
    BACKUP_FAILED = 1
    BACKUP = 2
    NO_BACKUP = 3
    DISK_FILLING = 4
    DISK_FULL = 5
    DISK = 6
    LOST_STUDY = 7
    DAMAGED_IMAGE = 8
    COPIES = 9
    WORKER = 10
    CHECKS = 11
    RESULTS = 12
    ORDERS = 13
    WORKLIST = 14
    COMMITMENT = 15
    CLOCK = 16
    CONNECTION = 17
    CERTIFICATE = 18
    CONFIG = 19
    S3 = 20
    ALERTS = 21
    SYSLOG = 22
    RESTORE = 23
    ACCESS = 24
    DECISIONS = 25
    MIGRATION = 26
    REPORTS = 27
    COLLECTION = 28
    MEMBER = 29
    HOLDER = 30
    SPLIT = 32  # 31 was `old_holder`
    ROSTER = 33
    HANDOVER = 34
    RUNS_TWICE = 35
    FORWARDING = 36
    RELAY = 37
    MODALITY = 38


WAITING_KINDS = (
    ProblemKind.DECISIONS,
    ProblemKind.HANDOVER,
    ProblemKind.MIGRATION,
    ProblemKind.REPORTS,
    ProblemKind.RESTORE,
)
"""The problems that wait for an administrator's decision, and not for a repair."""

SHARED_KINDS = frozenset((ProblemKind.SPLIT, ProblemKind.ROSTER, ProblemKind.HANDOVER))
"""Problems of the whole mesh, which many clinics report at once."""


class Subject(NamedTuple):
    """A problem's kind, and the other member that it is about, if any."""

    kind: int
    about: NodeId | None = None

    @property
    def is_own(self) -> bool:
        """Whether the problem is that of the clinic that reports it."""
        return self.about is None and self.kind not in SHARED_KINDS


class ProblemKinds:
    """Collects the kinds of one report's problems, from the code that finds them."""

    def __init__(self) -> None:
        self._subjects: dict[Problem, Subject] = {}

    def mark(
        self, kind: ProblemKind, problems: Iterable[Problem], *, about: NodeId | None = None
    ) -> list[Problem]:
        """Give this kind to the problems that have none yet, and return all of them."""
        marked = list(problems)
        for problem in marked:
            self._subjects.setdefault(problem, Subject(kind, about))
        return marked

    def of(self, problem: Problem) -> Subject:
        """A problem's subject. One that nobody has marked is of the kind `OTHER`."""
        return self._subjects.get(problem, Subject(ProblemKind.OTHER))
