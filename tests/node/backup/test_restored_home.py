"""A restored node, before and after it has had the notes of a member."""

import shutil

import pytest
import trio

from meshpacs.common.errors import MeshError
from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.backup import restored_home
from meshpacs.node.outgoing.gate import LocalUser, OtherMember
from meshpacs.node.signed_notes import exchange
from meshpacs.query.query import Status
from tests.node.backup.test_backup import lose_and_restore, save, uid
from tests.node.whole_nodes import local_mesh, study, uids
from tests.waiting import until

pytestmark = pytest.mark.expensive


async def test_members_get_nothing_until_later_restrictions_are_back(tmp_path, monkeypatch):
    monkeypatch.setattr(restored_home, "FIRST_ANSWER_S", 0)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        member = OtherMember(sued.context.node)
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, tmp_path / "backup")
        await nord.service.restrictions.restrict(patient_of(nord.context.archive, uid(1)).number)
        await until(lambda: sued.service.erasures.is_restricted(uid(1)))
        await sued.stop()
        await lose_and_restore(nord, tmp_path / "backup")
        assert not await nord.service.restrictions.all()
        with pytest.raises(MeshError, match="waits for the other clinics"):
            await nord.service.gate.withheld(member)
        assert not await nord.service.gate.withheld(LocalUser())
        health = await nord.service.health.report()
        assert any("has not heard from another clinic" in each.what for each in health.troubles)
        assert any("The last backup was made" in each.what for each in health.notes)
        assert (await nord.service.own_studies.lacking()).unheard == ("Sued",)
        await sued.start()
        await until(lambda: not nord.home.restored.exists())
        assert await nord.service.restrictions.all()
        assert not [*nord.service.restored_home.problems()]
        assert uid(1) in await nord.service.gate.withheld(member)


async def test_a_restored_node_learns_soon_that_all_have_heard_of_its_restriction(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(exchange, "LINK_CHECK_S", 0.05)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        others = [await mesh.member(name, nord) for name in ("Sued", "West")]
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, tmp_path / "backup")
        await nord.service.restrictions.restrict("7")
        await until(lambda: all(each.service.erasures.is_restricted(uid(1)) for each in others))
        for each in others:
            await each.stop()
        await lose_and_restore(nord, tmp_path / "backup")
        for each in others:
            await each.start()
        with trio.fail_after(60):
            while [each.waiting for each in await nord.service.restrictions.all()] != [()]:
                await trio.sleep(0.05)


async def restored_beside_an_uninformed_clinic(mesh):
    """North has restricted its patient after the backup. Only South, which is off, knows that."""
    north = await mesh.founder()
    south, west = [await mesh.member(name, north) for name in ("South", "West")]
    await north.take_in(mesh.folder / "in", {"a": study(1)})
    await save(north, mesh.folder / "backup")
    await west.stop()
    await north.service.restrictions.restrict("7")
    await until(lambda: south.service.erasures.is_restricted(uid(1)))
    await south.stop()
    await lose_and_restore(north, mesh.folder / "backup")
    await west.start()
    await until(lambda: not north.home.restored.exists())
    return north, south, west


async def test_a_clinic_that_has_missed_a_restriction_does_not_end_the_wait(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south, west = await restored_beside_an_uninformed_clinic(mesh)
        found = await west.find()
        statuses = {each.node: each.status for each in found.report.members}
        assert (uids(found), statuses[north.context.node]) == ([], Status.FAILED)
        with pytest.raises(MeshError, match="online, but cannot search"):
            await west.fetch(uid(1))
        assert uids(await north.find()) == [uid(1)]
        assert not await north.service.decisions.settled(made_us=0)

        reader = OtherMember(west.context.node)
        await west.stop()
        await north.stop()
        await north.start()
        health = await north.service.health.report()
        assert any("has heard from South, which" in each.what for each in health.troubles)
        await south.start()
        await until(lambda: not north.home.heard_since_restore.exists())
        assert uid(1) in await north.service.gate.withheld(reader)


async def test_an_administrator_ends_the_wait_for_a_clinic_that_stays_off(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, _, west = await restored_beside_an_uninformed_clinic(mesh)
        restored = north.service.restored_home
        assert [await restored.acknowledge(), await restored.acknowledge()] == [True, False]
        assert (uids(await west.find()), [*restored.problems()]) == ([uid(1)], [])


async def test_a_node_that_notices_a_snapshot_waits_for_all_clinics(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        south, west = [await mesh.member(name, north) for name in ("South", "West")]
        await north.take_in(tmp_path / "in", {"a": study(1)})
        await north.stop()
        home, snapshot = north.home.folder, tmp_path / "snapshot"
        shutil.copytree(home, snapshot, ignore=shutil.ignore_patterns("reserve"))
        await trio.sleep(2)
        await north.start()
        await north.service.holds.hold(uid(1), "court")  # the sign of the snapshot
        await until(lambda: west.service.holds.is_held(uid(1)))
        await west.stop()
        await north.service.restrictions.restrict("7")
        await until(lambda: south.service.erasures.is_restricted(uid(1)))
        await south.stop()
        await north.stop()
        shutil.rmtree(home)
        snapshot.rename(home)

        await north.start()
        await west.start()
        await until(west.context.connections.neighbours)
        assert uids(await west.find()) == []
        troubles = str((await north.service.health.report()).troubles)
        assert "has heard from South" in troubles
        assert "earlier state" not in troubles  # its remedy would end the wait
        await south.start()
        await until(lambda: not north.home.heard_since_restore.exists())
        found = await west.find()
        assert (uids(found), found.complete) == ([], True)
        assert "earlier state" in str((await north.service.health.report()).troubles)
