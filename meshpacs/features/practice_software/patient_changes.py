"""Follows a change of a patient in the practice software.

Worklist entries follow at once. Studies never do: a wrong merge would show two people as one. Staff
get a proposal, which becomes an ordinary correction or link when they confirm it.
"""

from contextlib import suppress
from math import inf

import trio

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, field, replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    stripped_text,
)
from meshpacs.dataset.person_names import are_same_name
from meshpacs.dicom.scp.worklist_entries import Entry, Identifiers, update_entry
from meshpacs.features.practice_software.studies import (
    SEX,
    messages_about,
    own_studies_with,
    studies_with,
)
from meshpacs.node.patients.patients import may_be
from meshpacs.node.patients.person import (
    BIRTH_DATE,
    are_same_at_one_issuer,
    patient_in,
    study_uid_of,
)
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.node.worklist.practice_store import Proposal, Source, name_for, not_waiting
from meshpacs.query.merge import Match
from meshpacs.query.naming import is_placeholder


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

    def resembles(self, patient: StudyPatient) -> bool:
        """Whether a patient has the old Patient ID, and a name or birth date of the message."""
        new = replace(Entry(**self.values).patient, number=self.old.number)
        return any(are_same_at_one_issuer(patient, each) for each in (self.old, new))


async def update_worklist(node: NodeService, change: PatientChange) -> None:
    """Change the patient's worklist entries, performed steps, work items and orders.

    The orders are changed last, because they are needed to tell which entries are the patient's.
    """
    await keep_objections(node, change.old.patient_id, change.patient(change.old).patient_id)
    home, store = node.context.home, node.practice_store
    orders = await store.orders_of(change.old.number)
    of_sender = {each.name for each in orders if each.source == change.source}

    is_update = change.patient(change.old).patient_id == change.old.patient_id
    later = {
        e.name for e in orders if is_update and e.name in of_sender and e.sent_s > change.sent_s
    }

    def is_meant(name: str, patient: StudyPatient) -> bool:
        has_id = may_be(patient.patient_id, change.old.patient_id)
        return has_id and (name in of_sender or change.resembles(patient))

    def update_entries() -> None:
        for each in entry_files(home):
            if is_meant(each.file.stem, each.patient):
                entry = (lambda old: old) if each.file.stem in later else change.entry
                update_entry(home, each.file, entry, change.warnings)

    def changed(patient: StudyPatient) -> StudyPatient:
        is_ordered = any(
            each.name in of_sender and are_same_at_one_issuer(each.patient, patient)
            for each in orders
        )
        return change.patient(patient) if is_ordered or is_meant("", patient) else patient

    await trio.to_thread.run_sync(update_entries)
    for kept in (node.performed_steps, node.work_items):
        await kept.change_patient(change.old.number, changed)
    for order in orders:
        if is_meant(order.name, order.patient) and order.name not in later:
            await store.save_order(replace(order, patient=change.patient(order.patient)))


async def keep_objections(node: NodeService, old: PatientId, new: PatientId) -> None:
    """Extend a patient's restriction and opt-out to a new Patient ID, before any image has it."""
    if new == old:
        return
    for objections in (node.restrictions, node.opt_outs):
        found = await objections.covering(old)
        if found and not await objections.covering(new):
            issuer = found[0].patient.issuer if new.issuer == old.issuer else ""
            is_withdrawal = all(each.is_withdrawal for each in found)
            await objections.add([replace(new, issuer=issuer)], is_withdrawal=is_withdrawal)


async def is_known(node: NodeService, patient_id: str) -> bool:
    """Whether this clinic has an order, an entry or a study with a Patient ID."""
    entries = await trio.to_thread.run_sync(entry_files, node.context.home)
    return bool(
        any(each.patient.number == patient_id for each in entries)
        or await node.practice_store.orders_of(patient_id)
        or await own_studies_with(node, PATIENT_ID, patient_id)
    )


async def takes_used_id(node: NodeService, change: PatientChange) -> bool:
    """Whether a change gives a patient an ID under which its sender has ordered for another."""
    old, new = change.old, change.patient(change.old)

    async def ordered_for(patient: StudyPatient) -> list[StudyPatient]:
        orders = await node.practice_store.orders_of(patient.number)
        people = (each.patient for each in orders if each.source == change.source)
        return [each for each in people if may_be(each.patient_id, patient.patient_id)]

    changed = new, *map(change.patient, await ordered_for(old))  # the message may have no name
    others = await ordered_for(new) if new.number != old.number else ()
    return any(_contradicts(other, each) for other in others for each in changed)


