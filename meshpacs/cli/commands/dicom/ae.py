"""`meshpacs dicom ae`: edits the node's list of AEs.

The commands write the file themselves; a running node applies a change within two seconds.
"""

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from meshpacs.admin_client.transport import Client, NodeNotRunning
from meshpacs.admin_client.wording import clock
from meshpacs.cli.commands.dicom.remote_ae import shared_by_others
from meshpacs.cli.node_command import Answer, Output, home_command
from meshpacs.cli.output import warning
from meshpacs.cli.tables import Table
from meshpacs.cli.typed_options import WORDS
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.dicom.ae_activity import AeActivity, RefusedCaller
    from meshpacs.dicom.ae_registry import RemoteAe
    from meshpacs.node.incoming.recent_callers import RecentCaller


FLAGS = {
    "shared": "shared",
    "online": "told ONLINE",
    "incomplete_fails": "incomplete fails",
    "incomplete_succeeds": "incomplete succeeds",
    "may_reject": "may reject",
    "local_ids": "local IDs",
}
"""Options of an entry that are on or off, and how `list` shows them."""

REFUSALS = {
    "unlisted": "not listed at {host}",
    "address": "called from {host}",
    "called": "wrong called AE title, from {host}",
    "other": "connection from {host}",
    "service": "service not allowed",
    "disk_full": "image not stored: disk full",
    "failed": "image not stored: fault of this node",
    "image": "image not stored: it is invalid",
    "no_port": "C-MOVE to an AE without a port",
    "not_delivered": "C-MOVE not delivered",
}
"""How `list` shows each value of `RecentCaller.refusal`."""


@click.group()
def ae() -> None:
    """Edit the list of AEs (modalities, workstations, archives) that may connect to this node."""


@home_command(ae)
@click.argument("title")
@click.argument("host", metavar="HOST[:PORT]")
@click.option(
    "--service",
    "services",
    multiple=True,
    callback=WORDS,
    help="Services of the AE: echo, store, find, get, move, worklist, commit. Repeat the "
    "option for several. Default for a new AE: everything.",
)
@click.option("--tls", is_flag=True, help="Send to the AE over TLS.")
@click.option(
    "--prefer",
    metavar="SYNTAX",
    default="",
    help="Send images in this transfer syntax if possible, such as ExplicitVRLittleEndian. "
    "Default: as stored.",
)
@click.option(
    "--shared", is_flag=True, help="Let other clinics send studies to this AE, through this node."
)
@click.option(
    "--online",
    is_flag=True,
    help="Report other clinics' studies as ONLINE. Use this if the AE hides NEARLINE studies.",
)
@click.option(
    "--incomplete-fails/--incomplete-succeeds",
    default=None,
    help="What the AE is told if a clinic has not answered. With --incomplete-fails, its "
    "searches end with an error and its retrievals with a warning. Use "
    "--incomplete-succeeds if it would retry without end. Default: only a search for a "
    "patient that finds nothing fails.",
)
@click.option(
    "--may-reject",
    is_flag=True,
    help="Let its rejection notes also hide images that others have sent.",
)
@click.option(
    "--local-ids/--no-local-ids",
    default=None,
    help="Give the AE other clinics' confirmed priors under this clinic's Patient ID. This "
    "is the default for a new AE that may find and retrieve, and is not shared. Use "
    "--no-local-ids for an archive or an analysis program.",
)
def add(title: str, host: str, home: Home, **options: Any) -> Output:
    """Allow a modality or workstation (an AE) to connect to this node.

    A modality that stores images, and a workstation that receives them on port 11112:

        meshpacs dicom ae add CT1 192.0.2.7 --service echo --service store

        meshpacs dicom ae add VIEWER 192.0.2.20:11112

    TITLE is its AE title. HOST is its address or name, a network such as 192.0.2.0/24, or * for any
    address. PORT is where it receives images. If the AE is listed already, it keeps what it may do,
    its port and its options, and gets the new ones in addition. To take a right away, remove the AE
    first.
    """
    from meshpacs.dicom.ae_registry import add_ae, move_command, read_ae_registry

    before = [other for other in read_ae_registry(home.ae_registry_file) if other.title == title]
    entry = add_ae(home.ae_registry_file, title, host, **options)
    if before and all(other.host != entry.host for other in before):
        words = f"{title} is also listed at {', '.join(other.address for other in before)}."
        if entry.is_one_host and any(other.is_one_host for other in before):
            command = move_command(title, entry.host, "FORMER" if before[1:] else None)
            words += f" If the device has moved, run `{command}`, which keeps its port and options."
        yield warning(words)
    yield from _answer([entry], home)


