"""`meshpacs delete`: deletes a study from this archive."""

import click

from meshpacs.cli.client import FIND_S, Client
from meshpacs.cli.options import home_option, json_option
from meshpacs.cli.output import Json, count_studies, plural, print_json, safe, size
from meshpacs.node.core.home import Home

COMMANDS = {
    "Privacy and retention": {
        "delete": "Delete a study from this archive.",
        "expired": "List studies whose retention period has ended.",
    }
}

EXPIRED_AT_ONCE = 500
"""Maximum expired studies in one request."""


@click.command()
@click.argument("study_uid")
@click.option(
    "--even-if-last", is_flag=True, help="Delete also images of which no other clinic has a copy."
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@home_option
def delete(study_uid: str, *, even_if_last: bool, yes: bool, as_json: bool, home: Home) -> int:
    """Delete a study from this clinic's archive. It cannot be undone.

    The node first asks all clinics for their copies, and refuses if some image would be lost. The
    other clinics keep theirs. `meshpacs find` shows the UID:

        meshpacs delete 1.2.826.0.1.17
    """
    client = Client(home)
    body: Json = {"study_uid": study_uid, "even_if_last": even_if_last}
    if not yes:
        look = client.post("/v1/delete", body, answer_s=FIND_S)
        for sentence in sentences(look):
            click.echo(sentence, err=True)
        question = "Delete it from this archive?" if look["instances"] else "Give it up?"
        click.confirm(question, abort=True, err=True)
    # No time limit: after one, nobody would know whether the study is deleted.
    deleted = client.post("/v1/delete", body | {"confirmed": True}, answer_s=None)
    if as_json:
        print_json(deleted)
    else:
        for sentence in sentences(deleted):
            click.echo(sentence)
    return 0


def sentences(view: Json) -> list[str]:
    """Say what is here or deleted, who else has it, and what would be lost."""
    if not view["instances"]:
        state = "no longer reported" if view["deleted"] else "reported"
        return [f"Nothing of this study is here. It is {state} as lost."]
    verb = "deleted" if view["deleted"] else "here"
    first = f"{plural(view['instances'], 'instance')} {verb}, {size(view['bytes'])}"
    if view["aside"]:
        first += f", and {plural(view['aside'], 'inactive version')}"
    lines = [f"{first}."]
    for holder in view["copies"]:
        count = holder["instances"]
        share = "all" if count == view["instances"] else count
        lines.append(f"{safe(holder['name'])} has {share} of them.")
    if view["last"]:
        lines.append(f"No other clinic that answered has {view['last']} of them.")
    if view["unheard"]:
        names = ", ".join(safe(member["name"]) for member in view["unheard"])
        lines.append(f"No answer from {names}.")
    whole = sum(holder["instances"] == view["instances"] for holder in view["copies"])
    if whole < view["wanted"]:
        lines.append(
            f"{plural(view['wanted'], 'clinic')} shall hold it; `meshpacs health` reports it until "
            "they do."
        )
    return lines


@click.command()
@click.option("--erase", is_flag=True, help="Erase them all at all clinics.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@home_option
def expired(*, erase: bool, yes: bool, as_json: bool, home: Home) -> int:
    """List this clinic's own studies whose retention period has ended.

    The time is set under [retention] in config.toml. With --erase the command exits with 1 if some
    studies stay, or wait for the founding clinic's approval.
    """
    client = Client(home)
    document = client.get("/v1/expired", may_take_long=True)  # the whole index is read
    if erase and (document["studies"] or as_json):
        return _erase_expired(client, document["studies"], yes=yes, as_json=as_json)
    if as_json:
        print_json(document)
        return 0
    for each in document["studies"]:
        click.echo(f"{each['study_uid']}  kept until {each['kept_until']}")
    if not document["studies"]:
        click.echo("All studies must still be kept.")
    return 0


def _erase_expired(client: Client, studies: list[Json], *, yes: bool, as_json: bool) -> int:
    uids = list(dict.fromkeys(each["study_uid"] for each in studies))
    if uids and not yes:
        question = (
            f"Erase {count_studies(len(uids))} whose retention period has ended at all clinics?"
        )
        click.confirm(question, abort=True, err=True)
    done: Json = {"erased": [], "waiting": [], "left": {}}
    for at in range(0, len(uids), EXPIRED_AT_ONCE):
        body = {"studies": uids[at : at + EXPIRED_AT_ONCE]}
        some = client.post("/v1/expired/erase", body, answer_s=None)
        done["erased"] += some["erased"]
        done["waiting"] += some["waiting"]
        done["left"] |= some["left"]
    if as_json:
        print_json(done)
    else:
        click.echo(f"{count_studies(len(done['erased']))} erased.")
        if done["waiting"]:
            click.echo(
                f"The founding clinic must approve the erasure of {len(done['waiting'])} more: "
                "meshpacs erase expired --approve"
            )
        for uid, why in done["left"].items():
            click.echo(f"{safe(uid)}: {safe(why)}")
    return 1 if done["waiting"] or done["left"] else 0
