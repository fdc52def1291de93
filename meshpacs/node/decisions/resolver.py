"""`Resolver`: says what has become of the study and the patient that a stored row names.

It reads the signed notes and the index, and stores nothing. Who may get a study is another
question, which `restrictions/recipients.py` answers.
"""

import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from enum import Enum
from typing import NamedTuple, TypeVar

from meshpacs.archive.index.stored_corrections import Rule, read_rule
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Component
from meshpacs.dataset.uids import uid_from
from meshpacs.mesh.signed_notes.study_notes import (
    ERASURES,
    WITHDRAWALS,
    Act,
    SignedNote,
    StudyNote,
    origin_of,
    parts_of,
)
from meshpacs.node.core.context import NodeContext
from meshpacs.node.decisions.erased_patients import PatientErasure
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.naming import is_placeholder
from meshpacs.query.same_person import Ids, Reason, compare

Key = TypeVar("Key")

DECIDING = (*WITHDRAWALS, Act.CORRECT)

WRONG_PATIENT = "wrong-patient", "wrong-worklist-entry", "patient-safety"
"""The reasons of erasures and rejection notes which say that a study was not its patient's."""


class Subject(NamedTuple):
    """The study and the patient that a row names. Either may be empty."""

    study_uid: str
    patient: StudyPatient
    made_s: float
    """When the row was last changed. An erasure does not cover later rows."""
    day: str = ""
    """The date (DA) of an appointment. One that was still ahead outlasts its patient's erasure."""
    is_checked: bool = True
    """Whether the patient's data passed a check. If not, the Patient ID or the name is enough."""
    is_waiting: bool = False
    """Whether the row waits for staff or a message. It outlasts a last study that was misfiled."""
    is_transient: bool = False
    """Whether the row is no loss if an erasure is stopped. It goes once its study is hidden."""


class Outcome(Enum):
    ERASED = "erased"
    """The study or the patient was erased: the row must go."""
    REASSIGNED = "reassigned"
    """The study is another person's: the row must stop referring to it."""


def detached_uid(study_uid: str, patient: StudyPatient) -> str:
    """The Study Instance UID that replaces a reassigned one. It is the same in all stores."""
    return uid_from(ascii(("detached", study_uid, patient.number)))


def is_another_person(named: StudyPatient, present: StudyPatient) -> bool:
    """Whether a corrected study, now of `present`, has left the patient that a row names.

    In doubt it has, unless the correction fixes one value, or identifies an unidentified patient.
    """
    reason = compare(named, present, Ids.LINKED)
    if named.number and present.number and named.number != present.number:
        return not reason.is_consistent
    if reason is Reason.PLACEHOLDER:
        return not is_placeholder(named.patient_name)
    return not (reason.is_id_confirmed or reason.is_same_or(Reason.UNCONFIRMED))


