"""`StudyEvents`: notifies features of changes to studies.

Events are not durable, so a feature that stores data about studies or patients has a `reconcile`
instead; see `decisions/`. `Archive.changed_studies` is the durable way to follow new studies.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Generic, TypeVar

from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, field

T = TypeVar("T")


class RemovedStudy(Frozen):
    """A study whose instances have left this archive."""

    uid: str
    patient: PatientId | None
    reason: str = ""
    """Why it was removed, for the audit log."""
    holders: tuple[NodeId, ...] | None = None
    """The other members that have it; None if that is not known."""


class MovedInstances(Frozen, kw_only=True):
    """Instances that are now in another study, under other UIDs."""

    source: str
    target: str
    new_uids: Mapping[str, str]
    """Their SOP Instance UIDs in the target, by those in the source."""


class StudyRequest(Frozen):
    """An order or question, which names a study by its UID, or by the other two values."""

    study_uid: str
    accession: str = ""
    patient_id: str = ""


class Listeners(Generic[T]):
    """The listeners to one event. They are called in the order in which they were added."""

    def __init__(self) -> None:
        self._listeners: list[Callable[[T], Awaitable[None]]] = []

    def add(self, listener: Callable[[T], Awaitable[None]]) -> None:
        self._listeners.append(listener)

    async def tell(self, event: T) -> None:
        for listener in self._listeners:
            await listener(event)


class StudyEvents(Frozen):
    """The events of one node. Studies are named by their Study Instance UID."""

    stored: list[Callable[[str], None]] = field(default_factory=list)
    """An AE has begun to store new instances of the study, not as a sub-operation of a C-MOVE.
    These listeners are called in any thread, and must not block. `features/prefetch/set_up.py`
    adds one."""
    used: Listeners[str] = field(default_factory=Listeners)
    """A local user fetches or retrieves the study."""
    opened: Listeners[str] = field(default_factory=Listeners)
    """The study was found, and a local user gets its images or metadata."""
    deleted: Listeners[RemovedStudy] = field(default_factory=Listeners)
    """A user has deleted the study from this archive."""
    erased: Listeners[RemovedStudy] = field(default_factory=Listeners)
    """The study is hidden here, because its owner has erased or restricted it."""
    parts_erased: Listeners[Collection[InstanceEntry]] = field(default_factory=Listeners)
    """A user has erased these series or instances, which the note names only by digests."""
    moved: Listeners[MovedInstances] = field(default_factory=Listeners)
    """The source's instances are erased next. An interrupted move tells this again."""
    restored: Listeners[str] = field(default_factory=Listeners)
    """The study is visible again, because its erasure was stopped."""
    restricted: Listeners[list[str]] = field(default_factory=Listeners)
    """No other clinic may have these studies any more."""
    ordered: Listeners[StudyRequest] = field(default_factory=Listeners)
    """Practice software has placed a new order. Changes and repetitions are not told."""
    asked_about: Listeners[StudyRequest] = field(default_factory=Listeners)
    """A new question about the study was sent or received."""
    being_read: Counter[str] = field(default_factory=Counter)
    """The studies of running retrievals and exports."""
    being_prefetched: set[str] = field(default_factory=set)
    """The studies of running prefetches, even after a user has taken them over."""
    being_deleted: Counter[str] = field(default_factory=Counter)

    def reading(self, study_uid: str) -> AbstractContextManager[None]:
        """Keep the cache from dropping a study while it is read."""
        return _counted(self.being_read, [study_uid])

    def deleting(self, *study_uids: str) -> AbstractContextManager[None]:
        """While in this context, do not confirm these copies to any member.

        Enter it before other members are asked to confirm their copies. If two clinics count on
        each other's copy, at least one of them is then refused.
        """
        return _counted(self.being_deleted, study_uids)


@contextmanager
def _counted(counter: Counter[str], study_uids: Sequence[str]) -> Iterator[None]:
    counter.update(study_uids)
    try:
        yield
    finally:
        counter -= Counter(study_uids)
