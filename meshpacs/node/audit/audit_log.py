"""The audit log: who has opened, sent, deleted or changed what, as DICOM audit messages.

Each line of a file such as `access/2026-12.jsonl` is one message of PS3.15 A.5 as JSON, with its
number and the digest of the previous line, which reveals removed or changed lines. Once a day all
members get the newest digest as a signed note, which reveals a rewritten log. The files name
patients, so only the node's user can read them.
"""

import hashlib
import os
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from itertools import chain, groupby, islice
from operator import eq
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import msgspec
import trio
from cachetools import FIFOCache

from meshpacs.archive.archive import Archive
from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.acting_user import ActingUser, acting_user
from meshpacs.common.backoff import Backoff
from meshpacs.common.disk import make_folder, sync_file, sync_folder, write_all
from meshpacs.common.errors import Damaged, MeshError, Unavailable
from meshpacs.common.ids import SECOND, Digest, Micros, NodeId
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId, may_be, parse_patient_id
from meshpacs.common.structs import Mutable
from meshpacs.common.workers import Worker
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    STUDY_INSTANCE_UID,
    Level,
    first_text,
)
from meshpacs.dataset.dates import DAY_US
from meshpacs.mesh.signed_notes.study_notes import Act, StudyNote
from meshpacs.node.audit.browsing import AuditFilter, Position
from meshpacs.node.audit.messages import (
    RESTRICTED_ELSEWHERE,
    UPLOADED,
    Entry,
    Event,
    access_view,
    audit_message,
    listing_of,
)
from meshpacs.node.audit.views import AccessCheckView, AccessView
from meshpacs.node.core.hooks import RemovedStudy
from meshpacs.node.patients.matching_priors import are_namesakes
from meshpacs.node.patients.person import patient_id_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.query import Query

T = TypeVar("T")

SAME_ACCESS_S = 3600
"""Further requests of one user for one study within this time belong to the same access."""

REMEMBERED = 20_000
"""Accesses of the last hour that are remembered to recognize repeats."""

WRITE_S = 1.0
"""Seconds in which entries are collected before they are written."""

WAITING = 50_000
"""Maximum entries queued while the disk hangs. Further entries are lost, which is logged."""

STUDIES_AT_ONCE = 100
"""Studies whose patients are looked up together."""

SHOWN = 10_000
"""Maximum entries that a search returns, the newest ones."""

RECENT = 20_000
"""The number of newest entries in which `local_recipients` looks, while a C-STORE waits."""

SENT_TO = "sent to the AE {title}"
"""The detail of an entry about a study that this node has sent by C-STORE."""

MATCHED = "relabelled by a match of name and birth date, and "
"""Precedes `SENT_TO` in a further entry, if nobody had confirmed the prior."""

BLOCK_BYTES = 256 * 1024
"""Bytes that are read at once from the end of a file."""

FIRST = "0" * 64
"""The previous digest of the log's first line."""

KEPT_US = 3 * 366 * DAY_US
"""How long entries must be kept (EU 2025/327, Article 9). Older files may be removed."""


class _Place(Mutable):
    """A line's position in the hash chain."""

    number: int = 0
    """The line number, starting at 1."""
    previous: str = ""
    """The digest of the line before."""


class LocalRecipients(NamedTuple):
    """The names of those at this clinic who have got a study."""

    users: set[str]
    """The users, API clients and AEs that have asked for it."""
    aes: set[str]
    """The AEs to which it was sent."""


