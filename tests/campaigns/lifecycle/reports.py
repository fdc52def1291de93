"""Steps and rules about reports.

Once a report is stored, the model takes it for one more image of the clinic that has stored it. So
all rules about images apply to it.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from unittest.mock import patch

from meshpacs.common.errors import MeshError
from meshpacs.features.reports.archived import ArchivedReports
from meshpacs.features.reports.views import DraftView, ReportView
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.images import REPORT_SERIES, Image, image_of, study_uid
from tests.campaigns.lifecycle.model import Receipt
from tests.campaigns.lifecycle.reading import is_closed
from tests.campaigns.lifecycle.steps import needs, step
from tests.campaigns.lifecycle.world import Rule, World


@contextmanager
def following_reports(world: World) -> Iterator[None]:
    """Note a receipt whenever a report is stored, which can be many steps after it was signed."""
    add, model = ArchivedReports.add, world.model

    async def add_and_note(self: ArchivedReports, report: ReportView) -> tuple[str, bool]:
        if not (added := await add(self, report))[1]:
            return added
        clinic = next(each for each in world.members.values() if each.node == self._context.node)
        image = image_of(report.uid)
        own = [each for each in model.owned(clinic, image.study) if not each.is_erased(clinic)]
        world.require(Rule.REPORTS, own, f"{clinic} has become an owner by the report {image}")
        (patient,) = {
            e.patient_id for e in self._context.archive.indexed_patients([report.study_uid])
        }
        world.patients[image] = patient
        receipt = Receipt(clinic, image, patient, {patient}, has_sender=False)
        receipt.is_inherited = any(each.is_inherited for each in own)
        model.receipts.append(receipt)
        return added

    with (
        patch.object(ArchivedReports, "add", add_and_note),
        patch("meshpacs.features.reports.documents.uid_from", lambda uid: image_of(uid).series_uid),
    ):
        yield


@step(3)
async def sign_report(world: World, clinic: Clinic, study: int) -> None:
    model, image = world.model, Image(study, REPORT_SERIES, world.count)
    needs(images := [each for each in world.patients if each.study == study])
    with on(clinic.host), patch("meshpacs.features.reports.reports.uid_from", lambda _: image.uid):
        try:
            text = image.pixels.decode()
            report = await clinic.service.reports.sign(study_uid(study), text, signer="Eva")
        except MeshError:
            return
    model.decide("fetch", clinic, study, is_told=False)
    what = f"{clinic} is told that its report {image} is stored"
    world.require(Rule.TRUE_REPORT, report.waits_for or model.of(image), what)
    for receipt in model.of(image):
        closed = all(is_closed(model, each, clinic, receipt.owner) for each in images)
        world.require(Rule.UNREADABLE, not closed, f"{clinic} reports on study {study}")


@step(1)
async def draft_report(world: World, clinic: Clinic, study: int) -> None:
    needs(world.model.owners(study))
    draft = DraftView(str(world.count), study_uid(study), "eva", "Draft")
    with on(clinic.host), suppress(MeshError):
        await clinic.service.reports.save_draft(draft)


async def check_reports(world: World) -> None:
    """No draft or undelivered report outlasts the erasure of its study."""
    model = world.model
    for clinic in world.running:
        with on(clinic.host):
            kept = {each.study_uid for each in await clinic.service.reports.store.origins()}
        for study in {each.study for each in world.patients if study_uid(each.study) in kept}:
            is_erased = all(
                any(not each.value and each.binds(clinic) for each in receipt.erasures)
                for receipt in model.receipts
                if receipt.image.study == study
            )
            world.require(Rule.REPORTS, not is_erased, f"{clinic} keeps a text about study {study}")
