"""The timeline of a patient: the studies at all clinics that are, or may be, this person's."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial

import trio
from msgspec import field

from meshpacs.common.errors import fault_within
from meshpacs.common.ids import NodeId, short
from meshpacs.common.limits import MAX_NAMED_PATIENTS, MAX_VALUE_CHARACTERS, MAX_VALUES_PER_KEY
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, stripped_text, tag_of
from meshpacs.dataset.person_names import TRANSLITERATED, fold_groups, spellings, umlaut_spellings
from meshpacs.node.patients.matching_priors import matching_priors
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import (
    BIRTH_DATE,
    PERSON_TAGS,
    Person,
    patient_in,
    study_uid_of,
)
from meshpacs.node.patients.views import NotAsked, PriorView, Relation, StudyPatient, Unsought
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.mixed_studies import is_mixed
from meshpacs.query.name_likeness import MAX_CHARACTERS, is_full_name
from meshpacs.query.naming import is_distinct
from meshpacs.query.order import NEWEST_FIRST, moment_of
from meshpacs.query.query import Absence, NamedPatient, Query, Status
from meshpacs.query.same_person import compare
from meshpacs.query.shortfalls import Reason, Shortfall, in_order
from meshpacs.query.typed_names import name_key

_CLOSEST = Relation.REJECTED, Relation.SAME, Relation.POSSIBLE, Relation.SIMILAR, Relation.OTHER
"""If a study has several relations by its several names, the first of these counts."""

NAMES_PER_QUERY = 256
"""With many more values in its key, a member would read its whole archive."""

_FIRST_NAMES = re.compile(r"[^^*?]+\^[^^*? -]+|[^^*?]+$")
"""The family name and the first given name in a folded group, or all of it if it has one field."""


class Timeline(Frozen):
    """The studies of one person, the newest first."""

    person: Person
    studies: tuple[tuple[Match, Relation], ...]
    missing: tuple[NodeId, ...]
    """Members that may have further studies of this person."""
    withholding: tuple[NodeId, ...] = ()
    """Owners that may have more: they block this clinic, were not asked, or got no name."""
    unsought: Unsought | None = None
    """Why the patient was not named, or no query was sent. It matters only with `withholding`."""
    absences: Mapping[NodeId, Absence] = field(default_factory=dict)
    """What the absence of members in `missing` hides, as far as that is known."""
    matching: frozenset[str] = frozenset()
    """The UIDs of the possible priors that are used for reading without a confirmation."""
    answered: frozenset[NodeId] = frozenset()
    """The members that have answered all queries in full; none if no query was sent."""
    unsupporting: frozenset[NodeId] = frozenset()
    """The members in `missing` whose release cannot answer the queries."""
    shortfalls: tuple[Shortfall, ...] = ()
    """Why studies may be missing, of any of the people who were sought together."""

    @property
    def uncovered(self) -> list[NodeId]:
        """The members in `missing` whose studies were not all searched at others."""
        return [n for n in self.missing if not (n in self.absences and self.absences[n].covered)]

    @property
    def absent(self) -> dict[NodeId, Absence | None]:
        """The members in `missing`, each with its entry in `absences` if it has one."""
        return {node: self.absences.get(node) for node in self.missing}

    def of(self, relation: Relation) -> list[Match]:
        return [match for match, its_relation in self.studies if its_relation is relation]

    def is_matching(self, study: Match, relation: Relation) -> bool:
        return relation is Relation.POSSIBLE and study_uid_of(study) in self.matching

    def for_reading(self) -> list[Match]:
        """The certain and the matching studies."""
        return [
            study
            for study, relation in self.studies
            if relation is Relation.SAME or self.is_matching(study, relation)
        ]

    def by_patient(self, relation: Relation) -> list[list[Match]]:
        """The studies with this relation, in a list for each patient; no matching ones."""
        groups: dict[StudyPatient, list[Match]] = {}
        for match in self.of(relation):
            if not self.is_matching(match, relation):
                groups.setdefault(patient_in(match.record), []).append(match)
        return list(groups.values())

    def views(self, names: Mapping[NodeId, str]) -> Iterator[PriorView]:
        for match, relation in self.studies:
            record = match.record
            yield PriorView(
                study_uid=study_uid_of(match),
                relation=relation,
                matching=self.is_matching(match, relation),
                comparison=self.person.comparison(match),
                patient=patient_in(record),
                date=stripped_text(record, tag_of("StudyDate")),
                time=stripped_text(record, tag_of("StudyTime")),
                description=stripped_text(record, tag_of("StudyDescription")),
                modalities=tuple(map(str, record.get(tag_of("ModalitiesInStudy"), ()))),
                holders=tuple(names.get(node) or short(node) for node in match.holders),
            )


def has_only_attachments(study: Match) -> bool:
    """Whether a study of a timeline consists of documents and photos."""
    modalities = set(map(str, study.record.get(tag_of("ModalitiesInStudy"), ())))
    return bool(modalities) and modalities <= {"DOC", "XC"}


async def find_timeline(patients: Patients, study_uid: str, *, is_asked: bool = False) -> Timeline:
    """The timeline of a study's patient, with that study.

    `is_asked` says that a user has asked for the priors, and not only opened the study. That
    overrules a restriction, and names the patient of a question.

    Raises:
        LocalFault, NoHolderFound: as for `Patients.person_of`.
    """
    person = await patients.person_of(study_uid)
    not_asked = await patients.not_asked_about(study_uid)
    if not_asked and is_asked and not_asked.why is not Unsought.NO_CONSENT:
        patients.audit(person.patient.patient_id, "asked the other clinics for priors")
        people = await patients.with_all_names([person])
        return (await _find_timelines(patients, people, None, is_asked=True))[0]
    (timeline,) = await find_timelines(patients, [person], not_asked)
    return timeline


async def find_timeline_here(patients: Patients, study_uid: str) -> Timeline:
    """Like `find_timeline`, in this archive alone: no member learns who the patient is."""
    people = await patients.with_all_names([await patients.person_of(study_uid)])
    return (await _find_timelines(patients, people, None, local_only=True))[0]


async def find_timelines(
    patients: Patients,
    people: Sequence[Person],
    not_asked: NotAsked | None = None,
    *,
    by_name: bool = True,
) -> list[Timeline]:
    """The timelines of several people, with the same few queries.

    Members are asked by Patient ID and by birth date, and names are compared here. So all spellings
    are found. Separate practices also get the names. `by_name` also asks for the full names, which
    finds similar patients whose birth date is missing or mistyped.
    """
    people = await patients.with_all_names(people)
    return await _find_timelines(patients, people, not_asked, by_name=by_name)


async def _find_timelines(
    patients: Patients,
    people: Sequence[Person],
    not_asked: NotAsked | None,
    *,
    is_asked: bool = False,
    by_name: bool = True,
    local_only: bool = False,
) -> list[Timeline]:
    """Search for these people's studies, and judge each study's relation to each of them.

    With `not_asked`, no new patient is named. If it also lists clinics, only this archive is
    searched. `is_asked` says that a user has asked for the priors, which overrules a restriction.
    """
    described = [patient for person in people for patient in person.described]
    different = {(patient.patient_name, patient.birth_date) for patient in described}
    if len(different) > MAX_NAMED_PATIENTS and len(people) > 1:  # too many for one query
        half = len(people) // 2
        find = partial(
            _find_timelines, patients, not_asked=not_asked, is_asked=is_asked, by_name=by_name
        )
        return await find(people[:half]) + await find(people[half:])
    unasked = not_asked.clinics if not_asked else ()
    local_only |= bool(unasked)
    if not_asked or local_only:
        names = patients.granted(described)
    else:  # this gives the clinic a grant for each name, within the daily limit
        names = await patients.name(described, is_asked=is_asked)
    queries = [(query, local_only) for query in _queries(people)]
    if by_name:
        # Between separate practices, and if nobody may be named, a key must reveal no further name.
        is_limited = not_asked is not None or patients.has_separate_practices()
        all_names = {patient.patient_name for patient in described}
        public = {patient.name for patient in names} if is_limited else all_names
        queries += ((query, local_only) for query in _name_queries(public))
        queries += ((query, True) for query in _name_queries(all_names - public))
    results = await _search_all(patients, people, queries, names)
    by_key = _studies_by_key(results)
    answers = _answers(results, unasked)
    shortfalls = _shortfalls(results, unasked)

    may_match = patients.is_matching_on() and not local_only
    scheduled = await patients.scheduled() if may_match else ()
    timelines = []
    for person in people:
        candidates = _candidates(person, by_key)
        timeline = Timeline(
            person,
            await _without_strangers(patients, person, _related_studies(person, candidates)),
            missing=answers.missing,
            withholding=answers.withholding,
            unsought=not_asked.why if not_asked else _placeholder(person),
            absences=answers.absences,
            answered=answers.answered,
            unsupporting=answers.unsupporting,
            shortfalls=shortfalls,
        )
        if may_match:
            matching = await _matching(patients, timeline, found=candidates, scheduled=scheduled)
            timeline = replace(timeline, matching=matching)
        timelines.append(timeline)
    return timelines


async def _search_all(
    patients: Patients,
    people: Sequence[Person],
    queries: Iterable[tuple[Query, bool]],
    names: tuple[NamedPatient, ...],
) -> list[QueryResult]:
    """Send all queries for these people's studies at once. Each says if it is only local."""
    results: dict[int, QueryResult] = {}

    async def search(place: int, query: Query, local_only: bool) -> None:
        found = await _search(patients, query, people, local_only=local_only)
        if found.truncated and attributes.PATIENT_NAME in dict(query.keys):
            # Too many namesakes are no gap in the priors.
            found = replace(found, report=None, truncated=False)
        results[place] = found

    try:
        async with trio.open_nursery() as nursery:
            for place, (query, local_only) in enumerate(queries):
                order = replace(NEWEST_FIRST, count=query.limit)  # its rows say what is reported
                nursery.start_soon(
                    search, place, replace(query, named=names, order=order), local_only
                )
    except ExceptionGroup as group:
        raise fault_within(group) or group from None
    return [results[place] for place in sorted(results)]


