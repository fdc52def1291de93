"""Repairs an archive after a crash or a loss of data.

A start removes temporary files. Then `compare_files` compares all blobs with the index, which takes
minutes for millions of them, so a node does it while it serves.

| found | done |
|---|---|
| files in `arriving/` | removed: they were not acknowledged |
| complete files in `received/` | stored again, if the index or `blobs/` has lost them |
| other files in `received/` | removed: they were not acknowledged |
| folders in `staging/` of no known selection | removed |
| a blob in `blobs/` without a row | added to the index, if its bytes are what its name says: it may have been acknowledged |
| a blob in `blobs/` without a row that a deletion was removing | removed |
| a blob in `fetched/` without a row | removed: other members have it, and it may be a part of a selection |
| a blob whose bytes are not what its name says, or a file of another kind | moved to `damaged/` |
| a row whose blob is missing or of another size | removed from the index and listed as lost, unless the bucket has it |
| the index missing or damaged | moved to `damaged/` and rebuilt from all blobs and the `OwnerRecord`; a blob's modification time is its arrival |

A blob of the right size is verified only when it is read: hashing a whole archive would take hours.

A node exits with 2 if it finds its index damaged, so that its service restarts it. After a failed
sync of the index the next write is refused, and the index may have to be rebuilt.
"""  # noqa: E501  # a table

from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from meshpacs.archive.context import Storage
from meshpacs.archive.deletion import remove_lost_content
from meshpacs.archive.files.blob_store import COPY_BYTES, BlobName, BlobStore
from meshpacs.archive.index.database import IndexDatabase, IndexTransaction
from meshpacs.archive.index.reader import find_content, is_uploaded
from meshpacs.archive.index.writer import (
    StoreOutcome,
    WrittenInstance,
    add_instance,
    date_back,
    has_size,
)
from meshpacs.archive.scrub_cursor import count_damage
from meshpacs.archive.writers.instance_writer import AnnouncedInstance, scan_file
from meshpacs.archive.writers.staging import stage_folder
from meshpacs.common.disk import IndexDamaged, disk_faults, open_private, remove_file, remove_folder
from meshpacs.common.errors import Reason, Refused
from meshpacs.common.ids import Digest
from meshpacs.common.instances import DIGEST_BYTES, Content, LeafDigests
from meshpacs.common.limits import MAX_FILE_META_BYTES
from meshpacs.common.structs import Mutable
from meshpacs.dataset.part10 import file_meta_of

BATCH = 128
"""Blobs whose rows change in one transaction."""


class RepairReport(Mutable):
    """Repairs since the start; all zero after a clean shutdown."""

    temporary_removed: int = 0
    stages_removed: int = 0
    recovered: int = 0
    """Blobs without a row that were added to the index."""
    fetched_removed: int = 0
    removed: int = 0
    """Blobs of deleted studies."""
    lost: int = 0
    """Instances whose bytes are missing; see `Archive.losses`."""
    damaged: int = 0
    """Files moved to `damaged/`."""
    is_new_index: bool = False
    index_rebuilt: bool = False
    unclean: bool = False
    """The last process did not close the archive."""
    unfinished: tuple[str, ...] = ()
    """Selections whose fetch can be resumed."""

    @property
    def sentences(self) -> tuple[str, ...]:
        """The report in words; empty if nothing was repaired."""
        facts = (
            (self.index_rebuilt, "The index was missing or damaged and was rebuilt."),
            (
                self.recovered,
                f"Instances stored after a crash had interrupted them: {self.recovered}.",
            ),
            (
                self.temporary_removed,
                f"Partly received files removed: {self.temporary_removed}.",
            ),
            (self.fetched_removed, f"Partly fetched files removed: {self.fetched_removed}."),
            (self.removed, f"Instances whose deletion was finished: {self.removed}."),
            (self.stages_removed, f"Abandoned fetches removed: {self.stages_removed}."),
            (
                self.lost,
                f"Instances missing from the disk, and listed as lost: {self.lost}.",
            ),
            (self.damaged, f"Damaged files moved to `damaged/`: {self.damaged}."),
        )
        return tuple(sentence for happened, sentence in facts if happened)


