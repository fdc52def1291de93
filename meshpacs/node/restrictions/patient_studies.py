"""`PatientStudies`: the one answer to "which studies are this patient's?".

A study is a patient's if its Patient ID is the patient's or linked to it, or if it has none and
staff have confirmed the patient. So is one that had such an ID before a correction, unless it was
*corrected away* to somebody else. All Issuers of Patient ID that this clinic has ever had count as
one. For an objection, so do those of its practice software: some modalities copy them from the
worklist, and others drop them.
"""

from collections.abc import Callable, Collection, Iterator
from functools import partial
from itertools import product

import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.patient_studies import PatientStudy
from meshpacs.common.ids import NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, Frozen, Mutable, field, replace
from meshpacs.mesh.signed_notes.study_notes import Act, SignedNote
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.default_issuer import is_default_issuer
from meshpacs.node.decisions.identity_notes import IdentityNotes
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import PatientLink
from meshpacs.node.restrictions.table import ISSUERS, PRACTICE_ISSUERS, DecisionTable
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.mixed_studies import patient_of
from meshpacs.query.same_person import Demographics, Ids, compare


class NotedStudy(Frozen):
    """A note about a study, and the patient whom it names."""

    study_uid: str
    signed: SignedNote
    patient: PatientId


class Coverage(Mutable):
    """The IDs and studies of some patients. Readers must not change it."""

    ids: dict[str, list[tuple[PatientId, PatientId]]] = field(default_factory=dict)
    """By ID without issuer: each given or linked Patient ID, and the given patient."""
    patients: dict[str, list[PatientId]] = field(default_factory=dict)
    """By study: the given patients that cover it."""
    studies: dict[str, PatientId] = field(default_factory=dict)
    """By study: the first given patient that covers it."""
    by_present_id: set[str] = field(default_factory=set)
    bearers: dict[PatientId, list[PatientStudy]] = field(default_factory=dict)
    """By given patient: this clinic's studies that have one of the patient's IDs now."""
    former: dict[str, list[PatientStudy]] = field(default_factory=dict)
    """By study: the patients with these IDs that it had before a correction."""
    foreign: dict[str, list[PatientId]] = field(default_factory=dict)
    """Like `patients`, for the studies in this archive that only other clinics own."""
    unclaimed: set[str] = field(default_factory=set)
    """Studies with these IDs whose owners were lost with the index. They may be this clinic's.

    Also the studies with a note whose patient cannot be told.
    """
    notes: list[NotedStudy] = field(default_factory=list)
    """The open notes, including this node's notes that are still to be ended."""
    corrected_away: set[NotedStudy] = field(default_factory=set)
    """The `notes` whose studies are another person's by now. They cover nothing."""

    def covering(self, patient_id: PatientId) -> list[PatientId]:
        """The given patients that cover a study with this Patient ID."""
        ids = self.ids.get(patient_id.number, ())
        return [
            patient for covered_id, patient in ids if covered_id.issuer in ("", patient_id.issuer)
        ]

    def numbers(self, patient: PatientId) -> set[str]:
        """A given Patient ID and those linked to it, without their issuers."""
        return {n for n, ids in self.ids.items() if any(other == patient for _, other in ids)}

    def add_id(self, patient_id: PatientId, patient: PatientId) -> None:
        if (patient_id, patient) not in (ids := self.ids.setdefault(patient_id.number, [])):
            ids.append((patient_id, patient))

    def add_study(self, study_uid: str, patient: PatientId) -> None:
        self.studies.setdefault(study_uid, patient)
        if patient not in (patients := self.patients.setdefault(study_uid, [])):
            patients.append(patient)


class StudiesWhere(Collection[str]):
    """The studies that pass a test, which runs at each `in`."""

    def __init__(
        self, archive: Archive, test: Callable[[str], bool], among: Collection[str] | None = None
    ) -> None:
        """Iterating reads the whole archive, unless `among` has all studies that can pass."""
        self._archive = archive
        self._test = test
        self._among = among

    def __contains__(self, study_uid: object) -> bool:
        return isinstance(study_uid, str) and self._test(study_uid)

    def __bool__(self) -> bool:
        return True

    def __iter__(self) -> Iterator[str]:
        if self._among is None:
            return filter(self._test, self._archive.study_uids())
        absent = self._archive.absent_studies(self._among)
        return filter(self._test, sorted(set(self._among).difference(absent)))

    def __len__(self) -> int:
        return sum(1 for _ in self)


