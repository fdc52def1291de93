"""`meshpacs founder`: restores a lost founder's key, and adds further founders."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import ask_secret, warning
from meshpacs.common.typed_keys import plain_key
from meshpacs.node.core.home import Home

COMMANDS = {"Mesh": {"founder": "Choose who can invite and revoke clinics."}}


@click.group()
def founder() -> None:
    """Choose who can invite and revoke clinics."""


@node_command(founder, "list")
def list_(home: Home) -> Output:
    """List the founders, and whether this node is one."""
    document = Client(home).get("/v1/founders")
    yield Answer(document)
    for entry in document["founders"]:
        yield f"{entry['id']}{'  this node' if entry['here'] else ''}"


@node_command(founder)
def restore(home: Home) -> Output:
    """Make this node a founder, with the recovery key of one whose node is lost.

    Asks for the recovery key that `meshpacs init` printed at the lost node. Only one node may use
    this key: if the lost node comes back, delete the file founder.key in its home.
    """
    key = plain_key(ask_secret("Recovery key"))
    restored = Client(home).post("/v1/founders/restore", {"recovery_key": key})
    yield Answer(restored)
    yield "This node is a founder: `meshpacs invite` and `meshpacs revoke CLINIC` work here."


@node_command(founder)
def request(home: Home) -> Output:
    """Request that this node become an additional founder.

    Prints a text for a founder, who accepts it with `meshpacs founder add`. Then the mesh does not
    depend on one host.
    """
    requested = Client(home).post("/v1/founders/request", {})
    yield Answer(requested)
    yield requested["request"]  # alone on standard output, for scripts
    yield warning("At a founder's node, run: meshpacs founder add REQUEST")
    yield warning("This node's recovery key. Write it on paper; it replaces the previous one:")
    yield warning(f"  {requested['recovery_key']}")


@node_command(founder)
@click.argument("request_text", metavar="REQUEST")
def add(request_text: str, home: Home) -> Output:
    """Make another node a founder. It can then invite and revoke clinics, including this one.

    REQUEST is the text that `meshpacs founder request` printed there.
    """
    added = Client(home).post("/v1/founders/add", {"request": request_text})
    yield Answer(added)
    yield f"{added['id']} is a founder."
