"""`meshpacs delete`: deletes a study from this archive, or the oldest ones."""

import click

from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import count_studies, labels, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import yes_option
from meshpacs.cli.output import Json, ask, progress_events
from meshpacs.cli.restore_warning import restore_warning
from meshpacs.cli.typed_options import age, gigabytes
from meshpacs.common.quantities import size
from meshpacs.node.core.home import Home

COMMANDS = {
    "Privacy and retention": {
        "delete": "Delete a study here, or the oldest ones to make room.",
        "expired": "List studies whose retention period has ended.",
    }
}

NONE_EXPIRED = "All studies must still be kept."

EXPIRED_AT_ONCE = 2_800
"""Maximum expired studies in one request."""


@node_command()
@click.argument("study_uid", required=False)
@click.option(
    "--older-than",
    callback=age,
    metavar="AGE",
    help="Delete this clinic's studies that are older than an age or a date, such as 730d, "
    "52w, 18mo or 2y. A plain number means days.",
)
@click.option(
    "--until-free",
    callback=gigabytes,
    metavar="SIZE",
    help="Delete this clinic's studies, oldest first, until this much of the disk is free, "
    "such as 200GB or 1.5TB. A plain number means GB.",
)
@click.option("--cancel", is_flag=True, help="Cancel the deletions that still wait for a copy.")
@click.option("--preview", is_flag=True, help="Only show what would be deleted.")
@click.option(
    "--even-if-last", is_flag=True, help="Also delete images of which no other clinic has a copy."
)
@yes_option
def delete(
    study_uid: str | None,
    *,
    older_than: int | None,
    until_free: float | None,
    cancel: bool,
    preview: bool,
    even_if_last: bool,
    yes: bool,
    home: Home,
) -> Output:
    """Delete a study from this clinic's archive, or the oldest ones. It cannot be undone.

    The node first asks all clinics for their copies, and refuses if any image would be lost. The
    other clinics keep theirs. `meshpacs find` shows the UID:

        meshpacs delete 1.2.826.0.1.17

    --older-than and --until-free make room. They delete only this clinic's studies, and only if
    `copies.least` other clinics keep a verified copy. If a study lacks a copy, the node has one
    made, and deletes the study afterwards. The command exits with 1 if it cannot free enough space.

        meshpacs delete --older-than 2y --until-free 200GB
    """
    makes_room = older_than is not None or until_free is not None
    if cancel:
        if makes_room or study_uid is not None or preview:
            raise click.UsageError("--cancel takes no study, selection or --preview.")
        yield from _cancel(Client(home))
        return
    if makes_room == (study_uid is not None):
        raise click.UsageError("Give either a STUDY_UID, or --older-than or --until-free.")
    if makes_room and even_if_last:
        raise click.UsageError("--even-if-last is only for a single STUDY_UID.")
    client = Client(home)
    yield from restore_warning(home)
    if makes_room:
        selection: Json = {"older_than_days": older_than, "free_gb": until_free}
        yield from _delete_old(client, selection, preview=preview, yes=yes)
        return
    body: Json = {"study_uid": study_uid, "even_if_last": even_if_last}
    if preview:
        look = client.post("/v1/delete", body, answer_s=FIND_S)
        yield Answer(look)
        yield from sentences(look)
        return
    if not yes:
        look = client.post("/v1/delete", body, answer_s=FIND_S)
        question = "Delete it from this archive?" if look["instances"] else "Give it up?"
        ask(question, *sentences(look))
    # No time limit: after one, nobody would know whether the study is deleted.
    deleted = client.post("/v1/delete", body | {"confirmed": True}, answer_s=None)
    yield Answer(deleted)
    yield from sentences(deleted)


def _cancel(client: Client) -> Output:
    document = client.post("/v1/delete/cancel")
    yield Answer(document)
    count = document["cancelled"]
    yield f"Cancelled the deletion of {count_studies(count)}." if count else "No deletion waits."


