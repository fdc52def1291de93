"""Finds the studies that a C-GET or C-MOVE selects, and never those of another patient."""

from collections.abc import Mapping, Sequence
from itertools import combinations

from meshpacs.common.patient_id import PatientId, may_be
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    SERIES_INSTANCE_UID,
    STUDY_INSTANCE_UID,
    Level,
    Record,
    Value,
    stripped_text,
)
from meshpacs.dicom.protocol import statuses
from meshpacs.dicom.protocol.identifiers import RetrieveIdentifier
from meshpacs.dicom.scp.accepted_association import (
    AcceptedAssociation,
    ascii_name,
    incomplete_comment,
)
from meshpacs.dicom.scp.c_find import (
    COMMENTS,
    OTHER_NAME,
    has_default_issuer,
    has_outside_issuer,
    search,
    with_issuer,
    withheld_comment,
)
from meshpacs.dicom.scp.sub_operations import (
    OF_OTHERS,
    RetrievalFailed,
    as_status,
    not_found_yet,
    not_named,
)
from meshpacs.node.local_ids.local_matches import Matched
from meshpacs.node.patients.person import (
    PERSON_TAGS,
    Person,
    are_one_person,
    is_unidentified,
    patient_id_in,
    patient_in,
    study_uid_of,
)
from meshpacs.query import shortfalls
from meshpacs.query.delivery import DeliveryOrder
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.mixed_studies import SelectedPatient, is_mixed, patient_of, to_values
from meshpacs.query.query import NamedPatient, Query
from meshpacs.query.same_person import Ids, Reason, compare

STUDIES_IN_QUERY = 64
"""Study Instance UIDs in one query, far fewer than a key may have."""

MAY_BE_LOST = "NOT FOUND: IT MAY BE A LOST STUDY"
OTHER_ISSUER = "A STUDY WITH THIS ID HAS ANOTHER ISSUER: RETRIEVE BY STUDY"


class FoundStudies(Frozen):
    """The studies of a retrieval. For `doubt` and `incomplete` see `SubOperationCounts`."""

    uids: tuple[str, ...]
    patients: Mapping[str, SelectedPatient] | None = None
    """The selected patient in each study; None unless the retrieval is at the level PATIENT."""
    doubt: str = ""
    incomplete: str = ""


class _Answer(Frozen):
    """The result of one search."""

    matches: list[Match]
    doubt: RetrievalFailed | None
    """The reason why there may be more matches."""
    result: QueryResult


async def find_studies(
    association: AcceptedAssociation, selected: RetrieveIdentifier, *, with_priors: bool
) -> FoundStudies:
    """Find the distinct studies of a retrieval.

    A Patient ID without issuer is taken to be from the configured issuer, or from this archive if
    none is configured, because another clinic may have given it to another person. If the request
    has Study Instance UIDs, any issuer is accepted, as C-FIND returns it. `with_priors` lets a
    local Patient ID also select its patient's confirmed and matching priors.

    Raises:
        RetrievalFailed: they cannot be determined.
    """
    patient_ids = selected.keys.get(Level.PATIENT)
    if patient_ids is None:
        return FoundStudies(tuple(dict.fromkeys(selected.keys[Level.STUDY])))
    (patient_id,) = patient_ids
    if selected.level is Level.PATIENT:
        return await _studies_of_patient(
            association, patient_id, selected.issuer, with_priors=with_priors
        )
    return FoundStudies(
        await _named_studies(association, selected, local_only=False, with_priors=with_priors)
    )


async def find_local_studies(
    association: AcceptedAssociation, selected: RetrieveIdentifier, *, with_priors: bool
) -> tuple[str, ...]:
    """The studies that a request names beside a Patient ID, if all are here and that patient's.

    Otherwise the result is empty, and `find_studies` must decide. Call `confirm_studies` before
    fetching other members' instances of these studies.
    """
    if Level.PATIENT not in selected.keys or selected.level is Level.PATIENT:
        return ()
    try:
        studies = await _named_studies(
            association, selected, local_only=True, with_priors=with_priors
        )
    except RetrievalFailed:
        return ()
    return studies if set(studies) == set(selected.keys[Level.STUDY]) else ()


async def confirm_studies(
    association: AcceptedAssociation,
    selected: RetrieveIdentifier,
    studies: tuple[str, ...],
    *,
    with_priors: bool,
) -> None:
    """Raise `RetrievalFailed` unless these studies are the selected patient's at all members."""
    if (
        await _named_studies(association, selected, local_only=False, with_priors=with_priors)
        != studies
    ):
        raise _two_patients()


