"""The entries of the modality worklist that staff add, change and cancel.

Each is a JSON file, as in the worklist's folder. They have a folder of their own in the home,
because the other one may be a share that belongs to a RIS. The functions block, and also work while
the node is off.
"""

import json
import re
import secrets
import uuid
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

from meshpacs.common.addresses import AE_TITLE_RULE, is_ae_title
from meshpacs.common.disk import remove_file, write_secret
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_SCHEDULED_ENTRIES
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import Record, first_text
from meshpacs.dataset.uids import new_uid
from meshpacs.dicom.ae_registry import read_ae_registry
from meshpacs.dicom.scp.worklist_files import (
    STEP_ID,
    STUDY_UID,
    Step,
    read_steps,
    tag_of,
)
from meshpacs.node.core.home import Home
from meshpacs.node.core.pending_changes import record_change
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.entry_files import changing, remove_entry
from meshpacs.query.typed_patient import check_characters, read_birth_date, read_name, read_sex
from meshpacs.typed.days import read_day
from meshpacs.typed.modalities import read_modality
from meshpacs.typed.times import read_time

KEPT_DAYS = 30
"""Days after an entry's date after which it is removed, when another entry is added."""

OF_ENTRY = {
    "patient_name": "PatientName", "patient_id": "PatientID", "birth_date": "PatientBirthDate",
    "sex": "PatientSex", "accession": "AccessionNumber", "referrer": "ReferringPhysicianName",
}  # fmt: skip
OF_STEP = {
    "date": "ScheduledProcedureStepStartDate", "time": "ScheduledProcedureStepStartTime",
    "modality": "Modality", "station": "ScheduledStationAETitle",
    "description": "ScheduledProcedureStepDescription",
}  # fmt: skip
"""The attribute of each field of `Entry`."""


class Entry(Frozen):
    """A scheduled examination, as a user has typed it or as DICOM has it."""

    patient_name: str = ""
    patient_id: str = ""
    birth_date: str = ""
    sex: str = ""
    date: str = ""
    """The scheduled date; empty: today."""
    time: str = ""
    """The scheduled time; empty: now."""
    modality: str = ""
    station: str = ""
    description: str = ""
    accession: str = ""
    """The accession number, which identifies the entry in commands; empty: a new one."""
    referrer: str = ""

    @property
    def patient(self) -> StudyPatient:
        return StudyPatient(self.patient_id, "", self.patient_name, self.birth_date)


def entry_of(step: Step) -> Entry:
    """The entry for a step from any file of the worklist."""

    def read(record: Record, keywords: dict[str, str]) -> dict[str, str]:
        return {
            name: first_text(record, tag_of(each) or 0).strip() for name, each in keywords.items()
        }

    entry = Entry(**read(step.record, OF_ENTRY), **read(step.item, OF_STEP))
    requested = read(step.record, {"text": "RequestedProcedureDescription"})["text"]
    return replace(entry, description=entry.description or requested)


def read_entries(home: Home) -> list[Step]:
    """The entries that staff have made. `Worklist` reports files that cannot be used."""
    steps: list[Step] = []
    for file in sorted(home.scheduled.glob("*.json")):
        with suppress(OSError, LocalFault):
            steps += read_steps(file, "ISO_IR 192")[0]
    return steps


def find_entry(home: Home, name: str) -> Step:
    """The entry with this accession number, or with this name of its file.

    Raises:
        LocalFault: there is no such entry.
    """
    for step in read_entries(home):
        if name.strip().casefold() in (step.file.stem, entry_of(step).accession.casefold()):
            return step
    raise LocalFault(
        "There is no such entry.",
        "It was cancelled, or it is in a file of the worklist folder, and must be changed there.",
    )


