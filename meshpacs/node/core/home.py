"""`Home`: the data directory of a node, and its lock. `HomeLayout` lists its files."""

import json
import os
import re
import secrets
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from meshpacs import __version__
from meshpacs.archive.files.folder_id import FolderId
from meshpacs.common import disk, quoting
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.home_layout import HomeLayout
from meshpacs.common.mounts import network_fault
from meshpacs.common.phrases import phrase
from meshpacs.common.text_files import unicode_text
from meshpacs.windows.service_home import installed_home

HOME_FORMAT = 4
"""The version of the home's format, which `mesh.json` has as `format`.

A release increases it if it has new steps in `upgrades/`, or stores something that older versions
would damage. These refuse a home with a higher number.
"""

FORMAT_OF_0_9_0 = 2

UPGRADING = "upgrading"
"""The key under which `mesh.json` keeps the former format until an upgrade has ended."""


SERVICE_HOME = installed_home() or Path("/var/lib/meshpacs")
"""The home of the node that runs as a system service, and of the user `meshpacs`."""


def locate(chosen: Path | None = None) -> Path:
    """The folder of the home: `chosen`, else MESHPACS_HOME, else the platform's data folder.

    If the user has no node in the data folder and this host has a service, the service's home is
    used.
    """
    if chosen is not None:
        return chosen.expanduser()
    from_environment = os.environ.get("MESHPACS_HOME")
    if from_environment:
        return Path(from_environment).expanduser()
    own = _data_folder() / "meshpacs"
    # On Windows every user can create a folder; only the registry says that it is the service's.
    has_service = SERVICE_HOME.is_absolute() if os.name == "nt" else SERVICE_HOME.is_dir()
    return SERVICE_HOME if has_service and not Home(own).has_node else own


def _data_folder() -> Path:
    """Where the platform keeps the data of this user's programs."""
    variable = "LOCALAPPDATA" if os.name == "nt" else "XDG_DATA_HOME"
    if (folder := Path(os.environ.get(variable, "").strip())).is_absolute():
        return folder
    usual = {"win32": "AppData/Local", "darwin": "Library/Application Support"}
    return Path.home() / usual.get(sys.platform, ".local/share")


_selected: list[str] = []
"""The option that selects the home of this process, if it was given one."""

_COMMAND = re.compile(r"(?<=`)meshpacs [a-z][^`]*(?=`)|^meshpacs [a-z][^`]*$")


def select(folder: Path | None) -> None:
    """Remember the folder that was given with `--home`; None if there was none."""
    _selected[:] = [] if folder is None else [f"--home {quoting.quote(str(folder))}"]


def typable(text: str) -> str:
    """Add `--home` to the commands in a text if this process has that option, so that they work."""
    if not _selected:
        return text
    return _COMMAND.sub(lambda found: f"{found[0]} {_selected[0]}", text)


