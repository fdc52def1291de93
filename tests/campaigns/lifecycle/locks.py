"""The rules about studies that a clinic has locked, as it lacks the key to a correction.

That an unlocked study has the corrected patient, and that restrictions outlast their signers' keys,
is in `rules.py`.
"""

from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.reading import is_open
from tests.campaigns.lifecycle.world import Rule, World


async def check_locks(world: World, clinic: Clinic) -> None:
    model, seen = world.model, world.seen[clinic]
    for study in sorted({image.study for image in seen.locked}):
        await _nobody_sees_it(world, clinic, study)
        if any(each.is_remembered for each in model.in_force(clinic, study)):
            require_unlocked(world, clinic, study, "owns it")
        elif not any(model.may_be_restricted(study, each) for each in world.running) and all(
            is_open(model, study, clinic, each) for each in world.connected(clinic)
        ):
            require_unlocked(world, clinic, study, "may browse it")


async def _nobody_sees_it(world: World, clinic: Clinic, study: int) -> None:
    ways = {"search": {image for image in world.seen[clinic].readable if image.study == study}}
    for other in set(world.members.values()) - {clinic}:
        ways |= await clinic.leaving(study, other)
    ways.pop("copy", None)
    what = f"{clinic} has locked study {study}, and shows it: {ways}"
    world.require(Rule.RIGHT_PATIENT, not any(ways.values()), what)


def require_unlocked(world: World, clinic: Clinic, study: int, why: str) -> None:
    """A clinic with a right to a study has its keys, if a connected one certainly has them all."""
    signers = {each.by for each in world.model.decisions("version", study)}

    def has_keys(other: Clinic) -> bool:
        seen = world.seen[other]
        shows = any(image.study == study for image in seen.shown.keys() - seen.locked)
        # A co-owner's corrections do not lock a study, so it may show one without their keys.
        return shows and (len(world.model.owners(study)) == 1 or signers == {other})

    if any(image.study == study for image in world.seen[clinic].locked):
        others = list(filter(has_keys, world.connected(clinic)))
        what = f"{clinic} {why}, and keeps study {study} locked, which {others} show"
        world.require(Rule.UNLOCKED, not others, what)
