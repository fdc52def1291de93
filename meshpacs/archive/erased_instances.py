"""`ErasedInstances`: erased instances, out of reach and restorable until they are deleted.

Hiding removes instances from the index, so that nothing finds, sends or counts them. Their files
stay in the folder `hidden/`, which nothing else reads, with a subfolder for each erased study.

An instance that is only in the bucket gets an empty file there, a placeholder. So hiding needs no
connection. Its object is deleted once it has been downloaded, or the placeholder is gone.
"""

import os
import shutil
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from sqlite3 import Connection
from threading import Lock
from typing import BinaryIO

import msgpack
import msgspec

from meshpacs.archive.context import Storage
from meshpacs.archive.deletion import forget_absent_instances, recount_study, remove_unused_contents
from meshpacs.archive.files.blob_store import COPY_BYTES, BlobName
from meshpacs.archive.hidden_versions import ImageVersions, image_versions, restore_versions
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import header_of, unpack
from meshpacs.archive.index.patient_and_study_rows import (
    choose_study_attributes,
    forget_removed_values,
)
from meshpacs.archive.index.reader import is_uploaded
from meshpacs.archive.index.reading_rows import ReadingRows, reading_rows, restore_reading
from meshpacs.archive.index.returned_instances import (
    RESTORED,
    Returned,
    note_erased_names,
    recover_returned,
    returned_studies,
    superseded,
)
from meshpacs.archive.index.writer import add_row
from meshpacs.archive.versions.comparison import senders
from meshpacs.archive.writers.instance_writer import InstanceWriter
from meshpacs.common import disk
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import MeshError, Refused
from meshpacs.common.ids import SECOND, Digest, Micros
from meshpacs.common.instances import Content
from meshpacs.common.structs import Frozen

NEVER_US = 2**63 - 1
"""A timestamp later than all others."""

EARLY_CLOCK_US = 300 * SECOND
"""A clock is wrong if it is earlier by so much than an erasure that this node has signed."""

OWN = "own-"
"""Name prefix of the hidden file of an instance that was received directly."""

FETCHED = "fetched-"
"""Name prefix of the hidden file of a fetched instance."""

MANIFESTS = "manifests"
"""The file with a hidden study's manifests, in case the index is lost."""

READING = "reading"
"""The file with a hidden study's `ReadingRows`, which the index drops with the study."""

VERSIONS = "versions"
"""The file with the `ImageVersions` of a study's hidden images, by SOP Instance UID."""


class _Row(Frozen):
    """An instance of a study, visible or an inactive version."""

    table: str
    number: int
    content: int
    sop_uid: str
    identity: Content
    name: BlobName
    own: bool


