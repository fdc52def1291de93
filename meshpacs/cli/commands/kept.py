"""`meshpacs kept`: lists the searches that the node repeats when an absent clinic returns."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, count_studies, labels
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json
from meshpacs.cli.tables import Table
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"kept": "List the searches that wait for an absent clinic."}}


@node_command()
@click.option("--remove", metavar="ID", help="Remove this search.")
def kept(remove: str | None, home: Home) -> Output:
    """List the searches that `find --keep`, `fetch --keep` and the page have kept.

    The node repeats each when an absent clinic returns, and fetches its studies.
    """
    client = Client(home)
    view = client.post("/v1/kept/remove", {"search": remove}) if remove else client.get("/v1/kept")
    yield Answer(view)
    if not view["searches"]:
        yield "No search is kept."
        return
    listing = Table("ID", "Search", "Kept by", "State", "Expires")
    for search in view["searches"]:
        words = " ".join((search["text"], *search["keys"])).strip()
        listing.add_row(
            search["id"], words, search["user"], _state(search), clock(search["expires_us"])
        )
    yield listing


def _state(search: Json) -> str:
    if search["state"] in ("several", "restricted"):
        return labels("kept")[search["state"]]
    said = [f"{count_studies(len(search['arrived']))} fetched."] if search["arrived"] else []
    if search["coming"]:
        said.append(f"Fetching {count_studies(search['coming'])}.")
    if search["awaited"]:
        said.append(labels("kept")["waiting"].format(names=", ".join(search["awaited"])))
    return " ".join(said) or labels("kept")["nothing" if search["state"] == "done" else "searching"]
