"""`meshpacs schedule`: lists, adds, changes and cancels entries of the modality worklist."""

from collections import Counter
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import click

from meshpacs.admin_client.transport import FIND_S, Client, NodeNotRunning
from meshpacs.admin_client.wording import iso_day, labels, plural
from meshpacs.cli.node_command import Answer, Output, home_command, node_command
from meshpacs.cli.options import Command, add_options
from meshpacs.cli.output import Lines, print_lines, warning
from meshpacs.cli.tables import Table
from meshpacs.cli.typed_options import BIRTH_DATE, DAY, DAY_AHEAD, MODALITY, TIME
from meshpacs.common.errors import LocalFault
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home
from meshpacs.typed.modalities import unusual_modality

if TYPE_CHECKING:
    from meshpacs.dicom.scp.worklist_entries import Entry

COMMANDS = {
    "Modalities and users": {"schedule": "List, add, change and cancel entries of the worklist."}
}

IDENTIFYING = ("patient_id", "patient_name", "birth_date", "accession")
"""The fields of an entry that are compared with the archive."""


def entry_options(command: Command) -> Command:
    """Add an option for each field of an entry."""
    return add_options(
        command,
        click.option("--name", "patient_name", help="The patient's name, such as 'Muster, Eva'."),
        click.option("--patient-id", help="This clinic's Patient ID."),
        click.option(
            "--birth-date", metavar="DATE", callback=BIRTH_DATE, help="Such as 1964-02-29."
        ),
        click.option("--sex", metavar="F|M|O", help="The patient's sex."),
        click.option(
            "--date",
            metavar="DATE",
            callback=DAY_AHEAD,
            help="The day of the examination. Default: today.",
        ),
        click.option("--time", metavar="TIME", callback=TIME, help="Such as 9:30. Default: now."),
        click.option("--modality", callback=MODALITY, help="Such as CT."),
        click.option("--station", metavar="AE_TITLE", help="The modality that will perform it."),
        click.option("--description", help="The examination, such as 'CT chest'."),
        click.option("--accession", help="The accession number. Default: a new one."),
        click.option("--referrer", help="The referring physician, such as 'Weber, Jan'."),
        click.option(
            "--anyway",
            is_flag=True,
            help="Proceed even if the Patient ID or accession number is another patient's.",
        ),
    )


@click.group()
def schedule() -> None:
    """List, add, change and cancel entries of the worklist."""


@home_command(schedule)
@entry_options
def add(*, anyway: bool, home: Home, **fields: str | None) -> Output:
    """Schedule an examination. It needs a name, a Patient ID, a modality and a description.

        meshpacs schedule add --name 'Muster, Eva' --patient-id 7 --modality CT --description Head

    Modalities get it with their next query.
    """
    from meshpacs.dicom.scp.worklist_entries import Entry, save_entry

    entry = Entry(**_given(fields))
    if not anyway:
        yield from _check_unused(home, entry)
    yield from _answer("Scheduled", save_entry(home, entry))


@home_command(schedule)
@click.argument("accession_number")
@entry_options
def change(accession_number: str, *, anyway: bool, home: Home, **fields: str | None) -> Output:
    """Change the given values of the entry with this ACCESSION_NUMBER."""
    from meshpacs.common.structs import replace
    from meshpacs.dicom.scp.worklist_entries import entry_of, find_entry, save_entry

    step = find_entry(home, accession_number)
    stored = entry_of(step)
    changed = replace(stored, **_given(fields))
    if not anyway and _given(fields).keys() & IDENTIFYING:
        yield from _check_unused(home, changed, stored)
    saved = save_entry(home, changed, accession_number)
    yield from _answer("Changed", saved)
    if (saved.patient, saved.sex) != (stored.patient, stored.sex):
        yield from _move_referrals(home, stored, step.file.stem)


@home_command(schedule)
@click.argument("accession_number")
def cancel(accession_number: str, home: Home) -> Output:
    """Remove the entry with this ACCESSION_NUMBER from the worklist."""
    from meshpacs.dicom.scp.worklist_entries import cancel_entry

    yield from _answer("Cancelled", cancel_entry(home, accession_number))


@node_command(schedule, "list")
@click.option("--date", metavar="DATE", callback=DAY, help="Such as 2027-01-31. Default: today.")
def list_day(date: str | None, home: Home) -> Output:
    """Show the examinations of a day, their status, and whether their images have arrived.

    Modalities report the status and the images by MPPS. The command counts each patient's priors at
    all clinics, and lists the possible ones. With `prefetch.enabled` it shows whether priors are
    here.
    """
    found = Client(home).get(f"/v1/scheduled?date={quote(date or '')}", may_take_long=True)
    yield Answer(found)
    heads = ("Time", "Patient", "Patient ID", "Modality", "Step", "Accession", "Status", "Images")
    table = Table(*heads, "Priors")
    for examination in found["examinations"]:
        time = examination["time"]
        state = examination["state"].lower()
        table.add_row(
            time and f"{time[:2]}:{time[2:4]:0<2}",
            person_name(examination["patient_name"]),
            examination["patient_id"],
            examination["modality"],
            examination["description"],
            examination["accession"],
            state if examination["has_entry"] else f"{state}, no entry",
            "; ".join(_images(step) for step in examination["performed"] if step["listed"]),
            _priors(examination),
        )
    yield table or "Nothing is scheduled for this day."
    yield from _warnings(found["examinations"])
    yield from _possible_priors(found["examinations"])
    if found.get("not_searched"):
        yield warning(f"Not all priors were searched. {found['not_searched']}")
    if found["unusable"]:
        yield warning("Files of the worklist have errors: `meshpacs dicom worklist`.")


