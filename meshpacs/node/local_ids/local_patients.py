"""`LocalPatients`: the one rule for whom a Patient ID means at this clinic.

Workstations ask for priors by the Patient ID alone, and hang whatever they get. Another clinic may
have given the same ID to somebody else, and that person's CD may even be in this archive.

An ID means the patient of its orders and worklist entries. Without any, it means the patients of
its studies here, except those whose studies all name another institution or issuer. Today's
examination is not preferred to earlier ones, because its ID may be the mistyped one. Whoever has
the ID, and is clearly none of these people, is a *stranger*. An ID that means nobody has none.

Under another member's issuer, an equal ID is mere chance. So there the doubt is reversed: such a
patient is a stranger unless she is linked, or probably the same person and no placeholder. That
also holds for a placeholder on another institution's CD. A merged ID means whom its survivor means.

An order may leave out a study with this clinic's own issuer. That is the patient's own under an
emergency alias, or somebody else's under a mistyped ID, and the data look alike. Sending the wrong
images costs more, so the study stays out. But it is an `OrderQuestion` for staff, and until they
have answered, a search or retrieval that finds nothing else fails.

An own study that was deleted to make room counts like one that is here.

Two people who were examined here under one ID without an order are both meant, and *To do* asks
staff to correct one. A former name of the clinic in a migrated archive is no other institution.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import combinations

from meshpacs.archive.index.patient_studies import FirstImage
from meshpacs.common.errors import MeshError
from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, Frozen, asdict, replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    STUDY_INSTANCE_UID,
    Level,
    stripped_text,
    tag_of,
)
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.default_issuer import is_default_issuer
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.patients.person import (
    PERSON_TAGS,
    SEX,
    Person,
    is_unidentified,
    patient_in,
    record_of,
    study_uid_of,
)
from meshpacs.node.patients.timeline import has_only_attachments
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.search.finder import Finder
from meshpacs.node.worklist.ordered_studies import OrderedStudies, OrderedStudy
from meshpacs.query.merge import Match
from meshpacs.query.naming import exact_values
from meshpacs.query.order import ACCESSION, STUDY_DATE, STUDY_TIME, moment_of
from meshpacs.query.query import Query, UnsentQuery
from meshpacs.query.same_person import Ids, compare


class OrderQuestion(Frozen):
    """A patient with studies here under this clinic's ID, whom an order makes a stranger."""

    study_uid: str
    """The newest of these studies."""
    patient: StudyPatient
    ordered: StudyPatient
    """Without an issuer, so that an order and its worklist entry ask the same question."""


