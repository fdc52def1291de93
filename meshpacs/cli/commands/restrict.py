"""`meshpacs restrict`: keeps a patient's studies inside this clinic."""

from collections.abc import Iterator

import click

from meshpacs.cli.client import FIND_S, Client
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, clock, count_studies, day, plural, print_lines
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home

COMMANDS = {"Privacy and retention": {"restrict": "Keep a patient's studies inside this clinic."}}

OPEN = ("waiting", "unsupporting", "other_owners", "former_owners", "still_restricted")
"""The keys that say that a clinic may still show a study, or that one stays restricted."""


emergency_option = click.option(
    "--emergency",
    metavar="REASON",
    help="Emergency (break-glass) access: open this patient's restricted studies for a day. "
    "Their clinic records your name and the reason, and tells its administrator.",
)


def show_emergency(event: Json) -> None:
    """Print what emergency access has opened, if that is what this event of a stream reports."""
    if event["event"] == "emergency":
        print_lines(*_emergency_lines(event), err=True)


def _emergency_lines(opened: Json) -> Iterator[str]:
    if opened["studies"]:
        studies = plural(opened["studies"], "restricted study", "restricted studies")
        yield f"{studies} opened until {clock(opened['until_us'])}."
    else:
        yield "No restricted study of this patient was opened."
    if opened["unclear"]:
        yield "Several restricted patients match. Add the birth date."
    if opened["silent"]:
        yield f"No answer from {', '.join(opened['silent'])}."


@click.command()
@click.argument("patient", required=False)
@click.option("--off", is_flag=True, help="Let other clinics find and keep them again.")
@click.option("--list", "list_all", is_flag=True, help="List all restricted patients.")
@node_command
def restrict(patient: str | None, *, off: bool, list_all: bool, home: Home) -> Output:
    """Keep the studies of a patient inside this clinic, also those received later.

        meshpacs restrict 4711

    PATIENT is the Patient ID at this clinic. Other clinics cannot find or fetch the studies
    any more, and hide their copies and delete them later, so make backups. Linked Patient IDs
    are included. Emergency (break-glass) access needs a
    reason, which `meshpacs audit who` shows.

    Exits with 1 if some clinic may still show a study, or if one stays restricted after --off.
    """
    if (patient is None) != list_all or (off and list_all):
        raise click.UsageError("Give a Patient ID, or only --list.")
    client = Client(home)
    if list_all:
        patients = client.get("/v1/restrictions")["patients"]
    else:
        patients = [client.post("/v1/restrict", {"patient": patient, "off": off}, answer_s=FIND_S)]
    is_open = any(each[key] for each in patients for key in OPEN)
    yield Answer({"patients": patients} if list_all else patients[0], incomplete=is_open)
    for each in patients:
        yield from _sentences(each, listed=list_all)
    if not patients:
        yield "This clinic has restricted no patient."


def _sentences(view: Json, *, listed: bool) -> list[str]:
    """Say whose studies are restricted, and which clinics may still show them."""
    number = f"{view['number']}^^^{view['issuer']}" if view["issuer"] else view["number"]
    names = "; ".join(person_name(name) for name in view["patient_names"])
    who = f"{number} ({names})" if names else number
    studies = count_studies(view["studies"])
    if still := view["still_restricted"]:
        return [
            f"The restriction of {who} has ended, and other clinics can find {studies} again.",
            *(
                f"  Studies stay restricted under {each}: `meshpacs restrict {each} --off`."
                for each in still
            ),
        ]
    if not view["restricted"]:
        return [f"Other clinics can find and keep the studies of {who} again: {studies}."]
    by = f", since {day(view['at_us'])} by {view['by']}" if listed else ""
    if view["absent"]:
        studies = f"{count_studies(view['studies'] - view['absent'])} in its archive"
    if any(view[key] for key in OPEN):
        lines = [f"The studies of {who} are restricted, but may be shown elsewhere: {studies}{by}."]
    elif view["foreign_owners"]:
        lines = [f"Only this clinic's own studies of {who} stay inside it: {studies}{by}."]
    else:
        lines = [f"The studies of {who} stay inside this clinic: {studies}{by}."]
    return lines + [f"  {line}" for line in (*_covered(view), *_clinics(view))]


def _covered(view: Json) -> Iterator[str]:
    """Say what is noteworthy about the studies."""
    if view["linked"]:
        yield f"This includes the linked Patient IDs: {', '.join(view['linked'])}."
    if owners := ", ".join(view["foreign_owners"]):
        yield (
            f"Studies with this Patient ID that are owned by {owners} are still shown. If that is "
            "the same person, ask there to restrict them."
        )
    elif not view["studies"]:
        yield (
            "This clinic owns no study with this Patient ID. Check it, unless the patient is "
            "still to come."
        )
    if len(view["patient_names"]) > 1 and not view["linked"]:
        yield (
            "Several names have this Patient ID. If they are different patients, add the issuer: "
            "ID^^^ISSUER."
        )
    if view["absent"]:
        uids = ", ".join(view["absent_studies"])
        yield f"Not in this archive, and restricted wherever a copy turns up: {uids}."
    for moved in view["moved"]:
        patient = moved["patient"]
        yield (
            f"The study {moved['study_uid']} has the Patient ID {patient} now. If that is "
            f"another person: `meshpacs restrict {patient} --off`."
            if patient
            else f"The study {moved['study_uid']} has no Patient ID now."
        )


def _clinics(view: Json) -> Iterator[str]:
    """Say what the other clinics have done, and what is left to do."""
    for clinics, sentence in (
        ([name for name in view["hidden"] if name not in view["deleted"]], "Copies hidden at {}."),
        (view["deleted"], "Copies deleted at {}."),
        (view["waiting"], "No word yet from {}."),
        (
            [name for name in view["unheard"] if name not in view["waiting"]],
            "No answer from {}. Further studies of yours there are restricted once it answers.",
        ),
        (view["unsupporting"], "Ask these to update, and to delete their copies: {}."),
        (
            view["other_owners"],
            "Also received, and still shown, by {}. Ask them to restrict the patient, too.",
        ),
        (view["restricting_owners"], "Also received and restricted by {}, whose users see them."),
        (
            view["former_owners"],
            (
                "Also received by the former member {}, so its copies are still shown. A founder "
                "can hand its studies to this clinic: meshpacs handover OLD --to NEW"
            ),
        ),
    ):
        if clinics:
            yield sentence.format(", ".join(clinics))
