"""`Patients`: finds the person of a study or a Patient ID, and the studies of a person."""

import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Protocol

import trio

from meshpacs.common.cache import Cache, Stamp
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_KNOWN_PATIENTS, MAX_VALUES_PER_KEY
from meshpacs.common.patient_id import PatientId, may_be
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Component, Mutable, field, replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    STUDY_INSTANCE_UID,
    Level,
    Record,
)
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.patients.person import (
    BIRTH_DATE,
    PERSON_TAGS,
    Person,
    are_identical,
    are_one_person,
    are_twins,
    describe_person,
    patient_id_in,
    patient_in,
    study_uid_of,
)
from meshpacs.node.patients.views import (
    MatchView,
    NotAsked,
    PatientView,
    StudyPatient,
    Unsought,
)
from meshpacs.query.delivery import is_uid
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.mixed_studies import is_mixed
from meshpacs.query.order import ACCESSION, STUDY_DATE, STUDY_TIME, moment_of
from meshpacs.query.query import NamedPatient, Query, Status
from meshpacs.query.same_person import Demographics, Ids, Patient, alike_names, compare

KNOWN_S = 60.0
"""Seconds for which a study's patient is cached, in case this node misses a decision."""

IN_WORKLIST = phrase("Another patient in the worklist has this Patient ID.")


class InUse(LocalFault):
    """An identifier belongs to another patient.

    Users can overrule this: imported CDs can have any.
    """


class MixedStudy(LocalFault):
    """A study has images of two people (`query/mixed_studies.py`)."""


class Search(Protocol):
    """Searches the archives of all members, or only this one."""

    async def __call__(
        self, query: Query, *, local_only: bool = False, names_patient: bool = False
    ) -> QueryResult: ...


async def _none(*_: object, **__: object) -> tuple[()]:
    return ()


async def _no_names(_study_uids: Collection[str]) -> Mapping[str, Sequence[str]]:
    return {}


class _PatientSearch(Mutable):
    """A search for the patient of a study, for whose result several requests may wait."""

    ended: trio.Event = field(default_factory=trio.Event)
    fault: MeshError | None = None


