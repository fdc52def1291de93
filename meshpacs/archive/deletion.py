"""Removes studies, unused contents and lost instances from the archive.

Rows are removed first, then blobs. A crash in between leaves blobs without rows, which the next
start would take for instances about to be acknowledged (see recovery.py). So the transaction that
removes the rows also notes the blobs in the table `removed`, and the next start removes them.
"""

from collections.abc import Collection, Iterable
from functools import partial

from meshpacs.archive.files.blob_store import BlobName, BlobStore
from meshpacs.archive.index.database import IndexTransaction, NewManifest, save_manifest
from meshpacs.archive.index.instance_header import header_of, unpack
from meshpacs.archive.index.patient_and_study_rows import SEPARATOR, remove_unused_patient
from meshpacs.archive.index.reader import entries
from meshpacs.common.clock import wall_us
from meshpacs.common.disk import remove_file
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry

ADD_LOSS = (
    "INSERT OR REPLACE INTO losses SELECT ?, ?, root, transfer_syntax, ?, ?, ?"
    " FROM contents WHERE content = ?"
)


def remove_study(
    tx: IndexTransaction,
    blobs: BlobStore,
    study_uid: str,
    expected: Collection[InstanceEntry],
    manifest: NewManifest | None = None,
) -> int:
    """Remove a study's instances and conflicts; see `Archive.remove_study`."""
    con = tx.con
    if set(entries(con, study_uid)) != set(expected):
        raise LocalFault(
            "The study {uid} has changed in the meantime; nothing was removed.", "Check it again."
        ).format(uid=study_uid)
    if manifest is not None:
        save_manifest(tx, study_uid, manifest)
    rows = con.execute(
        "SELECT instance, series, study, patient, content FROM instances"
        " JOIN series USING (series) JOIN studies USING (study) WHERE study_uid = ?",
        (study_uid,),
    ).fetchall()
    con.executemany("DELETE FROM instances WHERE instance = ?", [(row[0],) for row in rows])
    con.executemany("DELETE FROM series WHERE series = ?", {(row[1],) for row in rows})
    con.executemany("DELETE FROM studies WHERE study = ?", {(row[2],) for row in rows})
    for patient in {row[3] for row in rows}:
        remove_unused_patient(tx, patient)
    conflicts = [
        (number, content)
        for number, content, record in con.execute(
            "SELECT conflict, content, record FROM conflicts"
        )
        if header_of(unpack(record)).study_uid == study_uid
    ]
    con.executemany("DELETE FROM conflicts WHERE conflict = ?", [(row[0],) for row in conflicts])
    forget_absent_instances(tx, study_uid)
    forget_correction(tx, study_uid)
    contents = [*(row[4] for row in rows), *(content for _, content in conflicts)]
    remove_unused_contents(tx, blobs, contents)
    return len(conflicts)


def forget_absent_instances(tx: IndexTransaction, study_uid: str) -> None:
    """Stop expecting the missing instances of a study that has been removed.

    Its lost instances are recorded as deleted, and it is no longer listed as partly fetched.
    """
    con = tx.con
    study = (study_uid,)
    if con.execute("SELECT 1 FROM studies WHERE study_uid = ?", study).fetchone() is None:
        con.execute(
            "INSERT OR IGNORE INTO deletions"
            " SELECT root, transfer_syntax FROM losses WHERE study_uid = ?",
            study,
        )
        con.execute("DELETE FROM losses WHERE study_uid = ?", study)
        con.execute("DELETE FROM partial_studies WHERE study_uid = ?", study)


def forget_correction(tx: IndexTransaction, study_uid: str) -> None:
    """Remove the correction of a study that is gone, since it contains the patient's name.

    If the study is fetched again, the signed notes restore the correction. An unpublished
    correction is kept.
    """
    tx.con.execute(
        "DELETE FROM corrections WHERE study_uid = ?1 AND published"
        " AND NOT EXISTS (SELECT 1 FROM studies WHERE study_uid = ?1)",
        (study_uid,),
    )


