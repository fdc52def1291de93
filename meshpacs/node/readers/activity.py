"""`MemberActivity`: audits the listings of members, and reports unusual reading in `health`."""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from functools import partial
from math import inf

import trio

from meshpacs.common.acting_user import ActingUser
from meshpacs.common.ids import DAY_S, HOUR_S, SECOND, NodeId
from meshpacs.common.limits import MAX_LISTED_ROWS
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Mutable, field
from meshpacs.common.workers import Worker, logged
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event, listing_of
from meshpacs.node.core.checks import day_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.granting import Granting
from meshpacs.node.readers.grants import Reason, digest
from meshpacs.query.naming import exact_values, is_for_upkeep
from meshpacs.query.query import Query, Row

POLL_S = 1.0
STOP_S = 1.0

BULK_SHOWN_S = 3 * DAY_S
"""Seconds for which `health` reports a bulk retrieval: longer than a weekend."""

NEW_MEMBER_S = 7 * DAY_S


class _Listing(Mutable):
    """The studies that one member has listed within an hour."""

    since_s: float
    studies: set[str] = field(default_factory=set)
    audited: int = 0
    """How many of these studies the audit log has counted."""


class MemberActivity(Component):
    _context: NodeContext
    _access: ReadAccess
    _granting: Granting
    _ownership: Ownership
    _audit: AuditLog

    def __post_init__(self) -> None:
        self._store = self._access.grants.store
        self._listings: dict[NodeId, _Listing] = {}
        self._retrieved: set[tuple[NodeId, str, bool]] = set()
        """Member, study and whether it was a prefetch, until they are stored."""
        self.worker = Worker(
            "member_activity", self._step, POLL_S, on_stop=self._stop, stop_s=STOP_S
        )

    def note_rows(self, member: NodeId, query: Query, rows: Iterable[Row]) -> None:
        """Note the answer to a member's query, unless that is about one known study."""
        if len(exact_values(query, STUDY_INSTANCE_UID)) != 1 and not is_for_upkeep(query):
            listing = self._listings.setdefault(member, _Listing(trio.current_time()))
            listing.studies.update(study.study_uid for row in rows for study in row.studies)

    def note_retrieval(self, member: NodeId, study_uid: str, *, prefetch: bool) -> None:
        self._retrieved.add((member, study_uid, prefetch))

    async def _step(self) -> None:
        await self._keep_up()
        await self._access.grants.keep_up()

    async def _stop(self) -> None:
        with logged("member_activity_lost"):
            await self._keep_up(inf)
        await self._audit.write()
        with logged("grants_not_stored"):
            await self._access.grants.keep_up()
        await self._store.close()

    async def _keep_up(self, now_s: float | None = None) -> None:
        """Store retrievals, and audit listings.

        An open page lists every 10 s. So an hour has an entry at its first listing, whenever the
        number of studies has doubled, and at its end.
        """
        read = self._context.executor.read
        for member, listing in list(self._listings.items()):
            studies = listing.studies
            is_over = (now_s or trio.current_time()) >= listing.since_s + HOUR_S
            if is_over := is_over or len(studies) > MAX_LISTED_ROWS:
                del self._listings[member]
            if (count := len(studies)) > listing.audited * (1 if is_over else 2):
                self._audit_listing(
                    member, await read(self._ownership.count_by_owner, list(studies))
                )
                listing.audited = count
        if retrieved := set(self._retrieved):
            rows = await read(lambda: list(self._patients_of(retrieved)))
            insert = "INSERT OR REPLACE INTO retrievals VALUES (?, ?, ?, ?)"
            await self._store.execute_many(insert, rows)
            self._retrieved -= retrieved

    def _audit_listing(self, member: NodeId, counts: Counter[NodeId]) -> None:
        clinic = self._context.name_of(member)
        for owner in sorted(counts.keys() - {member}):
            detail = f"{listing_of(owner)} ({self._context.name_of(owner)}): {counts[owner]}"
            self._audit.note(Event.QUERIED, clinic=clinic, user=ActingUser(clinic), detail=detail)

    def _patients_of(
        self, retrieved: Collection[tuple[NodeId, str, bool]]
    ) -> Iterator[tuple[object, ...]]:
        """The rows to store for these retrievals.

        A clinic's retrievals of its own studies are skipped.
        """
        now_s = self._context.clock.wall_s()
        for member, uid, prefetch in retrieved:
            if self._ownership.known_owners(uid) != {member}:
                for row in self._context.archive.indexed_patients([uid]):
                    patient = digest(row.birth_day, f"{row.patient_id or uid} {row.name}")
                    yield member, patient, prefetch, now_s

    # ------------------------------------------------------------ health

    async def problems(self) -> list[Problem]:
        of_grants = [problem async for problem in self._unusual_grants()]
        return [*await self._bulk_retrievals(), *of_grants, *self._new_members()]

    async def _bulk_retrievals(self) -> list[Problem]:
        """Report members that have retrieved unusually many patients' studies.

        Prefetches arrive all at once, when a day's worklist is due, so they count only toward the
        daily limit.
        """
        config = self._context.config.config
        found = []
        by_member = defaultdict[NodeId, list[tuple[int, bool]]](list)
        select = (
            "SELECT reader, max(at_s), min(prefetch) FROM retrievals WHERE at_s > ?"
            " GROUP BY reader, patient ORDER BY 2"
        )
        since_s = self._context.clock.wall_s() - BULK_SHOWN_S
        for row in await self._store.execute(select, since_s) if self._store.exists else ():
            by_member[row[0]].append(row[1:])
        for member, times in by_member.items():
            count, at_s = _peak([at_s for at_s, prefetch in times if not prefetch], HOUR_S)
            key = "readers.patients_per_hour"
            most = config.readers_patients_per_hour
            if count <= most:
                count, at_s = _peak([at_s for at_s, _ in times], DAY_S)
                key = "readers.names_per_day"
                most = config.readers_names_per_day
            if count > most:
                clinic = self._context.name_of(member)
                day = day_of(at_s * SECOND)
                problem = Problem(
                    Health.DEGRADED,
                    "Bulk retrieval: {clinic} has fetched the studies of {n} patients on {day}.",
                    "See `meshpacs audit who`, and ask that clinic. readers.blocked blocks it. If "
                    "this many are normal, raise {key}.",
                ).format(clinic=clinic, n=count, day=day, key=key)
                found.append(problem)
        return found

    async def _unusual_grants(self) -> AsyncIterator[Problem]:
        context = self._context
        for member, at_s in self._granting.refused_s.items():
            if abs(context.clock.wall_s() - at_s) < DAY_S:
                yield Problem(
                    Health.DEGRADED,
                    "{clinic} has named too many patients within a day, so this node has refused "
                    "further names.",
                    "Ask that clinic for the reason. If this many are normal, all clinics must "
                    "raise readers.names_per_day.",
                ).format(clinic=context.name_of(member))
        for member in context.other_archives():
            grants = self._access.grants
            opened = [s for s, g in grants.of_last_day(member) if g.reason == Reason.EMERGENCY]
            here = await context.executor.read(partial(grants.candidates, opened)) if opened else ()
            uids = {patient.study_uid for patient in here if any(s.covers(patient) for s in opened)}
            if uids and uids - await self._access.unreadable(member, uids):
                yield Problem(
                    Health.DEGRADED,
                    "{clinic} has opened a study here by emergency access.",
                    "Check the reason with `meshpacs audit who`; ask that clinic if it is unclear.",
                ).format(clinic=context.name_of(member))

    def _new_members(self) -> Iterator[Problem]:
        """Report clinics that have joined after this one, unless this one has invited them."""
        context = self._context
        roster = self._context.roster
        founder = context.stored_identity.founder
        own = roster.admission(context.node)
        since_s = max(context.clock.wall_s() - NEW_MEMBER_S, own.body.at_s if own else 0)
        for member in context.other_archives():
            admission = roster.admission(member)
            if admission is None or admission.body.at_s < since_s:
                continue
            if founder is None or roster.founder(admission.grant.founder) != founder.public:
                yield Problem(
                    Health.FINE,
                    "{clinic} joined on {day}.",
                    "readers.browse and readers.blocked decide which studies of this clinic it "
                    "can read.",
                ).format(clinic=context.name_of(member), day=day_of(admission.body.at_s * SECOND))


def _peak(times_s: list[int], span_s: int) -> tuple[int, int]:
    """The most of these sorted times that fall within one span, and the last of those times."""
    counts = ((n - bisect_left(times_s, at - span_s), at) for n, at in enumerate(times_s, 1))
    return max(counts, default=(0, 0))
