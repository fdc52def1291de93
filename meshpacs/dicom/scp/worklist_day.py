"""The examinations of one day, as the page and `meshpacs schedule list` show them."""

from collections import Counter
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, first_text, stripped_text, tag_of
from meshpacs.dataset.dates import parse_da
from meshpacs.dicom.scp import worklist_files
from meshpacs.dicom.scp.modality_worklist import Worklist, with_timeout
from meshpacs.dicom.scp.worklist_entries import (
    Entry,
    Identifiers,
    entry_of,
    former_accessions,
    json_entry,
)
from meshpacs.node.patients.person import PERSON_TAGS, Person, study_uid_of
from meshpacs.node.patients.timeline import Timeline, find_timelines, has_only_attachments
from meshpacs.node.patients.views import NotAsked, Unsought
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.mpps_status import PerformedStep, Progress
from meshpacs.node.worklist.performed_steps import PerformedSteps
from meshpacs.query.merge import Match

PAGE_ROWS = 100
"""Examinations whose priors are searched at once, and that the page shows."""

BODY_PART = tag_of("BodyPartExamined")
DESCRIBING = (tag_of("StudyDescription"), tag_of("RequestedProcedureDescription"), BODY_PART)
"""The attributes that say what is examined."""


class Examination(Frozen):
    """A scheduled step with its performed steps, or a performed step without a worklist entry."""

    step: worklist_files.Step
    progress: Progress
    has_entry: bool = True
    shares_accession: bool = False
    """Another study of the patient is scheduled with the same accession number."""

    def studies(
        self, node: NodeService, timeline: Timeline
    ) -> tuple[list[str], list[Match], list[Match]]:
        """Sort the patient's studies by their relation to this examination.

        Returns the UIDs of the examination's own studies, normally one once it has images; the
        studies with its attachments; and the priors that are certain or matching.
        """
        performed = (step.orders[0].study_uid for step in self.progress.steps)
        uids = {first_text(self.step.record, worklist_files.STUDY_UID), *performed}
        entry = entry_of(self.step)
        former = former_accessions(self.step)
        own = list[str]()
        attached = list[Match]()
        priors = list[Match]()
        for match in timeline.for_reading():
            # Some modalities keep only the accession number.
            accession = stripped_text(match.record, worklist_files.ACCESSION_NUMBER)
            is_ordered = node.node in match.holders and entry.accession == accession != ""
            # A former number may have been a prior's, so it counts only for attachments.
            was_ordered = node.node in match.holders and accession in former
            if study_uid_of(match) in timeline.matching:
                priors.append(match)
            elif study_uid_of(match) in uids:
                own.append(study_uid_of(match))
            elif (is_ordered or was_ordered) and has_only_attachments(match):
                attached.append(match)
            elif is_ordered and not self.shares_accession:
                own.append(study_uid_of(match))
            else:
                priors.append(match)
        return own, attached, priors


class Day(Frozen):
    examinations: list[Examination]
    """The examinations, by time. Entries without a date appear on all days."""
    counts: Counter[str]
    """The number of examinations for each date.

    For other days, the worklist entries are counted.
    """
    unusable: int


async def read_day(worklist: Worklist, performed: PerformedSteps, day: str) -> Day:
    """The examinations of a day (DA).

    Raises:
        Unavailable: the worklist's folder cannot be read.
    """
    listing = await with_timeout(worklist.everything)
    begun = await performed.of_day(day)

    def work() -> Day:
        entries = list(map(Examination, listing.steps, worklist.progress(listing.steps)))
        linked = {step.uid for entry in entries for step in entry.progress.steps}
        entries += [_without_entry(step) for step in begun if step.uid not in linked]
        dates = [_day_of(entry.step) for entry in entries]
        found = [entry for entry, its in zip(entries, dates, strict=True) if its in (day, "")]
        found.sort(key=lambda entry: entry.step.scheduled.start)
        studies = {
            (_order_of(step), first_text(step.record, worklist_files.STUDY_UID))
            for step in listing.steps
        }
        orders = Counter(order for order, _ in studies)
        found = [
            replace(entry, shares_accession=orders[_order_of(entry.step)] > 1) for entry in found
        ]
        return Day(found, Counter(dates), len({problem.file for problem in listing.unusable}))

    return await trio.to_thread.run_sync(work)


