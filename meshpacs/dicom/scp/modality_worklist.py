"""C-FIND of the modality worklist as SCP: scheduled procedure steps from a folder (PS3.4 annex K).

Files directly in the folder are for every modality. Files in a subfolder are for modalities that
call this node by the AE title that is the subfolder's name, as with DCMTK's wlmscpfs. Each C-FIND
lists the folder, but reads a file only if it has changed (`worklist_files.py`). An unusable file is
logged and left out. The entries that staff make are in a second folder (`worklist_entries.py`).
Steps that a modality has reported as ended are left out (`node/worklist/mpps_status.py`).
"""

import os
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from stat import S_ISREG
from typing import BinaryIO, TypeVar

import trio

from meshpacs.common.disk import unreadable_source
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.limits import MAX_WORKLIST_STEPS
from meshpacs.common.logger import log
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, Mutable, field, replace
from meshpacs.dataset.attributes import Record
from meshpacs.dataset.encoding import MalformedIdentifier
from meshpacs.dicom.protocol import identifiers
from meshpacs.dicom.protocol.messages import FindRequest, FindResponse
from meshpacs.dicom.protocol.statuses import CANCELLED, PENDING, PENDING_IGNORED_KEYS
from meshpacs.dicom.scp import worklist_files
from meshpacs.dicom.scp.accepted_association import ReceivedQuery
from meshpacs.dicom.scp.c_find import find_failure, send_final, send_rows
from meshpacs.dicom.scp.worklist_values import with_modality_codes
from meshpacs.node.core.config import Config
from meshpacs.node.core.home import Home
from meshpacs.node.worklist.mpps_status import Progress, State, read_progress
from meshpacs.query.matching import flat_matcher
from meshpacs.query.query import Rules

try:
    import fcntl
except ImportError:  # Windows, where wlmscpfs locks in another way
    fcntl = None  # type: ignore[assignment]


T = TypeVar("T")

SEARCH_S = 10.0
"""Seconds to read the folder, which may be on a network share that does not answer."""

STORE_WAITS_S = 2.0

SEARCH_THREADS = trio.CapacityLimiter(4)
"""Threads that read the folder. Separate from all others, which a hanging share must not block."""

LOCK_FILE = "lockfile"
"""Locked by wlmscpfs, and by programs that write for it, while they work in a folder."""

LOCK_S = 1.0
"""Seconds to wait for that lock. Then the files are read as they are."""

LOCK_POLL_S = 0.02
"""Seconds between two attempts to lock."""

FAULTS_PER_FILE = 20
"""Maximum invalid entries of one file that are listed.

A program tends to make the same mistake in all its entries.
"""

RULES = Rules(combined_datetime=True)
"""The ranges of start date and start time are one range (PS3.4 table K.6-1)."""

STEP_STATUS = 0x0040_0020


async def serve_worklist_find(
    worklist: "Worklist", received: ReceivedQuery, request: FindRequest
) -> None:
    """Answer a C-FIND."""
    association = received.association
    final = FindResponse(responded_id=request.message_id, sop_class=request.sop_class)
    unsent = b""
    try:
        wanted, steps = await with_timeout(partial(_search, worklist, received))
    except MeshError as fault:
        final = find_failure(final, fault, association.calling_title)
    else:
        status = PENDING_IGNORED_KEYS if wanted.unsupported else PENDING
        pending = replace(final, has_data=True, status=status)
        rows = (
            identifiers.write_worklist_match(
                wanted,
                step.record,
                worklist_files.dictionary_entry,
                explicit=received.context.explicit,
                charset=association.default_charset,
            )
            for step in steps
        )
        unsent = await send_rows(received, pending, rows)
        if received.operation.cancelled:
            final = replace(final, status=CANCELLED)
    association.counts["scheduled"] += 1
    await send_final(received, final, unsent)


async def scheduled_studies(worklist: "Worklist") -> list[Record]:
    """The entries of a worklist, for a waiting C-STORE; none if the folder does not answer."""
    with trio.move_on_after(STORE_WAITS_S), suppress(Unavailable):
        listing = await with_timeout(worklist.everything)
        return [step.record for step in listing.steps]
    return []


