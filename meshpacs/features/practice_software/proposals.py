"""Proposes to correct studies as the practice software has announced, and does so for staff.

A message only leaves an `Announcement`. Proposals are derived from the announcements and the
studies, again whenever either changes, so the order of message and images makes no difference.

A change that staff have dismissed or undone, or whose study they have corrected since, is not
proposed again. Only a further change in the practice software is.

If staff dismiss the proposal of a new Patient ID, a worklist entry with that ID gets a new Study
Instance UID.

After a confirmed change, the page and `find` find the patient by the former ID. After a merge, so
do C-FIND, QIDO-RS, C-GET, C-MOVE, `export` and links to the viewer.

A later study with a reused temporary ID is not taken for the surviving patient's: its results go to
that ID, and it follows the next merge. If the ID was merged into two patients, only the page and
`find` find them by it. A merge from before a rotation of the node's key is undone by undoing each
study's correction, and unlinking the ID.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import trio

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.patient_id import may_be
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import Worker
from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.features.practice_software.patient_changes import (
    PatientChange,
    Spelling,
    change_in,
    spelling_in,
    update_entries,
)
from meshpacs.features.practice_software.studies import (
    messages_about,
    own_studies_with,
    studies_with,
)
from meshpacs.node.core.study_changes import POLL_S, Changed, StudyChanges
from meshpacs.node.corrections.linked_patients import changed_values
from meshpacs.node.decisions.identity_notes import ConfirmedChange, is_described_by
from meshpacs.node.decisions.resolver import Outcome, Resolver, Subject
from meshpacs.node.patients.person import is_unidentified, patient_in, study_uid_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.announced_changes import Announcement, Proposal
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.node.worklist.practice_file import KEPT_S, Source, name_for
from meshpacs.node.worklist.refused_messages import not_waiting
from meshpacs.query.merge import Match
from meshpacs.query.same_person import Ids, compare


class _Derived(NamedTuple):
    proposal: Proposal
    steps: list[Announcement]


# ---------------------------------------------------------------- announcements


async def propose(node: NodeService, change: PatientChange) -> None:
    """Keep a change for the patient's studies, including those that are still to come.

    Call it before `update_worklist`: later images have the data that the entries have now.
    """
    store = node.practice_store
    number = change.old.number
    earlier = await store.changes.announcements_naming(number)
    studies = await own_studies_with(node, PATIENT_ID, number)
    sex = change.values.get("sex", "")
    expected = await _expected_patients(node, change)
    meant = _meant(node, change, list(map(spelling_in, studies)), expected)
    meant += _meant(node, change, [(patient, sex) for patient in expected], expected)
    former = {
        spelling[0] for spelling in meant if changed_values(spelling, change.spelling(spelling))
    }
    if not change.has_new_id:  # most updates change nothing, or repeat the last one
        last = earlier[-1] if earlier else None
        is_repeated = last and last.values == change.values and former <= last.former
        if is_repeated or not (former or earlier):
            return
    await _announce(node, change, former, store.now_s(), studies)


def _meant(
    node: NodeService,
    change: PatientChange,
    known: list[Spelling],
    expected: Collection[StudyPatient],
) -> list[Spelling]:
    """Those of the patients with a change's former ID that it is about."""
    own = node.patients.own_issuer
    issuer = change.old.issuer or own
    # Many modalities drop the sender's issuer, so that their studies get this clinic's.
    alike = [(p, sex) for p, sex in known if p.issuer in (issuer, own, "") and change.resembles(p)]
    # An unknown patient of an emergency gets both another name and another birth date.
    with_id = [(p, sex) for p, sex in known if p.issuer in (issuer, "")]
    likely = [
        (p, sex)
        for p, sex in with_id
        if is_unidentified(p) or any(is_described_by(p, patient) for patient in expected)
    ]
    return alike or likely or ([] if expected else with_id)  # any other may be from a CD


async def _expected_patients(node: NodeService, change: PatientChange) -> set[StudyPatient]:
    """The patients with a change's former ID whose images or orders may still come."""
    store = node.practice_store
    number = change.old.number
    entries = await trio.to_thread.run_sync(entry_files, node.context.home)
    found = {entry.patient for entry in entries if entry.patient.number == number}
    found |= {
        order.patient
        for order in await store.orders.of_patients(number)
        if order.source == change.source
    }
    return found | await store.refused.patients(number)


