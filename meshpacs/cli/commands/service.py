"""`meshpacs service`: starts the node at boot, as a service of systemd or of Windows.

With systemd, the service has a user of its own, `meshpacs`, whose home folder is the node's home.
With `--user` it is a service of the user who calls the command, with that user's node.
"""

import os
import shlex
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import click

from meshpacs.admin_client.run_as_service import SERVICE_USER, program
from meshpacs.admin_client.transport import Client
from meshpacs.cli import windows_service
from meshpacs.cli.node_command import Answer, Output, json_command
from meshpacs.cli.options import home_option_of_caller
from meshpacs.cli.output import Json, print_json, print_lines
from meshpacs.cli.systemd_unit import system_unit, user_unit
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.node.core.home import SERVICE_HOME, Home

COMMANDS = {"Node": {"service": "Start the node at boot."}}

NAME = "meshpacs.service"

PACKAGED = (Path("/usr/lib/systemd/system") / NAME, Path("/lib/systemd/system") / NAME)
"""The unit of a Debian package."""

FIRST_NODE = """There is no node yet. Make one in the browser with `meshpacs setup`, end that with
Ctrl-C, and start the service. Or without a browser:
  meshpacs init --name NAME --mesh-listen 0.0.0.0:7117 --dicom-listen 0.0.0.0:11112
  sudo systemctl start meshpacs"""


@dataclass(frozen=True, slots=True)
class Manager:
    """systemd as a service manager: of the host, or of one user's session."""

    for_user: bool

    @property
    def unit(self) -> Path:
        """The unit file that `install` writes."""
        if not self.for_user:
            return Path("/etc/systemd/system") / NAME
        config = os.environ.get("XDG_CONFIG_HOME") or Path("~/.config").expanduser()
        return Path(config) / "systemd" / "user" / NAME

    @property
    def runs(self) -> bool:
        """Whether this host was booted with systemd, which is not so in a container or chroot."""
        return Path("/run/systemd/system").is_dir()

    def call(self, *words: str) -> str:
        """Call `systemctl`, and return what it prints.

        Raises:
            LocalFault: it fails; it has said why.
        """
        line = ["systemctl", *(["--user"] if self.for_user else []), *words]
        result = subprocess.run(line, stdout=subprocess.PIPE, text=True, check=False)
        if result.returncode:
            raise LocalFault(f"`{shlex.join(line)}` has failed.", "Its message says why.")
        return result.stdout


user_option = click.option(
    "--user",
    "for_user",
    is_flag=True,
    help="Use a systemd service of your own account, instead of the system service.",
)


@click.group()
def service() -> None:
    """Start the node at boot, and again after a failure."""


@service.command()
@user_option
@click.option(
    "--print", "only_print", is_flag=True, help="Print the unit file, and change nothing."
)
@click.option("--no-start", is_flag=True, help="Do not start or restart the service now.")
@home_option_of_caller
def install(*, for_user: bool, only_print: bool, no_start: bool, home: Home) -> None:
    """Install the node as a systemd or Windows service, and start it.

        sudo meshpacs service install

    The service has its own user, `meshpacs`. Repeat the command after the program has moved.
    """
    if sys.platform == "win32":
        context = click.get_current_context()
        is_named = context.get_parameter_source("home") is click.core.ParameterSource.COMMANDLINE
        is_chosen = bool(is_named or context.find_root().obj or os.environ.get("MESHPACS_HOME"))
        folder = windows_service.home_to_serve(home, is_chosen=is_chosen)
        if only_print:
            click.echo(windows_service.description(folder))
        else:
            windows_service.install(Home(folder), start=not no_start)
        return
    text = user_unit(program(), home.folder) if for_user else system_unit(program())
    if only_print:
        click.echo(text, nl=False)
        return
    manager = Manager(for_user)
    _require_systemd()
    if for_user:
        if home.is_of_service:
            raise LocalFault(
                "You have no node of your own: this one belongs to the host's service.",
                "Make one with `meshpacs setup --home FOLDER`, and add --home here, too.",
            )
        home.require_node()
    else:
        _require_root("install")
        _create_user()
        _require_runnable()
    if for_user or not any(path.exists() for path in PACKAGED):
        _write_unit(manager.unit, text)
    if manager.runs:
        manager.call("daemon-reload")
    manager.call("enable", NAME)
    if for_user or _service_has_node():
        if manager.runs and not no_start:
            manager.call("restart", NAME)
            print_lines("The node is running, and starts at boot.")
    else:
        print_lines(FIRST_NODE)
    if for_user:
        print_lines(
            "To let it run while you are not logged in: `sudo loginctl enable-linger $USER`"
        )


