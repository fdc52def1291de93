"""Fills the tables of an index that an earlier release lacks, from those that it has.

Opening an index creates today's tables and triggers. A restore does that before the upgrade, and
adds rows, so each statement here expects some of its rows to be there.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

from meshpacs.archive.files.folder_id import ArchiveMissing
from meshpacs.archive.index.added_series import index_marks
from meshpacs.archive.index.database import (
    INDEX_FORMAT,
    MARK_FORMAT,
    IndexDatabase,
    IndexTransaction,
)
from meshpacs.archive.index.instance_header import unpack
from meshpacs.archive.index.patient_and_study_rows import write_patient_alternatives
from meshpacs.archive.index.reported_or_unread import WITH_COPIED_DOCUMENTS
from meshpacs.archive.index.sort_keys import write_sort_keys
from meshpacs.archive.index.stored_corrections import unpack_correction
from meshpacs.archive.recovery import set_index_aside
from meshpacs.common.disk import IndexDamaged, sync_folder
from meshpacs.common.errors import LocalFault
from meshpacs.dataset.uids import KEY_OBJECT_SELECTION
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.home import Home
from meshpacs.upgrades.databases import change, select, tables

BEFORE_0_6_0 = (
    "INSERT OR IGNORE INTO deletions SELECT * FROM removed",
    """INSERT INTO study_terms SELECT 0, study FROM studies
       WHERE study NOT IN (SELECT study FROM study_terms)""",
    """INSERT OR IGNORE INTO received_studies SELECT study FROM series s
       WHERE EXISTS (SELECT 1 FROM instances WHERE series = s.series AND own)""",
    """INSERT OR IGNORE INTO joint_studies SELECT study FROM studies WHERE study_uid IN
       (SELECT study_uid FROM origins GROUP BY 1 HAVING count(DISTINCT origin) > 1)""",
    # The text index has mixed the patients of these studies' owners.
    "UPDATE studies SET changed = changed + 1 WHERE study IN joint_studies",
)

BEFORE_0_7_0 = (
    # Two triggers had this name, so an index had only one, and the other's rows stayed.
    "DROP TRIGGER IF EXISTS loss_ended",
    "DELETE FROM lost_arrivals WHERE sop_uid NOT IN (SELECT sop_uid FROM losses)",
    "DELETE FROM lost_studies WHERE study_uid NOT IN (SELECT study_uid FROM losses)",
)

BEFORE_0_10_0 = (
    # It ended a study's mark for any image. `end_mark_for` now leaves out screen captures.
    "DROP TRIGGER IF EXISTS need_renewed",
)

DROP_CHANGED_TRIGGERS = (
    "DROP TRIGGER IF EXISTS need_removed; DROP TRIGGER IF EXISTS reopening_removed;"
)
"""Those of 0.10.0 also remove the rows of a study that is deleted to make room."""

FORMAT_OF_0_10_0 = 4


def complete_archive_index(home: Home) -> None:
    try:
        home.folder_id(load_config(home.config).images).check_before_start()
    except (ArchiveMissing, LocalFault):
        return  # it may be another archive's; the node reports that, and does not open it either
    complete_index(home.index)


def complete_collection_indexes(home: Home) -> None:
    for path in sorted(home.collections.glob(f"*/{Home.index.name}")):
        complete_index(path)


def complete_index(path: Path) -> None:
    """Complete one index. If that finds damage, leave an empty one, which the archive rebuilds."""
    formats = "SELECT value FROM facts WHERE name = 'format'"
    if "facts" not in tables(path) or INDEX_FORMAT in select(path, formats):
        return
    # That of 0.10.0 fails the check of SQLite 3.40. Opening the index creates today's.
    change(path, "DROP TABLE IF EXISTS patient_alternatives;")
    change(path, DROP_CHANGED_TRIGGERS)
    try:
        with closing(IndexDatabase(path, sync_folder)) as index:
            index.write(_complete)
    except IndexDamaged:
        set_index_aside(path)
        IndexDatabase(path, sync_folder).close()


def _complete(tx: IndexTransaction) -> None:
    con = tx.con
    facts = dict(con.execute("SELECT name, value FROM facts"))
    if "format" not in facts:
        _complete_oldest_tables(con, set(facts))
    if facts.get("format", 0) < FORMAT_OF_0_10_0:
        _queue_former_patients(con)
        for statement in BEFORE_0_10_0:
            con.execute(statement)
    _add_patient_alternatives(con)
    con.execute(MARK_FORMAT)


def _complete_oldest_tables(con: sqlite3.Connection, facts: set[str]) -> None:
    if "key_objects" not in facts:
        _queue_key_objects(con)
    if "marks" not in facts:  # 0.6.0 and later have filled these tables, and written this fact
        for statement in BEFORE_0_6_0:
            con.execute(statement)
        _add_sort_keys(con)
        _add_marks(con)
    for statement in BEFORE_0_7_0:
        con.execute(statement)


def _add_patient_alternatives(con: sqlite3.Connection) -> None:
    for (study,) in con.execute(
        "SELECT DISTINCT study FROM study_values v CROSS JOIN series USING (series)"
        " CROSS JOIN studies t USING (study) WHERE NOT instr(t.record, substr(v.patient, 2))"
    ).fetchall():
        write_patient_alternatives(con, study)


def _queue_former_patients(con: sqlite3.Connection) -> None:
    """Releases before 0.10.0 have indexed a corrected study with its former patient's values."""
    rows = con.execute("SELECT study_uid, correction FROM corrections WHERE applies").fetchall()
    for study_uid, packed in rows:
        if any(rule.replaces_person for rule in unpack_correction(packed)):
            con.execute("INSERT INTO late_marks VALUES (?)", (study_uid,))


def _queue_key_objects(con: sqlite3.Connection) -> None:
    """Releases before 0.3.0 have not examined them for rejection notes."""
    con.execute(
        "INSERT OR IGNORE INTO key_objects SELECT sop_uid, study_uid, '' FROM studies"
        " CROSS JOIN series USING (study) CROSS JOIN instances USING (series)"
        " WHERE instr(sop_classes, ?1) AND sop_class = ?1 AND own",
        (KEY_OBJECT_SELECTION,),
    )


def _add_sort_keys(con: sqlite3.Connection) -> None:
    for study, packed in con.execute(
        "SELECT study, record FROM studies WHERE study NOT IN (SELECT study FROM sort_keys)"
    ):
        write_sort_keys(con, study, unpack(packed))


def _add_marks(con: sqlite3.Connection) -> None:
    for row in con.execute(
        "SELECT study_uid, origin, signed FROM manifests m WHERE study_uid IN"  # noqa: S608
        " (SELECT study_uid FROM manifests INDEXED BY manifests_study"
        f"  GROUP BY study_uid HAVING count(*) > 1 UNION {WITH_COPIED_DOCUMENTS})"
        " AND NOT EXISTS"
        " (SELECT 1 FROM added_series WHERE study_uid = m.study_uid AND signer = origin)"
    ):
        index_marks(con, *row)