async def _announce(
    node: NodeService,
    change: PatientChange,
    former: Collection[StudyPatient],
    received_s: float,
    studies: Iterable[Match],
) -> None:
    """Store an announcement. The present corrections of `studies` do not end it."""
    store = node.practice_store
    number = change.old.number
    uids = {
        *map(study_uid_of, studies),
        *(order.study_uid for order in await store.orders.of_patients(number)),
    }
    corrections = (
        correction.name for uid in uids for correction in node.decisions.identities.corrections(uid)
    )
    await store.changes.announce(
        Announcement(
            name=name_for("announcement", change.old, change.values, received_s),
            source=change.source,
            received_s=received_s,
            old=change.old,
            new=change.patient(change.old),
            values=change.values,
            is_merge=change.is_merge,
            former=frozenset(former),
            corrections=frozenset(corrections),
            studies=frozenset(uids),
        ),
        is_seen=bool(former)
        or any(row.former for row in await store.changes.announcements_naming(number)),
    )
    numbers = [number]
    for later in numbers:
        numbers += {
            row.old.number for row in await store.changes.announcements_naming(later)
        } - set(numbers)
    await refresh(node, numbers)


async def adopt(node: NodeService, proposal: Proposal) -> None:
    """Keep the announcement that a proposal implies."""
    change = _change_to(proposal.source, proposal, is_merge=proposal.kind == "link")
    studies = await own_studies_with(node, PATIENT_ID, proposal.old.number)
    await _announce(node, change, [proposal.old], proposal.received_s, studies)


def _change_to(source: Source, to: Proposal | ConfirmedChange, *, is_merge: bool) -> PatientChange:
    """The change that gives the old patient of a proposal the new data."""
    new = to.new
    values = {"patient_id": new.number, "patient_name": new.patient_name, "issuer": new.issuer}
    values["birth_date"] = new.birth_date
    if to.new_sex != to.old_sex:
        values["sex"] = to.new_sex
    old = replace(to.old, issuer="") if to.old.issuer == new.issuer else to.old
    return PatientChange(source, old, values, is_merge)


def _is_about(node: NodeService, announcement: Announcement, patient: StudyPatient) -> bool:
    """Whether an announcement means a patient who has its former Patient ID."""
    change = change_in(announcement)
    former = announcement.former
    issuers = {node.patients.own_issuer, *(person.issuer for person in (change.old, *former))}
    if patient.issuer and patient.issuer not in issuers:
        return False
    if any(compare(patient, person, Ids.ONE_ISSUER).is_consistent for person in former):
        return True
    if not change.has_new_id:
        return False
    if not former:
        return change.is_merge or change.resembles(patient)
    renamed = replace(announcement.new, number=patient.number)
    return any(is_described_by(patient, person) for person in (*former, renamed))


def _dismissal(announcement: Announcement, patient: StudyPatient) -> str:
    """Identifies a dismissed announcement in the signed note about its removal."""
    return f"proposal {name_for(announcement.name, patient)}"


async def _about_predecessors(node: NodeService, patient: StudyPatient, study_uid: str) -> set[str]:
    """The announcements about earlier unidentified patients who had this one's temporary ID.

    A study belongs to the first change of the ID that has known it. If none has, it belongs to the
    last one, unless the ID was ordered for again since.
    """
    if not is_unidentified(patient):
        return set()
    store = node.practice_store
    announced = await store.changes.announcements(patient.number)
    ends = [at for at, step in enumerate(announced) if change_in(step).has_new_id]
    if knowing := [at for at in ends if study_uid in announced[at].studies]:
        ends = ends[: ends.index(knowing[0])]
    elif not await _is_in_use_again(node, patient.number):
        ends = ends[:-1]
    return {step.name for step in announced[: ends[-1] + 1]} if ends else set()


async def _is_in_use_again(node: NodeService, number: str) -> bool:
    """Whether an order for a Patient ID was sent after the last change of that ID."""
    store = node.practice_store
    orders = await store.orders.of_patients(number)
    return not all(
        [await store.changes.later_ids(order.source, number, order.sent_s) for order in orders]
    )