class LocalPatients(Component):
    _context: NodeContext
    _links: PatientLinks
    _finder: Finder
    _ownership: Ownership
    _orders: OrderedStudies
    _is_dismissed: Callable[[OrderQuestion], bool]

    @property
    def _own_issuer(self) -> str:
        return self._context.config.config.issuer

    def _is_members(self, patient: StudyPatient) -> bool:
        """Whether a patient has the issuer of another member, which this clinic does not share."""
        issuer = patient.issuer
        return issuer not in ("", self._own_issuer) and issuer in self._context.issuers().values()

    async def with_id(self, number: str) -> list[Person]:
        """This clinic's patients with an ID, the newest first: of its studies, or else ordered.

        Strangers are left out. No other clinic is asked.
        """
        studies = await self._studies_with(number)
        orders = await self._orders.with_ids([number])
        meant = await self._meant(number, studies, orders)
        strangers = await self._strangers([patient_in(s.record) for s in studies], meant, studies)
        theirs = [study for study in studies if patient_in(study.record) not in strangers]
        return self._people_in(theirs) or meant

    async def strangers_among(
        self, patients: Collection[StudyPatient]
    ) -> dict[StudyPatient, list[Person]]:
        """The strangers among some patients, each with the people whom their ID means here.

        No other clinic is asked. If the archive fails, which the search reports, there are none.
        """
        if not (numbers := {patient.number for patient in patients} - {""}):
            return {}
        strangers: dict[StudyPatient, list[Person]] = {}
        with suppress(MeshError):
            context = self._context
            stored = await context.executor.read(context.archive.patients_with_ids, numbers)
            orders = await self._orders.with_ids(numbers)
            here = [*map(patient_in, stored), *(order.patient for order in orders)]
            for number, found in self._contested(patients, here).items():
                its_orders = [order for order in orders if order.patient.number == number]
                studies = await self._studies_with(number)
                meant = await self._meant(number, studies, its_orders)
                if not its_orders and all(one.patient.issuer != self._own_issuer for one in meant):
                    for survivor in self._links.survivors(PatientId(number, ""))[-1:]:
                        meant = await self.with_id(survivor.number) or meant
                strangers |= dict.fromkeys(await self._strangers(found, meant, studies), meant)
        return strangers

    async def _strangers(
        self, patients: Iterable[StudyPatient], meant: Sequence[Person], studies: Sequence[Match]
    ) -> set[StudyPatient]:
        """The strangers among patients with one ID, given its people and its local studies."""
        outside = await self._outside_placeholders(studies)
        return {
            patient
            for patient in patients
            if _is_stranger(
                patient, meant, is_foreign=patient in outside or self._is_members(patient)
            )
        }

    async def _outside_placeholders(self, studies: Sequence[Match]) -> set[StudyPatient]:
        """The unidentified patients with one ID whose studies all come from another institution."""
        if not (unnamed := set(filter(is_unidentified, {patient_in(s.record) for s in studies}))):
            return set()
        outside = await self._outside_studies(min(patient.number for patient in unnamed))
        return unnamed - {patient_in(s.record) for s in studies if study_uid_of(s) not in outside}

    async def _outside_studies(self, number: str) -> set[str]:
        read = self._context.archive.outside_studies
        return await self._context.executor.read(read, number, self._own_issuer)

    async def has_open_question(self, strangers: Mapping[StudyPatient, Sequence[Person]]) -> bool:
        """Whether one of `strangers_among` may be an ordered patient under another name."""
        undecided = [
            patient
            for patient, meant in strangers.items()
            if not (self._is_members(patient) or any(person.rejects(patient) for person in meant))
        ]
        if not undecided:
            return False
        orders = await self._orders.with_ids({patient.number for patient in undecided})
        asked = {question.patient: question for question in await self._questions(orders)}
        # The studies of a clinic that shares this one's issuer need not be here.
        ours = {PatientId(order.patient.number, self._own_issuer) for order in orders}
        return any(
            not self._is_dismissed(asked[patient])
            if patient in asked
            else patient.issuer and patient.patient_id in ours
            for patient in undecided
        )

    async def open_questions(self) -> list[OrderQuestion]:
        """The questions of all orders that staff have not answered. No other clinic is asked."""
        questions = await self._questions(await self._orders.all())
        return [question for question in questions if not self._is_dismissed(question)]

    async def _questions(self, orders: Iterable[OrderedStudy]) -> list[OrderQuestion]:
        questions: dict[StudyPatient, OrderQuestion] = {}
        contradicted = await self._context.executor.read(self._contradicted, orders)
        for number, its_orders in contradicted.items():
            studies = await self._studies_with(number)
            meant = await self._meant(number, studies, its_orders)
            ordered = min((replace(order.patient, issuer="") for order in its_orders), key=str)
            issuers = {self._own_issuer, *(order.patient.issuer for order in its_orders)}
            strangers = await self._strangers(
                [patient_in(s.record) for s in studies], meant, studies
            )
            for study in studies:
                patient = patient_in(study.record)
                is_rejected = any(person.rejects(patient) for person in meant)
                if patient.issuer in issuers and not is_rejected and patient in strangers:
                    question = OrderQuestion(study_uid_of(study), patient, ordered)
                    questions.setdefault(patient, question)
        return list(questions.values())

    def _contradicted(self, orders: Iterable[OrderedStudy]) -> dict[str, list[OrderedStudy]]:
        """The orders of each ID under which the archive has somebody else. For a worker thread."""
        by_id: dict[str, list[OrderedStudy]] = {}
        for order in orders:
            by_id.setdefault(order.patient.number, []).append(order)
        return {
            patient.number: by_id[patient.number]
            for patient in map(patient_in, self._context.archive.patients_with_ids(by_id))
            for order in by_id.get(patient.number, ())
            if not _has_same_values(order.patient, patient)
            and not self._is_members(patient)
            and (compare(order.patient, patient, Ids.LINKED).is_other or is_unidentified(patient))
        }

    def _contested(
        self, patients: Iterable[StudyPatient], here: Iterable[StudyPatient]
    ) -> dict[str, list[StudyPatient]]:
        """By ID, the patients who may be strangers. For most IDs, all name the same person."""
        known: dict[str, set[tuple[str, str]]] = {}
        for patient in here:
            known.setdefault(patient.number, set()).add((patient.patient_name, patient.birth_date))
        contested: dict[str, list[StudyPatient]] = {}
        for patient in patients:
            names = known.get(patient.number, set())
            others = names - {(patient.patient_name, patient.birth_date)}
            if (
                others
                or (names and self._is_members(patient) and is_unidentified(patient))
                or self._links.rejections_of(patient)
                or self._links.survivors(PatientId(patient.number, ""))
            ):
                contested.setdefault(patient.number, []).append(patient)
        return contested

    async def _meant(
        self, number: str, studies: Sequence[Match], orders: Sequence[OrderedStudy]
    ) -> list[Person]:
        """The people whom an ID means, given its local studies and its orders."""
        if orders:
            # A study keeps the alias or the typing errors with which it was made for its order.
            ordered = [study for study in studies if _is_for_one_of(study, orders)]
            return self._people_in([*map(self._as_match, orders), *ordered])
        people = self._people_in(studies)
        if people[1:] and (unnamed := await self._outside_placeholders(studies)):
            people = [person for person in people if person.patient not in unnamed] or people
        if not any(_is_stranger(one.patient, [other]) for one, other in combinations(people, 2)):
            return people
        own_issuer = self._own_issuer
        outside = await self._outside_studies(number)
        examined_here = [study for study in studies if study_uid_of(study) not in outside]
        given_our_id = [study for study in studies if patient_in(study.record).issuer == own_issuer]
        return self._people_in(examined_here or given_our_id or studies)

    def _people_in(self, studies: Iterable[Match]) -> list[Person]:
        """A person for each patient, with their first one of these studies."""
        first: dict[StudyPatient, Match] = {}
        for study in studies:
            first.setdefault(patient_in(study.record), study)
        return list(map(self._links.person, first.values()))

    async def scheduled(self) -> list[Match]:
        """The patients of the worklist, with their sex."""
        return list(map(self._as_match, await self._orders.in_worklist()))

    def _as_match(self, entry: OrderedStudy) -> Match:
        patient = replace(entry.patient, issuer=entry.patient.issuer or self._own_issuer)
        return Match(record_of(patient) | {SEX: (entry.sex,)}, ())

    async def newest_study(self, person: Person) -> str:
        """The UID of a local patient's newest study, if possible with images; empty without one."""
        studies = list(filter(person.has, await self._studies_with(person.patient.number)))
        return study_uid_of(min(studies, key=has_only_attachments)) if studies else ""

    async def states_issuer(self, person: Person) -> bool:
        """Whether the files of a local patient's newest study have an Issuer of Patient ID."""
        image = await self._first_image(await self.newest_study(person))
        return image is not None and image.states_issuer

    async def issuer_to_write(self, study_uid: str, shown: str) -> str:
        """The issuer for an instance that this node makes for a study, whose issuer is `shown`.

        It is empty only if this node has received the images without one. Anywhere else, that would
        make another clinic's Patient ID one of this clinic's.
        """
        image = await self._first_image(study_uid) if shown == self._own_issuer else None
        return "" if image and image.received and not image.states_issuer else shown

    async def _first_image(self, study_uid: str) -> FirstImage | None:
        return await self._context.executor.read(self._context.archive.first_image, study_uid)

    async def _studies_with(self, number: str) -> list[Match]:
        """The studies that have this local ID, even if deleted here, the newest first."""
        tags = {*PERSON_TAGS, ACCESSION, STUDY_DATE, STUDY_TIME, tag_of("ModalitiesInStudy")}
        query = Query(Level.STUDY, ((PATIENT_ID, (number,)),), tuple(sorted(tags)))
        found = await self._finder.find_known(query)
        studies = [study for study in found if await self._has_local_id(study)]
        return sorted(studies, key=lambda study: moment_of(study.record), reverse=True)

    async def _has_local_id(self, study: Match) -> bool:
        """Whether this clinic has issued a study's Patient ID.

        Until an administrator has configured the issuer that a RIS writes into the images, any
        outside issuer of a study that this clinic owns may be that one.
        """
        context = self._context
        own = self._own_issuer
        issuer = patient_in(study.record).issuer
        if issuer and issuer == own:
            return True
        is_configured = own and not is_default_issuer(own, context.node)
        if is_configured or (issuer and issuer in context.issuers().values()):
            return False
        owners = await context.executor.read(self._ownership.known_owners, study_uid_of(study))
        return context.node in owners


