"""The entries of the modality worklist that staff and practice software add, change and cancel.

Each is a JSON file, as in the worklist's folder. They have a folder of their own in the home,
because the worklist's folder may be a share that belongs to a RIS. The functions block, and work
even while the node is off.
"""

import json
import re
import secrets
import uuid
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

from meshpacs.common.addresses import AE_TITLE_RULE, is_ae_title
from meshpacs.common.disk import remove_file
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_SCHEDULED_ENTRIES
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, asdict, field, replace, updated
from meshpacs.dataset.attributes import Record, first_text
from meshpacs.dataset.uids import new_uid
from meshpacs.dicom.ae_registry import read_ae_registry
from meshpacs.dicom.scp.worklist_files import (
    ACCESSION_NUMBER,
    STEP_ID,
    Step,
    read_steps,
    tag_of,
)
from meshpacs.node.core.home import Home
from meshpacs.node.core.pending_changes import record_change
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.entry_files import (
    EntryFile,
    changing,
    entry_files,
    remove_entry,
    write_entry,
)
from meshpacs.query.same_person import Ids, compare
from meshpacs.query.typed_patient import check_characters, read_birth_date, read_name, read_sex
from meshpacs.typed.days import read_day
from meshpacs.typed.modalities import read_modality
from meshpacs.typed.times import read_time

KEPT_DAYS = 30
"""Days after its date for which an entry is kept.

It is then removed when another entry is added.
"""

OF_ENTRY = {
    "patient_name": "PatientName", "patient_id": "PatientID", "birth_date": "PatientBirthDate",
    "sex": "PatientSex", "accession": "AccessionNumber", "referrer": "ReferringPhysicianName",
    "issuer": "IssuerOfPatientID",
}  # fmt: skip
OF_STEP = {
    "date": "ScheduledProcedureStepStartDate", "time": "ScheduledProcedureStepStartTime",
    "modality": "Modality", "station": "ScheduledStationAETitle",
    "description": "ScheduledProcedureStepDescription",
}  # fmt: skip
"""The attribute of each field of `Entry`."""

STEPS = "ScheduledProcedureStepSequence"

FORMER = "ModifiedAttributesSequence"
"""The attribute with an entry's former accession numbers, which its referrals may still have."""

FORMER_KEPT = 8

OF_ORDER = {
    "study_uid": "StudyInstanceUID", "procedure_id": "RequestedProcedureID",
    "placer": "PlacerOrderNumberImagingServiceRequest",
    "filler": "FillerOrderNumberImagingServiceRequest",
}  # fmt: skip
"""The attribute of each field of `Identifiers` outside of the step."""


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
    issuer: str = ""
    """The Issuer of Patient ID that practice software has sent; empty: this clinic."""

    @property
    def patient(self) -> StudyPatient:
        return StudyPatient(self.patient_id, self.issuer, self.patient_name, self.birth_date)


class Identifiers(Frozen):
    """The values of an entry that staff do not type, and that stay when it is changed."""

    study_uid: str = ""
    step_id: str = ""
    procedure_id: str = ""
    placer: str = ""
    filler: str = ""
    attributes: Mapping[str, object] = field(default_factory=dict)
    """Further attributes of the order, by their keywords. In a change, "" removes one."""
    step_attributes: Mapping[str, object] = field(default_factory=dict)
    allergies: Sequence[str] = ()
    """In a change, allergies that come on top of the known ones."""

    def changed_by(self, other: "Identifiers") -> "Identifiers":
        """These values after a change, in which an empty one stays as it was."""
        attributes = {**self.attributes, **other.attributes}
        if other.allergies:
            known = attributes.get("Allergies")
            attributes["Allergies"] = list(
                dict.fromkeys((*(known if isinstance(known, list) else ()), *other.allergies))
            )
        new = updated(self, other)
        step_attributes = {**self.step_attributes, **other.step_attributes}
        return replace(new, attributes=attributes, step_attributes=step_attributes, allergies=())


