"""The table `reopenings`: what has arrived since a study's newest final report.

A report's counts of images (`query/reported_images.py`) cannot show a replaced image, an order or
a question, and another program's report has no counts. So the node that receives such a thing
records it. The next final report removes the study's rows, and so does the mark *Needs no report*.

An image's row names its content, and counts only while that is visible. So it ends if the image is
erased or moved, or if staff go back to the version that the report has covered.
"""

import sqlite3
from collections import Counter
from collections.abc import Collection, Iterable
from datetime import UTC, datetime

from meshpacs.archive.index.instance_header import Header, unpack
from meshpacs.archive.index.report_needs import end_mark, is_old_image
from meshpacs.archive.index.reported_or_unread import FINAL_REPORTS, IS_CAPTURE_SERIES
from meshpacs.common.ids import SECOND, Digest, Micros
from meshpacs.dataset.attributes import Record, stripped_text, tag_of
from meshpacs.dataset.dates import Period, parse_dt
from meshpacs.query.reported_images import NOT_READ, Reopening, is_coverage

_COVERED = 0
"""The cause in the row of a replaced version that the report has covered."""

_NO_IMAGE = b""

_TIMES = (
    ("AcquisitionDateTime",),
    ("AcquisitionDate", "AcquisitionTime"),
    ("ContentDate", "ContentTime"),
    ("SeriesDate", "SeriesTime"),
    ("InstanceCreationDate", "InstanceCreationTime"),
)
"""When an instance was made, the best source first: a reformat keeps the time of acquisition."""

_REPORTS = (
    "SELECT d.record, arrived_us, sop_uid FROM studies t CROSS JOIN instances d"  # noqa: S608
    f" WHERE study_uid = ? AND instance IN (SELECT i.instance {FINAL_REPORTS})"
)


def note_image(con: sqlite3.Connection, header: Header, root: Digest, *, is_import: bool) -> None:
    """Reopen a study if no final report covers an instance that was just received."""
    if header.modality in NOT_READ or (is_import and is_old_image(header)):
        return
    reports = [(unpack(record), at_us) for record, at_us, _ in _reports(con, header.study_uid)]
    if not reports or _is_capture(con, header.sop_uid):
        return
    # A report with counts covers only the images that were here. An import may bring it first.
    comments = (stripped_text(record, tag_of("ImageComments")) for record, _ in reports)
    is_uncounted = not is_import and any(map(is_coverage, comments))
    made = _made(header.record)
    if is_uncounted or (made and all(made.first_us > _latest_us(*report) for report in reports)):
        _add(con, header.study_uid, Reopening.IMAGE, root)


def note_replaced(con: sqlite3.Connection, header: Header, *, old: Digest, new: Digest) -> None:
    """Reopen a study in which a version with other pixels has become active."""
    if header.modality in NOT_READ or _is_capture(con, header.sop_uid):
        return
    uid = header.study_uid
    end_mark(con, uid)
    if _reports(con, uid):
        known = "SELECT root FROM reopenings WHERE study_uid = ?"
        roots = {root for (root,) in con.execute(known, (uid,))}
        for cause, root in ((_COVERED, old), (Reopening.IMAGE, new)):
            if root not in roots:
                _add(con, uid, cause, root)


def note_waiting(con: sqlite3.Connection, header: Header, active: Digest) -> None:
    """Reopen a study in which a doubtful version waits. The active one counts as replaced."""
    covered = header.study_uid, _COVERED, active
    con.execute("DELETE FROM reopenings WHERE study_uid = ? AND cause = ? AND root = ?", covered)
    note_replaced(con, header, old=active, new=active)


def note_request(
    con: sqlite3.Connection, request: tuple[str, str, str], owned: str, *, cause: Reopening
) -> list[str]:
    """Reopen the own studies that a new order or question names; returns their UIDs.

    It names them by Study Instance UID, or by accession number and Patient ID.
    """
    rows = con.execute(
        "SELECT DISTINCT study_uid FROM studies t"  # noqa: S608
        f" WHERE (study_uid = ?1 OR accession = nullif(?2, '') AND +patient_id = ?3) AND {owned}",
        request,
    )
    uids = [uid for (uid,) in rows]
    for uid in uids:
        end_mark(con, uid)
        if _reports(con, uid):
            _add(con, uid, cause, _NO_IMAGE)
    return uids