async def _steps(
    node: NodeService, patient: StudyPatient, study_uid: str, *, of_chart: bool = False
) -> list[Announcement]:
    """The announcements that a study has still to follow, one after the other.

    With `of_chart`, those that the chart with its results has followed. No correction ends these.
    """
    corrections = {
        correction.name
        for correction in (() if of_chart else node.decisions.identities.corrections(study_uid))
        if is_described_by(patient, correction.received)
        or is_described_by(patient, correction.corrected)
    }
    of_others = await _about_predecessors(node, patient, study_uid)
    steps: list[Announcement] = []
    present = patient
    # Staff dismiss the patient of a search, who has the issuer that the files only imply.
    shown = replace(patient, issuer=patient.issuer or node.patients.own_issuer)

    def is_next(step: Announcement) -> bool:
        if step.name in of_others or node.access_changes.is_removed(_dismissal(step, shown)):
            return False
        if not steps:
            return corrections <= step.corrections and _is_about(node, step, patient)
        has_id = may_be(steps[-1].new.patient_id, step.old.patient_id)
        return (has_id and step.source == steps[-1].source) or _is_about(node, step, present)

    while True:
        after = steps[-1].name if steps else ""
        later = await node.practice_store.changes.announcements(present.number, after)
        if (step := next(filter(is_next, later), None)) is None:
            return steps
        steps.append(step)
        present = change_in(step).patient(present)


async def awaits_new_id(node: NodeService, patient: StudyPatient, study_uid: str) -> bool:
    """Whether staff have still to decide about another Patient ID for a study."""
    steps = await _steps(node, patient, study_uid)
    return bool(steps) and steps[-1].new.number != patient.number


async def contradicts_merge(node: NodeService, change: PatientChange) -> bool:
    """Whether a merge's former ID was merged into somebody else, and has not been used since."""
    store = node.practice_store
    number = change.old.number
    changes = [
        step
        for step in await store.changes.announcements_naming(number)
        if change_in(step).has_new_id
    ]
    if not (change.is_merge and changes and changes[-1].is_merge):
        return False
    last = changes[-1]
    survivor = change.patient(change.old).number
    if not (may_be(last.old.patient_id, change.old.patient_id) and last.studies):
        return False
    if survivor in (number, last.new.number, *await store.changes.later_ids(last.source, number)):
        return False
    studies = await own_studies_with(node, PATIENT_ID, number)
    is_removed = node.access_changes.is_removed
    is_dismissed = any(is_removed(_dismissal(last, patient_in(study.record))) for study in studies)
    has_new_study = not set(map(study_uid_of, studies)) <= last.studies
    return not (is_dismissed or has_new_study or await store.orders.of_patients(number))


async def as_announced(node: NodeService, patient: StudyPatient, study_uid: str) -> StudyPatient:
    """A patient as the practice software has them now, even if staff have not confirmed that."""
    for step in await _steps(node, patient, study_uid, of_chart=True):
        patient = change_in(step).patient(patient)
    return patient


# ---------------------------------------------------------------- proposals


async def _derive(node: NodeService, number: str) -> dict[str, _Derived]:
    """The proposals for a Patient ID, by name: one for each spelling of the patient."""
    studies = await own_studies_with(node, PATIENT_ID, number)
    spellings = [(spelling_in(study), study_uid_of(study)) for study in studies]
    found: dict[str, _Derived] = {}
    for old, uid in spellings or _survivors(node, number):
        steps = await _steps(node, old[0], uid)
        new = old
        for step in steps:
            new = change_in(step).spelling(new)
        keeps_id = new[0].patient_id == old[0].patient_id
        is_merge = not keeps_id and any(step.is_merge for step in steps)
        if not changed_values(old, new) or (keeps_id and not uid):
            continue
        kind = "link" if is_merge or not uid else "correction"
        last = steps[-1]
        name = name_for(*old, keeps_id)
        proposal = Proposal(name, last.source, kind, last.received_s, *old, *new)
        first, first_steps = found.setdefault(name, _Derived(proposal, steps))
        # A study that needs another change gets its own proposal once this one is settled.
        if uid and replace(first, study_uids=()) == proposal:
            uids = tuple(sorted((*first.study_uids, uid)))
            found[name] = _Derived(replace(first, study_uids=uids), first_steps)
    return found


def _survivors(node: NodeService, number: str) -> list[tuple[Spelling, str]]:
    """The patients with an ID that no study has, since a merge of 0.5.0 has only linked it."""
    corrected = {
        change.linked_us for change in node.decisions.identities.changes() if change.study_uid
    }
    merges = (
        merge for merge in node.patients.links.merges_into(number) if merge.at_us not in corrected
    )
    patients = (merge.patients[1] for merge in merges if merge.patients)
    return [
        ((patient, ""), "")
        for patient in patients
        if node.decisions.known_as(patient)[0].number == number
    ]