class InvalidValue(LocalFault):
    """A value of an entry cannot be used. `field` is its name in `Entry` or `Identifiers`."""

    def __init__(self, field: str, fault: LocalFault) -> None:
        super().__init__(fault.what, fault.mend)
        self.field = field


def entry_of(step: Step) -> Entry:
    """The entry for a step from any file of the worklist."""
    entry = Entry(**_values(step.record, OF_ENTRY), **_values(step.item, OF_STEP))
    requested = _values(step.record, {"text": "RequestedProcedureDescription"})["text"]
    return replace(entry, description=entry.description or requested)


def former_accessions(step: Step) -> list[str]:
    """The accession numbers that an entry has had before, the oldest first."""
    items = (item for item in step.record.get(tag_of(FORMER) or 0, ()) if not isinstance(item, str))
    return [number for item in items if (number := first_text(item, ACCESSION_NUMBER).strip())]


def _values(record: Record, keywords: dict[str, str]) -> dict[str, str]:
    return {
        name: first_text(record, tag_of(keyword) or 0).strip() for name, keyword in keywords.items()
    }


def _identifiers_of(step: Step) -> Identifiers:
    values = _values(step.record, OF_ORDER)
    # Such an ID was derived from the accession number, and must change with it.
    if values["procedure_id"] == entry_of(step).accession:
        del values["procedure_id"]
    document = json.loads(step.file.read_bytes())
    further = (
        {key: value for key, value in found.items() if key not in usual}
        for found, usual in (
            (document, json_entry(Entry(), Identifiers())),
            (document[STEPS][0], (*OF_STEP.values(), "ScheduledProcedureStepID")),
        )
    )
    return Identifiers(
        step_id=first_text(step.item, STEP_ID),
        attributes=next(further),
        step_attributes=next(further),
        **values,
    )


def read_entry(file: Path) -> Step | None:
    """Read the entry in a file; None if there is none.

    `Worklist` reports files that cannot be used.
    """
    with suppress(OSError, LocalFault, IndexError):
        return read_steps(file, "ISO_IR 192")[0][0]
    return None


def read_entries(home: Home) -> list[Step]:
    """Read the entries made by staff and from orders."""
    return list(filter(None, map(read_entry, sorted(home.scheduled.glob("*.json")))))


def find_entry(home: Home, name: str) -> Step:
    """The entry with this accession number, or with this name of its file.

    Raises:
        LocalFault: there is no such entry, or there are several.
    """
    found = [
        step
        for step in read_entries(home)
        if name.strip().casefold() in (step.file.stem, entry_of(step).accession.casefold())
    ]
    if len(found) > 1:
        raise LocalFault(
            "Several entries have this accession number.",
            "Choose the examination on the page, under Scheduled.",
        )
    if not found:
        raise LocalFault(
            "There is no such entry.",
            "It was cancelled, or it is in a file of the worklist folder, and must be changed "
            "there.",
        )
    return found[0]


def save_entry(home: Home, typed: Entry, instead_of: str = "") -> Entry:
    """Add an entry, or replace the one that `find_entry` finds. Returns it as it is stored.

    Raises:
        LocalFault: a value is missing or invalid, or there are too many entries.
    """
    with changing(home):
        old = find_entry(home, instead_of) if instead_of else None
        stored = entry_of(old) if old else None
        entry = checked_entry(typed, datetime.now(UTC).astimezone(), stored)
        is_kept = stored is not None and stored.station == entry.station
        if not is_kept and set(entry.station) & set(",;") and entry.station not in _titles(home):
            raise LocalFault(
                "{station!r} is a list, but an entry has one station.",
                "Name one, or none.",
            ).format(station=entry.station)
        name = old.file.stem if old else uuid.uuid4().hex
        return _save(home, name, entry, None)[0]


def save_ordered(home: Home, name: str, sent: Entry, order: Identifiers) -> tuple[Entry, str]:
    """Add or replace the entry of an order. Returns it as it is stored, and its study's UID.

    Raises:
        LocalFault: as `save_entry`.
    """
    with changing(home):
        old = read_entry(home.scheduled / f"{name}.json")
        entry = checked_entry(sent, datetime.now(UTC).astimezone(), entry_of(old) if old else None)
        return _save(home, name, entry, order)


