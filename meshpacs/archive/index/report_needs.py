"""The table `report_needs`: the own studies that wait for no report, or for one despite their age.

A study waits for none if a doctor has marked it so, or if all its images were old when they were
imported. Only the import itself records that. A date alone says nothing, as a modality's clock may
be wrong, and a rebuilt index has new times of arrival. So a study without a row waits.

A study that is deleted to make room has a row unless it is reported then, so that the reading list
can ask its holders for it. It keeps its `reopenings`, too. Orders, questions and marks act on these
rows. They outlast the study's record (`absent_records.py`), which a stopped erasure brings back.

An old import still waits if it has an order, a question or a draft, or if its date is missing,
before 1981 or before the patient's birth. So it does after further images that come from a
modality, are recent, or are imported more than 30 days after its first.
"""

import json
import sqlite3
from collections.abc import Collection, Iterable
from datetime import UTC, date, datetime
from typing import NamedTuple

from meshpacs.archive.index.added_series import is_received
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.reported_or_unread import (
    COVERED,
    HAS_IMAGES,
    IMAGE_COUNT,
    IS_REOPENED,
    IS_REPORTED,
    REOPENED,
    is_to_read,
)
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.limits import MAX_UNREAD_DELETED
from meshpacs.dataset.attributes import first_text, tag_of
from meshpacs.dataset.dates import DAY_US, parse_da
from meshpacs.query.reported_images import NOT_READ, NOTES, PRIOR_DAYS, Reopening

FIRST_DAY = date(1981, 1, 1).toordinal()
"""Earlier dates are placeholders, or come from a clock that was reset."""

_ALL_IMAGES = f"(SELECT total({IMAGE_COUNT}) FROM studies t WHERE t.study_uid = n.study_uid)"  # noqa: S608

# The first test spares most studies a look at their series.
_HAS_GROWN = (
    "n.images < (SELECT total(instance_count) FROM studies WHERE study_uid = n.study_uid)"  # noqa: S608
    f" AND n.images < {_ALL_IMAGES}"
)

NEEDS_REPORT = (
    f"CASE WHEN {IS_REOPENED} THEN 1 ELSE"  # noqa: S608
    f" (SELECT CASE WHEN {_HAS_GROWN} THEN 1 WHEN mark NOT NULL THEN mark"
    f" WHEN is_due THEN 1 WHEN t.study_date < imported_day - {PRIOR_DAYS}"
    f" AND {COVERED} IS NULL THEN 0 END FROM report_needs n WHERE n.study_uid = t.study_uid) END"
)
"""SQL: `Row.needs_report` of the study `t`."""

_DECIDED = "CASE WHEN mark NOT NULL THEN mark WHEN is_due THEN 1 WHEN imported_day THEN 0 END"
"""SQL: `NEEDS_REPORT` as far as a row alone says it."""

_REQUESTED = (
    f"SELECT study_uid FROM reopenings WHERE cause IN ({Reopening.QUESTION:d}, {Reopening.ORDER:d})"  # noqa: S608
)
"""SQL: the studies that an order or a question has reopened."""

_END_MARK = "UPDATE report_needs SET is_due = 1, mark = NULL WHERE (NOT is_due OR mark NOT NULL)"


def is_owned(node: NodeId, predecessors: Iterable[NodeId]) -> str:
    """SQL: this node owns the study `t`. Additions and measurements do not count.

    Unlike for `Ownership.owns`, an erased part counts, and a mark in another's manifest does not.
    """
    origins = ", ".join(f"x'{owner.hex()}'" for owner in (node, *predecessors))
    received = is_received(study="t", node=f"x'{node.hex()}'")
    instances = (
        "SELECT 1 FROM series CROSS JOIN instances USING (series)"  # noqa: S608
        f" WHERE series.study = t.study AND {received}"
    )
    manifests = (
        "SELECT 1 FROM manifests m INDEXED BY manifests_study WHERE m.study_uid = t.study_uid"
    )
    has_only_notes = (
        f"EXISTS ({manifests} AND origin NOT IN ({origins})) AND EXISTS ({instances})"
        f" AND NOT EXISTS ({instances} AND modality NOT IN {(*sorted(NOTES),)})"
    )
    return (
        f"(t.study IN received_studies AND EXISTS ({instances}) AND NOT ({has_only_notes})"  # noqa: S608
        f" OR EXISTS ({manifests} AND origin IN ({origins}) AND NOT EXISTS (SELECT 1"
        "  FROM added_series a WHERE a.study_uid = t.study_uid AND signer = origin AND is_all)"
        f"  AND NOT (origin = x'{node.hex()}' AND {has_only_notes})))"
    )


