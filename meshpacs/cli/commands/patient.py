"""`meshpacs patient`: lists priors, and decides which patients are one person."""

from collections.abc import Iterator
from typing import Any

import click

from meshpacs.admin_client.completeness import prior_gaps
from meshpacs.admin_client.run_as_service import caller_name
from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import count_studies, day, iso_day, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import yes_option
from meshpacs.cli.output import Json, ask, indented
from meshpacs.cli.restore_warning import restore_warning
from meshpacs.cli.tables import Table
from meshpacs.cli.typed_options import DAY
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home

COMMANDS = {"Patients and corrections": {"patient": "List priors, and confirm or reject matches."}}


RELATIONS = {
    "same": "The studies belong to one person.",
    "possible": "The studies may belong to one person.",
    "similar": "The patients are only similar.",
    "rejected": "The studies belong to different persons.",
    "other": "The studies belong to different persons.",
}


@click.group()
def patient() -> None:
    """List a patient's priors, and decide which patients are one person."""


@node_command(patient)
@click.argument("study_uid")
def priors(study_uid: str, home: Home) -> Output:
    """List a study's certain and possible priors at all clinics, and similar patients.

    Exits with 1 if a clinic has not answered.
    """
    found = Client(home).post("/v1/patients/priors", {"study_uid": study_uid}, answer_s=FIND_S)
    yield Answer(found, incomplete=found["missing"])
    others = [study for study in found["studies"] if study["study_uid"] != study_uid]
    table = Table("Match", "Date", "Study", "Patient", "Held by", "UID")
    for study in sorted(others, key=lambda study: list(RELATIONS).index(study["relation"])):
        table.add_row(
            _certainty(study),
            iso_day(study["date"]),
            f"{study['description']} ({', '.join(study['modalities'])})".strip(),
            _patient(study["patient"]),
            ", ".join(study["holders"]),
            study["study_uid"],
        )
    yield table or "No other study of this patient was found."
    if any(study["relation"] in ("possible", "similar") for study in others):
        yield f"Decide with `meshpacs patient confirm {study_uid} UID`, or reject."
    yield from prior_gaps(found)
    for name in found["missing"]:
        if "uncovered" in found and name not in found["uncovered"]:
            yield f"{name} is off; its studies were searched at other clinics."


def _certainty(prior: dict[str, Any]) -> str:
    if prior["matching"]:
        return "same name and birth date"
    return "certain" if prior["relation"] == "same" else str(prior["relation"])


@node_command(patient)
@click.argument("study_uid")
@click.argument("other_uid")
@click.option("--undo", is_flag=True, help="Undo the decision.")
@yes_option
def confirm(study_uid: str, other_uid: str, *, undo: bool, yes: bool, home: Home) -> Output:
    """Say that the patients of two studies are one person.

    This applies to all studies of both patients, at this clinic only. Both names and birth dates
    are shown first.
    """
    if not (yes or undo):
        body = {"study_uids": [study_uid, other_uid]}
        look = Client(home).post("/v1/patients/match", body, answer_s=FIND_S)
        ask("Is this one person?", *map(_patient, look["patients"]), *_differences(look))
    yield from _decide(home, study_uid, other_uid, "undo" if undo else "confirm")


def _differences(match: dict[str, Any]) -> Iterator[str]:
    comparison = match["comparison"]
    if differences := comparison.get("differences"):
        yield f"They differ in: {', '.join(differences).replace('_', ' ')}."
    if comparison.get("may_be_twin"):
        yield "They could be twins. Ask the patient before you confirm."


@node_command(patient)
@click.argument("study_uid")
@click.argument("other_uid")
@click.option("--undo", is_flag=True, help="Undo the decision.")
def reject(study_uid: str, other_uid: str, *, undo: bool, home: Home) -> Output:
    """Say that two studies belong to different persons, so that neither is offered again."""
    yield from _decide(home, study_uid, other_uid, "undo" if undo else "reject")


