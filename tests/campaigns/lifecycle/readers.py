"""Steps about browsing, blocked members and grants."""

from meshpacs.node.core.config_file import load_config
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.commands import allow_only, fetch_study, offered_images
from tests.campaigns.lifecycle.images import PEOPLE
from tests.campaigns.lifecycle.locks import require_unlocked
from tests.campaigns.lifecycle.reading import people_in
from tests.campaigns.lifecycle.steps import needs, step
from tests.campaigns.lifecycle.world import Rule, World

SETTINGS = {"list": "readers.browse", "block": "readers.blocked"}


async def _set(world: World, owner: Clinic, kind: str, value: str) -> None:
    result = await owner.command("config", "set", f"{SETTINGS[kind]}={value}")
    world.require(Rule.OWNER_DECIDES, not result.refused, f"{owner}: {result.document}")
    await owner.api("/v1/config/reload", {})
    world.model.end(world.model.decisions(kind, by=owner), owner)


@step(3)
async def limit_browsing(world: World, owner: Clinic, other: str) -> None:
    """Only one other clinic may browse, or none if that is the owner."""
    needs(browser := world.members.get(other))
    if "*" in load_config(owner.home.config).copies_members:  # a separate practice must name them
        await owner.configure("members", sorted({each.name for each in world.seen} - {owner.name}))
    await _set(world, owner, "list", "[]" if browser is owner else f'["{browser.node.hex()}"]')
    world.model.decide("list", owner, browser)


@step(0.5)
async def separate_practices(world: World) -> None:
    for clinic in world.running:
        await limit_browsing(world, clinic, clinic.name)


@step(1, subject="hiding")
async def hide_patients(world: World, owner: Clinic, other: str) -> None:
    """Nobody may browse, and one clinic holds the copies. So all others are non-partners."""
    await allow_only(world, owner, other)
    await limit_browsing(world, owner, owner.name)


@step(1)
async def open_browsing(world: World, owner: Clinic) -> None:
    needs(any(each.may_bind(owner) for each in world.model.decisions("list", by=owner)))
    await _set(world, owner, "list", '["*"]')


@step(2)
async def block(world: World, owner: Clinic, other: str) -> None:
    needs(other in world.members and other != owner.name)
    await _set(world, owner, "block", f'["{world.members[other].node.hex()}"]')
    world.model.decide("block", owner, world.members[other])


@step(2)
async def unblock(world: World, owner: Clinic) -> None:
    needs(any(each.may_bind(owner) for each in world.model.decisions("block", by=owner)))
    await _set(world, owner, "block", "[]")


@step(4)
async def name_patient(world: World, clinic: Clinic, patient: str) -> None:
    """A user searches by name and birth date."""
    model, person = world.model, patient[0]
    needs(model.lists())
    studies = {each.study for each in world.patients if people_in(model, each.study) == {person}}
    offered = set().union(*(offered_images(world, clinic, each, person) for each in studies))
    name, birth_date = PEOPLE[person]
    found = await clinic.find("mesh", f"PatientName={name}", f"PatientBirthDate={birth_date}")
    missing = offered - {image for image, _ in found}
    world.require(Rule.READABLE, not missing, f"{clinic} does not find {sorted(missing)} by name")
    model.decide("name", clinic, person, is_told=False)
    if awaited := offered & world.seen[clinic].locked:
        await world.settle()
        for study in {image.study for image in awaited}:
            require_unlocked(world, clinic, study, "has named its patient")
    if not model.decisions("set clock", by=clinic) and any(
        each.binds(clinic) and clinic not in (each.by, each.about)
        for each in model.decisions("list")
        if each.by in world.members.values() and not model.decisions("block", clinic, each.by)
    ):
        model.decide("grant", clinic, person, is_told=False)


@step(4)
async def fetch_by_name(world: World, clinic: Clinic, study: int) -> None:
    needs(people := people_in(world.model, study))
    await name_patient(world, clinic, min(people))
    await fetch_study(world, clinic, study, min(people))