class ReportNeed(NamedTuple):
    """A row of the table."""

    study_uid: str
    images: int
    imported_day: int | None
    is_due: bool = False
    mark: bool | None = None


def need_after_import(con: sqlite3.Connection, header: Header) -> ReportNeed | None:
    """The row that a study gets with an instance that is about to be imported.

    None unless it is an old image, and the study has only such images. `save_imported` counts it.
    """
    today = _today()
    if header.modality in NOT_READ or not is_old_image(header):
        return None
    images, has_losses, counted, imported_day, is_due, mark, is_absent = con.execute(
        f"SELECT {_ALL_IMAGES}, EXISTS (SELECT 1 FROM losses WHERE study_uid = ?1),"  # noqa: S608
        " images, imported_day, is_due, mark,"
        " EXISTS (SELECT 1 FROM absent_now WHERE study_uid = ?1)"
        " FROM (SELECT ?1 AS study_uid) n LEFT JOIN report_needs USING (study_uid)",
        (header.study_uid,),
    ).fetchone()
    if has_losses:
        return None
    if not images and (counted is None or is_absent):
        return ReportNeed(header.study_uid, 0, today)
    if imported_day is None or imported_day < today - PRIOR_DAYS or counted < images:
        return None
    return ReportNeed(header.study_uid, int(images), imported_day, bool(is_due or mark))


def _today() -> int:
    return datetime.fromtimestamp(wall_us() / SECOND, UTC).astimezone().toordinal()


def is_old_image(header: Header) -> bool:
    """Whether an image has a plausible Study Date, and no recent date."""

    def day_of(keyword: str) -> int:
        day = parse_da(first_text(header.record, tag_of(keyword)))
        return 0 if day is None else day.first_us // DAY_US

    is_plausible = day_of("StudyDate") >= max(FIRST_DAY, day_of("PatientBirthDate"))
    latest = max(map(day_of, ("StudyDate", "SeriesDate", "ContentDate")))
    return is_plausible and latest < _today() - PRIOR_DAYS


def save_need(con: sqlite3.Connection, need: ReportNeed) -> None:
    """Store a row, unless its study is not here."""
    con.execute(
        "INSERT OR REPLACE INTO report_needs SELECT ?1, ?2, ?3, ?4, ?5"
        " WHERE EXISTS (SELECT 1 FROM studies WHERE study_uid = ?1)",
        need,
    )


def keep_if_unread(con: sqlite3.Connection, study_uid: str) -> None:
    """Give a study that is about to be deleted a row for `unread_absent`, unless it is reported."""
    con.execute(
        "DELETE FROM report_needs WHERE study_uid = ?1"  # noqa: S608
        f" AND (SELECT min({IS_REPORTED}) FROM studies t WHERE study_uid = ?1)",
        (study_uid,),
    )
    con.execute(
        f"INSERT OR IGNORE INTO report_needs SELECT study_uid, {_ALL_IMAGES}, NULL, 0, NULL"  # noqa: S608
        f" FROM (SELECT study_uid FROM studies t WHERE study_uid = ? AND {HAS_IMAGES}"
        f" AND NOT {IS_REPORTED}) n",
        (study_uid,),
    )


def unread_absent(con: sqlite3.Connection) -> list[str]:
    """The deleted studies that may wait for a report, the reopened and then the latest first."""
    rows = con.execute(
        f"SELECT study_uid FROM absent_now WHERE study_uid IN ({_REQUESTED} UNION"  # noqa: S608
        f" SELECT study_uid FROM report_needs WHERE {_DECIDED} IS NOT 0) GROUP BY study_uid"
        f" ORDER BY study_uid IN ({_REQUESTED}) DESC, max(arrived_us) DESC LIMIT ?",
        (MAX_UNREAD_DELETED,),
    )
    return [uid for (uid,) in rows]


def needs_of_absent(con: sqlite3.Connection, uids: Collection[str]) -> dict[str, tuple[bool, bool]]:
    """For the deleted ones whose rows decide that: whether they need a report, and are reopened."""
    rows = con.execute(
        f"SELECT study_uid, {_DECIDED}, study_uid IN ({_REQUESTED})"  # noqa: S608
        " FROM absent_now LEFT JOIN report_needs USING (study_uid)"
        " WHERE study_uid IN (SELECT value FROM json_each(?))",
        (json.dumps(list(uids)),),
    )
    return {
        uid: (bool(need or is_reopened), bool(is_reopened))
        for uid, need, is_reopened in rows
        if is_reopened or need is not None
    }


