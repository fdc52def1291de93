"""`meshpacs count` and `meshpacs collection`: pseudonymised studies for research and teaching."""

import time
from pathlib import Path

import click

from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import count_studies, plural
from meshpacs.cli import completion
from meshpacs.cli.datasets import export, verify
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import yes_option
from meshpacs.cli.output import Json, Lines, ask, progress_text
from meshpacs.cli.review import (
    ReviewOptions,
    check_apart_from_copies,
    pseudonym_rows,
    remark_lines,
    review_options,
    run_review,
)
from meshpacs.cli.tables import Table
from meshpacs.cli.typed_options import DAY_AHEAD, read_query
from meshpacs.common import quoting
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import Home

COMMANDS = {
    "Research and teaching": {
        "count": "Count the patients of a cohort at each clinic.",
        "collection": "Ask for, release and export pseudonymised studies.",
    }
}

POLL_S = 0.3

STATUSES = {
    "unasked": "not reached yet",
    "unreachable": "no answer",
    "unsupported": "its version does not support this",
    "left": "has left the mesh",
}


@node_command()
@click.argument("query", nargs=-1, required=True)
def count(query: tuple[str, ...], home: Home) -> Output:
    """Count the patients that match QUERY at each other clinic.

        meshpacs count 'pneumothorax Modality:CT SliceThickness:..2 StudyDate:2018..2024'

    Counts have noise, which hides single patients. A clinic answers only if its setting
    research.count_for names this node. By default it answers 20 new queries a month. A repeated
    query gets the same answer until the month ends. Exits with 1 if a clinic has not answered.
    """
    found = Client(home).post("/v1/count", {"query": read_query(" ".join(query))}, answer_s=FIND_S)
    clinics = found["clinics"]
    answered = [clinic for clinic in clinics if clinic["status"] == "answered"]
    yield Answer(found, incomplete=len(answered) < len(clinics))
    width = max((len(clinic["clinic"]) for clinic in clinics), default=0)
    for clinic in clinics:
        told = _counted(clinic) if clinic in answered else _status(clinic)
        yield f"{clinic['clinic']:{width}}  {told}"
    left = (
        f"; {plural(min(clinic['left'] for clinic in answered), 'count')} left this month"
        if answered
        else ""
    )
    yield f"{len(answered)} of {plural(len(clinics), 'clinic')} answered{left}"


def _counted(count: Json) -> str:
    told = f"about {count['patients']} patients" if count["patients"] else "fewer than 10"
    told += f" (95 % within {count['margin']}, epsilon {count['epsilon']:g})"
    if count["is_repeated"]:
        told += ", as counted earlier this month"
    if count["rare_words"]:
        told += f"; too rare to match: {', '.join(count['rare_words'])}"
    return told


def _status(source: Json) -> str:
    reason = f": {source['reason']}" if source["reason"] else ""
    return STATUSES.get(source["status"], str(source["status"])) + reason


@click.group()
def collection() -> None:
    """Ask for, release and export pseudonymised studies.

    A project has one reader, such as a laboratory. In a community, clinics share teaching cases.
    """


collection.add_command(export)
collection.add_command(verify)


@node_command(collection)
@click.argument("name")
@click.argument("query", required=False, default="")
@click.option(
    "--from",
    "sources",
    multiple=True,
    metavar="CLINIC",
    shell_complete=completion.clinics,
    help="Ask this clinic.",
)
@click.option(
    "--community",
    multiple=True,
    metavar="CLINIC",
    shell_complete=completion.clinics,
    help="Form a teaching community with this clinic.",
)
@click.option("--purpose", default="", help="What the studies are for.")
@click.option("--permit", default="", help="The ethics approval or other legal basis.")
@click.option(
    "--until",
    default="",
    metavar="DATE",
    callback=DAY_AHEAD,
    help="The collection is deleted after this day.",
)
def new(sources: tuple[str, ...], community: tuple[str, ...], home: Home, **texts: str) -> Output:
    """Ask clinics for the studies that match QUERY, or form a community.

    \b
        meshpacs collection new lungs 'pneumothorax Modality:CT' --from North --from South
            --purpose 'Detect pneumothorax' --permit 'EC 2027/14' --until 2029-12-31
        meshpacs collection new chest --community North --community South
    """  # noqa: D301
    if bool(sources) == bool(community) or (community and texts["query"]):
        raise click.UsageError("Give a QUERY and --from, or else --community.")
    texts["query"] = read_query(texts["query"])
    body = {"clinics": sources or community, "community": bool(community), **texts}
    yield from _answer(Client(home).post("/v1/collections/new", body, answer_s=FIND_S))


