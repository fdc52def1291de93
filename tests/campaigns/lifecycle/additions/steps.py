"""A workstation at East stores into South's study, before or after something happens at South.

The model takes an addition for one more image of the study's owner, with the same restrictions and
erasures. So all rules about images apply to it.
"""

from itertools import product

from tests.campaigns.lifecycle.images import (
    RESULT_SERIES,
    Image,
    capture_file,
    image_file,
    study_uid,
)
from tests.campaigns.lifecycle.model import Receipt
from tests.campaigns.lifecycle.steps import needs, read_steps, step
from tests.campaigns.lifecycle.world import RECONNECT_S, Rule

BEGINNINGS = {
    "copy": "receive South 1 A1; fetch East 1",
    "no copy": "allow_only South North; receive South 1 A1",
    "separate practices": "separate_practices; receive South 1 A1; fetch_by_name East 1",
    "two nodes": "receive South 1 A1; fetch East 1; receive_too East 1",
}
"""How East has got the study. In the last, one modality has sent it to both nodes."""

AT_THE_OWNER = {
    "on": "",
    "off": "switch_off South",
    "restricting": "restrict South A1",
    "erasing": "erase South 1",
    "leaving": "revoke South",
}

AT_THE_RECEIVER = {
    "namesake": "receive East 2 A1; restrict East A1",
    "new index": "lose_index East",
    "restore": "back_up East; lose_host East",
}
"""What follows at East. Its namesake is a patient of its own with the same Patient ID."""

ENDING = (
    "claim_study East 1; reconnect; hand_over South North; read_additions 1; "
    "end_restriction South A1; read_additions 1; erase South 1; erase North 1; wait_eight_days"
)

HISTORIES = list(product(BEGINNINGS, AT_THE_OWNER, ("before", "after"), AT_THE_RECEIVER))


def addition_steps(seed, *_):
    """The history with this number."""
    beginning, at_owner, when, at_receiver = HISTORIES[seed % len(HISTORIES)]
    middle = [AT_THE_OWNER[at_owner], "save_result East 1; return_images East 1"]
    if when == "after":
        middle.reverse()
    parts = BEGINNINGS[beginning], *middle, AT_THE_RECEIVER[at_receiver], ENDING
    return read_steps("; ".join(parts))


@step(1, "additions")
async def save_result(world, clinic, study):
    """A workstation saves a picture into a study."""
    model, image = world.model, Image(study, RESULT_SERIES, world.count)
    needs(first := next((each for each in model.receipts if each.image.study == study), None))
    patient = world.patients[image] = world.patients[first.image]
    is_stored = await clinic.store(capture_file(image, patient), "WORKSTATION")
    world.require(Rule.ADDITIONS, is_stored, f"{clinic} refuses the result {image}")
    receipt = Receipt(clinic, image, patient, {patient})
    if clinic not in model.owners(study):
        receipt.owner, receipt.is_remembered, receipt.has_sender = first.owner, False, False
        receipt.erasures, receipt.restrictions = first.erasures, first.restrictions
    model.receipts.append(receipt)
    model.decide("fetch", clinic, study, is_told=False)
    clinic.files(clinic.home.archive)  # gives the file its time
    await world.settle(*RECONNECT_S)
    is_kept = image in world.seen[clinic].stored
    world.require(Rule.TRUE_REPORT, is_kept, f"{clinic} has no file of the result {image}")


@step(1, "additions")
async def return_images(world, clinic, study):
    """A program sends the images back that it was given. That changes no owner."""
    stored = world.seen[clinic].stored
    needs(images := sorted(e for e in stored if e.study == study and e.series != RESULT_SERIES))
    for image in images:
        await clinic.stow(image_file(image, world.patients[image]))
    clinic.files(clinic.home.archive)


@step(1, "additions")
async def claim_study(world, clinic, study):
    """A clinic that owns nothing of a study tries to correct it, and to erase it."""
    needs(clinic not in world.model.owners(study))
    for name, *options in (("correct", "--patient-id", "B1"), ("erase", "--reason", "other")):
        result = await clinic.command(name, study_uid(study), *options, "--yes")
        world.require(Rule.ADDITIONS, result.code, f"{clinic} may {name} study {study}")


@step(1, "additions")
async def read_additions(world, study):
    """The only owner of a study fetches it, and gets all that others have added."""
    owner, *others = world.model.owners(study)
    needs(not others and world.is_whole and owner in world.running)
    in_force = world.model.in_force(owner, study)
    needs(results := {each.image for each in in_force if each.image.series == RESULT_SERIES})
    world.model.decide("fetch", owner, study, is_told=False)
    await owner.command("fetch", study_uid(study))
    await world.settle()
    missing = sorted(results - world.seen[owner].readable)
    world.require(Rule.ADDITIONS, not missing, f"{owner} cannot read {missing}")