class ErasedInstances:
    """The folder `hidden/` of an archive. Call all methods in worker threads, one at a time."""

    def __init__(self, storage: Storage) -> None:
        """The folder `hidden/` is created when it is needed."""
        self._storage = storage
        self.folder = storage.blobs.images.hidden
        self._removing = Lock()
        """Prevents `fill` from bringing back a file that is being removed."""
        self.adding = Lock()
        """Held around `add`, which any thread may call, and while a subfolder is deleted."""
        self._returned: tuple[int, dict[str, list[Returned]]] = -1, {}
        """The result of `returned`, after the last transaction that it is known to include."""

    def names(self) -> tuple[str, ...]:
        """The names of the subfolders of `hidden/`, one for each erased study."""
        return tuple(path.name for path in _listed(self.folder))

    def count(self, name: str) -> int:
        """The number of instances hidden in the subfolder `name`."""
        return len(self._instances(name))

    def _instances(self, name: str) -> list[Path]:
        return [
            path
            for path in _listed(self.folder / name)
            if not any(record in path.name for record in (MANIFESTS, READING, VERSIONS))
        ]

    def files(self, name: str) -> dict[Digest, Path]:
        """The files hidden in the subfolder `name`, by the roots of their contents."""
        found = {}
        for path in _listed(self.folder / name):
            if blob := _blob_of(path):
                found[blob.root] = path
        return found

    def open(self, path: Path) -> BinaryIO:
        """Open a hidden file. For a placeholder, open its object in the bucket."""
        if not path.stat().st_size and (blob := _blob_of(path)):
            with suppress(FileNotFoundError):  # it is lost, or has just been downloaded
                return self._storage.blobs.open(blob)
        return disk.open_private(path, "rb")

    def paths_of(self, root: Digest, transfer_syntax: str) -> list[Path]:
        """The hidden files and placeholders of a content. Any thread may call this."""
        file = BlobName(root, transfer_syntax, fetched=False).file
        found = []
        self._storage.blobs.check_folder()
        for folder, prefix in product(_listed(self.folder), (OWN, FETCHED)):
            with suppress(FileNotFoundError, NotADirectoryError):
                (path := folder / f"{prefix}{file}").stat()
                found.append(path)
        return found

    def fill(self, placeholder: Path, file: Path) -> None:
        """Replace a placeholder or cached file with `file`, the downloaded object.

        If the placeholder is gone, `file` is removed instead. Any thread may call this.
        """
        with self._removing:
            if placeholder.exists():
                disk.replace_file(file, placeholder)
                self._storage.blobs.sync_folder(placeholder.parent)
        disk.remove_file(file, missing_ok=True)

    def manifests(self, name: str) -> list[bytes]:
        """The signed manifests that a study had when it was hidden under `name`, unverified."""
        try:
            found = msgpack.unpackb((self.folder / name / MANIFESTS).read_bytes())
            return [manifest for manifest in found if isinstance(manifest, bytes)]
        except (OSError, ValueError, TypeError):
            return []

    def note_erasure(self, study_uid: str, version: int, at_us: Micros | None = None) -> None:
        """Note that this node erases a study at all members, up to a version of its manifest.

        Instances received afterwards are new, whatever the clock says, and even if the archive
        still has them because another member lists them. Call this before the erasure is signed. If
        the index may be older than the erasure, call it later and pass the time of the erasure as
        `at_us`. The instances that have arrived since then count as returned. If the clock is
        earlier than the erasure, those that this process has received do. With a right clock the
        times decide, because a process that was resumed from a snapshot has received old ones, too.
        """
        with self._storage.index.reading() as con:
            if at_us is not None and knows_erasure(con, study_uid, version):
                return
        sent_by = {} if at_us is None else senders(self._storage, study_uid)

        def note(tx: IndexTransaction) -> None:
            con = tx.con
            now = wall_us()
            con.execute("INSERT OR IGNORE INTO erased VALUES (?)", (study_uid,))
            con.execute(
                "INSERT OR REPLACE INTO erased_versions VALUES (?, ?)", (study_uid, version)
            )
            of_study = "JOIN series USING (series) JOIN studies USING (study) WHERE study_uid = ?1"
            con.execute(
                "UPDATE instances SET arrived_us = 0 WHERE arrived_us NOT BETWEEN ?2 AND ?3"  # noqa: S608
                f" AND instance IN (SELECT instance FROM instances {of_study})",
                (study_uid, NEVER_US if at_us is None else at_us, now),
            )
            con.execute(
                "DELETE FROM returned_instances WHERE sop_uid IN"  # noqa: S608
                f" (SELECT sop_uid FROM instances {of_study} AND arrived_us = 0)",
                (study_uid,),
            )
            con.execute(
                "UPDATE conflicts SET arrived_us = 0 WHERE arrived_us > ?2"  # noqa: S608
                f" AND sop_uid IN (SELECT sop_uid FROM instances {of_study})",
                (study_uid, now),
            )
            if at_us is not None and at_us > now + EARLY_CLOCK_US:
                _date_after(con, study_uid, set(self._storage.received), at_us)
            recover_returned(con, sent_by)

        self._storage.index.write(note)

    def returned(self) -> dict[str, list[Returned]]:
        """The instances that were received again, by study. Any thread may call this.

        The index is read only after they have changed.
        """
        index = self._storage.index
        included, found = self._returned
        if included < index.last_return:
            _, included = index.transactions
            with index.reader() as con:
                found = returned_studies(con)
            self._returned = included, found
        return found

    def returned_uids(self, study_uid: str, likenesses: Collection[int]) -> list[str]:
        """The undecided returned instances of a study that have these likenesses."""
        rows = self._storage.index.fetch_all(
            "SELECT sop_uid, is_unchanged FROM returned_instances"
            " CROSS JOIN instances USING (sop_uid) WHERE study_uid = ? AND NOT is_kept",
            study_uid,
        )
        return [sop_uid for sop_uid, likeness in rows if likeness in likenesses]

    def superseded(self, study_uid: str) -> set[tuple[str, Digest]]:
        """The returned instances that keep their corrected versions inactive. For any thread."""
        with self._storage.index.reading() as con:
            return set(superseded(con, study_uid))

    def keep_returned(self, study_uid: str) -> None:
        """Record a user's decision that the returned instances of a study stay."""
        update = "UPDATE returned_instances SET is_kept = 1 WHERE study_uid = ?"
        self._storage.index.execute(update, study_uid)

    def hide(
        self,
        study_uid: str,
        name: str,
        is_erased: Callable[[str, Digest], bool],
        conflicts_since_us: Micros = NEVER_US,
    ) -> int:
        """Hide a study's erased instances in the subfolder `name`; return their number.

        `is_erased` gets a SOP Instance UID and the root of a content. Conflicts that were received
        directly at `conflicts_since_us` or later stay: no manifest lists them, and this archive may
        be the only one that has them. Erased instances do not count as lost any more.

        The files are made durable in `hidden/` before their rows are removed. So a crash leaves an
        instance visible or hidden, at worst with its file in both places, and never lost.
        """
        rows = self._rows(study_uid, conflicts_since_us)
        rows = [row for row in rows if is_erased(row.sop_uid, row.identity.root)]
        with self._storage.index.reading() as con:
            query = "SELECT sop_uid, root FROM losses WHERE study_uid = ?"
            lost = [row for row in con.execute(query, (study_uid,)) if is_erased(*row)]
            reading = reading_rows(con, study_uid)
            versions = image_versions(con, {row.sop_uid for row in rows})
        if not rows and not lost:
            return 0
        versions |= self._versions(name)  # an earlier call may have hidden a part of them
        with self._filling(name, study_uid) as folder:
            for row in rows:
                prefix = OWN if row.own else FETCHED
                self._keep(row.name, folder / f"{prefix}{row.name.file}")
            with suppress(OSError):  # as for the manifests
                disk.write_durably(folder / READING, msgspec.msgpack.encode(reading))
                if versions:
                    disk.write_durably(folder / VERSIONS, msgspec.msgpack.encode(versions))

        def remove(tx: IndexTransaction) -> None:
            syntaxes = ((row.sop_uid, row.identity.transfer_syntax) for row in rows)
            note_erased_names(tx.con, study_uid, syntaxes)
            for row in rows:
                tx.con.execute(
                    f"DELETE FROM {row.table}s WHERE {row.table} = ? AND content = ?",  # noqa: S608
                    (row.number, row.content),
                )
            for sop_uid in dict.fromkeys(row.sop_uid for row in rows):
                _show_conflict(tx, sop_uid)
            one = "FROM losses WHERE sop_uid = ? AND root = ?"
            tx.con.executemany(
                f"INSERT OR IGNORE INTO deletions SELECT root, transfer_syntax {one}", lost
            )
            tx.con.executemany(f"DELETE {one}", lost)
            recount_study(tx, study_uid)
            choose_study_attributes(tx, study_uid)
            forget_removed_values(tx, study_uid)
            if not tx.con.execute(
                "SELECT 1 FROM losses WHERE study_uid = ?", (study_uid,)
            ).fetchone():
                forget_absent_instances(tx, study_uid)
            remove_unused_contents(tx, self._storage.blobs, [row.content for row in rows])

        self._storage.index.write(remove)
        return len(rows)

    def add(self, name: str, writer: InstanceWriter) -> None:
        """Store a finished instance durably in the subfolder `name`, without ever showing it."""
        written = writer.leave_prepared_file()
        writer.make_durable()
        blob = BlobName(written.content.root, written.content.transfer_syntax, fetched=False)
        with self._filling(name, written.header.study_uid) as folder:
            _link(written.file, folder / f"{OWN}{blob.file}")

    @contextmanager
    def _filling(self, name: str, study_uid: str) -> Iterator[Path]:
        """Yield a study's subfolder with its manifests, and make the new files' names durable."""
        query = "SELECT signed FROM manifests WHERE study_uid = ?"
        manifests = self._storage.index.column(query, study_uid)
        folder = self.folder / name
        self._storage.blobs.check_folder()
        with disk.disk_faults(folder):
            folder.mkdir(parents=True, exist_ok=True)
            with suppress(OSError):  # a full disk must not keep erased instances visible
                disk.write_durably(folder / MANIFESTS, msgpack.packb(manifests))
            yield folder
            for changed_folder in (folder, self.folder, self.folder.parent):
                self._storage.blobs.sync_folder(changed_folder)

    def _keep(self, name: BlobName, target: Path) -> None:
        _link(self._storage.blobs.path(name), target)
        with self._storage.index.reader() as con:
            has_object = is_uploaded(con, name)
        if has_object:
            with disk.open_private(target, "ab") as file:  # a cached file is not durable
                self._storage.blobs.make_durable(file)
        else:
            _link(self._storage.blobs.path(name), target)  # it may just have been moved back

    def _rows(self, study_uid: str, conflicts_since_us: Micros) -> list[_Row]:
        columns = "content, sop_uid, transfer_syntax, size_bytes, root, fetched, own"
        with self._storage.index.reading() as con:
            rows = con.execute(
                f"SELECT 'instance', instance, {columns}"  # noqa: S608
                " FROM instances JOIN series USING (series) JOIN studies USING (study)"
                " JOIN contents USING (content) WHERE study_uid = ?",
                (study_uid,),
            ).fetchall()
            rows += [
                row
                for *row, record in con.execute(
                    f"SELECT 'conflict', conflict, {columns}, record"  # noqa: S608
                    " FROM conflicts JOIN contents USING (content)"
                    " WHERE NOT (own AND arrived_us >= ?)",
                    (conflicts_since_us,),
                )
                if header_of(unpack(record)).study_uid == study_uid
            ]
        return [
            _Row(
                table, number, content, sop_uid, Content(syntax, size, Digest(root)),
                BlobName(Digest(root), syntax, fetched=bool(fetched)), bool(own),
            )
            for table, number, content, sop_uid, syntax, size, root, fetched, own in rows
        ]  # fmt: skip

    def stages(self) -> tuple[tuple[str, str, int], ...]:
        """The unfinished fetches, each with its selection, Study Instance UID and start time."""
        rows = self._storage.index.fetch_all(
            "SELECT selection, record, opened_us FROM stages JOIN staged USING (selection)"
            " GROUP BY selection ORDER BY selection"
        )
        return tuple(
            (selection, header_of(unpack(record)).study_uid, opened_us)
            for selection, record, opened_us in rows
        )

    def restore(self, name: str, roots: Mapping[Digest, bool] | None = None) -> int:
        """Make the instances hidden under `name` visible again; return their number.

        If `roots` is given, only those contents are restored. It says for each whether it still
        counts as received here.

        Raises:
            MeshError: the disk is full or failing. What is left stays hidden.
        """
        reading = self._dropped_reading(name)
        paths = dict.fromkeys(self._instances(name), True)
        if roots is not None:
            paths = {path: roots[root] for root, path in self.files(name).items() if root in roots}
        paths = {path: may_own and path.name.startswith(OWN) for path, may_own in paths.items()}
        done = self._restore_versions(name, paths)
        restored = len(done)
        with disk.disk_faults(self.folder / name):  # without a record, the older file is active
            others = sorted(paths.keys() - done, key=lambda path: (path.stat().st_mtime_ns, path))
        for path in others:
            own = paths[path]
            writer = InstanceWriter(self._storage, own=own, came_from=RESTORED)
            try:
                with writer, self.open(path) as file:
                    while piece := file.read(COPY_BYTES):
                        writer.write(piece)
                    writer.commit()
                disk.remove_file(path)
                restored += 1
            except Refused:  # the file is damaged
                self._storage.blobs.move_to_damaged(path)
            except OSError as error:
                raise disk.disk_fault(error, path.parent) from error
        if restored and reading:
            self._storage.index.write(lambda tx: restore_reading(tx, reading))
        with self.adding:
            if not self.count(name):
                self.delete(name)
        return restored

    def _restore_versions(self, name: str, paths: Mapping[Path, bool]) -> set[Path]:
        """Restore those files that are one of several versions of an image, and return them."""
        files = {root: path for root, path in self.files(name).items() if path in paths}
        own = {root: paths[path] for root, path in files.items()}
        done = set()
        for versions in self._versions(name).values():
            for blob in restore_versions(
                self._storage, versions, own, lambda blob: self.open(files[blob.root])
            ):
                with disk.disk_faults(self.folder / name):
                    disk.remove_file(files[blob.root])
                done.add(files[blob.root])
        return done

    def _versions(self, name: str) -> dict[str, ImageVersions]:
        """The recorded versions of the images of which one is still hidden."""
        try:
            encoded = (self.folder / name / VERSIONS).read_bytes()
            recorded = msgspec.msgpack.decode(encoded, type=dict[str, ImageVersions])
        except (OSError, msgspec.DecodeError):
            return {}
        hidden = self.files(name).keys()
        return {uid: versions for uid, versions in recorded.items() if hidden & versions.roots}

    def _dropped_reading(self, name: str) -> ReadingRows | None:
        """The rows that a hidden study had, unless the study is here and has its own."""
        with suppress(OSError, msgspec.DecodeError):
            encoded = (self.folder / name / READING).read_bytes()
            reading = msgspec.msgpack.decode(encoded, type=ReadingRows)
            query = "SELECT 1 FROM studies WHERE study_uid = ?"
            if not self._storage.index.fetch_one(query, reading.study_uid):
                return reading
        return None

    def delete_contents(self, name: str, roots: Collection[Digest]) -> int:
        """Delete these hidden contents permanently, and their files in `damaged/`; return how many.

        Raises:
            MeshError: the disk is read-only or failing. Some files may be left.
        """
        self._storage.blobs.check_folder()  # on an absent disk nothing is deleted
        hidden = [path for root, path in self.files(name).items() if root in roots]
        self._note_deleted(hidden)
        names = {root.hex() for root in roots}
        damaged = [
            path
            for path in _listed(self._storage.blobs.damaged)
            if not names.isdisjoint(path.name.split("-"))
        ]
        with disk.disk_faults(self.folder), self._removing:
            for path in (*damaged, *hidden):
                disk.remove_file(path, missing_ok=True)
        return len(hidden)

    def damaged_index(self) -> list[Path]:
        """The files of an index that was moved to `damaged/`."""
        index = self._storage.index.path
        folders = {index.parent / "damaged", self._storage.blobs.damaged}
        return [path for folder in folders for path in folder.glob(f"{index.name}*")]

    def delete(self, name: str) -> int:
        """Permanently delete the instances hidden under `name`; return their number.

        Raises:
            MeshError: the disk is read-only or failing. Some files may be left.
        """
        folder = self.folder / name
        self._storage.blobs.check_folder()
        hidden = self._instances(name)
        self._note_deleted(hidden)
        with disk.disk_faults(folder), suppress(FileNotFoundError), self._removing:
            disk.remove_folder(folder)
        return len(hidden)

    def _note_deleted(self, hidden: list[Path]) -> None:
        """Record these files as deleted, so that backups remove them too.

        An index that was rebuilt has no other record of them.
        """
        insert = (
            "INSERT OR IGNORE INTO deletions SELECT ?1, ?2"
            " WHERE NOT EXISTS (SELECT 1 FROM contents WHERE root = ?1 AND transfer_syntax = ?2)"
        )
        if rows := [(blob.root, blob.transfer_syntax) for blob in map(_blob_of, hidden) if blob]:
            with suppress(MeshError):  # a full disk must not keep erased files
                self._storage.index.write(lambda tx: tx.con.executemany(insert, rows).rowcount)


