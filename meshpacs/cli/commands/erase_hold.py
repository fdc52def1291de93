"""`meshpacs erase` and `meshpacs hold`: erase a study at all clinics, or put a legal hold on it."""

from urllib.parse import quote

import click

from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import clock, count_studies, day, labels, plural
from meshpacs.cli import completion
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import yes_option
from meshpacs.cli.output import Json, Lines, ask, indented
from meshpacs.cli.restore_warning import restore_warning
from meshpacs.cli.typed_options import LIST
from meshpacs.common.quantities import size
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home
from meshpacs.node.erasure.reasons import EraseReason, HoldReason

COMMANDS = {
    "Privacy and retention": {
        "erase": "Erase a study at all clinics.",
        "hold": "Put a legal hold on a study: no clinic can erase it.",
    }
}

STATES = {
    "applies": "applies",
    "waiting": "hides the images; they are deleted only after the founding clinic's approval",
    "stopped": "was stopped",
    "held": "has no effect, because of a legal hold",
}

RESTRICTION_STATES = {
    "applies": "applies to all clinics but its owner, {owner}",
    "waiting": "applies; hidden copies are deleted only after the founding clinic's approval",
    "stopped": "has ended",
}


@node_command()
@click.argument("study_uid", required=False)
@click.option(
    "--reason",
    type=click.Choice([reason.value for reason in EraseReason]),
    help="The reason. Other clinics see it.",
)
@click.option(
    "--series",
    multiple=True,
    callback=LIST,
    metavar="UID",
    help="Only this series. Can be repeated.",
)
@click.option(
    "--instance",
    multiple=True,
    callback=LIST,
    metavar="UID",
    help="Only this image. Can be repeated.",
)
@click.option(
    "--all-patients", is_flag=True, help="With --yes: erase it even if it has several patients."
)
@click.option("--list", "list_all", is_flag=True, help="List erasures and what each clinic did.")
@click.option("--stop", is_flag=True, help="Stop an erasure: hidden copies are shown again.")
@click.option("--approve", is_flag=True, help="Approve an erasure, as the founding clinic.")
@click.option("--keep", is_flag=True, help="Accept an erased study that was sent again.")
@click.option(
    "--stop-all",
    metavar="CLINIC",
    shell_complete=completion.clinics,
    help="Stop all erasures of a clinic, also future ones, as the founding clinic.",
)
@click.option(
    "--allow",
    metavar="CLINIC",
    shell_complete=completion.clinics,
    help="Let a clinic erase again after --stop-all.",
)
@yes_option
def erase(
    study_uid: str | None,
    *,
    reason: str | None,
    series: tuple[str, ...],
    instance: tuple[str, ...],
    all_patients: bool,
    list_all: bool,
    stop: bool,
    approve: bool,
    keep: bool,
    stop_all: str | None,
    allow: str | None,
    yes: bool,
    home: Home,
) -> Output:
    """Erase a study at all clinics. Its owner, the clinic that received it, can do so.

        meshpacs erase 1.2.826.0.1.17 --reason wrong-patient

    All copies are hidden at once, and deleted after seven days. Until then --stop brings them back.
    You can send a corrected version of the study at any time. --list shows what each clinic has
    done, for all studies or one. For --stop and --approve, STUDY_UID can also be an id from this
    list, or `expired` for all erasures with that reason.

    If erased images are sent again, nobody sees the study until you accept it with --keep. If the
    patient had requested the erasure, that also holds for a corrected study.

    If a clinic's key is stolen, --stop-all stops its erasures of the last seven days, those that
    wait for an approval, and all further ones.

    During a legal hold or the retention period, only a misfiled series or instance can be erased,
    with --reason wrong-patient. It is hidden at once, and deleted after they have ended.

    If several clinics have received the study, each erases its own part. The founding clinic can
    erase the studies of a clinic that has left without a successor.

    Exits with 1 if a clinic has not yet done its part.
    """
    clinic = stop_all or allow
    actions = sum(map(bool, (reason, stop, approve, keep, list_all, stop_all, allow)))
    if actions > 1:
        raise click.UsageError(
            "Use only one of --reason, --stop, --approve, --keep, --list, --stop-all and --allow."
        )
    if clinic and study_uid:
        raise click.UsageError("--stop-all and --allow take no study.")
    if not (study_uid or list_all or clinic):
        raise click.UsageError("Give a Study Instance UID, or use --list.")
    if not actions:
        raise click.UsageError("Add --reason to erase this study.")
    if (series or instance) and reason is None:
        raise click.UsageError("--series and --instance need --reason. --stop takes an id.")
    client = Client(home)
    yield from restore_warning(home)
    if clinic:
        yield from _decide_on_clinic(client, clinic, is_allowed=bool(allow))
        return
    if reason is None:
        # Nothing new is erased: earlier erasures are listed, or one is decided on.
        if list_all:
            query = f"?study_uid={quote(study_uid, safe='')}" if study_uid else ""
            document = client.get(f"/v1/erasures{query}", may_take_long=True)
        else:
            action = "stop" if stop else "keep" if keep else "approve"
            document = client.post(f"/v1/erasures/{action}", {"which": study_uid}, answer_s=None)
        yield Answer(document)
        for erasure in document["erasures"]:
            yield from _erasure_lines(erasure)
        if not document["erasures"]:
            yield "This node does not know of any erasure."
        return
    body: Json = {"study_uid": study_uid, "reason": reason}
    if series or instance:
        body |= {"series": series, "instances": instance}
    if not (yes and all_patients):  # without `confirmed`, the request is a dry run
        _confirm(client.post("/v1/erase", body, answer_s=FIND_S), yes=yes)
    # No time limit: after one, nobody would know whether the study is erased.
    erased = client.post("/v1/erase", body | {"confirmed": True}, answer_s=None)
    left = erased["waiting"] or erased["unheard"] or erased["unsupporting"] or erased["others"]
    yield Answer(erased, incomplete=left)
    yield from _sentences(erased)


