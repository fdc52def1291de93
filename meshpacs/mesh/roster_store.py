"""Stores the roster and the members' highest boot numbers durably.

The engine's effects KeepRoster and KeepBoot only add to lists in memory. One task writes these to
the disk in a worker thread, so that the task that runs the engine never waits for a disk. A task
that may continue only when its change is durable (an admission) awaits `settled`.
"""

import zlib
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import Literal

import trio

from meshpacs.common.disk import remove_file, sync_file, sync_folder, write_durably
from meshpacs.common.errors import Damaged, LocalFault, MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.logger import log
from meshpacs.common.structs import Component, Mutable
from meshpacs.mesh.protocol.messages import RosterItems

MAGIC = b"meshpacs/roster/1\n"

RETRY_S = 5.0
"""Seconds until a failed write is repeated."""

SLACK_BYTES = 1024 * 1024
"""The log is rewritten when it is larger than twice the roster plus this. Half of it is enough for
the renewed records of 1,000 members."""

Kind = Literal["entry", "admission", "record"]
KINDS: tuple[Kind, ...] = ("entry", "admission", "record")

MARK = 255
"""The kind of the record that begins each append. It holds its own file position, in 8 bytes."""

MARK_HEAD = (8).to_bytes(4, "big") + bytes([MARK])
MARK_BYTES = len(MARK_HEAD) + 8 + 4


class RosterLog(Mutable):
    """The file `roster.log`. Each record has a length, a kind, signed bytes and a CRC-32.

    The checksums find records that were not written completely. Each append begins with a mark, and
    begins only when the one before is durable. So an invalid record without a mark after it belongs
    to the last append, of which a power cut can have kept any sectors from the disk. An invalid
    record with a mark after it was durable once: the file is damaged.
    """

    path: Path
    valid_bytes: int | None = None
    """Length of the file without a failed append; None before the first append."""

    def read(self, *, may_repair: bool = True) -> tuple[list[tuple[Kind, bytes]], str]:
        """Return all records in order, and a warning if the last append is incomplete.

        After a crash only the last append can be incomplete, and no task has relied on it yet. Its
        bytes are moved to a file beside the log, in case the cause was not a crash. Without
        `may_repair` the file stays as it is, so that a running node may be appending to it.

        Raises:
            Damaged: the file is not a roster log, or a record before the last append is invalid.
        """
        try:
            data = self.path.read_bytes()
        except FileNotFoundError:
            return [], ""
        if not data.startswith(MAGIC):
            if not MAGIC.startswith(data):
                raise self._damaged()
            if may_repair:
                remove_file(self.path)
            return [], ""
        records: list[tuple[Kind, bytes]] = []
        at = len(MAGIC)
        while at < len(data):
            # 4 bytes of length, 1 of kind, the content, 4 of checksum
            end = at + 9 + int.from_bytes(data[at : at + 4], "big")
            payload = data[at + 4 : end - 4]
            if zlib.crc32(payload).to_bytes(4, "big") != data[end - 4 : end]:
                if _has_mark(data, at + 1):
                    raise self._damaged()
                return records, self._move_aside(data, at) if may_repair else ""
            if payload[0] < len(KINDS):
                records.append((KINDS[payload[0]], payload[1:]))
            elif payload[0] != MARK:
                raise self._damaged()
            at = end
        return records, ""

    def append(self, records: Iterable[tuple[Kind, bytes]]) -> None:
        """Add records durably. A failed append is removed again.

        If the disk does not allow that either, the next append removes it first. Otherwise the log
        would seem to be damaged at the next start.
        """
        # Unbuffered, because `truncate` would first write again what a full disk did not take.
        with self.path.open("ab", buffering=0) as file:
            before = file.tell()
            if self.valid_bytes is not None and self.valid_bytes < before:
                before = file.truncate(self.valid_bytes)
            self.valid_bytes = before
            created = not before
            data = _encode_append(before, records)
            try:
                left = memoryview(data)
                while left:
                    left = left[file.write(left) :]
                sync_file(file.fileno())
            except OSError:
                with suppress(OSError):
                    file.truncate(before)
                raise
            self.valid_bytes = before + len(data)
        if created:
            sync_folder(self.path.parent)

    def rewrite(self, records: Iterable[tuple[Kind, bytes]]) -> None:
        """Replace the log by these records; a crash leaves either the old or the new log."""
        data = _encode_append(0, records)
        data += _mark(len(data))  # all of it is durable, so an invalid record is damage
        before = self.path.stat().st_ino
        try:
            write_durably(self.path, bytes(data))
        finally:
            # If only the folder could not be made durable, the new log is in use all the same.
            if self.path.stat().st_ino != before:
                self.valid_bytes = len(data)

    def size_bytes(self) -> int:
        """Return the length of the file."""
        return self.path.stat().st_size if self.path.exists() else 0

    def _move_aside(self, data: bytes, size: int) -> str:
        torn = self.path.with_name(self.path.name + ".torn")
        write_durably(torn, data[size:])
        with self.path.open("r+b") as file:
            file.truncate(size)
            sync_file(file.fileno())
        return (
            f"The last {len(data) - size} bytes of {self.path.name} were torn, as after a crash. "
            f"They are in {torn.name} now."
        )

    def _damaged(self) -> Damaged:
        return Damaged(
            "The membership log {path} is damaged.",
            "Restore it from a backup of any age; newer entries come from other members. Without a "
            "backup, ask for a new invite and join with another --home.",
        ).format(path=self.path)


