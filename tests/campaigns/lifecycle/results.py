"""The rule about results for the practice software, whose receiver is on at every third step."""

from functools import partial

from meshpacs.features.practice_software.model.results import Channel, Result
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.images import study_uid
from tests.campaigns.lifecycle.world import Rule, World


async def check_results(world: World) -> None:
    if world.count % 3 == 0:
        await send_results(world)


async def send_results(world: World) -> None:
    for clinic in world.running:
        clinic.service.results.connect({Channel.HL7: partial(_receive, world, clinic)}, "")
        with on(clinic.host):
            await clinic.service.results._send_all(Channel.HL7)


async def _receive(world: World, clinic: Clinic, result: Result, _begin: object) -> bool:
    shown = {e for e in world.seen[clinic].shown if study_uid(e.study) == result.study_uid}
    own = [e for image in shown for e in world.model.of(image) if e.owner is clinic]
    what = f"{clinic} sends a result about {result.study_uid}"
    world.require(Rule.RESULTS, own, f"{what}, of which it shows no image of its own")
    reports = {each.uid for each in result.reports}
    world.require(Rule.RESULTS, reports <= {e.uid for e in shown}, f"{what}, with a hidden report")
    return True
