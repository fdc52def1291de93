"""What the core offers to the layers above it: `context.hooks` and `context.events`.

Imports point down, so the core calls operation, features and servers only through what they fill
in here. Each default suits a core without features. A node with its servers fills everything, and
`tests/node/test_hooks.py` says with what. Lists are called in the order of `whole_node.py`.

Five registers have rules of their own, and so their own files:

- `NodeDecisions.follow`: stores that follow erasures, restrictions and corrections
- `NoteExchange.on_new`: signed notes from members; see `node/listeners.py`
- `context.checks`: problems that `meshpacs status` and `health` report
- `context.requests`: requests from members
- `RefusedMessages.retries`: the formats of practice software
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Generic, NamedTuple, Protocol, TypeVar

from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.writers.instance_writer import Admit
from meshpacs.common.errors import MeshError
from meshpacs.common.ice_server import IceServer
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.common.workers import Worker
from meshpacs.dataset.attributes import Record
from meshpacs.mesh.replication.holder_sets import StatedNeeds
from meshpacs.node.core.released_studies import NothingReleased, ReleasedStudies

T = TypeVar("T")

Step = Callable[[], Awaitable[None]]


class SentResults(NamedTuple):
    """What practice software has got about some studies."""

    studies: int = 0
    """The studies of which it has results."""
    withdrawals: int = 0
    """How often results were withdrawn so far."""


class StoreHook(Protocol):
    """A feature's part in each C-STORE; see `features/migration/`. Called in any thread."""

    def admit_for(self, calling_ae: str) -> Admit | None:
        """A further rule for the instances of this AE, if there is one."""

    def note_refused(self, sop_uid: str, fault: MeshError) -> None:
        """Record why an instance was refused."""


class ViewerConnection(Protocol):
    """One end of the connection between a browser and a clinic. The messages are encrypted."""

    async def send(self, message: bytes) -> None:
        """Send one message. Wait while the other side does not read.

        Raises:
            Unavailable: the connection has ended.
        """

    async def receive(self) -> bytes:
        """Wait for the next message.

        Raises:
            Unavailable: the connection has ended.
        """


async def _nothing_sent(_study_uids: Collection[str]) -> SentResults:
    return SentResults()


async def _nowhere(_study_uids: Collection[str]) -> tuple[str, ...]:
    return ()


ServeViewer = Callable[[ViewerConnection, str, tuple[IceServer, ...]], Awaitable[None]]


class Hooks(Mutable):
    """The hooks of one node. Studies are named by their Study Instance UID."""

    # ------------------------------------------------------------ start and stop

    before_serving: list[Step] = field(default_factory=list)
    """Run at the start, before any task: to load a store, for example."""
    tasks: list[Callable[..., Awaitable[None]]] = field(default_factory=list)
    """Started with trio's `task_status` before members are served; an exception ends the node."""
    workers: list[Worker] = field(default_factory=list)
    """Started once the node serves members. Most background work belongs here."""
    at_stop: list[Step] = field(default_factory=list)
    """Short steps that are run when the node stops, even after an error."""

    # ------------------------------------------------------------ arriving instances

    store_hook: StoreHook | None = None
    """Asked at the beginning of each C-STORE, and told of each refusal."""
    receiving: Callable[[str, Header], AbstractContextManager[None]] = lambda *_: nullcontext()
    """Entered in a thread, with the sender, while an instance of an AE or of STOW-RS is stored."""
    in_worklist_folder: Callable[[], Awaitable[Iterable[Record]]] | None = None
    """Asked for the worklist entries of other programs whenever this clinic's orders are read."""

    # ------------------------------------------------------------ what a decision does not reach

    sent_results: Callable[[Collection[str]], Awaitable[SentResults]] = _nothing_sent
    """Asked before and after an erasure or correction what practice software has of its studies."""
    forwarded_to: Callable[[Collection[str]], Awaitable[tuple[str, ...]]] = _nowhere
    """Asked for the destinations that have got the studies of a decision when it is reported."""
    released: ReleasedStudies = NothingReleased()
    """Asked for the laboratories concerned when an erasure or a retirement is reported."""

    # ------------------------------------------------------------ studies that must stay

    deletion_checks: list[Callable[[str], Awaitable[None]]] = field(default_factory=list)
    """Called before `delete` removes a study; each raises `LocalFault` if it still needs it."""
    open_work: list[Callable[[], Awaitable[Collection[str]]]] = field(default_factory=list)
    """Asked for the studies with unfinished work when old studies are selected for deletion."""
    pinned: list[Callable[[], Collection[str]]] = field(default_factory=list)
    """Asked for the studies that must stay before the cache drops one."""

    # ------------------------------------------------------------ other members

    on_failed_transfer: list[Callable[[NodeId], None]] = field(default_factory=list)
    """Told the holder with which a fetch or copy has stalled or broken off."""
    is_clock_wrong: Callable[[], bool] = lambda: False
    """Asked before a member's clean stop is believed: a wrong clock cannot tell who is due back."""
    lacks_confined: Callable[[NodeId], Awaitable[bool]] | None = None
    """Asked before a search counts an absent member as covered by copies: whether that member shows
    this clinic alone a study that is not here."""
    addendum_waits: Callable[[], Awaitable[bool]] | None = None
    """Asked for the statement of a clean stop: whether a signed addendum is undelivered."""
    report_needs: Callable[[], Awaitable[StatedNeeds]] | None = None
    """Asked for the statement of a clean stop: the marked and the reopened studies."""

    # ------------------------------------------------------------ called by features

    asked_about: Callable[[], Iterable[str]] = tuple
    """Asked for the studies with a question when reports decide which studies need one."""
    serve_viewer: ServeViewer | None = None
    """Serves a browser that has opened a share link, with its network address. Raises nothing."""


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
    """The events of one node. Studies are named by their Study Instance UID.

    Events are not durable, so a feature that stores data about studies or patients has a
    `reconcile` instead; see `decisions/`. `StudyChanges` is the durable way to follow new studies.
    """

    stored: list[Callable[[str], None]] = field(default_factory=list)
    """An AE has begun to store new instances of the study, not as a sub-operation of a C-MOVE.
    These listeners are called in any thread, and must not block."""
    used: Listeners[str] = field(default_factory=Listeners)
    """A local user fetches or retrieves the study."""
    opened: Listeners[str] = field(default_factory=Listeners)
    """The study was found, and a local user gets its images or metadata."""
    deleted: Listeners[RemovedStudy] = field(default_factory=Listeners)
    """A user has deleted the study from this archive."""
    erased: Listeners[RemovedStudy] = field(default_factory=Listeners)
    """The study is hidden here, because its owner has erased or restricted it."""
    erasures_applied: Listeners[None] = field(default_factory=Listeners)
    """The known erasures were applied. `erased` has left out the studies without files here."""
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