def _contradicts(one: StudyPatient, other: StudyPatient) -> bool:
    """Whether the names or the birth dates differ. Twins have only one of them in common."""
    names, days = (one.patient_name, other.patient_name), (one.birth_date, other.birth_date)
    differ = (all(names) and not are_same_name(*names)) or (all(days) and days[0] != days[1])
    return differ and not is_placeholder(one.patient_name)


async def propose(node: NodeService, change: PatientChange) -> None:
    """Make a proposal for each spelling of the patient in this clinic's studies that differs."""
    store, own = node.practice_store, node.patients.own_issuer
    issuer = change.old.issuer or own
    found = dict.fromkeys(
        map(spelling_in, await own_studies_with(node, PATIENT_ID, change.old.number))
    )
    await _follow_proposals(node, change)
    if change.is_merge and not found:  # an earlier merge may have linked studies with this ID
        named = replace(change.patient(change.old), number=change.old.number, issuer=own)
        found = dict.fromkeys([(named, "")] if node.decisions.known_as(named)[1:] else [])
    # Many modalities drop the sender's issuer, so that their studies get this clinic's.
    meant = [(p, sex) for p, sex in found if p.issuer in (issuer, own) and change.resembles(p)]
    # An unknown patient of an emergency gets both another name and another birth date.
    for old, sex in meant or [(p, sex) for p, sex in found if p.issuer == issuer]:
        new = change.patient(old)
        kind = "link" if change.is_merge and new.patient_id != old.patient_id else "correction"
        proposal = Proposal(
            name_for(old, sex, new.patient_id == old.patient_id), change.source, kind,
            store.now_s(), old, sex, new, change.values.get("sex", sex),
        )  # fmt: skip
        if _differences(proposal):
            await store.propose(proposal)
        else:  # the sender may have taken a change back
            await store.remove([proposal.name])


async def _follow_proposals(node: NodeService, change: PatientChange) -> None:
    """Apply a change to the waiting proposals that have given studies the ID that it is about."""
    for each in await node.practice_store.proposals():
        if each.old.number != each.new.number == change.old.number and each.source == change.source:
            new = replace(each, new=change.patient(each.new))
            if new.new.number == new.old.number:  # the sender has taken it back
                await node.practice_store.remove([each.name])
            else:
                await node.practice_store.propose(new)


async def confirm(node: NodeService, name: str) -> Proposal:
    """Carry out a proposal, and return it.

    Raises:
        LocalFault: it is not waiting, its studies have changed, or the correction is refused.
    """
    proposal = next((p for p in await node.practice_store.proposals() if p.name == name), None)
    if proposal is None:
        raise not_waiting()
    old, values = proposal.old, _differences(proposal)
    uids = {
        study_uid_of(each)
        for each in await own_studies_with(node, PATIENT_ID, old.number)
        if spelling_in(each) == (old, proposal.old_sex)
    }
    if not uids and not (proposal.kind == "link" and node.decisions.known_as(old)[1:]):
        raise LocalFault("No study still has this patient's former data.", "Dismiss this one.")
    if proposal.kind == "link":
        await node.patients.keep_decision(
            old, proposal.new, acting_user().name, same=True, is_merge=True
        )
        store, numbers = node.practice_store, {old.number, proposal.new.number}
        reports = (each for each in await store.refused() if each.is_report)
        for each in await messages_about(store, reports, numbers):  # a link changes no study
            with suppress(LocalFault):  # it goes on waiting
                await store.retry(each.name)
    else:
        here = await studies_with(node, PATIENT_ID, old.number)
        with_id = {study_uid_of(m) for m in here if patient_in(m.record).issuer == old.issuer}
        for uid in [""] if with_id == uids else sorted(uids):  # "": all studies with the ID
            await node.patient_corrections.correct(uid, str(old.patient_id), values, confirmed=True)
    await node.practice_store.remove([name])
    return proposal


def spelling_in(study: Match) -> tuple[StudyPatient, str]:
    """The patient of a study, and its Patient's Sex."""
    return patient_in(study.record), stripped_text(study.record, SEX)


def _differences(proposal: Proposal) -> dict[int, str]:
    """The new values by their tags. A name that a modality has only put in capitals is the same."""
    old, new = proposal.old, proposal.new
    pairs = {
        PATIENT_ID: (old.number, new.number),
        ISSUER_OF_PATIENT_ID: (old.issuer, new.issuer),
        BIRTH_DATE: (old.birth_date, new.birth_date),
        SEX: (proposal.old_sex, proposal.new_sex),
    }
    if old.patient_name.rstrip("^").casefold() != new.patient_name.casefold():
        pairs[PATIENT_NAME] = old.patient_name, new.patient_name
    return {tag: after for tag, (before, after) in pairs.items() if before != after}
