"""The folder of the worklist entries that staff have made. The functions block.

`dicom/scp/worklist_entries.py` writes them, and reads them as DICOM.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from meshpacs.common.disk import disk_faults, locked, make_folder, remove_file, sync_folder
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
    for file in sorted(home.scheduled.glob("*.json")):
        with suppress(OSError, msgspec.DecodeError, LookupError, TypeError):
            at = msgspec.json.decode(file.read_bytes())
            patient = StudyPatient(at["PatientID"], "", at["PatientName"], at["PatientBirthDate"])
            date = at["ScheduledProcedureStepSequence"][0]["ScheduledProcedureStepStartDate"]
            uid = at["StudyInstanceUID"]
            found.append(EntryFile(file, patient, at["AccessionNumber"], uid, date))
    return found


@contextmanager
def changing(home: Home) -> Iterator[None]:
    """Lock the folder: commands change it, too."""
    with disk_faults(home.scheduled), locked(home.scheduled):
        make_folder(home.scheduled)
        yield


def remove_entry(home: Home, file: Path, accession: str) -> None:
    """Remove an entry durably, and audit that."""
    with changing(home):
        remove_file(file, missing_ok=True)
        sync_folder(home.scheduled)
    record_change(home.folder, f"cancelled worklist entry {accession}")