def _delete_old(client: Client, selection: Json, *, preview: bool, yes: bool) -> Output:
    if preview or not yes:
        view = client.follow("/v1/delete/old", selection)
        count = view["studies"] + view["waiting"]
        if preview or not count:
            yield Answer(view, incomplete=view["lacking_bytes"])
            yield from _old_sentences(view)
            return
        ask(f"Delete {count_studies(count)} from this archive?", *_old_sentences(view))
        selection = selection | {"most": count, "newest": view["newest"]}

    def describe(progress: Json) -> str:
        return f"{count_studies(progress['studies'])}, {size(progress['bytes'])}"

    with progress_events("the other clinics verify their copies", describe) as report:
        view = client.follow("/v1/delete/old", selection | {"confirmed": True}, report)
    yield Answer(view, incomplete=view["lacking_bytes"])
    yield from _old_sentences(view)


def _old_sentences(view: Json) -> list[str]:
    """Describe a deletion of old studies or its preview, in the words of the page."""
    texts: Json = labels("disk")

    def counted(key: str, count: int, count_bytes: int) -> str:
        form: str = texts[key]["one" if count == 1 else "other"]
        return form.format(n=count, size=size(count_bytes))

    done = view["deleted"]
    lines = []
    if view["studies"]:
        lines.append(counted("deleted" if done else "to_delete", view["studies"], view["bytes"]))
    if view["waiting"]:
        key = "copying" if done else "to_copy"
        lines.append(counted(key, view["waiting"], view["waiting_bytes"]))
    nothing = texts["enough" if view["was_enough_free"] else "none"]
    lines.append(texts["dates"].format(**view) if lines else nothing)
    for reason, kept in sorted(view["kept"].items()):
        lines.append(texts[f"kept_{reason}"].format(count=kept, least=view["least"]))
    if view["unreachable"]:
        lines.append(texts["unreachable"].format(names=", ".join(view["unreachable"])))
    if view["lacking_bytes"]:
        lines.append(texts["lacking"].format(size=size(view["lacking_bytes"])))
    if view["oldest"]:
        lines.append(texts["backup"].format(days=view["backup_days"], day=view["in_backup_until"]))
    if done and view["waiting"]:
        lines.append("`meshpacs health` shows what is left; `meshpacs delete --cancel` keeps that.")
    return lines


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

    The time is set under [retention] in config.toml. Studies that were deleted here are included.
    Exits with 1 if the list is incomplete because their holders are off. With --erase, it exits
    with 1 if some studies stay, or wait for the founding clinic's approval.
    """
    client = Client(home)
    yield from restore_warning(home)
    document = client.get("/v1/expired", may_take_long=True)  # the whole index is read
    if erase:
        yield from _erase_expired(client, document, yes=yes)
        return
    yield Answer(document, incomplete=document["unchecked"])
    for study in document["studies"]:
        yield f"{study['study_uid']}  kept until {study['kept_until']}"
    if not (document["studies"] or document["unchecked"]):
        yield NONE_EXPIRED
    yield from _unchecked_lines(document)


def _unchecked_lines(listed: Json) -> Output:
    if listed["unchecked"]:
        count = count_studies(len(listed["unchecked"]))
        yield f"The list is incomplete: {count} not found, here or at a clinic that has answered."
        if names := ", ".join(listed["unheard"]):
            yield f"No answer from {names}. Repeat the command when they are back."
        else:
            yield "See `meshpacs copies` and `meshpacs restrict --list`."


def _erase_expired(client: Client, listed: Json, *, yes: bool) -> Output:
    uids = [study["study_uid"] for study in listed["studies"]]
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
    done |= {"unchecked": listed["unchecked"], "unheard": listed["unheard"]}
    is_open = any(done[key] for key in ("waiting", "left", "unsupporting", "unchecked"))
    yield Answer(done, incomplete=is_open)
    yield f"{count_studies(len(done['erased']))} erased." if uids or is_open else NONE_EXPIRED
    yield from _unchecked_lines(listed)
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