def _two_patients() -> RetrievalFailed:
    comment = "A study has instances of two patients."
    return RetrievalFailed(statuses.UNABLE_TO_PROCESS, comment, (STUDY_INSTANCE_UID,))


async def _named_studies(
    association: AcceptedAssociation,
    selected: RetrieveIdentifier,
    *,
    local_only: bool,
    with_priors: bool,
) -> tuple[str, ...]:
    """The studies that a request names, and that belong to the patient whom it names."""
    (patient_id,) = selected.keys[Level.PATIENT]
    studies = tuple(dict.fromkeys(selected.keys[Level.STUDY]))
    found: list[str] = []
    for at in range(0, len(studies), STUDIES_IN_QUERY):
        batch = studies[at : at + STUDIES_IN_QUERY]
        found += await _studies_with_patient(
            association,
            patient_id,
            selected.issuer,
            batch,
            local_only=local_only,
            with_priors=with_priors,
        )
    return tuple(found)


async def _studies_of_patient(
    association: AcceptedAssociation, patient_id: str, asked_issuer: str, *, with_priors: bool
) -> FoundStudies:
    """All studies of one patient. The identifier cannot say which of two people is meant."""
    issuer = asked_issuer or association.issuer
    is_local_id = issuer == association.issuer
    answer = await _find_patient(association, PatientId(patient_id, issuer))
    found = [match for match in answer.matches if issuer in ("", _issuer(match.record))]
    outside = [] if asked_issuer else await _of_outside_issuers(association, patient_id)
    with_strangers = [*found, *outside] if is_local_id else []
    if with_strangers:
        found = await _without_strangers(association, found)
        outside = await _without_strangers(association, outside)
    found = found or outside
    present_id = patient_id
    if not found and (survivors := _survivors(association, patient_id, asked_issuer)):
        survivor = survivors[-1]
        present_id = survivor.number
        answer = await _find_patient(association, survivor)
        found = [match for match in answer.matches if patient_id_in(match.record) == survivor]
    patients = _one_person(association, found, outside)
    if with_priors and (priors := await _relabelled_priors(association, present_id, asked_issuer)):
        patients = _selected(association, priors.matches) | patients
        found = [*found, *priors.matches]
        answer = priors if priors.result.report else answer  # only the mesh tells what is missing
    doubt = ""
    if is_local_id and await _omits_own_images(association, patient_id, patients, outside):
        if not found:
            raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, OTHER_ISSUER)
        doubt = OTHER_ISSUER
    keys = (PATIENT_ID, (patient_id,)), (ISSUER_OF_PATIENT_ID, (issuer,))
    gap = await association.gap_comment(answer.result.report, Query(Level.PATIENT, keys))
    if not found:
        await _check_none_left_out(association, with_strangers)
        _check_none_exist(answer, gap)
        if not asked_issuer and await _is_another_clinics_id(association, patient_id):
            doubt = OTHER_ISSUER
    if answer.doubt and answer.doubt.comment == MAY_BE_LOST:
        doubt = COMMENTS[shortfalls.Reason.LOST]
    doubt = doubt or gap
    return FoundStudies(tuple(patients), patients, doubt, _incomplete(association, answer, found))


async def _check_none_left_out(association: AcceptedAssociation, studies: list[Match]) -> None:
    """Raise `RetrievalFailed` if one of the studies that were left out may be the patient's."""
    local_patients = association.node_service.local_patients
    strangers = await local_patients.strangers_among({patient_in(m.record) for m in studies})
    with as_status(association.calling_title):
        if strangers and await local_patients.has_open_question(strangers):
            raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, OTHER_NAME)


def _check_none_exist(answer: _Answer, gap: str) -> None:
    """Raise `RetrievalFailed` unless "nothing found" is true, or its gap is accepted."""
    if gap:
        raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, gap)
    report = answer.result.report
    is_only_absent = report and not (report.cancelled or report.withholding)
    if answer.doubt and (answer.doubt.comment == MAY_BE_LOST or not is_only_absent):
        raise answer.doubt


