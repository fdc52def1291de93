"""The folder with the worklist entries made by staff and by orders. Plain functions block.

`dicom/scp/worklist_entries.py` writes them, and reads them as DICOM.
"""

import json
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path

import msgspec
import trio

from meshpacs.common.disk import (
    disk_faults,
    locked,
    make_folder,
    remove_file,
    sync_folder,
    write_secret,
)
from meshpacs.common.limits import MAX_SCHEDULED_ENTRIES
from meshpacs.common.structs import Frozen
from meshpacs.node.core.home import Home
from meshpacs.node.core.pending_changes import record_change
from meshpacs.node.decisions.resolver import Outcome, Resolver, Subject, detached_uid
from meshpacs.node.patients.views import StudyPatient

MODIFIED = "ScheduledProcedureStepModificationDateTime"
"""The attribute with an entry's last change. The time of its file does not outlast a restore."""

DT_FORMAT = "%Y%m%d%H%M%S%z"


class EntryFile(Frozen):
    """The patient and the order of a worklist entry."""

    file: Path
    patient: StudyPatient
    accession: str
    study_uid: str
    date: str
    changed_s: float
    sex: str


def entry_files(home: Home) -> list[EntryFile]:
    """All entries. The worklist reports files that cannot be used."""
    found = []
    with suppress(OSError), os.scandir(home.scheduled) as files:
        for file in sorted(files, key=lambda path: path.name):
            if file.name.endswith(".json"):
                with suppress(OSError, ValueError, msgspec.DecodeError, LookupError, TypeError):
                    at = file.stat()
                    found.append(_read(file.path, (file.inode(), at.st_mtime_ns, at.st_size)))
    return found


@lru_cache(maxsize=2 * MAX_SCHEDULED_ENTRIES)
def _read(path: str, version: tuple[int, int, int]) -> EntryFile:
    """Read an entry, cached for each version of its file.

    The cache is needed because each new entry is compared with all others.
    """
    at = msgspec.json.decode(Path(path).read_bytes())
    number = at["PatientID"]
    issuer = at.get("IssuerOfPatientID", "")
    patient = StudyPatient(number, issuer, at["PatientName"], at["PatientBirthDate"])
    date = at["ScheduledProcedureStepSequence"][0]["ScheduledProcedureStepStartDate"]
    if MODIFIED in at:
        changed_s = datetime.strptime(at[MODIFIED], DT_FORMAT).timestamp()  # noqa: DTZ007
    else:  # before 0.5.0; not upgraded, since a rewritten file would count as a postponed entry
        # An entry is hardly changed after its day.
        changed_s = min(version[1] / 1e9, time.mktime(time.strptime(date, "%Y%m%d")) + 24 * 3600)
    order = at["AccessionNumber"], at["StudyInstanceUID"]
    return EntryFile(Path(path), patient, *order, date, changed_s, at.get("PatientSex", ""))


@contextmanager
def changing(home: Home) -> Iterator[None]:
    """Lock the folder, because commands change it, too."""
    with disk_faults(home.scheduled), locked(home.scheduled):
        make_folder(home.scheduled)
        yield


def remove_entry(home: Home, file: Path, accession: str) -> None:
    """Remove an entry durably, and audit that."""
    with changing(home):
        remove_file(file, missing_ok=True)
        sync_folder(home.scheduled)
    record_change(home.folder, f"cancelled worklist entry {accession}")


def write_entry(file: Path, document: Mapping[str, object]) -> None:
    """Write an entry durably. Needs `changing`."""
    stamped = {**document, MODIFIED: f"{datetime.now(UTC).astimezone():{DT_FORMAT}}"}
    write_secret(file, json.dumps(stamped, ensure_ascii=False, indent=1).encode())


async def reconcile_entries(home: Home, resolver: Resolver) -> None:
    """Remove erased entries, and give a new Study Instance UID to those of a reassigned study.

    Otherwise the correction would also apply to the images of the patient who is still to come.
    """
    entries = await trio.to_thread.run_sync(entry_files, home)
    rows = [
        (entry, Subject(entry.study_uid, entry.patient, entry.changed_s, entry.date))
        for entry in entries
    ]
    if outcomes := await resolver.resolve(rows):
        await trio.to_thread.run_sync(_apply, home, outcomes)


def _apply(home: Home, outcomes: Mapping[EntryFile, Outcome]) -> None:
    with changing(home):
        for entry in filter(outcomes.__contains__, entry_files(home)):  # unless it has changed
            if outcomes[entry] is Outcome.ERASED:
                remove_file(entry.file)
                sync_folder(home.scheduled)
                record_change(home.folder, f"cancelled worklist entry {entry.accession}")
            else:
                study = {"StudyInstanceUID": detached_uid(entry.study_uid, entry.patient)}
                write_entry(entry.file, json.loads(entry.file.read_bytes()) | study)
                detail = f"worklist entry {entry.accession} detached from another patient's study"
                record_change(home.folder, detail)
