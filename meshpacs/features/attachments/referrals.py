"""Gives the referrals of a worklist entry to its new patient, when staff have changed the entry.

A referral is a study of its own, with the patient and the accession number that its entry had when
it was attached. It follows by an ordinary correction, which is audited and can be undone.

If both values change at once, the entry is another examination, and the referral stays.
"""

from meshpacs.archive.index.stored_corrections import MANUFACTURER
from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Level,
    stripped_text,
)
from meshpacs.dicom.scp.worklist_entries import Entry, entry_of, former_accessions
from meshpacs.dicom.scp.worklist_files import ACCESSION_NUMBER, MODALITY, Step
from meshpacs.node.patients.person import BIRTH_DATE, PERSON_TAGS, SEX, patient_in, study_uid_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.query.query import Query
from meshpacs.query.same_person import Ids, compare, contradicts

_RETURNED = tuple(sorted({*PERSON_TAGS, STUDY_INSTANCE_UID, MANUFACTURER, MODALITY}))


async def move_referrals(node: NodeService, before: Entry, step: Step) -> None:
    """Correct the referrals of an entry that was `before`, and has been saved as `step`.

    An entry with another person and another accession number is another examination, so the
    referrals stay with their patient then.

    Raises:
        LocalFault: the correction is refused.
    """
    entry = entry_of(step)
    if (before.patient, before.sex) == (entry.patient, entry.sex):
        return
    if before.accession != entry.accession and contradicts(before.patient, entry.patient):
        return
    values = {
        PATIENT_ID: entry.patient_id,
        PATIENT_NAME: entry.patient_name,
        BIRTH_DATE: entry.birth_date,
        SEX: entry.sex,
    }
    if before.issuer != entry.issuer:
        values[ISSUER_OF_PATIENT_ID] = entry.issuer or node.patients.own_issuer
    try:
        for study_uid in await find_referrals(node, step, before.patient):
            await node.patient_corrections.correct(
                study_uid, "", values, confirmed=True, local_only=True
            )
    except LocalFault as fault:
        raise LocalFault(
            "The entry is changed, but its referral still has the former patient. {cause}",
            "Correct the referral's study.",
        ).format(cause=fault.what) from fault


async def find_referrals(node: NodeService, step: Step, patient: StudyPatient) -> list[str]:
    """The UIDs of an entry's referrals that have this patient."""
    found: dict[str, bool] = {}
    for accession in (entry_of(step).accession, *former_accessions(step)):
        query = Query(Level.SERIES, ((ACCESSION_NUMBER, (accession,)),), _RETURNED)
        for series in (await node.patients.search(query, local_only=True)).matches:
            record = series.record
            stored = patient_in(record)
            is_referral = (
                stripped_text(record, MANUFACTURER) == "meshpacs"
                and stripped_text(record, MODALITY) in ("DOC", "XC")
                and stored.issuer in (patient.issuer, node.patients.own_issuer)
                and compare(stored, patient, Ids.ONE_ISSUER).is_id_confirmed
            )
            study_uid = study_uid_of(series)
            found[study_uid] = found.get(study_uid, True) and is_referral
    return [study_uid for study_uid, is_referral in found.items() if is_referral]
