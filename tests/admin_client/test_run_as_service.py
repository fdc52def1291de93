"""Commands of a person for the node that runs as a service of the machine."""

import os
import sys
from pathlib import Path

import pydicom
import pytest
import trio

from meshpacs.admin_client import run_as_service as service_user
from meshpacs.admin_client.run_as_service import caller_name, continue_as, other_owner
from meshpacs.cli import options
from meshpacs.node.core import home as home_module
from meshpacs.node.core.home import Home, locate
from meshpacs.web.admin_api import admin_app
from meshpacs.web.server import serve_http
from tests.cli.served_node import run
from tests.node.whole_nodes import LocalNode, local_mesh, study

unix_only = pytest.mark.skipif(sys.platform == "win32", reason="services of systemd")


@pytest.fixture
def service_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    folder = tmp_path / "Nord"
    folder.mkdir()
    monkeypatch.setattr(home_module, "SERVICE_HOME", folder)
    monkeypatch.setattr(service_user, "SERVICE_HOME", folder)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "own"))
    monkeypatch.delenv("MESHPACS_HOME", raising=False)
    return folder


@unix_only
def test_commands_use_the_service_unless_the_user_has_a_node(service_home: Path) -> None:
    assert locate() == service_home
    own = Path(os.environ["XDG_DATA_HOME"]) / "meshpacs"
    own.mkdir(parents=True)
    Home(own).write_mesh_file({"mesh": "00"})
    assert locate() == own


@unix_only
def test_another_users_command_continues_as_the_owner_of_the_service(
    service_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[list[str]] = []
    monkeypatch.setattr(os, "execvpe", lambda _file, line, _environment: started.append(line))
    monkeypatch.setattr(service_user.shutil, "which", lambda name: f"/usr/bin/{name}")
    monkeypatch.setattr(sys, "argv", ["meshpacs", "status", "--json"])
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    continue_as("root", service_home, ["status", "--json"])
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    continue_as("root", service_home / "other", ["status"])
    command = "/usr/bin/meshpacs"
    assert started == [
        ["sudo", "-u", "root", "--", command, "status", "--json"],
        ["runuser", "-u", "root", "--", command, "--home", f"{service_home}/other", "status"],
    ]


@unix_only
def test_only_the_services_home_makes_a_command_change_its_user(
    service_home: Path, tmp_path: Path
) -> None:
    assert other_owner(tmp_path / "elsewhere") is None
    assert other_owner(service_home) is None  # it belongs to the user of this test
    assert options.other_owner is other_owner


def test_the_person_behind_sudo_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUDO_USER", "anna")
    for account, name in (("meshpacs", "anna"), ("root", "anna"), ("bob", "bob")):
        monkeypatch.setenv("LOGNAME", account)
        assert caller_name() == name


async def serve_commands(node: LocalNode, nursery: trio.Nursery) -> None:
    app = admin_app(node.service, token=node.home.admin_token(), host="127.0.0.1")
    address = await nursery.start(serve_http, app, "127.0.0.1:0", trio.Event())
    node.home.write_running({"http": address})


@unix_only
async def test_files_go_to_the_service_and_back_as_the_caller(
    service_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.node.incoming.tar_import.BATCH_BYTES", 10_000)
    disc, out = tmp_path / "disc ä", tmp_path / "out"
    disc.mkdir()
    (disc / "one").write_bytes(study(1))
    (disc / "large").write_bytes(study(2) + bytes(100_000))
    (disc / "readme.txt").write_text("hello")
    (disc / "film.mov").write_bytes(b"film" * 10_000)
    async with local_mesh(tmp_path) as mesh, trio.open_nursery() as nursery:
        node = await mesh.founder()
        await serve_commands(node, nursery)
        home = ("--home", str(service_home))
        imported = await trio.to_thread.run_sync(lambda: run(*home, "import", str(disc)))
        assert "2 instances stored" in imported.stdout
        assert "2 skipped, not DICOM" in imported.stdout
        line = (*home, "fetch", "1.2.826.0.1.1", "--to", str(out))
        for _ in range(2):
            fetched = await trio.to_thread.run_sync(lambda: run(*line))
            assert f"1 file in {out}." in fetched.stdout.replace("\n", " ")
        (file,) = out.glob("*/*")
        assert file.read_bytes() == (disc / "one").read_bytes()
        assert pydicom.dcmread(file).StudyInstanceUID == "1.2.826.0.1.1"
        file.write_bytes(b"changed")
        refused = await trio.to_thread.run_sync(lambda: run(*line))
        assert "exists with different content" in str(refused.exception)
        assert file.read_bytes() == b"changed"
        assert not list((service_home / "archive" / "blobs" / "arriving").glob("*"))
        nursery.cancel_scope.cancel()
