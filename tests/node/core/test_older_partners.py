"""Hiding cannot be turned on while a holder, or a clinic that may browse, is too old for it."""

from contextlib import nullcontext

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.init_join import join
from tests.cli.installed_program import ANYWHERE, meshpacs, up
from tests.node.older_members import announce_release
from tests.node.whole_nodes import local_mesh

ON = {"readers.hide_patients": True}
NOBODY = {"readers.browse": (), "copies.members": ()}


@pytest.mark.parametrize("key", NOBODY)
async def test_only_an_older_partner_keeps_the_setting_from_being_turned_on(
    tmp_path, key, monkeypatch
):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await announce_release(monkeypatch, sued, "0.8.0", to=nord)
        change = nord.service.change_settings
        for entry in ("sued", sued.context.node.hex()):
            with pytest.raises(LocalFault, match="an older version runs at Sued"):
                await change(ON | NOBODY | {key: (entry,)})
        assert not load_config(nord.home.config).readers_hide_patients

        await change(ON | NOBODY)
        assert nord.context.strangers() == {sued.context.node}
        await change(ON | {key: ("Sued",)})  # it is on already
        assert nord.context.strangers() == set()


async def test_join_refuses_an_older_holder_and_the_invite_still_works(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await announce_release(monkeypatch, await mesh.member("Sued", nord), "0.8.0", to=nord)
        west = mesh.new_node("West")
        config = replace(west.config, readers_hide_patients=True)
        invite = await nord.invite()
        with pytest.raises(LocalFault, match="an older version runs at Sued"):
            await join(west.home, invite, config, separate=True, holders=["Sued"])
        assert not west.home.has_node
        await join(west.home, invite, config, separate=True, holders=["Nord"])
        assert load_config(west.home.config).readers_hide_patients


@pytest.mark.live
@pytest.mark.expensive
async def test_config_set_refuses_at_a_stopped_and_at_a_running_node(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = mesh.new_node("Nord")
        home = nord.home.folder
        assert meshpacs(home, "init", "--name", "Nord", "--separate-practices", *ANYWHERE).code == 0
        await nord.start()
        sued = await mesh.member("Sued", nord)
        await announce_release(monkeypatch, sued, "0.8.0", to=nord)
        await sued.stop()
        await nord.stop()
    turn_on = ("config", "set", "readers.hide_patients=true")
    for state in (nullcontext(), up(home)):
        with state:
            refused = meshpacs(home, *turn_on, "copies.members=Sued")
        assert (refused.code, "an older version runs at Sued" in refused.err) == (2, True)
    assert meshpacs(home, *turn_on, "copies.members=").code == 0
