"""`meshpacs service` on Windows, with a model of its service control manager and its ACLs."""

import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshpacs.cli import windows_service
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import Home
from meshpacs.windows import sddl
from meshpacs.windows.service_state import ServiceState, State

USER = "S-1-5-21-1-2-3-1001"
OPEN = "D:(A;;FA;;;BA)(A;;FR;;;BU)"


@dataclass
class Windows:
    is_administrator: bool = True
    owner: str = "BA"
    acls: dict[Path, str] = field(default_factory=dict)
    state: State | None = None
    home: Path | None = None
    calls: list[str] = field(default_factory=list)
    printed_by_node: str = ""
    """What the node logs instead of starting."""

    def may_change(self) -> bool:
        return self.is_administrator

    def query(self) -> ServiceState | None:
        return self.state and ServiceState(self.state, pid=7)

    def install(self, line: str) -> None:
        self._call("install", self.state or State.STOPPED)

    def start(self) -> None:
        self._call("start", State.RUNNING)
        if not self.printed_by_node:
            Home(self.home).write_running({"http": "127.0.0.1:1"})

    def stop(self) -> None:
        self._call("stop", State.STOPPED)

    def delete(self) -> None:
        self._call("delete", None)

    def _call(self, name: str, state: State | None) -> None:
        self.calls.append(name)
        self.state = state

    def sleep(self, seconds: float) -> None:
        if self.printed_by_node:
            (log := Home(self.home).service_log).parent.mkdir(exist_ok=True)
            log.write_text(self.printed_by_node, encoding="utf-8")

    def current_user(self) -> str:
        return USER

    def read_security(self, path: Path) -> str:
        return f"O:{self.owner}{self.acls.get(path, OPEN)}"

    def set_acl(self, path: Path, text: str) -> None:
        self.acls[path] = text


@pytest.fixture
def windows(monkeypatch: pytest.MonkeyPatch) -> Windows:
    model = Windows()
    for name, value in {
        "_windows": lambda _: model,
        "installed_home": lambda: model.home,
        "set_installed_home": lambda folder: setattr(model, "home", folder),
        "Client": lambda _: SimpleNamespace(get=lambda _: {}),
        "time": SimpleNamespace(sleep=model.sleep, monotonic=lambda: 0),
    }.items():
        monkeypatch.setattr(windows_service, name, value)
    monkeypatch.setattr(Path, "home", lambda: Path("/no/users/eva"))
    return model


@pytest.fixture
def home(tmp_path: Path) -> Home:
    (made := Home(tmp_path)).write_mesh_file({})
    return made


def test_a_new_home_is_for_the_service_and_administrators(tmp_path: Path, windows: Windows) -> None:
    windows_service.install(Home(folder := tmp_path / "new"), start=True)
    assert windows.acls == {folder: sddl.private_acl(folder=True)}
    assert (windows.calls, windows.home) == (["install"], folder)


def test_the_service_can_read_the_keys_of_a_users_node(home: Home, windows: Windows) -> None:
    windows_service.install(home, start=False)
    assert windows.acls[home.mesh_file] == sddl.private_acl(USER, folder=False)
    assert windows.calls == ["install"]


def test_installing_again_restarts_and_removing_stops(home: Home, windows: Windows) -> None:
    windows_service.install(home, start=True)
    windows_service.install(home, start=True)
    active = {"installed": True, "at_boot": True, "state": "active", "pid": 7}
    assert windows_service.status() == (active, str(home.service_log))
    windows_service.remove()
    assert windows.calls == ["install", "start", "install", "stop", "start", "stop", "delete"]
    assert not windows_service.status()[0]["installed"]
    with pytest.raises(LocalFault, match="no service"):
        windows_service.remove()


def test_the_reason_is_shown_if_the_node_does_not_start(home: Home, windows: Windows) -> None:
    windows.printed_by_node = 'meshpacs: The port is in use.\n  Free it.\n{"event": "node_failed"}'
    with pytest.raises(LocalFault, match=r"does not start: The port is in use\. Free it\."):
        windows_service.install(home, start=True)


def test_a_node_that_runs_outside_the_service_is_named(home: Home, windows: Windows) -> None:
    with home.lock(), pytest.raises(LocalFault, match="in use by process"):
        windows_service.install(home, start=True)
    assert "start" not in windows.calls


@pytest.mark.parametrize(
    "case", ["Only administrators", "another user", "other files", "folder of a user"]
)
def test_nothing_is_changed_where_a_service_would_be_unsafe(
    tmp_path: Path, windows: Windows, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    windows.is_administrator = case != "Only administrators"
    if case == "another user":
        windows.owner = "S-1-5-21-1-2-3-1002"
    elif case == "other files":
        (tmp_path / "letter.txt").touch()
    elif case == "folder of a user":
        monkeypatch.setattr(Path, "home", lambda: Path(windows_service.__file__))
    with pytest.raises(LocalFault, match=case):
        windows_service.install(Home(tmp_path), start=True)
    assert not windows.calls
    assert not windows.acls


def test_an_update_keeps_the_home_of_the_service(
    home: Home, windows: Windows, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROGRAMDATA", "data")
    empty = Home(home.folder / "empty")
    assert windows_service.home_to_serve(empty, is_chosen=False) == Path("data/meshpacs")
    assert windows_service.home_to_serve(home, is_chosen=False) == home.folder
    windows.home = Path("installed")
    assert windows_service.home_to_serve(home, is_chosen=False) == windows.home
    assert windows_service.home_to_serve(empty, is_chosen=True) == empty.folder


@pytest.mark.parametrize(
    ("state", "error", "word"),
    [
        (State.STOPPED, 0, "inactive"),
        (State.STOPPED, 1077, "inactive"),
        (State.STOPPED, 1067, "failed"),
        (State.STARTING, 0, "activating"),
        (State.STOPPING, 0, "deactivating"),
    ],
)
def test_states_have_the_names_of_systemd(state: State, error: int, word: str) -> None:
    assert ServiceState(state, error=error).word == word


SERVICE_START = """
import runpy, sys, types
def serve(load):
    print(*sorted(name for name in sys.modules if name.startswith(("meshpacs", "click"))))
    sys.platform = platform
    print(load().args[0])
sys.modules["meshpacs.windows.services"] = types.SimpleNamespace(serve=serve)
import pathlib
platform, sys.platform = sys.platform, "win32"
runpy.run_module("meshpacs.cli", run_name="__main__")
"""


def test_the_service_reaches_windows_before_its_imports() -> None:
    words = windows_service._command(Path("north"), "service", "run")[4:]
    printed = subprocess.check_output([sys.executable, "-c", SERVICE_START, *words], text=True)
    assert printed.split() == ["meshpacs", "meshpacs.cli", "meshpacs.windows.services", "north"]