def _decide(home: Home, study_uid: str, other_uid: str, decision: str) -> Output:
    body = {"study_uids": [study_uid, other_uid], "by": caller_name(), "decision": decision}
    match = Client(home).post("/v1/patients/match", body, answer_s=FIND_S)
    yield Answer(match)
    yield "\n".join([*map(_patient, match["patients"]), RELATIONS[match["relation"]]])
    if match.get("was_linked") and match["relation"] != "same":
        yield from _relabelled_images(home)
    if titles := ", ".join(match.get("workstations", ())):
        yield f"The prior was sent to {titles} under this clinic's Patient ID. Delete it there."


@node_command(patient)
@click.argument("patient_id")
@click.argument("other")
@yes_option
def link(patient_id: str, other: str, *, yes: bool, home: Home) -> Output:
    """Say that PATIENT_ID and OTHER belong to one person.

        meshpacs patient link 4711 'K-88120^^^CLINIC-SOUTH'

    The Issuer of Patient ID follows ^^^; without one it is this clinic. Both names and birth
    dates are shown first.
    """
    client = Client(home)
    body: Json = {"numbers": [patient_id, other], "by": caller_name()}
    if not yes:
        look = client.post("/v1/patients/link", body, answer_s=FIND_S)
        ask("Is this one person?", *map(_patient, look["patients"]))
    linked = client.post("/v1/patients/link", body | {"confirmed": True}, answer_s=FIND_S)
    yield Answer(linked)
    first, second = (_patient_id(entry) for entry in linked["patients"])
    yield f"{first} and {second} are one person."


@node_command(patient)
@click.argument("patient_id")
def unlink(patient_id: str, home: Home) -> Output:
    """Remove the links of PATIENT_ID, and undo its merges.

    If this patient was merged into another, earlier merges of third patients into this one stay.
    """
    body = {"number": patient_id, "by": caller_name()}
    document = Client(home).post("/v1/patients/unlink", body)
    yield Answer(document)
    yield f"Removed {plural(document['removed'], 'link')} of {patient_id}."
    yield from _undone_merges(document)
    yield from _relabelled_images(home)


def _relabelled_images(home: Home) -> Iterator[str]:
    from meshpacs.dicom.ae_registry import relabelled_images_note

    return relabelled_images_note(home.ae_registry_file)


def _undone_merges(document: Json) -> Iterator[str]:
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.corrections.views import UnlinkedView
    from meshpacs.node.corrections.wording import unlink_findings

    return unlink_findings(from_json(UnlinkedView, document))


@node_command(patient)
def links(home: Home) -> Output:
    """List all linked Patient IDs, and the rejected matches."""
    document = Client(home).get("/v1/patients/links")
    yield Answer(document)
    for decisions, sign in ((document["links"], "="), (document["rejected"], "is not")):
        for decision in decisions:
            pair = f"{_patient_id(decision['first'])} {sign} {_patient_id(decision['second'])}"
            yield f"{pair}  by {decision['by']}, {day(decision['at_us'])}"
    if not document["links"]:
        yield "No Patient IDs are linked."