async def with_timeout(search: Callable[[], T]) -> T:
    """Search in a thread, which is abandoned if it takes too long."""
    with trio.move_on_after(SEARCH_S):
        return await trio.to_thread.run_sync(search, limiter=SEARCH_THREADS, abandon_on_cancel=True)
    raise Unavailable(
        "The worklist's folder was not read within {seconds:.0f} s.",
        "Check whether it is on a network share that does not answer.",
    ).format(seconds=SEARCH_S)


def _search(
    worklist: "Worklist", received: ReceivedQuery
) -> tuple[identifiers.WorklistIdentifier, list[worklist_files.Step]]:
    wanted = identifiers.read_worklist_identifier(
        received.identifier(worklist_files.vr_of), worklist_files.dictionary_entry
    )
    keys = with_modality_codes(wanted.keys)
    matches = flat_matcher(keys, RULES, worklist_files.dictionary_entry)
    steps = worklist.to_do(worklist.listing(received.association.called_title).steps)
    return wanted, [step for step in steps if matches(step.record)]


# ---------------------------------------------------------------- The folder


class Unusable(Frozen):
    """A file, or an entry or value in it, that cannot be used, and why."""

    file: Path
    what: str


class Listing(Frozen):
    """The content of a worklist."""

    steps: tuple[worklist_files.Step, ...] = ()
    """The scheduled steps, sorted by date, time and file."""
    unusable: tuple[Unusable, ...] = ()


Stamp = tuple[int, int]
"""A file's modification time and size."""


class Worklist(Mutable):
    """The worklist's folder. The methods block, so call them in threads."""

    folder: Path
    charset: str
    """The defined term of the character set of files that declare none."""
    entries_folder: Path | None = None
    """The folder of the entries that staff have made, which are for every modality."""
    performed_file: Path | None = None
    """The file of the steps that modalities have reported (MPPS)."""
    _cache: dict[Path, tuple[Stamp, Listing]] = field(default_factory=dict)

    @classmethod
    def of(cls, home: Home, config: Config) -> "Worklist":
        """The worklist of a node."""
        folder = config.worklist_folder(home.folder)
        return cls(folder, config.default_charset, home.scheduled, home.performed_steps)

    def progress(self, steps: Sequence[worklist_files.Step]) -> list[Progress]:
        """The progress of each step, as modalities have reported it by MPPS."""
        if self.performed_file is None or not self.performed_file.exists():
            return [Progress()] * len(steps)
        return read_progress(self.performed_file, [step.scheduled for step in steps])

    def to_do(self, steps: Sequence[worklist_files.Step]) -> list[worklist_files.Step]:
        """The given steps that have not ended, with their status (PS3.3 C.4.10)."""
        found = []
        for step, progress in zip(steps, self.progress(steps), strict=True):
            if not progress.state.final:
                status = step.item.get(STEP_STATUS) or ("SCHEDULED",)
                started = progress.state is State.IN_PROGRESS
                item = step.item | {STEP_STATUS: ("STARTED",) if started else status}
                found.append(
                    replace(step, record=step.record | {identifiers.SCHEDULED_STEPS: (item,)})
                )
        return found

    def listing(self, title: str) -> Listing:
        """The steps scheduled for modalities that call this node by this title.

        Raises:
            Unavailable: there are more than `MAX_WORKLIST_STEPS`, or the folder cannot be read.
        """
        return self._read((self.folder, self.folder / title))

    def everything(self) -> Listing:
        """The steps scheduled for any title. Raises the same errors as `listing`."""
        folders = [entry for entry in _entries(self.folder) if _is_folder(entry)]
        return self._read((self.folder, *folders))

    def problems(self) -> tuple[Problem, ...]:
        """The problems for `meshpacs status`."""
        try:
            if not self.everything().unusable:
                return ()
        except Unavailable as fault:
            return (Problem(Health.DEGRADED, fault.what, fault.mend),)
        what = "Modalities do not get the whole worklist, because some files cannot be used."
        return (Problem(Health.DEGRADED, what, "`meshpacs dicom worklist` says which, and why."),)

    def _read(self, folders: tuple[Path, ...]) -> Listing:
        steps: list[worklist_files.Step] = []
        unusable: list[Unusable] = []
        present = set()
        if self.entries_folder is not None and self.entries_folder not in folders:
            folders += (self.entries_folder,)
        for folder in folders:
            with _shared_lock(folder / LOCK_FILE):
                for file, stamp in _files(folder):
                    present.add(file)
                    found = self._read_file(file, stamp)
                    steps += found.steps
                    unusable += found.unusable
                    if len(steps) + len(unusable) > MAX_WORKLIST_STEPS:
                        raise Unavailable(
                            "The worklist has more than {limit} scheduled steps.",
                            "Remove completed steps and unusable files from {folder}.",
                        ).format(limit=MAX_WORKLIST_STEPS, folder=self.folder)
        # Copied first, because other threads read and change the cache at the same time.
        for file in list(self._cache):
            if file not in present and file.parent in folders:
                self._cache.pop(file, None)
        return Listing(tuple(sorted(steps, key=_order)), tuple(unusable))

    def _read_file(self, file: Path, stamp: Stamp) -> Listing:
        cached = self._cache.get(file)
        if cached is not None and cached[0] == stamp:
            return cached[1]
        try:
            steps, faults = worklist_files.read_steps(file, self.charset)
        except FileNotFoundError:
            return Listing()  # removed since the folder was listed
        except (OSError, MalformedIdentifier, LocalFault) as error:
            fault = unreadable_source(error) if isinstance(error, OSError) else error
            steps = ()
            faults = (fault.what,)
        if faults:
            # The file's name may be a patient's, so it is not logged.
            mend = "`meshpacs dicom worklist` says which file it is."
            log.warning("worklist_file_kept_out", what=faults[0], mend=mend)
        found = Listing(steps, tuple(Unusable(file, what) for what in faults[:FAULTS_PER_FILE]))
        self._cache[file] = (stamp, found)
        return found