def open_index(path: Path, blobs: BlobStore, report: RepairReport, *, check: bool) -> IndexDatabase:
    """Open the index. A damaged one is moved to `damaged/` and replaced by an empty one.

    With `check`, all of it is read to find damage, unless it was closed cleanly.
    """
    try:
        index = _open_checked(path, blobs, check=check)
    except IndexDamaged:
        set_index_aside(path)
        index = IndexDatabase(path, blobs.sync_folder)
    facts = index.column("SELECT name FROM facts")
    # `made` is written after the first comparison. Without it the index is new, or rebuilding it
    # was interrupted: in both cases it may lack rows of blobs.
    report.is_new_index = "made" not in facts
    report.index_rebuilt = report.is_new_index and any(sizes for *_, sizes in blobs.walk())
    report.unclean = "made" in facts and "clean" not in facts
    return index


def _open_checked(path: Path, blobs: BlobStore, *, check: bool) -> IndexDatabase:
    index = IndexDatabase(path, blobs.sync_folder)
    try:
        facts = index.column("SELECT name FROM facts")
        if "clean" not in facts and (check or "made" not in facts):
            index.check()
    except BaseException:
        index.close()
        raise
    return index


def set_index_aside(path: Path) -> None:
    """Move a damaged index to `damaged/` beside it, so that the next start builds a new one."""
    damaged = path.with_name("damaged")
    damaged.mkdir(exist_ok=True)
    for suffix in ("", "-wal", "-shm"):
        with suppress(FileNotFoundError):
            path.with_name(path.name + suffix).replace(damaged / (path.name + suffix))


def begin_session(tx: IndexTransaction) -> None:
    """Note that the index is complete and in use."""
    tx.con.execute("DELETE FROM facts WHERE name = 'clean'")
    tx.con.execute(  # an index that this release has made or rebuilt lacks no attribute
        "INSERT OR IGNORE INTO facts SELECT 'unfilled', coalesce(max(study), 0) FROM studies"
        " WHERE EXISTS (SELECT 1 FROM facts WHERE name = 'made')"
    )
    tx.con.execute(  # the instances up to this row wait for `SplitStudies.split_next`
        "INSERT OR IGNORE INTO facts VALUES ('uncompared', coalesce("
        " (SELECT (SELECT max(instance) FROM instances) FROM facts WHERE name = 'made'), 0))"
    )
    tx.con.execute(  # whether `SplitStudies.split_mixed_rows` has yet to look at this index
        "INSERT OR IGNORE INTO facts SELECT 'mixed_rows', count(*) FROM facts WHERE name = 'made'"
    )
    tx.con.execute("INSERT OR REPLACE INTO facts VALUES ('made', x'')")


def note_manifests_lost(tx: IndexTransaction) -> None:
    """Note that the index was rebuilt: the `OwnerRecord` may have lacked manifests."""
    tx.con.execute("INSERT OR REPLACE INTO facts VALUES ('unlisted', x'')")


def end_session(tx: IndexTransaction) -> None:
    """Record that the archive is closed cleanly."""
    tx.con.execute("INSERT OR REPLACE INTO facts VALUES ('clean', x'31')")


def settle_transfers(storage: Storage, report: RepairReport) -> None:
    """Remove partly received files, and prepare unfinished fetches to be resumed."""
    if not report.index_rebuilt:
        store_received(storage, report)
    blobs = storage.blobs
    with disk_faults(blobs.folder):
        for path in blobs.arriving.iterdir():
            remove_file(path)
            report.temporary_removed += 1
        with storage.index.reading() as con:
            rows = con.execute("SELECT selection FROM stages ORDER BY selection").fetchall()
            staged = con.execute(
                "SELECT root, transfer_syntax, fetched FROM contents"
                " WHERE content IN (SELECT content FROM staged)"
            ).fetchall()
        report.unfinished = tuple(selection for (selection,) in rows)
        known = {stage_folder(storage, selection).name for selection in report.unfinished}
        for folder in blobs.staging.iterdir():
            if folder.name not in known:
                remove_folder(folder)
                report.stages_removed += 1
        # A power cut may have taken their files. A fetch skips instances that the index lists
        # already, so this cannot wait for `compare_files`.
        names = [BlobName(root, syntax, fetched=bool(fetched)) for root, syntax, fetched in staged]
        for _ in _remove_differing(storage, report, names):
            pass


