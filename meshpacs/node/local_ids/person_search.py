"""`PersonSearches`: makes the page's search one for a person, whatever identifies her in the text.

`id_search.py` gives a local Patient ID its confirmed priors. This adds two rules for a list that a
user reads. A name, a birth date or another clinic's linked ID also lists the confirmed studies of
the patients whom it fits. And a text with one patient's ID lists nobody else, such as a patient
whose accession number is equal: those are counted and shown like strangers.
"""

from collections.abc import Iterable, Sequence

import trio

from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.common.structs import Component, replace
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, Level, Record, Value
from meshpacs.node.local_ids.id_search import IdSearch, IdSearches, Listed
from meshpacs.node.local_ids.local_patients import LocalPatients, as_unsent, for_studies, whole_ids
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import BIRTH_DATE, PERSON_TAGS, Person, patient_in, record_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.readers.patient_naming import PatientNaming
from meshpacs.query.merge import Match
from meshpacs.query.query import NO_STUDY, Query
from meshpacs.query.typed_names import has_digit
from meshpacs.query.typed_search import ACCESSION, TypedSearch

MAX_PATIENTS = 20
"""A text that fits more patients here seeks nobody in particular, and gets no further studies."""


class PersonSearch(Component):
    """One search: its queries, and the filter for their matches."""

    typed: TypedSearch
    by_id: IdSearch
    listed: Listed
    queries: tuple[Query, ...]
    has_unsought_priors: bool

    def __post_init__(self) -> None:
        self.people: list[Person] = []
        """The people whose confirmed studies are added."""
        self.only: list[Person] = []
        """The people whom the text's Patient ID means, if it has one."""
        self._others: set[StudyPatient] = set()

    @property
    def strangers(self) -> set[StudyPatient]:
        """The patients whom `has` has found to be somebody else, whether or not they are listed."""
        return self.by_id.strangers | self._others

    async def learn(self, records: Iterable[Record]) -> None:
        await self.by_id.learn(records)

    def has(self, record: Record) -> bool:
        if _is_of(record, self.people):
            return self.listed is Listed.PATIENT and self.typed.has_fields(record)
        if self.only and self._is_somebody_else(record):
            self._others.add(patient_in(record))
            return self.listed is Listed.STRANGERS
        return self.by_id.has(record)

    def _is_somebody_else(self, record: Record) -> bool:
        """Whoever has a local ID is judged by `by_id`, which also lists doubtful patients."""
        number = patient_in(record).number
        has_local_id = not self.people and any(one.patient.number == number for one in self.only)
        return not has_local_id and self.typed.has(record) and not _is_of(record, self.only)


class PersonSearches(Component):
    _id_searches: IdSearches
    _patients: Patients
    _local_patients: LocalPatients
    _naming: PatientNaming

    async def by_text(self, typed: TypedSearch, listed: Listed) -> PersonSearch:
        """The search for a text, whose filters have no key for a patient or an accession number."""
        by_id = await self._id_searches.by_text(typed, listed)
        search = PersonSearch(typed, by_id, listed, by_id.queries, by_id.has_unsought_priors)
        numbers = {text for query in typed.queries for text in whole_ids(query) if has_digit(text)}
        for number in numbers:
            local = await self._local_patients.with_id(number)
            search.only += (person for person in local if typed.has_words(person.study.record))
        if search.only or not (typed.words and self._patients.links.all()):
            return search
        found = await self._people_fitting(typed)
        if people := [person for person in found if person.linked]:
            search.people = people
            search.only = [person for person in people if person.patient.number in numbers]
            is_one_person = all(people[0].has(person.study) for person in found)
            await self._add_queries(search, may_name=is_one_person)
        return search

    async def _people_fitting(self, typed: TypedSearch) -> list[Person]:
        """The patients of this archive and of the links who fit a text; none if there are many."""
        links = self._patients.links.all()

        def in_links() -> list[Record]:
            linked = {patient for link in links for patient in link.patients or ()}
            return list(filter(typed.has_words, map(record_of, linked)))

        records = await trio.to_thread.run_sync(in_links)
        for keys in {_patient_keys(query) for query in typed.queries} - {()}:
            query = Query(Level.PATIENT, keys, tuple(sorted(PERSON_TAGS)))
            here = await self._patients.search(query, local_only=True)
            records += filter(typed.has_words, (match.record for match in here.matches))
        fitting = {patient_in(record): record for record in records}
        if len(fitting) > MAX_PATIENTS:
            return []
        return [self._patients.person(Match(record, ())) for record in fitting.values()]

    async def _add_queries(self, search: PersonSearch, *, may_name: bool) -> None:
        """Add the queries by the people's IDs. Only this archive gets those of secret patients.

        `may_name` is false for a text that fits several people, who then get no new grant.
        """
        people = search.people
        ids = {patient_id for person in people for patient_id in person.numbers}
        inside = set(await self._naming.kept_inside(ids))
        public = [person for person in people if inside.isdisjoint(person.numbers)]
        secret = [person for person in people if not inside.isdisjoint(person.numbers)]
        described = [
            patient
            for one in await self._patients.with_all_names(public)
            for patient in one.described
        ]
        named = (
            await self._patients.name(described) if may_name else self._patients.granted(described)
        )
        queries: list[Query] = []
        for query in search.typed.queries:
            if public:
                queries += (replace(one, named=named) for one in _by_ids(query, public))
            if secret:
                queries += _by_ids(as_unsent(query), secret)
        search.queries += tuple(dict.fromkeys(queries))
        search.has_unsought_priors |= bool(secret)


def _is_of(record: Record, people: Iterable[Person]) -> bool:
    return any(person.has(Match(record, ())) for person in people)


def _patient_keys(query: Query) -> tuple[tuple[int, Value], ...]:
    return tuple(key for key in query.keys if key[0] in (PATIENT_NAME, BIRTH_DATE))


def _by_ids(query: Query, people: Sequence[Person]) -> list[Query]:
    """The queries with these people's IDs in place of the keys that the text has given."""
    numbers = {patient_id.number for person in people for patient_id in person.numbers} - {""}
    keys = {
        tag: value for tag, value in query.keys if tag not in (PATIENT_NAME, BIRTH_DATE, ACCESSION)
    }
    keys[PATIENT_ID] = tuple(sorted(numbers))[:MAX_VALUES_PER_KEY] or NO_STUDY[1]
    query = replace(query, keys=tuple(sorted(keys.items())), named=())
    return [query, *for_studies(query, (end for person in people for end in person.without_id))]