@dataclass(frozen=True, slots=True)
class Home(HomeLayout):
    """The paths of one home, and its small files."""

    folder: Path

    def folder_id(self, images: str | None = None) -> FolderId:
        """The `FolderId` that locates the images for a value of `archive.images`.

        None stands for the place where they were last used.
        """
        return FolderId(self.folder, self.archive, has_run=self.has_run, images=images)

    @property
    def has_run(self) -> bool:
        """Whether a node has been started here."""
        return self.boot_file.exists()

    @property
    def service_log(self) -> Path:
        return self.logs / "meshpacs.log"

    @property
    def has_node(self) -> bool:
        return self.mesh_file.exists()

    @property
    def is_of_service(self) -> bool:
        """Whether the node in this home runs as a system service."""
        return self.folder.is_relative_to(SERVICE_HOME)

    @property
    def start_command(self) -> str:
        if self.is_of_service and os.name == "nt":
            return "net start meshpacs"
        with_systemd = self.is_of_service and Path("/run/systemd/system").is_dir()
        return "sudo systemctl start meshpacs" if with_systemd else "meshpacs up"

    def require_node(self) -> None:
        """Raise LocalFault if this home has no node."""
        if not self.has_node:
            raise LocalFault(
                "There is no node in {folder}.",
                "Make one in the browser with `meshpacs setup`, or with `meshpacs init --name "
                "NAME` or `meshpacs join INVITE --name NAME`; --home chooses another home. If its "
                "disk is not mounted, mount it.",
            ).format(folder=self.folder)

    def require_no_node(self) -> None:
        """Raise LocalFault if this home has a node, or cannot have a new one on this host."""
        from meshpacs.common.sqlite_library import check_sqlite  # most commands need no SQLite

        check_sqlite()
        if self.has_node:
            raise LocalFault(
                "There is already a node in {folder}.",
                "Choose another folder with --home, or move this one away first.",
            ).format(folder=self.folder)
        if fault := network_fault(self.folder) or network_fault(self.archive):
            raise fault

    # ------------------------------------------------------------ small files

    def admin_token(self) -> str:
        """The admin API's token. A missing or damaged token is replaced by a new one.

        Raises:
            LocalFault: other users can read it.
        """
        raw = disk.read_secret(self.token_file) if self.token_file.exists() else b""
        token = unicode_text(raw, str(self.token_file)).strip()
        if not re.fullmatch("[ -~]+", token):
            token = secrets.token_urlsafe(32)
            disk.write_secret(self.token_file, f"{token}\n".encode())
        return token

    def next_boot(self, wall_s: int | None = None, *, restored: bool = False) -> int:
        """A boot number higher than all earlier ones, durable before it is used (PROTOCOL 4.5).

        It is at least the Unix time, so that it grows even after a restore or the loss of `boot`.

        If it is `restored` and over an hour ahead of the clock, it rises by a random step.
        """
        path = self.boot_file
        try:
            stored = int(path.read_text(encoding="ascii"))
        except (FileNotFoundError, ValueError):  # ValueError: damaged by a crash
            stored = 0
        now_s = int(time.time()) if wall_s is None else wall_s
        # A wrong clock may have set it far ahead: two restores of one backup must still differ.
        step = 1 + secrets.randbelow(1000) if restored and stored > now_s + 3600 else 1
        boot = max(stored + step, now_s)
        with disk.disk_faults(self.folder):
            disk.write_durably(path, f"{boot}\n".encode())
        return boot

    def write_running(self, addresses: Mapping[str, object]) -> None:
        """Write `running.json` with the id of this process and these addresses."""
        document = {"pid": os.getpid(), **addresses}
        with disk.disk_faults(self.folder):
            disk.write_durably(self.running_file, json.dumps(document).encode() + b"\n")

    def running(self) -> dict[str, Any] | None:
        """The contents of `running.json`; it may be left over from a node that was killed."""
        try:
            document = json.loads(disk.read_file(self.running_file))
        except (FileNotFoundError, ValueError):
            return None
        return document if isinstance(document, dict) else None

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Lock this home, which only one process can do at a time.

        `running.json` contains the process id at once; `write_running` adds addresses.

        Raises:
            LocalFault: another process has locked it; the error contains its id.
        """
        with disk.disk_faults(self.folder):
            disk.make_folder(self.folder)
            file = self.lock_path.open("a+b")
        disk.keep_private(self.folder)
        if sys.platform != "win32":
            with suppress(OSError):  # not allowed if the folder has another owner
                self.folder.chmod(0o700)
        with file:
            try:
                disk.lock_file(file.fileno())
            except OSError as error:
                raise self._in_use() from error
            try:
                for unfinished in self.folder.glob(".*.tmp"):  # a crash in write_durably
                    disk.remove_file(unfinished, missing_ok=True)
                self.write_running({})
                yield
            finally:
                with suppress(OSError):  # e.g. a read-only disk; the next start replaces the file
                    disk.remove_file(self.running_file, missing_ok=True)
                disk.unlock_file(file.fileno())

    def is_unlocked(self) -> bool:
        """Whether the last process that locked this home has let go or died; False if unknown."""
        try:
            with self.lock_path.open("r+b") as file:
                disk.lock_file(file.fileno())
                disk.unlock_file(file.fileno())
        except OSError:
            return False
        return True

    def _in_use(self) -> LocalFault:
        running = self.running()
        user = (
            phrase("process {pid}", pid=running["pid"])
            if running and "pid" in running
            else phrase("another process")
        )
        return LocalFault(
            "The home {folder} is in use by {user}.",
            "Stop it first with `meshpacs down`, or choose another home with --home.",
        ).format(folder=self.folder, user=user)

    def write_mesh_file(self, facts: Mapping[str, str]) -> None:
        """Write `mesh.json`. It is written last, since a home with this file has a node."""
        document = {"format": str(HOME_FORMAT), **facts}
        disk.write_durably(self.mesh_file, json.dumps(document, indent=1).encode() + b"\n")

    @property
    def format(self) -> int:
        """The format of the home's files. It is the former one until an upgrade has ended."""
        facts = self.facts()
        former = facts.get(UPGRADING, facts.get("format", "1"))
        return int(former) if former.isdecimal() else FORMAT_OF_0_9_0  # 0.10.0 wrote "true"

    @property
    def needs_upgrade(self) -> bool:
        """Whether this is the home of an earlier release, or its upgrade was interrupted."""
        return self.format < HOME_FORMAT

    def set_format(self, *, is_upgraded: bool) -> None:
        """Make older releases refuse this home. Needs the lock."""
        facts = self.facts() | {"format": str(HOME_FORMAT), UPGRADING: str(self.format)}
        if is_upgraded:
            del facts[UPGRADING]
        self.write_mesh_file(facts)

    def require_upgraded(self) -> None:
        """Raise LocalFault if the stores of this home may not have today's format."""
        if self.needs_upgrade:
            raise LocalFault(
                "{folder} is the home of an earlier version.",
                "Start its node with `meshpacs up`, which upgrades it.",
            ).format(folder=self.folder)

    def facts(self) -> dict[str, str]:
        """Read `mesh.json`.

        Raises:
            Damaged: it cannot be read.
            LocalFault: a newer version of meshpacs has changed this home.
        """
        try:
            document = json.loads(self.mesh_file.read_text(encoding="utf-8"))
            facts = {str(key): str(value) for key, value in document.items()}
            home_format = int(facts.get("format", "1"))
        except (ValueError, AttributeError) as error:
            raise Damaged("{file} cannot be read.", "Restore this file from a backup.").format(
                file=self.mesh_file
            ) from error
        if home_format > HOME_FORMAT:
            raise LocalFault(
                "{folder} was used by a version of meshpacs newer than {version}.",
                "Install the newest version. An older one could damage what is stored there.",
            ).format(version=__version__, folder=self.folder)
        return facts
