"""A public address that changes: the warning of `invite`, and the finding of `health`."""

import pytest
import trio

from meshpacs.node.membership.address_change import AddressChange, AddressHistory
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

OLD, NEW = "203.0.113.9:7117", "203.0.113.10:7117"


async def test_a_change_is_known_after_restarts_and_an_outage_of_the_router(tmp_path):
    path = tmp_path / "public-address.json"
    history = AddressHistory(path)
    await history.note(OLD, 1)
    assert history.change is None
    await history.note("", 2)
    for now_us in (3, 4):
        history = AddressHistory(path)
        await history.note(NEW, now_us)
        assert history.change == AddressChange(old=OLD, new=NEW, noticed_us=3)


@pytest.mark.parametrize(("advertise", "named"), [((), OLD), (("north.example.org:7117",), "")])
async def test_an_invite_names_a_mapped_address_that_is_the_only_way_in(tmp_path, advertise, named):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder(advertise=advertise)
        membership = north.service.membership
        await membership.publish_mapped(OLD)
        assert membership.invite().changing_address == named
        assert membership.invite(local=True).changing_address == ""


@pytest.mark.expensive
async def test_health_names_a_new_address_until_the_clinic_is_heard_again(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder("North")
        south = await mesh.member("South", north)
        history = north.service.status._relay_links.address_history

        async def stop_south():
            await south.stop()
            await until(lambda: not north.context.connections.control(south_id))
            await trio.sleep(600)

        async def finding():
            (peer,) = await north.service.status.peers()
            return peer.finding

        south_id = south.context.node
        await history.note(OLD, north.context.clock.wall())
        await stop_south()
        await history.note(NEW, north.context.clock.wall())
        assert f"from {OLD} to {NEW}. Not heard since: South." in (await finding()).what
        assert f": meshpacs peers --address North {NEW}" in (await finding()).mend
        await south.start()
        await until(lambda: north.context.connections.control(south_id))
        await stop_south()
        assert NEW not in (await finding()).what
