"""The service's unit files, and what `meshpacs service` says where it cannot work."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshpacs.cli.commands import service
from meshpacs.cli.systemd_unit import system_unit, user_unit
from meshpacs.common.errors import LocalFault
from meshpacs.node.core import home as home_module
from tests.cli.served_node import run


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs systemd-analyze")
@pytest.mark.parametrize("kind", ["system", "user"])
def test_systemd_accepts_the_unit_files(kind: str, tmp_path: Path) -> None:
    program = tmp_path / "100% ä $HOME" / "meshpacs"
    program.parent.mkdir()
    shutil.copy("/bin/true", program)
    unit = tmp_path / "meshpacs.service"
    words = [str(program)]
    unit.write_text(system_unit(words) if kind == "system" else user_unit(words, tmp_path / "a b"))
    line = ["systemd-analyze", "verify", str(unit)]
    checked = subprocess.run(line, capture_output=True, text=True, check=False)
    assert (checked.returncode, checked.stderr) == (0, "")


@pytest.mark.skipif(sys.platform == "win32", reason="needs user ids")
def test_only_root_installs_the_service_of_a_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(shutil, "which", lambda name: f"/usr/bin/{name}")
    with pytest.raises(LocalFault, match="Only root") as refused:
        raise run("service", "install").exception or AssertionError
    assert "--user" in refused.value.mend


@pytest.mark.skipif(sys.platform == "win32", reason="services of systemd")
def test_a_users_service_does_not_take_the_node_of_the_hosts_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(home_module, "SERVICE_HOME", tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "none"))
    monkeypatch.delenv("MESHPACS_HOME", raising=False)
    monkeypatch.setattr(shutil, "which", lambda name: f"/usr/bin/{name}")
    with pytest.raises(LocalFault, match="no node of your own"):
        raise run("service", "install", "--user").exception or AssertionError


@pytest.mark.skipif(sys.platform == "win32", reason="needs user ids")
@pytest.mark.parametrize("has_node", [False, True])
def test_the_service_takes_over_a_mounted_disk_without_a_node(has_node, tmp_path, monkeypatch):
    owners = []
    monkeypatch.setattr(service, "SERVICE_HOME", tmp_path)
    monkeypatch.setattr("pwd.getpwnam", lambda _: SimpleNamespace(pw_uid=7, pw_gid=8))
    monkeypatch.setattr(os, "chown", lambda *call: owners.append(call))
    if has_node:
        home_module.Home(tmp_path).mesh_file.touch()
    service._create_user()
    assert owners == ([] if has_node else [(tmp_path, 7, 8)])
