"""`ArchiveWatcher`: keeps the lease table in step with this node's archive.

The archive numbers its transactions, so no change is missed, even across restarts.
"""

from collections.abc import Callable, Iterable, Sequence

import trio

from meshpacs.archive.index.reader import ChangePosition, Loss
from meshpacs.common.ids import DAY_S, NodeId
from meshpacs.common.instances import study_root
from meshpacs.common.logger import log
from meshpacs.common.structs import Frozen, Mutable, replace
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.study_changes import Changed, StudyChanges
from meshpacs.node.replication.copy_store import CopyStore, most_copies
from meshpacs.node.replication.intervals import Intervals
from meshpacs.node.replication.study_rules import StudyRules

CHANGING = 4_096
"""Maximum changed studies that wait until they stop changing; about 1 MB."""

BATCH = 64
"""Studies that are read and noted at once."""

COMPARED = 1_000
"""Studies that are compared with the archive at once."""

INCOMPLETE = "incomplete"
"""The key in the store for the own studies that may lack instances."""

POSITION = "archive_position"


class _ChangingStudy(Mutable):
    first_s: float
    last_s: float
    position: ChangePosition


class _StudyNow(Frozen):
    """A study's state in the archive."""

    study: LeasedStudy
    own: bool
    """Whether this clinic owns part of the study, or has received additions to it."""
    received: bool
    """Whether instances are here that were not fetched."""
    deleted: bool
    """Whether nothing of it is here, because it was deleted."""
    lost: bool
    """Whether the disk has lost part of the study, or the study has grown after a deletion."""
    restricted: bool
    """Whether no other clinic may have the study."""
    erased: bool
    """Whether part of the study was erased at all members."""
    given_up: bool
    """Whether an erasure has left this clinic nothing to look after."""
    day: int | None
    """The study's date, in days since 1970."""
    added_to: NodeId | None
    passed_on: bool
    """Whether what this clinic has received of the study has turned out to be another's."""


