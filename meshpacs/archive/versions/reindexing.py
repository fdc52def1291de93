"""Indexes a study anew, after a correction or after other versions of its images were chosen.

It also adds attributes to the studies that an earlier release has indexed without them.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TypeVar

from meshpacs.archive.context import Storage
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header, header_of, pack, scan, unpack
from meshpacs.archive.index.patient_and_study_rows import (
    add_to_series,
    complete_study,
    remove_unused_patient,
)
from meshpacs.archive.index.stored_corrections import corrected_header
from meshpacs.archive.index.study_values import assume_values
from meshpacs.common.disk import BucketUnavailable, ObjectUnavailable
from meshpacs.common.errors import Refused
from meshpacs.common.ids import Digest
from meshpacs.dataset.attributes import ANIMAL_OWNER, TIMEZONE_OFFSET, Level
from meshpacs.dataset.byte_stream import file_reader

T = TypeVar("T")

FILLED_AT_ONCE = 50
"""Studies whose first files are read in one step."""

Headers = dict[int, Header]
"""The headers of instances, by content."""

_ADDED_WITH_ISSUER = (
    "SELECT DISTINCT study_uid FROM added_series CROSS JOIN studies USING (study_uid)"
    " CROSS JOIN patients USING (patient) WHERE owner IS NOT NULL AND key_issuer > ''"
)


def reindex_study(
    storage: Storage, study_uid: str, change: Callable[[IndexTransaction, Mapping[int, Header]], T]
) -> T:
    """Run `change` and index a study anew, in one transaction.

    `change` gets the headers of the study's instances, as their files have them.

    Raises:
        MeshError: the disk is full or failing. Nothing was changed.
    """
    headers: Headers = {}
    with storage.index.reading() as con:  # before the transaction, so that others can write
        unread = _read_headers(storage, con, study_uid, headers)

    def work(tx: IndexTransaction) -> T:
        unread.update(_read_headers(storage, tx.con, study_uid, headers))  # arrived meanwhile
        result = change(tx, headers)
        unread.update(_read_headers(storage, tx.con, study_uid, headers))  # other versions
        _rebuild(tx, study_uid, headers, unread)
        return result

    return storage.index.write(work)


def reindex_all_additions(storage: Storage) -> None:
    """Run `reindex_additions` for a rebuilt index, which gets its marks after its instances."""
    storage.index.execute(f"INSERT INTO late_marks {_ADDED_WITH_ISSUER}")
    for uid in late_marked_studies(storage):
        reindex_additions(storage, uid)


def late_marked_studies(storage: Storage) -> tuple[str, ...]:
    """The studies that are waiting for `reindex_additions`."""
    return storage.index.column("SELECT DISTINCT study_uid FROM late_marks")


def reindex_additions(storage: Storage, study_uid: str) -> bool:
    """Index a study anew if it may have the issuer of an addition whose mark came after it.

    A corrected study is indexed anew, too: an upgrade queues those that had another patient.

    Returns whether it was indexed. While S3 is down, it stays among the `late_marked_studies`.
    """
    corrected = "SELECT study_uid FROM corrections WHERE applies"
    affected = f"{_ADDED_WITH_ISSUER} AND study_uid = ?1 UNION {corrected} AND study_uid = ?1"
    done = "DELETE FROM late_marks WHERE study_uid = ?1"
    if not storage.index.fetch_one(affected, study_uid):
        # The condition is repeated, as another mark may have come meanwhile.
        storage.index.execute(f"{done} AND NOT EXISTS ({affected})", study_uid)
        return False
    try:
        reindex_study(storage, study_uid, lambda tx, _: tx.con.execute(done, (study_uid,)).close())
    except BucketUnavailable:  # which must not prevent a start
        return False
    return True


def read_headers(storage: Storage, study_uid: str) -> Headers:
    """The headers of a study's instances, as their files have them."""
    headers: Headers = {}
    with storage.index.reading() as con:
        _read_headers(storage, con, study_uid, headers)
    return headers


def _read_headers(
    storage: Storage, con: sqlite3.Connection, study_uid: str, headers: Headers
) -> set[int]:
    """Add the missing `headers`; returns the contents for which the index had to stand in."""
    unread = set()
    rows = con.execute(
        "SELECT content, sop_uid, sop_class, root, transfer_syntax, size_bytes, offset, fetched,"
        " studies.record, series.record, instances.record"
        " FROM instances JOIN series USING (series) JOIN studies USING (study)"
        " JOIN contents USING (content) WHERE study_uid = ?",
        (study_uid,),
    ).fetchall()  # a cursor that an error leaves open would keep its connection's snapshot
    for content, sop_uid, sop_class, root, syntax, size, offset, fetched, *records in rows:
        if content not in headers:
            name = BlobName(Digest(root), syntax, fetched=bool(fetched))
            found = read_header(storage, name, offset, size, sop_class, sop_uid)
            headers[content] = found or _indexed_header(records)
            if found is None:
                unread.add(content)
    return unread


def read_header(
    storage: Storage, name: BlobName, offset: int, size: int, sop_class: str, sop_uid: str
) -> Header | None:
    """The header in a file; None if the disk has lost it."""
    try:
        with storage.blobs.open(name) as file:
            read = file_reader(file, offset, size)
            syntax = name.transfer_syntax
            return scan(read, size, syntax, storage.codec, sop_class=sop_class, sop_uid=sop_uid)
    except (OSError, Refused):
        return None


