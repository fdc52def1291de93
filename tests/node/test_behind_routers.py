"""Decisions, copies and restores where no clinic can be dialled, with default times."""

from contextlib import asynccontextmanager
from random import Random

import pytest
import trio

from meshpacs.common.errors import MeshError
from meshpacs.node.signed_notes.exchange import CATCH_UP_S
from tests.costs import sampled
from tests.node.replication.copy_counts import instances, kept
from tests.node.whole_nodes import local_mesh, study, uids
from tests.operation.backup.backed_up_nodes import lose_and_restore, save, uid
from tests.waiting import until

pytestmark = pytest.mark.expensive

COPYING = {"copies_least": 2, "copies_space_gib": 1, "copies_members": ("Owner", "Holder")}


@asynccontextmanager
async def relayed_mesh(folder):
    """The mesh, its relay, the owner and the holder of the studies 1 and 2, and a third clinic."""
    async with local_mesh(folder, simulated=True) as mesh:
        relay, owner, holder, third = await mesh.behind_routers(
            "Owner", "Holder", "Third", **COPYING
        )
        await owner.take_in(folder / "in", {"1": study(1), "2": study(2)})
        await until(lambda: kept(owner) == {uid(1): 2, uid(2): 2})
        yield mesh, relay, owner, holder, third


async def until_back(*clinics):
    await until(lambda: all(clinic.context.connections.callable_since_s for clinic in clinics))


async def erase(owner):
    await owner.service.erasures.erase(uid(1), "wrong-patient", confirmed=True)


@pytest.mark.parametrize("seed", sampled(range(20), every=10))
async def test_a_study_that_was_erased_during_the_relays_outage_is_never_found(tmp_path, seed):
    async with relayed_mesh(tmp_path) as (_, relay, owner, holder, third):
        await relay.stop()
        await erase(owner)
        await trio.sleep(Random(seed).uniform(1, 40))
        await relay.start()
        for _ in range(20):
            assert uid(1) not in uids(await third.find())
            await trio.sleep(0.3)
        assert instances([holder], uid(1)) == [0]
        assert uids(await third.find()) == [uid(2)]
        with pytest.raises(MeshError):
            await third.fetch(uid(1))


@pytest.mark.parametrize("seed", sampled(range(20), every=10))
async def test_a_holder_hides_a_study_as_soon_as_its_owner_returns_last(tmp_path, seed):
    async with relayed_mesh(tmp_path) as (mesh, relay, owner, holder, third):
        await relay.stop()
        mesh.cut_off(owner)
        await erase(owner)
        await relay.start()
        await trio.sleep(Random(seed).uniform(20, 120))
        assert instances([holder], uid(1)) == [1], "it cannot know"
        mesh.reconnect(owner)
        await until_back(owner)
        await trio.sleep(1)
        assert uids(await third.find()) == [uid(2)]


async def test_a_holder_waits_for_a_late_owner_that_does_not_repeat_its_contact(
    tmp_path, monkeypatch
):
    """The third clinic is a neighbour before the owner is, and knows nothing either."""
    async with relayed_mesh(tmp_path) as (mesh, relay, owner, holder, third):
        monkeypatch.setattr(owner.service.note_exchange, "contact", lambda *_: None)
        await relay.stop()
        mesh.cut_off(owner)
        await owner.service.restrictions.restrict("7")
        await relay.start()
        await until_back(holder, third)
        await holder.service.note_exchange.compare_now(third.context.node)
        await trio.sleep(0.5)
        mesh.reconnect(owner)
        assert uids(await third.find()) == []
        await until(lambda: holder.service.erasures.is_restricted(uid(1)), CATCH_UP_S)


@pytest.mark.parametrize("is_owner_on", [False, True])
async def test_only_members_wait_and_only_for_an_absent_owner(tmp_path, is_owner_on):
    async with relayed_mesh(tmp_path) as (mesh, _, owner, holder, _):
        await holder.take_in(tmp_path / "own", {"3": study(3)})
        await until(lambda: kept(holder).get(uid(3)) == 2)
        mesh.cut_off(holder)
        await owner.service.restrictions.restrict("7")
        if not is_owner_on:
            await owner.stop()
        await trio.sleep(5)
        mesh.reconnect(holder)
        await until_back(holder)
        back_s = trio.current_time()
        await holder.fetch(uid(3))
        assert trio.current_time() < back_s + 2
        await holder.service.note_exchange.catch_up_for_members()
        expected_s = 0 if is_owner_on else CATCH_UP_S
        assert trio.current_time() - back_s == pytest.approx(expected_s, abs=0.9)


async def test_members_wait_longer_while_an_owners_notes_are_applied(tmp_path):
    async with relayed_mesh(tmp_path) as (mesh, relay, owner, holder, third):
        exchange, applied = holder.service.note_exchange, trio.Event()

        async def apply_slowly():
            for _ in range(12):
                exchange.applied_studies += 1
                await trio.sleep(1)
            applied.set()

        await relay.stop()
        mesh.cut_off(owner)
        await erase(owner)
        await relay.start()
        await until_back(holder, third)
        await trio.sleep(1)
        exchange.on_new(["erase"], apply_slowly)
        mesh.reconnect(owner)
        await exchange.catch_up_for_members()
        assert applied.is_set()


async def test_a_study_that_arrives_during_the_relays_outage_is_copied_after_it(tmp_path):
    async with relayed_mesh(tmp_path) as (_, relay, owner, _, _):
        await relay.stop()
        await owner.take_in(tmp_path / "later", {"3": study(3)})
        await trio.sleep(30)
        await relay.start()
        await until(lambda: kept(owner)[uid(3)] == 2, 20)


async def test_a_restored_clinic_shares_again_and_keeps_its_later_erasure(tmp_path):
    async with relayed_mesh(tmp_path) as (_, _, owner, holder, third):
        await save(owner, tmp_path / "backup")
        await erase(owner)
        await lose_and_restore(owner, tmp_path / "backup")
        await until(lambda: not owner.service.awaited_notes.is_waiting(), 20)
        await holder.stop()
        assert uids(await third.find()) == [uid(2)]
