"""The table `reopenings`: what has arrived since a study's newest final report.

A report's counts of images (`query/reported_images.py`) cannot show a replaced image, an order or
a question, and another program's report has no counts. So the node that receives such a thing
records it. The next final report removes the study's rows, and so does the mark *Needs no report*.

An image's row names its content, and counts only while that is visible. So it ends if the image is
erased or moved, or if staff go back to the version that the report has covered.

The row of a doubtful version counts while that waits for staff. No viewer shows such a version, so
no report covers it or removes its row, even if it came before the first report.

A late image reopens a study if its series needs a report (`images_to_read`). But a scanner's
reformats look like a workstation's, and an ultrasound still like a screen capture. So the receiving
node also goes by the sender: what the examining AE sends later was acquired. An unread image costs
more than a needless addendum, so doubt reopens.

Behind a router with one AE title, a workstation's reformat therefore reopens, too. An order counts
by the study's UID, or by accession number and Patient ID. A question counts until it is answered or
withdrawn. A report from practice software covers the images that were here when it arrived.
"""

import sqlite3
from collections import Counter
from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from typing import NamedTuple

from meshpacs.archive.files.blob_store import BlobName, BlobStore
from meshpacs.archive.index.instance_header import Header, unpack
from meshpacs.archive.index.report_needs import end_mark, is_old_image
from meshpacs.archive.index.reported_or_unread import FINAL_REPORTS, IS_TO_READ, is_to_read
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import SECOND, Digest, Micros
from meshpacs.dataset.attributes import Record, stripped_text, tag_of
from meshpacs.dataset.dates import Period, parse_dt
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.query.reported_images import (
    NEVER_READ,
    SCANS,
    UNSPECIFIC,
    Reopening,
    is_capture,
    is_coverage,
)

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

_WITH_STILLS = "US", "RF", "XA", "ES"
"""Modalities that may store acquired pictures as Secondary Captures, beside their clips."""

_IMAGE_TYPE = tag_of("ImageType")

_REPORTS = (
    "SELECT d.record, arrived_us, sop_uid, e.record"  # noqa: S608
    " FROM studies t CROSS JOIN instances d CROSS JOIN series e ON e.series = d.series"
    f" WHERE study_uid = ? AND instance IN (SELECT i.instance {FINAL_REPORTS})"
)


class _Report(NamedTuple):
    """A final report."""

    record: Record
    arrived_us: Micros
    sop_uid: str
    manufacturer: str


def note_image(
    con: sqlite3.Connection,
    blobs: BlobStore,
    header: Header,
    root: Digest,
    *,
    is_import: bool,
    has_mark: bool,
) -> None:
    """Reopen a study if no final report covers an instance that was just received.

    `has_mark` says that the study has a row in `report_needs` for `end_mark` to change.
    """
    if header.modality in NEVER_READ or (is_import and is_old_image(header)):
        return
    reports = _reports(con, header.study_uid)
    if not (reports or has_mark):
        return
    is_acquired = not is_import and _is_acquired(con, blobs, header, reports)
    if not (is_acquired or _is_still(header) or is_to_read(con, header.sop_uid)):
        return
    covering = reports  # an import may bring any of them first
    if not is_import:
        covering = _covering(con, blobs, header.sop_uid, reports, is_acquired=is_acquired)
    made = _made(header.record)
    if all(made and made.first_us > _latest_us(report) for report in covering):
        end_mark(con, header.study_uid)
        if reports:
            _add(con, header.study_uid, Reopening.IMAGE, root)


def _covering(
    con: sqlite3.Connection,
    blobs: BlobStore,
    sop_uid: str,
    reports: list[_Report],
    *,
    is_acquired: bool,
) -> list[_Report]:
    """The reports that cover an image which was sent later, unless it was made after them."""
    comments = (stripped_text(report.record, tag_of("ImageComments")) for report in reports)
    if any(map(is_coverage, comments)):
        return []  # a report with counts covers only the images that were here
    if not is_acquired:
        return reports
    # A router or a former archive sends both. A report without counts that this node has written
    # is one of practice software, which has waited for the study's first image.
    sender = _sender(con, blobs, sop_uid)
    return [
        report
        for report in reports
        if report.manufacturer == "meshpacs" or _sender(con, blobs, report.sop_uid) == sender
    ]


