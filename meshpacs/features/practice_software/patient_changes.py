"""Follows a change of a patient in the practice software.

Worklist entries follow at once. Studies never do: a wrong merge would show two people as one. Staff
get a proposal; see `proposals.py`.

The node remembers a patient change for 90 days, or for 3 days if the clinic has never seen the
patient, and for longer while its proposal waits. During that time, a study that arrives with the
former data gets a proposal too, and a refused order gets the new data when it is tried again.
"""

from math import inf

import trio

from meshpacs.common.patient_id import PatientId, may_be
from meshpacs.common.structs import Frozen, field, replace
from meshpacs.dataset.attributes import (
    PATIENT_ID,
    stripped_text,
)
from meshpacs.dicom.scp.worklist_entries import Entry, Identifiers, update_entry
from meshpacs.features.practice_software.studies import (
    SEX,
    own_studies_with,
)
from meshpacs.node.patients.person import (
    patient_in,
)
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.announced_changes import Announcement
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.node.worklist.practice_file import Source
from meshpacs.query.merge import Match
from meshpacs.query.same_person import Ids, Reason, compare

Spelling = tuple[StudyPatient, str]
"""The patient of a study, and its Patient's Sex."""

_TOO_LITTLE_DATA = Reason.UNIDENTIFIED, Reason.PLACEHOLDER, Reason.PARTIAL_NAME, Reason.UNCONFIRMED


class PatientChange(Frozen):
    source: Source
    old: StudyPatient
    """The patient as the sender knew them. Only the Patient ID is certain to be given."""
    values: dict[str, str]
    """The new, checked values, by the fields of `Entry`. Other fields are unchanged."""
    is_merge: bool
    warnings: Identifiers = field(default_factory=Identifiers)
    """A pregnancy, and further allergies."""
    sent_s: float = inf
    """When it was sent. It does not change the patient of a later order of its sender."""

    def entry(self, old: Entry) -> Entry:
        """An entry after the change. It keeps its issuer unless the sender changes that."""
        new = replace(old, **self.values)
        return new if self.old.issuer not in ("", new.issuer) else replace(new, issuer=old.issuer)

    def patient(self, old: StudyPatient) -> StudyPatient:
        entry = Entry(old.patient_name, old.number, old.birth_date, issuer=old.issuer)
        return self.entry(entry).patient

    def spelling(self, old: Spelling) -> Spelling:
        patient, sex = old
        return self.patient(patient), self.values.get("sex", sex)

    @property
    def has_new_id(self) -> bool:
        return self.patient(self.old).patient_id != self.old.patient_id

    def resembles(self, patient: StudyPatient) -> bool:
        """Whether a patient has the old Patient ID, and a name or birth date of the message."""
        new = replace(Entry(**self.values).patient, number=self.old.number)
        return any(
            compare(patient, person, Ids.ONE_ISSUER).is_id_confirmed for person in (self.old, new)
        )


async def update_worklist(node: NodeService, change: PatientChange) -> None:
    """Apply a change to everything but the patient's studies."""
    former = change.old.patient_id
    surviving = change.patient(change.old).patient_id
    await keep_objections(node, former, surviving)
    if change.is_merge:  # studies keep the former ID until staff confirm the merge
        await keep_objections(node, surviving, former)
    await update_entries(node, change)


async def update_entries(node: NodeService, change: PatientChange) -> None:
    """Change the patient's worklist entries, performed steps, work items and orders.

    The orders are changed last, because they are needed to tell which entries are the patient's.
    """
    store = node.practice_store
    orders = await store.orders.of_patients(change.old.number)
    of_sender = {order.name for order in orders if order.source == change.source}

    is_update = not change.has_new_id
    later = {
        order.name
        for order in orders
        if is_update and order.name in of_sender and order.sent_s > change.sent_s
    }

    def is_meant(name: str, patient: StudyPatient) -> bool:
        has_id = may_be(patient.patient_id, change.old.patient_id)
        return has_id and (name in of_sender or change.resembles(patient))

    def update_files() -> None:
        for item in entry_files(node.context.home):
            if is_meant(item.file.stem, item.patient):
                entry = (lambda old: old) if item.file.stem in later else change.entry
                update_entry(node.context.home, item.file, entry, change.warnings)

    def changed(patient: StudyPatient) -> StudyPatient:
        is_ordered = any(
            order.name in of_sender
            and compare(order.patient, patient, Ids.ONE_ISSUER).is_id_confirmed
            for order in orders
        )
        return change.patient(patient) if is_ordered or is_meant("", patient) else patient

    await trio.to_thread.run_sync(update_files)
    for kept in (node.performed_steps, node.work_items):
        await kept.change_patient(change.old.number, changed)
    for order in orders:
        if is_meant(order.name, order.patient) and order.name not in later:
            await store.orders.save(replace(order, patient=change.patient(order.patient)))