def _studies_by_key(results: Sequence[QueryResult]) -> dict[tuple[int, str], list[Match]]:
    """The found studies under each of their `_keys`, once for each of their patients."""
    found: dict[tuple[str, StudyPatient], Match] = {}
    for match in (match for result in results for match in result.matches):
        found.setdefault((study_uid_of(match), patient_in(match.record)), match)
    by_key: dict[tuple[int, str], list[Match]] = {}
    for (_, patient), match in found.items():
        for key in (*_keys(patient), *_name_keys(patient)):
            by_key.setdefault(key, []).append(match)
    return by_key


def _candidates(person: Person, by_key: Mapping[tuple[int, str], list[Match]]) -> Collection[Match]:
    """The studies that have any of a person's keys, each once."""
    keys = *_keys_of(person), *(key for one in person.described for key in _name_keys(one))
    return {id(match): match for key in keys for match in by_key.get(key, ())}.values()


class _Answers(Frozen):
    """Which members have answered a timeline's queries; see the fields of `Timeline`."""

    missing: tuple[NodeId, ...]
    withholding: tuple[NodeId, ...]
    absences: Mapping[NodeId, Absence]
    answered: frozenset[NodeId]
    unsupporting: frozenset[NodeId]


def _answers(results: Sequence[QueryResult], unasked: tuple[NodeId, ...]) -> _Answers:
    """Combine the reports of several queries. Each member counts with its worst answer."""
    reports = [result.report for result in results if result.report is not None]
    owners = {node for report in reports for node in report.withholding}
    withholding = tuple(sorted(owners)) + unasked
    asked = [member for report in reports for member in report.asked]
    incomplete = [member for member in asked if member.status is not Status.ANSWERED]
    incomplete.sort(key=lambda member: not member.is_covered)  # the last one of a member counts
    missing = {member.node: member.absence for member in incomplete}
    return _Answers(
        missing=tuple(sorted(missing)),
        withholding=withholding,
        absences={node: absence for node, absence in missing.items() if absence is not None},
        answered=frozenset(member.node for member in asked).difference(missing, withholding),
        unsupporting=frozenset(
            member.node for member in incomplete if member.status is Status.UNSUPPORTED
        ),
    )


