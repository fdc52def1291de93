"""`SplitStudies`: gives stored studies one row for each person, and lists those with several.

Earlier releases split a study for a spelling, or because some instances lacked Patient ID or
issuer. They also kept two people with one Patient ID in one row, which only the files reveal. The
pass that reads the files also records their study attributes (`study_values.py`).
"""

import json
import sqlite3
import threading
from collections.abc import Collection
from functools import partial
from typing import Any

from meshpacs.archive.context import Storage
from meshpacs.archive.deletion import recount_study
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index import study_values
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header, unpack
from meshpacs.archive.index.instance_patients import patients_in_row, patients_in_study
from meshpacs.archive.index.patient_and_study_rows import choose_study_attributes, complete_study
from meshpacs.archive.index.stored_corrections import corrected_header
from meshpacs.archive.versions.reindexing import read_header, reindex_study
from meshpacs.common.disk import ObjectInColdStorage, ObjectUnavailable
from meshpacs.common.ids import Digest
from meshpacs.common.logger import log
from meshpacs.query.mixed_studies import Decisions, is_mixed, no_decisions, patient_of

ROWS_AT_ONCE = 5_000
"""The most instances that one step considers."""

FILES_AT_ONCE = 100
"""The most files that one step reads."""

_UNCOMPARED = (
    "SELECT instance, study_uid, studies.record, root, transfer_syntax, fetched, offset,"
    " size_bytes, sop_class, sop_uid FROM instances i CROSS JOIN series USING (series)"
    " CROSS JOIN studies USING (study) CROSS JOIN contents USING (content)"
    " WHERE instance > ? AND instance <= ? AND studies.instance_count > 1"
    " AND (NOT EXISTS (SELECT 1 FROM facts WHERE name = 's3')"
    "  OR EXISTS (SELECT 1 FROM local_files f WHERE f.content = i.content)"
    "  OR series_count > 1"
    "   AND instance = (SELECT min(instance) FROM instances WHERE series = i.series))"
    " ORDER BY instance DESC LIMIT ?"
)
"""SQL: the files to read. Downloads cost money, so in a bucket only the first of each series."""

_WITH_SEVERAL_PATIENTS = (
    "SELECT study, study_uid FROM studies t WHERE instance_count > 1"
    " AND (SELECT count(DISTINCT coalesce(v.patient, t.record))"
    "  FROM series LEFT JOIN study_values v USING (series) WHERE study = t.study) > 1"
)
"""SQL: the rows of studies whose instances differ in some patient attribute."""