@home_command(ae)
@click.argument("title")
@click.argument("host", metavar="HOST[:PORT]")
@click.option(
    "--from", "former", metavar="HOST", help="The entry to move, if the title has several."
)
def move(title: str, host: str, former: str | None, home: Home) -> Output:
    """Give a listed AE a new address. It keeps its services, its port and its options.

    The former address can no longer connect. If the title is already listed at HOST, the moved
    entry replaces that one, and takes its port.
    """
    from meshpacs.dicom.ae_registry import move_ae

    entry = move_ae(home.ae_registry_file, title, host, former)
    yield "Moved:"
    yield from _answer([entry], home)


@home_command(ae)
@click.argument("title")
@click.option("--host", help="Remove only the entry with this address.")
def remove(title: str, host: str | None, home: Home) -> Output:
    """Remove an AE from the list. It can no longer connect."""
    from meshpacs.dicom.ae_registry import remove_ae

    removed = remove_ae(home.ae_registry_file, title, host)
    yield "Removed:"
    yield from _answer(removed, home)


@home_command(ae, "list")
def list_(home: Home) -> Output:
    """Show each AE with its last contact, study and refusal, and those that other clinics share.

    It also shows the callers that were recently refused, even if they are not listed.
    """
    from meshpacs.dicom.ae_activity import activity_of, refused_callers
    from meshpacs.dicom.ae_registry import read_ae_registry

    entries = read_ae_registry(home.ae_registry_file)
    shared = shared_by_others(home)
    callers = _callers(home)
    activities = [activity_of(entry, entries, callers) for entry in entries]
    refused = list(refused_callers(entries, callers))
    yield from _answer(entries, home, shared=shared, activities=activities, refused=refused)
    if entries:
        yield ""
        yield _activity_table(entries, activities)
    else:
        yield "No AE is listed here. Add one with `meshpacs dicom ae add TITLE HOST`."
    if refused:
        table = Table("Refused caller", "Last call", "Reason")
        for caller in refused:
            label = {"no_port": "destination: ", "called": "called: "}.get(caller.why, "")
            why = f"{REFUSALS[caller.why].format(host=caller.host)}\n{label}{caller.detail}"
            table.add_row(f"{caller.title} at {caller.host}", clock(caller.at_us), why.strip())
        yield ""
        yield table


def _callers(home: Home) -> tuple["RecentCaller", ...]:
    """The recent callers of the running node, or those that it has saved."""
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.incoming.recent_callers import RecentCaller, callers_file

    try:
        return from_json(tuple[RecentCaller, ...], Client(home).get("/v1/callers")["callers"])
    except NodeNotRunning:
        return callers_file(home.dicom_callers).read()


def _answer(
    entries: Sequence["RemoteAe"],
    home: Home,
    *,
    shared: list[dict[str, str]] | None = None,
    activities: Sequence["AeActivity"] = (),
    refused: Sequence["RefusedCaller"] | None = None,
) -> Output:
    """`activities` is empty, or has one for each entry."""
    from meshpacs.common.structs import asdict

    keys = ("title", "host", "port", "services", "tls", "prefer", *FLAGS)
    listed = [{key: getattr(entry, key) for key in keys} for entry in entries]
    for row, last in zip(listed, activities, strict=False):
        row.update(asdict(last))
    document: dict[str, object] = {"file": str(home.ae_registry_file), "ae": listed}
    if refused is not None:
        document["refused_callers"] = [asdict(caller) for caller in refused]
    yield Answer(document if shared is None else {**document, "shared": shared})
    listing = Table("AE title", "Address", "Services and options")
    for entry in entries:
        options = [text for name, text in FLAGS.items() if getattr(entry, name)]
        options += [f"prefers {entry.prefer}"] if entry.prefer else []
        address = entry.address + (" over TLS" if entry.tls else "")
        listing.add_row(entry.title, address, ", ".join([" ".join(entry.services), *options]))
    for destination in shared or ():
        listing.add_row(destination["title"], f"reached through {destination['name']}", "")
    yield listing


def _activity_table(entries: Sequence["RemoteAe"], activities: Sequence["AeActivity"]) -> Table:
    """A table of its own, because six columns do not fit a terminal."""
    titles = Counter(entry.title for entry in entries)
    table = Table("AE title", "Last contact", "Last study", "Last refusal")
    for entry, last in zip(entries, activities, strict=True):
        name = entry.title if titles[entry.title] == 1 else f"{entry.title} at {entry.host}"
        times_us = last.last_contact_us, last.last_study_us, last.last_refusal_us
        contact, study, refusal = (clock(at_us) if at_us else "–" for at_us in times_us)
        if why := REFUSALS.get(last.refused_why):
            refusal += f"\n{why.format(host=last.refused_host)}"
        table.add_row(name, contact, study, refusal)
    return table