def store_received(storage: Storage, report: RepairReport) -> None:
    """Store the instances found in prepared files again (prepared_files.py).

    Of two conflicting instances, the first becomes visible. So a rebuilt index must contain the
    older instances before this is called.
    """
    blobs = storage.blobs
    found: list[WrittenInstance] = []
    with disk_faults(blobs.folder):
        for path in sorted(blobs.prepared.folder.iterdir(), key=_modified_ns):
            try:
                found.append(_read_blob(storage, path, None))
            except Refused:  # it is empty, or a part is missing
                if path.stat().st_size > 0:
                    report.temporary_removed += 1
                remove_file(path)
            except OSError:
                report.damaged += 1
                blobs.move_to_damaged(path)
    if found:
        results = storage.index.write(
            lambda tx: [add_instance(tx, blobs, written) for written in found]
        )
        report.recovered += sum(result.outcome is StoreOutcome.STORED for result in results)


def compare_files(storage: Storage, report: RepairReport) -> Iterator[None]:
    """Make blobs and index agree, in short steps, while others may use the archive.

    Each difference is checked again in a transaction, because nobody else writes then.
    """
    blobs = storage.blobs
    unindexed: list[BlobName] = []
    with disk_faults(blobs.folder):
        while removed := storage.index.write(partial(_finish_deletions, blobs=blobs)):
            report.removed += sum(removed)
            yield
        with_rows = _subfolders_with_rows(storage.index)
        for fetched, subfolder, sizes in blobs.walk():
            if not (has_files := bool(sizes)) and subfolder not in with_rows:
                continue
            unindexed += yield from _compare_subfolder(
                storage, report, subfolder, sizes, fetched=fetched
            )
            sizes.clear()  # before the next subfolder is read
            if has_files:  # pauses after empty ones delay the start of a small archive by seconds
                yield
        # In the order in which they were received, so that of two conflicting instances the same
        # one is visible as before.
        unindexed.sort(key=lambda name: (_modified_ns(blobs.path(name)), name.file))
        for names in _batches(unindexed):
            _recover(storage, names, report)
            yield


def compare_study(storage: Storage, report: RepairReport, study_uid: str) -> None:
    """Compare one study's rows with its files.

    This matters because other nodes may delete their copies if this archive claims to have the
    study.
    """
    rows = storage.index.fetch_all(
        "SELECT root, transfer_syntax, fetched, offset + size_bytes"
        " FROM studies JOIN series USING (study) JOIN instances USING (series)"
        " JOIN contents c USING (content) WHERE study_uid = ?"
        " AND NOT EXISTS (SELECT 1 FROM uploaded WHERE content = c.content)",
        study_uid,
    )
    names = [
        name
        for root, syntax, fetched, size in rows
        if not has_size(
            storage.blobs.path(name := BlobName(root, syntax, fetched=bool(fetched))), size
        )
    ]
    for _ in _remove_differing(storage, report, names):
        pass


def _batches(names: Sequence[BlobName]) -> Iterator[Sequence[BlobName]]:
    return (names[start : start + BATCH] for start in range(0, len(names), BATCH))


def _modified_ns(path: Path) -> int:
    try:
        return path.stat().st_mtime_ns
    except FileNotFoundError:
        return 0  # removed meanwhile


def _finish_deletions(tx: IndexTransaction, blobs: BlobStore) -> list[bool]:
    """Remove a batch of blobs of deleted contents; returns for each whether it existed.

    The folders of blobs that are already gone are made durable too. Otherwise a power cut could
    bring those blobs back, with no record left that they were deleted.
    """
    rows = tx.con.execute("SELECT root, transfer_syntax FROM removed LIMIT ?", (BATCH,)).fetchall()
    removed = []
    for root, syntax in rows:
        name = BlobName(root, syntax, fetched=False)
        removed.append(not _has_row(tx, name) and _remove(blobs.path(name)))
        tx.folders[blobs.path(name).parent] = None
    tx.con.executemany("DELETE FROM removed WHERE root = ? AND transfer_syntax = ?", rows)
    return removed