class AuditLog:
    """The audit log of a running node."""

    def __init__(
        self,
        folder: Path,
        source: str,
        executor: ArchiveExecutor,
        notes: NoteStore,
        node: NodeId,
        may_name: Callable[[str], bool],
    ) -> None:
        """`source` names this node in the messages; `executor` knows the patients of studies.

        `may_name` says, in a worker thread, whether this clinic may know the patient of a study.
        """
        self._folder = folder
        self._source = source
        self._executor = executor
        self._notes = notes
        self._node = node
        self.may_name = may_name
        self._waiting: list[Entry] = []
        self._recent: FIFOCache[tuple[Event, ActingUser, str, str, str], float] = FIFOCache(
            REMEMBERED
        )
        self._newest: tuple[int, str] | None = None
        """Number and digest of the last line; None: the files must be read."""
        self._writing = threading.Lock()
        self._has_grown = True
        """Whether lines were written since the last signed digest."""
        self._signed_day = 0
        """The day since 1970 on which a digest was last signed, if that is known."""
        self.worker = Worker(
            "audit_log", self._keep_up, WRITE_S, delay_s=WRITE_S,
            retry_s=Backoff(WRITE_S, 10 * WRITE_S), on_stop=self.write, stop_s=WRITE_S,
        )  # fmt: skip

    def note(
        self,
        event: Event,
        study_uid: str = "",
        *,
        clinic: str = "",
        user: ActingUser | None = None,
        patient: PatientId | None = None,
        detail: str = "",
        failed: bool = False,
        at_us: Micros = 0,
    ) -> None:
        """Record an action of the acting user, or of a user of another clinic.

        `patient` is needed only if the study is no longer in the archive, and `at_us` only if the
        action happened earlier.
        """
        user = acting_user() if user is None else user
        if study_uid and (event in (Event.OPENED, Event.SENT) or detail == UPLOADED):
            key = (event, user, clinic, study_uid, detail)
            now_s = trio.current_time()
            known_s = self._recent.pop(key, -SAME_ACCESS_S)
            self._recent[key] = now_s
            if now_s - known_s < SAME_ACCESS_S:
                return
        at_us = at_us or int(datetime.now(UTC).timestamp() * 1_000_000)
        if len(self._waiting) >= WAITING:
            log.error("access_not_recorded", mend="Check the disk that holds the node's home.")
            return
        entry = Entry(event, at_us, user, clinic, study_uid, patient, detail, failed)
        self._waiting.append(entry)

    async def note_removed(self, study: RemovedStudy) -> None:
        """Note that a study was deleted or erased, or that its owner has restricted it."""
        event = Event.CHANGED if study.reason == RESTRICTED_ELSEWHERE else Event.DELETED
        self.note(event, study.uid, patient=study.patient, detail=study.reason)

    async def _keep_up(self) -> None:
        if not await self.write():
            raise Unavailable(
                "The audit log cannot be written.", "Check the disk that holds the node's home."
            )
        await self._sign_digest()

    async def write(self) -> bool:
        """Write the pending entries durably. False: after an error they stay pending."""
        # On cancellation the thread is abandoned: a hanging disk must not block the stop.
        return not self._waiting or await trio.to_thread.run_sync(
            self._write_waiting, abandon_on_cancel=True
        )

    def _write_waiting(self) -> bool:
        with self._writing:
            for month, group in groupby(self._waiting[:], key=_month):
                entries = tuple(group)
                try:
                    self._write(month, entries)
                except (OSError, MeshError) as error:
                    log.warning("access_record_waits", cause=type(error).__name__)
                    return False
                del self._waiting[: len(entries)]
        return True

    def _write(self, month: str, entries: Sequence[Entry]) -> None:
        studies = {entry.study_uid for entry in entries if entry.study_uid}
        patients = patients_of(self._executor.archive, studies)
        unnamed = {uid for uid in studies if not self.may_name(uid)}
        # `_newest` is None during the write, so that the files are read again after an error.
        (number, previous) = self._newest or self._read_newest()
        self._newest = None
        lines = []
        for entry in entries:
            number += 1
            patient = entry.patient or patients.get(entry.study_uid)
            patient = None if entry.study_uid in unnamed else patient
            message = audit_message(entry, self._source, patient)
            lines.append(msgspec.json.encode(message | {"number": number, "previous": previous}))
            previous = hashlib.sha256(lines[-1]).hexdigest()
        make_folder(self._folder)
        self._folder.chmod(0o700)
        # Append to the newest file even if the clock was set back, to keep the order of lines.
        newest_file = max([f"{month}.jsonl", *(file.name for file in self._files())])
        _append(self._folder / newest_file, b"\n".join(lines) + b"\n")
        sync_folder(self._folder)
        self._newest = number, previous
        self._has_grown = True

    def _files(self) -> list[Path]:
        return sorted(self._folder.glob("*.jsonl"))

    def _read_newest(self) -> tuple[int, str]:
        """Number and digest of the last line. Removes a torn line after it."""
        for file in reversed(self._files()):
            data = file.read_bytes()
            if data and not data.endswith(b"\n"):
                data = data[: data.rfind(b"\n") + 1]
                os.truncate(file, len(data))
            if data:
                line = data[data.rfind(b"\n", 0, -1) + 1 : -1]
                return _decoded(line, file, _Place).number, hashlib.sha256(line).hexdigest()
        return 0, FIRST

    # ------------------------------------------------------------ digests that members keep

    def _signed_digests(self) -> list[StudyNote]:
        """The notes in which this node has published digests of its log, the oldest first."""
        found = self._notes.table.disk.recorded(self._node)
        return sorted((signed.note for signed in found), key=lambda note: note.at_s)

    async def _sign_digest(self) -> None:
        """Give the newest digest to all members, once a day and if there are new entries."""
        day = self._notes.now_s * SECOND // DAY_US
        if not self._has_grown or day == self._signed_day:
            return

        def work() -> tuple[int, str]:
            """Return the newest line's number and digest; number 0 if there is nothing to sign."""
            with self._writing:
                number, digest = self._newest = self._newest or self._read_newest()
                self._has_grown = False
            signed = self._signed_digests()
            if signed and signed[-1].at_s * SECOND // DAY_US == day:
                self._signed_day = day
            elif not signed or signed[-1].about.hex() != digest:
                return number, digest
            return 0, digest

        number, digest = await trio.to_thread.run_sync(work, abandon_on_cancel=True)
        if number:
            about = Digest(bytes.fromhex(digest))
            await self._notes.write(Act.RECORDED, about, number=number)
            self._signed_day = day

    # ------------------------------------------------------------ reading

    async def who(self, patient_id: str, study_uid: str) -> tuple[AccessView, ...]:
        """The newest entries about a patient's studies or about one study, up to `SHOWN`.

        If neither is given, all entries match. The Patient ID may have an issuer:
        4711^^^CLINIC-NORTH.
        """
        number = parse_patient_id(patient_id) if patient_id else None
        await self.write()

        def work() -> tuple[AccessView, ...]:
            studies = {study_uid} if study_uid else self.studies_of(number)
            return self._search(studies, number, may_be)

        return await trio.to_thread.run_sync(work)

    async def about(
        self, studies: Collection[str], patient_id: PatientId | None
    ) -> tuple[AccessView, ...]:
        """The entries about these studies, and about exactly this Patient ID."""
        await self.write()
        return await trio.to_thread.run_sync(self._search, studies, patient_id, eq)

    def local_recipients(self, study_uid: str) -> LocalRecipients:
        """The users, clients and AEs here that have lately got a study. For worker threads."""
        entries = [
            (entry.event.meaning, entry.user.name, entry.detail)
            for entry in self._waiting[:]
            if entry.study_uid == study_uid
        ]
        encoded = msgspec.json.encode(study_uid)
        with suppress(OSError, Damaged):  # `check` reports it
            lines = chain.from_iterable(map(_lines_backwards, reversed(self._files())))
            for _, line in islice(lines, RECENT):
                if encoded in line:
                    view = access_view(_decoded(line, self._folder, dict[str, Any]))
                    entries.append((view.event, view.user, view.detail))
        sent_to = SENT_TO.format(title="")
        return LocalRecipients(
            users={user for event, user, _ in entries if event == Event.OPENED.meaning},
            aes={
                detail.removeprefix(sent_to)
                for _, _, detail in entries
                if detail.startswith(sent_to)
            },
        )

    async def recipients_of_match(self, one: StudyPatient, other: StudyPatient) -> tuple[str, ...]:
        """The AEs that have got a study of one of two namesakes as a matching prior."""
        if not are_namesakes(one, other):
            return ()
        prefix = MATCHED + SENT_TO.format(title="")
        ids = one.patient_id, other.patient_id
        await self.write()
        titles = (
            view.detail.removeprefix(prefix)
            for view in self._views([prefix])
            if view.detail.startswith(prefix) and PatientId(view.patient_id, view.issuer) in ids
        )
        return await trio.to_thread.run_sync(lambda: tuple(sorted(set(titles))))

    async def listings(self, owner: NodeId) -> tuple[AccessView, ...]:
        """The newest entries about members that have listed an owner's studies here."""
        await self.write()
        detail = listing_of(owner)
        found = (view for view in self._views([detail]) if view.detail.startswith(detail))
        return tuple(await trio.to_thread.run_sync(lambda: deque(found, maxlen=SHOWN)))

    def _search(
        self,
        studies: Collection[str],
        patient_id: PatientId | None,
        is_same: Callable[[PatientId, PatientId], bool],
    ) -> tuple[AccessView, ...]:
        """The newest entries about studies or a patient; all if neither is given."""
        texts, is_about = self._selection(studies, patient_id, is_same)
        return tuple(deque(filter(is_about, self._views(texts)), maxlen=SHOWN))

    def _selection(
        self,
        studies: Collection[str],
        patient_id: PatientId | None,
        is_same: Callable[[PatientId, PatientId], bool],
    ) -> tuple[list[str], Callable[[AccessView], bool]]:
        """Return a prefilter and the exact test for the entries about studies or a patient.

        The prefilter is a list of texts. Every matching line contains at least one of them.
        """

        def is_patient(view: AccessView) -> bool:
            found = PatientId(view.patient_id, view.issuer)
            return patient_id is not None and is_same(found, patient_id)

        texts = [] if patient_id is None else [patient_id.number]
        if texts:
            # While a study is not here, its patient is unknown. Another entry may name both.
            named = {view.study_uid for view in self._views(texts) if is_patient(view)}
            studies = {*studies, *named} - {""}
        texts += studies
        return texts, lambda view: not texts or view.study_uid in studies or is_patient(view)

    async def newest(
        self, wanted: AuditFilter, before: Position | None = None
    ) -> Iterator[tuple[Position, AccessView]]:
        """All entries that pass a filter, the newest first. Read them in a worker thread."""
        number = parse_patient_id(wanted.patient_id) if wanted.patient_id else None
        await self.write()

        def entries() -> Iterator[tuple[Position, AccessView]]:
            texts, is_about = self._selection(self.studies_of(number), number, may_be)
            texts = texts or wanted.texts()
            encoded = [msgspec.json.encode(text)[1:-1] for text in texts]
            for file in reversed(self._files()):
                if not wanted.may_be_in(file.stem) or (before and file.stem > before[0]):
                    continue
                end = before[1] if before and file.stem == before[0] else None
                for offset, line in _lines_backwards(file, end):
                    if any(text in line for text in encoded):
                        view = access_view(_decoded(line, file, dict[str, Any]))
                        if wanted.accepts(view) and is_about(view):
                            yield (file.stem, offset), view

        return entries()

    def _views(self, texts: Collection[str]) -> Iterator[AccessView]:
        """The entries that contain one of these texts; all if there are none.

        The others are not decoded, which would take ten times as long.
        """
        encoded = [msgspec.json.encode(text)[1:-1] for text in texts]
        for line, file in self._lines():
            if not encoded or any(text in line for text in encoded):
                yield access_view(_decoded(line, file, dict[str, Any]))

    def studies_of(self, patient_id: PatientId | None) -> set[str]:
        """The studies with a Patient ID that this clinic may read. For worker threads."""
        if patient_id is None:
            return set()
        returned = (STUDY_INSTANCE_UID, PATIENT_ID, ISSUER_OF_PATIENT_ID)
        query = Query(Level.STUDY, ((PATIENT_ID, (patient_id.number,)),), returned)
        rows = self._executor.archive.search(query).rows
        return {
            first_text(row.record, STUDY_INSTANCE_UID)
            for row in rows
            if may_be(patient_id_in(row.record), patient_id)
            and self.may_name(row.studies[0].study_uid)
        }

    def _lines(self) -> Iterator[tuple[bytes, Path]]:
        """All complete lines; the last one may be torn or still being written."""
        for path in self._files():
            with path.open("rb") as file:
                for line in file:
                    if line.endswith(b"\n"):
                        yield line[:-1], path

    async def check(self) -> AccessCheckView:
        """Check that no line was removed or changed, and that the published digests match lines."""
        await self.write()

        def work() -> AccessCheckView:
            signed = {note.about.hex(): note for note in self._signed_digests()}
            entries = 0
            first = 0
            broken = []
            previous = ""
            found: set[str] = set()
            for line, file in self._lines():
                place = _decoded(line, file, _Place)
                if previous and place.previous != previous:
                    broken.append(access_view(_decoded(line, file, dict[str, Any])).at_us)
                previous = hashlib.sha256(line).hexdigest()
                if previous in signed:
                    found.add(previous)
                entries += 1
                first = first or place.number
            kept_s = self._notes.now_s - KEPT_US // SECOND
            lost = (
                note.at_s * SECOND
                for digest, note in signed.items()
                if digest not in found and (note.at_s > kept_s or 0 < first <= note.number)
            )
            return AccessCheckView(entries, tuple(broken), previous, len(found), tuple(lost))

        return await trio.to_thread.run_sync(work)


