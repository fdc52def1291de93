"""`ReadingRows`: why a study is on the reading list or off it, for a stopped erasure to restore."""

import sqlite3

from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.reopenings import restore_reopenings
from meshpacs.archive.index.report_needs import ReportNeed, save_need
from meshpacs.common.structs import Frozen


class ReadingRows(Frozen):
    """A study's rows in `report_needs` and `reopenings`."""

    study_uid: str
    needs: list[tuple[str, int, int | None, int, int | None]]
    reopenings: list[tuple[str, int, bytes]]


def reading_rows(con: sqlite3.Connection, study_uid: str) -> ReadingRows:
    needs = con.execute("SELECT * FROM report_needs WHERE study_uid = ?", (study_uid,)).fetchall()
    reopened = con.execute("SELECT * FROM reopenings WHERE study_uid = ?", (study_uid,)).fetchall()
    return ReadingRows(study_uid, needs, reopened)


def restore_reading(tx: IndexTransaction, rows: ReadingRows) -> None:
    """Call this after the instances are back."""
    for uid, images, imported_day, is_due, mark in rows.needs:
        is_needed = None if mark is None else bool(mark)
        save_need(tx.con, ReportNeed(uid, images, imported_day, bool(is_due), is_needed))
    restore_reopenings(tx.con, rows.reopenings)
    tx.con.execute(
        "UPDATE studies SET changed = ? WHERE study_uid = ?", (tx.number, rows.study_uid)
    )