async def keep_objections(node: NodeService, old: PatientId, new: PatientId) -> None:
    """Extend a patient's restriction and opt-out to a new Patient ID, before any image has it."""
    if new == old:
        return
    for objections in (node.restrictions, node.opt_outs):
        found = await objections.covering(old)
        if found and not await objections.covering(new):
            issuer = found[0].patient.issuer if new.issuer == old.issuer else ""
            is_withdrawal = all(objection.is_withdrawal for objection in found)
            await objections.add([replace(new, issuer=issuer)], is_withdrawal=is_withdrawal)


async def is_known(node: NodeService, patient_id: str) -> bool:
    """Whether this clinic has an order, an entry or a study with a Patient ID."""
    entries = await trio.to_thread.run_sync(entry_files, node.context.home)
    return bool(
        any(entry.patient.number == patient_id for entry in entries)
        or await node.practice_store.orders.of_patients(patient_id)
        or await own_studies_with(node, PATIENT_ID, patient_id)
    )


async def takes_used_id(node: NodeService, change: PatientChange) -> bool:
    """Whether a change gives a patient an ID under which its sender has ordered for another."""
    old, new = change.old, change.patient(change.old)

    async def ordered_for(patient: StudyPatient) -> list[StudyPatient]:
        orders = await node.practice_store.orders.of_patients(patient.number)
        people = (order.patient for order in orders if order.source == change.source)
        return [person for person in people if may_be(person.patient_id, patient.patient_id)]

    changed = new, *map(change.patient, await ordered_for(old))  # the message may have no name
    others = await ordered_for(new) if new.number != old.number else ()
    reasons = (compare(other, person, Ids.LINKED) for other in others for person in changed)
    return not all(reason.is_same_or(*_TOO_LITTLE_DATA) for reason in reasons)


async def with_survivor(node: NodeService, change: PatientChange) -> PatientChange:
    """A merge with the surviving patient's name and birth date, if its message lacks them."""
    if not change.is_merge or change.values.keys() >= {"patient_name", "birth_date"}:
        return change
    named = Entry(**change.values).patient
    orders = await node.practice_store.orders.of_patients(named.number)
    known = [order.patient for order in orders if order.source == change.source]
    if not known:
        studies = await own_studies_with(node, PATIENT_ID, named.number)
        patients = (patient_in(study.record) for study in studies)
        known = [
            patient
            for patient in patients
            if patient.issuer in (named.issuer, node.patients.own_issuer)
        ]
    if not known or not all(node.decisions.is_same(known[-1], patient) for patient in known):
        return change
    data = {"patient_name": known[-1].patient_name, "birth_date": known[-1].birth_date}
    return replace(change, values={key: text for key, text in data.items() if text} | change.values)


def change_in(announcement: Announcement) -> PatientChange:
    return PatientChange(
        announcement.source, announcement.old, announcement.values, announcement.is_merge
    )


async def changed_since(node: NodeService, source: Source, entry: Entry, since_s: float) -> Entry:
    """An entry after the changes of its patient that a sender has announced since a time."""
    for announcement in await node.practice_store.changes.announcements(entry.patient_id):
        is_later = announcement.source == source and announcement.received_s > since_s
        if is_later and may_be(entry.patient.patient_id, announcement.old.patient_id):
            return await changed_since(
                node, source, change_in(announcement).entry(entry), announcement.received_s
            )
    return entry


def spelling_in(study: Match) -> Spelling:
    return patient_in(study.record), stripped_text(study.record, SEX)