def update_entry(
    home: Home, file: Path, change: Callable[[Entry], Entry], warnings: Identifiers
) -> None:
    """Update an entry with new, already checked data and warnings of the same person.

    Its study stays the same.
    """
    with changing(home):
        if (old := read_entry(file)) is None:
            return
        entry = change(entry_of(old))
        had = _identifiers_of(old)
        if (entry, had.changed_by(warnings)) != (entry_of(old), had):
            write_entry(file, json_entry(entry, had.changed_by(warnings)))
            record_change(home.folder, f"changed worklist entry {entry.accession}")


def _save(home: Home, name: str, entry: Entry, order: Identifiers | None) -> tuple[Entry, str]:
    file = home.scheduled / f"{name}.json"
    now = datetime.now(UTC).astimezone()
    others = [entry for entry in entry_files(home) if entry.file.name != file.name]
    identifiers = Identifiers(new_uid())
    if old := read_entry(file):
        was = entry_of(old)
        had = _identifiers_of(old)
        entry = replace(entry, accession=entry.accession or was.accession)
        if was.patient_id == entry.patient_id:
            entry = replace(entry, issuer=entry.issuer or was.issuer)
            identifiers = had
        else:
            # Images may have been made already: another patient's must not join their study.
            # Performed steps refer to the step's ID.
            identifiers = replace(identifiers, step_id=had.step_id)
            if (was.patient_name, was.birth_date) == (entry.patient_name, entry.birth_date):
                kept = Identifiers(attributes=had.attributes, step_attributes=had.step_attributes)
                identifiers = identifiers.changed_by(kept)  # the warnings are still this person's
        numbers = dict.fromkeys((*former_accessions(old), was.accession))
        former = [{"AccessionNumber": number} for number in numbers if number != entry.accession]
        history = Identifiers(attributes={FORMER: former[-FORMER_KEPT:]})
        identifiers = identifiers.changed_by(history)
    else:
        others = _without_old(others, now.date())
    if order:
        identifiers = identifiers.changed_by(order)
    _check_unique(entry, identifiers, others)
    taken = {entry.accession for entry in others} if not entry.accession else set()
    while not entry.accession or entry.accession in taken:
        entry = replace(entry, accession=f"{now:%y%m%d}{secrets.randbelow(10**5):05}")
    write_entry(file, json_entry(entry, identifiers))
    record_change(home.folder, f"{'changed' if old else 'added'} worklist entry {entry.accession}")
    return entry, identifiers.study_uid


def _check_unique(entry: Entry, identifiers: Identifiers, others: list[EntryFile]) -> None:
    """Refuse an entry whose accession number or Study Instance UID another entry has.

    Only the ordered examinations of one patient may share them.
    """
    is_ordered = identifiers.placer or identifiers.filler
    accession = entry.accession.casefold()
    for other in others:
        if accession and other.accession.casefold() == accession:
            field = "accession"
            fault = LocalFault(
                "Another entry has this accession number.", "Leave it empty to generate a new one."
            )
        elif other.study_uid == identifiers.study_uid:
            field = "study_uid"
            fault = LocalFault("Another patient has this Study Instance UID.")
        else:
            continue
        if not (
            is_ordered and compare(other.patient, entry.patient, Ids.ONE_ISSUER).is_id_confirmed
        ):
            raise InvalidValue(field, fault)


def cancel_entry(home: Home, name: str) -> Entry:
    """Remove the entry that `find_entry` finds, and return it.

    Raises:
        LocalFault: there is no such entry.
    """
    step = find_entry(home, name)
    entry = entry_of(step)
    remove_entry(home, step.file, entry.accession)
    return entry


