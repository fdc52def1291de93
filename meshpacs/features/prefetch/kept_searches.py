"""`KeptSearches`: incomplete searches, which the prefetch repeats when a clinic returns.

A kept search is for one patient or study. It ends when each clinic has itself answered once, its
answer has no gap, and the studies are here. Its user sees that until it expires. It never uses
emergency access.

It pauses while its patient is restricted here.
"""

import secrets
from collections.abc import Awaitable, Callable, Collection, Sequence
from datetime import UTC, datetime
from itertools import combinations

import trio

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import DAY_S, SECOND
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_KEPT_SEARCHES, MAX_KEPT_STUDIES
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level
from meshpacs.features.prefetch.appointments import Plan
from meshpacs.features.prefetch.views import KeptSearchView, KeptState
from meshpacs.node.core.context import NodeContext
from meshpacs.node.decisions.resolver import Resolver, Subject
from meshpacs.node.local_ids.id_search import IdSearches
from meshpacs.node.patients.person import patient_in, study_uid_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.search.finder import Finder
from meshpacs.node.search.study_search import find_text
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.naming import exact_values, named_in
from meshpacs.query.order import moment_of
from meshpacs.query.parser import parse_query
from meshpacs.query.query import MemberAnswer, Query
from meshpacs.query.same_person import Ids, compare
from meshpacs.query.typed_names import has_digit
from meshpacs.query.typed_search import ACCESSION, TypedSearch, read_search, typed_words

WAIT_S = 30 * DAY_S
"""The minimum seconds for which a search is kept."""

SHOWN_S = 7 * DAY_S
"""Seconds for which a search is kept beyond the end of its gap."""


class KeptSearch(Frozen):
    """A row of the file."""

    id: str
    user: str
    text: str
    """The words, as in the search field of the page."""
    keys: tuple[str, ...]
    made_s: int
    until_s: int = 0
    found: tuple[str, ...] = ()
    """The studies that it has matched, by which it follows decisions about its patient."""
    wanted: tuple[str, ...] = ()
    """Those of the `found` studies that were not here."""
    state: KeptState = KeptState.WAITING
    answered: tuple[str, ...] = ()
    """The ids of the members that have answered it themselves. They may never all be on at once."""

    def read(self) -> TypedSearch:
        today = datetime.fromtimestamp(self.made_s, UTC).astimezone().date()
        return read_search(self.text, parse_query(self.keys, Level.STUDY).keys, today)


class KeptPlan(Plan):
    search: KeptSearch
    gap_s: int = 0
    """When the last awaited member is expected back; 0 if that is not known."""
    patients: tuple[StudyPatient, ...] = ()
    """Those of its last matches: a search by name may find a Patient ID that is restricted."""


def subject_of(search: KeptSearch) -> Subject | None:
    """The one patient or study that a search is for; None if it may be for several."""
    queries = search.read().queries
    words = typed_words(search.text)
    first = queries[0]

    def value(tag: int) -> str:
        values = exact_values(first, tag)
        return values[0] if len(values) == 1 else ""

    number = value(PATIENT_ID)
    name = ""
    born = ""
    if named := named_in(first):
        name, born = named[0]
    elif len(words) == 1 and any(words[0] in exact_values(query, PATIENT_ID) for query in queries):
        number = words[0] if has_digit(words[0]) else number  # it is more likely a family name
    if not (name or number or value(STUDY_INSTANCE_UID) or value(ACCESSION)):
        return None
    patient = StudyPatient(number, "", name, born)
    return Subject(value(STUDY_INSTANCE_UID), patient, search.made_s, is_checked=False)


def can_be_kept(text: str) -> bool:
    """Whether the words of a search are for one patient or study."""
    now_s = int(datetime.now(UTC).timestamp())
    return subject_of(KeptSearch("", "", text, (), now_s)) is not None


