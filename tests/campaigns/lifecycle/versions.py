"""The rules about images with several owners: each has its own version, and none is mixed.

A decision `version` is a correction or its withdrawal, as its own clinic sees it. Unlike
`correct`, it outlasts all that a co-owner does.
"""

from collections import defaultdict
from collections.abc import Collection
from typing import NamedTuple

from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.images import Image, Version, other_id
from tests.campaigns.lifecycle.model import Model, Receipt
from tests.campaigns.lifecycle.world import Rule, World


class Corrected(NamedTuple):
    """The value of a decision `version`."""

    patient: str | None
    """None: as received."""
    images: Collection[Image]
    owned: Collection[Image]
    """The images that the clinic owned for certain when it decided."""


def note_corrected(
    world: World, clinic: Clinic, study: int, patient: str | None, images: Collection[Image]
) -> None:
    """A clinic has given these images a Patient ID, or with None the one in their files."""
    model = world.model
    model.end(model.decisions("correct", study), None)
    if patient and model.owners(study) == {clinic}:
        model.decide("correct", clinic, study, (patient, images))
    owned = {each.image for each in model.in_force(clinic, study) if each.is_remembered}
    model.end(model.decisions("version", study, clinic), None)
    model.decide("version", clinic, study, Corrected(patient, images, owned))


def note_open(model: Model, clinic: Clinic, study: int) -> None:
    """From now on it is open which correction of a study a clinic uses, until it makes one."""
    owned = {each.image for each in model.of_study(study)}
    model.decide("version", clinic, study, Corrected(None, (), owned))


def version_of(receipt: Receipt) -> Version | None:
    """The owner's file, if the model knows it."""
    if receipt.is_certain and len(receipt.sent_as) == 1 and not receipt.erasures:
        return Version(receipt.image, *receipt.sent_as)
    return None


def shared_versions(model: Model, owner: Clinic, study: int | None = None) -> set[Version]:
    """A clinic's versions of the images that another clinic has received, too."""
    receipts = model.owned(owner, study)
    images = [each.image for each in receipts]
    return {
        version
        for each in receipts
        if (version := version_of(each))
        and images.count(each.image) == 1
        and not each.is_inherited
        and any(other.owner.name != owner.name for other in model.of(each.image))
    }


def has_only_own_correction(world: World, owner: Clinic, study: int) -> bool:
    """Whether a clinic shows just images with co-owners, and has itself corrected them all."""
    seen, own = world.seen[owner], shared_versions(world.model, owner, study)
    shown = {image for image in seen.shown if image.study == study}
    return (
        own <= seen.versions
        and shown == {each.image for each in own}
        and all(_due_patient(world.model, owner, e) == other_id(e.patient) for e in own)
    )


def check_versions(world: World, clinic: Clinic) -> None:
    seen = world.seen[clinic]
    for study in {image.study for image in seen.shown.keys() - seen.locked}:
        if len(world.model.owners(study)) > 1:
            _owner_shows_its_version(world, clinic, study)
            _versions_are_not_mixed(world, clinic, study)


def _owner_shows_its_version(world: World, owner: Clinic, study: int) -> None:
    seen, own = world.seen[owner], shared_versions(world.model, owner, study)
    if not own <= seen.versions:  # another owner's whole version is better than a part of ours
        return
    for version in own:
        shown, due = seen.shown.get(version.image), _due_patient(world.model, owner, version)
        what = f"{owner} shows {version.image} with {shown}, and its own version has {due}"
        world.require(Rule.OWN_VERSION, None in (shown, due) or shown == due, what)
    _rest_has_the_owners_patient(world, owner, study, own)


def _rest_has_the_owners_patient(
    world: World, owner: Clinic, study: int, common: Collection[Version]
) -> None:
    """An owner whose images have one Patient ID shows that person's other images with it."""
    model, seen = world.model, world.seen[owner]
    receipts = model.of_study(study)
    own = model.owned(owner, study)
    is_plain = all(version_of(each) and each.is_remembered for each in receipts) and not any(
        each.is_inherited or each.restrictions or each.deleted_s for each in receipts
    )
    has_one_person = len({world.patients[each.image][0] for each in receipts}) == 1
    due = {seen.shown.get(each.image) for each in own}
    if not (common and is_plain and has_one_person) or len(due) > 1 or None in due:
        return
    if len({patient for each in own for patient in each.sent_as}) > 1:
        return
    if any(decision.by is not owner for decision in model.decisions("version", study)):
        return  # another clinic's correction may apply to the rest
    shown = {image: patient for image, patient in seen.shown.items() if image.study == study}
    world.require(Rule.OWN_VERSION, set(shown.values()) == due, f"{owner} shows {shown}")


def _due_patient(model: Model, owner: Clinic, version: Version) -> str | None:
    """The Patient ID with which an owner must show an image; None if that is open."""
    image = version.image
    due = version.patient
    for decision in model.decisions("version", image.study):
        corrected = decision.value
        if decision.by is owner:
            is_firm = decision.binds(owner) and image in corrected.images
            due = (corrected.patient or version.patient) if is_firm else None
        elif decision.by.name == owner.name or image not in corrected.owned:
            return None  # a predecessor's, a founder's, or that of the owner of other images
    is_heir = any(each.is_inherited for each in model.owned(owner, image.study))
    return None if is_heir else due


def _versions_are_not_mixed(world: World, clinic: Clinic, study: int) -> None:
    """Images that each owner has received under one Patient ID are shown under one."""
    seen = world.seen[clinic]
    groups = defaultdict[frozenset[tuple[Clinic, str]], set[Image]](set)
    for image in (each for each in seen.shown if each.study == study):
        receipts = world.model.of(image)
        if len(receipts) > 1 and all(len(e.sent_as) == 1 and not e.erasures for e in receipts):
            groups[frozenset((each.owner, *each.sent_as) for each in receipts)].add(image)
    for owners, images in groups.items():
        has_whole = any({Version(e, sent) for e in images} <= seen.versions for _, sent in owners)
        shown = {image: seen.shown[image] for image in sorted(images)}
        is_mixed = has_whole and len(set(shown.values())) > 1
        world.require(Rule.ONE_VERSION, not is_mixed, f"{clinic} shows {shown}")
