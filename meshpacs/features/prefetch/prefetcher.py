"""`Prefetcher`: fetches the priors of appointments, and keeps them in the cache until then.

It also repeats the kept searches, and fetches their studies in the same way.

The plans are derived from the worklist and today's new studies, and are rebuilt after a restart.
`prefetch.json` has the state that cannot be derived. It names studies, and no patients.

Imports, migrations, uploads, STOW-RS and C-MOVE start no prefetch. Restricted studies are never
prefetched, even with emergency access. Priors yield to transfers that users wait for, go before
replication, and leave 1 GiB free beyond `archive.keep_free_mib`. Both clinics audit them under the
user `prefetch`; an entry with that description and a clinic as its user is a repair.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from copy import deepcopy
from datetime import UTC, datetime
from functools import partial
from math import inf

import trio

from meshpacs.archive.disk_monitor import LOW_DISK_BYTES
from meshpacs.common.acting_user import NOBODY, ActingUser, act_for
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import DAY_S, NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import GIB, MAX_PREFETCH_ARRIVALS
from meshpacs.common.logger import log
from meshpacs.common.structs import Component, Mutable, field, replace
from meshpacs.common.workers import Bug, Worker, logged
from meshpacs.features.prefetch.appointments import (
    Appointment,
    AppointmentPlan,
    Plan,
    Scheduled,
    own_studies,
    select_priors,
)
from meshpacs.features.prefetch.kept_searches import KeptPlan, KeptSearches
from meshpacs.features.prefetch.scheduled_names import ScheduledNames
from meshpacs.features.prefetch.views import PriorsView
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.replication.priors import next_fetches
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import PREFETCH, PREFETCHED_FROM, Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import RemovedStudy
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.decisions.resolver import Resolver
from meshpacs.node.outgoing.prefetch_links import PrefetchLinks
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import patient_id_in, study_uid_of
from meshpacs.node.restrictions.recipients import No, Recipients
from meshpacs.query.merge import Match
from meshpacs.query.order import moment_of

POLL_S = 15.0
"""Poll interval in seconds for the worklist."""

SOON_S = 1.0
"""Seconds until new studies are noticed, and between two searches. Lists wait as long."""

RETRY_S = 120.0
"""Seconds until a search is repeated after a clinic was silent, or a fetch has failed."""

REFRESH_S = 3600.0
"""Seconds until a successful search is repeated: there may be a new prior."""

SEARCHED_AT_ONCE = 100

NIGHT_S = 6 * 3600
"""Seconds after midnight during which a study with yesterday's date counts as today's."""


class _Stored(Mutable):
    """The contents of `prefetch.json`. Studies are named by their UID."""

    arrived: dict[str, int] = field(default_factory=dict)
    """Unix time of the first image of each of today's studies. It counts for a day."""
    kept: set[str] = field(default_factory=set)
    """The selected priors, which the cache must not drop."""
    sizes: dict[str, int] = field(default_factory=dict)
    """The size in bytes of each prior whose prefetch has begun."""
    deleted: set[str] = field(default_factory=set)
    """Priors that a user has deleted here. They are not fetched again."""