@node_command(collection, "list")
def list_(home: Home) -> Output:
    """List the collections, and the requests to this clinic."""
    found = Client(home).get("/v1/collections")
    yield Answer(found)
    table = Table("Collection", "Id", "Kind", "Of", "Until", "State")
    for entry in found["collections"]:
        fetched, studies = (sum(s[key] for s in entry["sources"]) for key in ("fetched", "studies"))
        state = _own_state(entry["own"]) if entry["own"] else f"{fetched} of {studies} fetched"
        kind = "community" if entry["community"] else "project"
        table.add_row(entry["name"], entry["id"][:8], kind, entry["creator"], entry["until"], state)
    yield table or "This node has no collection, and nobody has requested one."


@node_command(collection)
@click.argument("name")
def show(name: str, home: Home) -> Output:
    """Show what each clinic has decided, and what has been fetched."""
    yield from _answer(_act(Client(home), name, "ask"))


@node_command(collection)
@click.argument("name")
def accept(name: str, home: Home) -> Output:
    """Take part in the community NAME."""
    yield from _answer(_act(Client(home), name, "accept"))


@node_command(collection)
@click.argument("name")
@click.option(
    "--again", is_flag=True, help="Prepare the review again, with the studies that match now."
)
@click.option(
    "--all", "everything", is_flag=True, help="Include studies that are released or left out."
)
@review_options
def review(
    name: str, *, again: bool, everything: bool, review: ReviewOptions, home: Home
) -> Output:
    """Prepare the new matches of a project, and review what would leave the clinic."""
    client = Client(home)
    own = _act(client, name, "progress")["own"]
    is_prepared = own is not None and own["work"] and not (again or everything)
    if not is_prepared:
        _act(client, name, "prepare_all" if everything else "prepare")
    if not is_prepared or own["work"] == "preparing":
        own = _wait(client, name, "preparing")["own"]
    reviewed = run_review(client, own["review"], review)
    yield Answer(reviewed)
    if not reviewed["instances"]:
        yield "Nothing would leave."
    elif not review.save:
        yield f"Then: `meshpacs collection release {quoting.quote(name)}`."


@node_command(collection)
@click.argument("name")
@yes_option
def release(name: str, *, yes: bool, home: Home) -> Output:
    """Release the reviewed studies. The reader then fetches them by itself."""
    client = Client(home)
    view = _act(client, name, "progress")
    work = view["own"] and view["own"]["work"]
    if work == "reviewing" and not yes:
        ask(f"Release them to {view['creator']}? Exports cannot be recalled.")
    if work != "releasing":
        _act(client, name, "release")
    _wait(client, name, "releasing")
    yield from _answer(_act(client, name, "show"))


@node_command(collection)
@click.argument("name")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
def pseudonyms(name: str, file: Path, home: Home) -> Output:
    """Write the pseudonym of each released Patient ID to a new CSV file.

    Use it to add clinical data, or to report an incidental finding. Only the clinic that released
    the studies gets it, and its audit log notes that.
    """
    from meshpacs.common.disk import disk_faults, write_secret
    from meshpacs.deidentification.pseudonym_table import table_file

    check_apart_from_copies(file)
    if file.exists():
        raise LocalFault(f"{file} exists.", "Name a new file.")
    table = Client(home).post("/v1/collections/pseudonyms", {"name": name}, answer_s=None)
    with disk_faults(file):
        write_secret(file, table_file(rows := pseudonym_rows(table)))
    yield Answer(table | {"written_to": str(file.absolute())})
    yield f"{file} has {plural(len(rows), 'row')}. It identifies patients: keep it at the clinic."
    yield from remark_lines(table["patients"])