async def refresh(node: NodeService, numbers: Iterable[str]) -> None:
    """Derive the proposals for these Patient IDs again."""
    for number in numbers:
        async with node.practice_store.changes.proposing:
            derived = (await _derive(node, number)).values()
            await node.practice_store.changes.keep_announcements(
                [step for item in derived for step in item.steps]
            )
            await node.practice_store.changes.set_proposals(
                number, [item.proposal for item in derived]
            )


async def _waiting(node: NodeService, name: str) -> Proposal:
    for proposal in await node.practice_store.changes.proposals():
        if proposal.name == name and (
            found := (await _derive(node, proposal.old.number)).get(name)
        ):
            return found.proposal
    raise not_waiting()


async def dismiss(node: NodeService, proposal: Proposal) -> None:
    """End a proposal for good. Raises `LocalFault` at the limit of notes."""
    old = proposal.old
    uids = set()
    while found := (await _derive(node, old.number)).get(proposal.name):  # messages may repeat
        if found.proposal.new != proposal.new:
            break
        uids |= set(found.proposal.study_uids)
        for step in found.steps:
            await node.access_changes.remove(_dismissal(step, old))
    await refresh(node, [old.number])
    if proposal.new.number != old.number:  # the entries have the new ID, and the studies never will
        await node.decisions.detach(uids, proposal.new.number)


async def confirm(node: NodeService, name: str) -> Proposal:
    """Carry out a proposal, and return it.

    Raises:
        LocalFault: it is not waiting, or the correction is refused.
    """
    proposal = await _waiting(node, name)
    store = node.practice_store
    old = proposal.old
    new = proposal.new
    uids = proposal.study_uids
    values = changed_values((old, proposal.old_sex), (new, proposal.new_sex))
    here = await studies_with(node, PATIENT_ID, old.number)
    with_id = {study_uid_of(m) for m in here if patient_in(m.record).issuer == old.issuer}
    targets = [""] if uids and with_id == set(uids) else sorted(uids)  # "": all studies with the ID
    is_merge = proposal.kind == "link"
    correct = partial(node.patient_corrections.correct, is_merge=is_merge, keeps_person=is_merge)
    for uid in targets:  # a refused correction must leave no link
        await correct(uid, str(old.patient_id), values, confirmed=False)
    await _note_same_person(node, proposal, uids)
    for uid in targets:
        await correct(uid, str(old.patient_id), values, confirmed=True)
    await refresh(node, {old.number, new.number})
    reports = (message for message in await store.refused.waiting() if message.is_report)
    for message in await messages_about(store, reports, {old.number, new.number}):
        with suppress(LocalFault):  # it goes on waiting
            await store.refused.retry(message.name)
    return proposal


async def _note_same_person(node: NodeService, proposal: Proposal, uids: Collection[str]) -> None:
    """Sign that a correction keeps the person. Without this, it would withdraw their results."""
    notes = node.decisions.identities
    source = proposal.source
    linked_us = await _link(node, proposal)
    if not linked_us and is_described_by(proposal.old, proposal.new):
        return
    at_us = node.context.clock.wall()
    await node.practice_store.repeated.note_handled(_applied(at_us))
    for uid in uids or [""]:
        await notes.sign_change(
            ConfirmedChange(
                study_uid=uid,
                old=proposal.old,
                old_sex=proposal.old_sex,
                new=proposal.new,
                new_sex=proposal.new_sex,
                source=(source.format, source.application, source.facility),
                by=acting_user().name,
                at_us=at_us,
                linked_us=linked_us,
                earlier_corrections=notes.count_decisions(uid),
            )
        )


async def _link(node: NodeService, proposal: Proposal) -> Micros:
    """Link the IDs of a merge, or of a merged patient's new ID. Returns the link's time, or 0.

    Any other former ID stays unlinked, since it may rightly be another patient's.
    """
    links = node.patients.links
    old = proposal.old
    new = proposal.new
    was_merged = any(link.is_merge for link, _ in links.links_of(old))
    if old.patient_id == new.patient_id or not (proposal.kind == "link" or was_merged):
        return 0
    await node.match_decisions.keep_decision(old, new, acting_user().name, same=True, is_merge=True)
    return max(
        merge.at_us for merge in links.merges_into(new.number) if merge.first.number == old.number
    )


