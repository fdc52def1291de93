"""Adds an instance to the index: as visible, as unchanged, or as a conflict.

Content decides (protocol 9.1). The same SOP Instance UID with the same content changes nothing,
whatever its file meta information says. With other content the first instance stays visible, and
the second is kept inactive as a conflict, which `meshpacs conflicts` shows.

`patient_and_study_rows.py` decides which patient, study and series it joins.
"""

import sqlite3
from collections.abc import Iterable
from contextlib import suppress
from enum import StrEnum
from functools import partial
from pathlib import Path

from meshpacs.archive.files.blob_store import BlobName, BlobStore
from meshpacs.archive.index import reopenings
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header, pack
from meshpacs.archive.index.patient_and_study_rows import add_to_series
from meshpacs.archive.index.program_results import mark_received
from meshpacs.archive.index.report_needs import end_mark_for, need_after_import, save_imported
from meshpacs.archive.index.returned_instances import (
    HAS_ERASED_NAMES,
    HAS_RETURNED,
    RESTORED,
    note_returned,
)
from meshpacs.archive.index.stored_corrections import corrected_header
from meshpacs.common.clock import wall_us
from meshpacs.common.disk import remove_file, replace_file
from meshpacs.common.ids import Micros
from meshpacs.common.instances import Content, InstanceEntry, leaf_count
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import Level
from meshpacs.dataset.uids import KEY_OBJECT_SELECTION
from meshpacs.query.reported_images import REPORT_MODALITIES


class StoreOutcome(StrEnum):
    """The outcome of storing an instance."""

    STORED = "stored"
    UNCHANGED = "unchanged"
    """The archive had the instance already, with the same content."""
    CONFLICT = "conflict"
    """Another instance has its SOP Instance UID; this one is kept as an inactive version."""


class StoreResult(Frozen):
    """The result of storing an instance, which is durable."""

    outcome: StoreOutcome
    entry: InstanceEntry
    study_uid: str


class WrittenInstance(Frozen):
    """An instance whose file is complete and not in the index yet."""

    header: Header
    content: Content
    leaves: bytes
    """The leaf list (protocol 9.1)."""
    offset: int
    """Offset of the data set in the file."""
    file: Path
    """A temporary file, which gets the blob's name; or the blob, if only its row is missing."""
    own: bool
    """Received directly, not from another member."""
    came_from: str
    is_import: bool = False
    """Imported, uploaded or migrated, and not sent by a modality."""

    @property
    def entry(self) -> InstanceEntry:
        """The instance as a manifest lists it."""
        return entry_of(self.header, self.content)


def entry_of(header: Header, content: Content) -> InstanceEntry:
    """An instance as a manifest lists it."""
    return InstanceEntry(
        header.sop_uid,
        header.sop_class,
        header.series_uid,
        header.modality,
        content.transfer_syntax,
        content.size_bytes,
        content.root,
    )


def add_instance(
    tx: IndexTransaction, blobs: BlobStore, written: WrittenInstance, *, is_rebuild: bool = False
) -> StoreResult:
    """Move an instance's file to its place and add the instance to the index."""
    is_received = written.own and not is_rebuild
    if is_received:
        mark_received(tx.con, written.header, written.content.root)
    need = need_after_import(tx.con, written.header) if written.is_import else None
    content = add_content(tx, blobs, written)
    outcome = add_row(
        tx, written.header, content, own=written.own, came_from=written.came_from,
        received=written if is_received else None, blobs=blobs,
    )  # fmt: skip
    if need is not None and outcome is StoreOutcome.STORED:
        save_imported(tx.con, need)
    return StoreResult(outcome, written.entry, written.header.study_uid)


def add_content(
    tx: IndexTransaction, blobs: BlobStore, written: WrittenInstance, *, staged: bool = False
) -> int:
    """Move an instance's file to its place, unless the archive has the content; returns its row.

    The name of a new blob is made durable unless it is `staged`. In that case adopting its
    selection does so, once for each folder.
    """
    content = written.content
    name = BlobName(content.root, content.transfer_syntax, fetched=not written.own)
    number = add_content_row(tx, written)
    if number is None:
        number, offset, fetched = tx.con.execute(
            "SELECT content, offset, fetched FROM contents WHERE root = ? AND transfer_syntax = ?",
            (content.root, content.transfer_syntax),
        ).fetchone()
        name = BlobName(content.root, content.transfer_syntax, fetched=bool(fetched))
        if has_size(blobs.path(name), offset + content.size_bytes):
            if not staged:  # the blob may have been staged, its name not durable yet
                tx.folders[blobs.path(name).parent] = None
            tx.on_commit.append(partial(blobs.remove_temporary, written.file))
            return int(number)
        # The disk has lost the blob. This file replaces it; its preface may have another length.
        tx.con.execute("UPDATE contents SET offset = ? WHERE content = ?", (written.offset, number))
        staged = False
    folder = blobs.add(written.file, name)
    if written.file in blobs.prepared:
        tx.on_commit.append(partial(blobs.release, written.file, name))
    if not staged:
        tx.folders[folder] = None
    tx.on_rollback.append(lambda: _move_back(blobs.path(name), written.file))
    return int(number)


