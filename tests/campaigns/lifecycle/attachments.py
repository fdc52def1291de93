"""The step that attaches a letter. The model takes it for an image of the clinic that stores it."""

from unittest.mock import patch

from meshpacs.common.errors import MeshError
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.images import ATTACHMENT_SERIES, Image, study_uid
from tests.campaigns.lifecycle.model import Receipt
from tests.campaigns.lifecycle.reading import is_closed
from tests.campaigns.lifecycle.steps import needs, step
from tests.campaigns.lifecycle.world import Rule, World


@step(3)
async def attach(world: World, clinic: Clinic, study: int) -> None:
    model, image = world.model, Image(study, ATTACHMENT_SERIES, world.count)
    needs(images := [each for each in world.patients if each.study == study])
    letter, uids = b"%PDF-" + image.pixels, [image.uid, image.series_uid]
    with (
        on(clinic.host),
        patch("meshpacs.features.attachments.instances.new_uid", side_effect=uids),
    ):
        try:
            attached = await clinic.service.attachments.attach(study_uid(study), letter, "")
        except MeshError:
            return
    has_note = any(each.about.study == study for each in model.decisions("note", by=clinic))
    closed = not has_note and all(is_closed(model, each, clinic, clinic) for each in images)
    world.require(Rule.UNREADABLE, not closed, f"{clinic} attaches a letter to study {study}")
    patient = world.patients[image] = attached.patient_id
    receipt = Receipt(clinic, image, patient, {patient}, has_sender=False)
    # It has the issuer of its study, which can be another clinic's.
    receipt.is_inherited = True
    model.receipts.append(receipt)