def _encode_append(at: int, records: Iterable[tuple[Kind, bytes]]) -> bytearray:
    """Return the bytes of one append at this position of the file."""
    data = bytearray(b"" if at else MAGIC)
    data += _mark(at + len(data))
    for kind, signed in records:
        data += _encode_record(KINDS.index(kind), signed)
    return data


def _encode_record(kind: int, content: bytes) -> bytes:
    payload = bytes([kind]) + content
    return len(content).to_bytes(4, "big") + payload + zlib.crc32(payload).to_bytes(4, "big")


def _mark(at: int) -> bytes:
    return _encode_record(MARK, at.to_bytes(8, "big"))


def _has_mark(data: bytes, start: int) -> bool:
    """Whether an append begins at `start` or later."""
    at = data.find(MARK_HEAD, start)
    while at >= 0:
        if data[at : at + MARK_BYTES] == _mark(at):
            return True
        at = data.find(MARK_HEAD, at + 1)
    return False


def with_kinds(
    entries: Iterable[bytes], admissions: Iterable[bytes], records: Iterable[bytes]
) -> list[tuple[Kind, bytes]]:
    """Roster items as the records of a `RosterLog`."""
    return [
        (kind, signed)
        for kind, items in zip(KINDS, (entries, admissions, records), strict=True)
        for signed in items
    ]


