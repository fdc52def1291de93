"""The nodes of `local_mesh` do not depend on the speed of the host."""

import time

import pytest
import trio

from tests.node.whole_nodes import local_mesh, study, uids


async def test_a_simulated_mesh_has_its_own_time_until_it_ends(tmp_path):
    clock = trio.lowlevel.current_clock()
    async with local_mesh(tmp_path, simulated=True) as mesh:
        began_s = time.time()
        await trio.sleep(3600)
        assert time.time() - began_s == pytest.approx(3600, abs=1)
        north = await mesh.founder()
        south = await mesh.member("South", north)
        await south.take_in(tmp_path / "in", {"a.dcm": study(1)})
        assert uids(await north.find()) == ["1.2.826.0.1.1"]
    assert trio.lowlevel.current_clock() is clock
    assert abs(time.time() - began_s) > 7200
