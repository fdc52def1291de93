"""Lets a person use the grown mesh, and make its clinics fail.

`off` stops a node, `freeze` suspends its process, and `cut` drops all its packets. `busy` delays
its upload by 1.5 s and leaves it 2 Mbit/s. `bytes` prints the IP bytes that it has sent and
received. In the background, feed the commands by `tail -f FILE |`.
"""

import secrets
import shlex
from collections.abc import Callable, Iterable, Iterator

from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user, change_user
from testbed.grown_mesh import NAMES, NORTH, RESTRICTED, GrownMesh
from testbed.namespaces import inside

USER = "doctor"

COMMANDS: dict[str, Callable[[GrownMesh, str], int | None]] = {
    "off": GrownMesh.switch_off,
    "freeze": GrownMesh.freeze,
    "cut": GrownMesh.cut_off,
    "busy": GrownMesh.make_busy,
    "on": GrownMesh.restore,
    "bytes": GrownMesh.line_bytes,
}

USAGE = f"Type {'|'.join(COMMANDS)} {'|'.join(NAMES)}, or quit. `on` ends all failures of a clinic."


def converse(mesh: GrownMesh, typed: Iterable[str]) -> Iterator[str]:
    """Add a user to each clinic, and carry out the typed commands. Yields the lines to print."""
    password = secrets.token_urlsafe(9)
    for name, clinic in mesh.clinics.items():
        home = Home(clinic.home)
        add_user(home.users_file, USER, UserRole.ADMINISTRATOR, password)
        change_user(home.users_file, USER, signs_as=f"Doctor at {name}")
        running = home.running() or {}
        yield f"{name}: page http://{running['web']}, DICOM MESHPACS at {running['dicom'][0]}"
        yield f"  a program at this clinic: {shlex.join(inside(name, 'PROGRAM'))}"
        yield f"  a command: {shlex.join(clinic.command('status'))}"
    yield f"User: {USER}   Password: {password}"
    yield f"The patients named Sample have large images. {NORTH} restricts {RESTRICTED.patient_id}."
    yield USAGE
    for line in typed:
        match line.split():
            case ["quit"]:
                return
            case [command, name] if command in COMMANDS and name.title() in NAMES:
                result = COMMANDS[command](mesh, name.title())
                yield f"{command} {name}: {'done' if result is None else result}"
            case _:
                yield USAGE
