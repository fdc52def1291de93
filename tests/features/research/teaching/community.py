"""Three clinics in the community `chest`, with generated images."""

import math
from contextlib import asynccontextmanager

from meshpacs.features.research.teaching.publishing import Draft
from tests.features.research.collections.lab import ct, store
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

ROOT = "1.2.826.0.1"


def striped(study, patient, degrees, **attributes):
    """A disc with stripes in this direction."""
    sin, cos = math.sin(math.radians(degrees)), math.cos(math.radians(degrees))
    values = (
        int(600 + 300 * math.sin((x * cos + y * sin) / 3)) * (math.hypot(x, y) < 20)
        for y in range(-24, 24)
        for x in range(-24, 24)
    )
    pixels = b"".join(value.to_bytes(2, "little") for value in values)
    return ct(study, patient, Rows=48, Columns=48, PixelData=pixels, **attributes)


async def prepare(node, study, diagnosis="Tension pneumothorax", **more):
    uid = study if isinstance(study, str) else f"{ROOT}.{study}"
    name = await node.service.publishing.prepare(Draft("chest", uid, diagnosis, **more))
    await until(lambda: not node.service.reviews.is_preparing(name))
    return name


async def publish(node, study, diagnosis="Tension pneumothorax", **more):
    """Returns the Study Instance UID of the case."""
    name = await prepare(node, study, diagnosis, **more)
    return (await node.service.publishing.publish(name)).study_uid


async def diagnoses(node, text="", like=b""):
    return [each.diagnosis for each in (await node.service.cases.find(text, like)).cases]


def chest(node):
    return node.service.collections.get("chest")


async def act(node, action):
    await node.service.collections.act(chest(node), action, "No time")


@asynccontextmanager
async def community(folder):
    """North has study 1 of patient A, South study 2 of B. East has not accepted yet."""
    async with local_mesh(folder) as mesh:
        north = await mesh.founder("North", issuer="NORTH")
        south, east = [await mesh.member(e, north, issuer=e.upper()) for e in ("South", "East")]
        for node in (south, east):
            members = node.context.roster.members
            await until(lambda m=members: sum(bool(e.addresses) for e in m().values()) == 3)
        await store(north, striped(1, "A", 0), striped(1, "A", 0, series=2))
        await store(south, striped(2, "B", 90))
        await north.service.collections.create("chest", ["South", "East"], community=True)
        await act(south, "accept")
        yield north, south, east
