"""`meshpacs share`: lets somebody without meshpacs open one study in a browser."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, plural
from meshpacs.cli import completion
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import CommandWithOthers
from meshpacs.cli.tables import Table
from meshpacs.cli.typed_options import DURATION, LIST
from meshpacs.node.core.home import Home, typable
from meshpacs.typed.times import seconds_of

COMMANDS = {"Studies": {"share": "Make a link that opens a study in any browser."}}

STATES = {
    "open": "can be opened",
    "expired": "has expired",
    "used": "has reached its limit of uses",
    "revoked": "was revoked",
    "waiting": "waits after a restore",
    "guessed": "closed: too many wrong codes",
}


@node_command(name="list")
def list_shares(home: Home) -> Output:
    """List the links of this clinic, and when each was opened."""
    document = Client(home).get("/v1/shares")
    yield Answer(document)
    listing = Table("Link", "Study", "By", "Until", "State", "Opened")
    for entry in document["shares"]:
        opened = plural(len(entry["opened_us"]), "time")
        if entry["opened_us"]:
            opened += f", last {clock(entry['opened_us'][-1])}"
        until = clock(entry["until_us"])
        state = STATES[entry["state"]]
        listing.add_row(entry["id"], entry["study_uid"], entry["by"], until, state, opened)
    yield listing or "This clinic shares nothing."


@node_command(name="revoke")
@click.argument("which", metavar="LINK_OR_STUDY")
def revoke_share(which: str, home: Home) -> Output:
    """End a link, or all links of a study, even for visitors who are viewing it."""
    document = Client(home).post("/v1/shares/revoke", {"which": which})
    yield Answer(document)
    yield f"{plural(len(document['shares']), 'link')} revoked."


@node_command(cls=CommandWithOthers, others=(list_shares, revoke_share))
@click.argument("study")
@click.option(
    "--for", "duration", callback=DURATION, default="48h", show_default=True,
    metavar="DURATION", help="How long the link is valid, such as 90m, 48h or 7d.",
)  # fmt: skip
@click.option("--uses", type=click.IntRange(1, 1000), help="How many times it may be opened.")
@click.option(
    "--code", is_flag=True, help="Visitors must also type a code, which you give them by telephone."
)
@click.option(
    "--series",
    multiple=True,
    callback=LIST,
    metavar="UID",
    help="Only this series; can be repeated.",
)
@click.option(
    "--marks", is_flag=True, help="Visitors of the link may store annotations with the study."
)
@click.option("--download", is_flag=True, help="Visitors may download, save and print the images.")
@click.option(
    "--through",
    metavar="CLINIC",
    shell_complete=completion.clinics,
    default="",
    help="The member at whose public address the link opens (its meeting place).",
)
def share(study: str, uses: int | None, duration: str, home: Home, **options: object) -> Output:
    """Make a link that opens one STUDY in any browser, without meshpacs.

        meshpacs share 1.2.826.0.1.17 --for 48h

    `meshpacs share list` shows all links, and `meshpacs share revoke LINK` ends one.

    The images come from this clinic, which must be running. Whoever has the link can open it: send
    it as you would send the images, and use --code if others could read it.
    """
    import segno

    body = {"study_uid": study, "uses": uses or 0, "for_s": seconds_of(duration), **options}
    shared = Client(home).post("/v1/shares", body)
    yield Answer(shared)
    yield shared["link"]
    yield ""
    segno.make(shared["link"], error="l", micro=False).terminal(compact=True, border=2)
    yield f"It can be opened until {clock(shared['until_us'])}."
    if shared["local"]:
        yield "No meeting place is chosen, so it opens only where this node's page does."
    if options["code"]:
        yield f"Give the code by telephone: {shared['code']}"
    revoke = typable(f"`meshpacs share revoke {shared['id']}`").replace("`", "")
    yield f"To end it earlier: {revoke}"
