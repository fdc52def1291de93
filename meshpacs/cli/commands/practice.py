"""`meshpacs practice`: the messages of practice software that wait for staff."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, listed
from meshpacs.cli.typed_options import MODALITY, WORDS
from meshpacs.node.core.home import Home

COMMANDS = {"Modalities and users": {"practice": "Handle messages of practice software."}}

WITHDRAWAL_WARNING = (
    "A new Patient ID or birth date can withdraw a study from a research collection."
)

all_option = click.option("--all", "every", is_flag=True, help="All refused messages.")


@click.group()
def practice() -> None:
    """Handle messages of practice software."""


@node_command(practice, "list")
def list_waiting(home: Home) -> Output:
    """List refused messages and hosts, and proposals. Exits with 1 if there are any."""
    document = Client(home).get("/v1/practice")
    is_waiting = any(document[key] for key in ("refused", "proposals", "refused_hosts"))
    yield Answer(document, incomplete=is_waiting)
    for message in document["refused"]:
        yield f"{message['name']}: refused {message['kind'] or 'message'} {_origin(message)}"
        report = [f"{message['status']}: {message['summary']}"] if message.get("status") else []
        yield from listed([*map(_patient, message["patients"]), *report, message["reason"]])
    for proposal in document["proposals"]:
        kind = "merge" if proposal["kind"] == "link" else proposal["kind"]
        yield f"{proposal['name']}: proposed {kind} {_origin(proposal)}"
        yield from listed(
            [f"{k}: {_patient(proposal[k], proposal[f'{k}_sex'])}" for k in ("old", "new")]
        )
        yield from listed([f"study {uid}" for uid in proposal.get("study_uids", ())])
    if document["proposals"]:
        yield WITHDRAWAL_WARNING
    for host in document["refused_hosts"]:
        yield f"{host} was refused. If it is your practice software, add it to hl7.hosts."
    if not is_waiting:
        yield "No message is waiting for staff."
    if ignored := ", ".join(f"{n} {kind}" for kind, n in document.get("ignored", {}).items()):
        yield f"Messages that have needed no action since the node started: {ignored}."
    if departments := document.get("departments"):
        yield "Departments (decide with `meshpacs practice department`):"
        yield from (f"  {_department(department)}" for department in departments)


@node_command(practice)
@click.argument("code")
@click.argument("decision", type=click.Choice(["imaging", "other", "undecided"]))
@click.option(
    "--modality",
    default="",
    callback=MODALITY,
    help="The modality for this department's orders that name none.",
)
@click.option(
    "--sender",
    help="The sending application (MSH-3). Needed unless CODE is listed for exactly one sender.",
)
def department(code: str, decision: str, modality: str, sender: str | None, home: Home) -> Output:
    """Decide whether the department CODE does imaging. Exits with 1 if its messages still wait."""
    body = {"code": code, "decision": decision, "modality": modality, "sender": sender}
    document = Client(home).post("/v1/practice/department", body, answer_s=None)
    yield Answer(document, incomplete=bool(document["reasons"]))
    yield f"{_department(document['department'])}."
    settled = plural(document["settled"], "message")
    if decision == "imaging":
        yield f"Applied {settled}."
    else:
        yield f"Took {settled} off the waiting list. Existing worklist entries stay."
    yield from (f"Refused: {reason}" for reason in dict.fromkeys(document["reasons"]))
    if decision == "imaging" and document["reasons"] and not modality:
        yield "If its orders name no modality, repeat this command with --modality."


@node_command(practice)
@click.argument("names", nargs=-1, callback=WORDS)
@all_option
@click.option(
    "--study", metavar="STUDY_UID", help="File the report under this study, if it fits several."
)
def retry(names: tuple[str, ...], study: str | None, home: Home, *, every: bool) -> Output:
    """Apply refused messages again. Exits with 1 if one is still refused."""
    chosen = {"study_uid": study.strip()} if study else {}
    document = _post(home, "/v1/practice/retry", names, every=every, **chosen)
    yield Answer(document, incomplete=bool(document["reasons"]))
    yield f"Applied {plural(document['applied'], 'message')}."
    yield from (f"Refused again: {reason}" for reason in document["reasons"])


@node_command(practice)
@click.argument("names", nargs=-1, callback=WORDS)
@all_option
def dismiss(names: tuple[str, ...], home: Home, *, every: bool) -> Output:
    """Delete refused messages or proposals."""
    from meshpacs.node.corrections.wording import entry_findings

    document = _post(home, "/v1/practice/dismiss", names, every=every)
    yield Answer(document)
    yield f"Dismissed {plural(document['dismissed'], 'message')}."
    yield from entry_findings(
        document.get("entries_to_check", ()), document.get("entries_examined", ())
    )


@node_command(practice)
@click.argument("name")
def confirm(name: str, home: Home) -> Output:
    """Correct a patient's studies as the practice software has proposed. `list` shows NAME."""
    document = Client(home).post("/v1/practice/confirm", {"name": name}, answer_s=None)
    yield Answer(document)
    done = "merged into" if document["kind"] == "link" else "corrected to"
    yield f"{_patient(document['old'])} is {done} {_patient(document['new'], document['new_sex'])}."
    if document["kind"] == "link":
        yield "The former Patient ID stays linked. `meshpacs patient unlink` takes the merge back."
    yield WITHDRAWAL_WARNING


