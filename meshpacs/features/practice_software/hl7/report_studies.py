"""Looks up the studies that a received report may mean, and refuses it unless one is certain.

An imported study is not found by its accession number if it is over 30 days older than the order.
"""

from collections.abc import Collection, Sequence

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, stripped_text, tag_of
from meshpacs.features.practice_software.hl7.codec import Code, Place, Refusal
from meshpacs.features.practice_software.hl7.sent_reports import SentReport
from meshpacs.features.practice_software.model import examinations
from meshpacs.features.practice_software.model.study_choice import (
    Ambiguous,
    AwaitsImages,
    Candidate,
    Certain,
    Clues,
    Doubt,
    OtherPatient,
    choose_study,
    may_file,
)
from meshpacs.features.practice_software.studies import (
    former_patients,
    grouped_orders,
    is_imported_before,
    own_studies_with,
)
from meshpacs.node.patients.person import is_unidentified, patient_in, study_uid_of
from meshpacs.node.patients.timeline import has_only_attachments
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.placed_orders import PlacedOrder
from meshpacs.node.worklist.practice_file import name_for
from meshpacs.query.merge import Match
from meshpacs.query.order import ACCESSION

DESCRIPTION = tag_of("StudyDescription")


class NoStudy(Refusal):
    """No study of the patient that this clinic has fits a report."""

    def __init__(
        self, place: Place, code: Code, fault: LocalFault, named: Collection[str] = ()
    ) -> None:
        super().__init__(place, code, fault)
        self.named = named
        """The studies of any patient that have one of the report's numbers."""


class SeveralStudies(NoStudy):
    """A report fits several examinations."""


async def study_of(node: NodeService, report: SentReport, chosen: str) -> Certain:
    """The study of a report. If staff have `chosen` it, that is remembered for later versions.

    Raises:
        NoStudy: there is none, or there are several.
    """
    store = node.practice_store
    patient_id = report.patients[0].number
    missing = LocalFault("It is required, but missing.")
    if not patient_id:
        raise NoStudy(report.of_patient, Code.REQUIRED_FIELD_MISSING, missing)
    choice_name = name_for("chosen", patient_id, report.numbers)
    clues = Clues(
        sent=report.numbers,
        orders=await orders_for(node, report),
        chosen=chosen,
        chosen_earlier=await store.repeated.noted_study(choice_name),
        filed=await store.repeated.noted_study(report.document, report.parent, report.added_to),
        withdraws=report.withdraws,
        needs_study=not report.document if report.withdraws else bool(report.contents),
    )
    if not (chosen or clues.has_numbers or clues.filed):
        raise NoStudy(report.place, Code.REQUIRED_FIELD_MISSING, missing)
    choice = choose_study(clues, await _candidates(node, report, clues))
    match choice:
        case Certain(uid):
            if chosen and clues.has_numbers:
                await store.repeated.note_study(choice_name, uid)
            return choice
        case Ambiguous(reason):
            raise SeveralStudies(report.place, Code.UNKNOWN_KEY_IDENTIFIER, _explained(reason))
        case OtherPatient(named):
            fault = LocalFault(
                "The study has another Patient ID, name or birth date.",
                "If it is the same person, correct the study, and try again.",
            )
            raise NoStudy(report.of_patient, Code.UNKNOWN_KEY_IDENTIFIER, fault, named)
        case AwaitsImages(named):
            fault = LocalFault("This clinic has no such study.", "The report waits for its images.")
            raise NoStudy(report.place, Code.UNKNOWN_KEY_IDENTIFIER, fault, named)


def _explained(doubt: Doubt) -> LocalFault:
    if doubt is Doubt.OTHER_SIDE:
        return LocalFault(
            "It is not certain which examination is meant.",
            "The other side was ordered. Check the report, and choose the study.",
        )
    return LocalFault(
        "It is not certain which examination is meant.", "Choose the study, or send its UID."
    )


async def _candidates(node: NodeService, report: SentReport, clues: Clues) -> list[Candidate]:
    """This clinic's studies of any patient that have one of the UIDs or accession numbers."""
    grouped = {
        uid: accession
        for number in patient_ids(node, report)
        for uid, accession in sorted(await grouped_orders(node, number))
        if accession in clues.accessions
    }
    uids = clues.uids | grouped.keys()
    for accession in sorted(clues.accessions):
        uids.update(map(study_uid_of, await own_studies_with(node, ACCESSION, accession)))
    found = []
    for uid in sorted(uids):
        people = await own_studies_with(node, STUDY_INSTANCE_UID, uid)  # a match per patient
        if not people:
            continue
        record = people[0].record
        accession = stripped_text(record, ACCESSION)
        patient_id = stripped_text(record, PATIENT_ID)
        is_old = bool(clues.orders) and await is_imported_before(node.context, record, clues.orders)
        are_of_patient = [
            await is_of_patient(node, report.patients, person, withdraws=report.withdraws)
            for person in people
        ]
        candidate = Candidate(
            uid=uid,
            accession=grouped.get(uid, accession),
            side=examinations.side_in(stripped_text(record, DESCRIPTION)),
            is_of_patient=all(are_of_patient),
            is_wrong_entry=await node.performed_steps.is_wrong_entry(uid, accession, patient_id),
            is_old_import=is_old,
            has_only_attachments=has_only_attachments(people[0]),
        )
        found.append(candidate)
    return found


async def studies_of_patient(node: NodeService, report: SentReport) -> list[Match]:
    """This clinic's studies with any Patient ID of a report's patient."""
    numbers = patient_ids(node, report)
    return [
        study for number in numbers for study in await own_studies_with(node, PATIENT_ID, number)
    ]


def patient_ids(node: NodeService, report: SentReport) -> list[str]:
    """All Patient IDs of a report's patient."""
    patients = {*report.patients, *map(node.decisions.identities.latest, report.patients)}
    numbers = {alias.number for patient in patients for alias in node.decisions.known_as(patient)}
    for patient in filter(is_unidentified, report.patients):  # the order's numbers tell who it was
        numbers |= {later.number for later in node.decisions.identities.later_ids(patient.number)}
    return sorted(numbers)


async def orders_for(node: NodeService, report: SentReport) -> list[PlacedOrder]:
    """The patient's orders that a report names, and those that share their accession numbers."""
    store = node.practice_store
    sent = report.numbers
    orders = [
        order
        for number in patient_ids(node, report)
        for order in await store.orders.of_patients(number)
    ]
    return examinations.related(sent, orders)


async def is_of_patient(
    node: NodeService, patients: Sequence[StudyPatient], study: Match, *, withdraws: bool = False
) -> bool:
    """Whether a report's `patients` include a study's, perhaps under a linked or former ID."""
    present = patient_in(study.record)
    announced = node.decisions.identities.former(present)
    people = [present, *(patient for patient in announced if patient.number != present.number)]
    if withdraws:  # a report stays with a corrected study, and its sender does not know that
        people += await former_patients(node.context, study.record)
    return any(
        may_file(sent=sent, stored=stored, own_issuer=node.patients.own_issuer)
        for person in people
        for stored in node.decisions.known_as(person)
        for sent in patients
    )
