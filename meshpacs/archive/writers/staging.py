"""Stores fetched instances durably and resumably, but invisibly until the fetch is complete.

A fetch writes into a stage, which is named by the selection that is fetched. `adopt_selection` then
makes all its instances visible in one transaction.

An instance is received in chunks of up to 1 MiB, in any order. If it has several, its file stays
when the fetch ends early: the next fetch hashes it again and continues after the last of its
leading intact chunks. An instance of one chunk is fetched again.

The names of staged files are made durable only when the selection is adopted, once for each folder.
Until then a power cut may take some of them; the next start drops their rows, and they are fetched
again.
"""

import hashlib
import shutil
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Lock, Semaphore
from typing import BinaryIO

from meshpacs.archive.context import Storage
from meshpacs.archive.deletion import remove_unused_contents
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index import writer
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header, header_of, pack, unpack
from meshpacs.archive.versions.conflicts import settle
from meshpacs.archive.writers import instance_writer
from meshpacs.archive.writers.instance_writer import scan_file
from meshpacs.common.c_library import start_writeback
from meshpacs.common.clock import wall_us
from meshpacs.common.disk import disk_fault, disk_faults, open_private, remove_file, write_all
from meshpacs.common.errors import PeerFault, Reason, Refused
from meshpacs.common.ids import Digest
from meshpacs.common.instances import (
    DIGEST_BYTES,
    Content,
    InstanceEntry,
    content_root,
    is_leaf,
    leaf_count,
)
from meshpacs.common.limits import LEAF_BYTES, MAX_INSTANCE_BYTES
from meshpacs.common.structs import Frozen
from meshpacs.dataset.byte_stream import memory_reader

WRITERS = 3
"""Threads that may write into one stage at the same time.

With a single thread, instances of several chunks were received at three quarters of the speed: each
step waits for the event loop, which holds the GIL.
"""


class WrongLeaf(PeerFault):
    """A chunk or leaf list does not match the content's root; none of it was written."""


class ReceivedLeaf(Frozen):
    """One chunk of an instance, received from a member and not yet verified."""

    entry: InstanceEntry
    data: instance_writer.Buffer
    came_from: str
    """The name of the member that has sent the chunk."""
    index: int = 0
    """The number of the chunk, from 0."""


class AdoptReport(Frozen):
    """The result of adopting a selection."""

    stored: int
    unchanged: int
    conflicts: tuple[InstanceEntry, ...]
    """Instances kept inactive, because other content has their SOP Instance UID here."""
    bytes: int
    """Size of the instances stored."""
    studies: tuple[str, ...]


