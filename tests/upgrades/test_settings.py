"""The update removes retired options, and keeps present holders and local senders."""

import re

import pytest
import trio

from meshpacs.archive.archive import Archive
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.config import Config
from meshpacs.node.core.config_change import change_settings, remove_setting, typed_value
from meshpacs.node.core.config_file import RETIRED_KEYS, load_config
from meshpacs.node.core.founding import found
from meshpacs.node.core.home import Home
from meshpacs.operation.backup.backup import back_up
from meshpacs.upgrades.settings import ENCRYPT_COMMENT
from meshpacs.upgrades.steps import run_steps, upgrade
from tests.cli.served_node import create_home
from tests.node.replication.copy_counts import COPYING
from tests.node.whole_nodes import local_mesh, study
from tests.upgrades.old_homes import add_retired_option, mark_as_old


@pytest.mark.parametrize("key", RETIRED_KEYS)
def test_an_option_is_ignored_until_it_is_removed_and_cannot_be_set(tmp_path, key):
    home = create_home(tmp_path)
    remove_setting(home.config, "backup.encrypt", ENCRYPT_COMMENT)  # it goes with `trust_host`
    text, config = home.config.read_bytes(), load_config(home.config)
    add_retired_option(home, key, "true")
    assert load_config(home.config) == config
    run_steps(home)
    assert home.config.read_bytes() == text
    with pytest.raises(LocalFault, match="not known"):
        change_settings(home.config, {key: True})
    assert not home.local_senders.exists(), "only an update gives a right"


@pytest.mark.parametrize(
    ("value", "may_store"),
    [("true", True), (None, True), ("false", False)],
)
def test_the_accounts_of_a_trusted_host_may_still_store(tmp_path, value, may_store):
    home = create_home(tmp_path)
    if value:
        add_retired_option(home, "dicom.trust_host", value)
    mark_as_old(home)
    upgrade(home)
    assert home.local_senders.exists() is may_store
    assert "trust_host" not in home.config.read_text(encoding="utf-8")


def test_an_interrupted_update_lets_no_untrusted_account_store(tmp_path, monkeypatch):
    home = create_home(tmp_path)
    add_retired_option(home, "dicom.trust_host", "false")
    mark_as_old(home)

    def never_end(home, *, is_upgraded, set_format=Home.set_format):
        if is_upgraded:
            raise KeyboardInterrupt
        set_format(home, is_upgraded=False)

    with monkeypatch.context() as patch:
        patch.setattr(Home, "set_format", never_end)
        with pytest.raises(KeyboardInterrupt):
            upgrade(home)
    upgrade(home)
    assert not home.local_senders.exists()


def test_a_home_of_0_10_0_keeps_its_choices_and_its_items_to_do(tmp_path):
    home = Home(tmp_path / "home")
    found(home, Config("Nord", backup_encrypt=False), "Küste")
    Archive.open(home.archive).close()
    home.write_mesh_file(home.facts() | {"format": "3"})
    settings = home.config.read_bytes()
    assert not back_up(home, tmp_path / "disk", lambda *_: None).is_encrypted
    upgrade(home)
    assert (home.needs_upgrade, home.config.read_bytes()) == (False, settings)
    assert (home.local_senders.exists(), home.dismissed_items.exists()) == (False, False)


def test_only_an_administrator_of_this_release_has_asked_for_plain_backups(tmp_path):
    home = Home(tmp_path / "home")
    found(home, Config("Nord", backup_encrypt=False), "Küste")
    Archive.open(home.archive).close()
    run_steps(home)
    assert not load_config(home.config).backup_encrypt
    mark_as_old(home)
    assert back_up(home, tmp_path / "disk", lambda *_: None).is_encrypted
    upgrade(home)
    assert load_config(home.config).backup_encrypt
    change_settings(home.config, {"backup.encrypt": False})
    add_retired_option(home, "dicom.trust_host", "false")  # the file of 0.9.0 is put back
    run_steps(home)
    assert load_config(home.config).backup_encrypt


@pytest.mark.expensive
async def test_all_becomes_the_present_holders_which_are_then_confirmed(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        await mesh.member("West", nord, **COPYING | {"copies_space_gib": 0})
        await nord.take_in(tmp_path / "files", {"a.dcm": study(1)})
        counted = "SELECT count(*) FROM studies WHERE good = 2"
        while await nord.service.copies.store.execute(counted) != [(1,)]:
            await trio.sleep(1)
        await nord.stop()
        home = nord.home

        def members_after_update():
            mark_as_old(home)
            upgrade(home)
            return load_config(home.config).copies_members

        assert members_after_update() == ("*",), "one organisation keeps all"
        change_settings(home.config, {"readers.browse": ()})
        run_steps(home)
        home.write_mesh_file(home.facts() | {"format": "3"})
        upgrade(home)
        assert load_config(home.config).holders == (), "only an update from 0.9.0 chooses"
        assert members_after_update() == members_after_update() == ("?", sued.context.node.hex())

        async def problems():
            report = await nord.service.health.report()
            return [each for each in report.troubles if "cop" in each.what]

        await nord.start()
        assert sued.context.node in nord.context.own_allowed_holders()
        (problem,) = await problems()
        assert "had some: Sued." in problem.what
        key, typed = re.search(r"config set (\S+)=(\S+)`", problem.mend).groups()
        await nord.service.change_settings({key: typed_value(key, typed)})
        assert await problems() == []