def knows_erasure(con: Connection, study_uid: str, version: int) -> bool:
    """Whether `note_erasure` was called for this erasure, or a later one."""
    query = "SELECT 1 FROM erased_versions WHERE study_uid = ? AND version >= ?"
    return con.execute(query, (study_uid, version)).fetchone() is not None


def _date_after(con: Connection, study_uid: str, roots: set[Digest], at_us: Micros) -> None:
    """Move the arrival of a study's instances with these roots to `at_us`, if it is earlier."""
    for table in ("instance", "conflict"):
        rows = con.execute(
            f"SELECT {table}, root FROM {table}s JOIN contents USING (content)"  # noqa: S608
            " WHERE own AND arrived_us < ? AND sop_uid IN (SELECT sop_uid FROM instances"
            " JOIN series USING (series) JOIN studies USING (study) WHERE study_uid = ?)",
            (at_us, study_uid),
        ).fetchall()
        con.executemany(
            f"UPDATE {table}s SET arrived_us = ? WHERE {table} = ?",  # noqa: S608
            [(at_us, number) for number, root in rows if root in roots],
        )


def _blob_of(hidden: Path) -> BlobName | None:
    return BlobName.parse(hidden.name.partition("-")[2], fetched=False)


def _listed(folder: Path) -> list[Path]:
    """The entries of a folder, sorted; none if there is no folder."""
    try:
        return sorted(folder.iterdir())
    except FileNotFoundError:
        return []
    except OSError as error:
        raise disk.disk_fault(error, folder) from error


def _show_conflict(tx: IndexTransaction, sop_uid: str) -> None:
    """Make the oldest inactive version visible, if its UID is free now."""
    found = tx.con.execute(
        "SELECT conflict, content, own, came_from, record FROM conflicts WHERE sop_uid = ?1"
        " AND NOT EXISTS (SELECT 1 FROM instances WHERE sop_uid = ?1) ORDER BY conflict LIMIT 1",
        (sop_uid,),
    ).fetchone()
    if found is not None:
        conflict, content, own, came_from, record = found
        tx.con.execute("DELETE FROM conflicts WHERE conflict = ?", (conflict,))
        add_row(tx, header_of(unpack(record)), content, own=bool(own), came_from=came_from)


def _link(blob: Path, target: Path) -> None:
    """Create a hard link to a blob, or copy the blob if the file system has no hard links."""
    try:
        os.link(blob, target)
    except (FileExistsError, FileNotFoundError):
        return  # left by a crash; or the disk has lost the blob
    except OSError:  # pragma: no cover  # FAT and some network drives
        shutil.copyfile(blob, target)
        with disk.open_private(target, "r+b") as file:
            disk.sync_file(file.fileno())