def note_replaced(
    con: sqlite3.Connection, blobs: BlobStore, header: Header, *, old: Digest, new: Digest
) -> None:
    """Reopen a study in which a version with other pixels has become active."""
    uid = header.study_uid
    reports = _reports(con, uid)
    if not (is_to_read(con, header.sop_uid) or _is_acquired(con, blobs, header, reports)):
        return
    end_mark(con, uid)
    if reports:
        known = "SELECT root FROM reopenings WHERE study_uid = ? AND cause != ?"
        roots = {root for (root,) in con.execute(known, (uid, Reopening.VERSION))}
        for cause, root in ((_COVERED, old), (Reopening.IMAGE, new)):
            if root not in roots:
                _add(con, uid, cause, root)


def note_waiting(con: sqlite3.Connection, blobs: BlobStore, header: Header, root: Digest) -> None:
    """Keep a study open while the doubtful version `root` of an image waits."""
    uid = header.study_uid
    if is_to_read(con, header.sop_uid) or _is_acquired(con, blobs, header, _reports(con, uid)):
        end_mark(con, uid)
        _add(con, uid, Reopening.VERSION, root)


def note_request(
    con: sqlite3.Connection, request: tuple[str, str, str], owned: str, *, cause: Reopening
) -> list[str]:
    """Reopen the own studies that a new order or question names; returns their UIDs.

    It names them by Study Instance UID, or by accession number and Patient ID. Only its holders
    know whether a deleted study has a report, so it always gets a row.
    """
    named = "(study_uid = ?1 OR accession = nullif(?2, '') AND +patient_id = ?3)"
    rows = con.execute(
        f"SELECT study_uid, 0 FROM studies t WHERE {named} AND {owned}"  # noqa: S608
        f" UNION SELECT study_uid, 1 FROM absent_studies WHERE {named}",
        request,
    ).fetchall()
    for uid, is_deleted in rows:
        end_mark(con, uid)
        if is_deleted or _reports(con, uid):
            _add(con, uid, cause, _NO_IMAGE)
    return [uid for uid, _ in rows]


def note_document(con: sqlite3.Connection, header: Header) -> None:
    """Remove a study's rows if an instance that was just stored is a final report."""
    uid = header.study_uid
    is_reopened = con.execute("SELECT 1 FROM reopenings WHERE study_uid = ?", (uid,)).fetchone()
    if is_reopened and any(report.sop_uid == header.sop_uid for report in _reports(con, uid)):
        delete = "DELETE FROM reopenings WHERE study_uid = ? AND cause != ?"
        con.execute(delete, (uid, Reopening.VERSION))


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


def waiting_versions(con: sqlite3.Connection, study_uid: str) -> Counter[str]:
    """For each series, by its UID, how many of its images have a doubtful version that waits."""
    rows = con.execute(
        "SELECT DISTINCT series_uid, i.sop_uid FROM reopenings CROSS JOIN contents USING (root)"
        " CROSS JOIN real_conflicts USING (content) CROSS JOIN instances i USING (sop_uid)"
        " CROSS JOIN series USING (series) WHERE study_uid = ? AND cause = ?",
        (study_uid, Reopening.VERSION),
    )
    return Counter(uid for uid, _ in rows)


def reopening_series(con: sqlite3.Connection, study_uid: str) -> set[str]:
    """The UIDs of the series with `reopening_images` or `waiting_versions`."""
    return {*reopening_images(con, study_uid), *waiting_versions(con, study_uid)}


