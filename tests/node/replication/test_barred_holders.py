"""`health` tells a barred holder from a further owner, and own studies from additions."""

import pytest

from meshpacs.common.problem_kinds import ProblemKinds
from meshpacs.node.incoming.arrival_gate import ArrivalGate
from meshpacs.node.replication.checks import copy_problems
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.erasure.erasing_nodes import held
from tests.node.incoming.test_arrival_gate import IMAGES, capture
from tests.node.replication.copy_counts import COPYING
from tests.node.stored_files import store
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive


async def practices(mesh):
    """North has a CT. Only the hub may keep the studies of North and South."""
    hub = await mesh.founder("Hub", **COPYING)
    north = await mesh.member("North", hub, **COPYING, copies_members=("Hub",))
    south = await mesh.member("South", hub, **COPYING)
    await south.service.change_settings({"copies.members": ("Hub",)})
    await store(north, "CT1", *IMAGES)
    await until(lambda: held(hub) == 2)
    return hub, north, south


async def counts(node, key):
    members = (await node.service.copies.overview()).members
    return {each.name: count for each in members if (count := getattr(each, key))}


async def until_known(node, *holders):
    async def are_known():
        return (await counts(node, "holds")).keys() == {*holders}

    await until(are_known)


@pytest.mark.parametrize(
    "sent", [IMAGES, [instance(3)], [capture()]], ids=["same", "more", "result"]
)
async def test_a_further_owner_is_not_a_barred_holder(tmp_path, monkeypatch, sent):
    monkeypatch.setattr(ArrivalGate, "_decide", lambda *_: False)  # a result stays undecided
    async with local_mesh(tmp_path) as mesh:
        _, north, south = await practices(mesh)
        await store(south, "CT1", *sent)
        await until_known(south, "Hub", "North")
        assert await counts(south, "excluded") == await counts(north, "excluded") == {}
        await south.service.change_settings({"copies.members": ("North",)})
        assert await until(lambda: counts(south, "excluded")) == {"Hub": 1}


async def test_a_study_is_not_counted_as_own_because_of_an_addition(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        hub, _, south = await practices(mesh)
        await south.fetch(STUDY)
        await store(south, "VIEWER", capture())
        await until_known(south, "Hub", "North")
        await until(lambda: held(hub) == 3)
        view = await south.service.copies.overview()
        assert (view.studies, view.foreign) == (1, 1)
        assert await counts(south, "additions") == {"Hub": 1, "North": 1}
        problems = copy_problems(view, (), 0, alone=False, settled=False, kinds=ProblemKinds())
        assert not [e for e in problems if "this clinic's" in e.what or "bars" in e.what]
