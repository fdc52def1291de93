"""`meshpacs delete`: deletes a study from this archive."""

import click

from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import count_studies, plural, size
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import yes_option
from meshpacs.cli.output import Json, ask
from meshpacs.cli.restore_warning import restore_warning
from meshpacs.node.core.home import Home

COMMANDS = {
    "Privacy and retention": {
        "delete": "Delete a study from this archive.",
        "expired": "List studies whose retention period has ended.",
    }
}

NONE_EXPIRED = "All studies must still be kept."

EXPIRED_AT_ONCE = 2_800
"""Maximum expired studies in one request."""


@node_command()
@click.argument("study_uid")
@click.option(
    "--even-if-last", is_flag=True, help="Also delete images of which no other clinic has a copy."
)
@yes_option
def delete(study_uid: str, *, even_if_last: bool, yes: bool, home: Home) -> Output:
    """Delete a study from this clinic's archive. It cannot be undone.

    The node first asks all clinics for their copies, and refuses if any image would be lost. The
    other clinics keep theirs. `meshpacs find` shows the UID:

        meshpacs delete 1.2.826.0.1.17
    """
    client = Client(home)
    yield from restore_warning(home)
    body: Json = {"study_uid": study_uid, "even_if_last": even_if_last}
    if not yes:
        look = client.post("/v1/delete", body, answer_s=FIND_S)
        question = "Delete it from this archive?" if look["instances"] else "Give it up?"
        ask(question, *sentences(look))
    # No time limit: after one, nobody would know whether the study is deleted.
    deleted = client.post("/v1/delete", body | {"confirmed": True}, answer_s=None)
    yield Answer(deleted)
    yield from sentences(deleted)


def sentences(view: Json) -> list[str]:
    """Describe a deletion: the instances here, the other holders, and any that would be lost."""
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
        lines.append(f"{holder['name']} has {share} of them.")
    if view["last"]:
        lines.append(f"No other clinic that answered has {view['last']} of them.")
    if view["unheard"]:
        names = ", ".join(member["name"] for member in view["unheard"])
        lines.append(f"No answer from {names}.")
    whole = sum(holder["instances"] == view["instances"] for holder in view["copies"])
    if whole < view["wanted"]:
        lines.append(
            f"{plural(view['wanted'], 'clinic')} should hold it; `meshpacs health` reports it "
            "until they do."
        )
    return lines


@node_command()
@click.option("--erase", is_flag=True, help="Erase them all at all clinics.")
@yes_option
def expired(*, erase: bool, yes: bool, home: Home) -> Output:
    """List this clinic's own studies whose retention period has ended.

    The time is set under [retention] in config.toml. With --erase the command exits with 1 if some
    studies stay, or wait for the founding clinic's approval.
    """
    client = Client(home)
    yield from restore_warning(home)
    document = client.get("/v1/expired", may_take_long=True)  # the whole index is read
    if erase:
        yield from _erase_expired(client, document["studies"], yes=yes)
        return
    yield Answer(document)
    for study in document["studies"]:
        yield f"{study['study_uid']}  kept until {study['kept_until']}"
    if not document["studies"]:
        yield NONE_EXPIRED


def _erase_expired(client: Client, studies: list[Json], *, yes: bool) -> Output:
    uids = list(dict.fromkeys(study["study_uid"] for study in studies))
    if uids and not yes:
        ask(f"Erase {count_studies(len(uids))} whose retention period has ended at all clinics?")
    done: Json = {"erased": [], "waiting": [], "left": {}, "unsupporting": [], "with_results": 0}
    for at in range(0, len(uids), EXPIRED_AT_ONCE):
        body = {"studies": uids[at : at + EXPIRED_AT_ONCE]}
        some = client.post("/v1/expired/erase", body, answer_s=None)
        done["erased"] += some["erased"]
        done["waiting"] += some["waiting"]
        done["left"] |= some["left"]
        done["with_results"] += some["with_results"]
        done["unsupporting"] = sorted({*done["unsupporting"], *some["unsupporting"]})
    yield Answer(done, incomplete=done["waiting"] or done["left"] or done["unsupporting"])
    yield f"{count_studies(len(done['erased']))} erased." if uids else NONE_EXPIRED
    if done["waiting"]:
        yield (
            f"{len(done['waiting'])} more hidden. The founding clinic must approve their deletion: "
            "meshpacs erase expired --approve"
        )
    if done["with_results"]:
        count = count_studies(done["with_results"])
        yield f"The charts in the practice software keep the links and reports of {count}."
    if names := ", ".join(done["unsupporting"]):
        yield f"The version at {names} is too old: copies there may stay until it is updated."
    for uid, why in done["left"].items():
        yield f"{uid}: {why}"