async def _is_another_clinics_id(association: AcceptedAssociation, patient_id: str) -> bool:
    """Whether a C-FIND lists somebody by this ID, since it means nobody here."""
    if not association.issuer or association.node_service.is_only_member:
        return False
    anywhere = await _find_matches(association, (PATIENT_ID, (patient_id,)), local_only=False)
    return bool(await _without_strangers(association, anywhere.matches))


async def _without_strangers(association: AcceptedAssociation, found: list[Match]) -> list[Match]:
    patients = {patient_in(match.record) for match in found}
    strangers = await association.node_service.local_patients.strangers_among(patients)
    return [match for match in found if patient_in(match.record) not in strangers]


async def _relabelled_priors(
    association: AcceptedAssociation, patient_id: str, issuer: str
) -> _Answer | None:
    """The studies that are relabelled with a local Patient ID; None if it has no other IDs."""
    with as_status(association.calling_title):
        matched = await association.node_service.local_matches.of_ids([patient_id])
        sought = await association.node_service.local_labels.prior_ids(patient_id, matched)
        if sought is None:
            return None
        labels = association.node_service.local_labels
        own = await labels.own_studies(sought.ids) if sought.is_secret else None
    key = PATIENT_ID, tuple(sorted({prior_id.number for prior_id in sought.ids}))
    answer = await _find_matches(association, key, named=sought.named, local_only=sought.is_secret)
    found = [match for match in answer.matches if own is None or study_uid_of(match) in own]
    if sought.without_id:
        key = STUDY_INSTANCE_UID, tuple(sorted({prior.study_uid for prior in sought.without_id}))
        by_uid = await _find_matches(
            association, key, named=sought.named, local_only=sought.is_secret
        )
        found += by_uid.matches
    priors = [m for m in found if await _is_prior(association, m, patient_id, issuer, matched)]
    return replace(answer, matches=priors)


async def _is_prior(
    association: AcceptedAssociation, study: Match, patient_id: str, issuer: str, matched: Matched
) -> bool:
    """Whether a study is relabelled with this Patient ID, and with this issuer if one is named."""
    with as_status(association.calling_title):
        label = await association.node_service.local_labels.of_match(study, matched)
    return label is not None and may_be(patient_id_in(label.local), PatientId(patient_id, issuer))


def _incomplete(association: AcceptedAssociation, answer: _Answer, found: Sequence[Match]) -> str:
    """The Error Comment that says why a patient may have more studies; empty without a reason.

    A patient whom an earlier search has named counts as named in this one, too.
    """
    report = answer.result.report
    if (comment := incomplete_comment(report)) or report is None or report.limits is None:
        return comment
    granted = association.node_service.patients.granted(
        [patient_in(match.record) for match in found]
    )
    return withheld_comment(replace(report.limits, is_named=True) if granted else report.limits)


async def _of_outside_issuers(association: AcceptedAssociation, patient_id: str) -> list[Match]:
    """The local studies that a query without issuer also finds; see `has_outside_issuer`."""
    if not has_default_issuer(association):
        return []
    local = await _find_patient(association, PatientId(patient_id, ""))
    return [match for match in local.matches if has_outside_issuer(association, match.record)]


def _one_person(
    association: AcceptedAssociation, found: Sequence[Match], outside: Sequence[Match]
) -> dict[str, SelectedPatient]:
    """The patient of each found study, and of the `outside` ones that are certainly theirs.

    Raises:
        RetrievalFailed: the found studies may be of several people.
    """
    if len({_issuer(match.record) for match in found}) > 1:
        comment = "PatientID has several issuers: add Issuer of Patient ID."
        raise RetrievalFailed(statuses.UNABLE_TO_PROCESS, comment, (PATIENT_ID,))
    person_of = association.node_service.patients.person
    people = list(map(person_of, found))
    if not are_one_person(people):
        raise RetrievalFailed(statuses.UNABLE_TO_PROCESS, _several_patients(people), (PATIENT_ID,))
    people += [person_of(match) for match in outside if any(one.has(match) for one in people)]
    return _selected(association, [person.study for person in people])


def _selected(
    association: AcceptedAssociation, studies: Sequence[Match]
) -> dict[str, SelectedPatient]:
    decisions = association.node_service.patients.links.decision
    return {
        study_uid_of(study): SelectedPatient({patient_of(study.record)}, decisions)
        for study in studies
    }