def _order(step: worklist_files.Step) -> tuple[str, str, str]:
    date, start = (
        str(next(iter(step.item.get(tag, ())), ""))
        for tag in (worklist_files.START_DATE, worklist_files.START_TIME)
    )
    return date, start, str(step.file)


def _files(folder: Path) -> list[tuple[Path, Stamp]]:
    """The `*.wl` and `*.json` files of a folder, by name."""
    found = []
    for file in _entries(folder):
        if file.suffix.lower() not in (".wl", ".json"):
            continue
        try:
            status = file.stat()
            if S_ISREG(status.st_mode):
                found.append((file, (status.st_mtime_ns, status.st_size)))
        except FileNotFoundError:
            pass  # removed since the folder was listed
        except OSError:
            found.append((file, (0, 0)))  # reading it will fail with the same error
    return found


def _is_folder(entry: Path) -> bool:
    with suppress(OSError):
        return entry.is_dir()
    return False


def _entries(folder: Path) -> list[Path]:
    """The entries of a folder, by name; none if it does not exist.

    Raises:
        Unavailable: it cannot be read. An empty worklist would be a wrong answer.
    """
    try:
        return sorted(folder.iterdir(), key=os.fspath)
    except (FileNotFoundError, NotADirectoryError):
        return []
    except OSError as error:
        raise Unavailable(
            "The worklist's folder {folder} cannot be read: {cause}.",
            "Check that it is there and that the node's user may read it.",
        ).format(folder=folder, cause=error.strerror) from error


@contextmanager
def _shared_lock(lock: Path) -> Iterator[None]:
    """Hold the folder's lock together with other readers, if it has a lock file."""
    try:
        handle = lock.open("rb")
    except OSError:
        yield
        return
    with handle:
        until_s = time.monotonic() + LOCK_S
        while fcntl is not None:
            if _try_lock(handle) or time.monotonic() > until_s:
                break
            time.sleep(LOCK_POLL_S)
        yield


def _try_lock(handle: BinaryIO) -> bool:
    """Take a lock of `fcntl`, as wlmscpfs does, and one of `flock`, as scripts do.

    On Linux the two do not see each other. Returns False if a writer has one.
    """
    try:
        if hasattr(fcntl, "F_OFD_SETLK"):  # the other kind ends when any thread closes the file
            fcntl.fcntl(
                handle, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_RDLCK, 0, 0, 0, 0)
            )
        else:
            fcntl.lockf(handle, fcntl.LOCK_SH | fcntl.LOCK_NB)
        fcntl.flock(handle, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:  # any other error says that the file system has no locks
        return not isinstance(error, BlockingIOError | PermissionError)
    return True
