"""Finds the studies that a C-GET or C-MOVE selects, and never those of another patient."""

from collections.abc import Mapping, Sequence

from meshpacs.common.errors import MeshError
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    STUDY_INSTANCE_UID,
    Level,
    Record,
    Value,
    stripped_text,
)
from meshpacs.dicom.protocol import statuses
from meshpacs.dicom.protocol.identifiers import RetrieveIdentifier
from meshpacs.dicom.scp.accepted_association import AcceptedAssociation, error_comment
from meshpacs.dicom.scp.c_find import has_default_issuer, has_outside_issuer, search, with_issuer
from meshpacs.dicom.scp.sub_operations import RetrievalFailed, not_found_yet, not_named
from meshpacs.node.patients.person import PERSON_TAGS, are_one_person, patient_id_in
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.query import Query, Status
from meshpacs.query.same_person import Ids, compare_records

STUDIES_IN_QUERY = 64
"""Study Instance UIDs in one query, far fewer than a key may have."""

MAY_BE_LOST = "NOT FOUND: IT MAY BE A LOST STUDY"


async def find_studies(
    association: AcceptedAssociation, selected: RetrieveIdentifier
) -> tuple[tuple[str, ...], bool]:
    """The distinct Study Instance UIDs of a retrieval, and whether lost studies may belong to it.

    A Patient ID without issuer is taken to be from the configured issuer, or from this archive if
    none is configured, because another clinic may have given it to another person. If the request
    has Study Instance UIDs, any issuer is accepted, as C-FIND returns it.

    Raises:
        RetrievalFailed: they cannot be determined.
    """
    patient_ids = selected.keys.get(Level.PATIENT)
    if patient_ids is None:
        return tuple(dict.fromkeys(selected.keys[Level.STUDY])), False
    (patient_id,) = patient_ids
    if selected.level is Level.PATIENT:
        return await _studies_of_patient(association, patient_id, selected.issuer)
    return await _named_studies(association, selected, local_only=False), False


async def find_local_studies(
    association: AcceptedAssociation, selected: RetrieveIdentifier
) -> tuple[str, ...]:
    """The studies that a request names beside a Patient ID, if all are here and that patient's.

    Otherwise the result is empty, and `find_studies` must decide. Call `confirm_studies` before
    fetching other members' instances of these studies.
    """
    if Level.PATIENT not in selected.keys or selected.level is Level.PATIENT:
        return ()
    try:
        studies = await _named_studies(association, selected, local_only=True)
    except RetrievalFailed:
        return ()
    return studies if {*studies} == {*selected.keys[Level.STUDY]} else ()


async def confirm_studies(
    association: AcceptedAssociation, selected: RetrieveIdentifier, studies: tuple[str, ...]
) -> None:
    """Raise `RetrievalFailed` unless these studies are the selected patient's at all members."""
    if await _named_studies(association, selected, local_only=False) != studies:
        raise _two_patients()


def _two_patients() -> RetrievalFailed:
    comment = "A study has instances of two patients."
    return RetrievalFailed(statuses.UNABLE_TO_PROCESS, comment, (STUDY_INSTANCE_UID,))


async def _named_studies(
    association: AcceptedAssociation, selected: RetrieveIdentifier, *, local_only: bool
) -> tuple[str, ...]:
    """The studies that a request names, and that belong to the patient whom it names."""
    (patient_id,) = selected.keys[Level.PATIENT]
    studies = tuple(dict.fromkeys(selected.keys[Level.STUDY]))
    found: list[str] = []
    for at in range(0, len(studies), STUDIES_IN_QUERY):
        batch = studies[at : at + STUDIES_IN_QUERY]
        found += await _studies_with_patient(
            association, patient_id, selected.issuer, batch, local_only=local_only
        )
    return tuple(found)


async def _studies_of_patient(
    association: AcceptedAssociation, patient_id: str, asked_issuer: str
) -> tuple[tuple[str, ...], bool]:
    """All studies of one patient. The identifier cannot say which of two people is meant."""
    key, issuer = (PATIENT_ID, (patient_id,)), asked_issuer or association.issuer
    found, doubt = await _find_for_issuer(association, key, issuer, local_only=not issuer)
    found = [each for each in found if issuer in ("", _issuer(each.record))]
    if not (found or asked_issuer) and has_default_issuer(association):
        local, _ = await _find_matches(association, key, local_only=True)
        found = [each for each in local if has_outside_issuer(association, each.record)]
    for survivor in _survivors(association, patient_id, asked_issuer)[-1:] if not found else ():
        key = PATIENT_ID, (survivor.number,)
        found, doubt = await _find_for_issuer(
            association, key, survivor.issuer, local_only=not survivor.issuer
        )
        found = [each for each in found if patient_id_in(each.record) == survivor]
    if len({_issuer(each.record) for each in found}) > 1:
        comment = "PatientID has several issuers: add Issuer of Patient ID."
        raise RetrievalFailed(statuses.UNABLE_TO_PROCESS, comment, (PATIENT_ID,))
    if not are_one_person(map(association.node_service.patients.person, found)):
        comment = "PatientID matches several patients: retrieve by study."
        raise RetrievalFailed(statuses.UNABLE_TO_PROCESS, comment, (PATIENT_ID,))
    if not found and doubt:
        raise doubt
    studies = {stripped_text(each.record, STUDY_INSTANCE_UID): each for each in found}
    await _check_no_strangers(association, studies)
    return tuple(studies), doubt is not None and doubt.comment == MAY_BE_LOST