def _warnings(examinations: list[dict[str, Any]]) -> Output:
    words = labels("scheduled")
    for examination in examinations:
        found = examination.get("warnings") or {}  # a running node may be older than the command
        parts = [
            words[f"warning_{found[key].lower()}"]
            for key in ("priority", "pregnancy")
            if found.get(key)
        ]
        parts += (f"{words[key]} {found[key]}" for key in ("alerts", "allergies") if found.get(key))
        if parts:
            yield warning(
                f"{examination['accession'] or examination['patient_id']}: {' · '.join(parts)}"
            )


def _images(step: dict[str, Any]) -> str:
    parts = [f"{step['listed'] - step['missing']} of {step['listed']} received"]
    if step["removed"]:
        parts.append(f"{step['removed']} removed since then")
    if step["other_patient"]:
        parts.append(f"{step['other_patient']} under another patient")
    return ", ".join(parts)


def _priors(examination: dict[str, Any]) -> str:
    timeline = examination.get("timeline")
    counts = Counter(study["relation"] for study in timeline["studies"]) if timeline else Counter()
    parts = [plural(counts["same"], "prior")] if counts["same"] else []
    if counts["possible"]:
        parts.append(f"{counts['possible']} possible")
    parts += filter(None, [_prefetched(examination.get("priors"))])
    if timeline and timeline["withholding"]:
        parts.append(f"perhaps more at {', '.join(timeline['withholding'])}")
    return ", ".join(parts) or ("none found" if timeline else "")


def _possible_priors(examinations: list[dict[str, Any]]) -> Lines:
    """List the studies of similar patients under their own names.

    Then name the clinics that have not answered.
    """
    from meshpacs.common.patient_id import PatientId

    timelines = [(entry, entry["timeline"]) for entry in examinations if entry.get("timeline")]
    table = Table(
        "For", "Possibly the same patient", "Born", "Patient ID", "Study", "Held by", "UID"
    )
    for examination, timeline in timelines:
        for prior in (study for study in timeline["studies"] if study["relation"] == "possible"):
            patient = prior["patient"]
            table.add_row(
                person_name(examination["patient_name"]),
                person_name(patient["patient_name"]),
                iso_day(patient["birth_date"]),
                str(PatientId(patient["number"], patient["issuer"])),
                " ".join((iso_day(prior["date"]), *prior["modalities"], prior["description"])),
                ", ".join(prior["holders"]),
                prior["study_uid"],
            )
    if table:
        yield "Possible priors, which nobody has confirmed:"
        yield table
    if missing := sorted({name for _, timeline in timelines for name in timeline["missing"]}):
        yield warning(f"No answer from {', '.join(missing)}: priors may be missing.")


def _prefetched(priors: dict[str, Any] | None) -> str:
    if priors is None or priors["searching"]:
        return "" if priors is None else "searching"
    parts = [f"{priors['here']} of {len(priors['studies'])} here"] if priors["studies"] else []
    texts = {"coming": "{} coming", "no_space": "no space for {}", "failed": "{} not fetched yet"}
    parts += [text.format(priors[key]) for key, text in texts.items() if priors[key]]
    if priors["silent"]:
        parts.append(f"no answer from {', '.join(priors['silent'])}")
    return ", ".join(parts)


def _check_unused(home: Home, typed: "Entry", stored: "Entry | None" = None) -> Output:
    """Refuse a Patient ID or accession number that belongs to another patient.

    A differing name or birth date gets only a warning. Both checks need a running node.
    """
    from meshpacs.dicom.scp.worklist_entries import checked_entry

    entry = checked_entry(typed, datetime.now(UTC).astimezone(), stored)
    try:
        client = Client(home)
    except NodeNotRunning:
        print_lines(warning("The node is off, so the Patient ID is not compared with the archive."))
        return
    body = {name: getattr(entry, name) for name in IDENTIFYING}
    checked = client.post("/v1/patients/check", body, answer_s=FIND_S)
    if checked["warning"]:
        raise LocalFault(checked["warning"], "If they are right, add --anyway.")
    if checked["in_worklist"] and not (stored and stored.patient_id == entry.patient_id):
        yield warning(checked["in_worklist"])
    known = checked["differing"]
    if name := known["patient_name"]:
        yield warning(f"The archive has the name {person_name(name)} for this Patient ID.")
    if born := known["birth_date"]:
        yield warning(f"The archive has the birth date {iso_day(born)} for this Patient ID.")


def _move_referrals(home: Home, before: "Entry", name: str) -> Output:
    """Have the node give the referrals of a changed entry to its new patient."""
    from meshpacs.common.structs import asdict

    body = {"entry": name, "before": asdict(before)}
    try:
        Client(home).post("/v1/scheduled/referrals", body, answer_s=FIND_S)
    except NodeNotRunning:
        yield warning("The node is off, so a referral of this entry keeps the former patient.")


def _given(fields: dict[str, str | None]) -> dict[str, str]:
    return {name: value for name, value in fields.items() if value is not None}


def _answer(done: str, entry: "Entry") -> Output:
    from meshpacs.common.structs import asdict

    if done != "Cancelled" and (unusual := unusual_modality(entry.modality)):
        yield warning(str(unusual))
    yield Answer(asdict(entry))
    when = f"{iso_day(entry.date)} {entry.time[:2]}:{entry.time[2:4]}"
    what = f"{entry.modality} {entry.description} for {person_name(entry.patient_name)}"
    yield f"{done}: {what}, {when}. Accession number: {entry.accession}"
