"""A study that two practices have received gets its copies, although their holders differ."""

from types import SimpleNamespace

import pytest

from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.replication.accepted_offers import AcceptedStudy
from tests.campaigns.lifecycle.hosts import with_threads
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.incoming.test_arrival_gate import capture
from tests.node.readers.practices import ANNA, search
from tests.node.replication.copy_counts import COPYING, kept
from tests.node.replication.test_absences import absence, stop_cleanly
from tests.node.stored_files import changed, store
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive

IMAGES = [changed(instance(number), PatientBirthDate="19700214") for number in (1, 2)]
RELABELLED = [changed(file, PatientID="4711") for file in IMAGES]
LATE = changed(instance(1, series="5"), PatientBirthDate="19700214")
CAPTURE = changed(capture(), PatientBirthDate="19700214")
OPENS = Selection(STUDY)
OPENS_A_SERIES = Selection(STUDY, frozenset({f"{STUDY}.1"}))


async def ring(mesh):
    """West holds for North, South for West and East, and North for South."""
    north = await mesh.founder("North", **COPYING, issuer="N")
    south = await mesh.member("South", north, **COPYING, issuer="S")
    west = await mesh.member("West", north, **COPYING, issuer="W")
    east = await mesh.member("East", north, **COPYING, issuer="E")
    nodes = north, south, west, east
    for owner, holder in (north, west), (west, south), (south, north), (east, south):
        await owner.service.change_settings(
            {"copies.members": (holder.name,), "readers.browse": ()}
        )
    for owner in nodes:
        node = owner.context.node
        await until(
            lambda node=node: len({each.context.roster.record(node) for each in nodes}) == 1
        )
    await until(
        lambda: all(len(each.service.copies.parts.contacts.online()) == 3 for each in nodes)
    )
    return {each.name: each for each in nodes}


async def open_study(node, selection):
    await search(node, *ANNA)
    async with node.service.fetcher.fetch(selection) as fetching:
        async for _ in fetching:
            pass


async def has_its_copy(node):
    await node.service.copies.parts.watcher.record_all()
    await until(lambda: kept(node).get(STUDY, 0) >= 2, 10)


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param([("North", IMAGES), ("West", RELABELLED)], id="its holder imports it"),
        pytest.param(
            [("West", IMAGES), ("North", RELABELLED)],
            id="it holds for the importer",
            marks=pytest.mark.release,
        ),
        pytest.param(
            [("South", IMAGES), ("West", RELABELLED)],
            id="a third holds the first",
            marks=pytest.mark.release,
        ),
        pytest.param(
            [("West", IMAGES), ("South", RELABELLED)],
            id="West's holder imports it",
            marks=pytest.mark.release,
        ),
        pytest.param(
            [("North", IMAGES), ("West", IMAGES)], id="unchanged", marks=pytest.mark.release
        ),
        pytest.param(
            [("North", [*IMAGES, LATE]), ("West", RELABELLED)],
            id="the CD lacks a series",
            marks=pytest.mark.release,
        ),
        pytest.param([("North", IMAGES), ("West", [CAPTURE])], id="a holder's capture"),
        pytest.param(
            [("South", IMAGES), ("West", OPENS), ("West", [CAPTURE])], id="a reader's capture"
        ),
        pytest.param(
            [("North", IMAGES), ("South", OPENS), ("South", [CAPTURE])],
            id="it holds a capture",
            marks=pytest.mark.release,
        ),
        pytest.param(
            [("West", IMAGES), ("North", OPENS), ("North", [CAPTURE])],
            id="a capture of its study",
            marks=pytest.mark.release,
        ),
        pytest.param(
            [("South", [*IMAGES, LATE]), ("West", RELABELLED), ("West", OPENS), ("South", OPENS)],
            id="both open it",
            marks=pytest.mark.release,
        ),
        pytest.param(
            [("North", [*IMAGES, LATE]), ("East", OPENS_A_SERIES), ("East", RELABELLED)],
            id="the importer has opened a part",
        ),
        pytest.param(
            [("North", [*IMAGES, LATE]), ("South", OPENS_A_SERIES), ("East", RELABELLED)],
            id="its holder has opened a part",
        ),
    ],
)
async def test_each_clinic_gets_its_copy_and_is_covered_at_night(tmp_path, steps):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nodes = await ring(mesh)
        for name, files in steps:
            if isinstance(files, Selection):
                await open_study(nodes[name], files)
            else:
                with with_threads():
                    await store(nodes[name], "CT1", *files)
                await has_its_copy(nodes[name])
        for name in {name for name, files in steps if isinstance(files, list)}:
            await has_its_copy(nodes[name])
        west = nodes.pop("West")
        await stop_cleanly(west, *nodes.values())
        for asker in nodes.values():
            _, gone = await absence(asker, "West")
            assert gone.covered, (asker.name, gone.what)


async def test_a_partial_copy_gets_no_lease_if_it_lacks_an_offered_instance(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nodes = await ring(mesh)
        north, south = nodes["North"], nodes["South"]
        await store(north, "CT1", *IMAGES, LATE)
        await has_its_copy(north)
        await open_study(south, OPENS_A_SERIES)
        leases = north.service.copies.store
        (offered,) = await leases.call(leases.table.held, [STUDY])
        owner = north.context.node
        accepted = AcceptedStudy(offered, owner, (owner,), offered_s=0, attempts=0)
        maker = south.service.copies.parts.maker
        assert maker._held(accepted, SimpleNamespace(partial=True)) is None