def add_content_row(tx: IndexTransaction, written: WrittenInstance) -> int | None:
    """Add a content to the index; returns its row, or None if it has one already."""
    content = written.content
    added = tx.con.execute(
        "INSERT OR IGNORE INTO contents"
        " (root, transfer_syntax, size_bytes, offset, fetched, leaves) VALUES (?, ?, ?, ?, ?, ?)",
        (content.root, content.transfer_syntax, content.size_bytes, written.offset, not written.own,
         written.leaves if leaf_count(content.size_bytes) > 1 else None),
    )  # fmt: skip
    return added.lastrowid if added.rowcount else None


def _move_back(blob: Path, file: Path) -> None:
    if blob == file:
        return  # a blob without a row was added to the index where it is
    with suppress(OSError):  # the next start finds a blob without a row
        replace_file(blob, file)
        remove_file(blob, missing_ok=True)  # `replace` does nothing if both names are one file


def has_size(path: Path, size: int) -> bool:
    """Whether a file exists and has this size. Its bytes are verified when they are read."""
    try:
        return path.stat().st_size == size
    except OSError:
        return False


_IS_NEWS = "(:own OR NOT EXISTS (SELECT 1 FROM absent_studies WHERE study_uid = :study_uid))"
"""SQL: false for a deleted study that is fetched, as that brings no new image or report."""

_KNOWN = (
    f"SELECT content, EXISTS (SELECT 1 FROM losses WHERE sop_uid = :sop_uid), {HAS_RETURNED},"  # noqa: S608
    f" {HAS_ERASED_NAMES}, EXISTS (SELECT 1 FROM corrections WHERE study_uid = :study_uid)"
    " OR EXISTS (SELECT 1 FROM own_patients WHERE study_uid = :study_uid),"
    " EXISTS (SELECT 1 FROM report_needs WHERE study_uid = :study_uid"
    f"  AND (NOT is_due OR mark NOT NULL) AND {_IS_NEWS}),"
    " EXISTS (SELECT 1 FROM studies WHERE study_uid = :study_uid"
    f"  AND (instr(modalities, 'SR') OR instr(modalities, 'DOC')) AND {_IS_NEWS})"
    " FROM (SELECT 1) LEFT JOIN instances ON sop_uid = :sop_uid"
)


def add_row(
    tx: IndexTransaction,
    header: Header,
    content: int,
    *,
    own: bool,
    came_from: str,
    received: WrittenInstance | None = None,
    blobs: BlobStore | None = None,
) -> StoreOutcome:
    """Make an instance visible if its SOP Instance UID is free, else add a conflict.

    It is given as `received`, with the `blobs`, if it has just been sent or imported, and not
    fetched or restored.
    """
    if own and header.sop_class == KEY_OBJECT_SELECTION:
        row = header.sop_uid, header.study_uid, came_from
        tx.con.execute("INSERT OR IGNORE INTO key_objects VALUES (?, ?, ?)", row)
    keys = {"sop_uid": header.sop_uid, "study_uid": header.study_uid, "content": content}
    held, lost, has_returned, has_names, has_correction, has_need, has_documents = tx.con.execute(
        _KNOWN, {**keys, "own": own}
    ).fetchone()
    if held == content:
        if own:
            if has_returned:
                note_returned(tx.con, header, content, came_from, has_returned=True)
            note_received(tx, header.sop_uid, wall_us())
        return StoreOutcome.UNCHANGED
    if held is not None:
        if lost:
            tx.con.execute(
                "DELETE FROM losses WHERE sop_uid = ?"
                " AND root = (SELECT root FROM contents WHERE content = ?)",
                (header.sop_uid, content),
            )
        is_new = received is not None and not (lost or has_returned)
        _add_conflict(tx.con, header, content, own=own, came_from=came_from, is_new=is_new)
        return StoreOutcome.CONFLICT

    if own and (has_returned or has_names):
        note_returned(tx.con, header, content, came_from, has_returned=has_returned)
    shown = corrected_header(tx.con, header) if has_correction else header
    if lost:
        _insert_lost(tx, shown, content, own=own)
        return StoreOutcome.STORED
    _insert(tx, shown, content, own=own)
    if came_from == RESTORED:  # it is no news; the counts of reports and marks show if it is unread
        return StoreOutcome.STORED
    if has_need:
        end_mark_for(tx.con, header)
    if has_documents and header.modality in REPORT_MODALITIES:
        reopenings.note_document(tx.con, header)
    elif (has_documents or has_need) and received and blobs:
        root = received.content.root
        reopenings.note_image(
            tx.con, blobs, header, root, is_import=received.is_import, has_mark=has_need
        )
    return StoreOutcome.STORED


