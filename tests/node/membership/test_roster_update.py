"""An invite tells an existing node of a new relay, and changes nothing else."""

import pytest

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.structs import replace
from meshpacs.mesh.membership.invite import read_invite, write_invite
from meshpacs.node.core.stored_identity import read_stored_identity
from meshpacs.node.membership.roster_update import update_running_node, update_stopped_node
from meshpacs.operation.health.views import Verdict
from tests.node.rented_relay import relayed_mesh, rent_relay
from tests.node.whole_nodes import local_mesh
from tests.operation.health.monitored_nodes import cut_power, has_verdict, quick_checks  # noqa: F401
from tests.waiting import until

pytestmark = pytest.mark.expensive


def leading_to(invite, *nodes):
    addresses = tuple(node.context.listening[0] for node in nodes)
    return write_invite(replace(read_invite(invite), addresses=addresses))


@pytest.mark.parametrize("case", ["running", "stopped"])
async def test_a_clinic_learns_of_a_new_relay_and_leaves_the_invite_unused(tmp_path, case):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        old, north, south = await relayed_mesh(mesh)
        lost = old.context.node
        await cut_power(old)
        await north.service.membership.revoke("Relay")
        new = await rent_relay(mesh, north, "New", "127.0.0.1:7117")
        cut_off = await has_verdict(north, "South", Verdict.SILENT, absent=True)
        assert "its relay is no longer a member" in cut_off.finding.what
        invite = leading_to(await north.invite(), south, new)
        files = south.home.config, south.home.identity_key, south.home.mesh_file
        before = [file.read_bytes() for file in files]
        if case == "running":
            update = await update_running_node(south.context, invite)
        else:
            await south.stop()
            update = await update_stopped_node(south.home, invite)
            stored = read_stored_identity(south.home).roster
            assert lost not in stored.members()
            await south.start()
        assert [member.name for member in update.new_members] == [update.through.name] == ["New"]
        await has_verdict(north, "South", Verdict.RELAYED)
        assert lost not in south.context.roster.members()
        assert [file.read_bytes() for file in files] == before
        assert (await mesh.new_node("West").join(invite)).members == 4


async def test_only_a_member_gets_the_roster_and_only_from_another_one(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder("North")
        south = await mesh.member("South", north)
        outsider = await mesh.founder("Outsider")
        invite = await north.invite()
        with pytest.raises(LocalFault, match="another mesh"):
            await update_running_node(outsider.context, invite)
        with pytest.raises(Unavailable, match="this node itself"):
            await update_running_node(south.context, leading_to(invite, south))
        await south.stop()
        await north.service.membership.revoke("South")
        with pytest.raises(Unavailable, match=r"does not admit this node.*revoked"):
            await update_stopped_node(south.home, invite)


async def test_an_invite_names_the_relay_before_the_clinics_behind_it(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        _, north, _ = await relayed_mesh(mesh)
        await rent_relay(mesh, north, "Second", "127.0.0.1:7118")
        addresses = read_invite(await north.invite()).addresses
        assert set(addresses[1:3]) == {"127.0.0.1:7117", "127.0.0.1:7118"}


async def test_a_restored_node_does_not_take_its_own_newer_record_from_an_invite(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder("North")
        south = await mesh.member("South", north)
        node = south.context.node
        await south.stop()
        backup = south.home.roster_log.read_bytes()
        restored = read_stored_identity(south.home).roster.record(node)
        await south.start()
        await south.service.membership.publish_destinations(("VIEWER",))
        await until(lambda: north.context.roster.record(node).record.destinations)
        await south.stop()
        south.home.roster_log.write_bytes(backup)
        await update_stopped_node(south.home, leading_to(await north.invite(), north))
        assert read_stored_identity(south.home).roster.record(node) == restored
