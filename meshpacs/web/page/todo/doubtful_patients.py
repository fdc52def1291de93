"""Finds this clinic's recent studies whose patient data disagree, within one or under one ID."""

from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from itertools import combinations

from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    STUDY_INSTANCE_UID,
    Record,
    stripped_text,
)
from meshpacs.node.patients.person import are_twins, patient_in
from meshpacs.node.service import NodeService
from meshpacs.query.mixed_studies import Decision, patient_of
from meshpacs.query.name_likeness import Likeness, compare_parts, likeness
from meshpacs.query.same_person import Demographics, Ids, compare, contradicts

RECENT = timedelta(days=30)
"""Older doubts are not listed, or a migrated archive would bring those of many years."""

_UNCHANGED_NAMES = (
    Likeness.EQUAL,
    Likeness.ONE_MISSING,
    Likeness.BOTH_MISSING,
    Likeness.SAME_PLACEHOLDER,
    Likeness.TWO_PLACEHOLDERS,
)


class Doubt(Frozen):
    """Two patients under one Patient ID, whom staff have neither confirmed nor rejected."""

    study_uids: tuple[str, ...]
    """The newest study of each patient."""
    may_be_same: bool


def doubtful_patients(node: NodeService) -> Iterator[Doubt]:
    """The doubts about the studies that this clinic owns. For a worker thread."""
    by_id: dict[str, dict[Demographics, Record]] = {}
    for record in node.context.archive.studies_with_shared_id(*_recent_days(node)):
        uid = stripped_text(record, STUDY_INSTANCE_UID)
        patient = patient_of(record)
        has_own_id = stripped_text(record, ISSUER_OF_PATIENT_ID) in ("", node.patients.own_issuer)
        if has_own_id and node.ownership.owns(uid):
            by_id.setdefault(patient.number, {})[patient] = record
    for newest in by_id.values():
        for one, other in combinations(newest, 2):
            is_undecided = node.patients.links.decision(one, other) is Decision.NONE
            records = newest[one], newest[other]
            first, second = (stripped_text(record, STUDY_INSTANCE_UID) for record in records)
            is_doubtful = contradicts(one, other) or are_twins(*records)
            if is_undecided and first != second and is_doubtful:
                may_be_same = not compare(one, other, Ids.ONE_ISSUER).is_other
                yield Doubt((first, second), may_be_same)


def studies_with_changed_patient(node: NodeService) -> list[str]:
    """The own studies in which the name or birth date changes. For a worker thread.

    A list shows a study with the values that came first, which are often the wrong ones.
    """
    rows = node.context.archive.studies_with_other_values(*_recent_days(node))
    uids = {uid for uid, study, images in rows if _has_changed(study, images)}
    return sorted(filter(node.ownership.owns, uids))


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


def _recent_days(node: NodeService) -> tuple[date, date]:
    today = datetime.fromtimestamp(node.context.clock.wall_s(), UTC).astimezone().date()
    return today - RECENT, today
