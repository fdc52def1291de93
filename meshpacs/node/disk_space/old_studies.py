"""`OldStudies`: makes room by deleting this clinic's oldest studies that other clinics keep.

A study goes only if `copies.least` other clinics have leases on exactly the instances that are
here, and each of them has just read them all. It also passes the checks of `LocalDeletion`. Nobody
looks at the single study, so work in progress keeps it, too.

The copy here is usually one of the `copies.least`. Then another one is made first. Meanwhile the
study is among the `WaitingStudies`, and `BackgroundDeletion` deletes it.
"""

from collections.abc import Awaitable, Callable, Collection
from datetime import date, datetime, timedelta
from functools import partial
from math import inf

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault, MeshError, ungrouped
from meshpacs.common.ids import DAY_S, NodeId
from meshpacs.common.instances import InstanceEntry, study_root
from meshpacs.common.limits import MAX_KEPT_UNREAD, RECOVERABLE_S
from meshpacs.common.structs import Component, Frozen, Mutable, field
from meshpacs.mesh.replication.coordinator_leases import LeasedElsewhere
from meshpacs.node.core.context import NodeContext
from meshpacs.node.disk_space.views import KeptFor, OldStudiesView
from meshpacs.node.disk_space.waiting_studies import WaitingStudies, WaitingStudy
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.local_deletion import LastCopy, LocalDeletion
from meshpacs.node.erasure.retention import Retained
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.storage_commitment import CommitmentStore
from meshpacs.node.study_state.holdings import Holdings

AT_ONCE = 4
"""Studies that the holders verify at the same time."""

REFUSED_S = Backoff(300, DAY_S, factor=4)
"""Pauses until the background has the holders verify a study again that had to stay."""

RECENT_DAYS = 30
"""Studies that have arrived within these days are the last to go for free space."""

EPOCH = date(1970, 1, 1)

OnProgress = Callable[[OldStudiesView], Awaitable[None]]


class AgeOrSize(Frozen, kw_only=True):
    """The studies that are to go. Each limit that is set applies."""

    older_than_days: int | None = None
    free_gb: float | None = None
    """The deletion ends once this much of the disk is free."""
    most: int | None = None
    newest: date | None = None
    """With `most`, this keeps a deletion within what its preview has shown."""


class OldStudy(Frozen):
    day: date | None
    """The study's date, if it was read."""
    leased: LeasedElsewhere


class Run(Mutable):
    """The limits and results of one deletion or preview."""

    view: OldStudiesView
    wanted_bytes: float = inf
    most: float = inf
    on_progress: OnProgress | None = None
    is_wanted: Callable[[str], bool] | None = None
    """Only in the background: whether a study is still to go."""
    deleted: set[str] = field(default_factory=set)
    waiting: dict[str, WaitingStudy] = field(default_factory=dict)
    has_yielded: bool = False
    """Whether a run in the background has ended early, for a user's."""


class _Refusal(Frozen):
    reason: KeptFor
    until_s: float
    repeats: int


class _KeptError(LocalFault):
    """A study must stay."""

    def __init__(self, reason: KeptFor) -> None:
        super().__init__(reason)
        self.reason = reason