def _applied(confirmed_us: Micros) -> bytes:
    """The digest by which the store remembers that its orders have followed a confirmed change."""
    return bytes.fromhex(name_for("confirmed", confirmed_us))


# ---------------------------------------------------------------- following studies and decisions


class ProposalWatcher(Component):
    """Derives the proposals again when a study arrives or changes, and after each decision."""

    _node: NodeService

    def __post_init__(self) -> None:
        self._store = self._node.practice_store
        self._derived_from: dict[str, set[tuple[str, bool, int]]] = {}
        """The state of the studies of each Patient ID with a proposal, at the last pass."""
        self._may_be_dismissed = False
        self._node.access_changes.on_removals(self._note_removals)
        changes = StudyChanges(self._node.context.executor, self._follow_studies)
        self.worker = Worker("proposals", changes.poll, POLL_S, prepare=self._refresh_all)
        self._restored: set[Micros] = set()
        self._forgotten: set[Micros] = set()
        """The confirmed changes, and the undone ones, that the store is known to follow."""

    async def _refresh_all(self) -> None:
        context = self._node.context
        numbers = await self._store.changes.announced_ids()
        studies = await context.executor.read(context.archive.patient_studies, numbers)
        await refresh(self._node, {study.patient.number for study in studies if not study.former})

    async def _note_removals(self) -> None:
        """After a restore, members send this clinic's dismissals back."""
        self._may_be_dismissed = True

    async def _follow_studies(self, changed: Changed) -> None:
        if self._may_be_dismissed:
            self._may_be_dismissed = False
            await refresh(
                self._node,
                {proposal.old.number for proposal in await self._store.changes.proposals()},
            )
        if changed and (announced := await self._store.changes.announced_ids()):
            context = self._node.context
            studies = await context.executor.read(context.archive.study_patients, list(changed))
            numbers = {patient_in(r).number for study in studies.values() for r in study.records}
            await refresh(self._node, numbers & announced)

    async def reconcile(self, resolver: Resolver) -> None:
        """Forget undone changes, apply those that a restore has lost, and check the proposals."""
        notes = self._node.decisions.identities
        store = self._store
        oldest_us = (store.now_s() - KEPT_S) * SECOND
        for change in notes.changes(ended=True):
            if change.at_us > oldest_us and change.at_us not in self._forgotten:
                await store.changes.forget_change(
                    Source(*change.source), change.old.number, change.at_us / SECOND
                )
                await refresh(self._node, [change.old.number])
                self._forgotten.add(change.at_us)
        for change in notes.changes():
            if change.at_us > oldest_us and change.at_us not in self._restored:
                if not await store.repeated.was_handled(_applied(change.at_us)):
                    await self._apply_again(change, resolver)
                self._restored.add(change.at_us)
        numbers = {proposal.old.number for proposal in await store.changes.proposals()}
        now = await self._node.context.executor.read(self._states, numbers) if numbers else {}
        unchanged = {number for number in now if now[number] == self._derived_from.get(number)}
        await refresh(self._node, numbers - unchanged)
        self._derived_from = now

    def _states(self, numbers: Collection[str]) -> dict[str, set[tuple[str, bool, int]]]:
        """For each Patient ID, a value that changes with any decision about its studies."""
        found: dict[str, set[tuple[str, bool, int]]] = {}
        for study in self._node.context.archive.patient_studies(numbers):
            count = self._node.decisions.identities.count_decisions(study.study_uid)
            found.setdefault(study.patient.number, set()).add(
                (study.study_uid, study.former, count)
            )
        return found

    async def _apply_again(self, confirmed: ConfirmedChange, resolver: Resolver) -> None:
        """Give restored orders and entries their patient's new data, unless that was erased."""
        source = Source(*confirmed.source)
        at_s = confirmed.at_us / SECOND
        old, new = confirmed.old, confirmed.new
        found = await resolver.resolve(
            [(old, Subject("", patient, at_s)) for patient in (old, new)]
        )
        if Outcome.ERASED not in found.values():
            change = _change_to(source, confirmed, is_merge=confirmed.link is not None)
            if not await _steps(self._node, old, ""):  # or the backup is newer than the message
                if old.number != new.number:
                    await self._store.changes.note_new_id(source, old.number, new.number, at_s)
                await update_entries(self._node, replace(change, sent_s=at_s))
                await _announce(self._node, change, [old], at_s, ())
        await self._store.repeated.note_handled(_applied(confirmed.at_us))
