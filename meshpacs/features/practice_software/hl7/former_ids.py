"""Keeps a patient one person although releases have chosen different IDs from the same PID.

Up to 0.4.0 the node preferred another of several IDs than it does now. Only a message says which
two belong together, so each one is checked. Nothing happens unless the former ID is in use here.

The IDs are linked if all their studies and orders have the message's name and birth date; IDs that
differ only in the issuer are linked once both have studies. If some differ, as when a family shares
an insurance number, or if no link can be made, staff get a proposal. What staff have removed or
dismissed is tried again only if the PID changes, or after 90 days without a message.
"""

from collections.abc import Collection
from datetime import UTC, datetime
from itertools import product

from meshpacs.common import limits
from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace, updated
from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.dicom.scp.worklist_entries import checked_value
from meshpacs.features.practice_software import proposals
from meshpacs.features.practice_software.hl7 import fields
from meshpacs.features.practice_software.hl7.codec import Message, Segment
from meshpacs.features.practice_software.patient_changes import spelling_in
from meshpacs.features.practice_software.studies import own_studies_with
from meshpacs.node.patients.patient_links import NewDecision
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.announced_changes import Proposal
from meshpacs.node.worklist.practice_file import Source, name_for
from meshpacs.query.same_person import Ids, Reason, compare

MAX_LINKS = limits.MAX_PATIENT_LINKS * 3 // 4
"""Links from which the node adds none by itself, so that staff still can."""


async def join_former_ids(node: NodeService, message: Message) -> None:
    """Link both IDs of each patient in a message. In doubt, propose a correction to staff."""
    source = fields.source_of(message.first("MSH"))
    store = node.practice_store
    for pid in message.all("PID"):
        present, *others = fields.patients_of(pid, node.patients.own_issuer)
        if not (others and _is_valid(pid, present)):
            continue
        for former in others:
            # Once is enough: staff may have removed the link, or dismissed the proposal.
            digest = bytes.fromhex(name_for("former ID", former, present))
            if await store.repeated.was_handled(digest) or await _join(
                node, source, former=former, present=present
            ):
                await store.repeated.note_handled(digest)


def _is_valid(pid: Segment, patient: StudyPatient) -> bool:
    """Whether a patient's values could be written into a study."""
    try:
        for name, found in fields.patient_values(pid, patient).items():
            if found.text:
                checked_value(name, found.text, datetime.now(UTC).astimezone())
    except LocalFault:
        return False
    return True


async def _join(
    node: NodeService, source: Source, *, former: StudyPatient, present: StudyPatient
) -> bool:
    """Link two IDs, or propose corrections. Returns whether it has done either."""
    studied = await _in_studies(node, former)
    old = [*studied, *await _in_orders(node, former)]
    if not old:
        return False
    new = list(await _in_studies(node, present))
    if former.number != present.number:
        new += *_with_issuers(node, present), *await _in_orders(node, present)
    else:  # another issuer matters only once modalities have written both
        old = list(studied)
    decisions = node.patients.links
    pairs = [(one, other) for one, other in product(old, new) if one.patient_id != other.patient_id]
    verdicts = {decisions.between(*pair) for pair in pairs}
    if False in verdicts or None not in verdicts:
        return False
    # A family may share an insurance number, and consents follow a link by the ID alone.
    reasons = {compare(patient, present, Ids.LINKED) for patient in (*old, *new)}
    if reasons <= {Reason.EQUAL, Reason.SPELLING} and await _link(node, pairs):
        return True
    proposed = [
        (patient, sex)
        for patient, sexes in studied.items()
        for sex in sexes
        if compare(patient, former, Ids.ONE_ISSUER).is_probable_and_no_twin
        and not node.decisions.is_same(patient, present)
    ]
    store = node.practice_store
    for patient, sex in proposed:
        is_own = patient.issuer == node.patients.own_issuer
        issuer = patient.issuer if is_own else present.issuer or node.patients.own_issuer
        corrected = updated(patient, replace(present, issuer=issuer))
        name = name_for("former ID", patient, sex, present.number)
        await proposals.adopt(
            node, Proposal(name, source, "correction", store.now_s(), patient, sex, corrected, sex)
        )
    return bool(proposed)


async def _link(node: NodeService, pairs: Collection[tuple[StudyPatient, StudyPatient]]) -> bool:
    """Link these patients. False if the clinic has no issuer, or too many links."""
    patients = node.patients
    if not patients.own_issuer or len(patients.links.all()) >= MAX_LINKS:
        return False
    links = [NewDecision(one, other, acting_user().name, same=True) for one, other in pairs]
    return not any(await node.match_decisions.add_decisions(links))


def _with_issuers(node: NodeService, patient: StudyPatient) -> list[StudyPatient]:
    """A patient as images may have them: many modalities drop the sender's issuer."""
    own = node.patients.own_issuer
    return [replace(patient, issuer=issuer) for issuer in sorted({patient.issuer or own, own})]


async def _in_studies(node: NodeService, sent: StudyPatient) -> dict[StudyPatient, set[str]]:
    """The patients with an ID in this clinic's studies, each with its values of Patient's Sex."""
    ids = {patient.patient_id for patient in _with_issuers(node, sent)}
    found: dict[StudyPatient, set[str]] = {}
    for patient, sex in map(spelling_in, await own_studies_with(node, PATIENT_ID, sent.number)):
        if patient.patient_id in ids:
            found.setdefault(patient, set()).add(sex)
    return found


async def _in_orders(node: NodeService, sent: StudyPatient) -> list[StudyPatient]:
    """The patients with an ID in orders, whose images may still come."""
    orders = await node.practice_store.orders.of_patients(sent.number)
    ordered = dict.fromkeys(
        order.patient for order in orders if order.patient.issuer == sent.issuer
    )
    return [variant for patient in ordered for variant in _with_issuers(node, patient)]