def remove_unused_contents(tx: IndexTransaction, blobs: BlobStore, contents: Iterable[int]) -> None:
    """Remove those of these contents that no instance uses any more, and their blobs."""
    for content in contents:
        row = tx.con.execute(
            "SELECT root, transfer_syntax, fetched FROM contents WHERE content = ?1"
            " AND NOT EXISTS (SELECT 1 FROM instances WHERE content = ?1)"
            " AND NOT EXISTS (SELECT 1 FROM conflicts WHERE content = ?1)"
            " AND NOT EXISTS (SELECT 1 FROM staged WHERE content = ?1)",
            (content,),
        ).fetchone()
        if row is not None:
            tx.con.execute("DELETE FROM contents WHERE content = ?", (content,))
            tx.con.execute("INSERT OR IGNORE INTO deletions VALUES (?, ?)", row[:2])
            name = BlobName(Digest(row[0]), row[1], fetched=bool(row[2]))
            if not name.fetched:
                tx.con.execute("INSERT OR IGNORE INTO removed VALUES (?, ?)", row[:2])
            tx.on_commit.append(partial(_remove_blob, tx, blobs, name))


def _remove_blob(tx: IndexTransaction, blobs: BlobStore, name: BlobName) -> None:
    """Remove a blob, unless the same transaction has stored the same content again."""
    row = tx.con.execute(
        "SELECT fetched FROM contents WHERE root = ? AND transfer_syntax = ?",
        (name.root, name.transfer_syntax),
    ).fetchone()
    if row is None or bool(row[0]) != name.fetched:
        remove_file(blobs.path(name), missing_ok=True)


def remove_lost_content(tx: IndexTransaction, content: int, why: str) -> int:
    """Remove a content that the disk has lost; returns the number of its instances.

    These instances are listed in the table `losses` until they are stored again.
    """
    con = tx.con
    rows = con.execute(
        "SELECT instance, study_uid, sop_uid, own"
        " FROM instances JOIN series USING (series) JOIN studies USING (study)"
        " WHERE content = ?",
        (content,),
    ).fetchall()
    for instance, study_uid, sop_uid, own in rows:
        con.execute(ADD_LOSS, (sop_uid, study_uid, own, wall_us(), why, content))
        con.execute(
            "INSERT OR REPLACE INTO lost_studies"
            " SELECT study_uid, record FROM studies WHERE study_uid = ?",
            (study_uid,),
        )
        con.execute("DELETE FROM instances WHERE instance = ?", (instance,))
        recount_study(tx, study_uid)
    for sop_uid, record, visible_in in con.execute(
        "SELECT c.sop_uid, c.record, study_uid FROM real_conflicts c JOIN instances USING (sop_uid)"
        " JOIN series USING (series) JOIN studies USING (study) WHERE c.content = ? AND c.own",
        (content,),
    ).fetchall():
        # A device has reused the UID: this was not a version of an image that is still here.
        if (study_uid := header_of(unpack(record)).study_uid) != visible_in:
            con.execute(ADD_LOSS, (sop_uid, study_uid, True, wall_us(), why, content))
    con.execute("DELETE FROM conflicts WHERE content = ?", (content,))
    con.execute("DELETE FROM staged WHERE content = ?", (content,))
    con.execute("DELETE FROM contents WHERE content = ?", (content,))
    return len(rows)


def recount_study(tx: IndexTransaction, study_uid: str) -> None:
    """Update series, studies and patients after instances were removed, and remove empty ones."""
    con = tx.con
    rows = con.execute("SELECT study, patient FROM studies WHERE study_uid = ?", (study_uid,))
    for study, patient in rows.fetchall():
        con.execute(
            "UPDATE series SET instance_count ="
            " (SELECT count(*) FROM instances WHERE instances.series = series.series)"
            " WHERE study = ?",
            (study,),
        )
        con.execute("DELETE FROM series WHERE study = ? AND instance_count = 0", (study,))
        kinds = con.execute(
            "SELECT DISTINCT modality, sop_class FROM instances JOIN series USING (series)"
            " WHERE study = ?",
            (study,),
        ).fetchall()
        modalities = {modality for modality, _ in kinds if modality}
        classes = {sop_class for _, sop_class in kinds}
        con.execute(
            "UPDATE studies SET changed = ?2, modalities = ?3, sop_classes = ?4,"
            " (series_count, instance_count) ="
            " (SELECT count(*), coalesce(sum(instance_count), 0) FROM series WHERE study = ?1)"
            " WHERE study = ?1",
            (study, tx.number, SEPARATOR.join(sorted(modalities)), SEPARATOR.join(sorted(classes))),
        )
        con.execute("DELETE FROM studies WHERE study = ? AND instance_count = 0", (study,))
        remove_unused_patient(tx, patient)
