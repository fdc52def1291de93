"""A restored node, before and after it has had the notes of a member."""

import pytest
import trio

from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.backup import restored_home
from meshpacs.node.outgoing.gate import LocalUser, OtherMember
from meshpacs.node.signed_notes import exchange
from tests.node.backup.test_backup import lose_and_restore, save, uid
from tests.node.whole_nodes import local_mesh, study
from tests.waiting import until

pytestmark = pytest.mark.expensive


async def test_members_get_nothing_until_later_restrictions_are_back(tmp_path, monkeypatch):
    monkeypatch.setattr(restored_home, "ANSWER_S", 0)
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
        assert uid(1) in await nord.service.gate.withheld(member)
        assert not await nord.service.gate.withheld(LocalUser())
        health = await nord.service.health.report()
        assert any("has not heard from another clinic" in each.what for each in health.troubles)
        assert any("The last backup was made" in each.what for each in health.notes)
        assert (await nord.service.own_studies.lacking()).unheard == ("Sued",)
        await sued.start()
        await until(lambda: not nord.home.restored.exists())
        assert await nord.service.restrictions.all()
        assert not [*restored_home.missing_decisions(nord.context)]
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
