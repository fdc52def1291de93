"""Finds the Patient IDs that this clinic has recently used for two different patients."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import combinations

from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, STUDY_INSTANCE_UID, stripped_text
from meshpacs.node.service import NodeService
from meshpacs.query.mixed_studies import Decision, patient_of
from meshpacs.query.same_person import Demographics, Ids, compare, contradicts

RECENT = timedelta(days=30)
"""Older doubts are not listed, or a migrated archive would bring those of many years."""


class Doubt(Frozen):
    """Two patients under one Patient ID, whom staff have neither confirmed nor rejected."""

    study_uids: tuple[str, ...]
    """The newest study of each patient."""
    may_be_same: bool


def doubtful_patients(node: NodeService) -> Iterator[Doubt]:
    """The doubts about the studies that this clinic owns. For a worker thread."""
    today = datetime.fromtimestamp(node.context.clock.wall_s(), UTC).astimezone().date()
    by_id: dict[str, dict[Demographics, str]] = {}
    for record in node.context.archive.studies_with_shared_id(today - RECENT, today):
        uid = stripped_text(record, STUDY_INSTANCE_UID)
        patient = patient_of(record)
        has_own_id = stripped_text(record, ISSUER_OF_PATIENT_ID) in ("", node.patients.own_issuer)
        if has_own_id and node.ownership.owns(uid):
            by_id.setdefault(patient.number, {})[patient] = uid
    for newest in by_id.values():
        for one, other in combinations(newest, 2):
            is_undecided = node.patients.links.decision(one, other) is Decision.NONE
            if is_undecided and newest[one] != newest[other] and contradicts(one, other):
                may_be_same = not compare(one, other, Ids.ONE_ISSUER).is_other
                yield Doubt((newest[one], newest[other]), may_be_same)