def _has_row(tx: IndexTransaction, name: BlobName) -> bool:
    found = find_content(tx.con, name.root, name.transfer_syntax)
    return found is not None and found.name == name


def _remove(path: Path) -> bool:
    """Remove a file; returns whether there was one."""
    try:
        remove_file(path)
    except FileNotFoundError:
        return False
    return True


def _subfolders_with_rows(index: IndexDatabase) -> set[str]:
    """The subfolders for which the index has contents. Each costs one lookup."""
    found = set[str]()
    after = b""
    while roots := index.column(
        "SELECT root FROM contents WHERE root > ? ORDER BY root LIMIT 1", after
    ):
        found.add(roots[0][:1].hex())
        after = roots[0][:1] + b"\xff" * 32
    return found


def _compare_subfolder(
    storage: Storage,
    report: RepairReport,
    subfolder: str,
    sizes: dict[str, int],
    *,
    fetched: bool,
) -> Generator[None, None, list[BlobName]]:
    """Compare one subfolder of blobs with its rows; returns the blobs to be added to the index."""
    blobs = storage.blobs
    write = storage.index.write
    rows = _read_rows(storage.index, subfolder, fetched=fetched)
    differing = [name for name, size in rows if sizes.pop(name.file, None) != size]
    yield from _remove_differing(storage, report, differing)
    unlisted = []
    for file in sizes:  # those without a row
        name = BlobName.parse(file, fetched=fetched)
        if name is None or name.root[:1].hex() != subfolder:
            blobs.move_to_damaged(blobs.subfolder_path(subfolder, fetched=fetched) / file)
            report.damaged += 1
        else:
            unlisted.append(name)
    unindexed = write(partial(_list_cached, names=unlisted)) if unlisted else []
    if report.index_rebuilt or not fetched:
        return unindexed
    for names in _batches(unindexed):
        report.fetched_removed += write(partial(_remove_unindexed, blobs=blobs, names=names))
        yield
    return []


def _list_cached(tx: IndexTransaction, names: Sequence[BlobName]) -> list[BlobName]:
    """List the files of uploaded contents as cached files; returns the other blobs."""
    cached = {name for name in names if is_uploaded(tx.con, name) and _has_row(tx, name)}
    tx.con.executemany(
        "INSERT OR IGNORE INTO local_files SELECT content, offset + size_bytes, 1, 0"
        " FROM contents WHERE root = ? AND transfer_syntax = ?",
        [(name.root, name.transfer_syntax) for name in cached],
    )
    return [name for name in names if name not in cached]


def _read_rows(
    index: IndexDatabase, subfolder: str, *, fetched: bool
) -> Iterator[tuple[BlobName, int]]:
    """Yield each content that should have a file in this subfolder, and that file's size.

    The rows are read one by one: with 20 million instances a subfolder has 78,000, which would take
    40 MB.
    """
    first = bytes.fromhex(subfolder)
    with index.reading() as con:
        rows = con.execute(
            "SELECT root, transfer_syntax, offset + size_bytes FROM contents"
            " WHERE root BETWEEN ? AND ? AND (content IN (SELECT content FROM local_files)"
            "  OR NOT EXISTS (SELECT 1 FROM facts WHERE name = 's3')) AND fetched = ?",
            (first, first + b"\xff" * 32, fetched),
        )
        for root, syntax, size in rows:
            yield BlobName(root, syntax, fetched=fetched), size


def _remove_differing(
    storage: Storage, report: RepairReport, names: Sequence[BlobName]
) -> Iterator[None]:
    """Remove the rows of those contents whose files are missing or have the wrong size."""
    for some in _batches(names):
        for lost, exists in storage.index.write(
            partial(_remove_lost, blobs=storage.blobs, names=some)
        ):
            report.lost += lost
            if exists:
                report.damaged += 1
        yield


