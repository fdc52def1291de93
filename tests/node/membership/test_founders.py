"""Founders: a lost one is restored from paper, further ones are added, and invites withdrawn."""

import pytest
import trio

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.mesh.membership.keys import FounderKey
from meshpacs.node.core.stored_identity import replace_keys
from meshpacs.node.membership.membership import Membership
from meshpacs.operation.health.views import PeerState
from tests.node.whole_nodes import local_mesh, study, uids, wait_for_state


async def test_with_the_recovery_key_another_clinic_invites_and_revokes(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = mesh.new_node("Nord")
        paper = north.found_mesh().recovery_key
        await north.start()
        south = await mesh.member("Sued", north)
        with pytest.raises(LocalFault, match="no founder's key"):
            await south.invite()
        for wrong in (paper[:-1], FounderKey.create().paper()):
            with pytest.raises(LocalFault, match="recovery key"):
                await south.service.founders.restore(wrong)
        lost = north.context.node
        await north.stop()
        await south.service.founders.restore(paper.lower().replace("-", " "))
        east = mesh.new_node("Ost")
        await east.join(await south.invite())
        await south.service.membership.revoke("Nord")
        assert lost not in south.context.roster.members()
        await south.stop()
        await south.start()  # the key is kept
        assert south.context.is_founder


@pytest.mark.expensive
async def test_a_further_founder_is_added_on_request(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("Sued", north)
        requested = await south.service.founders.request()
        assert not south.context.is_founder
        with pytest.raises(LocalFault, match="not a request"):
            await north.service.founders.add(requested.recovery_key)
        await north.service.founders.add(requested.request)
        while not south.context.is_founder:
            await trio.sleep(0.01)
        assert [each.here for each in south.service.founders.all()].count(True) == 1
        assert len(north.service.founders.all()) == 2
        east = mesh.new_node("Ost")
        await east.join(await south.invite())
        with pytest.raises(LocalFault, match="already a founder"):  # its own key would be lost
            await north.service.founders.restore(requested.recovery_key)


async def test_an_invite_is_withdrawn_unless_somebody_has_joined_with_it(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        invite = await north.invite()
        await north.service.founders.withdraw_invite(invite)
        with pytest.raises(Unavailable):
            await mesh.new_node("Sued").join(invite)
        used = await north.invite()
        await mesh.new_node("Ost").join(used)
        with pytest.raises(LocalFault, match="has joined"):
            await north.service.founders.withdraw_invite(used)


async def test_two_clinics_with_new_addresses_meet_at_one_that_a_person_types(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("Sued", north)
        for node in (north, south):
            await node.stop()
            node.flags["mesh_listen"] = ("127.0.0.1:0",)
        await north.start()
        await south.start()
        await wait_for_state(north, "Sued", PeerState.UNREACHABLE)
        (address,) = south.context.listening
        north.service.membership.use_address("sued", address)
        await wait_for_state(north, "Sued", PeerState.LINKED)


async def test_a_typed_address_is_dialled_if_the_member_has_published_none(tmp_path, monkeypatch):
    monkeypatch.setattr(Membership, "advertised", ())
    async with local_mesh(tmp_path) as mesh:
        north, south = await mesh.founder(), mesh.new_node("Sued")
        await south.join(await north.invite())
        await south.start()
        await wait_for_state(south, "Nord", PeerState.UNREACHABLE)
        assert "advertise" in south.context.connections.meters.of(north.context.node).mend
        south.service.membership.use_address("Nord", north.context.listening[0])
        await wait_for_state(south, "Nord", PeerState.LINKED)


async def test_a_new_member_gets_an_address_that_was_not_yet_published(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        with monkeypatch.context() as without_network:
            without_network.setattr(Membership, "advertised", ())
            north = await mesh.founder()
            await north.service.membership.publish()
        south, node = mesh.new_node("Sued"), north.context.node
        await south.join(await north.invite())
        await north.stop()
        await south.start()
        assert south.context.roster.members()[node].addresses


@pytest.mark.expensive
async def test_a_node_with_new_keys_is_the_same_member_and_the_old_keys_are_refused(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        south = await mesh.member("Sued", north)
        await south.take_in(tmp_path / "files", {"a.dcm": study(1)})
        node, old = south.context.node, south.home.identity_key.read_bytes()
        with pytest.raises(LocalFault, match="in use"):
            replace_keys(south.home)
        await south.stop()
        replace_keys(south.home)
        await south.start()
        await wait_for_state(north, "Sued", PeerState.LINKED)
        assert south.context.node == node
        assert uids(await north.find()) == ["1.2.826.0.1.1"]
        assert (await north.fetch("1.2.826.0.1.1")).instances == 1
        await south.stop()
        south.home.identity_key.write_bytes(old)
        await south.start()
        with trio.move_on_after(2):
            await wait_for_state(north, "Sued", PeerState.LINKED)
            pytest.fail("a stolen copy of the old keys was accepted")