class Prefetcher(Component):
    """Prefetches priors while `prefetch.enabled` is set, and the studies of kept searches."""

    _context: NodeContext
    _patients: Patients
    _recipients: Recipients
    _is_restricted: Callable[[str], bool]
    """Says whether another clinic has restricted a study."""
    _fetcher: FetchManager
    _links: PrefetchLinks
    _audit: AuditLog
    _names: ScheduledNames
    _decisions: NodeDecisions
    kept_searches: KeptSearches

    def __post_init__(self) -> None:
        self._file = JsonFile(self._context.home.prefetch_file, _Stored)
        self._stored = deepcopy(self._file.now)
        self._saving = trio.Lock()
        self._arrivals: deque[str] = deque(maxlen=MAX_PREFETCH_ARRIVALS)
        self._scheduled: Sequence[Appointment] | None = None
        self._plans: dict[tuple[str, str], AppointmentPlan] = {}
        """The plan of each appointment, in the order of the appointments."""
        self._count = 0
        """The number of priors for which the plans were made."""
        self._with_matching = False
        """Whether the plans were made with `priors.matching`."""
        self._running: dict[str, trio.CancelScope] = {}
        self._failed: set[str] = set()
        """The priors that wait for the next search before they are tried again."""
        self._failures: dict[str, int] = {}
        """How often the fetch of each prior has failed."""
        self._too_large: dict[str, int] = {}
        self._context.events.deleted.add(self._note_deleted)
        self._read_worklist: Scheduled
        self._worker = Worker("prefetch", self._look, POLL_S)
        self.kept_searches.on_new = self._worker.wake

    def _all_plans(self) -> list[Plan]:
        """The plans by their urgency: users wait for kept searches."""
        return [*self.kept_searches.plans(), *self._plans.values()]

    @property
    def is_on(self) -> bool:
        return self._context.config.config.prefetch_enabled

    def kept(self) -> Collection[str]:
        """The studies that the cache must keep."""
        return self._stored.kept

    def note_arrival(self, study_uid: str) -> None:
        """Record that an AE has stored an image of this study. For any thread."""
        if self.is_on:
            self._arrivals.append(study_uid)

    async def catch_up(self) -> None:
        """Wait a moment until new entries of the worklist have their plans."""
        if self.is_on and self._worker.is_running:
            with trio.move_on_after(SOON_S), suppress(Bug):
                await self._worker.catch_up()

    def priors_of(self, study_uids: Iterable[str], patient_id: str) -> PriorsView | None:
        """The priors of the first of these examinations for which any are prefetched."""
        plan = next(filter(None, (self._plans.get((uid, patient_id)) for uid in study_uids)), None)
        if plan is None:
            return None
        lacking = plan.lacking - self._stored.deleted
        no_space = lacking & self._too_large.keys()
        failed = lacking & self._failed
        return PriorsView(
            studies=tuple(plan.priors),
            here=len(plan.priors) - len(plan.lacking),
            coming=len(lacking - no_space - failed),
            no_space=len(no_space),
            failed=len(failed),
            silent=tuple(sorted(map(self._context.name_of, plan.silent))),
            searching=not plan.is_searched,
        )

    async def run(self, scheduled: Scheduled) -> None:
        """Prefetch the priors of these appointments and of new studies, until cancelled."""
        self._read_worklist = scheduled
        arrivals = Worker("prefetch_arrivals", self._take_arrivals, SOON_S)
        names = Worker("scheduled_names", partial(self._names.name_due, scheduled), POLL_S)
        await self._context.workers.run(self._worker, arrivals, names)

    # ------------------------------------------------------------ plans

    async def _take_arrivals(self) -> None:
        """Keep the new studies that are today's. A migration sends older ones."""
        uids = {self._arrivals.popleft() for _ in range(len(self._arrivals))}
        arrived = self._stored.arrived
        now_s = self._context.clock.wall_s()
        today = {_local(now_s)[:8], _local(now_s - NIGHT_S)[:8]}
        for study in await own_studies(self._patients, uids - arrived.keys()):
            if moment_of(study.record)[:8] in today and len(arrived) < MAX_PREFETCH_ARRIVALS:
                arrived[study_uid_of(study)] = now_s
                self._worker.wake()

    async def _look(self) -> float:
        """Bring plans and fetches up to date. Returns the pause, short if more searches are due."""
        count = self._context.config.config.prefetch_priors
        is_on = self.is_on
        if (is_on or self.kept_searches.plans()) and not await self._decisions.settled():
            return SOON_S
        appointments = await self._appointments(self._read_worklist) if is_on else []
        with_matching = self._patients.is_matching_on()
        are_current = count == self._count and with_matching == self._with_matching
        await self._plan(appointments, self._plans if are_current else {})
        self._with_matching = with_matching
        self._count = count
        due = list(filter(self._is_due, self._all_plans()))
        due.sort(key=lambda plan: plan.is_searched)
        try:
            if due:
                await self._search(due[:SEARCHED_AT_ONCE])
        finally:
            self._dispatch()
        await self.kept_searches.keep_up(self._stored.deleted)
        await self._keep(is_complete=self._scheduled is not None or not is_on)
        if self._too_large:
            space = await self._space()
            self._too_large = {uid: size for uid, size in self._too_large.items() if size > space}
            self._dispatch()
        return SOON_S if len(due) > SEARCHED_AT_ONCE else POLL_S

    def _is_due(self, plan: Plan) -> bool:
        link = self._context.connections.control
        has_returned = (link(n) or self._record_of(n) != old for n, old in plan.unlinked.items())
        return plan.due_s <= trio.current_time() or any(has_returned)

    def _record_of(self, node: NodeId) -> int:
        known = self._context.roster.record(node)
        return known.rank if known else 0

    async def _appointments(self, scheduled: Scheduled) -> list[Appointment]:
        """The appointments from today to `prefetch.days` ahead, and today's new studies."""
        with logged("prefetch_without_worklist"):  # the entries that were read last stay
            self._scheduled = await scheduled()
        now_s = self._context.clock.wall_s()
        days = self._context.config.config.prefetch_days
        today = _local(now_s)[:8]
        last = _local(now_s + days * DAY_S)[:8]
        dated = (replace(a, start=a.start or f"{today}240000") for a in self._scheduled or ())
        found = [appointment for appointment in dated if today <= appointment.start[:8] <= last]
        arrived = self._stored.arrived
        for uid in [uid for uid, at_s in arrived.items() if abs(now_s - at_s) > DAY_S]:
            del arrived[uid]
        begun = await own_studies(self._patients, arrived)
        return found + [Appointment(study, _local(arrived[study_uid_of(study)])) for study in begun]

    async def _plan(
        self, appointments: Sequence[Appointment], known: dict[tuple[str, str], AppointmentPlan]
    ) -> None:
        """Make a plan for each new or changed appointment. Restricted patients get none."""
        plans: dict[tuple[str, str], AppointmentPlan] = {}
        for appointment in sorted(appointments, key=lambda appointment: appointment.start):
            if appointment.key not in plans and appointment.key[1]:
                person = self._patients.scheduled_person(appointment.study)
                plan = known.get(appointment.key)
                is_same = plan is not None and (plan.appointment, plan.person) == (
                    appointment,
                    person,
                )
                plans[appointment.key] = (
                    plan if plan is not None and is_same else AppointmentPlan(appointment, person)
                )
        # Consent is given for the issuer of an entry, so not asked again for the ID without it.
        people = (self._patients.person(plan.appointment.study) for plan in plans.values())
        numbers = [number for person in people for number in person.numbers]
        restricted = await self._recipients.secret_patients(numbers) if numbers else set()
        self._plans = {k: p for k, p in plans.items() if restricted.isdisjoint(p.person.numbers)}

    async def _search(self, plans: Sequence[Plan]) -> None:
        """Select the priors of these plans, note which are lacking, and when to search again."""
        node = self._context.node
        link = self._context.connections.control
        unlinked = {n: self._record_of(n) for n in self._context.other_archives() if not link(n)}
        borrowed = await trio.to_thread.run_sync(self._recipients.studies, No.RESTRICTED_ELSEWHERE)

        def is_excluded(uid: str) -> bool:
            return uid in self._stored.arrived or uid in borrowed or self._is_restricted(uid)

        if scheduled := [plan for plan in plans if isinstance(plan, AppointmentPlan)]:
            await select_priors(self._patients, scheduled, self._count, is_excluded)
        for plan in plans:
            if isinstance(plan, KeptPlan):
                await self.kept_searches.search(plan)
            priors = plan.priors.items()
            plan.lacking = {uid for uid, m in priors if node not in m.holders or node in m.partial}
        # A prior that seems to be here may be only partly fetched.
        here = {uid for plan in plans for uid in plan.priors.keys() - plan.lacking}
        parts = await trio.to_thread.run_sync(self._only_in_part, here)
        for plan in plans:
            plan.lacking |= parts & plan.priors.keys()
            if isinstance(plan, KeptPlan):  # it may wait for weeks, and any holder can end that
                plan.unlinked = unlinked if plan.silent else {}
                is_urgent = False
            else:
                plan.unlinked = {n: unlinked[n] for n in plan.silent if n in unlinked}
                is_urgent = bool(plan.silent)
            plan.due_s = trio.current_time() + (RETRY_S if is_urgent else REFRESH_S)
            # Each prior gets another attempt, unless no other node holds it.
            self._failed -= plan.priors.keys()
            self._failed |= {uid for uid in plan.lacking if not self._holders(plan.priors[uid])}

    def _only_in_part(self, study_uids: set[str]) -> set[str]:
        """The given studies that are only partly fetched.

        No search reveals that while the holder is off.
        """
        manifests = self._fetcher.manifests
        return {
            uid
            for uid in study_uids.intersection(self._context.archive.partial_studies())
            if {entry.sop_uid for manifest in manifests.kept(uid) for entry in manifest.entries}
            - {entry.sop_uid for entry in self._context.archive.study_entries(uid)}
        }

    async def _keep(self, *, is_complete: bool) -> None:
        """Keep the selected priors. Release the others once it is known that nobody needs them."""
        stored = self._stored
        plans = self._all_plans()
        selected = {uid for plan in plans for uid in plan.priors}
        is_complete = is_complete and all(plan.is_searched for plan in plans)
        stored.kept = selected if is_complete else stored.kept | selected
        stored.deleted &= stored.kept
        self._failed &= stored.kept
        self._failures = {uid: n for uid, n in self._failures.items() if uid in stored.kept}
        self._too_large = {uid: n for uid, n in self._too_large.items() if uid in stored.kept}
        if not self.is_on:
            stored.arrived.clear()
        for uid in stored.sizes.keys() - stored.kept:
            with suppress(LocalFault):  # it is being fetched
                await self._discard_stages(uid)
                stored.sizes.pop(uid, None)
        await self._save()

    async def _discard_stages(self, study_uid: str) -> None:
        archive = self._context.archive
        executor = self._context.executor
        for stage in set(Selection(study_uid).stages) & set(
            await executor.read(archive.selections)
        ):
            with self._fetcher.block_fetches(study_uid):
                await trio.to_thread.run_sync(archive.discard, stage)

    async def _save(self) -> None:
        async with self._saving:
            if self._stored != self._file.now:
                await trio.to_thread.run_sync(self._file.write, deepcopy(self._stored))

    async def _note_deleted(self, study: RemovedStudy) -> None:
        if study.uid in self._stored.kept:
            self._stored.deleted.add(study.uid)
            self._stored.sizes.pop(study.uid, None)
        self._search_again({study.uid})

    async def reconcile(self, resolver: Resolver) -> None:
        """Select the priors again where one of them was erased, restricted or corrected."""

        async def priors() -> list[str]:
            await trio.lowlevel.checkpoint()
            return [uid for plan in self._all_plans() for uid in plan.priors]

        self._search_again(await resolver.decided(priors))

    def _search_again(self, study_uids: Collection[str]) -> None:
        for plan in self._all_plans():
            if any(uid in study_uids for uid in plan.priors):
                plan.due_s = -inf
                self._worker.wake()

    # ------------------------------------------------------------ fetches

    def _holders(self, prior: Match) -> list[NodeId]:
        return [holder for holder in prior.holders if holder != self._context.node]

    def _dispatch(self) -> None:
        """Run the most urgent fetches. Others stop; what they have received stays staged.

        The priors that have failed most often come last.
        """
        left_out = {*self._failed, *self._too_large, *self._stored.deleted}
        waiting = (
            prior
            for plan in self._all_plans()
            for uid, prior in plan.priors.items()
            if (self.is_on or isinstance(plan, KeptPlan)) and uid in plan.lacking - left_out
            if uid in self._running or not self._fetcher.is_fetching(uid)
        )
        queue = sorted(waiting, key=lambda prior: self._failures.get(study_uid_of(prior), 0))
        chosen = {study_uid_of(prior): prior for prior in next_fetches(queue, self._holders)}
        for uid in self._running.keys() - chosen.keys():
            self._running[uid].cancel()
        for uid, prior in chosen.items():
            if uid not in self._running:
                self._running[uid] = trio.CancelScope()
                self._worker.start_soon(self._run_fetch, uid, prior)

    async def _run_fetch(self, uid: str, prior: Match) -> None:
        prefetched = self._context.events.being_prefetched
        prefetched.add(uid)
        try:
            with self._running[uid]:
                await self._fetch(uid, prior)
                for plan in self._all_plans():
                    plan.lacking.discard(uid)
                await self.kept_searches.keep_up(self._stored.deleted)
        except MeshError as fault:
            log.info("prefetch_failed", study=uid, cause=fault.what)
            if uid not in self._too_large:
                self._failed.add(uid)
                self._failures[uid] = self._failures.get(uid, 0) + 1
                for plan in self._all_plans():
                    if uid in plan.priors:
                        plan.due_s = min(plan.due_s, trio.current_time() + RETRY_S)
        finally:
            prefetched.discard(uid)
            del self._running[uid]
        self._dispatch()

    async def _fetch(self, uid: str, prior: Match) -> None:
        """Fetch a prior, and audit that if any of it was requested."""
        holders = self._holders(prior)
        has_begun = False
        is_complete = False

        async def reserve(size: int) -> None:
            nonlocal has_begun
            if size > await self._space(uid):
                self._too_large[uid] = size
                raise Unavailable("The cache or the disk has no space for it.")
            self._stored.sizes[uid] = size
            await self._save()
            has_begun = True

        act_for(ActingUser(PREFETCH))  # holders of any version audit this name
        try:
            dial = self._links.dial
            done = await self._fetcher.copy(
                uid, holders, dial, reserve, compares_speeds=True, all_versions=False
            )
            holders = list(done.from_members) or holders
            is_complete = not done.partial
        finally:
            for holder in holders if has_begun else ():
                self._audit.note(
                    Event.PREFETCHED, uid, user=NOBODY, patient=patient_id_in(prior.record),
                    detail=PREFETCHED_FROM + self._context.name_of(holder), failed=not is_complete,
                )  # fmt: skip
        if not is_complete:
            raise Unavailable("Not all of its instances are available.")

    async def _space(self, study_uid: str = "") -> float:
        """The bytes available for a prior.

        Other studies are evicted from the cache to make space for it, but prefetched ones are not.
        """
        config = self._context.config.config
        free = await self._context.executor.read(self._context.archive.disk.free_bytes)
        taken = sum(size for uid, size in self._stored.sizes.items() if uid != study_uid)
        on_disk = free - self._context.archive.disk.keep_free_bytes - LOW_DISK_BYTES
        return min(config.copies_cache_gib * GIB - taken, on_disk)


def _local(at_s: int) -> str:
    return f"{datetime.fromtimestamp(at_s, UTC).astimezone():%Y%m%d%H%M%S}"