def _remove_lost(
    tx: IndexTransaction, blobs: BlobStore, names: Sequence[BlobName]
) -> list[tuple[int, bool]]:
    """Remove the rows of lost contents.

    Returns, for each, its number of instances and whether it had a file.
    """
    lost = []
    for name in names:
        found = find_content(tx.con, name.root, name.transfer_syntax)
        path = blobs.path(name)
        if (
            found is None
            or found.name != name
            or has_size(path, found.offset + found.content.size_bytes)
        ):
            continue  # it was removed or stored again meanwhile
        if is_uploaded(tx.con, name):
            _remove(path)
            tx.con.execute("DELETE FROM local_files WHERE content = ?", (found.number,))
            continue
        exists = path.exists()
        why = "its file has the wrong size" if exists else "its file is missing"
        # A replaced disk explains a missing file, and a power cut a short one of a running fetch.
        staged = "SELECT 1 FROM staged WHERE content = ?"
        if exists and not tx.con.execute(staged, (found.number,)).fetchone():
            count_damage(tx)
        # Not after the commit: the same transaction may store the content again.
        blobs.move_to_damaged(path)
        lost.append((remove_lost_content(tx, found.number, why), exists))
    return lost


def _is_unindexed(tx: IndexTransaction, blobs: BlobStore, name: BlobName) -> bool:
    """Whether a blob exists, has no row in the index, and is not being deleted."""
    return (
        blobs.path(name).exists()
        and not _has_row(tx, name)
        and tx.con.execute(
            "SELECT 1 FROM removed WHERE root = ? AND transfer_syntax = ?",
            (name.root, name.transfer_syntax),
        ).fetchone()
        is None
    )


def _remove_unindexed(tx: IndexTransaction, blobs: BlobStore, names: Sequence[BlobName]) -> int:
    return sum(_is_unindexed(tx, blobs, name) and _remove(blobs.path(name)) for name in names)


def _recover(storage: Storage, names: Sequence[BlobName], report: RepairReport) -> None:
    """Add blobs to the index. Those whose bytes do not match their name go to `damaged/`."""
    blobs = storage.blobs
    found: dict[BlobName, WrittenInstance | None] = {}
    for name in names:
        try:
            found[name] = _read_blob(storage, blobs.path(name), name)
        except Refused:
            found[name] = None
        except FileNotFoundError:
            continue  # removed meanwhile

    def add(tx: IndexTransaction) -> list[bool]:
        """Add the blobs; returns for each whether it could be added."""
        added = []
        for name, written in found.items():
            if _is_unindexed(tx, blobs, name):
                added.append(written is not None)
                if written is None:
                    blobs.move_to_damaged(blobs.path(name))
                else:
                    add_instance(tx, blobs, written, is_rebuild=report.index_rebuilt)
                    if report.index_rebuilt:
                        date_back(tx, written, _modified_ns(blobs.path(name)) // 1000)
        return added

    added = storage.index.write(add)
    report.recovered += added.count(True)
    report.damaged += added.count(False)


def _read_blob(storage: Storage, path: Path, name: BlobName | None) -> WrittenInstance:
    with open_private(path, "r+b") as file:
        written = examine_blob(storage, file, path, name)
        storage.blobs.make_durable(file)  # `add_instance` makes its folder durable
    return written


def examine_blob(
    storage: Storage, file: BinaryIO, path: Path, name: BlobName | None
) -> WrittenInstance:
    """Verify the file of a blob without a row, and read its header.

    For a prepared file, `name` is None. Its digest is at the end of its file meta information
    instead.

    Raises:
        Refused: it is not what its name says, or cannot be stored.
    """
    head = file.read(MAX_FILE_META_BYTES)
    preface = file_meta_of(head)
    if name is None:
        said = Digest(head[preface.offset - DIGEST_BYTES : preface.offset])
        name = BlobName(said, preface.transfer_syntax, fetched=False)
    file.seek(preface.offset)
    digests = LeafDigests()
    while piece := file.read(COPY_BYTES):
        digests.update(memoryview(piece))
    leaves, root = digests.finish()
    content = Content(name.transfer_syntax, digests.size, root)
    announced = AnnouncedInstance(preface.media_class, preface.media_uid, name.transfer_syntax)
    header = scan_file(storage, file, preface.offset, content, announced)
    if root != name.root:
        raise Refused(Reason.MISMATCH, "A stored file does not match its name.")
    return WrittenInstance(
        header, content, leaves, preface.offset, path,
        own=not name.fetched, came_from=preface.source or "recovered",
    )  # fmt: skip