def _shortfalls(results: Sequence[QueryResult], unasked: Iterable[NodeId]) -> tuple[Shortfall, ...]:
    """The shortfalls of all queries. Counts that may be too low hide no prior."""
    names = {node: name for result in results for node, name in result.names.items()}
    found = [Shortfall(Reason.WITHHELD, names.get(node) or short(node)) for node in unasked]
    found += (shortfall for result in results for shortfall in result.shortfalls)
    return in_order(one for one in found if one.reason is not Reason.UNCERTAIN)


def omissions(*timelines: Timeline) -> tuple[Shortfall, ...]:
    """The shortfalls that count studies: unindexed, locked and lost ones."""
    return in_order(one for timeline in timelines for one in timeline.shortfalls if one.studies)


def _related_studies(
    person: Person, found: Collection[Match]
) -> tuple[tuple[Match, Relation], ...]:
    """The studies that are or may be a person's, the newest first, each with its relation."""
    newest_first = sorted(
        found, key=lambda match: (moment_of(match.record), study_uid_of(match)), reverse=True
    )
    # Two queries can find one study by different names or birth dates in its images.
    best: dict[object, tuple[Match, Relation]] = {}
    for match in newest_first:
        patient = patient_in(match.record)
        key = study_uid_of(match), patient if is_mixed(match.patients) else patient.patient_id
        judged = match, person.relation(match)
        best[key] = min(best.get(key, judged), judged, key=lambda pair: _CLOSEST.index(pair[1]))
    return tuple(pair for pair in best.values() if pair[1] is not Relation.OTHER)


