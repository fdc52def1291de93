"""`PatientTraces`: finds the records other than images that an erasure removes or leaves.

A patient is erased with their last study, which is known to be the last only if all members have
answered. If a store names such a patient, the erasure signs a note about the patient, too. The
stores then remove their rows; see `decisions/`.

A study takes along its questions, drafts, private measurements, unsent reports and results,
worklist entry, order, performed steps, work items and damaged files. They go at once, and again
after a restore. If the erasure awaits approval, or was not ordered here, they go when it is final;
drafts, measurements and questions are hidden until then.

A patient takes along the other such records, messages, proposals and matches. These stay: links
without their names, so that a restriction covers both IDs; the signed notes; appointments; work
items for today or later; and after `wrong-patient`, refused messages about the patient's other
studies.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import product
from typing import NamedTuple

import trio

from meshpacs.common.structs import Component, replace
from meshpacs.node.core.context import NodeContext
from meshpacs.node.decisions.erased_patients import PatientErasure
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.decisions.resolver import Subject
from meshpacs.node.erasure.erasure_plan import ErasurePlan
from meshpacs.node.erasure.views import TracesView
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import Person, patient_in, record_of
from meshpacs.node.patients.views import PatientLink, StudyPatient
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.node.worklist.entry_files import EntryFile, entry_files
from meshpacs.node.worklist.work_items import WorkItems
from meshpacs.query.same_person import Ids, Patient, Reason, compare

Plans = Mapping[str, ErasurePlan]
"""The erasures that are signed together, by Study Instance UID."""


class _Traces(NamedTuple):
    """The decisions, worklist entries and work items that name one patient."""

    decisions: set[PatientLink]
    entries: set[EntryFile]
    item_days: dict[str, str]
    """The day of each work item, by its UID."""


class PatientTraces(Component):
    _context: NodeContext
    _patients: Patients
    _ownership: Ownership
    _store: NoteStore
    _decisions: NodeDecisions
    _work_items: WorkItems

    async def preview(self, plan: ErasurePlan) -> TracesView:
        """The links, entries and work items that name a study's patients, and which would go."""
        links = self._patients.links
        plans = {plan.study_uid: plan}
        entries = await trio.to_thread.run_sync(entry_files, self._context.home)
        items = await self._work_items.subjects()
        if not (entries or items or links.all() or links.rejected()):
            return TracesView()
        today = f"{datetime.now(UTC).astimezone():%Y%m%d}"
        is_whole = await self._context.executor.read(self._is_gone, plans, plan.study_uid)
        decisions: set[PatientLink] = set()
        removed_decisions: set[PatientLink] = set()
        naming_entries = {entry for entry in entries if entry.study_uid == plan.study_uid}
        removed_entries: set[EntryFile] = set()
        kept_items: set[str] = set()
        if is_whole:  # the study's own entries and work items go with it
            removed_entries |= naming_entries
            items = {uid: item for uid, item in items.items() if item.study_uid != plan.study_uid}

        for person in await self._patients.people_in(plan.study_uid):
            traces = self._traces_of(person.patient, entries, items)
            decisions |= traces.decisions
            naming_entries |= traces.entries
            # `_is_last` asks all members, so it comes last.
            if is_whole and any(traces) and await self._is_last(plans, person):
                # The patient is erased, too. Only what is scheduled for today or later stays.
                removed_decisions |= traces.decisions
                removed_entries |= {entry for entry in traces.entries if entry.date < today}
                kept_items |= {uid for uid, day in traces.item_days.items() if day >= today}
            else:
                kept_items.update(traces.item_days)
        return TracesView(
            decisions_removed=len(removed_decisions),
            decisions_kept=len(decisions - removed_decisions),
            entries_removed=_accessions(removed_entries),
            entries_kept=_accessions(naming_entries - removed_entries),
            work_items_kept=tuple(sorted(kept_items)),
        )

    def _traces_of(
        self, patient: StudyPatient, entries: Iterable[EntryFile], items: Mapping[str, Subject]
    ) -> _Traces:
        def is_meant(named: Patient) -> bool:
            has_same_id = named.number == patient.number
            return has_same_id and compare(named, patient, Ids.ONE_ISSUER).is_probable_and_no_twin

        return _Traces(
            decisions=set(self._patients.links.with_name_of(patient)),
            entries={entry for entry in entries if is_meant(entry.patient)},
            item_days={uid: item.day for uid, item in items.items() if is_meant(item.patient)},
        )

    async def sign(self, erasures: Sequence[ErasurePlan]) -> None:
        """Sign the notes about the patients who have no study after these erasures.

        Call it before the erasures are signed: the notes count only with them, so a crash in
        between does no harm.
        """
        plans = {erasure.study_uid: erasure for erasure in erasures}
        erased = self._decisions.erased_patients
        people: dict[PatientErasure, list[Person]] = {}
        for uid in await self._context.executor.read(self._gone, plans, plans):
            for person in await self._with_former_ids(uid):
                people.setdefault(erased.describe(person.patient, uid), [person])
                for former in self._decisions.identities.former(person.patient):
                    as_former = self._patients.person(
                        replace(person.study, record=record_of(former))
                    )
                    people[erased.describe(former, uid)] = [person, as_former]
        for erased_patient, named in (await self._decisions.named_in_stores(people)).items():
            if all([await self._is_last(plans, person) for person in people[erased_patient]]):
                own = people[erased_patient][-1].patient
                of_twins = Reason.GIVEN_NAME, Reason.MISTYPED_GIVEN_NAME
                twins = (other for other in named if compare(own, other, Ids.LINKED) in of_twins)
                spared = frozenset(mark for twin in twins for mark in erased.marks(twin))
                await erased.sign([replace(erased_patient, spared=spared - erased_patient.marks)])

    async def _with_former_ids(self, study_uid: str) -> list[Person]:
        """A study's patients, also as they were before a correction that gave them another ID."""
        context = self._context
        people = await self._patients.people_in(study_uid)
        rules = await context.executor.read(context.archive.corrections.of, study_uid)
        former = []
        for person, rule in product(people, rules):
            study = replace(person.study, record={**person.study.record, **rule.old_values})
            old = patient_in(study.record)
            new = person.patient
            renumbered = replace(new, patient_name=old.patient_name, birth_date=old.birth_date)
            has_only_new_id = bool(new.patient_name) and renumbered == new
            is_same = has_only_new_id or compare(old, new, Ids.LINKED) is Reason.EQUAL
            if is_same and old.number != new.number:
                former.append(self._patients.person(study))
        return people + former

    async def _is_last(self, plans: Plans, person: Person) -> bool:
        if (uids := await self._patients.all_study_uids(person)) is None:
            return False
        return await self._context.executor.read(self._gone, plans, uids) == uids

    def _gone(self, plans: Plans, study_uids: Collection[str]) -> list[str]:
        return list(filter(partial(self._is_gone, plans), study_uids))

    def _is_gone(self, plans: Plans, study_uid: str) -> bool:
        """Whether nothing of a study is left after these erasures. Runs in a worker thread."""
        left = {
            entry for entries in self._ownership.origins(study_uid).values() for entry in entries
        }
        if plan := plans.get(study_uid):
            return not plan.owners and left <= set(plan.covered)
        # A holder may not have heard of an earlier erasure yet.
        erasure = self._store.erased(study_uid, self._context.node, restricted=False)
        return erasure is not None and not left


def _accessions(entries: Iterable[EntryFile]) -> tuple[str, ...]:
    return tuple(sorted(entry.accession for entry in entries))