class ArchiveWatcher:
    def __init__(
        self,
        context: NodeContext,
        store: CopyStore,
        times: Intervals,
        on_change: Callable[[], None],
        on_lost: Callable[[NodeId], None],
        rules: StudyRules,
    ) -> None:
        """`on_change` is called after each change, `on_lost` with a lost copy's coordinator."""
        self._node = context.node
        self._executor = context.executor
        self._config = context.config
        self._clock = context.clock
        self._store = store
        self._times = times
        self._on_change = on_change
        self._on_lost = on_lost
        self._rules = rules
        self._ownership = rules.ownership
        self.compared = trio.Event()
        """Set once the archive was compared; replaced when the archive cannot be read."""
        self._changing: dict[str, _ChangingStudy] = {}
        self._changes = StudyChanges(context.executor, self._note_changing)
        self._is_resumed = False
        """Whether the cursor is at the position that the store has kept."""
        self._polled_s = 0.0
        self._looking = trio.Lock()
        self._losses: tuple[Loss, ...] | None = None

    async def keep_up(self) -> None:
        """Note changes; at the start, and after losses, also missing studies."""
        try:
            checked = self._executor.archive.is_checked
            losses = await self._executor.read(self._executor.archive.losses)
            if losses != self._losses:
                await self.find_removed()
                self._on_change()
                self._losses = losses
            if checked:
                self.compared.set()
            if await self.look():
                self._on_change()
        except Exception:  # no lease may be renewed until the archive was compared again
            if self.compared.is_set():
                self._losses = None
                self.compared = trio.Event()
            raise

    async def wait_compared(self) -> None:
        """Wait until the lease table lists no study that the archive has lost."""
        await self.compared.wait()

    @property
    def lag_s(self) -> float | None:
        """The age of the oldest change that is not recorded yet; None if that is not known."""
        if not self.compared.is_set() or not self._is_resumed or len(self._changing) >= CHANGING:
            return None
        oldest_s = min(
            (change.first_s for change in self._changing.values()), default=self._polled_s
        )
        return trio.current_time() - oldest_s + self._times.look_s

    async def record_all(self) -> None:
        """Record all changed studies now, even those that may still be growing."""
        await self.wait_compared()
        await self.keep_up()
        while await self.look(at_once=True):
            self._on_change()

    async def look(self, *, at_once: bool = False) -> bool:
        """Poll the archive and record the changed studies; return whether there were any."""
        async with self._looking:
            return await self._look(at_once=at_once)

    async def _look(self, *, at_once: bool) -> bool:
        await self._resume()
        await self._changes.poll(CHANGING - len(self._changing))
        now_s = self._polled_s = trio.current_time()

        def due_s(study: _ChangingStudy) -> float:
            return min(study.last_s + self._times.quiet_s, study.first_s + self._times.growing_s)

        quiet = [uid for uid, study in self._changing.items() if at_once or now_s >= due_s(study)]
        for at in range(0, len(quiet), BATCH):
            await self._note(quiet[at : at + BATCH])
        return bool(quiet)

    async def _resume(self) -> None:
        if not self._is_resumed:
            changed, row = await self._store.call(self._store.fact, POSITION, (0, 0))
            if not self._is_resumed:  # by another task
                self._changes.seek(self._executor.archive.position_after_open((changed, row)))
                self._is_resumed = True

    async def backlog(self) -> int:
        """The number of `unrecorded` studies. The count ends at some thousands."""
        await self._resume()
        return len(await self.unrecorded())

    async def _note_changing(self, changed: Changed) -> None:
        now_s = trio.current_time()
        for uid, position in changed.items():
            known = self._changing.get(uid)
            self._changing[uid] = _ChangingStudy(known.first_s if known else now_s, now_s, position)

    async def unrecorded(self) -> list[str]:
        """The studies that have changed in the archive, but not yet in the lease table."""
        return [*self._changing, *await self._changes.peek(CHANGING)]

    async def unaccounted(self) -> int:
        """Count the own studies that a member would find here, although they are in no holder set.

        Examples are a late series of a deleted study, and a restriction that has just ended. A
        deleted study in the cache is in its holders' sets.
        """
        store = self._store
        archive = self._executor.archive
        if not (uids := await store.call(store.shared.left_out)):
            return 0

        def read() -> dict[str, bool]:
            restricted = self._rules.restricted()
            shown = {uid for uid in uids if uid not in restricted}
            here = shown.difference(archive.absent_studies(shown))
            return {uid: bool(archive.own_entries(uid)) for uid in here}

        received = await self._executor.read(read)
        may_be_cached = store.table.may_be_cached
        return await store.do(
            lambda _: sum(received[uid] or not may_be_cached(uid) for uid in received)
        )

    async def catch_up(self) -> bool:
        """Before a report, record own studies that are back or whose restriction has changed.

        Returns whether other studies are not recorded yet, because they may still be growing.
        """
        store = self._store
        uids = dict.fromkeys(self._changing)
        if self._is_resumed:
            uids |= dict.fromkeys(await self._changes.peek(BATCH + 1))
        if not uids:
            return False
        first = list(uids)[:BATCH]
        unknown = await store.do(lambda _: [uid for uid in first if not store.knows(uid)])

        def read() -> tuple[bool, list[_StudyNow]]:
            """New studies are not read, since one that is own gives the answer."""
            restricted = self._rules.restricted()
            new = [uid for uid in unknown if uid not in restricted]
            here = set(new).difference(self._executor.archive.absent_studies(new))
            others = [uid for uid in first if uid not in new]
            return any(map(self._ownership.looks_after, here)), self._read(others)

        has_new, studies = await self._executor.read(read)
        now_s = self._clock.wall_s()

        def waits(now: _StudyNow) -> bool:
            copy = store.own_copy(uid := now.study.study_uid)
            is_new = copy.root != now.study.root if copy else not store.knows(uid)
            if is_new and not now.restricted:
                return True
            if not now.lost:
                self._note_study(now, now_s)
            return False

        own = [row for row in studies if row.own and row.study.instances]
        return any(await store.do(lambda _: list(map(waits, own)))) or has_new or len(uids) > BATCH

    async def _note(self, uids: Sequence[str]) -> None:
        studies = await self._executor.read(self._read, uids)
        # Store the position before the oldest waiting study, so that a crash loses none of them.
        position = self._changes.position
        for uid in self._changing.keys() - uids:
            position = min(position, (self._changing[uid].position[0] - 1, 0))
        now_s = self._clock.wall_s()

        def note() -> list[NodeId | None]:
            lost_by = [self._note_study(study, now_s) for study in studies]
            self._store.keep_fact(POSITION, position)
            return lost_by

        self._tell(await self._store.call(note))
        for uid in uids:  # only now: after a fault or a time-out they must be recorded again
            del self._changing[uid]

    def _tell(self, coordinators: Iterable[NodeId | None]) -> None:
        for coordinator in dict.fromkeys(coordinators):
            if coordinator is not None:
                self._on_lost(coordinator)

    def _read(self, uids: Sequence[str]) -> list[_StudyNow]:
        archive = self._executor.archive
        lost = {loss.study_uid for loss in archive.losses()}
        restricted = self._rules.restricted()
        days = archive.study_days(uids)
        studies = []
        for uid in uids:
            entries = archive.study_entries(uid)
            size = sum(entry.size_bytes for entry in entries)
            study = LeasedStudy(uid, self._node, study_root(entries), len(entries), size)
            own = self._ownership.looks_after(uid)
            erased = self._rules.is_erased(uid)
            if own:  # if another owner's copies suffice, nobody else triggers the signing
                self._rules.sign(uid)
            # An incomplete study counts as lost, so that its missing instances are fetched back.
            lacks = uid in lost or self._ownership.is_incomplete(uid)
            given_up = self._rules.is_given_up(uid, archive)
            added_to = self._ownership.added_to(uid) if own else None
            passed_on = not (own or erased) and bool(archive.marks(uid).added)
            studies.append(
                _StudyNow(
                    study=study,
                    own=own,
                    received=own and bool(archive.own_entries(uid)),
                    deleted=not (entries or lacks) and archive.absent.was_deleted(uid),
                    lost=lacks,
                    restricted=uid in restricted,
                    erased=erased,
                    given_up=given_up,
                    day=days[uid],
                    added_to=added_to,
                    passed_on=passed_on,
                )
            )
        return studies

    def _note_study(self, now: _StudyNow, now_s: int) -> NodeId | None:
        """Record one study; if this copy is damaged, return its coordinator."""
        store = self._store
        uid = now.study.study_uid
        coordinator = self._note_copy(now, now_s)
        store.set_restricted(uid, restricted=now.restricted)
        if now.own:
            store.table.set_added_to(uid, now.added_to, now_s)
            if now.added_to is None:  # only the owner moves a study's copies
                store.demand.ages.note_dates({uid: now.day})
            if store.has_own_policy:  # the default wants `least` copies of a new study
                store.demand.decide(uid, most_copies(self._config.config), now_s // DAY_S)
        return coordinator

    def _note_copy(self, now: _StudyNow, now_s: int) -> NodeId | None:
        """Make this node's row in the lease table agree with the archive.

        Returns the coordinator, if that is another member and this copy has lost instances.
        """
        study = now.study
        store = self._store
        uid = study.study_uid
        copy = store.own_copy(uid)
        is_listed_as_own = copy is not None and store.table.owner_of(copy.origin) == self._node
        is_empty = not study.instances

        if is_empty and now.given_up and not now.lost:
            # An erasure has left nothing to look after, so nothing is fetched back.
            store.forget_study(uid)
        elif now.deleted and is_listed_as_own:
            store.note_deleted(uid, None)  # a crash has followed the deletion
        elif is_empty or now.lost:
            return self._note_loss(now, now_s, is_listed=copy is not None)
        elif now.passed_on and is_listed_as_own and not now.restricted:
            # The study has turned out to be another clinic's.
            store.forget_study(uid)
        elif not (now.received or now.restricted) and store.table.may_be_cached(uid):
            pass  # one of our deleted studies was opened; `FetchedCache` lists it
        elif now.own and (copy is None or copy.root != study.root or not is_listed_as_own):
            # One of our studies is new or has changed, or a holder has become an owner.
            if store.is_deleted(uid):
                store.note_fetched(uid)
            store.table.hold_own(study, now_s, erased=now.erased)
            if copy is not None and not is_listed_as_own:
                store.accepted.count_kept()  # it no longer takes space that is offered to others
        elif copy is not None and study.instances < copy.instances and not copy.leaving:
            # A copy for another owner has shrunk, so its lease must name the smaller version.
            store.table.hold_copy(replace(study, origin=copy.origin), (), now_s)
            if copy.decider != self._node:
                return copy.decider
        return None

    def _note_loss(self, now: _StudyNow, now_s: int, *, is_listed: bool) -> NodeId | None:
        """Record that the archive lacks all or part of a study; return whom to tell.

        `is_listed` says that the lease table still has this node's copy.
        """
        store = self._store
        uid = now.study.study_uid
        has_own_part = now.own and now.study.instances > 0
        coordinator = None
        if is_listed:
            log.warning("copy_damaged", study=uid, lost=now.lost)
            coordinator = store.forget_own(uid)
        elif has_own_part and store.is_deleted(uid):
            store.undo_deletion(uid)  # the study has grown since
        # If another member has the study, the lost instances are fetched from there. Otherwise the
        # remaining ones need copies.
        if has_own_part and not store.is_held_elsewhere(uid):
            store.table.hold_own(now.study, now_s)
            store.keep_fact(INCOMPLETE, sorted({*store.fact(INCOMPLETE, []), uid}))
        return coordinator

    async def incomplete(self) -> tuple[str, ...]:
        """This clinic's studies that lack instances which no member keeps.

        Studies that the archive lists as lost are left out. This happens if only some instances
        have come back after `delete` or the loss of the disk.
        """
        store = self._store
        archive = self._executor.archive
        if not (known := await store.call(store.fact, INCOMPLETE, [])):
            return ()

        def read() -> set[str]:
            lost = {loss.study_uid for loss in archive.losses()}
            return {uid for uid in known if uid not in lost and self._ownership.is_incomplete(uid)}

        left = await self._executor.read(read)
        if over := set(known) - left:
            await store.do(
                lambda _: store.keep_fact(
                    INCOMPLETE, sorted(set(store.fact(INCOMPLETE, [])) - over)
                )
            )
        return tuple(sorted(left))

    async def find_removed(self) -> None:
        """Record the studies that have lost instances in the archive, by deletion or damage."""
        archive = self._executor.archive
        after = ""
        while held := await self._store.call(self._store.own_studies, after, COMPARED):
            after = max(held)
            here = await self._executor.read(archive.instance_counts, held)
            if smaller := [uid for uid, count in held.items() if here[uid] < count]:
                await self.compare(smaller)

    async def forget_erased(self) -> None:
        """Forget the erased own studies that are not here: the archive sees no change of them."""
        store = self._store
        archive = self._executor.archive
        if absent := await store.call(store.table.absent):
            erased = await self._executor.read(
                lambda: [uid for uid in absent if self._rules.is_given_up(uid, archive)]
            )
            await store.do(lambda _: list(map(store.forget_study, erased)))

    async def note_new(self, study_uids: Iterable[str]) -> None:
        """Record at once those given studies that this clinic owns and that are not listed yet."""
        archive = self._executor.archive
        store = self._store
        unknown = await store.do(lambda _: {uid for uid in study_uids if not store.knows(uid)})

        def own() -> list[str]:
            here = unknown.difference(archive.absent_studies(unknown))
            return sorted(filter(self._ownership.looks_after, here))

        if unknown and (new := await self._executor.read(own)):
            await self.compare(new)
            self._on_change()

    async def compare(self, study_uids: Sequence[str]) -> None:
        """Record the present state of the given studies."""
        studies = await self._executor.read(self._read, study_uids)
        now_s = self._clock.wall_s()
        self._tell(await self._store.do(lambda _: [self._note_study(s, now_s) for s in studies]))
