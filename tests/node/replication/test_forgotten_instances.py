"""A study that has grown before and after its owner's restore keeps all of its instances."""

from unittest.mock import AsyncMock

import pytest

from meshpacs.mesh.fetching.own_manifests import OwnManifests
from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.replication.copy_maker import CopyMaker
from meshpacs.node.replication.forgotten_instances import ForgottenInstances
from tests.costs import sampled_rows
from tests.node.erasure.test_restricted_copies import copies_of, restricted_at_two
from tests.node.whole_nodes import instance, local_mesh
from tests.operation.backup.backed_up_nodes import lose_and_restore, save, uid
from tests.waiting import until

pytestmark = pytest.mark.expensive

COPIES = {"copies_least": 2, "copies_space_gib": 1}


def count(node):
    return len(node.context.archive.study_entries(uid(1)))


def listed(node):
    (manifest,) = node.service.manifest_store.kept(uid(1))
    return len(manifest.entries)


async def has_differing_copy(node):
    parts = node.service.copies._parts
    return parts and await parts.store.call(parts.store.differing_copies)


async def grow(node, folder, number):
    """Add an instance, with its own version of the manifest."""
    await node.take_in(folder / f"in{number}", {"a": instance(number, study=uid(1))})
    node.service.manifest_store.signed(uid(1))


async def diverged(mesh, forgotten, new, *, is_holder_off=False, **flags):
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
    if not is_holder_off:
        await south.start()
        await until(lambda: not north.service.awaited_notes.is_waiting())
    return north, south


@pytest.mark.parametrize(("forgotten", "new"), sampled_rows([(1, 1), (2, 1), (1, 2)], every=3))
async def test_owner_and_holder_get_each_others_instances(tmp_path, forgotten, new):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        both = await diverged(mesh, forgotten, new, **COPIES)
        await until(lambda: all(count(each) == 1 + forgotten + new for each in both), limit_s=300)
        assert [*map(listed, both)] == [1 + forgotten + new] * 2


@pytest.mark.parametrize(
    ("forgotten", "new"), sampled_rows([(1, 1), (2, 1), (1, 2), (1, 12)], every=3)
)
async def test_a_holders_fetch_leaves_all_instances_listed(tmp_path, forgotten, new):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south = await diverged(mesh, forgotten, new)
        assert (await south.fetch(uid(1))).instances == listed(south) == 1 + forgotten + new
        assert (await north.service.own_studies.lacking()).studies == (uid(1),)
        assert (await north.fetch(uid(1))).instances == listed(north) == 1 + forgotten + new


@pytest.mark.parametrize(("forgotten", "new"), [(1, 1), (2, 1), (1, 2)])
async def test_an_owner_fetches_forgotten_instances_from_a_cache(tmp_path, forgotten, new):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, _ = await diverged(mesh, forgotten, new)
        await until(north.context.connections.neighbours)
        assert (await north.service.own_studies.lacking()).studies == (uid(1),)
        await north.fetch(uid(1))
        assert count(north) == 1 + forgotten + new


async def test_a_third_clinic_gets_all_instances_of_a_cached_copy_and_of_the_owner(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, _ = await diverged(mesh, forgotten=1, new=2)
        east = await mesh.member("East", north)
        assert (await east.fetch(uid(1))).instances == listed(east) == 4


async def test_an_owner_asks_an_outdated_holder_after_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(ForgottenInstances, "note_leases", AsyncMock())  # it stops before it asks
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south = await diverged(mesh, 1, 2, is_holder_off=True, **COPIES)
        monkeypatch.setattr(CopyMaker, "_start_copies", AsyncMock())  # the copy stays outdated
        await south.start()
        await until(lambda: has_differing_copy(north), limit_s=300)
        await north.stop()
        await north.start()
        await until(lambda: listed(north) == 4, limit_s=300)


@pytest.mark.parametrize(("new", "has_fetched"), [(1, False), (2, False), (2, True)])
async def test_an_owner_gets_forgotten_instances_from_a_restricted_copy(tmp_path, new, has_fetched):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south = await diverged(mesh, 1, new)
        if has_fetched:
            await south.fetch(uid(1))
        patient = patient_of(north.context.archive, uid(1)).number
        await north.service.restrictions.restrict(patient)
        await until(lambda: count(south) == 0)
        await until(lambda: count(north) == 2 + new, limit_s=300)


async def test_an_erasure_covers_the_versions_that_its_owner_has_forgotten(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south = await diverged(mesh, forgotten=12, new=1, is_holder_off=True)
        await north.service.erasures.erase(uid(1), "wrong-patient", confirmed=True)
        await south.start()
        await until(lambda: count(south) == 0)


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


async def test_a_stopped_erasure_brings_back_forgotten_instances_beside_new_ones(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south = await diverged(mesh, 2, 0, is_holder_off=True, **COPIES)
        await north.service.erasures.erase(uid(1), "faulty", confirmed=True)
        await south.start()
        await until(lambda: count(south) == 0)
        await grow(north, tmp_path, 20)
        await until(lambda: count(south) == 1, limit_s=300)
        await north.service.erasures.stop(uid(1))
        await until(lambda: count(north) == 4, limit_s=300)


@pytest.mark.parametrize("is_in_backup", [True, False])
async def test_a_dry_run_of_an_erasure_hides_no_study_from_its_owner(tmp_path, is_in_backup):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        south = await mesh.member("South", north)
        if is_in_backup:
            await grow(north, tmp_path, 1)
        await save(north, tmp_path / "backup")
        await grow(north, tmp_path, 2)
        await south.fetch(uid(1))
        await lose_and_restore(north, tmp_path / "backup")
        await until(north.context.connections.neighbours)
        assert (await north.service.erasures.erase(uid(1), "faulty")).instances == count(south)
        assert (await north.service.own_studies.lacking()).studies == (uid(1),)


async def test_a_hidden_copy_does_not_bring_back_a_deleted_study(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, _ = await restricted_at_two(mesh, tmp_path)
        await until(copies_of(north)._hidden_elsewhere)
        (study,) = north.context.archive.study_uids()
        await north.service.deletion.delete(study, even_if_last=True, confirmed=True)
        await copies_of(north).get_back()
        assert not north.context.archive.study_uids()


async def test_an_acknowledged_restore_holds_no_joint_study_back(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        south, east = await mesh.member("South", north), await mesh.member("East", north)
        await grow(north, tmp_path, 1)
        await grow(south, tmp_path, 2)
        await north.fetch(uid(1))
        await save(north, tmp_path / "backup")
        await south.stop()
        await lose_and_restore(north, tmp_path / "backup")
        await north.service.restored_home.acknowledge()
        await until(north.context.connections.neighbours)
        await east.fetch(uid(1))
        assert len(east.context.archive.study_entries(uid(1))) == 2


async def test_new_instances_get_their_copy_although_the_owner_never_joins(tmp_path, monkeypatch):
    monkeypatch.setattr(OwnManifests, "overtaken", lambda *_: [])  # as in older releases
    async with local_mesh(tmp_path, simulated=True) as mesh:
        _, south = await diverged(mesh, 1, 2, **COPIES)
        await until(lambda: count(south) == 4, limit_s=300)
        assert listed(south) == 4