class OwnStudiesWhere(StudiesWhere):
    """Studies whose test only this clinic's own ones can pass."""


class PatientStudies(Component):
    """Methods that look at studies or links are for worker threads."""

    _context: NodeContext
    _table: DecisionTable
    _store: NoteStore
    _ownership: Ownership
    _links: PatientLinks
    _identities: IdentityNotes

    def ownership_state(self) -> object:
        """A value that changes when other studies or Patient IDs become this clinic's."""
        offers = self._store.table.notes.all(Act.HANDOVER)
        inherited = [
            offer.note.about for offer in offers if self._ownership.is_ours(offer.note.about)
        ]
        return self._context.archive, self._issuers(), inherited

    def state(self) -> object:
        """A value that changes whenever an input of this class changes, except the index."""
        return self.ownership_state(), self._links.all(), self._table.fact(PRACTICE_ISSUERS)

    # ------------------------------------------------------------ Patient IDs

    def _issuers(self) -> frozenset[str]:
        return self._table.fact(ISSUERS) | {self._context.config.config.issuer}

    def is_this_clinic(self, node: bytes) -> bool:
        """Whether a node is this one, or one that this clinic ran before it rejoined."""
        own = self._context.node
        if node == own or not self._ownership.has_left(NodeId(node)):
            return node == own
        names = self._context.chosen_names()
        return names.get(NodeId(node)) == names.get(own)

    def is_issued_here(self, patient_id: PatientId) -> bool:
        issuer = patient_id.issuer
        node = self._context.node
        return not issuer or issuer in self._issuers() or is_default_issuer(issuer, node)

    def shortened(self, patient_id: PatientId) -> PatientId:
        """A Patient ID without its issuer, if this clinic is the issuer."""
        return replace(patient_id, issuer="") if self.is_issued_here(patient_id) else patient_id

    def spellings(self, patient_id: PatientId) -> list[PatientId]:
        """A Patient ID with its issuer; one of this clinic with each issuer that it has had."""
        own = self._issuers() if self.is_issued_here(patient_id) else ()
        return [
            replace(patient_id, issuer=issuer)
            for issuer in sorted({patient_id.issuer, *own} - {""})
        ]

    async def note_ordered(self, patient_id: PatientId) -> None:
        """Remember the issuer of an order durably, unless it is a clinic's."""
        issuer = patient_id.issuer
        clinics = self._context.issuers().values()
        if issuer not in clinics and not self.is_issued_here(patient_id):
            note = partial(self._table.set_fact, PRACTICE_ISSUERS, [issuer], add=True)
            await trio.to_thread.run_sync(note)

    def _practice_spellings(self, patient_id: PatientId) -> list[PatientId]:
        """A Patient ID of this clinic or its practice software, with each issuer of either."""
        practice = self._table.fact(PRACTICE_ISSUERS)
        issuers = sorted((practice | self._issuers()) - {""}) if practice else []
        return [
            replace(patient_id, issuer=issuer) for issuer in issuers if patient_id.issuer in issuers
        ]

    def person(self, patient_id: PatientId, *, with_temporary: bool = False) -> list[PatientId]:
        """A Patient ID, and all other IDs of the same person.

        `with_temporary` includes those that the patient had while unidentified. Others can have
        had them, too.
        """
        found = [patient_id]
        for known in found:
            for spelling in self.spellings(known):
                linked = self._links.linked_ids(spelling, with_temporary=with_temporary)
                found += [other for other in linked if other not in found]
        return found

    def identifications(self, temporary: PatientId) -> list[PatientLink]:
        """The merges of the unidentified patients who had this ID, with any of its issuers."""
        return [
            link
            for spelling in self.spellings(temporary)
            for link in self._links.identifications(spelling)
        ]

    def with_issuer(self, patient_id: PatientId, origin: NodeId) -> PatientId:
        """A Patient ID with the issuer of the node that has received it, if it names none."""
        context = self._context
        if patient_id.issuer:
            return patient_id
        if origin == context.node:
            return replace(patient_id, issuer=context.config.config.issuer)
        return replace(patient_id, issuer=context.roster.issuers.get(origin, ""))

    async def as_stored(self, patient_id: PatientId) -> PatientId:
        """The Patient ID as the archive has it, if it was typed in another case."""
        cases = patient_id.number, patient_id.number.upper(), patient_id.number.lower()
        owned = await self._context.executor.read(self.owned, cases)
        here = {
            study.patient.number
            for study in owned
            if patient_id.issuer in ("", study.patient.issuer)
        }
        return next(
            (replace(patient_id, number=number) for number in cases if number in here), patient_id
        )

    # ------------------------------------------------------------ studies

    def of(
        self,
        patients: Collection[PatientId],
        is_released: Callable[[str], bool] = lambda _: False,
        *,
        have_objected: bool = False,
    ) -> Coverage:
        """The studies of these patients. A Patient ID without an issuer stands for any.

        A study's former Patient IDs do not count if it `is_released`, or was corrected away.
        """
        found = Coverage()

        def add_id(patient_id: PatientId, patient: PatientId) -> None:
            others = self._practice_spellings(patient_id) if have_objected else ()
            for spelling in (patient_id, *others):
                found.add_id(spelling, patient)

        for patient in patients:
            for spelling in (patient, *(self.spellings(patient) if patient.issuer else ())):
                add_id(spelling, patient)
        numbers = set(found.ids)
        studies = list(self._studies(numbers, as_shown=have_objected))
        # Links have issuers. Another clinic's patient with this Patient ID is somebody else.
        linking = {self.with_issuer(patient, self._context.node) for patient in patients}
        linking |= {study.patient for study, is_own in studies if is_own}
        covering = {patient_id: found.covering(patient_id) for patient_id in sorted(linking)}
        for patient_id, given_patients in covering.items():
            for linked_id, patient in product(self._linked_ids(patient_id), given_patients):
                has_same_number = linked_id.number == patient_id.number
                is_spelling = has_same_number and linked_id in self.spellings(patient_id)
                if not is_spelling:
                    add_id(linked_id, patient)
                for uid in self._links.linked_studies(linked_id):
                    linked = PatientStudy(uid, linked_id, former=False, received=False, origins=())
                    studies.append((linked, self._ownership.owns(uid)))
        studies += self._studies(found.ids.keys() - numbers, as_shown=have_objected)
        self._add_covered(found, studies, is_released)
        return found

    def _add_covered(
        self,
        found: Coverage,
        studies: Collection[tuple[PatientStudy, bool]],
        is_released: Callable[[str], bool],
    ) -> None:
        """Add the studies that the found IDs cover. Each comes with whether this clinic owns it."""
        # Present IDs come first: a study is noted for the first patient that covers it, and the
        # bearers of an ID decide about the studies that had it.
        for study, is_own in sorted(studies, key=lambda pair: pair[0].former):
            uid = study.study_uid
            if study.former:
                if is_released(uid):
                    continue
                found.former.setdefault(uid, []).append(study)
            for patient in found.covering(study.patient):
                if study.former and self.is_another_person(
                    self._present_patients(uid), study, found.bearers.get(patient, ())
                ):
                    continue
                if not is_own:
                    found.foreign.setdefault(uid, []).append(patient)
                    continue
                found.add_study(uid, patient)
                if not study.former:
                    found.by_present_id.add(uid)
                    found.bearers.setdefault(patient, []).append(study)

    # ------------------------------------------------------------ studies that were corrected

    def is_another_person(
        self,
        present: Collection[Demographics],
        former: PatientStudy,
        bearers: Collection[PatientStudy],
        is_witness: Callable[[PatientStudy, PatientStudy], bool] = lambda _bearer, _former: True,
    ) -> bool:
        """Whether a study's `present` patients are not the one whom its `former` ID means.

        In doubt they are. The ID means its `bearers`: somebody who got it by a typing error is the
        same person before and after the correction. Unless a bearer `is_witness` and has that very
        ID, it also means the study's patient before the correction.
        """
        patient_id = former.patient
        ids = {patient_id, *self.spellings(patient_id), *self._practice_spellings(patient_id)}
        meant = [
            bearer
            for bearer in bearers
            if bearer.described and bearer.study_uid != former.study_uid
        ]
        if not any(bearer.patient in ids and is_witness(bearer, former) for bearer in meant):
            meant.append(former)
        return bool(present) and all(
            described is not None and compare(patient, described, Ids.LINKED).is_other
            for patient, described in product(present, {study.described for study in meant})
        )

    def is_corrected_away(
        self,
        study_uid: str,
        patient: PatientId,
        found: Coverage,
        is_witness: Callable[[PatientStudy, PatientStudy], bool] = lambda _bearer, _former: True,
    ) -> bool:
        """Whether a study has had one of a given patient's IDs, and is another person's now.

        `found` is from `of`. This also looks at IDs that only a correction had given to the study.
        """
        bearers = found.bearers.get(patient, ())
        if patient in found.patients.get(study_uid, ()):
            return False
        if not (present := self._present_patients(study_uid)):
            return False
        given = list(self._once_corrected_to(study_uid))
        if any(not study.former and patient in found.covering(study.patient) for study in given):
            return False  # the index lacks that correction yet, as of a copy that was hidden
        history = [
            former
            for former in (*found.former.get(study_uid, ()), *given)
            if patient in found.covering(former.patient)
        ]
        return bool(history) and all(
            self.is_another_person(present, former, bearers, is_witness) for former in history
        )

    def _present_patients(self, study_uid: str) -> list[Demographics]:
        """The patients of a study; none if it is not in this archive, or locked."""
        if study_uid in self._context.archive.visibility.locked:
            return []
        study = self._context.archive.study_patients([study_uid]).get(study_uid)
        return list(map(patient_of, study.records if study else ()))

    def _once_corrected_to(self, study_uid: str) -> Iterator[PatientStudy]:
        """The patients that this clinic's corrections have given to a study, even undone ones."""
        for note in self._identities.corrections(study_uid):
            if note.signer is None or self._ownership.is_ours(note.signer):
                patient = note.corrected
                yield PatientStudy(
                    study_uid,
                    self.with_issuer(patient.patient_id, note.signer or self._context.node),
                    former=note.is_ended,
                    received=False,
                    origins=(),
                    described=Demographics(patient.patient_name, patient.birth_date),
                )

    # ------------------------------------------------------------ links and owners

    def _linked_ids(self, patient_id: PatientId) -> list[PatientId]:
        """The IDs of a person, and of those who have had this ID while they were unidentified."""
        identified = [link.second for link in self.identifications(patient_id)]
        return [
            linked_id
            for known_id in (patient_id, *identified)
            for linked_id in self.person(known_id, with_temporary=True)
        ]

    def owned(self, numbers: Collection[str]) -> list[PatientStudy]:
        """This clinic's studies with these Patient IDs, with issuers."""
        return [study for study, is_own in self._studies(numbers) if is_own]

    def people_in(self, study_uid: str) -> list[list[PatientId]] | None:
        """The Patient IDs of each person in a study of this clinic; None if no owner is known."""
        study = self._context.archive.study_patients([study_uid]).get(study_uid)
        if study is None or not (study.received or study.origins):
            return None
        origins = self._ownership.our_origins(study_uid, study)
        people = []
        for patient in map(patient_in, study.records if origins else ()):
            ids = [self.with_issuer(patient.patient_id, origin) for origin in origins]
            if not patient.number:
                linked = self._links.links_of(patient)
                ids = [
                    PatientId(end.number, end.issuer)
                    for _, end in linked
                    if end.number and end.issuer
                ]
            people.append(
                [linked_id for patient_id in ids for linked_id in self.person(patient_id)]
            )
        return people

    def _studies(
        self, numbers: Collection[str], *, as_shown: bool = False
    ) -> Iterator[tuple[PatientStudy, bool]]:
        """The studies with these Patient IDs, with issuers, and whether this clinic owns each.

        With `as_shown`, a study that began as a copy and is now ours also has the issuer that
        searches show.
        """
        for study in self._context.archive.patient_studies(numbers):
            own = self._ownership.our_origins(study.study_uid, study)
            others = study.origins if not own or (as_shown and study.began_as_copy) else ()
            ids = {self.with_issuer(study.patient, origin) for origin in (*own, *others)}
            yield from (
                (replace(study, patient=patient_id), bool(own)) for patient_id in sorted(ids)
            )