def _decide_on_clinic(client: Client, clinic: str, *, is_allowed: bool) -> Output:
    action = "allow" if is_allowed else "stop-all"
    done = client.post(f"/v1/erasures/{action}", {"who": clinic}, answer_s=None)
    yield Answer(done)
    if is_allowed:
        yield f"{done['name']} can erase again. Its stopped erasures stay stopped."
        return
    studies = count_studies(done["studies"])
    yield f"Stopped the erasure of {studies}. Further erasures by {done['name']} have no effect."
    yield "That includes the rightful ones of the last seven days; `meshpacs erase --list` has all."
    yield f"If its key is stolen, also run: meshpacs revoke {done['node'][:8]}"


def _confirm(look: Json, *, yes: bool) -> None:
    """Show a dry run and ask for confirmation.

    If several patients are affected, ask even with --yes.
    """
    several = len({patient["patient_id"] for patient in look["patients"]}) > 1
    if several:
        advice = "To erase the images of one patient only, name them with --series."
        ask("Erase the images of all these patients at all clinics?", *_sentences(look), advice)
    elif not yes:
        ask("Erase it at all clinics?", *_sentences(look))


def _sentences(document: Json) -> Lines:
    """Describe an erasure or its dry run: instances, patients, other holders and next steps."""
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.erasure.views import EraseView
    from meshpacs.node.erasure.wording import plan_findings

    # The JSON has each member's name beside its id, and the view has one table of names.
    members: Json = {"copies": {copy["node"]: copy["instances"] for copy in document["copies"]}}
    members |= {
        key: [member["node"] for member in document[key]] for key in ("unheard", "unsupporting")
    }
    names = {member["node"]: member["name"] for key in members for member in document[key]}
    view = from_json(EraseView, document | members | {"names": names})
    if view.waiting:
        approve = f"meshpacs erase {view.study_uid} --approve"
        yield f"{plural(view.instances, 'instance')} hidden, {size(view.bytes)}."
        yield f"After 20 studies in an hour, the founding clinic must approve a deletion: {approve}"
    else:
        verb = "erased" if view.erased else "can be erased"
        yield f"{plural(view.instances, 'instance')} {verb}, {size(view.bytes)}."
        if not view.instances:
            yield "The erasure also covers lost images, so that no backup brings them back."
    for patient in view.patients:
        series = f": series {' '.join(patient.series)}" if len(view.patients) > 1 else ""
        yield f"  {person_name(patient.name)}, Patient ID {patient.patient_id}{series}"
    yield from plan_findings(view)


def _erasure_lines(document: Json) -> Lines:
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.erasure.views import ErasureView
    from meshpacs.node.erasure.wording import erasure_findings

    erasure = from_json(ErasureView, document)
    study = erasure.study_uid or "a study that was never here"
    if erasure.studies > 1:
        study = f"{erasure.studies} studies"
    elif erasure.instances:
        study = f"{plural(erasure.instances, 'instance')} of {study}"
    yield (f"{erasure.id}  {clock(erasure.at_us)}  {study}, by {erasure.name} ({erasure.reason})")
    states = STATES | RESTRICTION_STATES if erasure.kept_by else STATES
    yield f"  {states[erasure.state].format(owner=erasure.kept_by)}"
    yield from indented(erasure_findings(erasure, day(erasure.delete_us)))


@node_command()
@click.argument("study_uid", required=False)
@click.option(
    "--reason",
    type=click.Choice([reason.value for reason in HoldReason]),
    default=HoldReason.RETENTION.value,
    show_default=True,
    help="The reason. Other clinics see it.",
)
@click.option("--off", is_flag=True, help="End the legal hold.")
@click.option("--list", "list_all", is_flag=True, help="List the studies on legal hold.")
def hold(study_uid: str | None, *, reason: str, off: bool, list_all: bool, home: Home) -> Output:
    """Put a legal hold on a study: no clinic can erase or delete it, or remove its copy.

        meshpacs hold 1.2.826.0.1.17 --reason legal

    Images that are already erased or restricted stay hidden, and are not deleted. Only the clinic
    that has placed it and the founding clinic can end the legal hold, with --off.
    """
    if (study_uid is None) != list_all:
        raise click.UsageError("Give a study, or only --list.")
    client = Client(home)
    yield from restore_warning(home)
    if list_all:
        document = client.get("/v1/holds")
    else:
        body = {"study_uid": study_uid, "reason": reason, "off": off}
        document = client.post("/v1/hold", body, answer_s=FIND_S)
    yield Answer(document)
    for held in document["holds"]:
        study = held["study_uid"] or "a study that is not here"
        words = "is no longer on legal hold" if off else "is on legal hold"
        since = f"{held['name']}, {held['reason']}, {clock(held['at_us'])}"
        yield f"{study} {words} ({since})."
        if held["erased"] and not off:
            yield f"  {labels('privacy')['held_erased']}"