def reopening_uids(con: sqlite3.Connection, study_uid: str) -> set[str]:
    """The SOP Instance UIDs of the `reopening_images`."""
    rows = con.execute(
        "SELECT sop_uid FROM reopenings CROSS JOIN contents USING (root)"
        " CROSS JOIN instances USING (content) WHERE study_uid = ? AND cause = ?",
        (study_uid, Reopening.IMAGE),
    )
    return {uid for (uid,) in rows}


def last_report_us(con: sqlite3.Connection, study_uid: str) -> Micros | None:
    """When a study's newest final report has arrived here; None if none has."""
    return max((report.arrived_us for report in _reports(con, study_uid)), default=None)


def restore_reopenings(con: sqlite3.Connection, rows: Iterable[tuple[str, int, bytes]]) -> None:
    """Add recorded rows to a new index."""
    for row in rows:
        _add(con, *row)


def _add(con: sqlite3.Connection, study_uid: str, cause: int, root: bytes) -> None:
    con.execute("INSERT OR IGNORE INTO reopenings VALUES (?, ?, ?)", (study_uid, cause, root))


def _reports(con: sqlite3.Connection, study_uid: str) -> list[_Report]:
    return [
        _Report(
            unpack(record), at_us, sop_uid, stripped_text(unpack(series), tag_of("Manufacturer"))
        )
        for record, at_us, sop_uid, series in con.execute(_REPORTS, (study_uid,))
    ]


def _is_still(header: Header) -> bool:
    return header.modality in _WITH_STILLS and "ORIGINAL" in header.record.get(_IMAGE_TYPE, ())


def _is_acquired(
    con: sqlite3.Connection, blobs: BlobStore, header: Header, reports: Iterable[_Report]
) -> bool:
    """Whether an image is a still, or its AE has sent images to read before the newest report.

    Results and screen captures never are, as a router has one title for all its senders.
    """
    if _is_still(header):
        return True
    image_type = header.record.get(_IMAGE_TYPE, ())
    is_of_scan = is_capture(header.sop_class) and header.modality in SCANS + UNSPECIFIC
    is_screen = "SCREEN SAVE" in image_type or (is_of_scan and "PRIMARY" not in image_type)
    if header.modality in NEVER_READ or is_screen:
        return False
    first_of_each_series = con.execute(
        "SELECT (SELECT sop_uid FROM instances WHERE series = s.series AND own"  # noqa: S608
        "  AND (?2 IS NULL OR arrived_us < ?2))"
        f" FROM studies CROSS JOIN series s USING (study) WHERE study_uid = ?1 AND {IS_TO_READ}",
        (header.study_uid, max((report.arrived_us for report in reports), default=None)),
    ).fetchall()
    sender = _sender(con, blobs, header.sop_uid)
    senders = (_sender(con, blobs, sop_uid) for (sop_uid,) in first_of_each_series if sop_uid)
    return bool(sender) and sender in senders


def _sender(con: sqlite3.Connection, blobs: BlobStore, sop_uid: str) -> str:
    """The AE title that has sent an instance; empty if no file on this disk says it."""
    root, syntax, fetched, offset = con.execute(
        "SELECT root, transfer_syntax, fetched, offset FROM instances JOIN contents USING (content)"
        " WHERE sop_uid = ?",
        (sop_uid,),
    ).fetchone()
    try:
        with blobs.open_local(BlobName(root, syntax, fetched=bool(fetched))) as file:
            return file_meta_of(file.read(offset)).source
    except (OSError, MeshError):
        return ""


def _made(record: Record) -> Period | None:
    """When an instance was made, in local time; None if it does not say."""
    texts = ("".join(stripped_text(record, tag_of(key)) for key in keys) for keys in _TIMES)
    return next(filter(None, map(parse_dt, texts)), None)


def _latest_us(report: _Report) -> int:
    """The latest local time at which a report can have been made."""
    at = datetime.fromtimestamp(report.arrived_us / SECOND, UTC).astimezone()
    periods = _made(report.record), parse_dt(f"{at:%Y%m%d%H%M%S}")
    return min(period.last_us for period in periods if period)