async def _check_no_strangers(
    association: AcceptedAssociation, studies: Mapping[str, Match]
) -> None:
    """Raise `RetrievalFailed` if a patient's studies have images that may be somebody else's.

    Under another Patient ID, name and birth date must both agree, unless the IDs are linked.
    """
    uids = tuple(studies)
    for at in range(0, len(uids), STUDIES_IN_QUERY):
        key = STUDY_INSTANCE_UID, uids[at : at + STUDIES_IN_QUERY]
        found, _ = await _find_matches(association, key, local_only=False)
        for match in found:
            uid, patient_id = _study_and_patient(match)
            if (patient := studies.get(uid)) is None:  # it will not be sent
                continue
            if association.node_service.patients.person(patient).has(match):
                continue
            reason = compare_records(patient.record, match.record, Ids.LINKED)
            has_other_id = patient_id not in ("", stripped_text(patient.record, PATIENT_ID))
            if reason.is_other or (has_other_id and not reason.is_identified):
                raise _two_patients()


def _survivors(association: AcceptedAssociation, patient_id: str, issuer: str) -> list[PatientId]:
    """The Patient IDs into which one was merged."""
    return association.node_service.patients.decisions.survivors(PatientId(patient_id, issuer))


async def _studies_with_patient(
    association: AcceptedAssociation,
    patient_id: str,
    issuer: str,
    studies: Sequence[str],
    *,
    local_only: bool,
) -> tuple[str, ...]:
    """The given studies that belong to this patient."""
    key = STUDY_INSTANCE_UID, tuple(studies)
    found, doubt = await _find_for_issuer(association, key, issuer, local_only=local_only)
    survivors = _survivors(association, patient_id, issuer)
    matches: dict[str, set[bool]] = {}
    for record in (each.record for each in found):
        match = stripped_text(record, PATIENT_ID) == patient_id and issuer in ("", _issuer(record))
        match |= patient_id_in(record) in survivors
        matches.setdefault(stripped_text(record, STUDY_INSTANCE_UID), set()).add(match)
    if any(len(each) > 1 for each in matches.values()):
        raise _two_patients()  # a study can only be retrieved as a whole
    if doubt and any(study not in matches for study in studies):
        raise doubt
    return tuple(study for study in studies if matches.get(study) == {True})


async def _find_for_issuer(
    association: AcceptedAssociation, key: tuple[int, Value], issuer: str, *, local_only: bool
) -> tuple[list[Match], RetrievalFailed | None]:
    """Like `_find_matches`, but a study has this issuer if any of its holders says so.

    Two owners may each add their own issuer to one Patient ID, and a merged match has only one.

    Raises:
        RetrievalFailed: the owners may have given that ID to two people.
    """
    found, doubt = await _find_matches(association, key, local_only=local_only)
    if not issuer or not any(each.differing and _issuer(each.record) != issuer for each in found):
        return found, doubt
    of_issuer = ISSUER_OF_PATIENT_ID, (issuer,)
    issued, _ = await _find_matches(association, key, of_issuer, local_only=local_only)
    by_patient = {_study_and_patient(each): each for each in issued}
    for at, merged in enumerate(found):
        own = by_patient.get(_study_and_patient(merged))
        if own is not None and merged.differing and _issuer(merged.record) != issuer:
            if not compare_records(own.record, merged.record, Ids.LINKED).is_probable:
                raise _two_patients()
            found[at] = own
    return found, doubt


def _study_and_patient(match: Match) -> tuple[str, str]:
    return stripped_text(match.record, STUDY_INSTANCE_UID), stripped_text(match.record, PATIENT_ID)


async def _find_matches(
    association: AcceptedAssociation, *keys: tuple[int, Value], local_only: bool
) -> tuple[list[Match], RetrievalFailed | None]:
    """Find the matching studies, each with its patient and UID.

    Also returns the reason why there may be more, or None.
    """
    returns = tuple(sorted({*PERSON_TAGS, STUDY_INSTANCE_UID}))
    query = Query(Level.STUDY, tuple(sorted(keys)), returns=returns)
    try:
        result = await search(association, query, local_only=local_only)
        if result.report is None:
            lost = await association.node_service.finder.count_lost(query)
        else:
            lost = sum(member.lost for member in result.report.members)
    except MeshError as fault:
        comment = error_comment(fault, association.calling_title)
        raise RetrievalFailed(statuses.CANNOT_COUNT_MATCHES, comment) from fault
    node_id = association.node_service.node
    found = [replace(m, record=with_issuer(m, result, node_id)) for m in result.matches]
    if lost:
        return found, RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, MAY_BE_LOST)
    if silent := _silent_members(result):
        return found, not_found_yet(silent)
    return found, not_named() if result.withholding else None


def _silent_members(result: QueryResult) -> int:
    members = result.report.asked if result.report is not None else ()
    return sum(member.status not in (Status.ANSWERED, Status.TRUNCATED) for member in members)


def _issuer(record: Record) -> str:
    return stripped_text(record, ISSUER_OF_PATIENT_ID)