class Stage:
    """The instances that one fetch has received.

    `WRITERS` threads may `write` at the same time, while others `begin` instances and one makes
    complete ones durable with `commit`.
    """

    def __init__(self, storage: Storage, selection: str, study_uid: str) -> None:
        """Open the stage of this selection, or create it.

        It exists until it is adopted or discarded. All instances must belong to `study_uid`, unless
        that is empty.
        """
        self.selection = selection
        self.study_uid = study_uid
        self.folder = stage_folder(storage, selection)
        self.storage = storage
        self._incomplete: dict[Digest, PartialInstance] = {}
        self._complete: list[tuple[PartialInstance, writer.WrittenInstance]] = []
        """Instances that are written and not durable yet."""
        self._lock = Lock()
        """Protects `_complete`."""
        self._writers = Semaphore(WRITERS)
        self._closing = Lock()
        """Serializes `close`: two threads that each took a part of `_writers` would deadlock."""

        def register(tx: IndexTransaction) -> None:
            tx.con.execute("INSERT OR IGNORE INTO stages VALUES (?, ?)", (selection, wall_us()))

        storage.index.write(register)
        with disk_faults(self.folder):
            self.folder.mkdir(exist_ok=True)

    def entries(self) -> tuple[InstanceEntry, ...]:
        """The durable instances, in the order in which they were received."""
        rows = self.storage.index.fetch_all(
            "SELECT record, transfer_syntax, size_bytes, root"
            " FROM staged JOIN contents USING (content) WHERE selection = ? ORDER BY staged",
            self.selection,
        )
        return tuple(
            writer.entry_of(header_of(unpack(record)), Content(syntax, size, Digest(root)))
            for record, syntax, size, root in rows
        )

    def partial(self, root: Digest) -> int:
        """The number of chunks that an earlier fetch may have left of a content.

        `begin` verifies them.
        """
        found = 0
        with suppress(OSError):
            for path in self.folder.glob(f"{root.hex()}-*.part"):
                found = max(found, path.stat().st_size // LEAF_BYTES)
        return found

    def begin(self, entry: InstanceEntry, leaves: bytes, came_from: str) -> int:
        """Begin or resume an instance of several chunks, before any of them is written.

        `leaves` is its leaf list. Returns how many leading chunks are already here.

        Raises:
            WrongLeaf: the leaf list does not fit the content's root.
            Refused: no instance can be what the entry says.
        """
        instance = PartialInstance(self, entry, came_from, leaves)
        present = instance.resume()
        self._incomplete[entry.root] = instance
        return present

    def write(self, received: Sequence[ReceivedLeaf]) -> tuple[Refused | WrongLeaf | None, ...]:
        """Verify chunks and write them. `commit` then makes the completed instances durable.

        Returns the fault of each chunk, or None. Nothing remains of a wrong chunk or a refused
        instance.
        """
        faults: list[Refused | WrongLeaf | None] = []
        blobs = self.storage.blobs
        with disk_faults(blobs.folder):
            blobs.space.require(sum(len(leaf.data) for leaf in received))
        with self._writers:
            for leaf in received:
                try:
                    self._write(leaf)
                except (Refused, WrongLeaf) as fault:
                    faults.append(fault.with_traceback(None))  # which references the batch
                else:
                    faults.append(None)
        return tuple(faults)

    def _write(self, leaf: ReceivedLeaf) -> None:
        root = leaf.entry.root
        instance = self._incomplete.get(root)
        if instance is None:
            instance = PartialInstance(self, leaf.entry, leaf.came_from)
            self._incomplete[root] = instance
        if instance.write_leaf(leaf.index, leaf.data):
            del self._incomplete[root]
            written = instance.finish(leaf.data)
            with self._lock:
                self._complete.append((instance, written))

    def commit(self) -> None:
        """Make all complete instances durable, in one commit.

        Raises:
            MeshError: the disk is full or failing; none of them is durable.
        """
        complete = self._take_complete()

        def add(tx: IndexTransaction) -> None:
            for _, written in complete:
                self._add(tx, written)

        try:
            for instance, _ in complete:
                instance.make_durable()
            if complete:
                self.storage.index.write(add)
        except BaseException:
            _close(instance for instance, _ in complete)
            raise

    def _add(self, tx: IndexTransaction, written: writer.WrittenInstance) -> None:
        header = written.header
        content = writer.add_content(tx, self.storage.blobs, written, staged=True)
        tx.con.execute(
            "INSERT OR IGNORE INTO staged (selection, sop_uid, content, came_from, record)"
            " VALUES (?, ?, ?, ?, ?)",
            (self.selection, header.sop_uid, content, written.came_from, pack(header.record)),
        )

    def close(self) -> None:
        """Close all files. Uncommitted data is removed, except chunks of large instances.

        Waits for threads that write: closing a file under a write could give its number to another
        file, which the write then damages.
        """
        _close(instance for instance, _ in self._take_complete())
        with self._closing, ExitStack() as all_writers:
            for _ in range(WRITERS):
                all_writers.enter_context(self._writers)
            incomplete, self._incomplete = self._incomplete, {}
            _close([*incomplete.values(), *(instance for instance, _ in self._take_complete())])

    def _take_complete(self) -> list[tuple["PartialInstance", writer.WrittenInstance]]:
        with self._lock:
            complete, self._complete = self._complete, []
        return complete


def _close(instances: Iterable["PartialInstance"]) -> None:
    with ExitStack() as stack:  # closes all, even if one fails
        for instance in instances:
            stack.callback(instance.close)


class PartialInstance:
    """An instance of a stage that is still being written. Its first chunk creates its file."""

    def __init__(
        self, stage: Stage, entry: InstanceEntry, came_from: str, leaves: bytes = b""
    ) -> None:
        """`leaves` is the instance's leaf list, if it has several chunks.

        Raises:
            Refused: no instance can be what the entry says, whatever its leaves are.
            WrongLeaf: the leaf list does not fit the content's root.
        """
        if entry.size_bytes > MAX_INSTANCE_BYTES:
            raise Refused(Reason.TOO_LARGE, "An instance is larger than {limit} bytes.").format(
                limit=MAX_INSTANCE_BYTES
            )
        self._stage = stage
        self._entry = entry
        self._came_from = came_from
        self._blobs = stage.storage.blobs
        self._count = leaf_count(entry.size_bytes)
        self._announced = instance_writer.AnnouncedInstance(
            entry.sop_class, entry.sop_uid, entry.transfer_syntax
        )
        self._preface = instance_writer.announced_preface(self._announced)
        if self._count > 1 and (
            len(leaves) != self._count * DIGEST_BYTES
            or content_root(entry.size_bytes, leaves) != entry.root
        ):
            raise WrongLeaf("The chunk hashes do not match the instance's root hash.")
        self._leaves = leaves
        self._missing = set(range(self._count))
        """The numbers of the chunks that are not written yet."""
        self._lock = Lock()
        self._path = stage.folder
        # The file of a single chunk is written to `arriving/` instead.
        if self._count > 1:
            name = BlobName(entry.root, entry.transfer_syntax, fetched=True)
            self._path /= f"{name.file}.part"
        self._file: BinaryIO | None = None

    def resume(self) -> int:
        """Verify the chunks that an earlier fetch left; returns how many leading ones are intact.

        The last chunk is never among them: it is always fetched, so that `write_leaf` completes the
        instance.
        """
        present = 0
        with (
            disk_faults(self._blobs.folder),
            suppress(FileNotFoundError),
            open_private(self._path, "r+b") as file,
        ):
            if file.read(len(self._preface)) == self._preface:
                while present < self._count - 1 and self._is_leaf(present, file.read(LEAF_BYTES)):
                    present += 1
            file.truncate(len(self._preface) + present * LEAF_BYTES)
        self._missing = set(range(present, self._count))
        return present

    def _is_leaf(self, index: int, data: instance_writer.Buffer) -> bool:
        return is_leaf(self._entry.content, self._leaves, index, data)

    def write_leaf(self, index: int, data: instance_writer.Buffer) -> bool:
        """Verify one chunk and write it; returns whether the instance is complete.

        Several threads may write chunks of one instance.

        Raises:
            WrongLeaf: the content has no such leaf; nothing was written.
        """
        if index not in self._missing or not self._is_leaf(index, data):
            raise WrongLeaf(f"Chunk {index} does not match the instance's root hash.")
        with self._lock:
            with disk_faults(self._blobs.folder):
                if self._file is None:
                    self._file = self._open()
                if index:
                    self._file.seek(len(self._preface) + index * LEAF_BYTES)
                    write_all(self._file, data)
                else:
                    self._file.seek(0)
                    write_all(self._file, self._preface, data)
            self._missing.remove(index)
            return not self._missing

    def _open(self) -> BinaryIO:
        if self._count == 1:
            self._path, file = self._blobs.new_file()
            return file
        with suppress(FileExistsError):
            return open_private(self._path, "x+b")
        return open_private(self._path, "r+b")

    def finish(self, last: instance_writer.Buffer) -> writer.WrittenInstance:
        """Read the header of a complete instance, and check it against the entry.

        `last` is the chunk written last. If it is the only one, the header is read from it and not
        from the file.

        Raises:
            Refused: the header does not fit the entry; nothing of the instance remains.
        """
        assert self._file is not None, "chunks were written"
        storage = self._stage.storage
        content = self._entry.content
        offset = len(self._preface)
        try:
            if self._count == 1:
                header = instance_writer.scan_data(
                    storage, memory_reader(last), content, self._announced
                )
            else:
                header = scan_file(storage, self._file, offset, content, self._announced)
            self._check(header)
        except Refused:
            self.close()
            remove_file(self._path, missing_ok=True)
            raise
        except OSError as error:
            self.close()
            raise disk_fault(error, self._blobs.folder) from error
        start_writeback(self._file.fileno())
        return writer.WrittenInstance(
            header, content, self._leaves, offset, self._path, own=False, came_from=self._came_from
        )

    def _check(self, header: Header) -> None:
        entry = self._entry
        study_uid = self._stage.study_uid
        uids = (header.sop_uid, header.sop_class, header.series_uid)
        if uids != (entry.sop_uid, entry.sop_class, entry.series_uid) or (
            study_uid and header.study_uid != study_uid
        ):
            raise Refused(
                Reason.MISMATCH,
                "The instance is not the one that its manifest lists.",
                "The member that signed the manifest is at fault.",
            )

    def make_durable(self) -> None:
        """Wait until the disk has the file."""
        assert self._file is not None, "chunks were written"
        with disk_faults(self._blobs.folder):
            self._blobs.make_durable(self._file)

    def close(self) -> None:
        """Close the file. It is kept for the next fetch if the instance has several chunks."""
        if self._file is not None:
            self._file.close()
            if self._count == 1:
                with suppress(OSError):  # the next start removes it
                    remove_file(self._path, missing_ok=True)


def stage_folder(storage: Storage, selection: str) -> Path:
    """The folder of a selection's partial files. Its name is hashed, as it may hold anything."""
    return storage.blobs.staging / hashlib.sha256(selection.encode()).hexdigest()[:32]


def adopt_selection(storage: Storage, selection: str, *, partial: bool) -> AdoptReport:
    """Make all instances of a stage visible in one transaction, and remove the stage.

    `partial` means that the selection is only a part of its study, which `Archive.partial_studies`
    then lists.
    """

    def adopt(tx: IndexTransaction) -> list[tuple[writer.StoreOutcome, InstanceEntry, str]]:
        rows = tx.con.execute(
            "SELECT record, content, came_from, root, transfer_syntax, size_bytes"
            " FROM staged JOIN contents USING (content) WHERE selection = ? ORDER BY staged",
            (selection,),
        ).fetchall()
        adopted = []
        # One path for each folder: one for each instance takes a fifth of the time.
        one_of_each = {root[0]: (root, syntax) for *_, root, syntax, _ in rows}
        for root, syntax in one_of_each.values():
            name = BlobName(Digest(root), syntax, fetched=True)
            tx.folders[storage.blobs.path(name).parent] = None
        for record, content, came_from, root, syntax, size in rows:
            header = header_of(unpack(record))
            outcome = writer.add_row(tx, header, content, own=False, came_from=came_from)
            entry = writer.entry_of(header, Content(syntax, size, Digest(root)))
            adopted.append((outcome, entry, header.study_uid))
        tx.con.execute("DELETE FROM staged WHERE selection = ?", (selection,))
        tx.con.execute("DELETE FROM stages WHERE selection = ?", (selection,))
        for study_uid in dict.fromkeys(study for _, _, study in adopted):
            if partial:
                tx.con.execute("INSERT OR IGNORE INTO partial_studies VALUES (?)", (study_uid,))
            else:
                tx.con.execute("DELETE FROM partial_studies WHERE study_uid = ?", (study_uid,))
        return adopted

    adopted = storage.index.write(adopt)
    shutil.rmtree(stage_folder(storage, selection), ignore_errors=True)
    conflicts = [entry for outcome, entry, _ in adopted if outcome is writer.StoreOutcome.CONFLICT]
    equal = settle(storage, [(entry.sop_uid, entry.content) for entry in conflicts])
    stored = [entry for outcome, entry, _ in adopted if outcome is writer.StoreOutcome.STORED]
    return AdoptReport(
        len(stored),
        len(adopted) - len(stored) - len(conflicts) + len(equal),
        tuple(entry for entry in conflicts if (entry.sop_uid, entry.content) not in equal),
        sum(entry.size_bytes for entry in stored),
        tuple(dict.fromkeys(study for _, _, study in adopted)),
    )


def discard_selection(storage: Storage, selection: str) -> None:
    """Remove a stage and the contents that nothing else uses."""

    def discard(tx: IndexTransaction) -> None:
        rows = tx.con.execute("SELECT content FROM staged WHERE selection = ?", (selection,))
        contents = [content for (content,) in rows.fetchall()]
        tx.con.execute("DELETE FROM staged WHERE selection = ?", (selection,))
        tx.con.execute("DELETE FROM stages WHERE selection = ?", (selection,))
        remove_unused_contents(tx, storage.blobs, contents)

    storage.index.write(discard)
    shutil.rmtree(stage_folder(storage, selection), ignore_errors=True)
