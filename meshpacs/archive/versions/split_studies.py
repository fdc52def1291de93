"""Joins studies that earlier releases split because some instances lacked Patient ID or issuer."""

from functools import partial

from meshpacs.archive.deletion import recount_study
from meshpacs.archive.index.database import IndexDatabase, IndexTransaction
from meshpacs.archive.index.instance_header import unpack
from meshpacs.archive.index.writer import complete_study
from meshpacs.query.merge import are_two_under_one_id


def join_split_studies(index: IndexDatabase) -> int:
    """Join the rows of each study whose patient may be the same; returns how many were joined."""
    split = index.fetch_all(
        "SELECT DISTINCT a.study_uid"  # noqa: S608
        " FROM (SELECT study_uid FROM studies GROUP BY study_uid HAVING count(*) > 1)"
        " JOIN studies a USING (study_uid) JOIN studies b USING (study_uid)"
        " JOIN patients p ON p.patient = a.patient JOIN patients q ON q.patient = b.patient"
        f" WHERE a.study < b.study AND {_MAY_BE_SAME}"
    )
    return sum(index.write(partial(_join, study_uid=study_uid)) for (study_uid,) in split)


_MAY_BE_SAME = (
    "(p.key_id = q.key_id OR '' IN (p.key_id, q.key_id))"
    " AND (p.key_issuer = q.key_issuer OR '' IN (p.key_issuer, q.key_issuer))"
)
"""The rule by which `writer.py` finds the study of a new instance, if they are of one person."""


def _join(tx: IndexTransaction, study_uid: str) -> int:
    """Merge a study's rows pairwise, the less complete into the other; returns the count."""
    joined = 0
    while row := _next_pair(tx, study_uid):
        study, packed, other, record = row
        _move_series(tx, other, study)
        recount_study(tx, study_uid)  # removes the empty row
        complete_study(tx, study, study_uid, packed, unpack(record))
        joined += 1
    return joined


def _next_pair(tx: IndexTransaction, study_uid: str) -> tuple[int, bytes, int, bytes] | None:
    """The numbers and records of two rows that may be one person's, the more complete one first."""
    rows = tx.con.execute(
        "SELECT a.study, a.record, b.study, b.record"  # noqa: S608
        " FROM studies a JOIN studies b USING (study_uid)"
        " JOIN patients p ON p.patient = a.patient JOIN patients q ON q.patient = b.patient"
        f" WHERE study_uid = ? AND a.study <> b.study AND {_MAY_BE_SAME}"
        " ORDER BY (p.key_id > '') + (p.key_issuer > '') DESC, a.study",
        (study_uid,),
    ).fetchall()
    return next((e for e in rows if not are_two_under_one_id(unpack(e[1]), unpack(e[3]))), None)


def _move_series(tx: IndexTransaction, source: int, target: int) -> None:
    con = tx.con
    con.execute(
        "UPDATE instances SET series = t.series FROM series s JOIN series t USING (series_uid)"
        " WHERE instances.series = s.series AND s.study = ? AND t.study = ?",
        (source, target),
    )
    con.execute("UPDATE OR IGNORE series SET study = ? WHERE study = ?", (target, source))
