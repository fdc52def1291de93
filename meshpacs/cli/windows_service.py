"""`meshpacs service` on Windows."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from threading import Event
from typing import Any

from meshpacs.admin_client.run_as_service import AS_ADMINISTRATOR
from meshpacs.admin_client.transport import Client
from meshpacs.cli.output import Json, print_lines
from meshpacs.cli.supervisor import supervise
from meshpacs.common import quoting
from meshpacs.common.disk import disk_faults
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.mounts import network_fault
from meshpacs.node.core.home import Home
from meshpacs.windows import sddl
from meshpacs.windows.service_home import installed_home, set_installed_home
from meshpacs.windows.service_state import ACCOUNT, State

WAIT_S = 120.0
"""Seconds that a command waits for the node to start or stop."""

POLL_S = 0.1

FIRST_NODE = """The service is installed. There is no node yet. Make one in the browser with
`meshpacs setup`, end that with Ctrl-C, and start the service. Or without a browser:
  meshpacs init --name NAME --mesh-listen 0.0.0.0:7117 --dicom-listen 0.0.0.0:11112
  net start meshpacs"""


def _windows(name: str) -> Any:
    """Import a module of `meshpacs.windows`, which is possible only on Windows."""
    return import_module(f"meshpacs.windows.{name}")


@contextmanager
def _manager(doing: str, *, changes: bool = True) -> Iterator[Any]:
    """Yield the interface to the service control manager, and raise its errors as `LocalFault`."""
    services = _windows("services")
    try:
        if changes and not services.may_change():
            raise LocalFault("Only administrators can change services.", AS_ADMINISTRATOR)
        yield services
    except OSError as error:
        raise LocalFault(
            f"Windows could not {doing} the service: {error}",
            "Close the Services window, and repeat the command. The System event log may say more.",
        ) from error


def home_to_serve(located: Home, *, is_chosen: bool) -> Path:
    """The home that the service should use.

    In order of preference: the home that the user named, the installed service's home, the user's
    own home if it has a node, or a new one.
    """
    if not is_chosen and (installed := installed_home()):
        return installed
    if is_chosen or located.has_node:
        return located.folder.absolute()
    return Path(os.environ.get("PROGRAMDATA", r"C:\ProgramData")) / "meshpacs"


def _command(folder: Path, *words: str) -> list[str]:
    # -I: neither variables nor the working folder decide which code runs.
    return [sys.executable, "-I", "-m", "meshpacs.cli", *words, "--home", str(folder)]


def _service_line(folder: Path) -> str:
    program, *words = _command(folder, "service", "run")
    return f'"{program}" {subprocess.list2cmdline(words)}'


def description(folder: Path) -> str:
    """A description of the service that `install` sets up."""
    return (
        f"Service  {sddl.SERVICE_NAME}, started at boot (delayed) and after a failure\n"
        f"Account  {ACCOUNT}\n"
        f"Command  {_service_line(folder)}\n"
        f"Log      {Home(folder).service_log}"
    )


def install(home: Home, *, start: bool) -> None:
    """Create or update the service, and restart it."""
    with _manager("install") as services:
        _require_shared_program()
        _prepare(home)
        services.install(_service_line(home.folder))
        set_installed_home(home.folder)
    if not home.has_node:
        print_lines(FIRST_NODE)
    elif start:
        with _manager("start") as services:
            _stop(services)
            with home.lock():  # refuses a node that runs outside the service
                pass
            services.start()
        _wait_ready(home)
        print_lines("The node is running, and starts at boot.")


def _require_shared_program() -> None:
    """Check that the service can read the program, and that no ordinary user owns it."""
    profiles = Path.home().parent
    for path in (Path(sys.executable), Path(sys.base_prefix), Path(__file__)):
        if path.is_relative_to(profiles):
            raise LocalFault(
                f"The service cannot run {path}, which is in the folder of a user.",
                "Install Python and meshpacs for all users (`meshpacs help install`).",
            )


def _prepare(home: Home) -> None:
    """Create the home, and give it to the service and the administrators."""
    files = _windows("files")
    folder = home.folder
    if fault := network_fault(folder):
        raise fault
    with disk_faults(folder):
        folder.mkdir(parents=True, exist_ok=True)
        found = files.read_security(folder)
        # Every user may create folders in ProgramData, and would keep access as their owner.
        if sddl.owner_of(found) not in (*sddl.TRUSTED, "LA", files.current_user()):
            raise LocalFault(
                f"{folder} belongs to another user, or its disk has no ACLs.",
                "Choose a folder on NTFS with --home. If you trust the contents of this one, type "
                f"`icacls {quoting.quote(str(folder))} /setowner *S-1-5-32-544 /T`.",
            )
        if sddl.SERVICE_SID in found and sddl.is_private(found):
            return
        if folder != installed_home() and not home.has_node and any(folder.iterdir()):
            raise LocalFault(
                f"{folder} has other files, but no node.", "Choose an empty folder with --home."
            )
        # The user who has created the node keeps access.
        users = [files.current_user()] if home.has_node else []
        files.set_acl(folder, sddl.private_acl(*users, folder=True))
        # These do not inherit it if an earlier release has written them.
        for secret in (*folder.glob("*"), *home.dicom_tls.glob("*")):
            if secret.is_file() and sddl.SERVICE_SID not in files.read_security(secret):
                files.set_acl(secret, sddl.private_acl(*users, folder=False))


def _stop(services: Any) -> None:
    deadline = time.monotonic() + WAIT_S
    while (state := services.query().state) is not State.STOPPED:
        if time.monotonic() > deadline:
            raise Unavailable(
                f"The service has not stopped within {WAIT_S:.0f} s.", "Its log may say why."
            )
        if state is State.RUNNING:
            services.stop()
        time.sleep(POLL_S)


def _wait_ready(home: Home) -> None:
    """Wait until the node answers, and give up as soon as its log has a new failure."""
    deadline = time.monotonic() + WAIT_S
    log = home.service_log

    def lines() -> list[str]:
        with suppress(OSError), log.open("rb") as file:
            file.seek(max(0, log.stat().st_size - 8192))
            return file.read().decode(errors="replace").splitlines()
        return []

    old = lines()[-1:]
    while time.monotonic() < deadline:
        if "http" in (home.running() or {}):
            with suppress(MeshError):
                Client(home).get("/v1/status")
                return
        tail = lines()
        if tail[-1:] != old and any('"node_failed"' in line for line in tail[-1:]):
            printed = [line.strip() for line in tail[-3:-1] if not line.startswith("{")]
            reason = " ".join(printed).removeprefix("meshpacs: ") or "It has ended."
            raise LocalFault(
                f"The node does not start: {reason}", f"The service tries again. Its log: {log}"
            )
        if status()[0]["state"] in ("inactive", "failed"):
            raise LocalFault("The service stopped immediately.", f"Its log may say why: {log}")
        time.sleep(POLL_S)
    raise Unavailable(f"The node is still starting after {WAIT_S:.0f} s.", f"See its log: {log}")


def remove() -> None:
    """Stop the service and remove it."""
    folder = installed_home()
    with _manager("remove") as services:
        if services.query() is None:
            raise LocalFault("There is no service.")
        _stop(services)
        services.delete()
    print_lines(f"The service is removed. Images, keys and settings stay in {folder}.")


def status() -> tuple[Json, str]:
    """The document of `meshpacs service status`, and the path of the log."""
    with _manager("query", changes=False) as services:
        found = services.query()
    document = {
        "installed": found is not None,
        "at_boot": found is not None and found.at_boot,
        "state": found.word if found else "inactive",
        "pid": (found.pid or None) if found and found.state is not State.STOPPED else None,
    }
    return document, str(Home(installed_home() or Path()).service_log)


def run(home: Home) -> None:
    """Run as the Windows service.

    With the command line that `install` sets, `__main__.py` starts the service before this is
    reached.
    """
    if os.name != "nt":
        raise LocalFault("This command is for Windows.", "Use `meshpacs up`.")
    with _manager("run", changes=False) as services:
        services.serve(lambda: partial(work, home.folder))


def work(folder: Path, stopping: Event) -> None:
    """The service's work. It ends at once if there is no node yet."""
    # A disk that is still missing at boot is no reason to give up.
    if (home := Home(folder)).has_node or not folder.exists():
        supervise(home, _command(folder, "up"), stopping)
