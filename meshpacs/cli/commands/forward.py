"""`meshpacs forward`: rules that send each finished study to an AE or a webhook."""

from collections.abc import Iterator
from urllib.parse import urlencode

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, count_studies
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, indented
from meshpacs.cli.typed_options import KEYS
from meshpacs.common import quoting
from meshpacs.node.core.home import Home

COMMANDS = {"Modalities and users": {"forward": "Send new studies to an AE or a webhook."}}

STATES = "receiving", "waiting", "withheld", "refused", "held", "sent"

name_argument = click.argument("name")
study_argument = click.argument("study_uid", default="")


@click.group()
def forward() -> None:
    """Send each finished study to an AE, or announce it to a webhook.

    A rule sees what this node receives by C-STORE or STOW-RS after the rule was added. Copies,
    imports, migrations and the sub-operations of a C-MOVE are not forwarded.
    """


@node_command(forward)
@name_argument
@click.argument("keys", nargs=-1, callback=KEYS, metavar="[KEY=VALUE]…")
@click.option("--to", required=True, metavar="AE|URL", help="A listed or shared AE, or a webhook.")
@click.option(
    "--from",
    "sender",
    default="",
    metavar="AE",
    help="Forward only the images that this AE or API client stores here, even if it adds "
    "them to another clinic's study.",
)
@click.option(
    "--quiet",
    "quiet_s",
    type=float,
    metavar="SECONDS",
    help="Without MPPS, a study counts as finished after this time without a new image. "
    "Default: results.quiet_minutes.",
)
@click.option(
    "--inside-clinic",
    is_flag=True,
    help="Also forward restricted and unreleased studies, and those without consent. Use "
    "this only for a destination in your clinic that passes nothing on.",
)
@click.option("--allow-http", is_flag=True, help="Allow a webhook at another host without HTTPS.")
@click.option(
    "--replace",
    is_flag=True,
    help="Change the rule NAME, keeping its unsent studies and its secret. Give all keys and "
    "options again.",
)
@click.option(
    "--drop-unmatched",
    is_flag=True,
    help="With --replace: give up the unsent instances that no longer match.",
)
def add(home: Home, **body: object) -> Output:
    """Add a rule. Its keys are those of `find` for studies and series, and SOPClassUID.

        meshpacs forward add lung --to AI Modality=CT 'StudyDescription=*chest*'

    A webhook's secret is printed only once.
    """
    added = Client(home).post("/v1/forwarding/add", body, answer_s=None)
    yield Answer(added)
    yield f"{'Replaced' if body['replace'] else 'Added'} the rule {_heading(added['rule'])}."
    which = "new images and waiting ones that match" if body["replace"] else "new images"
    senders = ", counting all senders" if body["sender"] else ""
    yield (
        f"It would have matched {added['matched']} of last week's "
        f"{count_studies(added['of_studies'])}{senders}. Only {which} are forwarded."
    )
    yield from added["warnings"]
    if added["secret"]:
        yield "The receiver verifies calls with this secret, which is not shown again:"
        yield added["secret"]


@node_command(forward, name="list")
@click.argument("name", default="")
def list_rules(name: str, home: Home) -> Output:
    """List the rules, with the studies that wait and those sent in the last 30 days.

    With NAME, also list that rule's newest studies, each with the reason for its state.
    """
    document = Client(home).get(f"/v1/forwarding?{urlencode({'name': name})}")
    yield Answer(document)
    for rule in document["rules"]:
        yield _heading(rule)
        yield from indented(_details(rule))
    if not document["rules"]:
        yield "There are no rules. `meshpacs forward add` adds one."


@node_command(forward)
@name_argument
@study_argument
def retry(home: Home, **body: object) -> Output:
    """Try to send one study now, or all studies that are waiting, refused or held."""
    document = Client(home).post("/v1/forwarding/retry", body, answer_s=None)
    yield Answer(document)
    yield (
        f"Marked {count_studies(document['studies'])} for another attempt. "
        f"`meshpacs forward list {quoting.quote(str(body['name']))}` shows the result."
    )


@node_command(forward)
@name_argument
@study_argument
def dismiss(home: Home, **body: object) -> Output:
    """Stop trying to send one study, or all studies that are waiting, refused or held."""
    document = Client(home).post("/v1/forwarding/dismiss", body, answer_s=None)
    yield Answer(document)
    yield f"Dismissed the unsent instances of {count_studies(document['studies'])}."


@node_command(forward)
@name_argument
def remove(name: str, home: Home) -> Output:
    """Remove a rule. The studies that it has yet to send are not sent."""
    document = Client(home).post("/v1/forwarding/remove", {"name": name}, answer_s=None)
    yield Answer(document)
    yield f"Removed the rule {name}."
    if document["unsent"]:
        yield f"It had yet to send {count_studies(document['unsent'])}."


def _heading(rule: Json) -> str:
    words = [f"{rule['name']}:", *(rule["keys"] or ["all series"])]
    if rule["sender"]:
        words.append(f"from {rule['sender']}")
    words.append(f"to {rule['to']}")
    if rule["through"]:
        words.append(f"at {rule['through']}")
    if rule["inside_clinic"]:
        words.append("inside this clinic")
    if rule["quiet_s"] is not None:
        words.append(f"after a pause of {rule['quiet_s']:g} s")
    return " ".join(words)


def _details(rule: Json) -> Iterator[str]:
    counts = ", ".join(f"{rule[state]} {state}" for state in STATES if rule[state])
    yield f"Studies: {counts or 'none'}."
    yield from rule["reasons"]
    for study in rule["studies"]:
        state = f"{study['state']}, {clock(study['since_us'])}"
        yield f"{study['study_uid']}: {state}. {study['reason']}".rstrip()
