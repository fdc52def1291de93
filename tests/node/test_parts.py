"""A node starts only with all of its guards."""

import socket
from operator import attrgetter

import pytest

from meshpacs.common.addresses import parse_address
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.parts import GUARDS, NodeParts
from meshpacs.node.startup import open_node
from tests.node.whole_nodes import local_mesh


@pytest.mark.parametrize("guard", GUARDS)
async def test_a_node_without_one_of_its_guards_neither_starts_nor_listens(
    tmp_path, monkeypatch, guard
):
    connect = NodeParts._connect_guards
    part, _, name = guard.rpartition(".")

    def connect_all_others(parts, *arguments):
        assert not hasattr(attrgetter(part)(parts), name), "a guard must have no default"
        connect(parts, *arguments)
        delattr(attrgetter(part)(parts), name)

    monkeypatch.setattr(NodeParts, "_connect_guards", connect_all_others)
    async with local_mesh(tmp_path) as mesh:
        nord = mesh.new_node("Nord")
        nord.found_mesh()
        # A node that got as far as listening would complain about this address instead.
        with (
            socket.create_server(parse_address(*nord.flags["mesh_listen"])),
            pytest.raises(RuntimeError, match=f"The guard {guard} is not connected"),
        ):
            async with open_node(nord.kind, nord.home, ConfigFile(nord.home.config, nord.flags)):
                pytest.fail("the node has started")