def _several_patients(people: Sequence[Person]) -> str:
    """The Error Comment for a Patient ID of several people. It has room for two given names."""
    for one, other in combinations(dict.fromkeys(person.patient for person in people), 2):
        if compare(one, other, Ids.ONE_ISSUER) is Reason.GIVEN_NAME:
            first, second = (
                ascii_name(_given_name(patient.patient_name))[:12] for patient in (one, other)
            )
            if first and second and first != second:
                return f"{first} or {second}? Confirm the prior on the web page."
    return "PatientID matches several patients: retrieve by study."


def _given_name(name: str) -> str:
    return name.partition("=")[0].partition("^")[2].replace("^", " ").strip()


async def _find_patient(association: AcceptedAssociation, patient_id: PatientId) -> _Answer:
    """Find the candidates for a patient's studies; without an issuer, only in this archive.

    The query names the issuer, because each owner of a study may give it another. But no holder
    knows the clinic's name that `with_issuer` puts in place of a missing issuer.
    """
    node_service = association.node_service
    issuer = patient_id.issuer
    issuers = {association.issuer, *node_service.patients.issuers().values()}
    keys: list[tuple[int, Value]] = [(PATIENT_ID, (patient_id.number,))]
    if issuer and (issuer in issuers or issuer not in node_service.names().values()):
        keys.append((ISSUER_OF_PATIENT_ID, (issuer,)))
    return await _find_matches(association, *keys, local_only=not issuer)


async def _omits_own_images(
    association: AcceptedAssociation,
    patient_id: str,
    patients: Mapping[str, SelectedPatient],
    outside: Sequence[Match],
) -> bool:
    """Whether a local study that may be this patient's is left out because of its issuer.

    That is one of the `outside` studies, or a copy to which this clinic has added images.
    """
    with as_status(association.calling_title):
        copies = await association.node_service.retrievals.extended_copies(patient_id)
    return any(
        not patients or any(patient.has(patient_of(record), ()) for patient in patients.values())
        for record in (*copies, *(match.record for match in outside))
        if stripped_text(record, STUDY_INSTANCE_UID) not in patients
    )


async def limit_to_patient(
    association: AcceptedAssociation,
    order: DeliveryOrder,
    patients: Mapping[str, SelectedPatient],
) -> tuple[DeliveryOrder, str]:
    """Check the series of an order to another member, and add their patient to it.

    That member lacks this clinic's decisions about patients. While members are missing, only the
    series that were seen are ordered, and the second value is the Error Comment that says so.

    Raises:
        RetrievalFailed: a series may be somebody else's, or a study could not be checked.
    """
    uids = tuple(patients)
    found: list[Match] = []
    incomplete = ""
    for at in range(0, len(uids), STUDIES_IN_QUERY):
        batch = uids[at : at + STUDIES_IN_QUERY]
        key = STUDY_INSTANCE_UID, batch
        answer = await _find_matches(association, key, level=Level.SERIES, local_only=False)
        if answer.result.truncated or set(map(study_uid_of, answer.matches)) != set(batch):
            comment = "A STUDY COULD NOT BE CHECKED: RETRIEVE BY STUDY"
            raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, comment)
        found += answer.matches
        incomplete = incomplete_comment(answer.result.report) or incomplete
    known = {alias for patient in patients.values() for alias in patient.known_as}
    for uid, patient in patients.items():
        series_of_study = (match for match in found if study_uid_of(match) == uid)
        in_study = {
            person
            for match in series_of_study
            for person in match.patients or [patient_of(match.record)]
        }
        if is_mixed((*in_study, *patient.known_as), patient.decisions):
            raise RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, OF_OTHERS)
        # Only names that are in these studies leave this clinic, not all linked ones.
        known |= {person for person in in_study if not is_unidentified(person)}
    if incomplete:
        series = {stripped_text(match.record, SERIES_INSTANCE_UID) for match in found}
        order = replace(order, series=tuple(sorted(series)))
    return replace(order, patients=to_values(known)), incomplete


async def has_mixed_study(association: AcceptedAssociation, studies: tuple[str, ...]) -> bool:
    """Ask all members whether one of these studies has two people."""
    for at in range(0, len(studies), STUDIES_IN_QUERY):
        key = STUDY_INSTANCE_UID, studies[at : at + STUDIES_IN_QUERY]
        answer = await _find_matches(association, key, local_only=False)
        if any(
            association.node_service.patients.is_mixed(match.patients) for match in answer.matches
        ):
            return True
    return False