def _without_old(entries: list[EntryFile], today: date) -> list[EntryFile]:
    """Remove entries older than `KEPT_DAYS`, and return the others.

    Raises `LocalFault` if the worklist has no room for one more.
    """
    oldest = f"{today - timedelta(days=KEPT_DAYS):%Y%m%d}"
    kept = []
    for entry in entries:
        if entry.date < oldest:
            remove_file(entry.file, missing_ok=True)
        else:
            kept.append(entry)
    if len(kept) >= MAX_SCHEDULED_ENTRIES:
        raise LocalFault("The worklist has {n} entries.", "Cancel those that are done.").format(
            n=len(kept)
        )
    return kept


def _titles(home: Home) -> set[str]:
    return {entry.title for entry in read_ae_registry(home.ae_registry_file)}


def json_entry(entry: Entry, identifiers: Identifiers) -> dict[str, object]:
    """An entry as a file of the worklist has it."""

    def values(of: object, keywords: dict[str, str]) -> dict[str, str]:
        return {keyword: getattr(of, name) for name, keyword in keywords.items()}

    def given(attributes: Mapping[str, object]) -> dict[str, object]:
        return {keyword: value for keyword, value in attributes.items() if value}

    step = values(entry, OF_STEP) | {"ScheduledProcedureStepID": identifiers.step_id}
    return {
        **given(identifiers.attributes),
        **values(entry, OF_ENTRY),
        **values(identifiers, OF_ORDER),
        "RequestedProcedureDescription": entry.description,
        STEPS: [given(identifiers.step_attributes) | step],
    }


def checked_entry(typed: Entry, now: datetime, stored: Entry | None = None) -> Entry:
    """Convert a typed entry to DICOM values, including those that PS3.4 table K.6-1 requires.

    A value that equals that of the `stored` entry stays as it is: the rules for typed input may
    have become stricter since it was stored.

    Raises:
        InvalidValue: a value is missing or invalid.
    """
    kept = {} if stored is None else asdict(stored)
    new = {name: text for name, text in asdict(typed).items() if text != kept.get(name)}
    return replace(typed, **{name: checked_value(name, text, now) for name, text in new.items()})


def checked_value(field: str, typed: str, now: datetime) -> str:
    """Convert one typed field of an entry to its DICOM value, as `checked_entry` does."""
    text = typed.strip()
    readers: dict[str, Callable[[], str]] = {
        "patient_name": lambda: read_name(text),
        "patient_id": lambda: _text(text, phrase("Patient ID"), 64),
        "birth_date": lambda: read_birth_date(text, now.date()),
        "sex": lambda: read_sex(text),
        "date": lambda: _day(text or "today", now.date()),
        "time": lambda: read_time(text or f"{now:%H%M}").replace(":", "").ljust(6, "0"),
        "modality": lambda: read_modality(text),
        "station": lambda: text and _station(text),
        "description": lambda: _text(text, phrase("description"), 64),
        "accession": lambda: text and _text(text, phrase("accession number"), 16),
        "referrer": lambda: text and _referrer(text),
        "issuer": lambda: text and _text(text, phrase("Issuer of Patient ID"), 64),
    }
    try:
        return readers[field]()
    except LocalFault as fault:
        raise InvalidValue(field, fault) from fault


def _day(typed: str, today: date) -> str:
    day = read_day(typed, today, ahead=True)
    if day < today - timedelta(days=KEPT_DAYS):
        raise LocalFault("The date is more than {days} days ago.", "Check its year.").format(
            days=KEPT_DAYS
        )
    return f"{day:%Y%m%d}"


def _station(title: str) -> str:
    if not is_ae_title(title):
        raise LocalFault("{station!r} is not an AE title.", AE_TITLE_RULE).format(station=title)
    return title


def _referrer(typed: str) -> str:
    name = typed if "^" in typed else re.sub(r"\s*,\s*", "^", typed, count=1)
    return _text(name, phrase("referrer"), 64)


def _text(typed: str, what: str, most: int) -> str:
    text = check_characters(" ".join(typed.split()))
    if not 0 < len(text) <= most:
        raise LocalFault(
            "The {what} is missing or too long.", "Use at most {most} characters."
        ).format(what=what, most=most)
    return text
