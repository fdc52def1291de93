"""Failed contacts are repeated, also between clinics that are not neighbours."""

from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest
import trio

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.node.core.missed_members import PAUSES_S, MissedMembers
from tests.campaigns.lifecycle.hosts import Host
from tests.node.replication.copy_counts import instances, kept
from tests.node.whole_nodes import local_mesh, study
from tests.operation.backup.backed_up_nodes import uid
from tests.waiting import until

pytestmark = pytest.mark.expensive

SOUTH = NodeId(bytes(32))


@asynccontextmanager
async def distant_holder(folder):
    """The mesh, and the owner and the holder of study 1, whose only neighbour is a third clinic."""
    flags = {"copies_least": 2, "copies_space_gib": 1, "copies_members": ("Holder",)}
    async with local_mesh(folder, simulated=True) as mesh:
        middle = await mesh.founder()
        owner, holder = (mesh.new_node(name, host=Host(), **flags) for name in ("Owner", "Holder"))
        for clinic in (owner, holder):
            clinic.only_neighbours = (middle.context.node,)
            await clinic.join(await middle.invite())
            await clinic.start()
        await owner.take_in(folder / "in", {"1": study(1)})
        await until(lambda: instances([holder], uid(1)) == [1])
        await trio.sleep(5)
        yield mesh, owner, holder
        assert owner.context.connections.control(holder.context.node) is None


async def reconnect(mesh, clinic):
    mesh.reconnect(clinic)
    await until(clinic.context.connections.neighbours, 120)


async def test_offers_resume_when_a_member_is_heard_again(tmp_path):
    async with distant_holder(tmp_path) as (mesh, owner, holder):
        mesh.cut_off(holder)
        await owner.take_in(tmp_path / "later", {"2": study(2)})
        await trio.sleep(30)
        await reconnect(mesh, holder)
        await until(lambda: kept(owner)[uid(2)] == 2, 15)


async def test_an_accepted_copy_resumes_when_its_owner_is_heard_again(tmp_path, monkeypatch):
    async with distant_holder(tmp_path) as (mesh, owner, holder):
        with monkeypatch.context() as patch:
            copy = AsyncMock(side_effect=Unavailable("The link is lost."))
            patch.setattr(holder.service.fetcher, "copy", copy)
            await owner.take_in(tmp_path / "later", {"2": study(2)})
            await until(lambda: copy.called)
            await trio.sleep(1)
        mesh.cut_off(owner)
        await trio.sleep(300)
        await reconnect(mesh, owner)
        await until(lambda: kept(owner)[uid(2)] == 2, 30)


async def test_a_signer_tells_a_member_that_is_heard_again(tmp_path):
    async with distant_holder(tmp_path) as (mesh, owner, holder):
        mesh.cut_off(owner)
        await owner.service.erasures.erase(uid(1), "faulty", confirmed=True)
        await trio.sleep(300)
        await reconnect(mesh, owner)
        await until(lambda: instances([holder], uid(1)) == [0], 10)


async def test_a_signer_repeats_with_growing_pauses_until_it_succeeds(tmp_path, monkeypatch):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        owner = await mesh.founder()
        other = await mesh.member("Other", owner)
        await owner.take_in(tmp_path / "in", {"1": study(1)})
        await trio.sleep(20)
        exchange = owner.service.note_exchange
        compare = AsyncMock(wraps=exchange._compare, side_effect=Unavailable("The link is lost."))
        monkeypatch.setattr(exchange, "_compare", compare)
        await owner.service.restrictions.restrict("7")
        await trio.sleep(200)
        assert 5 < compare.call_count < 25
        compare.side_effect = None
        await until(lambda: other.service.erasures.is_restricted(uid(1)), 300)
        compare.reset_mock()
        await trio.sleep(300)
        assert not compare.called


async def pause_after_failure_s(missed):
    failed_s = trio.current_time()
    missed.add(SOUTH, failed_s)
    while not missed.take_paused(1):
        await trio.sleep(PAUSES_S[0])
    return trio.current_time() - failed_s


async def test_pauses_grow_with_each_failure_and_start_anew_after_a_success(autojump_clock):
    missed = MissedMembers(None)
    expected_s = [*PAUSES_S, PAUSES_S[-1]]
    assert [await pause_after_failure_s(missed) for _ in expected_s] == expected_s
    missed.discard(SOUTH)
    assert await pause_after_failure_s(missed) == PAUSES_S[0]
