"""Stores the annotations that users have drawn on a shared study in the clinic's archive."""

from collections.abc import Mapping
from datetime import UTC, datetime
from hashlib import sha256
from typing import Annotated, Any

import msgspec
from msgspec import Meta
from pydicom.dataset import Dataset
from pydicom.uid import GrayscaleSoftcopyPresentationStateStorage

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import SOP_INSTANCE_UID, first_text
from meshpacs.node.audit.messages import Event
from meshpacs.node.outgoing.gate import LinkVisitor, OpenStudy
from meshpacs.node.patients.person import patient_id_in
from meshpacs.node.service import NodeService
from meshpacs.query.merge import QueryResult
from meshpacs.web.page.images import MOST_STATES
from meshpacs.web.sharing.presentation_states import (
    MOST_ANNOTATIONS,
    Annotation,
    Name,
    as_file,
    presentation_states,
)
from meshpacs.web.sharing.shares import Share


class KeepBody(Frozen):
    """POST /marks."""

    marks: Annotated[tuple[Annotation, ...], Meta(min_length=1, max_length=MOST_ANNOTATIONS)]
    name: Name = ""
    """The name of their author."""


async def store_annotations(
    node: NodeService, share: Share, study: QueryResult, body: bytes
) -> None:
    """Store annotations as presentation states of their study. They are durable when this returns.

    `study` has the records of its instances. The same `body` again stores nothing more, because
    browsers repeat requests whose connection ends. Only one request may do this at a time.

    Raises:
        MeshError: nothing was stored, or not everything.
    """
    if not share.marks:
        raise LocalFault(
            "Annotations cannot be saved with this link.",
            "Ask the clinic for a link made with `meshpacs share --marks`.",
        )
    try:
        wanted = msgspec.json.decode(body, type=KeepBody)
    except msgspec.DecodeError as error:
        raise LocalFault("These annotations cannot be saved.", "Load the page again.") from error
    issuers = _issuers(node, study)
    executor = node.context.executor
    opened = await node.gate.open(LinkVisitor(), share.study_uid, Event.OPENED)
    request = sha256(body).hexdigest()

    def write() -> list[bytes]:
        images = _annotated_images(opened, share, wanted.marks)
        for image in images:
            if issuer := issuers.get(image.SOPInstanceUID):
                image.IssuerOfPatientID = issuer
        now = datetime.now(UTC).astimezone()
        states = presentation_states(images, wanted.marks, wanted.name, now, share.id, request)
        return [as_file(state) for state in _without_stored(node, share, states)]

    files = await executor.read(write)
    for file in files:
        came_from = f"link {share.id}"
        async with node.receive_file(came_from, share.study_uid) as receiver:
            await receiver.write(memoryview(file))
            await receiver.commit()
    if files:
        node.audit.note(Event.CHANGED, share.study_uid, detail="kept annotations on images")


def _issuers(node: NodeService, study: QueryResult) -> Mapping[str, str]:
    """The Issuer of Patient ID, by SOP Instance UID.

    Presentation states name the issuer: without one, the archive would take the Patient ID of
    another clinic's patient for one of its own.
    """
    own = node.context.config.config.issuer
    issuers = {}
    for match in study.matches:
        number = patient_id_in(match.record)
        if number.number and own and not number.issuer:
            raise LocalFault(
                "The Issuer of Patient ID is not known.",
                "Save the annotations with a link of the clinic that owns the images.",
            )
        issuers[first_text(match.record, SOP_INSTANCE_UID)] = number.issuer
    return issuers


def _annotated_images(
    study: OpenStudy, share: Share, marks: tuple[Annotation, ...]
) -> list[Dataset]:
    """The attributes of the images that have annotations.

    Raises:
        LocalFault: one is not shared.
    """
    wanted = {each.image for each in marks}
    marked = [
        entry
        for entry in study.entries()
        if entry.sop_uid in wanted and (not share.series or entry.series_uid in share.series)
    ]
    found = study.instance_metadata(marked)
    if len(marked) < len(wanted) or found.missing:
        raise LocalFault("The clinic does not have all marked images any more.", "Ask the clinic.")
    return [_read(document) for _, document in found.instances()]


def _without_stored(node: NodeService, share: Share, states: list[Dataset]) -> list[Dataset]:
    """The presentation states that are not in the archive.

    Raises:
        LocalFault: the study has too many to add them.
    """
    stored = {
        entry.sop_uid
        for entry in node.context.executor.archive.study_entries(share.study_uid)
        if entry.sop_class == GrayscaleSoftcopyPresentationStateStorage
    }
    missing = [state for state in states if state.SOPInstanceUID not in stored]
    if missing and len(stored) >= MOST_STATES:
        raise LocalFault(
            f"The study has {len(stored)} presentation states.", "The clinic can delete old ones."
        )
    return missing


def _read(document: bytes) -> Dataset:
    """The attributes of an image without its pixels and other long values."""
    elements: dict[str, dict[str, Any]] = msgspec.json.decode(document)
    short = {tag: each for tag, each in elements.items() if "BulkDataURI" not in each}
    return Dataset.from_json(short, lambda *_: None)