class SplitStudies:
    """The studies of one archive that have, or need, several rows. Call it in worker threads."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._index = storage.index
        self._lock = threading.Lock()
        self._split: set[str] = set()
        """The studies that may have two patients."""
        self._seen = storage.index.last_before_open
        """The last transaction whose studies were considered for `_split`."""
        self.are_parts_separated = False
        """Whether `separate_parts` has tried all studies that needed it at the start."""

    def join(self) -> int:
        """Join the rows of each study whose patient may be the same; returns their number."""
        index = self._index
        split = index.column("SELECT study_uid FROM studies GROUP BY study_uid HAVING count(*) > 1")
        with index.reader() as con:
            joinable = [uid for uid in split if _next_pair(con, uid)]
        joined = sum(index.write(partial(_join, study_uid=uid)) for uid in joinable)
        with self._lock:
            self._split.update(split)
        return joined

    def count_unseparated(self, withheld: Collection[str]) -> int:
        """The number of studies that one owner's values may not find yet, except `withheld`."""
        with self._index.reader() as con:
            return sum(uid not in withheld for uid in study_values.assumed_joint_studies(con))

    def separate_parts(self, study_uid: str) -> bool:
        """Index a study anew, so that each owner has its own values, and each person a row.

        This also removes the patient of a part that an earlier release has erased. Returns False if
        a file is unavailable.

        Raises:
            MeshError: the archive or its bucket is away.
        """
        try:
            reindex_study(self._storage, study_uid, lambda _tx, _headers: None)
        except ObjectUnavailable as fault:  # the next pass tries again
            log.warning("patient_not_compared", cause=fault.what)
            return False
        return True

    def split_mixed_rows(self) -> int:
        """Split the rows whose recorded patients are two people; returns the number of studies.

        It reads only the files of these studies, and does nothing once it has split them all.

        Raises:
            MeshError: the archive or its bucket is away.
        """
        if not self._index.fetch_one("SELECT 1 FROM facts WHERE name = 'mixed_rows' AND value"):
            return 0
        with self._index.reading() as con:
            rows = con.execute(_WITH_SEVERAL_PATIENTS).fetchall()
            mixed = {uid for study, uid in rows if is_mixed(patients_in_row(con, study))}
        split = {uid for uid in sorted(mixed) if self.separate_parts(uid)}
        if split == mixed:
            self._index.execute("UPDATE facts SET value = 0 WHERE name = 'mixed_rows'")
        return len(split)

    def split_next(self) -> bool:
        """Compare some instances that an earlier release has indexed with their studies' patients.

        Returns whether the pass goes on. The newest come first, and a restart loses only one step.
        The next pass repeats the range of the files that could not be read.

        Raises:
            MeshError: the archive or its bucket is away. The position stays.
        """
        index = self._index
        facts = dict(index.fetch_all("SELECT name, value FROM facts WHERE name LIKE 'uncompared%'"))
        last = facts.get("uncompared", 0)
        after = facts.get("uncompared_after", 0)
        if last <= after:
            return False
        left = max(after, last - ROWS_AT_ONCE)
        rows = index.fetch_all(_UNCOMPARED, left, last, FILES_AT_ONCE)
        if len(rows) == FILES_AT_ONCE:
            left = rows[-1][0] - 1
        headers, failed = self._compare(rows)
        unread = [*json.loads(facts.get("uncompared_unread", "[]")), *failed]
        goes_on: bool = left > after
        if unread and goes_on:
            unread = [min(unread), max(unread)]
        elif unread:
            left = max(unread)
            after = min(unread) - 1
            unread = []

        def finish(tx: IndexTransaction) -> None:
            _record_study_values(tx, headers)
            tx.con.execute(
                "INSERT OR REPLACE INTO facts"
                " VALUES ('uncompared', ?), ('uncompared_after', ?), ('uncompared_unread', ?)",
                (left, after, json.dumps(unread)),
            )

        index.write(finish)
        return goes_on

    def _compare(self, rows: list[Any]) -> tuple[dict[Digest, Header], list[int]]:
        """Split the studies in which one of these instances is a stranger's.

        Returns the headers by the roots of their contents, and the instances that are unread.
        """
        reindexed = set()
        headers = {}
        unread = []
        for instance, uid, study, root, syntax, fetched, *rest in rows:
            name = BlobName(Digest(root), syntax, fetched=bool(fetched))
            try:
                if (header := read_header(self._storage, name, *rest)) is None:
                    unread.append(instance)
                    continue
                headers[name.root] = header
                if uid not in reindexed and self._is_stranger(header, study):
                    reindex_study(self._storage, uid, lambda _tx, _headers: None)
                    reindexed.add(uid)
            except ObjectInColdStorage as fault:  # it stays there, and each request costs money
                log.warning("patient_not_compared", cause=fault.what)
            except ObjectUnavailable:
                unread.append(instance)
        return headers, unread

    def _is_stranger(self, header: Header, study: bytes) -> bool:
        with self._index.reader() as con:
            return is_mixed(map(patient_of, (unpack(study), corrected_header(con, header).record)))

    def with_two_patients(self, decisions: Decisions = no_decisions) -> list[str]:
        """The mixed studies that were received here, and that have several rows.

        It reads only the studies that have changed. `join` finds those from before the start.
        """
        with self._lock, self._index.reading() as con:
            changed = con.execute(
                "SELECT study_uid FROM studies a WHERE changed > ? AND EXISTS"
                " (SELECT 1 FROM studies WHERE study_uid = a.study_uid AND study <> a.study)",
                (self._seen,),
            )
            self._split.update(uid for (uid,) in changed)
            (self._seen,) = con.execute("SELECT coalesce(max(changed), 0) FROM studies").fetchone()
            self._split = {uid for uid in self._split if _is_received_and_split(con, uid)}
            return sorted(
                uid for uid in self._split if is_mixed(patients_in_study(con, uid), decisions)
            )


