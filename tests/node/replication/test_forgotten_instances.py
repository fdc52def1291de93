"""A study that has grown before and after its owner's restore keeps all of its instances."""

import pytest

from tests.node.backup.test_backup import lose_and_restore, save, uid
from tests.node.whole_nodes import instance, local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive


def count(node):
    return len(node.context.archive.study_entries(uid(1)))


async def grow(node, folder, number):
    """Add an instance, with its own version of the manifest."""
    await node.take_in(folder / f"in{number}", {"a": instance(number, study=uid(1))})
    node.service.manifest_store.signed(uid(1))


async def diverged(mesh, forgotten, new, **flags):
    north = await mesh.founder(**flags)
    south = await mesh.member("South", north, **flags)
    await grow(north, mesh.folder, 1)
    await save(north, mesh.folder / "backup")
    for number in range(forgotten):
        await grow(north, mesh.folder, 10 + number)
    if flags:
        await until(lambda: count(south) == 1 + forgotten)
    else:
        await south.fetch(uid(1))
    await south.stop()
    await lose_and_restore(north, mesh.folder / "backup")
    for number in range(new):
        await grow(north, mesh.folder, 20 + number)
    await south.start()
    await until(lambda: not north.service.restored_home.is_waiting())
    return north, south


@pytest.mark.parametrize(("forgotten", "new"), [(1, 1), (2, 1), (1, 2)])
async def test_owner_and_holder_get_each_others_instances(tmp_path, forgotten, new):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        both = await diverged(mesh, forgotten, new, copies_least=2, copies_space_gib=1)
        await until(lambda: all(count(each) == 1 + forgotten + new for each in both), limit_s=300)
        for each in both:
            (manifest,) = each.service.manifest_store.kept(uid(1))
            assert len(manifest.entries) == 1 + forgotten + new


@pytest.mark.parametrize("forgotten", [1, 2])
async def test_a_fetch_gets_new_instances_in_spite_of_a_forgotten_manifest(tmp_path, forgotten):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south = await diverged(mesh, forgotten, new=1)
        assert (await south.fetch(uid(1))).instances == 2 + forgotten
        assert (await north.service.own_studies.lacking()).studies == (uid(1),)