def _survivors(association: AcceptedAssociation, patient_id: str, issuer: str) -> list[PatientId]:
    """The Patient IDs into which one was merged."""
    return association.node_service.patients.links.survivors(PatientId(patient_id, issuer))


async def _studies_with_patient(
    association: AcceptedAssociation,
    patient_id: str,
    issuer: str,
    studies: Sequence[str],
    *,
    local_only: bool,
    with_priors: bool,
) -> tuple[str, ...]:
    """The given studies that belong to this patient."""
    key = STUDY_INSTANCE_UID, tuple(studies)
    found, doubt = await _find_for_issuer(association, key, issuer, local_only=local_only)
    survivors = _survivors(association, patient_id, issuer)
    with as_status(association.calling_title):
        matched = await association.node_service.local_matches.among(found) if with_priors else {}
    matches: dict[str, set[bool]] = {}
    for study in found:
        record = study.record
        match = stripped_text(record, PATIENT_ID) == patient_id and issuer in ("", _issuer(record))
        match |= patient_id_in(record) in survivors
        if with_priors and not match:
            match = await _is_prior(association, study, patient_id, issuer, matched)
        matches.setdefault(stripped_text(record, STUDY_INSTANCE_UID), set()).add(match)
    if any(association.node_service.patients.is_mixed(match.patients) for match in found):
        raise _two_patients()  # a study can only be retrieved as a whole
    if doubt and any(study not in matches for study in studies):
        raise doubt
    return tuple(study for study in studies if any(matches.get(study, ())))


async def _find_for_issuer(
    association: AcceptedAssociation, key: tuple[int, Value], issuer: str, *, local_only: bool
) -> tuple[list[Match], RetrievalFailed | None]:
    """The matches and doubt of a search. A study has this issuer if any of its holders says so.

    Two owners may each add their own issuer to one Patient ID, and a merged match has only one.

    Raises:
        RetrievalFailed: the owners may have given that ID to two people.
    """
    answer = await _find_matches(association, key, local_only=local_only)
    found = answer.matches
    doubt = answer.doubt
    if not issuer or not any(
        match.differing and _issuer(match.record) != issuer for match in found
    ):
        return found, doubt
    of_issuer = ISSUER_OF_PATIENT_ID, (issuer,)
    issued = await _find_matches(association, key, of_issuer, local_only=local_only)
    by_patient = {_study_and_patient(match): match for match in issued.matches}
    for at, merged in enumerate(found):
        own = by_patient.get(_study_and_patient(merged))
        if own is not None and merged.differing and _issuer(merged.record) != issuer:
            if association.node_service.patients.is_mixed(
                {patient_of(own.record), patient_of(merged.record)}
            ):
                raise _two_patients()
            found[at] = own
    return found, doubt


def _study_and_patient(match: Match) -> tuple[str, str]:
    return stripped_text(match.record, STUDY_INSTANCE_UID), stripped_text(match.record, PATIENT_ID)


async def _find_matches(
    association: AcceptedAssociation,
    *keys: tuple[int, Value],
    level: Level = Level.STUDY,
    named: tuple[NamedPatient, ...] = (),
    local_only: bool,
) -> _Answer:
    """Find the matching studies or series, each with its patient and UIDs."""
    returns = tuple(sorted({*PERSON_TAGS, STUDY_INSTANCE_UID}))
    query = Query(level, tuple(sorted(keys)), returns=returns, named=named or None)
    with as_status(association.calling_title):
        result = await search(association, query, local_only=local_only)
    node_id = association.node_service.node
    found = [replace(m, record=with_issuer(m, result, node_id)) for m in result.matches]
    return _Answer(found, _doubt(result), result)


def _doubt(result: QueryResult) -> RetrievalFailed | None:
    """The failure of a retrieval that finds nothing. A loss comes first: waiting does not help.

    A locked study is no reason, since it may match every patient.
    """
    reasons = [shortfall.reason for shortfall in result.shortfalls]
    if shortfalls.Reason.LOST in reasons:
        return RetrievalFailed(statuses.CANNOT_PERFORM_SUB_OPERATIONS, MAY_BE_LOST)
    if shortfalls.Reason.MISSING in reasons:
        return not_found_yet(reasons.count(shortfalls.Reason.MISSING))
    return not_named() if shortfalls.Reason.WITHHELD in reasons else None


def _issuer(record: Record) -> str:
    return stripped_text(record, ISSUER_OF_PATIENT_ID)