def whole_ids(query: Query) -> tuple[str, ...]:
    """The Patient IDs in a query's key, without the `*` that many workstations add at an end."""
    values = (str(value).strip(" \0").strip("*") for value in dict(query.keys).get(PATIENT_ID, ()))
    return tuple(value for value in values if value.strip('"') and not set(value) & set("*?"))


def as_unsent(query: Query) -> UnsentQuery:
    """A query that only this node's archive gets."""
    return query if isinstance(query, UnsentQuery) else UnsentQuery(**asdict(query))


def for_studies(query: Query, patients: Iterable[StudyPatient]) -> list[Query]:
    """The query, if any, that asks the same about the studies of patients without a Patient ID."""
    uids = {patient.study_uid for patient in patients}
    if asked := exact_values(query, STUDY_INSTANCE_UID):
        uids &= set(asked)
    if not uids or query.level is Level.PATIENT:
        return []
    keys = {tag: () if tag in (PATIENT_ID, ISSUER_OF_PATIENT_ID) else v for tag, v in query.keys}
    keys[STUDY_INSTANCE_UID] = tuple(sorted(uids))[:MAX_VALUES_PER_KEY]
    return [replace(query, keys=tuple(sorted(keys.items())))]


def with_person_tags(query: Query) -> Query:
    """A query whose matches can be compared with a person."""
    return replace(query, returns=query.returns and tuple(sorted({*query.returns, *PERSON_TAGS})))


def _is_for_one_of(study: Match, orders: Iterable[OrderedStudy]) -> bool:
    accession = stripped_text(study.record, ACCESSION)
    return any(
        order.study_uid == study_uid_of(study) or (accession and order.accession == accession)
        for order in orders
    )


def _has_same_values(one: StudyPatient, other: StudyPatient) -> bool:
    return (one.patient_name, one.birth_date) == (other.patient_name, other.birth_date)


def _is_stranger(
    patient: StudyPatient, meant: Sequence[Person], *, is_foreign: bool = False
) -> bool:
    """Whether a patient with these people's ID is none of them; see the module's docstring.

    A placeholder could be anybody, so it counts only if the ID means nobody with a name.
    """
    if not meant or any(person.patient == patient for person in meant):
        return False
    for person in [one for one in meant if not is_unidentified(one.patient)] or meant:
        reason = compare(person.patient, patient, Ids.LINKED)
        if is_foreign:
            may_be_same = reason.is_probable and not is_unidentified(patient)
        else:
            may_be_same = not reason.is_other
        if (may_be_same or person.is_linked_with(patient)) and not person.rejects(patient):
            return False
    return True