@node_command(patient, "opt-out")
@click.argument("patient_id", required=False)
@click.option("--off", is_flag=True, help="End the opt-out.")
@click.option("--list", "listing", is_flag=True, help="List all who have opted out.")
def opt_out(patient_id: str | None, *, off: bool, listing: bool, home: Home) -> Output:
    """Keep a patient out of research and teaching at all clinics. Treatment is not affected.

    Released studies are withdrawn. Exits with 1 if this clinic owns no study of the patient, or if
    a recipient has not yet confirmed the deletion. Repeat the command to check again.
    """
    from meshpacs.features.research.collections.views import OptOutView
    from meshpacs.features.research.collections.wording import opt_out_findings
    from meshpacs.node.core.view_json import from_json

    if listing == (patient_id is not None):
        raise click.UsageError("Give a PATIENT_ID, or --list.")
    client = Client(home)
    body = {"patient": patient_id, "off": off}
    yield from restore_warning(home)
    if listing:
        found = client.get("/v1/patients/opt-outs", may_take_long=True)
    else:
        found = client.post("/v1/patients/opt-out", body, answer_s=None)
    views = [from_json(OptOutView, entry) for entry in found["patients"]]
    is_open = any(receipt.deleted < receipt.studies for view in views for receipt in view.receipts)
    is_open |= not listing and any(view.unreachable for view in views)
    is_unknown = not listing and not any(view.studies or view.receipts for view in views)
    yield Answer(found, incomplete=not off and (is_open or is_unknown))
    for view in views:
        who = _named(view.patient, view.names)
        yield f"{who} opted out of research and teaching here on {day(view.at_us)}."
        yield from indented(finding for finding, _ in opt_out_findings(view))
    if not views:
        ended = "The opt-out has ended. Withdrawn studies wait for a new release."
        yield ended if off else "Nobody has opted out."


@node_command(patient)
@click.argument("patient_id", required=False)
@click.option(
    "--date",
    metavar="DATE",
    callback=DAY,
    default="",
    help="The date on which the patient agreed. Default: today.",
)
@click.option(
    "--withdraw", is_flag=True, help="Withdraw the consent. Other clinics then hide their copies."
)
@click.option("--list", "listing", is_flag=True, help="List all consents.")
def consent(
    patient_id: str | None, date: str, *, withdraw: bool, listing: bool, home: Home
) -> Output:
    """Record that a patient agrees to share studies with other clinics.

    With readers.consent = "opt-in" no study leaves this clinic without that. A withdrawal restricts
    the patient until the next consent, and exits with 1 while a clinic may still show a study.
    """
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.restrictions import wording
    from meshpacs.node.restrictions.views import ConsentView, RestrictionView

    if listing == (patient_id is not None) or [listing, withdraw, bool(date)].count(True) > 1:
        raise click.UsageError("Give a PATIENT_ID, with --date or --withdraw if needed; or --list.")
    client = Client(home)
    body = {"patient": patient_id}
    if listing:
        yield Answer(found := client.get("/v1/patients/consents", may_take_long=True))
        for entry in found["patients"]:
            yield f"{_patient_id(entry['patient'])}  {entry['date']}  recorded by {entry['by']}"
        yield f"{plural(len(found['patients']), 'consent')}."
    elif withdraw:
        found = client.post("/v1/patients/consent/withdraw", body, answer_s=None)
        kept = from_json(RestrictionView, found)
        yield Answer(found, incomplete=kept.is_open)
        who = _named(_patient_id(found), kept.patient_names)
        yield f"Consent of {who} withdrawn: {count_studies(kept.studies)} restricted."
        yield from indented(wording.restriction_doubts(kept))
        yield from indented(wording.restriction_findings(kept))
    else:
        found = client.post("/v1/patients/consent", body | {"date": date}, answer_s=None)
        yield Answer(found)
        view = from_json(ConsentView, found)
        who = _named(view.patient, view.patient_names)
        studies = count_studies(view.studies)
        yield f"{who} consented on {found['consent']['date']}: {studies}, and all future ones."
        yield from indented(wording.consent_findings(view))


def _named(patient_id: object, names: tuple[str, ...]) -> str:
    return f"{patient_id} ({', '.join(map(person_name, names))})" if names else str(patient_id)


def _patient(view: Json) -> str:
    name = person_name(view["patient_name"])
    born = iso_day(view["birth_date"])
    studies = f", {count_studies(view['studies'])}" if "studies" in view else ""
    return f"{_patient_id(view)}: {name}, born {born or 'unknown'}{studies}"


def _patient_id(view: Json) -> str:
    number = view["number"] or "no Patient ID"
    return f"{number}^^^{view['issuer']}" if view["issuer"] else number
