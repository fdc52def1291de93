"""Messages between a browser and a clinic pass through a member, or through nobody."""

import pytest

from meshpacs.common.errors import Unavailable
from meshpacs.common.ice_server import IceServer
from tests.node.whole_nodes import local_mesh

BROWSER, ICE = "192.0.2.7", (IceServer("turn:turn.example.org"),)


async def test_a_browser_and_a_clinic_hear_each_other_until_one_leaves(tmp_path) -> None:
    served = []

    async def serve(side, address, ice):
        served.append((address, ice))
        while (message := await side.receive()) != b"leave":
            await side.send(message.upper())

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        place = await mesh.member("Sued", nord)
        for clinic in (nord, place):
            node, links = clinic.service.node, place.service.browser_relay
            clinic.service.hooks.serve_viewer = serve
            assert links.find(node[:8]) == node
            async with links.connect(node, BROWSER, ICE) as connection:
                await connection.send(b"hello")
                assert await connection.receive() == b"HELLO"
                await connection.send(b"leave")
                with pytest.raises(Unavailable):
                    await connection.receive()
        assert served == [(BROWSER, ICE)] * 2


async def test_a_clinic_that_is_away_or_unknown_is_not_connected(tmp_path) -> None:
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        place = await mesh.member("Sued", nord)
        links, node = place.service.browser_relay, nord.service.node
        await nord.stop()
        with pytest.raises(Unavailable):
            async with links.connect(node, BROWSER, ()):
                pass
        assert links.find(b"") is None
        assert links.find(bytes(8)) is None
