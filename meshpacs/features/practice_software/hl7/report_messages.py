"""Applies ORU and MDM messages: stores, replaces and withdraws the reports of studies.

A withdrawn report is erased like a rejected image, so that no viewer at any clinic shows it.

A correction that names no stored report replaces the study's only one, unless the study was made
for several orders, or the two differ in both placer number and service. For 90 days, a withdrawal
also covers an earlier version that arrives late or waits for its images. Times of versions are
compared at the lesser precision. If they are equal, the status decides (preliminary, final,
corrected), then MSH-7, then the order of arrival.
"""

from collections.abc import Collection

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen, replace
from meshpacs.features.practice_software.hl7 import fields
from meshpacs.features.practice_software.hl7.codec import Code, Message, Place, Refusal
from meshpacs.features.practice_software.hl7.department_store import DepartmentStore
from meshpacs.features.practice_software.hl7.report_studies import (
    NoStudy,
    SeveralStudies,
    orders_for,
    patient_ids,
    studies_of_patient,
    study_of,
)
from meshpacs.features.practice_software.hl7.sent_reports import SentReport, read_reports
from meshpacs.features.practice_software.hl7.triage import triage_for
from meshpacs.features.practice_software.model.study_choice import Certain
from meshpacs.features.reports.reports import Reports
from meshpacs.features.reports.versions import NOTICES, Lineage, is_current
from meshpacs.features.reports.views import ReportStatus, ReportView
from meshpacs.node.erasure.reasons import EraseReason
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.practice_file import name_for

ENDED = "A later message has withdrawn this report."
NOT_STORED = "No stored report is withdrawn. If it still arrives, it has no effect."


class _Target(Frozen):
    """The study into which a report goes."""

    study: Certain
    is_outdated: bool
    """The document that replaces the report has arrived before it."""


class _NoAction(Frozen):
    reason: str


async def apply_reports(
    node: NodeService, reports: Reports, message: Message, arrival: fields.Arrival
) -> str:
    """Store the reports of a message, after each has found its study. Raises `Refusal`.

    Returns why the message needs no action; "" if it has had an effect.
    """
    store = node.practice_store
    triage = await triage_for(node, message)
    received_s = arrival.received_s or store.now_s()
    sent = list(read_reports(message, node.patients.own_issuer, triage, received_s))
    if arrival.study_uid and any(report.contents != sent[0].contents for report in sent):
        fault = LocalFault("The message has several reports.", "Have them sent one by one.")
        raise Refusal(sent[-1].place, Code.UNKNOWN_KEY_IDENTIFIER, fault)
    outcomes = []
    found = []
    source = fields.source_of(message.first("MSH"))
    for report in sent:
        later = await store.changes.later_ids(source, report.patients[0].number)
        patients = (
            *report.patients,
            *(replace(report.patients[0], number=number) for number in later),
        )
        placed = await _place(node, reports, replace(report, patients=patients), arrival)
        if isinstance(placed, _NoAction):
            outcomes.append(placed.reason)
        else:
            found.append((report, placed))
    stored: dict[str, object] = {}
    for report, target in found:
        study_uid = target.study.uid
        if not report.withdraws and (study_uid, report.contents) in stored.values():
            continue  # one report about several examinations in this study
        is_corrected = report.version.status is ReportStatus.CORRECTED and target.study.is_alone
        is_revision = report.is_edit or is_corrected
        if report.withdraws:
            is_revision = bool(arrival.study_uid)  # staff have chosen the study
        lineage = Lineage(
            parent=report.document_uid(study_uid, of_parent=True),
            is_revision=is_revision,
            beside=stored,
            has_number=bool(report.document),
            is_outdated=target.is_outdated,
            quoted=report.quoted,
            has_waited=arrival.received_s is not None,
        )
        outcomes.append(await _store(node, reports, report, study_uid, lineage, stored))
    if all(outcome == fields.NOT_FOR_IMAGING for outcome in outcomes):
        await DepartmentStore(store).count(source.application, fields.departments_in(message))
        return fields.NOT_FOR_IMAGING
    return "" if "" in outcomes else outcomes[0]


async def _place(
    node: NodeService, reports: Reports, report: SentReport, arrival: fields.Arrival
) -> _Target | _NoAction:
    """Where a report goes, or why it needs no action. Raises `Refusal` if it has to wait.

    A withdrawal is remembered, as its report may still come, or be waiting. Without a document
    number it covers only its own study, since the other knee's report may have the same numbers.
    """
    store = node.practice_store
    number = report.patients[0].number
    chosen = arrival.study_uid
    known = [
        end for number in patient_ids(node, report) for end in await store.repeated.ended(number)
    ]
    has_waited = arrival.received_s is not None
    ends = [end for end in known if report.is_ended_by(end, has_waited=has_waited)]
    try:
        certain = await study_of(node, report, chosen)
    except NoStudy as fault:
        if report.document or not isinstance(fault, SeveralStudies):
            if report.withdraws:
                await store.repeated.note_ended(number, report.ending(report.document))
            elif any(end.is_withdrawn for end in ends):
                return _NoAction(ENDED)
        return _NoAction(await _without_study(node, reports, report, fault))
    study_uid = certain.uid
    study = name_for(study_uid)
    ends = [
        end
        for end in ends
        if end.study == study or not (end.study or (chosen and not end.names[0]))
    ]
    if report.withdraws:
        ending = replace(report.ending(report.document), study="" if report.document else study)
        await store.repeated.note_ended(number, ending)
    elif any(end.is_withdrawn for end in ends):
        return _NoAction(ENDED)
    await _check_not_elsewhere(node, reports, report, study_uid)
    return _Target(certain, is_outdated=bool(ends))


