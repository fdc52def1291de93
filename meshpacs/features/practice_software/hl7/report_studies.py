"""Finds the study of a received report. The message must name both the study and its patient."""

from collections.abc import Collection

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, stripped_text, tag_of
from meshpacs.dataset.person_names import are_same_name, are_similar_names
from meshpacs.features.practice_software.hl7.codec import Code, Place, Refusal
from meshpacs.features.practice_software.hl7.sent_reports import SentReport
from meshpacs.features.practice_software.model import examinations
from meshpacs.features.practice_software.studies import (
    former_patients,
    grouped_orders,
    is_imported_before,
    own_studies_with,
)
from meshpacs.node.patients.person import patient_in, study_uid_of
from meshpacs.node.patients.timeline import has_only_attachments
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.practice_store import PlacedOrder, name_for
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


async def study_of(node: NodeService, report: SentReport, chosen: str) -> tuple[str, bool]:
    """The study of a report, and whether it has no other examination. Staff may have `chosen` it.

    Their choice is kept. A later report with the same order numbers may be about another
    examination, so it only fits that study, too. Among the studies that a report fits, a document
    number decides.

    Raises:
        NoStudy: there is none, or there are several.
    """
    store, sent, code = node.practice_store, report.numbers, Code.UNKNOWN_KEY_IDENTIFIER
    choice = name_for("chosen", report.patients[0].number, sent)
    earlier = await store.noted_study(choice)
    filed = await store.noted_study(report.document, report.parent, report.added_to)
    has_numbers = bool(sent.study_uid or sent.accession or sent.placer or sent.filler)
    is_named = chosen or has_numbers or filed
    if not (report.patients[0].number and is_named):
        place = report.place if report.patients[0].number else report.of_patient
        raise NoStudy(
            place, Code.REQUIRED_FIELD_MISSING, LocalFault("It is required, but missing.")
        )
    orders = await orders_for(node, report)
    uids = {
        chosen,
        earlier,
        filed * (not has_numbers),
        sent.study_uid,
        *(each.study_uid for each in orders),
    }
    accessions = {sent.accession, *(each.accession for each in orders)}
    accessions |= set() if sent.accession else {sent.placer, sent.filler}
    found = [
        m for each in sorted(accessions) for m in await own_studies_with(node, ACCESSION, each)
    ]
    grouped = {
        uid: accession
        for number in patient_ids(node, report)
        for uid, accession in sorted(await grouped_orders(node, number))
        if accession in accessions
    }
    own: dict[str, Match] = {}
    for uid in sorted(uids | grouped.keys() | {*map(study_uid_of, found)}):
        people = await own_studies_with(node, STUDY_INSTANCE_UID, uid)  # there may be two
        found += people
        if people and all([await _is_of_patient(node, report, each) for each in people]):
            own[uid] = people[0]
    sides = {uid: examinations.side_in(stripped_text(own[uid].record, DESCRIPTION)) for uid in own}
    for uid in own.keys() - {chosen} if not report.withdraws else ():
        is_other_side = uid not in uids and examinations.are_opposite(sides[uid], sent.side)
        if is_other_side or await _is_by_chance(node, own[uid], orders, is_named=uid in uids):
            found = [each for each in found if study_uid_of(each) != uid]
            del own[uid]
    own = {uid: m for uid, m in own.items() if uid in uids or not has_only_attachments(m)} or own
    studies = {
        uid: grouped.get(uid) or stripped_text(m.record, ACCESSION) for uid, m in own.items()
    }
    fitting = examinations.studies_for(sent, orders, studies, sides) | {earlier} & studies.keys()
    if chosen or (filed in studies and (filed in fitting or not has_numbers)):
        fitting = {chosen or filed}
    if len(fitting) == 1 and (uid := min(fitting)) in studies:
        if chosen and has_numbers:
            await store.note_study(choice, uid)
        return uid, len(examinations.answered(uid, studies[uid], orders, sides[uid])) < 2
    has_effect = not report.document if report.withdraws else report.contents
    if fitting & studies.keys() or (len(fitting) > 1 and has_effect):
        fault = LocalFault(
            "It is not certain which examination is meant.", "Choose the study, or send its UID."
        )
        raise SeveralStudies(report.place, code, fault)
    named = {*map(study_uid_of, found)}
    if named and (not studies or {sent.study_uid, *fitting} & named):
        fault = LocalFault(
            "The study has another Patient ID, name or birth date.",
            "If it is the same person, correct the study, and try again.",
        )
        raise NoStudy(report.of_patient, code, fault, named)
    fault = LocalFault("This clinic has no such study.", "The report waits for its images.")
    raise NoStudy(report.place, code, fault, named)


async def _is_by_chance(
    node: NodeService, study: Match, orders: Collection[PlacedOrder], *, is_named: bool
) -> bool:
    """Whether a study has an order's numbers only by a wrong worklist entry, or from elsewhere."""
    if orders and not is_named and await is_imported_before(node.context, study.record, orders):
        return True
    accession, number = (stripped_text(study.record, each) for each in (ACCESSION, PATIENT_ID))
    return await node.performed_steps.is_wrong_entry(study_uid_of(study), accession, number)


async def studies_of_patient(node: NodeService, report: SentReport) -> list[Match]:
    """This clinic's studies with any Patient ID of a report's patient."""
    numbers = patient_ids(node, report)
    return [e for number in numbers for e in await own_studies_with(node, PATIENT_ID, number)]


def patient_ids(node: NodeService, report: SentReport) -> list[str]:
    """All Patient IDs of a report's patient."""
    return sorted({e.number for each in report.patients for e in node.decisions.known_as(each)})


async def orders_for(node: NodeService, report: SentReport) -> list[PlacedOrder]:
    """The patient's orders that a report names, and those that share their accession numbers."""
    store, sent = node.practice_store, report.numbers
    orders = [e for number in patient_ids(node, report) for e in await store.orders_of(number)]
    return examinations.related(sent, orders)


async def _is_of_patient(node: NodeService, report: SentReport, study: Match) -> bool:
    people = [patient_in(study.record)]
    if report.withdraws:  # a report stays with a corrected study, and its sender does not know that
        people += await former_patients(node.context, study.record)
    return any(
        _is_patient(sent, stored, node.patients.own_issuer)
        for each in people
        for stored in node.decisions.known_as(each)
        for sent in report.patients
    )


def _is_patient(sent: StudyPatient, stored: StudyPatient, own_issuer: str) -> bool:
    """Whether the Patient IDs are equal, name or birth date agree, and neither contradicts.

    Many modalities drop the sender's issuer, so the study may have this clinic's issuer if both
    name and birth date agree.
    """
    names, days = (sent.patient_name, stored.patient_name), (sent.birth_date, stored.birth_date)
    agree = [are_same_name(*names) or are_similar_names(*names)] if all(names) else []
    agree += [days[0] == days[1]] if all(days) else []
    issuers = {each.issuer or own_issuer for each in (sent, stored)}
    is_certain = len(agree) >= len(issuers) and (len(issuers) == 1 or own_issuer in issuers)
    return sent.number == stored.number and is_certain and all(agree)