def note_document(con: sqlite3.Connection, header: Header) -> None:
    """Remove a study's rows if an instance that was just stored is a final report."""
    uid = header.study_uid
    is_reopened = con.execute("SELECT 1 FROM reopenings WHERE study_uid = ?", (uid,)).fetchone()
    if is_reopened and any(sop_uid == header.sop_uid for *_, sop_uid in _reports(con, uid)):
        con.execute("DELETE FROM reopenings WHERE study_uid = ?", (uid,))


def reopened_by_questions(con: sqlite3.Connection) -> set[str]:
    """The UIDs of the studies that a question has reopened."""
    select = "SELECT study_uid FROM reopenings WHERE cause = ?"
    return {uid for (uid,) in con.execute(select, (Reopening.QUESTION,))}


def end_questions(con: sqlite3.Connection, uids: Collection[str]) -> None:
    """Remove the rows of questions that are no longer open."""
    delete = "DELETE FROM reopenings WHERE study_uid = ? AND cause = ?"
    con.executemany(delete, ((uid, Reopening.QUESTION) for uid in uids))


def reopening_images(con: sqlite3.Connection, study_uid: str) -> Counter[str]:
    """For each series, by its UID, how many of its images have reopened the study."""
    rows = con.execute(
        "SELECT series_uid FROM reopenings CROSS JOIN contents USING (root)"
        " CROSS JOIN instances USING (content) CROSS JOIN series USING (series)"
        " WHERE study_uid = ? AND cause = ?",
        (study_uid, Reopening.IMAGE),
    )
    return Counter(uid for (uid,) in rows)


def reopening_uids(con: sqlite3.Connection, study_uid: str) -> set[str]:
    """The SOP Instance UIDs of the `reopening_images`."""
    rows = con.execute(
        "SELECT sop_uid FROM reopenings CROSS JOIN contents USING (root)"
        " CROSS JOIN instances USING (content) WHERE study_uid = ? AND cause = ?",
        (study_uid, Reopening.IMAGE),
    )
    return {uid for (uid,) in rows}


def restore_reopenings(con: sqlite3.Connection, rows: Iterable[tuple[str, int, bytes]]) -> None:
    """Add recorded rows to a new index."""
    for row in rows:
        _add(con, *row)


def _add(con: sqlite3.Connection, study_uid: str, cause: int, root: bytes) -> None:
    con.execute(
        "INSERT OR IGNORE INTO reopenings SELECT ?1, ?2, ?3"
        " WHERE EXISTS (SELECT 1 FROM studies WHERE study_uid = ?1)",
        (study_uid, cause, root),
    )


def _reports(con: sqlite3.Connection, study_uid: str) -> list[tuple[bytes, Micros, str]]:
    """The packed record, time of arrival and SOP Instance UID of each final report."""
    return con.execute(_REPORTS, (study_uid,)).fetchall()


def _is_capture(con: sqlite3.Connection, sop_uid: str) -> bool:
    select = (
        "SELECT 1 FROM instances CROSS JOIN series s USING (series)"  # noqa: S608
        f" CROSS JOIN studies t USING (study) WHERE sop_uid = ? AND {IS_CAPTURE_SERIES}"
    )
    return con.execute(select, (sop_uid,)).fetchone() is not None


def _made(record: Record) -> Period | None:
    """When an instance was made, in local time; None if it does not say."""
    texts = ("".join(stripped_text(record, tag_of(key)) for key in keys) for keys in _TIMES)
    return next(filter(None, map(parse_dt, texts)), None)


def _latest_us(report: Record, arrived_us: Micros) -> int:
    """The latest local time at which a report can have been made."""
    at = datetime.fromtimestamp(arrived_us / SECOND, UTC).astimezone()
    periods = _made(report), parse_dt(f"{at:%Y%m%d%H%M%S}")
    return min(period.last_us for period in periods if period)