async def _without_strangers(
    patients: Patients, person: Person, studies: tuple[tuple[Match, Relation], ...]
) -> tuple[tuple[Match, Relation], ...]:
    """Leave out the strangers who are possible only because they have the person's ID."""
    own = person.patient
    possible = {patient_in(m.record) for m, relation in studies if relation is Relation.POSSIBLE}
    others = {one for one in possible if one.number == own.number and compare(own, one).is_other}
    strangers = await patients.strangers_among(others) if others else ()
    return tuple(pair for pair in studies if patient_in(pair[0].record) not in strangers)


async def _matching(
    patients: Patients, timeline: Timeline, *, found: Collection[Match], scheduled: Sequence[Match]
) -> frozenset[str]:
    """The UIDs of a timeline's matching priors, without the certain ones."""
    priors = matching_priors(patients, timeline.person, found=found, scheduled=scheduled)
    priors += await _matched_by(patients, timeline, found=found, scheduled=scheduled)
    certain = map(study_uid_of, timeline.of(Relation.SAME))
    return frozenset(map(study_uid_of, priors)).difference(certain)


async def _matched_by(
    patients: Patients, timeline: Timeline, *, found: Collection[Match], scheduled: Sequence[Match]
) -> list[Match]:
    """If a timeline was opened from a matching prior: the studies of the local patient."""
    opened = study_uid_of(timeline.person.study)
    matched = []
    for studies in timeline.by_patient(Relation.POSSIBLE):
        person = patients.person(studies[0])
        if person.patient.issuer != patients.own_issuer:
            continue
        priors = matching_priors(patients, person, found=found, scheduled=scheduled)
        is_match = opened in map(study_uid_of, priors)
        if is_match and not await patients.not_asked_about(study_uid_of(person.study)):
            matched += [study for study in studies if not patients.is_mixed(study.patients)]
    return matched


async def with_birth_dates_of(
    patients: Patients, people: Sequence[Person], *, local_only: bool
) -> tuple[Match, ...]:
    """The studies with these people's birth dates. Only names that have a grant are sent."""
    sought = [person.patient for person in people]
    dates = tuple(sorted({patient.birth_date for patient in sought}))
    returns = tuple(sorted({*PERSON_TAGS, attributes.STUDY_INSTANCE_UID}))
    named = () if local_only else patients.granted(sought)
    query = Query(Level.STUDY, ((BIRTH_DATE, dates),), returns, named=named)
    return (await _search(patients, query, people, local_only=local_only)).matches


