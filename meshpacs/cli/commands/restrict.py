"""`meshpacs restrict`: keeps a patient's studies inside this clinic."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import clock, count_studies, day, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, indented, print_lines
from meshpacs.cli.restore_warning import restore_warning
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.node.restrictions.views import RestrictionView

COMMANDS = {"Privacy and retention": {"restrict": "Keep a patient's studies inside this clinic."}}


emergency_option = click.option(
    "--emergency",
    metavar="REASON",
    help="Emergency (break-glass) access: open this patient's restricted studies for a day. "
    "Their clinic records your name and the reason, and tells its administrator.",
)


def show_emergency(event: Json) -> None:
    """If this event of a stream reports emergency access, print how many studies it has opened."""
    if event["event"] == "emergency":
        print_lines(*_emergency_lines(event), err=True)


def _emergency_lines(opened: Json) -> Iterator[str]:
    if opened["studies"]:
        studies = plural(opened["studies"], "restricted study", "restricted studies")
        yield f"{studies} opened until {clock(opened['until_us'])}."
    else:
        yield "Emergency access is recorded. No clinic has reported a restricted study to open."
    if opened["unclear"]:
        yield "Several patients may match. Give the whole name. Add the birth date."
        yield "For an unidentified patient, ask the other clinic for the Study Instance UID."
    if opened["silent"]:
        yield f"No answer from {', '.join(opened['silent'])}."
        yield "Restricted studies there stay closed. Try again, or telephone the clinic."


@node_command()
@click.argument("patient", required=False)
@click.option("--off", is_flag=True, help="Let other clinics find and keep them again.")
@click.option("--list", "list_all", is_flag=True, help="List all restricted patients.")
def restrict(patient: str | None, *, off: bool, list_all: bool, home: Home) -> Output:
    """Keep the studies of a patient inside this clinic, including those received later.

        meshpacs restrict 4711

    PATIENT is the Patient ID at this clinic. Other clinics cannot find or fetch the studies
    any more, and hide their copies and delete them later, so make backups. Linked Patient IDs
    are included. Emergency (break-glass) access needs a
    reason, which `meshpacs audit who` shows.

    Exits with 1 if some clinic may still show a study, or if one stays restricted after --off.
    """
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.restrictions.views import RestrictionView
    from meshpacs.node.restrictions.wording import restriction_doubts, restriction_findings

    if (patient is None) != list_all or (off and list_all):
        raise click.UsageError("Give a Patient ID, or only --list.")
    client = Client(home)
    yield from restore_warning(home)
    if list_all:
        patients = client.get("/v1/restrictions")["patients"]
    else:
        patients = [client.post("/v1/restrict", {"patient": patient, "off": off}, answer_s=FIND_S)]
    views = [from_json(RestrictionView, patient) for patient in patients]
    is_open = any(view.is_open for view in views)
    yield Answer({"patients": patients} if list_all else patients[0], incomplete=is_open)
    for view in views:
        yield _heading(view, listed=list_all)
        yield from indented((*restriction_doubts(view), *restriction_findings(view)))
    if not patients:
        yield "This clinic has restricted no patient."


def _heading(view: "RestrictionView", *, listed: bool) -> str:
    """Say whose studies are restricted, and whether other clinics may still show them."""
    number = f"{view.number}^^^{view.issuer}" if view.issuer else view.number
    names = "; ".join(person_name(name) for name in view.patient_names)
    who = f"{number} ({names})" if names else number
    studies = count_studies(view.studies)
    if view.still_restricted:
        return f"The restriction of {who} has ended, and other clinics can find {studies} again."
    if not view.restricted:
        return f"Other clinics can find and keep the studies of {who} again: {studies}."
    by = f", since {day(view.at_us)} by {view.by}" if listed else ""
    if view.absent:
        studies = f"{count_studies(view.studies - view.absent)} in its archive"
    if view.is_open:
        return f"The studies of {who} are restricted, but may be shown elsewhere: {studies}{by}."
    if view.foreign_owners:
        return f"Only this clinic's own studies of {who} stay inside it: {studies}{by}."
    return f"The studies of {who} stay inside this clinic: {studies}{by}."