class KeptSearches(Component):
    _context: NodeContext
    _finder: Finder
    _id_searches: IdSearches
    _secret_patients: Callable[[Collection[PatientId]], Awaitable[set[PatientId]]]
    _is_restricted: Callable[[str], bool]

    def __post_init__(self) -> None:
        self._file = JsonFile(self._context.home.kept_searches, tuple[KeptSearch, ...])
        self._plans = {search.id: KeptPlan(search=search) for search in self._file.now}
        self._saving = trio.Lock()
        self.on_new: Callable[[], None] = lambda: None

    def plans(self) -> list[KeptPlan]:
        """The plans of the searches that have not ended."""
        is_open = KeptState.WAITING, KeptState.RESTRICTED
        return [plan for plan in self._plans.values() if plan.search.state in is_open]

    def studies(self) -> set[str]:
        """The studies that the cache must keep, until their searches expire."""
        return {uid for plan in self._plans.values() for uid in plan.search.wanted}

    # ------------------------------------------------------------ for users

    async def keep(self, text: str, keys: Sequence[str] = ()) -> KeptSearchView:
        """Keep a search for the acting user, instead of the same one before.

        Raises:
            LocalFault: it is not for one patient or study, that is restricted, or there are many.
        """
        user = acting_user().name
        now_s = self._context.clock.wall_s()
        search = KeptSearch(secrets.token_hex(4), user, text.strip(), tuple(keys), now_s)
        if subject_of(search) is None:
            raise LocalFault(
                "Only a search for one patient or study can be kept.",
                "Search by family name, given name and birth date, or by Patient ID.",
            )
        if len(self._plans) >= MAX_KEPT_SEARCHES:
            raise LocalFault("{limit} searches are kept already.", "Remove some first.").format(
                limit=MAX_KEPT_SEARCHES
            )
        await self.search(plan := KeptPlan(search=search))
        if plan.search.state is KeptState.RESTRICTED:
            raise LocalFault(
                "A search for a restricted patient cannot be kept.",
                "Repeat it yourself when the other clinic is back.",
            )
        until_s = max(now_s + WAIT_S, min(plan.gap_s, now_s + 4 * WAIT_S) + SHOWN_S)
        plan.search = replace(plan.search, until_s=until_s)
        self._plans = {
            key: plan
            for key, plan in self._plans.items()
            if (plan.search.user, plan.search.text, plan.search.keys)
            != (user, search.text, search.keys)
        } | {search.id: plan}
        await self._save()
        self.on_new()
        return self._view(plan)

    async def remove(self, search: str, user: str | None = None) -> None:
        """Remove the search with this id. Raises `LocalFault` unless `user`, or anybody, has it."""
        plan = self._plans.get(search.strip().lower())
        if plan is None or user not in (None, plan.search.user):
            raise LocalFault("No such search is kept.", "It may have expired.")
        del self._plans[plan.search.id]
        await self._save()

    def views(self, user: str | None = None) -> list[KeptSearchView]:
        """The kept searches of a user, or of all; the newest first."""
        plans = (
            plan for plan in reversed(self._plans.values()) if user in (None, plan.search.user)
        )
        return list(map(self._view, plans))

    def _view(self, plan: KeptPlan) -> KeptSearchView:
        search = plan.search
        is_known = plan.is_searched or search.state is KeptState.DONE
        arrived = tuple(uid for uid in search.wanted if is_known and uid not in plan.lacking)
        awaited = tuple(sorted(map(self._context.name_of, plan.silent)))
        return KeptSearchView(
            id=search.id,
            user=search.user,
            text=search.text,
            keys=search.keys,
            state=search.state,
            made_us=search.made_s * SECOND,
            expires_us=search.until_s * SECOND,
            arrived=arrived,
            coming=len(plan.lacking),
            awaited=awaited,
        )

    # ------------------------------------------------------------ for the prefetch

    async def search(self, plan: KeptPlan) -> None:
        """Repeat a search, and set its `priors` and `silent`. Raises as `Finder.find` does."""
        search = plan.search
        node = self._context.node
        here = (await self._find(search, local_only=True)).matches
        subject = subject_of(search)
        known = [*(patient_in(match.record) for match in here), *plan.patients]
        if subject:
            known.append(subject.patient)
        # The query itself would reveal a secret patient, so this is checked before it is sent.
        is_secret = await self._is_secret(known)
        result = None if is_secret else await self._find(search, local_only=False)
        found = result.matches if result else ()
        matches = sorted(found, key=lambda match: moment_of(match.record))
        if matches:  # they may name a patient whom this clinic's studies did not
            plan.patients = tuple(patient_in(match.record) for match in matches)
            is_secret = await self._is_secret(plan.patients)
        uids = list(map(study_uid_of, matches))
        plan.priors = {}
        plan.silent = ()
        plan.is_searched = True
        state = KeptState.WAITING
        if result is None or is_secret or any(map(self._is_restricted, uids)):
            state = KeptState.RESTRICTED
        elif not (subject and subject.patient.patient_name) and _are_several(matches):
            state = KeptState.SEVERAL
        else:
            asked = result.report.asked if result.report else ()
            heard = {
                member.node.hex()
                for member in asked
                if not (member.is_missing or member.is_covered)
            }
            search = replace(search, answered=tuple(sorted(heard.union(search.answered))))
            # A member is silent if it is missing now, or has never answered this search itself.
            missing = [
                member
                for member in asked
                if member.is_missing or member.node.hex() not in search.answered
            ]
            newest_first = list(zip(uids, matches, strict=True))[::-1]
            plan.priors = dict(newest_first[:MAX_KEPT_STUDIES])
            plan.gap_s = max(map(self._back_s, missing), default=0)
            plan.silent = tuple(member.node for member in missing)
        priors = plan.priors.items()
        plan.lacking = {uid for uid, m in priors if node not in m.holders or node in m.partial}
        plan.search = replace(
            search,
            found=tuple(dict.fromkeys((*search.found, *plan.priors))),
            wanted=tuple(dict.fromkeys((*search.wanted, *sorted(plan.lacking)))),
            state=state,
        )

    def _back_s(self, absent: MemberAnswer) -> int:
        """When a member's gap or its announced absence ends, whichever is later; 0 if unknown."""
        member = self._context.roster.members().get(absent.node)
        gap_s = absent.absence.until_us // SECOND if absent.absence else 0
        return max(gap_s, member.away_until_s if member else 0)

    async def _is_secret(self, patients: Sequence[StudyPatient]) -> bool:
        return bool(
            await self._secret_patients(
                [patient.patient_id for patient in patients if patient.number]
            )
        )

    async def _find(self, search: KeptSearch, *, local_only: bool) -> QueryResult:
        typed = await self._id_searches.by_text(search.read())
        return await find_text(
            self._finder, typed, Query(Level.STUDY), None, local_only=local_only, budget_us=None
        )

    async def keep_up(self, given_up: Collection[str]) -> None:
        """End the searches whose studies are here or `given_up`, and remove the expired ones."""
        now_s = self._context.clock.wall_s()
        for plan in self.plans():
            is_over = plan.is_searched and not (plan.silent or plan.lacking.difference(given_up))
            if is_over and plan.search.state is KeptState.WAITING:
                wanted = (
                    uid for uid in plan.search.wanted if uid in plan.priors.keys() - plan.lacking
                )
                plan.search = replace(
                    plan.search, state=KeptState.DONE, wanted=tuple(wanted), until_s=now_s + SHOWN_S
                )
                plan.lacking = set()
        self._plans = {
            key: plan for key, plan in self._plans.items() if now_s < plan.search.until_s
        }
        await self._save()

    async def reconcile(self, resolver: Resolver) -> None:
        """Remove the searches for erased patients, and those that a correction has outdated."""
        rows = []
        for key, plan in self._plans.items():
            if subject := subject_of(plan.search):
                subject = subject._replace(is_transient=True)
                found = (subject._replace(study_uid=uid) for uid in plan.search.found)
                rows += [(key, item) for item in (subject, *found)]
        ended = set(await resolver.resolve(rows))
        for key, plan in list(self._plans.items()):
            if await self._is_outdated(plan.search, resolver):
                ended.add(key)
        if ended:
            self._plans = {key: plan for key, plan in self._plans.items() if key not in ended}
            await self._save()

    async def _is_outdated(self, search: KeptSearch, resolver: Resolver) -> bool:
        """Whether a study here has stopped matching, so that the search has a replaced name."""

        async def found() -> Sequence[str]:
            await trio.lowlevel.checkpoint()
            return search.found

        if not (decided := set(await resolver.decided(found)).intersection(search.found)):
            return False
        absent = await self._context.executor.read(self._context.archive.absent_studies, decided)
        matching = map(study_uid_of, (await self._find(search, local_only=True)).matches)
        return bool(decided.difference(absent, matching))

    async def _save(self) -> None:
        async with self._saving:
            if (now := tuple(plan.search for plan in self._plans.values())) != self._file.now:
                await trio.to_thread.run_sync(self._file.write, now)


def _are_several(matches: Sequence[Match]) -> bool:
    """Whether studies may be of different people, as one Patient ID at two clinics may be."""
    patients = {patient_in(match.record) for match in matches}
    return not all(compare(*pair, Ids.LINKED).is_consistent for pair in combinations(patients, 2))
