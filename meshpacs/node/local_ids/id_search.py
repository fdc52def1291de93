"""`IdSearches`: applies the meaning of a Patient ID (`local_patients.py`) to each kind of search.

C-FIND, QIDO-RS, the page, the commands and the Python client all pass here. The query also gets the
IDs that have replaced the requested ones, and a typed search those of the confirmed priors. Its
matches are then judged, so that wildcards and lists need no rule of their own.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from enum import Enum, auto

from meshpacs.common.errors import Unavailable
from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    UNIQUE_KEYS,
    Level,
    Record,
)
from meshpacs.node.local_ids.local_labels import LocalLabels
from meshpacs.node.local_ids.local_patients import (
    LocalPatients,
    as_unsent,
    whole_ids,
    with_person_tags,
)
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import BIRTH_DATE, Person, patient_id_in, patient_in, record_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.query.matching import Predicate, matches, universal
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.naming import exact_values
from meshpacs.query.order import ACCESSION
from meshpacs.query.query import Query, UnsentQuery
from meshpacs.query.typed_search import TypedSearch

_NAMING_A_STUDY = (
    ACCESSION,
    *(UNIQUE_KEYS[level] for level in (Level.STUDY, Level.SERIES, Level.IMAGE)),
)


class Listed(Enum):
    """Whom a search by Patient ID lists."""

    PATIENT = auto()
    STRANGERS = auto()
    EVERYBODY = auto()


def _always(_record: Record) -> bool:
    return True


class IdSearch(Component):
    """One search: its queries, and the filter for their matches."""

    queries: tuple[Query, ...]
    _local_patients: LocalPatients
    _selects: Predicate
    """The search's own filter."""
    _is_found_by_id: Predicate | None = None
    """Whether a match is judged by its Patient ID; None if no match is."""
    _fits: Predicate = _always
    """Whether a patient has whatever name and birth date the search asks for."""
    _listed: Listed = Listed.PATIENT
    has_unsought_priors: bool = False
    """Whether other clinics are not asked for confirmed priors, as the patient is restricted."""

    def __post_init__(self) -> None:
        self.strangers: set[StudyPatient] = set()
        """The strangers that `has` has met, whether or not they are listed."""
        self._judged: set[StudyPatient] = set()
        self._meant_instead: dict[StudyPatient, list[Person]] = {}

    @property
    def query(self) -> Query:
        """The query of a search by keys."""
        (query,) = self.queries
        return query

    async def learn(self, records: Iterable[Record]) -> None:
        """Find the strangers among these matches. No other clinic is asked."""
        if self._is_found_by_id is None:
            return
        patients = set(map(patient_in, filter(self._is_found_by_id, records))) - self._judged
        self._meant_instead |= await self._local_patients.strangers_among(patients)
        self._judged |= patients

    def has(self, record: Record) -> bool:
        """Whether a match is listed. `learn` must have seen it."""
        if not self._selects(record):
            return False
        if not self._is_stranger(record):
            return self._listed is not Listed.STRANGERS
        self.strangers.add(patient_in(record))
        return self._listed is not Listed.PATIENT

    async def listed(self, found: Sequence[Match]) -> tuple[Match, ...]:
        """Those of the matches that are listed."""
        await self.learn(match.record for match in found)
        return tuple(match for match in found if self.has(match.record))

    async def explained(self, result: QueryResult) -> QueryResult:
        """A result whose matches have passed `has`, with `lacks_own_study` among its shortfalls."""
        return replace(result, lacks_own_study=await self.lacks_own_study())

    async def lacks_own_study(self) -> bool:
        """Whether an order has kept a match off the list that may be its patient's after all.

        A search that lists nothing else must then fail, since "no priors" may be untrue.
        """
        if self._listed is not Listed.PATIENT or not self.strangers:
            return False
        strangers = {patient: self._meant_instead[patient] for patient in self.strangers}
        return await self._local_patients.has_open_question(strangers)

    async def check_empty_result(self) -> None:
        """Raise `Unavailable` if a search that has listed nothing `lacks_own_study`."""
        if await self.lacks_own_study():
            raise Unavailable(
                "A study with this Patient ID differs in name from the order, and is not listed.",
                "It may be the patient's, under an alias. Staff decide that under To do on the "
                "web page. A search by name finds the study.",
            )

    def _is_stranger(self, record: Record) -> bool:
        """A search that also names somebody else than this clinic's patient has no strangers."""
        if not (self._meant_instead and self._is_found_by_id and self._is_found_by_id(record)):
            return False
        meant = self._meant_instead.get(patient_in(record), ())
        return any(self._fits(record | record_of(person.patient)) for person in meant)