async def _check_not_elsewhere(
    node: NodeService, reports: Reports, report: SentReport, study_uid: str
) -> None:
    """Raise `Refusal` if the document that a report ends is valid only in another study."""
    other = await node.practice_store.repeated.noted_study(report.ended_document)
    is_elsewhere = other not in ("", study_uid) and await _has_valid(reports, report, other)
    if is_elsewhere and not await _has_valid(reports, report, study_uid):
        elsewhere = LocalFault(
            "The report that this message replaces or withdraws is in the study {uid}.",
            "If it is wrong there, erase it, and try again. Or choose that study.",
        ).format(uid=other)
        raise Refusal(report.place, Code.UNKNOWN_KEY_IDENTIFIER, elsewhere)


async def _has_valid(reports: Reports, report: SentReport, study_uid: str) -> bool:
    """Whether a study has a valid version of the document that a report replaces or withdraws."""
    uid = report.document_uid(study_uid, of_parent=bool(report.parent))
    stored = [view for view in await reports.stored(study_uid) if view.document_uid == uid]
    return any(map(is_current, stored))


async def _without_study(
    node: NodeService, reports: Reports, report: SentReport, fault: NoStudy
) -> str:
    """Why a report without a study needs no action. Raises `Refusal` if it has to wait."""
    if isinstance(fault, SeveralStudies):
        raise fault
    if report.withdraws and await _is_filed(node, reports, report, fault.named):
        elsewhere = LocalFault(
            "The withdrawn report may be in a study that this message does not fit.",
            "Confirm any change of the patient, or choose the study.",
        )
        raise Refusal(report.place, fault.code, elsewhere) from fault
    if report.is_other and not await orders_for(node, report):
        return fields.NOT_FOR_IMAGING
    if report.withdraws:
        return NOT_STORED
    if report.contents:
        raise fault
    return fields.ONLY_NEWS


async def _store(
    node: NodeService,
    reports: Reports,
    report: SentReport,
    study_uid: str,
    lineage: Lineage,
    stored: dict[str, object],
) -> str:
    """Store a report, and note its UIDs in `stored`. Returns why nothing was stored, or ""."""
    version = replace(report.version, document_uid=report.document_uid(study_uid))
    before = await reports.stored(study_uid)
    own = [view for view in before if view.document_uid == version.document_uid]
    if report.is_obsolete and own and all(view.is_replaced for view in own):
        return fields.ONLY_NEWS
    contents = report.contents or _finalized(report, version, before)
    if report.withdraws:
        contents = [(report.place, NOTICES[False])]
    uids = []
    for place, content in contents:
        with fields.located(place, Code.DATA_TYPE_ERROR):
            uids.append(await reports.receive(study_uid, report.key, content, version, lineage))
        stored[uids[-1]] = study_uid, report.contents
    if report.document and not report.withdraws and any(uids):
        await node.practice_store.repeated.note_study(report.document, study_uid)
    if report.parent:
        ending = report.ending(report.parent)
        await node.practice_store.repeated.note_ended(report.patients[0].number, ending)
    if report.withdraws:
        await _erase_withdrawn(node, reports, study_uid)
        return "" if any(uids) else NOT_STORED
    if not uids:
        return fields.ONLY_NEWS
    return "" if any(uids) else ENDED


async def _erase_withdrawn(node: NodeService, reports: Reports, study_uid: str) -> None:
    """Erase a study's withdrawn reports like rejected images, so that no clinic shows them."""
    if withdrawn := [view.uid for view in await reports.stored(study_uid) if view.is_withdrawn]:
        await node.erasures.erase(
            study_uid, EraseReason.FAULTY, instances=withdrawn, rejected=True, confirmed=True
        )


def _finalized(
    report: SentReport, version: ReportView, stored: list[ReportView]
) -> list[tuple[Place, str | bytes]]:
    """The preliminary text that a message without content declares final (OBX-11 U, MDM^T03)."""
    if not version.status.is_final:
        return []
    drafts = [view for view in stored if view.status is ReportStatus.PRELIMINARY]
    drafts = [
        draft
        for draft in drafts
        if draft.document_uid in ("", version.document_uid) and not draft.is_replaced
    ]
    if (
        any(draft.is_pdf for draft in drafts)
        or (drafts and not report.confirms)
        or not (drafts or report.document)
    ):
        raise fields.missing(Place("OBX", 5))
    return [(report.place, draft.text) for draft in drafts[-1:]]


async def _is_filed(
    node: NodeService, reports: Reports, withdrawal: SentReport, named: Collection[str]
) -> bool:
    """Whether the report is in a study of the patient, or in one of the `named` ones.

    Staff may have chosen a study for it, or may not have confirmed a merge yet.
    """
    studies = await studies_of_patient(node, withdrawal)
    noted = await node.practice_store.repeated.noted_study(withdrawal.document)
    for uid in sorted({*named, noted, *map(study_uid_of, studies)} - {""}):
        stored = [
            report
            for report in await reports.stored(uid)
            if report.status is not ReportStatus.WITHDRAWN
        ]
        if any(report.document_uid == withdrawal.document_uid(uid) for report in stored):
            return True
    return False