class Patients(Component):
    """Follows the decisions of staff, which `MatchDecisions` changes.

    `issuer` returns the issuer of this clinic, or ""; `issuers` those of all members.

    `audit` writes a decision about a patient into the audit log.
    """

    links: PatientLinks
    search: Search
    issuer: Callable[[], str]
    revision: Stamp
    audit: Callable[[PatientId, str], None]
    not_asked_about: Callable[[str], Awaitable[NotAsked | None]]
    """`Recipients.not_asked_about`: says if the node must not seek a study's priors by itself."""
    issuers: Callable[[], Mapping[NodeId, str]] = dict
    name: Callable[..., Awaitable[tuple[NamedPatient, ...]]] = _none
    """Returns the names with which queries get these patients' studies from separate practices."""
    granted: Callable[[Collection[StudyPatient]], tuple[NamedPatient, ...]] = lambda _patients: ()
    """Like `name`, but only for the patients whom this clinic has named already."""
    former_names: Callable[[Collection[str]], Awaitable[Mapping[str, Sequence[str]]]] = _no_names
    """`PatientNaming.former_names`."""
    has_separate_practices: Callable[[], bool] = lambda: True
    """Returns whether some member limits which clinics may read its studies."""
    strangers_among: Callable[[Collection[StudyPatient]], Awaitable[Collection[StudyPatient]]] = (
        _none
    )
    """Returns those who have a Patient ID that means somebody else here; see `LocalPatients`."""
    scheduled: Callable[[], Awaitable[Sequence[Match]]] = _none
    """Returns the patients of this clinic's worklist; see `LocalPatients`."""
    known_studies: Callable[[Query], Awaitable[Sequence[Match]]] = _none
    """`Finder.find_known`: this archive's studies, and the own ones that were deleted here."""
    is_matching_on: Callable[[], bool] = lambda: False
    """Returns the setting `priors.matching`."""

    def __post_init__(self) -> None:
        self._known = Cache[Match](MAX_KNOWN_PATIENTS, KNOWN_S, self.revision, trio.current_time)
        """The match of each study whose patient was asked for."""
        self._searches: dict[str, _PatientSearch] = {}
        """The running searches, by study."""

    # ------------------------------------------------------------ studies of one person

    def person(self, match: Match) -> Person:
        """The patient of a study that was found with `PERSON_TAGS`."""
        return self.links.person(match)

    def scheduled_person(self, match: Match) -> Person:
        """The patient of a worklist entry.

        Many modalities drop the issuer that practice software has given, so their studies get the
        clinic's issuer. An issuer that belongs to no clinic therefore also counts as unknown (see
        `person.py`).
        """
        person = self.person(match)
        if person.patient.issuer in ("", self.issuer(), *self.issuers().values()):
            return person
        bare = self.person(replace(match, record=match.record | {ISSUER_OF_PATIENT_ID: ()}))
        linked = (*person.linked, bare.patient, *bare.linked)
        rejected = (*person.rejected, *bare.rejected)
        return Person(match, linked, rejected, judged=(*person.judged, *bare.judged))

    async def people_in(self, study_uid: str, *, everywhere: bool = False) -> list[Person]:
        """The patients of a study: normally one. If it is here, only `everywhere` asks others."""
        query = replace(_query((STUDY_INSTANCE_UID, (study_uid,))), named=())
        found = await self.search(query, local_only=not everywhere)
        return list(map(self.person, found.matches or (await self.search(query)).matches))

    async def people_here_in(self, study_uid: str) -> list[Person]:
        """The patients of a study in this archive. No other clinic is asked."""
        query = replace(_query((STUDY_INSTANCE_UID, (study_uid,))), named=())
        return list(map(self.person, (await self.search(query, local_only=True)).matches))

    async def known_with_birth_dates(self, dates: Collection[str]) -> Sequence[Match]:
        """The `known_studies` of the patients who were born on these days."""
        return await self.known_studies(_query((BIRTH_DATE, tuple(sorted(dates)))))

    async def all_study_uids(self, person: Person) -> list[str] | None:
        """The studies with a patient's ID that may be theirs; None unless all members answered."""
        own = person.patient
        if not own.number:
            return [own.study_uid]
        found = await self.search(_query((PATIENT_ID, (own.number,))))
        if found.truncated or _silent(found):
            return None
        patients = ((study_uid_of(match), patient_in(match.record)) for match in found.matches)
        return [
            uid
            for uid, other in patients
            if may_be(other.patient_id, own.patient_id) and not compare(own, other).is_other
        ]

    async def check_unused(
        self,
        patient: StudyPatient,
        accession: str = "",
        *,
        in_worklist: bool = False,
        replaced: StudyPatient | None = None,
    ) -> None:
        """Check that this clinic has not given the Patient ID or accession number to somebody else.

        `replaced` is the former patient of the worklist entry that is being changed.

        Raises:
            InUse: this archive has one of them only for other people; or, `in_worklist`, the
                worklist has the Patient ID only for other people.
        """
        own = replace(patient, issuer=self.own_issuer)
        for tag, value, what in (
            (PATIENT_ID, own.number, "Another patient in the archive has this Patient ID."),
            (ACCESSION, accession, "Another patient's study has this accession number."),
        ):
            if value and not {"*", "?"} & set(value):
                found = await self.known_studies(_query((tag, (value,))))
                known = [patient_in(match.record) for match in found]
                known = [other for other in known if other.issuer == own.issuer]
                if known and not any(compare(own, other).is_id_confirmed for other in known):
                    raise InUse(what, "Check it, and the name and birth date.")
        entries = await self.scheduled() if in_worklist and own.number else ()
        scheduled = [replace(patient_in(entry.record), issuer="") for entry in entries]
        if replaced and (replaced := replace(replaced, issuer="")) in scheduled:
            scheduled.remove(replaced)
        reasons = [
            compare(own, other, Ids.LINKED) for other in scheduled if other.number == own.number
        ]
        if reasons and not any(reason.is_id_confirmed for reason in reasons):
            raise InUse(IN_WORKLIST, "Check it, and the name and birth date.")

    async def person_of(self, study_uid: str) -> Person:
        """The patient of a study.

        Raises:
            LocalFault: the study has images of two patients.
            NoHolderFound: no member that answers has the study.
        """
        if not is_uid(study_uid):
            raise LocalFault("This is not a Study Instance UID.", "Copy one from a search.")
        while (match := self._known.get(study_uid)) is None:
            if (search := self._searches.get(study_uid)) is None:
                return self.person(await self._search_patient(study_uid))
            await search.ended.wait()  # a viewer asks for many images at once
            if search.fault is not None:
                raise search.fault
        return self.person(match)

    async def check_one_patient(self, study_uid: str) -> None:
        """Ask all members who a study's patient is; `person_of` trusts this archive.

        Raises:
            LocalFault: the study has images of two patients.
        """
        found = await self.search(_query((STUDY_INSTANCE_UID, (study_uid,))))
        self.refuse_mixed(found.matches)

    def is_mixed(self, patients: Collection[Demographics]) -> bool:
        """Whether a study with these patients has two people, given this clinic's decisions."""
        return len(patients) > 1 and is_mixed(patients, self.links.decision)

    def refuse_mixed(self, matches: Iterable[Match]) -> None:
        """Raise `MixedStudy` if one of these matches belongs to a study with two people."""
        if any(self.is_mixed(match.patients) for match in matches):
            raise MixedStudy(
                "The study has images of two patients.",
                "Correct the patient at the clinic that owns the study.",
            )

    def preferred(self, matches: Sequence[Match]) -> Match:
        """The match of one person's study that has this clinic's Patient ID, or else the first."""
        own = (match for match in matches if patient_id_in(match.record).issuer == self.issuer())
        return next(own, matches[0])

    async def _search_patient(self, study_uid: str) -> Match:
        self._searches[study_uid] = search = _PatientSearch()
        revision = self.revision()
        try:
            match = await self._find_study(study_uid)
        except MeshError as fault:
            search.fault = fault
            raise
        else:
            self._known.add(study_uid, match, 1, revision)
            return match
        finally:
            del self._searches[study_uid]
            search.ended.set()

    async def _find_study(self, study_uid: str) -> Match:
        query = _query((STUDY_INSTANCE_UID, (study_uid,)))
        found = await self.search(query, local_only=True)
        if not found.matches or not all(
            patient_id_in(match.record).issuer for match in found.matches
        ):
            # The clinic that issued the Patient ID may know more than a copy of the study.
            found = await self.search(query)
        self.refuse_mixed(found.matches)
        if not found.matches:
            silent = _silent(found)
            if found.withholding:
                raise NoHolderFound(
                    "No clinic shows this study.",
                    "Search for the patient by family name, given name and birth date first.",
                    silent=silent,
                )
            what = "No clinic that answers has this study."
            raise NoHolderFound(what, _remedy(silent), silent=silent)
        return self.preferred(found.matches)

    async def with_all_names(self, people: Sequence[Person]) -> list[Person]:
        """The people with every name in their studies here, and in those that staff have linked.

        A link keeps the names that it was made with. One that no study here has any more was
        replaced by a correction, and may be a stranger's. Only if this clinic has changed nothing
        but the family name in its own study, the former name is still the person's.
        """
        numbers = tuple(
            {patient_id.number for person in people for patient_id in person.numbers} - {""}
        )
        here: dict[str, list[Match]] = {}
        for at in range(0, len(numbers), MAX_VALUES_PER_KEY):
            query = _query((PATIENT_ID, numbers[at : at + MAX_VALUES_PER_KEY]))
            for match in await self.known_studies(query):
                here.setdefault(patient_id_in(match.record).number, []).append(match)
        former = await self.former_names([study_uid_of(m) for some in here.values() for m in some])

        def with_names(person: Person) -> Person:
            studies = [m for patient_id in person.numbers for m in here.get(patient_id.number, ())]
            theirs = list(filter(person.has, studies))
            stored = [patient_in(study.record) for study in theirs]
            stored += (
                replace(patient_in(study.record), patient_name=name)
                for study in theirs
                for name in former.get(study_uid_of(study), ())
            )
            ids = {patient_id_in(study.record) for study in studies}
            linked = (patient for patient in person.described[1:] if patient.patient_id not in ids)
            others = dict.fromkeys(
                patient for patient in (*stored, *linked) if patient != person.patient
            )
            return replace(person, others=tuple(others))

        return list(map(with_names, people))

    async def studies(self, person: Person, *, names_patient: bool = False) -> QueryResult:
        """The studies of a person, with the report of which members answered.

        `names_patient` tells all members the name, so that separate practices show theirs, too.
        """
        query = person.narrowed(Query(Level.STUDY))
        assert query is not None
        (person,) = await self.with_all_names([person])
        named = await self._names_of(person) if names_patient else ()
        found = await self.search(replace(query, named=named))
        return replace(found, matches=tuple(filter(person.has, found.matches)))

    async def _names_of(self, person: Person) -> tuple[NamedPatient, ...]:
        not_asked = await self.not_asked_about(study_uid_of(person.study))
        may_name = not (not_asked and not_asked.why is Unsought.QUESTION)
        return await self.name(person.described) if may_name else self.granted(person.described)

    async def studies_with_accession(
        self, accession: str, patient_id: PatientId | None = None
    ) -> tuple[Match, ...]:
        """The studies with an accession number, and with a Patient ID if one is given.

        Two clinics may give one accession number to two studies, so the `known_studies` come first.

        Raises:
            LocalFault: there are none, or they are of several people.
        """
        query = _query((ACCESSION, (accession,)))
        ids = [patient_id, *self.links.survivors(patient_id)] if patient_id else []
        found = [match for match in await self.known_studies(query) if _is_of(match, ids)]
        if not (found and all(match.holders for match in found)):
            known = set(map(study_uid_of, found))
            result = await self.search(query)
            found = [match for match in result.matches if _is_of(match, ids)]
            found = [match for match in found if not known or study_uid_of(match) in known]
            if not found:
                _check_not_withheld(result)
                raise LocalFault("No study has this accession number.", _remedy(_silent(result)))
        if not all(map(self.person(found[0]).has, found)):
            raise LocalFault(
                "Studies of several patients have this accession number.",
                "Name the Patient ID, too.",
            )
        return tuple(found)

    async def match(self, study_uid: str, other_uid: str) -> MatchView:
        """Whether two studies are of one person. One UID twice means that study's two patients.

        Raises:
            LocalFault, NoHolderFound: as for `person_of`.
        """
        is_one_study = study_uid == other_uid and is_uid(study_uid)
        people = await self.people_in(study_uid, everywhere=True) if is_one_study else []
        if len(people) == 2:
            one, other = sorted(people, key=lambda person: person.patient.issuer != self.own_issuer)
        else:
            one = await self.person_of(study_uid)
            other = await self.person_of(other_uid)
            if are_identical(one.patient, other.patient):
                other = await self._under_further_id(other)
        return MatchView(
            (one.patient, other.patient), one.relation(other.study), one.comparison(other.study)
        )

    async def _under_further_id(self, person: Person) -> Person:
        """A study's patient under its second ID, if it has one: another owner's part keeps that."""
        people = await self.people_in(study_uid_of(person.study), everywhere=True)
        further = [other for other in people if not are_identical(other.patient, person.patient)]
        return further[0] if len(further) == 1 else person

    # ------------------------------------------------------------ Patient IDs

    @property
    def own_issuer(self) -> str:
        """This clinic's Issuer of Patient ID; empty if none is configured."""
        return self.issuer()

    def clinic_with(self, issuer: str) -> NodeId | None:
        """The member with this Issuer of Patient ID; None if there is none, or several."""
        members = [node for node, its_issuer in self.issuers().items() if its_issuer == issuer]
        return members[0] if len(members) == 1 else None

    async def studies_with_own_id(self, patient_id: str) -> list[Match]:
        """The `known_studies` with a Patient ID that this clinic has issued, newest first."""
        if not patient_id or {"*", "?"} & set(patient_id):
            return []
        own = PatientId(patient_id, self.own_issuer)
        found = await self.known_studies(_query((PATIENT_ID, (patient_id,))))
        studies = [match for match in found if patient_id_in(match.record) == own]
        if not own.issuer:  # a copy may have the same ID from another clinic without an issuer
            studies = [
                match for match in studies if not match.holders or match.origin in match.holders
            ]
        return sorted(studies, key=lambda match: moment_of(match.record), reverse=True)

    async def patients_with(self, patient_id: PatientId) -> tuple[PatientView, ...]:
        """The patients with this ID: normally one.

        Raises:
            LocalFault: no study has it, or it has no issuer.
        """
        return patient_views(await self.with_exact_id(patient_id), self.links)

    async def with_exact_id(self, patient_id: PatientId) -> list[Match]:
        patient_id = self.with_issuer(patient_id)
        found = await self.search(_query((PATIENT_ID, (patient_id.number,))))
        studies = [match for match in found.matches if patient_id_in(match.record) == patient_id]
        if not (studies and patient_id.number):
            if patient_id.issuer != self.issuer():
                _check_not_withheld(found)
            silent = _silent(found)
            raise LocalFault(
                "No study has the Patient ID {id}.",
                phrase(
                    "`meshpacs find PatientID=ID IssuerOfPatientID --json` shows the issuer. A "
                    "clinic without `dicom.issuer` has none.{which}",
                    which=phrase(" Clinics that have not answered: {silent}.", silent=silent)
                    if silent
                    else "",
                ),
            ).format(id=patient_id)
        return studies

    async def person_with(
        self,
        patient_id: PatientId,
        *,
        names_patient: bool = False,
        described: Demographics | None = None,
    ) -> Person:
        """The person with a Patient ID. An ID without issuer is this clinic's.

        `names_patient` is as for `studies`. If several people have the ID, the name and birth date
        in `described` choose one of them.

        Raises:
            LocalFault: nobody has it, or several people have it.
        """
        matches = await self._studies_with(patient_id, names_patient=names_patient)
        people = list(map(self.person, {patient_in(m.record): m for m in matches}.values()))
        if described and described.patient_name:
            named = [
                person
                for person in people
                if person.patient.patient_name
                and compare(described, person.patient, Ids.LINKED).is_same
            ]
            if named and are_one_person(named):
                return named[0]
        for person in people:
            if all(map(person.has, matches)):
                return person
        other = next(match for match in matches if not people[0].has(match))
        raise LocalFault(
            "Several patients have this Patient ID: {one}; and {other}.",
            "Search by name. If they are one person, open one study and confirm the other as its "
            "prior, or use `meshpacs patient confirm {uid} {other_uid}`.",
        ).format(
            one=describe_person(people[0].patient),
            other=describe_person(patient_in(other.record)),
            uid=study_uid_of(people[0].study),
            other_uid=study_uid_of(other),
        )

    async def _studies_with(self, patient_id: PatientId, *, names_patient: bool) -> list[Match]:
        patient_id = replace(patient_id, issuer=patient_id.issuer or self.issuer())
        ids = patient_id, *self.links.survivors(patient_id)
        query = _query((PATIENT_ID, tuple(patient_id.number for patient_id in ids)))
        found = await self.search(
            query, local_only=not patient_id.issuer, names_patient=names_patient
        )
        studies = found.matches if patient_id.issuer else await self.known_studies(query)
        by_id = (
            [m for m in studies if patient_id_in(m.record) == patient_id] for patient_id in ids
        )
        matches = next(filter(None, by_id), None)
        if not matches:
            if patient_id.issuer != self.issuer():
                _check_not_withheld(found)
            silent = _silent(found)
            raise LocalFault(
                "No study has this Patient ID.",
                phrase("Clinics that have not answered: {silent}. Try again later.", silent=silent)
                if silent
                else "Check whether the Patient ID belongs to another clinic.",
            )
        if patient_id.issuer != self.issuer():
            return matches
        strangers = await self.strangers_among({patient_in(match.record) for match in matches})
        return [match for match in matches if patient_in(match.record) not in strangers] or matches

    async def study_uids(self, patient_id: PatientId) -> tuple[str, ...]:
        """The studies with a Patient ID, and those with linked ones.

        Raises:
            LocalFault: nobody has it, or it has no issuer and several people have it.
        """
        if not (patient_id.issuer or self.issuer()):
            found = await self.studies(await self.person_with(patient_id))
            return tuple(map(study_uid_of, found.matches))
        wanted = self.links.linked_ids(self.with_issuer(patient_id))
        found = await self.search(
            _query((PATIENT_ID, tuple(patient_id.number for patient_id in wanted)))
        )
        return tuple(study_uid_of(m) for m in found.matches if patient_id_in(m.record) in wanted)

    async def similar(self, patient_name: str, birth_date: str) -> tuple[PatientView, ...]:
        """Stored and scheduled patients with this birth date and a similar family or given name.

        A user must judge them. This clinic's patients come first, the most similar at the top.
        """
        if not patient_name.strip("^= ") or not re.fullmatch(r"[0-9]{8}", birth_date):
            return ()
        sought = StudyPatient("", self.issuer(), patient_name, birth_date)
        named = await self.name([sought])
        found = await self.search(replace(_query((BIRTH_DATE, (birth_date,))), named=named))

        def likeness(other: Patient) -> int:
            is_namesake = compare(sought, other, Ids.LINKED).is_consistent and other.patient_name
            is_born_then = other.birth_date == birth_date
            return 3 if is_namesake and is_born_then else alike_names(sought, other)

        matches = *found.matches, *await self.scheduled()
        views = patient_views((m for m in matches if likeness(patient_in(m.record))), self.links)
        own = self.issuer()
        return tuple(sorted(views, key=lambda view: (view.issuer != own, -likeness(view.patient))))

    def with_issuer(self, patient_id: PatientId) -> PatientId:
        issuer = patient_id.issuer or self.issuer()
        if not issuer:
            raise LocalFault(
                "This clinic's Patient IDs have no issuer, so they cannot be distinguished from "
                "those of other clinics.",
                "An administrator sets an Issuer of Patient ID: `meshpacs status` says how.",
            )
        return replace(patient_id, issuer=issuer)


