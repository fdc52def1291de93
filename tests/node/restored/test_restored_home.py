"""A restored node, before and after it has had the notes of a member."""

import shutil

import pytest
import trio

from meshpacs.cli.restore_warning import restore_warning
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import SECOND
from meshpacs.dataset.attributes import PATIENT_ID, Level
from meshpacs.mesh.signed_notes import erasure_steps
from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.outgoing.gate import (
    LinkVisitor,
    LocalUser,
    OtherMember,
)
from meshpacs.node.restored import awaited_notes
from meshpacs.node.restored.awaited_notes import AwaitsNotes
from meshpacs.node.signed_notes import exchange
from meshpacs.query.query import Query, Status
from tests.node.replication.copy_counts import COPYING
from tests.node.whole_nodes import local_mesh, study, uids
from tests.operation.backup.backed_up_nodes import (
    lose_and_restore,
    own_backup_disk,  # noqa: F401
    save,
    uid,
)
from tests.waiting import until

pytestmark = [pytest.mark.expensive, pytest.mark.usefixtures("own_backup_disk")]


async def test_members_get_nothing_until_later_restrictions_are_back(tmp_path, monkeypatch):
    monkeypatch.setattr(awaited_notes, "FIRST_ANSWER_S", 0)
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
        assert "has not heard from all clinics" in str([*restore_warning(north.home)])
        assert "has heard from South" in str(await north.context.checks.run())

        reader = OtherMember(west.context.node)
        await west.stop()
        await north.stop()
        await north.start()
        health = await north.service.health.report()
        assert any("has heard from South, which" in each.what for each in health.troubles)
        await south.start()
        await until(lambda: not north.home.heard_since_restore.exists())
        assert uid(1) in await north.service.gate.withheld(reader)
        assert not [*restore_warning(north.home)]


async def test_an_administrator_ends_the_wait_for_a_clinic_that_stays_off(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, _, west = await restored_beside_an_uninformed_clinic(mesh)
        restored = north.service.restored_home
        assert [await restored.acknowledge(), await restored.acknowledge()] == [True, False]
        assert uids(await west.find()) == [uid(1)]
        assert not [*restored.problems()]


async def test_an_acknowledgement_counts_before_any_clinic_has_answered(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        await (await mesh.member("South", north)).stop()
        await north.take_in(tmp_path / "in", {"a": study(1)})
        await save(north, tmp_path / "backup")
        await lose_and_restore(north, tmp_path / "backup")
        with pytest.raises(AwaitsNotes):
            await north.service.gate.open(LinkVisitor(), uid(1), None)
        assert await north.service.restored_home.acknowledge()
        assert (await north.service.gate.open(LinkVisitor(), uid(1), None)).entries()
        assert await north.service.decisions.settled(made_us=0)


@pytest.mark.parametrize("ended_by", ["acknowledgement", "revocation"])
async def test_the_end_of_the_wait_also_frees_the_copies_of_an_absent_clinic(tmp_path, ended_by):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        south, west = [await mesh.member(name, north) for name in ("South", "West")]
        await south.take_in(tmp_path / "in", {"a": study(1)})
        await north.fetch(uid(1))
        await save(north, tmp_path / "backup")
        await south.stop()
        await lose_and_restore(north, tmp_path / "backup")
        await until(lambda: not north.home.restored.exists())
        with pytest.raises(MeshError, match="waits for the other clinics"):
            await north.service.questions.send("West", (uid(1),), "Fracture?")
        if ended_by == "revocation":
            await north.service.membership.revoke("South")
        else:
            await north.service.restored_home.acknowledge()
        await until(lambda: not north.home.heard_since_restore.exists())
        assert uids(await west.find()) == [uid(1)]


async def test_a_clean_stop_counts_only_after_a_member_has_answered_and_while_it_is_believed(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder(**COPYING)
        south, west = [await mesh.member(name, north, **COPYING) for name in ("South", "West")]
        await until(lambda: west.service.copies.parts)
        back_us = (west.context.clock.wall_s() + 14 * 86_400) * SECOND
        await west.service.membership.announce_absence(until_us=back_us)
        await west.service.clean_stop.run()
        await west.stop()
        await north.take_in(tmp_path / "in", {"a": study(1)})
        await save(north, tmp_path / "backup")
        await north.service.restrictions.restrict("7")
        await until(lambda: south.service.erasures.is_restricted(uid(1)))
        await south.stop()
        await lose_and_restore(north, tmp_path / "backup")
        restored = north.service.restored_home
        assert "heard from South, West" in str([*restored.problems()])
        assert "restrict --list" in str([*restored.problems()])

        async def covered():
            return [e.absence.covered for e in (await north.find()).report.members if e.absence]

        await south.start()
        await until(lambda: not north.service.awaited_notes.is_waiting())
        assert uid(1) in await north.service.gate.withheld(OtherMember(south.context.node))
        (notice,) = restored.problems()
        assert "known only to West" in notice.what
        assert notice.what in [each.what for each in (await north.service.health.report()).notes]
        assert (await restored.acknowledge(), await covered()) == (False, [True])
        assert (await north.service.own_studies.lacking()).away_until_us == {"West": back_us}

        true_time = north.context.clock._wall
        monkeypatch.setattr(north.context.clock, "_wall", lambda: true_time() - 600 * SECOND)
        await trio.sleep(120)  # keepalives compare the clocks
        assert (north.service.awaited_notes.is_waiting(), await covered()) == (True, [False])


async def test_the_acknowledged_wait_of_release_0_6_0_is_over(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        await (await mesh.member("South", north)).stop()
        await north.stop()
        record = '{"members": [], "awaited": [], "is_acknowledged": true}'
        north.home.heard_since_restore.write_text(record)
        await north.start()
        assert not north.service.awaited_notes.is_waiting()
        await until(lambda: not north.home.heard_since_restore.exists())


async def test_a_waiting_node_opens_nothing_in_an_emergency(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, _, west = await restored_beside_an_uninformed_clinic(mesh)
        await north.service.restrictions.restrict("7")
        patient = Query(Level.STUDY, ((PATIENT_ID, ("7",)),))
        view = await west.service.emergencies.declare([patient], "unconscious")
        assert (view.studies, view.silent) == (0, ("Nord", "South"))
        await north.service.restored_home.acknowledge()
        assert (await west.service.emergencies.declare([patient], "unconscious")).studies == 1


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


async def test_no_erased_image_is_deleted_until_all_clinics_are_heard(tmp_path, monkeypatch):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south, _ = await restored_beside_an_uninformed_clinic(mesh)
        erasures, hidden = north.service.erasures, north.context.archive.hidden
        await erasures.erase(uid(1), "wrong-patient", confirmed=True)
        (name,) = hidden.names()
        monkeypatch.setattr(erasure_steps, "delete_s", lambda *_: 0)  # the week has passed
        await trio.sleep(60)  # a neighbour confirms the clock
        await erasures.erased_copies.apply()
        assert hidden.count(name) == 1
        await south.start()
        await until(lambda: not north.home.heard_since_restore.exists())
        await erasures.erased_copies.apply()
        assert hidden.count(name) == 0