def shown_header(storage: Storage, con: sqlite3.Connection, sop_uid: str) -> Header | None:
    """The header in an instance's file, with its corrections; None if that file is unavailable.

    Raises:
        BucketUnavailable: the whole S3 store is away.
    """
    root, syntax, fetched, *rest = con.execute(
        "SELECT root, transfer_syntax, fetched, offset, size_bytes, sop_class, sop_uid"
        " FROM instances JOIN contents USING (content) WHERE sop_uid = ?",
        (sop_uid,),
    ).fetchone()
    try:
        header = read_header(storage, BlobName(Digest(root), syntax, fetched=bool(fetched)), *rest)
    except ObjectUnavailable:
        return None
    return None if header is None else corrected_header(con, header)


def _indexed_header(records: Iterable[bytes]) -> Header:
    return header_of({tag: value for record in records for tag, value in unpack(record).items()})


def _rebuild(
    tx: IndexTransaction, study_uid: str, headers: Headers, unread: Collection[int]
) -> None:
    """Give the instances of a study new rows of series, study and patient."""
    con = tx.con
    rows = con.execute(
        "SELECT instance, content, study, patient FROM instances JOIN series USING (series)"
        " JOIN studies USING (study) WHERE study_uid = ? ORDER BY instance",
        (study_uid,),
    ).fetchall()
    # The old rows must not be found by what is added now.
    con.execute(
        "UPDATE studies SET study_uid = '', patient = -study WHERE study_uid = ?", (study_uid,)
    )
    for patient in dict.fromkeys(row[3] for row in rows):
        remove_unused_patient(tx, patient)
    for instance, content, _, _ in rows:
        header = corrected_header(con, headers[content])
        series = add_to_series(tx, header)
        if content in unread:
            assume_values(con, series, header)
        con.execute(
            "UPDATE instances SET series = ?, sop_class = ?, modality = ?, record = ?"
            " WHERE instance = ?",
            (series, header.sop_class, header.modality, pack(header.part(Level.IMAGE)), instance),
        )
    for study in dict.fromkeys(row[2] for row in rows):
        con.execute("DELETE FROM series WHERE study = ?", (study,))
        con.execute("DELETE FROM studies WHERE study = ?", (study,))
    con.execute(  # this node may not have signed its manifest yet
        "INSERT OR IGNORE INTO joint_studies"
        " SELECT study FROM studies JOIN own_patients USING (study_uid) WHERE study_uid = ?",
        (study_uid,),
    )


def count_unfilled(con: sqlite3.Connection, withheld: Collection[str]) -> int:
    """The number of studies that `fill_new_attributes` has yet to read, except `withheld`."""
    unfilled = "FROM studies WHERE study <= (SELECT value FROM facts WHERE name = 'unfilled')"
    if withheld:
        return sum(uid not in withheld for (uid,) in con.execute(f"SELECT study_uid {unfilled}"))
    (count,) = con.execute(f"SELECT count(*) {unfilled}").fetchone()
    return int(count)


def fill_new_attributes(storage: Storage) -> bool:
    """Add the attributes for owner and time zone to a batch of studies, the newest first.

    Returns whether there were any. Only the first file of each study is read. An interrupted run
    continues after the next start.
    """
    rows = storage.index.fetch_all(
        "SELECT study, root, transfer_syntax, fetched, offset, size_bytes, sop_class,"
        " sop_uid FROM studies t CROSS JOIN instances ON instance ="
        "  (SELECT min(instance) FROM series s JOIN instances USING (series)"
        "   WHERE s.study = t.study) CROSS JOIN contents USING (content)"
        " WHERE study <= (SELECT value FROM facts WHERE name = 'unfilled')"
        " ORDER BY study DESC LIMIT ?",
        FILLED_AT_ONCE,
    )
    headers = [
        (study, read_header(storage, BlobName(Digest(root), syntax, fetched=bool(fetched)), *rest))
        for study, root, syntax, fetched, *rest in rows
    ]

    def work(tx: IndexTransaction) -> None:
        for study, header in headers:
            if header is not None:
                _fill_study(tx, study, corrected_header(tx.con, header))
        left = rows[-1][0] - 1 if len(rows) == FILLED_AT_ONCE else 0
        tx.con.execute("UPDATE facts SET value = ? WHERE name = 'unfilled'", (left,))

    if rows:
        storage.index.write(work)
    return bool(rows)


def _fill_study(tx: IndexTransaction, study: int, header: Header) -> None:
    con = tx.con
    new = {*ANIMAL_OWNER, TIMEZONE_OFFSET}
    found = {tag: value for tag, value in header.record.items() if tag in new and value}
    # The study may have been removed meanwhile, and another one may have its row.
    row = con.execute(
        "SELECT studies.record FROM instances JOIN series USING (series) JOIN studies USING (study)"
        " WHERE sop_uid = ? AND study = ?",
        (header.sop_uid, study),
    ).fetchone()
    if row is None:
        return
    if found:
        complete_study(tx, study, header.study_uid, row[0], found)
    for series, packed, first in con.execute(
        "SELECT series, record, (SELECT record FROM instances i WHERE i.series = s.series"
        "  ORDER BY instance LIMIT 1) FROM series s WHERE study = ?",
        (study,),
    ).fetchall():
        if zone := first and unpack(first).get(TIMEZONE_OFFSET):
            record = pack(unpack(packed) | {TIMEZONE_OFFSET: zone})
            con.execute("UPDATE series SET record = ? WHERE series = ?", (record, series))
