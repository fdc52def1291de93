"""An instance that a node adds to a study changes no decision about it, and none of its readers."""

import json
from contextlib import suppress

import pytest

from meshpacs.common.errors import MeshError
from meshpacs.common.patient_id import PatientId
from meshpacs.node.patients.person import study_uid_of
from tests.features.research.collections.lab import research
from tests.node.used_home import STUDY
from tests.node.whole_nodes import uids
from tests.waiting import until
from tests.web.page.sample_patients import browser

pytestmark = pytest.mark.expensive

OF_SOUTH = "1.2.826.0.1.3"
ERIKA = PatientId("ID77A", "NORTH")


async def add_each_kind(node, folder):
    """Try to add a report, an attachment, a measurement and an HL7 report, one after the other."""
    service, person = node.service, await browser(node.service, folder)

    async def measure():
        mark = {"image": f"{STUDY}.1.1", "frame": 1, "shape": "ellipse", "points": [[1, 2], [7, 6]]}
        headers = {"sec-fetch-site": "same-origin", "accept": "application/json"}
        body = json.dumps({"marks": [mark]}).encode()
        await person._ask("POST", f"/images/{STUDY}/marks", body, headers)

    for add in (
        lambda: service.reports.sign(STUDY, "No finding.", signer="Doctor"),
        lambda: service.attachments.attach(STUDY, b"%PDF-1.4\n", "Letter"),
        measure,
        lambda: service.reports.receive(STUDY, "1", "Unchanged."),
    ):
        with suppress(MeshError):
            await add()
        yield


async def released(mesh):
    await mesh.ask()
    await mesh.release(mesh.north)

    async def stands():
        await mesh.north.service.collections.sources.refresh(mesh.at(mesh.north))
        await mesh.settled(mesh.north)
        return len(mesh.at(mesh.lab).offered) == 2

    return stands


async def consented(mesh):
    service = mesh.north.service
    await service.change_settings({"readers.consent": "opt-in"})
    await service.consents.catch_up()
    await service.consents.give(ERIKA.number)

    async def stands():
        await service.consents.catch_up()
        return STUDY not in service.consents.recorded.lacking()

    return stands


async def restricted(mesh):
    service = mesh.north.service
    await service.restrictions.restrict(ERIKA.number)
    return lambda: service.restrictions.covering(ERIKA)


async def linked(mesh):
    patients = mesh.north.service.patients
    await mesh.north.service.match_decisions.link(
        ERIKA, PatientId("ID77C", "SOUTH"), "eva", confirmed=True
    )

    async def stands():
        found = await patients.studies(await patients.person_of(OF_SOUTH))
        return {*map(study_uid_of, found.matches)} == {STUDY, OF_SOUTH}

    return stands


async def blocked(mesh):
    north, lists = mesh.north, mesh.south.service.access.lists
    await north.service.change_settings({"readers.blocked": ("South",)})
    await until(lambda: lists.limits(mesh.south.context.node))

    async def stands():
        return lists.limits(mesh.south.context.node).blocked_by == (north.context.node,)

    return stands


@pytest.mark.parametrize("decide", [released, consented, restricted, linked, blocked])
async def test_a_decision_stands_and_the_same_clinics_read(tmp_path, decide):
    async with research(tmp_path) as mesh:
        stands, north, south = await decide(mesh), mesh.north, mesh.south
        is_shared = decide not in (restricted, blocked)
        for node in (north, south):
            async for _ in add_each_kind(node, tmp_path / f"page-{node.context.node.hex()}"):
                for each in (north, south):
                    assert await each.service.decisions.settled()
                assert await stands()
                assert STUDY in uids(await north.find())
                assert (STUDY in uids(await south.find())) == is_shared
        # Two images and North's four. Only the owner's practice software adds a report.
        assert (await north.fetch(STUDY)).instances == 2 + 4 + 3 * is_shared