class OldStudies(Component):
    _context: NodeContext
    _deletion: LocalDeletion
    _copies: Replicator
    _ownership: Ownership
    _holds: LegalHolds
    _commitments: CommitmentStore
    _kept_inside: Callable[[], Collection[str]]

    def __post_init__(self) -> None:
        self.deleting = trio.Lock()
        """Two runs at once would each free the whole missing space."""
        self.waiting = WaitingStudies(self._context.home)
        self._chosen: Collection[str] = ()
        """The studies that wait for a further copy because of the setting."""
        self._refusals: dict[str, _Refusal] = {}

    async def preview(self, selection: AgeOrSize) -> OldStudiesView:
        """Count the studies that `delete` would take, by the leases; no member is asked.

        Raises:
            LocalFault: the selection is invalid, or replication is off.
            Unavailable: the disk is failing.
        """
        return (await self._run(selection, None, confirmed=False)).view

    async def delete(
        self, selection: AgeOrSize, on_progress: OnProgress | None = None
    ) -> OldStudiesView:
        """Delete the selected studies, oldest first, now or later. Raises like `preview`."""
        async with self.deleting:
            run = await self._run(selection, on_progress, confirmed=True)
            await self.waiting.change(run.waiting, run.deleted)
            await self.have_copied()
        return run.view

    async def have_copied(self, chosen: Collection[str] | None = None) -> None:
        """Ask for further copies of the waiting studies, and of the setting's latest choice."""
        if chosen is not None:
            self._chosen = chosen
        if self._copies.store is not None:
            await self._copies.replace_own(*self.waiting.now, *self._chosen)

    def new_view(self, *, confirmed: bool) -> OldStudiesView:
        return OldStudiesView(
            deleted=confirmed,
            least=self._context.config.config.copies_least,
            in_backup_until=str(self._today() + timedelta(seconds=RECOVERABLE_S)),
            backup_days=RECOVERABLE_S // DAY_S,
        )

    def _today(self) -> date:
        return datetime.fromtimestamp(self._context.clock.wall_s()).astimezone().date()

    async def _run(
        self, selection: AgeOrSize, on_progress: OnProgress | None, *, confirmed: bool
    ) -> Run:
        context = self._context
        self._check_selection(selection)
        last = (selection.newest or date.max).toordinal()
        if selection.older_than_days is not None:
            last = min(last, self._today().toordinal() - selection.older_than_days - 1)
        studies = await self.own_studies(last)
        run = Run(self.new_view(confirmed=confirmed), on_progress=on_progress)
        if selection.free_gb is not None:
            free_bytes = await context.executor.read(context.archive.disk.free_bytes)
            run.wanted_bytes = selection.free_gb * 10**9 - free_bytes
            run.view.was_enough_free = run.wanted_bytes <= 0
            recent_after = context.clock.wall_s() // DAY_S - RECENT_DAYS
            ages = await self._copies.ages()
            settled = {uid for uid, (_, arrival) in ages.items() if arrival <= recent_after}
            studies.sort(key=lambda study: study.leased.study_uid not in settled)
        if selection.most is not None:
            run.most = selection.most
        await self.take(studies, run)
        return run

    async def take(self, candidates: Collection[OldStudy], run: Run) -> None:
        """Take studies in this order, up to the run's limits. A deletion needs `deleting`."""
        keeps = await self._standing_reasons() if candidates else {}
        studies = iter(candidates)
        view = run.view

        # Studies count as soon as a task takes them, so that the others take none too many.
        taken = taken_bytes = 0

        async def work() -> None:
            nonlocal taken, taken_bytes
            while taken_bytes < run.wanted_bytes and taken < run.most:
                if run.is_wanted and self.deleting.statistics().tasks_waiting:
                    run.has_yielded = True
                if run.has_yielded or not (study := next(studies, None)):
                    return
                taken += 1
                taken_bytes += study.leased.bytes
                try:
                    await trio.lowlevel.checkpoint()
                    await self._take(study, keeps, run)
                except LocalFault as fault:
                    taken -= 1
                    taken_bytes -= study.leased.bytes
                    reason = _reason_of(fault)
                    view.kept[reason] = view.kept.get(reason, 0) + 1
                else:
                    if study.day:
                        view.note_day(str(study.day))
                    if run.on_progress is not None:
                        async with reporting:
                            await run.on_progress(view)

        reporting = trio.Lock()
        with ungrouped():
            async with trio.open_nursery() as nursery:
                for _ in range(AT_ONCE):
                    nursery.start_soon(work)
        if run.wanted_bytes < inf:
            view.lacking_bytes = max(0, round(run.wanted_bytes) - taken_bytes)
        if KeptFor.COPIES in view.kept:
            view.unreachable = self.unreachable_holders()

    def unreachable_holders(self) -> tuple[str, ...]:
        """The names of the unreachable clinics that have copies, or could take them."""
        context = self._context
        allowed = context.own_allowed_holders()
        names = (
            context.name_of(member)
            for member in context.other_archives()
            if (not allowed or member in allowed)
            and context.connections.unreachable_since(member) is not None
        )
        return tuple(sorted(names))

    def _check_selection(self, selection: AgeOrSize) -> None:
        limits = [n for n in (selection.older_than_days, selection.free_gb) if n is not None]
        if not limits or not all(0 <= limit < 10**9 for limit in limits):
            raise LocalFault(
                "It is not clear which studies are to be deleted.",
                "Give an age in days, or the space in GB that is to be free.",
            )
        if selection.free_gb is not None and self._context.archive.s3.is_on:
            raise LocalFault(
                "The images are in an S3 bucket, so deleting them frees no space on the disk.",
                "Lower archive.s3_cache_gib, or delete by age.",
            )

    async def own_studies(self, last: float = inf) -> list[OldStudy]:
        """This clinic's studies that are here, oldest first, up to the date with this ordinal."""
        leased = await self._copies.leased_elsewhere()

        def read() -> list[OldStudy]:
            days = self._context.archive.study_days(study.study_uid for study in leased)
            studies = [
                OldStudy(EPOCH + timedelta(days=day), study)
                for study in leased
                if (day := days[study.study_uid]) is not None and EPOCH.toordinal() + day <= last
            ]
            return sorted(studies, key=lambda study: study.day or EPOCH)

        return await self._context.executor.read(read)

    async def _standing_reasons(self) -> dict[str, KeptFor]:
        """The studies that are kept whatever their copies are, as far as lists name them."""
        archive = self._context.archive
        read = self._context.executor.read
        uncommitted = [
            reference.sop_uid
            for request in await self._commitments.open_requests()
            for reference in await self._commitments.references(request) or ()
        ]
        needs = await read(
            lambda: archive.needs_unknown_to_holders(archive.visibility.issuers().is_owned)
        )
        return {
            **{uid: KeptFor.WORK for uid, need in needs[:MAX_KEPT_UNREAD] if need},
            **dict.fromkeys((await read(archive.studies_of, uncommitted)).values(), KeptFor.WORK),
            **dict.fromkeys(await self._in_work(), KeptFor.WORK),
            **{
                conflict.study_uid: KeptFor.VERSIONS
                for conflict in await read(archive.versions.conflicts)
            },
            **dict.fromkeys(await read(lambda: list(self._kept_inside())), KeptFor.RESTRICTION),
        }

    async def _in_work(self) -> set[str]:
        return {uid for studies in self._context.hooks.open_work for uid in await studies()}

    async def _take(self, study: OldStudy, keeps: dict[str, KeptFor], run: Run) -> None:
        """Count a study. Unless this is a preview, delete it if it has its copies.

        Raises:
            LocalFault: it stays.
        """
        leased = study.leased
        uid = leased.study_uid
        view = run.view
        if study.day and self._deletion.retention.keeps_all_of(study.day):
            raise _KeptError(KeptFor.RETENTION)  # without reading its patient
        if run.is_wanted and not run.is_wanted(uid):
            raise _KeptError(KeptFor.WORK)
        refusal = self._refusals.get(uid)
        if run.is_wanted and refusal and trio.current_time() < refusal.until_s:
            raise _KeptError(refusal.reason)
        if uid in keeps:
            if keeps[uid] is KeptFor.WORK:
                await self._check_only_ours(uid)  # that reason outlasts the work
            raise _KeptError(keeps[uid])
        if self._holds.is_held(uid):
            raise _KeptError(KeptFor.HOLD)
        holders = [holder for holder in leased.holders if self._copies.is_online(holder)]
        waits = len(holders) < max(view.least, self._context.config.config.copies_least)
        as_now = WaitingStudy(leased.root, leased.bytes)
        is_repeated = not run.is_wanted and self.waiting.now.get(uid) == as_now
        if waits and not is_repeated and not await self._copies.can_replace_own(leased):
            raise _KeptError(KeptFor.COPIES)
        await self._check_only_ours(uid)
        entries = await self._context.executor.read(self._context.archive.study_entries, uid)
        if study_root(entries) != leased.root:  # instances have come since
            raise _KeptError(KeptFor.COPIES)
        if waits or not view.deleted:
            await self._deletion.check_deletable(uid)
        else:
            await self._delete(leased, holders, entries, run)
        if waits:
            run.waiting[uid] = as_now
            view.waiting += 1
            view.waiting_bytes += leased.bytes
        else:
            view.studies += 1
            view.bytes += leased.bytes

    async def _delete(
        self,
        leased: LeasedElsewhere,
        holders: Collection[NodeId],
        entries: tuple[InstanceEntry, ...],
        run: Run,
    ) -> None:
        """Have the holders verify a study, and delete it. Raises like `_take`."""
        uid = leased.study_uid
        earlier = self._refusals.pop(uid, None)
        try:
            await self._deletion.delete_with(
                Holdings(dict.fromkeys(holders, entries)),
                uid,
                entries,
                confirmed=True,
                copies=max(run.view.least, self._context.config.config.copies_least),
                last_check=partial(self._check_again, leased, holders, run),
            )
        except MeshError as fault:
            repeats = earlier.repeats + 1 if earlier else 0
            until_s = trio.current_time() + REFUSED_S.pause(repeats)
            self._refusals[uid] = _Refusal(_reason_of(fault), until_s, repeats)
            raise
        run.deleted.add(uid)

    async def _check_only_ours(self, study_uid: str) -> None:
        """Check that no user needs a study just now, and that it has no second owner."""
        context = self._context
        # Another owner could delete its own files in reliance on these.
        owners = await context.executor.read(self._ownership.remaining_owners, study_uid)
        if owners != {context.node}:
            raise _KeptError(KeptFor.OWNERS)
        if self._copies.is_needed(study_uid):
            raise _KeptError(KeptFor.WORK)

    async def _check_again(
        self, leased: LeasedElsewhere, holders: Collection[NodeId], run: Run
    ) -> None:
        """Check that nothing has changed while the holders were reading their copies."""
        uid = leased.study_uid
        if uid in await self._in_work():
            raise _KeptError(KeptFor.WORK)
        if await self._context.executor.read(lambda: uid in self._kept_inside()):
            raise _KeptError(KeptFor.RESTRICTION)
        if not any(
            now.root == leased.root and set(holders) <= set(now.holders)
            for now in await self._copies.leased_elsewhere(uid)
        ):
            raise _KeptError(KeptFor.COPIES)
        await self._check_only_ours(uid)
        if run.is_wanted and not run.is_wanted(uid):
            raise _KeptError(KeptFor.WORK)


def _reason_of(fault: MeshError) -> KeptFor:
    match fault:
        case _KeptError():
            return fault.reason
        case Retained():
            return KeptFor.RETENTION
        case LastCopy():
            return KeptFor.COPIES
        case _:  # it is being forwarded, fetched or stored
            return KeptFor.WORK
