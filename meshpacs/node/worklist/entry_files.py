"""The folder with the worklist entries made by staff and by orders. The functions block.

`dicom/scp/worklist_entries.py` writes them, and reads them as DICOM.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path

import msgspec

from meshpacs.common.disk import disk_faults, locked, make_folder, remove_file, sync_folder
from meshpacs.common.limits import MAX_SCHEDULED_ENTRIES
from meshpacs.common.structs import Frozen
from meshpacs.node.core.home import Home
from meshpacs.node.core.pending_changes import record_change
from meshpacs.node.patients.views import StudyPatient


class EntryFile(Frozen):
    """The patient and the order of a worklist entry."""

    file: Path
    patient: StudyPatient
    accession: str
    study_uid: str
    date: str


def entry_files(home: Home) -> list[EntryFile]:
    """All entries. The worklist reports files that cannot be used."""
    found = []
    with suppress(OSError), os.scandir(home.scheduled) as files:
        for file in sorted(files, key=lambda each: each.name):
            if file.name.endswith(".json"):
                with suppress(OSError, ValueError, msgspec.DecodeError, LookupError, TypeError):
                    at = file.stat()
                    found.append(_read(file.path, (file.inode(), at.st_mtime_ns, at.st_size)))
    return found


@lru_cache(maxsize=2 * MAX_SCHEDULED_ENTRIES)
def _read(path: str, _version: object) -> EntryFile:
    """Read an entry, cached for each version of its file.

    The cache is needed because each new entry is compared with all others.
    """
    at = msgspec.json.decode(Path(path).read_bytes())
    number, issuer = at["PatientID"], at.get("IssuerOfPatientID", "")
    patient = StudyPatient(number, issuer, at["PatientName"], at["PatientBirthDate"])
    date = at["ScheduledProcedureStepSequence"][0]["ScheduledProcedureStepStartDate"]
    return EntryFile(Path(path), patient, at["AccessionNumber"], at["StudyInstanceUID"], date)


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