def needs_unknown_to_holders(con: sqlite3.Connection, owned: str) -> list[tuple[str, int]]:
    """The own studies whose copies show another status, each with its `HolderSets.needs` value.

    Those that wait come first, and then the newest. An old study needs no report at its holders
    anyway, and a second owner's images may need one whatever this node says.
    """
    first_day = _today() - PRIOR_DAYS
    rows = con.execute(
        f"SELECT study_uid, {REOPENED}, {NEEDS_REPORT}, study IN joint_studies FROM studies t"  # noqa: S608
        " WHERE study_uid IN (SELECT study_uid FROM reopenings UNION SELECT study_uid"
        "  FROM report_needs CROSS JOIN studies t USING (study_uid) WHERE coalesce(mark, is_due)"
        f"  OR mark = 0 AND (coalesce(study_date >= ?, 1) OR {COVERED} NOT NULL))"
        f" AND {owned} AND NOT {IS_REPORTED} ORDER BY study DESC",
        (first_day,),
    )
    needs = (
        (uid, cause or need)
        for uid, cause, need, is_joint in rows
        if need or (need == 0 and not is_joint)
    )
    return sorted(needs, key=lambda row: not row[1])


def save_imported(con: sqlite3.Connection, need: ReportNeed) -> None:
    """Store a row with the present count. One image can make its whole series need a report."""
    count = f"SELECT {_ALL_IMAGES} FROM (SELECT ? AS study_uid) n"  # noqa: S608
    (images,) = con.execute(count, (need.study_uid,)).fetchone()
    save_need(con, need._replace(images=int(images)))


def end_mark(con: sqlite3.Connection, study_uid: str) -> None:
    """Let a study wait for a report, although it was marked, or old at its import."""
    con.execute(f"{_END_MARK} AND study_uid = ?", (study_uid,))


def end_mark_for(con: sqlite3.Connection, header: Header) -> None:
    """Do as `end_mark` if an instance that was just stored needs a report."""
    if header.modality not in NOT_READ and is_to_read(con, header.sop_uid):
        end_mark(con, header.study_uid)


def set_marks(
    con: sqlite3.Connection, uids: Collection[str], owned: str, seen: int, *, mark: bool | None
) -> list[str]:
    """Set or remove the marks of own studies; returns those that have changed.

    A reported study gets no mark. One that has changed after the transaction `seen` is not marked
    as needing no report, as the doctor has not seen its latest images. That mark ends a reopening.
    """
    rows = con.execute(
        f"SELECT study_uid, {_ALL_IMAGES}, imported_day, is_due OR images < {_ALL_IMAGES}"  # noqa: S608
        " FROM (SELECT DISTINCT study_uid FROM studies t"
        f"  WHERE study_uid IN (SELECT value FROM json_each(?1)) AND {owned}"
        f"  AND (?2 IS NULL OR NOT {IS_REPORTED}) AND (?2 IS NOT 0 OR changed <= ?3)) n"
        f" LEFT JOIN report_needs USING (study_uid) WHERE mark IS NOT ?2 OR images < {_ALL_IMAGES}",
        (json.dumps(list(uids)), mark, seen),
    ).fetchall()
    for uid, images, imported_day, is_due in rows:
        save_need(con, ReportNeed(uid, int(images), imported_day, bool(is_due), mark))
    changed = [uid for uid, *_ in rows] + _mark_absent(con, uids, mark=mark)
    if mark is False:
        con.executemany("DELETE FROM reopenings WHERE study_uid = ?", ((uid,) for uid in changed))
    return changed


def _mark_absent(con: sqlite3.Connection, uids: Collection[str], *, mark: bool | None) -> list[str]:
    """Do as `set_marks` for deleted studies. One without a row counts as reported."""
    rows = con.execute(
        "SELECT DISTINCT study_uid FROM absent_now LEFT JOIN report_needs USING (study_uid)"  # noqa: S608
        " WHERE study_uid IN (SELECT value FROM json_each(?1)) AND"
        f" (images NOT NULL AND mark IS NOT ?2 OR ?2 IS 0 AND study_uid IN ({_REQUESTED}))",
        (json.dumps(list(uids)), mark),
    )
    changed = [uid for (uid,) in rows]
    update = "UPDATE report_needs SET mark = ? WHERE study_uid = ?"
    con.executemany(update, ((mark, uid) for uid in changed))
    return changed
