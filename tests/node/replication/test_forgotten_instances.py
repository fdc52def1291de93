"""A study that has grown before and after its owner's restore keeps all of its instances."""

from unittest.mock import AsyncMock

import pytest

from meshpacs.node.replication import copy_maker
from meshpacs.node.replication.forgotten_instances import ForgottenInstances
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
        _, south = await diverged(mesh, forgotten, new=1)
        assert (await south.fetch(uid(1))).instances == 2 + forgotten


@pytest.mark.parametrize(("forgotten", "new"), [(1, 1), (2, 1), (1, 2)])
async def test_an_owner_fetches_forgotten_instances_from_a_cache(tmp_path, forgotten, new):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, _ = await diverged(mesh, forgotten, new)
        await until(north.context.connections.neighbours)
        assert (await north.service.own_studies.lacking()).studies == (uid(1),)
        await north.fetch(uid(1))
        assert count(north) == 1 + forgotten + new


async def test_new_instances_get_their_copy_although_the_owner_never_joins(tmp_path, monkeypatch):
    monkeypatch.setattr(copy_maker, "JOIN_ATTEMPTS", 2)
    monkeypatch.setattr(ForgottenInstances, "note_leases", AsyncMock())  # as in older releases
    async with local_mesh(tmp_path, simulated=True) as mesh:
        _, south = await diverged(mesh, 1, 2, copies_least=2, copies_space_gib=1)
        await until(lambda: count(south) == 4, limit_s=300)


async def test_a_deleted_instance_that_another_clinic_has_received_is_not_relisted(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        south = await mesh.member("South", north)
        for number in (1, 2):
            await grow(north, tmp_path, number)
        await south.fetch(uid(1))
        for each in (south, north):
            await each.service.deletion.delete(uid(1), even_if_last=True, confirmed=True)
        await grow(north, tmp_path, 1)
        await grow(south, tmp_path, 2)
        assert (await north.fetch(uid(1))).instances == 2
        assert len(north.service.ownership.parts(uid(1))[north.context.node]) == 1