@node_command(practice)
@click.option("--send", metavar="ID", help='Send this result now, or "all" that are complete.')
@click.option("--dismiss", "dismissed", metavar="ID", help='Never send this result, or "all".')
def results(send: str | None, dismissed: str | None, home: Home) -> Output:
    """List the results that the practice software has not received. Exits with 1 if any are due."""
    client = Client(home)
    path = "/v1/practice/results"
    if send and dismissed:
        raise click.UsageError("Use only one of --send and --dismiss.")
    if chosen := send or dismissed:
        document = client.post(path, {"result": chosen, "send": bool(send)}, answer_s=None)
        yield Answer(document)
        yield f"{'Queued' if send else 'Dismissed'} {plural(document['decided'], 'result')}."
        return
    document = client.get(path)
    yield Answer(
        document, incomplete=any(result["state"] != "incomplete" for result in document["results"])
    )
    for result in document["results"]:
        state = "held for staff" if result.get("is_held") else result["state"]
        yield f"{result['id']}: {result['channel']}, {state}, {clock(result['changed_us'])}"
        what = (
            f"{'report' if result['report_uid'] else 'images'} of the study {result['study_uid']}"
        )
        if result.get("is_withdrawal"):
            charts = "; ".join(map(_patient, result["withdrawn_from"]))
            what = f"withdrawal of the study {result['study_uid']} from the chart of {charts}"
        yield from listed(list(filter(None, (what, result["reason"]))))
    if not document["results"]:
        yield "No result is waiting."


def _post(home: Home, path: str, names: tuple[str, ...], *, every: bool, **more: str) -> Json:
    if every == bool(names):
        raise click.UsageError("Give either names from `meshpacs practice list`, or --all.")
    client = Client(home)
    chosen = names or [message["name"] for message in client.get("/v1/practice")["refused"]]
    return client.post(path, {"names": chosen, **more}, answer_s=None)


def _department(department: Json) -> str:
    sender = department["sender"] or "an unknown sender"
    decision = ", ".join(filter(None, (department["decision"], department["modality"])))
    counts = ", ".join(f"{department[key]} {key}" for key in ("counted", "kept", "waiting"))
    return f"{department['code']} of {sender}: {decision}; messages: {counts}"


def _origin(message: Json) -> str:
    sender = message["source"]["application"] or "an unknown sender"
    return f"from {sender}, {clock(int(message['received_s'] * 1e6))}"


def _patient(patient: Json, sex: str = "") -> str:
    number = "^^^".join(filter(None, (patient["number"], patient["issuer"])))
    return ", ".join(filter(None, (patient["patient_name"], patient["birth_date"], sex, number)))