class Resolver(Component):
    """The decisions, as one pass of `NodeDecisions` sees them."""

    _context: NodeContext
    _store: NoteStore
    _ownership: Ownership
    _is_same: Callable[[StudyPatient, StudyPatient], bool]
    _marks: Callable[[StudyPatient], frozenset[str]]
    _erased: Mapping[str, Sequence[PatientErasure]]
    """The erased patients, by Patient ID."""
    _only: Collection[str] | None
    """The studies that a command has just decided about; None if the pass is about all."""
    _wrong_entries: Collection[tuple[str, str]] = ()
    """The studies and Patient IDs of the worklist entries that a modality has chosen by mistake."""

    # ------------------------------------------------------------ to find rows in a large store

    async def decided(self, candidates: Callable[[], Awaitable[Iterable[str]]]) -> Collection[str]:
        """The studies that may have been erased, restricted, corrected or made from a wrong entry.

        `candidates` reads the studies that a store names. It is called only if that is necessary.
        """
        wrong = {uid for uid, _ in self._wrong_entries}
        if self._only is not None or not self._store.table.count((*DECIDING, Act.BATCH)):
            return self._only or wrong
        uids = await candidates()
        return wrong | await self._context.executor.read(
            lambda: set(filter(self._is_decided, uids))
        )

    def erased_ids(self, after_s: float = 0) -> list[str]:
        """The Patient IDs of the patients who were erased after this time."""
        erased = self._erased.items()
        return [number for number, some in erased if number and some[-1].at_s > after_s]

    def _is_decided(self, study_uid: str) -> bool:
        if self._only is not None:
            return study_uid in self._only
        return bool(self._store.table.notes.about(self._store.digest(study_uid), *DECIDING))

    # ------------------------------------------------------------ the question

    async def resolve(self, rows: Sequence[tuple[Key, Subject]]) -> dict[Key, Outcome]:
        """The outcome for each row that a decision affects. A row may have several subjects."""

        def work() -> dict[Key, Outcome]:
            found: dict[Key, Outcome] = {}
            for key, subject in rows:
                if found.get(key) is not Outcome.ERASED and (outcome := self._outcome(subject)):
                    found[key] = outcome
            return found

        return await self._context.executor.read(work) if rows else {}

    async def erasure(self, study_uid: str) -> tuple[str, list[InstanceEntry]]:
        """The reason of the last erasure in this clinic's part of a study, and what is left of it.

        The reason is empty if there is none. Lost and deleted instances count as left.
        """

        def work() -> tuple[str, list[InstanceEntry]]:
            ownership = self._ownership
            notes = self._erasures(study_uid)
            own = [note for note in notes if ownership.is_ours(origin_of(note))]
            if not (left := list(ownership.parts(study_uid).get(self._context.node, ()))):
                # Without manifests, missing instances do not prove that they were erased.
                is_known = self._context.archive.manifests.of(study_uid)
                own = [note for note in own if is_known or not parts_of(note)]
            return max(own, key=lambda note: note.at_s).reason if own else "", left

        return await self._context.executor.read(work)

    def is_only_hidden(self, study_uid: str) -> bool:
        """Whether an erasure hides a study, but must not remove its records yet.

        If this clinic has erased its part, the other owners' erasures do not delay that.
        """
        erasures = self._in_force(study_uid)
        own = [signed for signed in erasures if self._ownership.is_ours(origin_of(signed.note))]
        return not all(map(self._store.removes_orders, own or erasures))

    def _in_force(self, study_uid: str) -> list[SignedNote]:
        notes = self._store.table.notes.erasures(self._store.digest(study_uid))
        return [signed for signed in notes if signed.note.act in ERASURES]

    def _erasures(self, study_uid: str, *, or_hidden: bool = False) -> list[StudyNote]:
        """The erasures of a study that its records follow."""
        counts = or_hidden or not self.is_only_hidden(study_uid)
        return [signed.note for signed in self._in_force(study_uid)] if counts else []

    def _was_misfiled(self, study_uid: str) -> bool:
        """Whether the last erasure of an erased study says that it was not its patient's."""
        return max(self._erasures(study_uid), key=lambda note: note.at_s).reason in WRONG_PATIENT

    def _outcome(self, subject: Subject) -> Outcome | None:
        last_studies = (note.study_uid for note in self._notes_about_patient(subject))
        if any(
            self._erased_s(uid) and not (subject.is_waiting and self._was_misfiled(uid))
            for uid in last_studies
        ):
            return Outcome.ERASED
        is_decided = subject.study_uid and self._is_decided(subject.study_uid)
        if is_decided and subject.made_s < self._erased_s(
            subject.study_uid, or_hidden=subject.is_transient
        ):
            return Outcome.ERASED
        is_wrong = (subject.study_uid, subject.patient.number) in self._wrong_entries
        return (
            Outcome.REASSIGNED
            if is_wrong or (is_decided and self._is_reassigned(subject))
            else None
        )

    def _notes_about_patient(self, subject: Subject) -> list[PatientErasure]:
        """The erasures of a row's patient that cover the row."""
        patient = subject.patient
        is_checked = subject.is_checked
        if patient.number or is_checked:
            candidates = self._erased.get(patient.number, ())
        else:
            candidates = [note for some in self._erased.values() for note in some]
        if not candidates:
            return []
        marks = self._marks(patient)

        def is_meant(erased: PatientErasure) -> bool:
            if patient.number:
                has_own_mark = not marks.isdisjoint(erased.marks)
                return not is_checked or (has_own_mark and marks.isdisjoint(erased.spared))
            if is_checked:
                return patient.study_uid == erased.study_uid and not marks.isdisjoint(erased.marks)
            return bool(patient.patient_name) and marks <= erased.marks

        return [
            note
            for note in candidates
            if subject.made_s < note.at_s and is_meant(note)
            if subject.day < time.strftime("%Y%m%d", time.localtime(note.at_s))
        ]

    def _erased_s(self, study_uid: str, *, or_hidden: bool = False) -> int:
        """When the last part of a study was erased; 0 if an owner still has one."""
        ownership = self._ownership
        notes = self._erasures(study_uid, or_hidden=or_hidden)
        if not notes or ownership.origins(study_uid):
            return 0
        others = ownership.restricting(study_uid)
        if not all(ownership.is_restriction_erased(origin, study_uid) for origin in others):
            return 0
        # Without manifests, missing instances do not prove that they were erased.
        if not self._context.archive.manifests.of(study_uid):
            notes = [
                note for note in notes if ownership.is_ours(origin_of(note)) and not parts_of(note)
            ]
        return max((note.at_s for note in notes), default=0)

    def _is_reassigned(self, subject: Subject) -> bool:
        """Whether a corrected study has only other people than the row's patient.

        It is enough that a correction replaces the row's Patient ID, since it would do so in the
        patient's next images, too. A row already has any ID that practice software has announced.
        """
        uid = subject.study_uid
        store = self._store
        notes = store.table.notes
        ever = notes.about(store.digest(uid), Act.CORRECT)
        if not ever or uid in self._context.archive.visibility.locked:
            return False
        corrections = [signed for signed in ever if not notes.ends(signed)]
        people, rules = self._corrected_patients(uid, corrections)
        replaced_ids = {patient_in({**rule.old_values}).number for rule in rules}
        for signed in ever:  # after an undone merge, the rows still have the surviving ID
            if rule := read_rule(store.unseal(uid, signed.note.sealed) or b""):
                replaced_ids.add(patient_in(rule.values).number)
        replaced_ids -= {"", *(person.number for person in people)}
        named = subject.patient

        def is_other(person: StudyPatient) -> bool:
            has_replaced_id = named.number in replaced_ids
            differs = has_replaced_id or (bool(corrections) and is_another_person(named, person))
            return differs and not self._is_same(named, person)

        return bool(people) and all(map(is_other, people))

    def _corrected_patients(
        self, study_uid: str, corrections: Iterable[SignedNote]
    ) -> tuple[list[StudyPatient], list[Rule]]:
        """A study's present patients and its rules, from the archive or else from these notes."""
        archive = self._context.archive
        if here := archive.study_patients([study_uid]).get(study_uid):
            return list(map(patient_in, here.records)), list(archive.corrections.of(study_uid))
        # The home may be older than the study.
        own = (
            signed.note
            for signed in corrections
            if signed.by_founder or self._ownership.is_ours(signed.note.by)
        )
        read = (read_rule(self._store.unseal(study_uid, note.sealed) or b"") for note in own)
        rules = [rule for rule in read if rule is not None]
        return [patient_in({**rule.old_values, **rule.values}) for rule in rules], rules


class Probe(Resolver):
    """Changes no row, and only notes which of some patients the stores name."""

    def __post_init__(self) -> None:
        self.named: dict[PatientErasure, set[StudyPatient]] = {}

    def _outcome(self, subject: Subject) -> None:
        for note in self._notes_about_patient(subject):
            self.named.setdefault(note, set()).add(subject.patient)