def _insert_lost(tx: IndexTransaction, header: Header, content: int, *, own: bool) -> None:
    """Make an instance visible whose UID is listed as lost. A fetched copy restores an own one."""
    uid = header.sop_uid
    query = "SELECT 1 FROM losses JOIN contents USING (root) WHERE sop_uid = ?"
    query += " AND content = ? AND own"
    is_repair = not own and tx.con.execute(query, (uid, content)).fetchone() is not None
    _insert(tx, header, content, own=own or is_repair)
    if is_repair:
        tx.con.execute(
            "UPDATE instances SET arrived_us = lost.arrived_us FROM lost_arrivals AS lost"
            " WHERE instances.sop_uid = ?1 AND lost.sop_uid = ?1",
            (uid,),
        )
    # A device may have used the UID in another study, whose image is still lost.
    tx.con.execute(
        "DELETE FROM losses WHERE sop_uid = ? AND study_uid = ?", (uid, header.study_uid)
    )
    # It may have been inactive while the lost one was visible.
    tx.con.execute("DELETE FROM conflicts WHERE sop_uid = ? AND content = ?", (uid, content))


def _add_conflict(
    con: sqlite3.Connection,
    header: Header,
    content: int,
    *,
    own: bool,
    came_from: str,
    is_new: bool,
) -> None:
    """Keep an inactive version. One that `is_new`, and was not here, waits for `new_pixels.py`."""
    added = con.execute(
        "INSERT OR IGNORE INTO conflicts (sop_uid, content, own, came_from, arrived_us, record)"
        " VALUES (?, ?, ?, ?, ?, ?)",
        (header.sop_uid, content, own, came_from, wall_us(), pack(header.record)),
    )
    if added.rowcount and is_new:
        con.execute("INSERT INTO new_versions VALUES (?, 0, ?)", (added.lastrowid, came_from))
    elif own and not added.rowcount:
        con.execute(
            "UPDATE conflicts SET own = 1, came_from = ?, arrived_us = ?"
            " WHERE sop_uid = ? AND content = ?",
            (came_from, wall_us(), header.sop_uid, content),
        )


def note_received(tx: IndexTransaction, sop_uid: str, at_us: Micros) -> None:
    """Note that an instance which the archive already has was received directly.

    If the instance was fetched before, or this node has erased its study since, it counts as new
    for this node's manifest, which lists the instances that arrived after the erasure.
    """
    for (series,) in tx.con.execute(
        "UPDATE instances SET own = 1, arrived_us = ? WHERE sop_uid = ? AND (NOT own OR EXISTS"
        " (SELECT 1 FROM erased JOIN studies USING (study_uid) JOIN series USING (study)"
        "  WHERE series.series = instances.series)) RETURNING series",
        (at_us, sop_uid),
    ).fetchall():
        tx.con.execute(
            "UPDATE studies SET changed = ? WHERE study_uid IN"
            " (SELECT study_uid FROM studies JOIN series USING (study) WHERE series = ?)",
            (tx.number, series),
        )


def date_back(tx: IndexTransaction, written: WrittenInstance, stored_us: Micros) -> None:
    """Give an instance that is indexed again the time at which its file was stored.

    Otherwise all studies would seem to have arrived at once, and long after their examination.
    """
    for table in ("instances", "conflicts"):
        tx.con.execute(  # 0 means erased
            f"UPDATE {table} SET arrived_us = min(arrived_us, max(?, 1)) WHERE sop_uid = ?"  # noqa: S608
            " AND content IN (SELECT content FROM contents WHERE root = ?)",
            (stored_us, written.header.sop_uid, written.content.root),
        )


def note_copied(tx: IndexTransaction, study_uid: str, sop_uids: Iterable[str]) -> None:
    """Note that received instances of a study have turned out to be another member's."""
    rows = [(sop_uid,) for sop_uid in sop_uids]
    tx.con.executemany("UPDATE instances SET own = 0 WHERE sop_uid = ?", rows)
    tx.con.execute(
        "DELETE FROM received_studies WHERE study IN"
        " (SELECT study FROM studies t WHERE study_uid = ? AND NOT EXISTS"
        "  (SELECT 1 FROM series JOIN instances USING (series) WHERE study = t.study AND own))",
        (study_uid,),
    )


def _insert(tx: IndexTransaction, header: Header, content: int, *, own: bool) -> None:
    series = add_to_series(tx, header)
    tx.con.execute(
        "INSERT INTO instances"
        " (series, sop_uid, sop_class, modality, content, own, arrived_us, record)"
        " VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
        (series, header.sop_uid, header.sop_class, header.modality, content, own, wall_us(),
         pack(header.part(Level.IMAGE))),
    )  # fmt: skip