def _lines_backwards(path: Path, end: int | None = None) -> Iterator[tuple[int, bytes]]:
    """The complete lines before an offset, with their offsets. The file is open only to read."""
    start = path.stat().st_size
    data = b""
    start = start if end is None else min(start, end)
    while start:
        size = min(start, BLOCK_BYTES)
        start -= size
        with path.open("rb") as file:
            file.seek(start)
            data = file.read(size) + data
        *lines, torn = data.split(b"\n")
        offset = start + len(data) - len(torn)
        data = lines.pop(0) + b"\n" if start and lines else b""  # it may begin in the next block
        for line in reversed(lines):
            offset -= len(line) + 1
            yield offset, line


def _decoded(line: bytes, file: Path, form: type[T]) -> T:
    try:
        return msgspec.json.decode(line, type=form)
    except msgspec.MsgspecError as error:
        raise Damaged(
            "{file} has a line that is not an audit message.", "Restore it from a backup."
        ).format(file=file) from error


def _month(entry: Entry) -> str:
    return datetime.fromtimestamp(entry.at_us / 1e6, UTC).strftime("%Y-%m")


def _append(path: Path, lines: bytes) -> None:
    """Append lines durably, or none of them if the disk is full."""
    handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    with os.fdopen(handle, "ab", buffering=0) as file:
        size = os.fstat(handle).st_size
        try:
            write_all(file, lines)
            sync_file(handle)
        except OSError:
            with suppress(OSError):
                os.ftruncate(handle, size)
            raise


def patient_of(archive: Archive, study_uid: str) -> PatientId | None:
    """The Patient ID of a study in this archive. Call it in a thread."""
    return patients_of(archive, [study_uid]).get(study_uid)


def patients_of(archive: Archive, studies: Collection[str]) -> dict[str, PatientId]:
    """The Patient IDs of several studies, batched because searches are slow."""
    found = {}
    returned = (STUDY_INSTANCE_UID, PATIENT_ID, ISSUER_OF_PATIENT_ID)
    for at in range(0, len(studies), STUDIES_AT_ONCE):
        uids = tuple(studies)[at : at + STUDIES_AT_ONCE]
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, uids),), returned)
        for row in archive.search(query).rows:
            found[first_text(row.record, STUDY_INSTANCE_UID)] = patient_id_in(row.record)
    return found