class RosterStore(Component):
    """Collects changes without waiting; its task writes them to the disk.

    `_keep_boots` is called in a worker thread; `_everything` returns the current roster.
    """

    _log: RosterLog
    _keep_boots: Callable[[Mapping[NodeId, int]], None]
    _everything: Callable[[], RosterItems]

    def __post_init__(self) -> None:
        # How much of the log is obsolete is known only after it was rewritten once.
        self._rewrite_at = SLACK_BYTES
        self._records: list[tuple[Kind, bytes]] = []
        """Items that are not written yet; at most twice the roster."""
        self._boots: dict[NodeId, int] = {}
        """Boot numbers that are not written yet; at most one for each member."""
        self._append_lock = Lock()
        self._rewrite_lock = trio.Lock()
        self._not_in_roster: list[tuple[Kind, bytes]] = []
        """Items that `write_ahead` has written, and that are not merged into the roster yet."""
        self._changes = 0
        self._written = 0
        """How many of the changes are durable."""
        self._change = trio.Event()
        self._write_ended = trio.Event()
        self.problem: MeshError | None = None
        """Why the last write failed. It is cleared when a write succeeds."""

    def keep_roster(
        self, entries: Iterable[bytes], admissions: Iterable[bytes], records: Iterable[bytes]
    ) -> None:
        """Add signed items of the roster."""
        self._records += with_kinds(entries, admissions, records)
        self._notify_writer()

    async def write_ahead(self, kind: Kind, signed: bytes) -> None:
        """Write one item durably before it is merged into the roster. Shielded from cancellation.

        Raises:
            LocalFault: it could not be written; nothing of it is stored.
        """
        async with self._rewrite_lock:  # otherwise a rewritten log could lack it
            try:
                await trio.to_thread.run_sync(self._append, [(kind, signed)])
            except OSError as error:
                raise self._write_error(error) from error
            self._not_in_roster.append((kind, signed))

    def keep_boot(self, node: NodeId, boot: int) -> None:
        """Set the highest boot number of a member."""
        self._boots[node] = boot
        self._notify_writer()

    async def settled(self) -> None:
        """Wait until all changes so far are durable.

        Raises:
            LocalFault: they could not be written; they stay in memory, and writing is repeated.
        """
        target = self._changes
        while self._written < target:
            await self._write_ended.wait()
            if self.problem is not None and self._written < target:
                raise self.problem

    async def run(self) -> None:
        """Write changes in their order until cancelled."""
        while True:
            await self._change.wait()
            self._change = trio.Event()
            changes = self._changes
            records = self._records
            self._records = []
            boots = self._boots
            self._boots = {}
            try:
                await trio.to_thread.run_sync(self._write, records, boots)
            except (OSError, MeshError) as error:
                self._records = records + self._records
                current = self._current_records()
                if len(self._records) > 2 * len(current):  # node records were renewed meanwhile
                    self._records = current
                self._boots = boots | self._boots
                self.problem = self._write_error(error)
                log.warning("ledger_failed", cause=type(error).__name__)
                self._notify()
                with trio.move_on_after(RETRY_S):
                    await self._change.wait()
                self._change.set()
            else:
                self.problem = None
                self._written = changes
                self._notify()
                await self._rewrite_if_long()

    def _write(self, records: list[tuple[Kind, bytes]], boots: Mapping[NodeId, int]) -> None:
        if records:
            self._append(records)
            records.clear()  # otherwise a failure below would write them twice
        if boots:
            self._keep_boots(boots)

    async def _rewrite_if_long(self) -> None:
        """Rewrite the log when most of it is node records that newer ones have replaced.

        Changes that are added meanwhile may be in the new log twice, which does no harm. If writing
        fails, the old log stays in use.
        """
        try:
            if self._log.size_bytes() < self._rewrite_at:
                return
            async with self._rewrite_lock:
                await trio.to_thread.run_sync(self._log.rewrite, self._current_records())
            size = self._log.size_bytes()
        except OSError as error:
            log.warning("ledger_not_shortened", cause=type(error).__name__)
            self._rewrite_at += SLACK_BYTES
        else:
            self._rewrite_at = 2 * size + SLACK_BYTES
            log.info("ledger_shortened", bytes=size)

    def _current_records(self) -> list[tuple[Kind, bytes]]:
        roster = self._everything()
        known = with_kinds(roster.entries, roster.admissions, roster.records)
        self._not_in_roster = [record for record in self._not_in_roster if record not in known]
        return known + self._not_in_roster

    def _append(self, records: list[tuple[Kind, bytes]]) -> None:
        with self._append_lock:
            self._log.append(records)

    def _write_error(self, error: OSError | MeshError) -> LocalFault:
        return LocalFault(
            "The roster could not be written to {path}: {error}",
            "Check whether the disk is full or read-only.",
        ).format(path=self._log.path.parent, error=error)

    def _notify_writer(self) -> None:
        self._changes += 1
        self._change.set()

    def _notify(self) -> None:
        self._write_ended.set()
        self._write_ended = trio.Event()
