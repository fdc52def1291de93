"""The examinations of one day, as the page and `meshpacs schedule list` show them."""

from collections import Counter
from datetime import UTC, datetime
from pathlib import Path

import trio

from meshpacs.common.structs import Frozen, asdict
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, first_text, stripped_text, tag_of
from meshpacs.dataset.dates import parse_da
from meshpacs.dicom.scp import worklist_files
from meshpacs.dicom.scp.modality_worklist import STEP_STATUS, Worklist, with_timeout
from meshpacs.dicom.scp.worklist_entries import Entry, entry_of, json_entry
from meshpacs.node.patients.person import PERSON_TAGS
from meshpacs.node.prefetch.appointments import DESCRIBING, Appointment
from meshpacs.node.prefetch.views import PriorsView
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.mpps_status import PerformedStep, Progress
from meshpacs.node.worklist.mpps_store import PerformedSteps
from meshpacs.query.merge import Match

ENDED = frozenset({"CANCELED", "CANCELLED", "COMPLETED", "DISCONTINUED", "DEPARTED"})
"""Values of Scheduled Procedure Step Status with which a RIS leaves an entry in its folder."""


class Examination(Frozen):
    """A scheduled step with its performed ones, or a performed step without an entry."""

    step: worklist_files.Step
    progress: Progress
    has_entry: bool = True

    def priors(self, node: NodeService, *other_uids: str) -> PriorsView | None:
        """The prefetched priors. `other_uids` are further UIDs under which its images may be."""
        performed = (each.orders[0].study_uid for each in self.progress.steps)
        scheduled = self.step.scheduled
        uids = (scheduled.order.study_uid, *performed, *other_uids)
        return node.prefetch.priors_of(uids, scheduled.patient.number)


class Day(Frozen):
    examinations: list[Examination]
    """The examinations, by time. Entries without a date appear on all days."""
    counts: Counter[str]
    """The examinations of this day, and the entries of other days, by date."""
    unusable: int


async def read_day(worklist: Worklist, performed: PerformedSteps, day: str) -> Day:
    """The examinations of a day (DA).

    Raises:
        Unavailable: the worklist's folder cannot be read.
    """
    listing, begun = await with_timeout(worklist.everything), await performed.of_day(day)

    def work() -> Day:
        entries = list(map(Examination, listing.steps, worklist.progress(listing.steps)))
        linked = {step.uid for each in entries for step in each.progress.steps}
        entries += [_without_entry(step) for step in begun if step.uid not in linked]
        days = [_day_of(each.step) for each in entries]
        found = [each for each, its in zip(entries, days, strict=True) if its in (day, "")]
        found.sort(key=lambda each: each.step.scheduled.start)
        return Day(found, Counter(days), len({each.file for each in listing.unusable}))

    return await trio.to_thread.run_sync(work)


def as_study(step: worklist_files.Step, node: NodeService) -> Match:
    """The study that a step will become."""
    tags = (*PERSON_TAGS, worklist_files.STUDY_UID, worklist_files.ACCESSION_NUMBER, *DESCRIBING)
    record = {tag: step.record.get(tag, ()) for tag in tags}
    record[tag_of("StudyDescription")] = (entry_of(step).description,)
    if not stripped_text(record, ISSUER_OF_PATIENT_ID):
        record[ISSUER_OF_PATIENT_ID] = (node.patients.own_issuer,)
    return Match(record, (node.node,), origin=node.node)


async def appointments(worklist: Worklist, node: NodeService) -> list[Appointment]:
    """The steps of all days that are still to be done. Raises as `read_day` does."""

    def work() -> list[Appointment]:
        return [
            Appointment(as_study(step, node), step.scheduled.start)
            for step in worklist.to_do(worklist.everything().steps)
            if first_text(step.item, STEP_STATUS).strip().upper() not in ENDED
        ]

    return await with_timeout(work)


async def day_json(worklist: Worklist, node: NodeService, typed: str) -> dict[str, object]:
    """A day's examinations as the admin API returns them, for a typed date or today."""
    day = worklist_files.read_moment(
        "DA", typed or f"{datetime.now(UTC).astimezone():%Y%m%d}", "The date"
    )
    performed = node.performed_steps
    found = await read_day(worklist, performed, day.replace(".", ""))
    await node.prefetch.catch_up()
    examinations = [
        asdict(entry_of(each.step))
        | {
            "study_uid": each.step.scheduled.order.study_uid,
            "state": each.progress.state,
            "has_entry": each.has_entry,
            "performed": [await performed.view(step) for step in each.progress.steps],
            "priors": each.priors(node),
        }
        for each in found.examinations
    ]
    return {"examinations": examinations, "unusable": found.unusable}


def _day_of(step: worklist_files.Step) -> str:
    day = entry_of(step).date
    return day.replace(".", "") if parse_da(day) else ""


def _without_entry(step: PerformedStep) -> Examination:
    patient, order = step.patient, step.orders[0]
    entry = Entry(
        patient.patient_name, patient.number, patient.birth_date, step.sex, step.start_date,
        step.start_time, step.modality, step.station, step.description, order.accession,
    )  # fmt: skip
    record = worklist_files.json_record(json_entry(entry, order.study_uid))
    return Examination(
        worklist_files.Step(Path(), record), Progress(step.state, (step,)), has_entry=False
    )