@node_command(collection)
@click.argument("name")
@click.option("--reason", required=True, help="The requester sees this reason.")
def decline(name: str, reason: str, home: Home) -> Output:
    """Decline a collection, and withdraw all that this clinic has released."""
    yield from _answer(_act(Client(home), name, "decline", reason=reason))


@node_command(collection)
@click.argument("name")
@yes_option
def end(name: str, *, yes: bool, home: Home) -> Output:
    """Delete a collection that this node has created, here and at its clinics.

    A clinic can also delete a project whose laboratory has left the mesh.
    """
    if not yes:
        ask(f"Delete {name} with its studies and labels?")
    ended = Client(home).post("/v1/collections/end", {"name": name}, answer_s=None)
    yield Answer(ended)
    yield f"{name} is deleted here."
    if ended["not_told"]:
        yield f"It is deleted at {', '.join(ended['not_told'])} once they answer."


def _act(client: Client, name: str, action: str, **more: str) -> Json:
    body = {"name": name, "action": action, **more}
    return client.post("/v1/collections/one", body, answer_s=None)


def _wait(client: Client, name: str, work: str) -> Json:
    """Show the progress of a job in the node, which continues even if this command ends."""
    with progress_text(work.capitalize()) as tell:
        while (view := _act(client, name, "progress"))["own"]["work"] == work:
            tell(f"{view['own']['done']} of {view['own']['total']}")
            time.sleep(POLL_S)
    if view["failure"]:
        raise LocalFault(view["failure"])
    return view


def _own_state(own: Json) -> str:
    if own["decision"] == "declined":
        return "declined"
    if not own["release"]:
        return str(own["work"] or own["decision"])
    counts = [
        f"{own[key]} {key.replace('_', ' ')}" for key in ("withdrawn", "left_out") if own[key]
    ]
    parts = [f"release {own['release']}", count_studies(own["studies"]), *counts, own["work"]]
    return ", ".join(filter(None, parts))


def _answer(view: Json) -> Output:
    yield Answer(view)
    kind = "community" if view["community"] else "project"
    yield f"{view['name']} ({view['id'][:8]}), a {kind} of {view['creator']}"
    for key in ("purpose", "permit", "query", "until"):
        if view[key]:
            yield f"  {key:8} {view[key]}"
    rows = [("this clinic", _own_state(view["own"]))] if view["own"] else []
    for source in view["sources"]:
        parts = [_status(source)] if source["status"] != "open" else []
        if source["release"]:
            parts += [f"release {source['release']}", count_studies(source["studies"])]
            parts += [] if view["community"] else [f"{source['fetched']} fetched"]
            parts += [f"{source['withdrawn']} withdrawn"] if source["withdrawn"] else []
        parts += ["no answer now"] if source["is_silent"] and source["status"] != "unasked" else []
        rows.append((source["clinic"], ", ".join(parts) or "accepted"))
    for clinic, state in rows:
        yield f"{clinic:{max(len(name) for name, _ in rows)}}  {state}"
    if view["own"]:
        yield from _own_lines(view)
    if view["failure"]:
        yield view["failure"]


def _own_lines(view: Json) -> Lines:
    from meshpacs.features.research.collections.views import OwnPartView
    from meshpacs.features.research.collections.wording import request_findings
    from meshpacs.node.core.view_json import from_json

    name = view["name"]
    own = from_json(OwnPartView, view["own"])
    yield from request_findings(own)
    if view["community"] and own.decision == "waiting":
        yield f"Next: `meshpacs collection accept {quoting.quote(name)}`, or decline."
    if own.new_studies and own.decision != "declined":
        matches = f"{count_studies(own.new_studies)} of {plural(own.new_patients, 'patient')}"
        quoted = quoting.quote(name)
        yield f"Not released: {matches}. Next: `meshpacs collection review {quoted}`."