class IdSearches(Component):
    _patients: Patients
    _local_patients: LocalPatients
    _labels: LocalLabels
    _changed_to: Callable[[str], Iterable[PatientId]]
    """Returns the IDs that have replaced one, with or without a merge."""

    async def by_keys(
        self,
        query: Query,
        selects: Predicate | None = None,
        *,
        is_typed: bool = False,
        listed: Listed = Listed.PATIENT,
    ) -> IdSearch:
        """The search for a query with DICOM keys, whose matches must also pass `selects`.

        A query that names a study has no strangers. One with a value for the issuer lacks only
        those that have this clinic's issuer. An empty key asks for nobody else: many viewers
        request the issuer, and still hang whatever they get.
        `is_typed` says that a user has typed the query, and not a program.
        """
        keys = dict(query.keys)
        if universal(keys.get(PATIENT_ID, ())):
            return IdSearch((query,), self._local_patients, selects or _always)
        asked = Query(Level.PATIENT, ((PATIENT_ID, keys[PATIENT_ID]),), rules=query.rules)
        later = {new for _, new in await self._replaced(query, is_typed=is_typed)}
        person_keys = tuple(key for key in query.keys if key[0] in (PATIENT_NAME, BIRTH_DATE))
        person_query = Query(Level.PATIENT, person_keys)

        def is_wanted(record: Record) -> bool:
            # Another clinic may use a new ID for somebody else.
            has_id = not later or patient_id_in(record) in later or _matches(asked, record)
            return has_id and (not selects or selects(record))

        def has_own_issuer(record: Record) -> bool:
            return patient_id_in(record).issuer == self._patients.own_issuer

        is_found_by_id: Predicate | None = _always
        if any(exact_values(query, tag) for tag in _NAMING_A_STUDY):
            is_found_by_id = None
        elif not universal(keys.get(ISSUER_OF_PATIENT_ID, ())):
            is_found_by_id = has_own_issuer
        return IdSearch(
            (with_person_tags(_with_ids(query, later)),),
            self._local_patients,
            is_wanted,
            is_found_by_id,
            lambda patient: matches(person_query, patient, query.rules),
            listed,
        )

    async def by_text(self, search: TypedSearch, listed: Listed = Listed.PATIENT) -> IdSearch:
        """The search for the text of a search field. It also finds the confirmed priors."""
        queries: list[Query] = []
        unsent: list[Query] = []
        further: set[tuple[str, PatientId]] = set()
        confirmed: dict[PatientId, list[Person]] = {}
        for query in search.queries:
            found = await self._replaced(query, is_typed=True)
            further |= found
            ids = {new for _, new in found}
            named = query.named
            for typed, number in _meant_ids(query, found):
                if priors := await self._labels.prior_ids(number, {}):
                    people = await self._local_patients.with_id(number)
                    linked = [one for one in priors.ids if one.number not in (typed, number)]
                    shown = *linked, *(patient.patient_id for patient in priors.without_id)
                    confirmed |= dict.fromkeys(shown, people)
                    further |= {(typed, prior_id) for prior_id in shown}
                    queries += priors.by_uid(query)
                    if not priors.is_secret or isinstance(query, UnsentQuery):
                        ids.update(linked)
                    elif linked:
                        unsent.append(as_unsent(_with_ids(query, linked)))
                    named = (*(named or ()), *priors.named)
            queries.append(replace(_with_ids(query, ids), named=named))
        widened = replace(search, former_ids=tuple(further))

        def is_wanted(record: Record) -> bool:
            if not confirmed or (people := confirmed.get(patient_id_in(record))) is None:
                return widened.has(record)
            is_theirs = any(person.has(Match(record, ())) for person in people)
            return (widened if is_theirs else search).has(record)

        def is_found_by_id(record: Record) -> bool:
            is_confirmed = patient_id_in(record) in confirmed
            return not is_confirmed and not search.has(record | {PATIENT_ID: ()})

        has_ids = any(PATIENT_ID in dict(query.keys) for query in queries)
        return IdSearch(
            (*queries, *unsent),
            self._local_patients,
            is_wanted,
            is_found_by_id if has_ids else None,
            widened.has,
            listed,
            has_unsought_priors=bool(unsent),
        )

    async def _replaced(self, query: Query, *, is_typed: bool) -> set[tuple[str, PatientId]]:
        """Each Patient ID of a query with each ID that has replaced it.

        An ID that was changed without a merge counts only if a user has typed it, and it means
        nobody now: a program would take all matches for one patient's.
        """
        found: set[tuple[str, PatientId]] = set()
        for number in whole_ids(query):
            later = set(self._patients.links.survivors(PatientId(number, "")))
            changed = set(self._changed_to(number)) if is_typed else set()
            if changed and not await self._local_patients.with_id(number):
                later |= changed
            found |= {(number, new_id) for new_id in later}
        return found


def _meant_ids(query: Query, replaced: Iterable[tuple[str, PatientId]]) -> list[tuple[str, str]]:
    """Each Patient ID of a query with itself, and with each ID that has replaced it."""
    later = sorted((former, new.number) for former, new in replaced)
    return [*((number, number) for number in whole_ids(query)), *later]


def _matches(query: Query, record: Record) -> bool:
    return matches(query, record, query.rules)


def _with_ids(query: Query, ids: Collection[PatientId]) -> Query:
    if not ids:
        return query
    keys = dict(query.keys)
    numbers = dict.fromkeys((*map(str, keys[PATIENT_ID]), *sorted(new.number for new in ids)))
    keys[PATIENT_ID] = tuple(numbers)[:MAX_VALUES_PER_KEY]
    return replace(query, keys=tuple(sorted(keys.items())))