@service.command()
@user_option
@home_option_of_caller
def remove(*, for_user: bool, home: Home) -> None:
    """Stop the service and remove it. The archive stays."""
    if sys.platform == "win32":
        windows_service.remove()
        return
    manager = Manager(for_user)
    _require_systemd()
    if not for_user:
        _require_root("remove")
        if any(path.exists() for path in PACKAGED):
            raise LocalFault(
                "The service belongs to the Debian package.", "Type `sudo apt-get remove meshpacs`."
            )
    if not manager.unit.exists():
        raise LocalFault(f"There is no service: {manager.unit} does not exist.")
    if manager.runs:
        manager.call("stop", NAME)
    manager.call("disable", NAME)
    manager.unit.unlink()
    if manager.runs:
        manager.call("daemon-reload")
    folder = home.folder if for_user else SERVICE_HOME
    print_lines(f"The service is removed. Images, keys and settings stay in {folder}.")


@json_command(service)
@user_option
def status(*, for_user: bool) -> Output:
    """Show whether the service is installed and running. Exits with 1 if not."""
    if sys.platform == "win32":
        document, log = windows_service.status()
        install_it = "`meshpacs service install` does that, for an administrator."
    else:
        document = _systemd_status(Manager(for_user))
        log = f"journalctl {'--user ' if for_user else ''}-u meshpacs"
        install_it = "`sudo meshpacs service install` does that."
    yield Answer(document, incomplete=document["state"] != "active")
    if not document["installed"]:
        yield f"The service is not installed. {install_it}"
    else:
        at_boot = "starts at boot" if document["at_boot"] else "does not start at boot"
        yield f"The service is {document['state']}, and {at_boot}."
        yield f"Its log: {log}"


@service.command(hidden=True)
@home_option_of_caller
def run(home: Home) -> None:
    """Run as the Windows service. Only Windows calls this."""
    windows_service.run(home)


@service.command(hidden=True)
@home_option_of_caller
def access(home: Home) -> None:
    """Print the running node's address and token, for `import` and `fetch` of another user."""
    try:
        print_json(Client(home).access)
    except MeshError as fault:
        print_json({"error": {"what": fault.what, "mend": fault.mend}})


def _systemd_status(manager: Manager) -> Json:
    _require_systemd()
    if not manager.runs:
        raise LocalFault("This host was not started by systemd.", "Use `meshpacs status`.")
    keys = ("LoadState", "UnitFileState", "ActiveState", "SubState", "MainPID")
    printed = manager.call("show", NAME, f"--property={','.join(keys)}")
    found = dict(line.split("=", 1) for line in printed.splitlines() if "=" in line)
    return {
        "installed": found.get("LoadState") == "loaded",
        "at_boot": found.get("UnitFileState") == "enabled",
        "state": found.get("ActiveState", "unknown"),
        "pid": int(found.get("MainPID", "0")) or None,
    }


def _require_systemd() -> None:
    if shutil.which("systemctl") is None:
        raise LocalFault(
            "This host has no systemd.",
            f"Let its service manager run `{shlex.join([*program(), 'up'])}` at boot.",
        )


def _require_root(command: str) -> None:
    if os.geteuid() != 0:
        raise LocalFault(
            "Only root can change the services of this host.",
            f"Type `sudo {shlex.join(program())} service {command}`, or use `--user` for a service "
            "of your own.",
        )


def _create_user() -> None:
    """Create the service's user, and give it a home that has no node yet, such as a new disk."""
    import pwd

    try:
        account = pwd.getpwnam(SERVICE_USER)
    except KeyError:
        line = ["useradd", "--system", "--user-group", "--home-dir", str(SERVICE_HOME)]
        line += ["--shell", "/usr/sbin/nologin", SERVICE_USER]
        if subprocess.run(line, check=False).returncode:
            raise LocalFault(f"`{shlex.join(line)}` has failed.", "Its message says why.") from None
        account = pwd.getpwnam(SERVICE_USER)
    if not _service_has_node():
        SERVICE_HOME.mkdir(mode=0o700, parents=True, exist_ok=True)
        SERVICE_HOME.chmod(0o700)
        os.chown(SERVICE_HOME, account.pw_uid, account.pw_gid)


def _require_runnable() -> None:
    """Check that the service's user can run this program, which may be in the caller's folder."""
    line = ["runuser", "-u", SERVICE_USER, "--", *program(), "--version"]
    found = program()[0]
    files = (Path(found).resolve(), Path(sys.base_prefix).resolve())
    in_home = any(file.is_relative_to(top) for file in files for top in ("/home", "/root"))
    if in_home or subprocess.run(line, capture_output=True, check=False).returncode:
        raise LocalFault(
            f"The service's user cannot run {found}.",
            "Install meshpacs for all users (`meshpacs help install`), or use `--user`.",
        )


def _service_has_node() -> bool:
    """Whether the service's user has a node, in one of the two places where it looks."""
    nested = SERVICE_HOME / ".local" / "share" / "meshpacs"
    return any(Home(folder).has_node for folder in (SERVICE_HOME, nested))


def _write_unit(path: Path, text: str) -> None:
    """Write the unit file.

    An existing file with other contents is kept as `.old`, as somebody may have written it by hand.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.exists() and path.read_text(encoding="utf-8") != text:
        kept = path.with_name(f"{path.name}.old")
        path.replace(kept)
        print_lines(f"{path} had different contents, which are now in {kept}.")
    path.write_text(text, encoding="utf-8")