async def _search(
    patients: Patients, query: Query, people: Sequence[Person], *, local_only: bool
) -> QueryResult:
    here = await patients.search(query, local_only=True, names_patient=local_only)
    found = here if local_only else await patients.search(query)
    if found.truncated and BIRTH_DATE in dict(query.keys):
        # Thousands can have a birth date that stands for "unknown".
        named = await patients.search(_with_names(query, people), local_only=local_only)
        found = replace(named, matches=found.matches + named.matches)
    return _with_issuers_of(here, found)


def _placeholder(person: Person) -> Unsought | None:
    names = (NamedPatient(patient.patient_name, patient.birth_date) for patient in person.described)
    return None if any(map(is_distinct, names)) else Unsought.PLACEHOLDER


def _with_names(query: Query, people: Sequence[Person]) -> Query:
    """The query, limited to patients who share a word of these people's names."""
    names = (
        re.findall(r"\w+", patient.patient_name)
        for person in people
        for patient in person.described
    )
    values = tuple(dict.fromkeys(value for words in names if words for value in name_key(words)))
    if len(values) > MAX_VALUES_PER_KEY:
        return query
    return replace(query, keys=((attributes.PATIENT_NAME, values), *query.keys))


def _with_issuers_of(here: QueryResult, found: QueryResult) -> QueryResult:
    """The matches of all members, with the issuers that this archive gives them.

    If two clinics have received a study, each treats the Patient ID as one that it has issued.
    """

    def key(match: Match) -> tuple[str, str]:
        return study_uid_of(match), stripped_text(match.record, attributes.PATIENT_ID)

    issuers = {
        key(m): stripped_text(m.record, attributes.ISSUER_OF_PATIENT_ID) for m in here.matches
    }
    matches = (
        replace(match, record=match.record | {attributes.ISSUER_OF_PATIENT_ID: (issuer,)})
        if (issuer := issuers.get(key(match)))
        else match
        for match in found.matches
    )
    return replace(found, matches=tuple(matches))


def _keys(patient: StudyPatient) -> list[tuple[int, str]]:
    """The values by which the studies of a patient are found, each with its tag."""
    values = (
        (attributes.PATIENT_ID, patient.number),
        (BIRTH_DATE, patient.birth_date),
        (attributes.STUDY_INSTANCE_UID, patient.study_uid),
    )
    return [
        (tag, value)
        for tag, value in values
        if value.strip("*") and len(value) <= MAX_VALUE_CHARACTERS
    ]


def _keys_of(person: Person) -> Iterator[tuple[int, str]]:
    for patient in (*person.described, *person.linked):
        yield from (
            _keys(patient)
            if isinstance(patient, StudyPatient)
            else [(attributes.PATIENT_ID, patient.number)]
        )


def _queries(people: Sequence[Person]) -> Iterator[Query]:
    by_tag: dict[int, list[str]] = {}
    for tag, value in dict.fromkeys(key for person in people for key in _keys_of(person)):
        by_tag.setdefault(tag, []).append(value)
    for tag, values in by_tag.items():
        for at in range(0, len(values), MAX_VALUES_PER_KEY):
            yield Query(Level.STUDY, ((tag, tuple(values[at : at + MAX_VALUES_PER_KEY])),))


def _first_names(name: str) -> list[str]:
    """The `_FIRST_NAMES` of each group of a full name."""
    groups = fold_groups(name) if len(name) <= MAX_CHARACTERS and is_full_name(name) else ()
    return [found[0] for found in map(_FIRST_NAMES.match, groups) if found]


def _name_keys(patient: StudyPatient) -> list[tuple[int, str]]:
    """Like `_keys`, for a patient's name in any spelling of its umlauts."""
    names = _first_names(patient.patient_name)
    return [(attributes.PATIENT_NAME, TRANSLITERATED.sub("", name)) for name in names]


def _name_queries(names: Iterable[str]) -> Iterator[Query]:
    """The queries for the studies with these full names, also with further given names."""
    beginnings = (
        first for name in names for text in spellings(name) for first in _first_names(text)
    )
    values = sorted({f"{text}*" for first in beginnings for text in umlaut_spellings(first)})
    for at in range(0, len(values), NAMES_PER_QUERY):
        key = attributes.PATIENT_NAME, tuple(values[at : at + NAMES_PER_QUERY])
        yield Query(Level.STUDY, (key,))
