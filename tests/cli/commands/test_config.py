"""`meshpacs config set` and `restart` with a real node."""

import socket

import pytest

from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.home import Home
from tests.cli.installed_program import ANYWHERE, meshpacs, up


@pytest.fixture
def home(tmp_path):
    meshpacs(tmp_path, "init", "--name", "North", *ANYWHERE, "--web-listen", "127.0.0.1:0")
    return tmp_path


def test_settings_are_changed_without_a_running_node(home):
    done = meshpacs(home, "config", "set", "backup.days=mon", "backup.days=fri", "copies.least=3")
    assert done.out == "Changed: backup.days, copies.least.\n"
    config = load_config(Home(home).config)
    assert (config.backup_days, config.copies_least) == (("mon", "fri"), 3)
    assert "cannot be 'two'" in meshpacs(home, "config", "set", "copies.least=two").err
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = f"web.listen=127.0.0.1:{other.getsockname()[1]}"
        assert "is in use" in meshpacs(home, "config", "set", taken).err


@pytest.mark.expensive
@pytest.mark.live
def test_a_restart_applies_settings_or_takes_the_previous_ones_back(home):
    with up(home) as node:
        changed = meshpacs(home, "config", "set", "archive.keep_free_mib=300", "--json").json
        assert changed["waits_for_restart"] == ["archive.keep_free_mib"]
        assert meshpacs(home, "restart").code == 0
        assert Home(home).running()["web"] == node.ready["web"]
        status = meshpacs(home, "status", "--json").json
        assert status["archive"]["disk_keep_free_bytes"] == 300 << 20

        with socket.create_server(("127.0.0.1", 0)) as other:
            port = other.getsockname()[1]
        meshpacs(home, "config", "set", f"dicom.listen=127.0.0.1:{port}")
        with socket.create_server(("127.0.0.1", port)):
            failed = meshpacs(home, "restart")
        assert (failed.code, "previous settings" in failed.err) == (2, True)
        assert load_config(Home(home).config).dicom_listen == ("127.0.0.1:0",)
        assert "could not start" in meshpacs(home, "status").out
        assert "keep_free_mib = 300" in meshpacs(home, "audit", "who", "--json").out
        meshpacs(home, "down")
        assert node.end() == 0