def _record_study_values(tx: IndexTransaction, headers: dict[Digest, Header]) -> None:
    """Record the study attributes in some files, and choose those of their studies again.

    The first file that is read of a series stands for its unread ones, unless these may be
    another owner's.
    """
    con = tx.con
    changed = set()
    for root, header in headers.items():
        row = con.execute(
            "SELECT series.series, series.record, study IN joint_studies,"  # noqa: S608
            f" {study_values.COLUMNS} FROM instances i"
            f" JOIN contents USING (content) JOIN series USING (series) {study_values.OF_SERIES}"
            " WHERE i.sop_uid = ? AND root = ?",
            (header.sop_uid, root),
        ).fetchone()
        if row is None:  # it was removed or replaced meanwhile
            continue
        series, series_record, is_joint, *known = row
        values = study_values.values_of(corrected_header(con, header), series_record)
        if study_values.remove_assumed_values(con, series, header.sop_uid):
            changed.add(header.study_uid)
        if values != tuple(known):
            scope = header.sop_uid if is_joint or any(known) else study_values.WHOLE_SERIES
            study_values.write_values(con, series, scope, values)
            changed.add(header.study_uid)
    for study_uid in sorted(changed):
        choose_study_attributes(tx, study_uid)


def _is_received_and_split(con: sqlite3.Connection, study_uid: str) -> bool:
    select = "SELECT study IN received_studies FROM studies WHERE study_uid = ?"
    rows = con.execute(select, (study_uid,)).fetchall()
    return len(rows) > 1 and any(is_received for (is_received,) in rows)


_MAY_BE_SAME = (
    "(p.key_id = q.key_id OR '' IN (p.key_id, q.key_id))"
    " AND (p.key_issuer = q.key_issuer OR '' IN (p.key_issuer, q.key_issuer))"
)
"""The rule by which the index finds the study of a new instance, if they are of one person."""


def _join(tx: IndexTransaction, study_uid: str) -> int:
    """Merge a study's rows pairwise, the less complete into the other; returns the count."""
    joined = 0
    while row := _next_pair(tx.con, study_uid):
        study, packed, other, record = row
        study_values.copy_values(tx.con, source=other, target=study)
        _move_series(tx, other, study)
        recount_study(tx, study_uid)  # removes the empty row
        complete_study(tx, study, study_uid, packed, unpack(record))
        choose_study_attributes(tx, study_uid)
        joined += 1
    return joined


def _next_pair(con: sqlite3.Connection, study_uid: str) -> tuple[int, bytes, int, bytes] | None:
    """The numbers and records of two rows that may be one person's, the more complete one first."""
    rows = con.execute(
        "SELECT a.study, a.record, b.study, b.record"  # noqa: S608
        " FROM studies a JOIN studies b USING (study_uid)"
        " JOIN patients p ON p.patient = a.patient JOIN patients q ON q.patient = b.patient"
        f" WHERE study_uid = ? AND a.study <> b.study AND {_MAY_BE_SAME}"
        " ORDER BY (p.key_id > '') + (p.key_issuer > '') DESC, a.study",
        (study_uid,),
    ).fetchall()
    for study, packed, other, record in rows:
        if not is_mixed(patients_in_row(con, study) | patients_in_row(con, other)):
            return study, packed, other, record
    return None


def _move_series(tx: IndexTransaction, source: int, target: int) -> None:
    con = tx.con
    con.execute(
        "UPDATE instances SET series = t.series FROM series s JOIN series t USING (series_uid)"
        " WHERE instances.series = s.series AND s.study = ? AND t.study = ?",
        (source, target),
    )
    con.execute("UPDATE OR IGNORE series SET study = ? WHERE study = ?", (target, source))