def key_of(step: worklist_files.Step) -> str:
    """A key that identifies a step in URLs without naming the patient.

    It changes when the step's patient or order changes.
    """
    return sha256(repr((step.scheduled.patient, step.scheduled.order)).encode()).hexdigest()[:32]


async def find_scheduled(node: NodeService, name: str) -> worklist_files.Step:
    """The step with this key or accession number.

    Raises:
        LocalFault: there is none, or several patients have it.
        Unavailable: the worklist's folder cannot be read.
    """
    listing = await with_timeout(
        Worklist.of(node.context.home, node.context.config.config).everything
    )
    steps = [
        step
        for step in listing.steps
        if name.strip().casefold() in {key_of(step), entry_of(step).accession.casefold()} - {""}
    ]
    if not steps:
        raise LocalFault(
            "The worklist has no such examination.",
            "It may have been changed or cancelled. Look it up again.",
        )
    if len({step.scheduled.patient for step in steps}) > 1:
        raise LocalFault(
            "Several patients are scheduled with this accession number.",
            "Choose the examination on the page, under Scheduled.",
        )
    return steps[0]


def as_study(step: worklist_files.Step, node: NodeService) -> Match:
    """The study that a step will become."""
    tags = (*PERSON_TAGS, worklist_files.STUDY_UID, worklist_files.ACCESSION_NUMBER, *DESCRIBING)
    record = {tag: step.record.get(tag, ()) for tag in (*tags, tag_of("PatientSex"))}
    record[tag_of("StudyDescription")] = (entry_of(step).description,)
    if not stripped_text(record, ISSUER_OF_PATIENT_ID):
        record[ISSUER_OF_PATIENT_ID] = (node.patients.own_issuer,)
    return Match(record, (node.node,), origin=node.node)


async def timelines_of(examinations: Sequence[Examination], node: NodeService) -> list[Timeline]:
    """The timeline of each examination's patient.

    No other clinic is asked about a patient who is restricted, or lacks a required consent.
    """
    people = [
        node.patients.scheduled_person(as_study(examination.step, node))
        for examination in examinations
    ]
    restricted = await node.recipients.restricted_patients(
        [n for person in people for n in person.numbers]
    )
    others = tuple(node.context.other_archives())

    async def not_asked_about(person: Person) -> NotAsked | None:
        view = await node.consents.if_required(person.patient.patient_id)
        if others and view is not None and view.consent is None:
            return NotAsked(Unsought.NO_CONSENT, others)
        is_restricted = others and not restricted.isdisjoint(person.numbers)
        return NotAsked(Unsought.RESTRICTED, others) if is_restricted else None

    reasons = [await not_asked_about(person) for person in people]
    shared = [person for person, why in zip(people, reasons, strict=True) if why is None]
    from_mesh = iter(await find_timelines(node.patients, shared))
    found = []
    for person, why in zip(people, reasons, strict=True):
        if why is not None:
            found += await find_timelines(node.patients, [person], why)
        else:
            timeline = next(from_mesh)
            withholding = await node.naming.withholding(timeline.person.described)
            found.append(replace(timeline, withholding=withholding))
    return found


def _order_of(step: worklist_files.Step) -> tuple[object, str]:
    return step.scheduled.patient, first_text(step.record, worklist_files.ACCESSION_NUMBER)


def _day_of(step: worklist_files.Step) -> str:
    day = entry_of(step).date
    return day.replace(".", "") if parse_da(day) else ""


def _without_entry(step: PerformedStep) -> Examination:
    patient = step.patient
    order = step.orders[0]
    entry = Entry(
        patient.patient_name, patient.number, patient.birth_date, step.sex, step.start_date,
        step.start_time, step.modality, step.station, step.description, order.accession,
    )  # fmt: skip
    record = worklist_files.json_record(json_entry(entry, Identifiers(order.study_uid)))
    return Examination(
        worklist_files.Step(Path(), record), Progress(step.state, (step,)), has_entry=False
    )
