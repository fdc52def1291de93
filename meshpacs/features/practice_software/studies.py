"""Finds the studies that a message of practice software is about. No other clinic is asked."""

from collections.abc import Iterable
from itertools import product

from meshpacs.dataset.attributes import (
    PATIENT_ID,
    STUDY_INSTANCE_UID,
    Level,
    Record,
    stripped_text,
    tag_of,
)
from meshpacs.features.practice_software.model.examinations import predates
from meshpacs.node.core.context import NodeContext
from meshpacs.node.patients.person import PERSON_TAGS, patient_in, study_uid_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.placed_orders import PlacedOrder
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.node.worklist.refused_messages import RefusedMessage
from meshpacs.query.merge import Match
from meshpacs.query.order import ACCESSION, STUDY_DATE
from meshpacs.query.query import Query

SEX = tag_of("PatientSex")
REQUESTS = tag_of("RequestAttributesSequence")
DESCRIBING = "AccessionNumber", "ModalitiesInStudy", "StudyDate", "StudyTime", "StudyDescription"


async def studies_with(node: NodeService, tag: int, value: str) -> list[Match]:
    """The studies with exactly this value, even if deleted here, once for each patient in them."""
    if not value:
        return []
    tags = PERSON_TAGS | {STUDY_INSTANCE_UID, SEX, tag, *map(tag_of, DESCRIBING)}
    query = Query(Level.STUDY, ((tag, (value.replace("*", "?"),)),), returns=tuple(sorted(tags)))
    found = await node.finder.find_known(query)
    return [match for match in found if stripped_text(match.record, tag) == value]


async def own_studies_with(node: NodeService, tag: int, value: str) -> list[Match]:
    """Like `studies_with`, but without copies: another clinic's identifiers mean something else."""
    found = await studies_with(node, tag, value)
    owns = node.ownership.owns
    return await node.context.executor.read(lambda: [m for m in found if owns(study_uid_of(m))])


async def former_patients(context: NodeContext, study: Record) -> list[StudyPatient]:
    """A study's patient as it was before each of its corrections."""
    uid = stripped_text(study, STUDY_INSTANCE_UID)
    rules = await context.executor.read(context.archive.corrections.of, uid)
    return [patient_in({**study, **rule.old_values}) for rule in rules]


async def grouped_orders(node: NodeService, patient_id: str) -> set[tuple[str, str]]:
    """The UIDs of a patient's studies, each with the accession number of an order that it answers.

    A study that was made for several orders names them in its Request Attributes Sequence, or its
    modality does by MPPS.
    """
    returns = tuple(sorted({STUDY_INSTANCE_UID, REQUESTS, PATIENT_ID}))
    query = Query(Level.SERIES, ((PATIENT_ID, (patient_id.replace("*", "?"),)),), returns=returns)
    found = (await node.patients.search(query, local_only=True)).matches if patient_id else ()
    steps = await node.performed_steps.with_patient_id(patient_id)
    performed = {
        (one.study_uid, other.accession)
        for step in steps
        for one, other in product(step.orders, repeat=2)
        if other.accession and step.orders[1:]
    }
    return performed | {
        (study_uid_of(match), stripped_text(item, ACCESSION))
        for match in found
        for item in match.record.get(REQUESTS, ())
        if not isinstance(item, str) and stripped_text(item, ACCESSION)
    }


async def senders_of(context: NodeContext, study_uid: str) -> set[str]:
    """The AE titles that have sent a study's images; none if it came in files."""
    return set((await context.executor.read(context.archive.senders, study_uid)).values()) - {""}


async def is_imported_before(
    context: NodeContext, study: Record, orders: Iterable[PlacedOrder]
) -> bool:
    """Whether a study came in files, and is too old to answer any of these orders.

    A modality's clock may be wrong, so the date of a study that an AE has sent says nothing.
    """
    is_old = all(predates(stripped_text(study, STUDY_DATE), order) for order in orders)
    return is_old and not await senders_of(context, stripped_text(study, STUDY_INSTANCE_UID))


async def patient_ids_in(store: PracticeStore, message: RefusedMessage) -> set[str]:
    """The Patient IDs in a waiting message, and those by which its sender has replaced them."""
    numbers = {patient.number for patient in message.patients}
    return numbers | {
        later_id
        for number in numbers
        for later_id in await store.changes.later_ids(message.source, number)
    }


async def messages_about(
    store: PracticeStore, messages: Iterable[RefusedMessage], numbers: set[str]
) -> list[RefusedMessage]:
    """The waiting messages whose patient has, or has since got, one of these Patient IDs."""
    return [message for message in messages if numbers & await patient_ids_in(store, message)]
