"""`GdtFolder`: takes the files that practice software puts into `gdt.folder`.

Removing a file acknowledges it, so that comes after its effect is durable. The folder is polled,
as shares report no changes reliably. Results, and files for other devices, are left alone.

A file whose field 8100 is missing or too small is read when it has not changed for 2 s. One that is
shorter than stated waits 10 s, and then needs whole lines, both names and the birth date. A
numbered file that does not begin like GDT is left alone.
"""

from contextlib import suppress
from pathlib import Path

import trio

from meshpacs.common import limits
from meshpacs.common.backoff import Backoff
from meshpacs.common.disk import remove_file
from meshpacs.common.errors import LocalFault
from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Frozen
from meshpacs.common.workers import Worker
from meshpacs.features.practice_software.gdt.records import (
    Extent,
    RecordType,
    extent_of,
    first_type,
)
from meshpacs.features.practice_software.gdt.requests import GdtRequests, file_name
from meshpacs.features.practice_software.gdt.result_files import folder_fault
from meshpacs.node.core.config import Config
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService

POLL_S = 1.0

UNCHANGED_S = {Extent.WHOLE: 0.0, Extent.UNKNOWN: 2.0, Extent.SHORT: 10.0}
"""Seconds for which a file must stay the same before it counts as written."""

SHOW_WAIT_S = 15.0
"""Seconds that a browser waits for the file with the request to show a patient."""


class _File(Frozen, order=True):
    written_s: float
    path: Path
    data: bytes


class GdtFolder(Component):
    _node: NodeService

    def __post_init__(self) -> None:
        self._requests = GdtRequests(self._node)
        self._pending: dict[_File, float] = {}
        """When each file was first seen in its current state."""
        self._applied: set[_File] = set()
        """Files that could not be removed yet."""
        self.worker = Worker(
            "gdt_folder",
            self._look,
            POLL_S,
            retry_s=Backoff(POLL_S, 5.0),
            own_event="gdt_folder_failed",
        )
        self._node.context.checks.add(self._problems, kind=ProblemKind.ORDERS)

    def _problems(self) -> list[Problem]:
        fault = self.worker.fault
        return [Problem(Health.DEGRADED, fault.what, fault.mend)] if fault else []

    async def _look(self) -> None:
        config = self._node.context.config.config
        if not config.gdt_folder:
            return
        files, errors = await trio.to_thread.run_sync(_read_all, config, abandon_on_cancel=True)
        now_s = trio.current_time()
        self._applied.intersection_update(files)
        self._pending = {
            file: self._pending.get(file, now_s) for file in files if file not in self._applied
        }
        for file, seen_s in list(self._pending.items()):
            if now_s - seen_s >= UNCHANGED_S[extent_of(file.data)]:
                if await self._requests.take(file.path.name, file.data, file.written_s):
                    self._applied.add(file)
                del self._pending[file]
        for file in self._applied:
            try:
                await trio.to_thread.run_sync(_remove, file, abandon_on_cancel=True)
            except OSError as error:
                errors.append(error)
        if errors:
            raise folder_fault(Path(config.gdt_folder), errors[0])

    async def patient_to_show(self, sender: str) -> StudyPatient:
        """The patient that a workstation has just asked to show, in a GDT file.

        Raises:
            LocalFault: there is none, or it is not clear which one is meant.
        """
        with trio.move_on_after(SHOW_WAIT_S):
            while True:
                await self.worker.catch_up()
                # A file that is still being written may name a newer patient.
                if not self._pending and (patient := self._requests.pop_shown(sender)):
                    return patient
                await trio.sleep(POLL_S / 4)
        raise LocalFault(
            "The practice software has not asked to show a patient.",
            "Choose the patient there again. It must write a GDT record 6311 into the folder.",
        )


def _read_all(config: Config) -> tuple[list[_File], list[OSError]]:
    """The files for this node, the oldest first, and the errors that have hidden others."""
    files: list[_File] = []
    errors: list[OSError] = []
    try:
        paths = sorted(Path(config.gdt_folder).iterdir())
    except OSError as error:
        return [], [error]
    for path in paths:
        if len(files) < limits.MAX_GDT_FILES and file_name(path.name, config.gdt_devices):
            try:
                if (file := _read(path)) and _is_request(file):
                    files.append(file)
            except OSError as error:  # such as a lock of its writer
                errors.append(error)
    return sorted(files), errors


def _is_request(file: _File) -> bool:
    if kind := first_type(file.data):
        return kind not in (RecordType.RESULT, RecordType.PATIENT_WANTED)
    # In a folder that was set by mistake, `backup.001` must not be refused and removed.
    return file.path.suffix.upper() == ".GDT" and len(file.data) <= limits.MAX_GDT_BYTES


def _read(path: Path) -> _File | None:
    with suppress(FileNotFoundError):
        if path.is_file() and not path.is_symlink():
            with path.open("rb") as file:
                return _File(path.stat().st_mtime, path, file.read(limits.MAX_GDT_BYTES + 1))
    return None


def _remove(file: _File) -> None:
    if _read(file.path) == file:  # else the next request has taken its name
        remove_file(file.path, missing_ok=True)