def save_entry(home: Home, typed: Entry, instead_of: str = "") -> Entry:
    """Add an entry, or replace the one that `find_entry` finds. Returns it as it is stored.

    Raises:
        LocalFault: a value is missing or invalid, or there are too many entries.
    """
    now = datetime.now(UTC).astimezone()
    entry = checked_entry(typed, now)
    if set(entry.station) & {*",;"} and entry.station not in _titles(home):
        raise LocalFault(
            "{station!r} is a list, but an entry has one station.",
            "Name one, or none.",
        ).format(station=entry.station)
    with changing(home):
        old = find_entry(home, instead_of) if instead_of else None
        others = [step for step in read_entries(home) if old is None or step.file != old.file]
        if old is None:
            others = _without_old(others, now.date())
        taken = {entry_of(step).accession.casefold() for step in others}
        if old is not None and not entry.accession:
            entry = replace(entry, accession=entry_of(old).accession)
        if entry.accession.casefold() in taken - {""}:
            raise LocalFault(
                "Another entry has this accession number.", "Leave it empty for a new one."
            )
        while not entry.accession or entry.accession in taken:
            entry = replace(entry, accession=f"{now:%y%m%d}{secrets.randbelow(10**5):05}")
        # Images may have been made already: another patient's must not join their study.
        same_patient = old is not None and entry_of(old).patient_id == entry.patient_id
        study_uid = first_text(old.record, STUDY_UID) if old and same_patient else new_uid()
        file = old.file if old else home.scheduled / f"{uuid.uuid4().hex}.json"
        # Performed steps refer to this ID, which would otherwise follow the accession number.
        _write(file, entry, study_uid, first_text(old.item, STEP_ID) if old else "")
    record_change(home.folder, f"{'changed' if old else 'added'} worklist entry {entry.accession}")
    return entry


def cancel_entry(home: Home, name: str) -> Entry:
    """Remove the entry that `find_entry` finds, and return it.

    Raises:
        LocalFault: there is no such entry.
    """
    step = find_entry(home, name)
    entry = entry_of(step)
    remove_entry(home, step.file, entry.accession)
    return entry


def _without_old(steps: list[Step], today: date) -> list[Step]:
    """Remove entries older than `KEPT_DAYS`; return the others if one more can be added."""
    oldest, kept = f"{today - timedelta(days=KEPT_DAYS):%Y%m%d}", []
    for step in steps:
        if entry_of(step).date < oldest:
            remove_file(step.file, missing_ok=True)
        else:
            kept.append(step)
    if len(kept) >= MAX_SCHEDULED_ENTRIES:
        raise LocalFault("The worklist has {n} entries.", "Cancel those that are done.").format(
            n=len(kept)
        )
    return kept


def _titles(home: Home) -> set[str]:
    return {each.title for each in read_ae_registry(home.ae_registry_file)}


def _write(file: Path, entry: Entry, study_uid: str, step_id: str) -> None:
    document = json_entry(entry, study_uid, step_id)
    write_secret(file, json.dumps(document, ensure_ascii=False, indent=1).encode())


def json_entry(entry: Entry, study_uid: str, step_id: str = "") -> dict[str, object]:
    """An entry as a file of the worklist has it."""

    def values(keywords: dict[str, str]) -> dict[str, str]:
        return {keyword: getattr(entry, name) for name, keyword in keywords.items()}

    return {
        **values(OF_ENTRY),
        "StudyInstanceUID": study_uid,
        "RequestedProcedureDescription": entry.description,
        "ScheduledProcedureStepSequence": [values(OF_STEP) | {"ScheduledProcedureStepID": step_id}],
    }


def checked_entry(typed: Entry, now: datetime) -> Entry:
    """Convert a typed entry to DICOM values, with what PS3.4 table K.6-1 requires."""
    modality, station = read_modality(typed.modality), typed.station.strip()
    day = read_day(typed.date.strip() or "today", now.date(), ahead=True)
    referrer = typed.referrer.strip()
    if station and not is_ae_title(station):
        raise LocalFault("{station!r} is no AE title.", AE_TITLE_RULE).format(station=station)
    entry = Entry(
        patient_name=read_name(typed.patient_name),
        patient_id=_text(typed.patient_id, phrase("Patient ID"), 64),
        birth_date=read_birth_date(typed.birth_date, now.date()),
        sex=read_sex(typed.sex),
        date=f"{day:%Y%m%d}",
        time=read_time(typed.time.strip() or f"{now:%H%M}").replace(":", "").ljust(6, "0"),
        modality=modality,
        station=station,
        description=_text(typed.description, phrase("description"), 64),
        accession=typed.accession.strip()
        and _text(typed.accession, phrase("accession number"), 16),
        referrer=referrer
        and _text(re.sub(r"\s*,\s*", "^", referrer, count=1), phrase("referrer"), 64),
    )
    if entry.date < f"{now - timedelta(days=KEPT_DAYS):%Y%m%d}":
        raise LocalFault("The date is more than {days} days ago.", "Check its year.").format(
            days=KEPT_DAYS
        )
    return entry


def _text(typed: str, what: str, most: int) -> str:
    text = check_characters(" ".join(typed.split()))
    if not 0 < len(text) <= most:
        raise LocalFault(
            "The {what} is missing or too long.", "Write up to {most} characters."
        ).format(what=what, most=most)
    return text
