"""`meshpacs question`: asks a colleague at another clinic about studies, and answers."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock
from meshpacs.cli import completion
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Lines, listed
from meshpacs.cli.tables import Table
from meshpacs.cli.typed_options import LIST
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"question": "Ask another clinic about studies, and answer."}}

ID_SHOWN = 8

id_argument = click.argument("question", metavar="ID")


@click.group()
def question() -> None:
    """Ask a colleague at another clinic about studies, and answer.

    Commands that change a question exit with 1 while the other clinic has not received the change.
    The node delivers it later by itself.
    """


@node_command(question)
@click.argument("studies", metavar="STUDY_UID...", nargs=-1, required=True, callback=LIST)
@click.option(
    "--to",
    required=True,
    metavar="CLINIC",
    shell_complete=completion.clinics,
    help="Its name, or the start of its id.",
)
@click.option("--text", required=True, help="The question.")
@click.option("--urgent", is_flag=True, help="The question is listed and fetched first.")
@click.option(
    "--consent",
    is_flag=True,
    help="Confirm that the patient agrees to this question, if your clinic shares studies "
    "only with consent.",
)
def send(home: Home, **body: object) -> Output:
    """Send a question. The other clinic may then read these studies for 30 days."""
    return _post(home, "send", body)


@node_command(question, name="list")
@click.option("--offset", default=0, type=click.IntRange(0), help="Skip this many questions.")
def list_questions(home: Home, offset: int) -> Output:
    """List received and sent questions, 50 at a time."""
    document = Client(home).get(f"/v1/questions?offset={offset}")
    yield Answer(document)
    table = Table("ID", "Sent", "Clinic", "Patient", "State")
    for entry in document["questions"]:
        names = dict.fromkeys(person_name(study["patient_name"]) for study in entry["studies"])
        patient = "; ".join(filter(None, names))
        sent = clock(entry["sent_us"])
        table.add_row(entry["id"][:ID_SHOWN], sent, _clinic(entry), patient, _state(entry))
    yield table or "There are no questions."
    if (shown := offset + len(table)) < document["total"]:
        yield f"More: `meshpacs question list --offset {shown}`."


@node_command(question)
@id_argument
def show(home: Home, **body: object) -> Output:
    """Show a question and its answers. Its sender sees that it was opened."""
    return _post(home, "open", body)


@node_command(question)
@id_argument
@click.option("--text", default="", help="The answer.")
@click.option("--report", is_flag=True, help="Answer with the reports that this clinic has signed.")
def answer(home: Home, **body: object) -> Output:
    """Answer a question with a text, a report or both."""
    return _post(home, "answer", body)


@node_command(question)
@id_argument
@click.option("--text", default="", help="The reason.")
def decline(home: Home, **body: object) -> Output:
    """Decline a question."""
    return _post(home, "decline", body)


@node_command(question)
@id_argument
def withdraw(home: Home, **body: object) -> Output:
    """Withdraw a question, and the access that it granted."""
    return _post(home, "withdraw", body)


def _post(home: Home, action: str, body: Json) -> Output:
    document = Client(home).post(f"/v1/questions/{action}", body, answer_s=None)
    yield Answer(document, incomplete=bool(document["problem"]))
    yield from _lines(document)


def _clinic(view: Json) -> str:
    return f"{'to' if view['direction'] == 'sent' else 'from'} {view['clinic']}"


def _state(view: Json) -> str:
    urgent = ", urgent" if view["urgent"] else ""
    new = ", new" if view["is_new"] else ""
    return f"{view['state']}{urgent}{new}"


def _lines(view: Json) -> Lines:
    yield f"Question {view['id'][:ID_SHOWN]} {_clinic(view)}: {_state(view)}"
    for study in view["studies"]:
        patient = person_name(study["patient_name"])
        yield f"Study {study['study_uid']} {patient} {study['description']}"
    uids = dict.fromkeys(study["study_uid"] for study in view["studies"])
    hints = [f"With a report or addendum: see `meshpacs report show {uid}`." for uid in uids]
    question: Json = view | {"at_us": view["sent_us"], "reports": ()}
    for message in (question, *view["answers"]):
        yield f"{message['user']}, {clock(message['at_us'])}:"
        yield from (f"  {line}" for line in message["text"].splitlines())
        yield from listed(hints if message["reports"] else [])
    if view["problem"] or view["is_fetching"]:
        yield view["problem"] or "The images are being fetched."