def _query(*keys: tuple[int, tuple[str, ...]]) -> Query:
    tags = PERSON_TAGS | {STUDY_INSTANCE_UID, STUDY_DATE, STUDY_TIME}
    return Query(Level.STUDY, tuple(sorted(keys)), returns=tuple(sorted(tags)))


def _is_of(match: Match, ids: Collection[PatientId]) -> bool:
    return not ids or any(may_be(patient_id_in(match.record), patient_id) for patient_id in ids)


def patient_views(found: Iterable[Match], decisions: PatientLinks) -> tuple[PatientView, ...]:
    """One view for each person with a Patient ID and an issuer, as their first study names them."""
    studies: dict[StudyPatient, int] = {}
    records: dict[StudyPatient, Record] = {}
    for match in found:
        patient = patient_in(match.record)
        records.setdefault(patient, match.record)
        if patient.number and patient.issuer:
            probable = (
                other
                for other in studies
                if compare(other, patient).is_probable
                and (
                    not are_twins(records[other], match.record) or decisions.between(other, patient)
                )
            )
            first = next(
                (other for other in probable if decisions.between(other, patient) is not False),
                patient,
            )
            studies[first] = studies.get(first, 0) + 1
    return tuple(
        PatientView(patient.number, patient.issuer, patient.patient_name, patient.birth_date, count)
        for patient, count in studies.items()
    )


def _check_not_withheld(result: QueryResult) -> None:
    if result.withholding:
        raise LocalFault(
            "No study was found, but this clinic may not browse all.",
            "Search for the patient by family name, given name and birth date first.",
        )


def _remedy(silent: int) -> str:
    return "Try again when all clinics are online." if silent else "Search for it in the list."


def _silent(result: QueryResult) -> int:
    members = () if result.report is None else result.report.asked
    return sum(member.status not in (Status.ANSWERED, Status.TRUNCATED) for member in members)
