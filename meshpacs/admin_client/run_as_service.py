"""Runs a caller's commands as the user of the service, who owns the node's home.

The command calls `sudo`, which decides who may do that and asks for the password. `import` and
`fetch` go on running as the caller, whose files the service's user cannot reach: they only ask for
the node's address and token.
"""

import getpass
import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import SERVICE_HOME

SERVICE_USER = "meshpacs"
"""The service's own user."""

AS_ADMINISTRATOR = 'Open cmd or PowerShell with "Run as administrator", and repeat the command.'


def caller_name() -> str:
    """The name of the user who runs this command, also with `sudo`."""
    name = getpass.getuser()
    return os.environ.get("SUDO_USER", name) if name in ("root", SERVICE_USER) else name


def act_for_caller() -> None:
    """Name the user who runs this command in the changes that it records for the audit log."""
    with suppress(OSError, ImportError, KeyError):  # the user has no name
        act_for(ActingUser(caller_name()))


def other_owner(folder: Path) -> str | None:
    """The user as whom a command must run to use this home; None if it need not switch.

    That is the owner of the service's home, unless the owner is root or already runs the command.
    """
    if not folder.is_relative_to(SERVICE_HOME):
        return None
    if sys.platform == "win32":
        _require_access(folder)
        return None
    import pwd

    try:
        owner = SERVICE_HOME.stat().st_uid
        name = pwd.getpwuid(owner).pw_name
    except (OSError, KeyError):
        return None
    return None if owner in (0, os.geteuid()) else name


def _require_access(folder: Path) -> None:
    """Check that the user may open the home. Windows cannot run a command as another user."""
    try:
        with suppress(FileNotFoundError):
            os.scandir(folder).close()
    except PermissionError:
        raise LocalFault(
            f"Only administrators may use the node of this host, in {folder}.", AS_ADMINISTRATOR
        ) from None


def program() -> list[str]:
    """The command line that runs this program."""
    installed = shutil.which(sys.argv[0])
    if installed is not None and Path(installed).name == "meshpacs":
        return [str(Path(installed).absolute())]
    return [sys.executable, "-P", "-m", "meshpacs.cli"]


def continue_as(owner: str, folder: Path, arguments: Sequence[str]) -> None:
    """Replace this process with the same command, run as another user."""
    line = _command_line(owner, folder, arguments)
    sys.stdout.flush()
    os.execvpe(line[0], line, _environment(owner))  # noqa: S606 - no shell is wanted


def access_as(owner: str, folder: Path, *, may_prompt: bool) -> dict[str, str]:
    """Get the running node's address and token by running `service access` as its owner.

    Raises:
        LocalFault: no node runs, or this person may not use it.
    """
    line = _command_line(owner, folder, ["service", "access"])
    remedy = f"It belongs to the user {owner}. An administrator can allow it with `sudo`."
    if line[0] == "sudo" and not may_prompt:
        line.insert(1, "--non-interactive")
        remedy += " Without a terminal, the rule in sudoers needs NOPASSWD."
    answer = subprocess.run(line, stdout=subprocess.PIPE, env=_environment(owner), check=False)
    try:
        document = json.loads(answer.stdout)
    except ValueError:
        raise LocalFault(f"{caller_name()} may not use the node of this host.", remedy) from None
    if "error" in document:
        raise LocalFault(document["error"]["what"], document["error"]["mend"])
    return {key: str(document[key]) for key in ("http", "token")}


def _command_line(owner: str, folder: Path, arguments: Sequence[str]) -> list[str]:
    home = [] if folder == SERVICE_HOME else ["--home", str(folder)]
    line = [*program(), *home, *arguments]
    if os.geteuid() == 0:
        return ["runuser", "-u", owner, "--", *line]
    if shutil.which("sudo") is None:
        raise LocalFault(
            f"The node of this host belongs to the user {owner}.",
            f"As root, type `{shlex.join(['runuser', '-u', owner, '--', *line])}`.",
        )
    return ["sudo", "-u", owner, "--", *line]


def _environment(owner: str) -> dict[str, str]:
    """This process's environment, adapted for the other user. `sudo` builds its own anyway."""
    import pwd

    kept = {
        name: value
        for name, value in os.environ.items()
        if name not in ("MESHPACS_HOME", "XDG_DATA_HOME")
    }
    return kept | {"HOME": pwd.getpwnam(owner).pw_dir, "USER": owner, "LOGNAME": owner}
