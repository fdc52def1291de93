"""Finds this clinic's studies whose patient data disagree, within one or under one ID.

One item covers all studies from before an update, or from a migration, bulk import or handover. A
dismissed doubt about these returns with that patient's next study. A study with two names is found
by both, and listed with those of its first series.
"""

from collections.abc import Iterator
from itertools import combinations

from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    STUDY_INSTANCE_UID,
    Record,
    stripped_text,
)
from meshpacs.node.corrections.dismissals import key_of
from meshpacs.node.patients.person import are_twins, patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.query.mixed_studies import Decision, patient_of
from meshpacs.query.name_likeness import Likeness, compare_parts, likeness
from meshpacs.query.same_person import Demographics, Ids, compare, contradicts

_UNCHANGED_NAMES = (
    Likeness.EQUAL,
    Likeness.ONE_MISSING,
    Likeness.BOTH_MISSING,
    Likeness.SAME_PLACEHOLDER,
    Likeness.TWO_PLACEHOLDERS,
)


class Doubt(Frozen):
    """Studies of this clinic whose patient is in doubt."""

    key: str
    """Identifies the item for its dismissal."""
    study_uids: tuple[str, ...]
    """One study, or the newest one of each of two patients with one Patient ID."""
    may_be_same: bool = False
    ordered: StudyPatient | None = None
    """The patient of an order with the study's Patient ID, if the doubt is about that."""


def mixed_studies(node: NodeService) -> list[Doubt]:
    """The studies with two patients. For a worker thread."""
    uids = node.context.archive.split_studies.with_two_patients(node.patients.links.decision)
    return [_in_study(node, uid) for uid in uids]


def _in_study(node: NodeService, uid: str) -> Doubt:
    return Doubt(key_of(uid, sorted(node.context.archive.patients_in_study(uid))), (uid,))


def doubtful_patients(node: NodeService) -> Iterator[Doubt]:
    """The patients with one ID whom staff have neither confirmed nor rejected. For a thread."""
    own_issuer = node.patients.own_issuer
    issuers = node.context.roster.issuers
    by_id: dict[tuple[str, str], dict[Demographics, list[Record]]] = {}
    archive = node.context.archive
    for record, origin in archive.studies_with_shared_id(archive.visibility.predecessors()):
        issuer = issuers.get(origin, own_issuer) if origin else own_issuer
        if stripped_text(record, ISSUER_OF_PATIENT_ID) in ("", issuer):
            patient = patient_of(record)
            by_id.setdefault((patient.number, issuer), {}).setdefault(patient, []).append(record)

    def newest_own(records: list[Record]) -> str:
        uids = (stripped_text(record, STUDY_INSTANCE_UID) for record in reversed(records))
        return next(filter(node.ownership.owns, uids), "")

    for studies in by_id.values():
        for one, other in combinations(studies, 2):
            is_doubtful = contradicts(one, other) or are_twins(studies[one][-1], studies[other][-1])
            if not is_doubtful or node.patients.links.decision(one, other) is not Decision.NONE:
                continue
            uids = newest_own(studies[one]), newest_own(studies[other])
            if all(uids) and uids[0] != uids[1]:
                may_be_same = not compare(one, other, Ids.ONE_ISSUER).is_other
                yield Doubt(key_of(uids, one, other), uids, may_be_same)


async def contradicted_orders(node: NodeService) -> list[Doubt]:
    """The studies that an order for another name keeps from the workstations."""
    return [
        Doubt(key_of(question), (question.study_uid,), ordered=question.ordered)
        for question in await node.local_patients.open_questions()
    ]


def studies_with_changed_patient(node: NodeService) -> list[Doubt]:
    """The own studies in which the name or birth date changes. For a worker thread.

    A list shows a study with the values that came first, which are often the wrong ones.
    """
    archive = node.context.archive
    rows = archive.versions.studies_with_other_values(archive.visibility.predecessors())
    uids = {uid for uid, study, images in rows if _has_changed(study, images)}
    return [_in_study(node, uid) for uid in sorted(filter(node.ownership.owns, uids))]


def _has_changed(study: Record, images: Record) -> bool:
    """Whether images have another name or birth date than their study, and not just less."""
    listed = patient_in(study)
    other = patient_in(images)
    if other.birth_date not in ("", listed.birth_date):
        return True
    names = listed.patient_name, other.patient_name
    if (alike := likeness(*names)) is Likeness.SPELLING:  # devices differ in titles and the like
        return compare_parts(*names).are_swapped
    return alike not in _UNCHANGED_NAMES
