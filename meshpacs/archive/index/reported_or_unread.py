"""Finds the diagnostic reports among the instances, by the code of their document title.

Dose reports, measurements and attached letters have other titles, or none.
"""

import sqlite3
from collections.abc import Iterable

from meshpacs.archive.index.instance_header import pack
from meshpacs.dataset.attributes import tag_of
from meshpacs.query.reported_images import (
    COVERS,
    DERIVED,
    KEY_CHARACTERS,
    NEVER_READ,
    NO_IMAGES,
    REPORT_MODALITIES,
    SCANS,
    SECONDARY_CAPTURE,
    UNSPECIFIC,
    Reopening,
)

CODE_VALUE = 0x0008_0100

REPORT_TITLES = (
    "18748-4", "11528-7", "18747-6", "18755-9", "18757-5", "18758-3", "18760-9", "18782-3",
)  # fmt: skip
"""LOINC: diagnostic imaging, radiology, CT, MR, nuclear medicine, PET, ultrasound, narrative."""


def _has(tag: int, value: str, table: str = "") -> str:
    """An SQL condition: a record has this attribute with this value, at any depth."""
    return f"instr({table and table + '.'}record, x'{pack({tag: (value,)})[1:].hex()}')"


_HAS_TITLE = " OR ".join(_has(CODE_VALUE, title) for title in REPORT_TITLES)

_IS_REPORT = f"modality IN {REPORT_MODALITIES} AND ({_HAS_TITLE})"

_IS_FINAL = (
    f"{_IS_REPORT} AND CASE modality WHEN 'SR' THEN {_has(tag_of('CompletionFlag'), 'COMPLETE')}"
    f" ELSE NOT {_has(tag_of('VerificationFlag'), 'UNVERIFIED')} END"
)

REPORT_INDEX = f"CREATE INDEX IF NOT EXISTS final_reports ON instances (series) WHERE {_IS_FINAL};"
"""Creates the partial index of final reports, and of `program_results` that look like them.

If its condition changes, the index needs a new name.
"""


def _may_have(modalities: Iterable[str]) -> str:
    """An SQL condition that spares most studies a look at their series."""
    return " OR ".join(f"instr(modalities, '{modality}')" for modality in sorted(modalities))


def _is_series_of(modalities: Iterable[str]) -> str:
    return " OR ".join(_has(tag_of("Modality"), modality, "s") for modality in sorted(modalities))


def _number_after(text: str) -> str:
    """SQL: the number that follows a text in the record of the report `i`; NULL without it."""
    at = f"nullif(instr(i.record, CAST({text} AS BLOB)), 0) + length({text})"
    return f"CAST(substr(i.record, {at}, 9) AS INTEGER)"


_DOCUMENTS = (
    "FROM series r CROSS JOIN instances i INDEXED BY final_reports WHERE r.study = t.study"
    f" AND i.series = r.series AND {_IS_FINAL.replace('(record', '(i.record')}"
)
_IS_RESULT = "(SELECT hex(root) FROM contents c WHERE c.content = i.content) IN program_results"
FINAL_REPORTS = f"{_DOCUMENTS} AND NOT {_IS_RESULT}"
"""SQL from `FROM` on: the final reports `i` of the study `t`."""

_IS_CAPTURE = f"k.sop_class || '.' GLOB '{SECONDARY_CAPTURE}.*'"
_IS_DERIVED = f"k.modality IN {SCANS} AND instr(k.record, x'{pack({0: DERIVED})[3:].hex()}')"
_MODALITY = "(SELECT modality FROM instances WHERE series = s.series)"


def _has_only(condition: str) -> str:
    """SQL: each instance `k` of the series `s` fulfils a condition."""
    return f"NOT EXISTS (SELECT 1 FROM instances k WHERE k.series = s.series AND NOT ({condition}))"  # noqa: S608


def _is_beside(condition: str) -> str:
    """SQL: an image `k` in the study of the series `s` fulfils a condition."""
    return (
        "EXISTS (SELECT 1 FROM series o CROSS JOIN instances k USING (series)"  # noqa: S608
        f" WHERE o.study = s.study AND ({condition}) AND modality NOT IN {(*sorted(NEVER_READ),)})"
    )


_IS_ACQUIRED = f"k.modality = {_MODALITY} AND NOT ({_IS_DERIVED})"
_IS_REPEATED = f"{_MODALITY} IN (k.modality, {', '.join(map(repr, UNSPECIFIC))})"
_IS_IMAGE_SERIES = f"NOT ({_is_series_of(NEVER_READ)})"

IS_TO_READ = (
    f"({_IS_IMAGE_SERIES} AND NOT CASE WHEN NOT {_has_only(_IS_CAPTURE)}"
    f" THEN {_has_only(_IS_DERIVED)} AND {_is_beside(f'NOT {_IS_CAPTURE} AND {_IS_ACQUIRED}')}"
    f" WHEN {_has_only(_IS_DERIVED)} THEN {_is_beside(f'NOT {_IS_CAPTURE} OR {_IS_ACQUIRED}')}"
    f" ELSE {_is_beside(f'NOT {_IS_CAPTURE} AND {_IS_REPEATED}')} END)"
)
"""SQL: the series `s` needs a report; see `images_to_read`. It reads all of a derived series."""

_SERIES = "FROM series s WHERE s.study = t.study"
_COVERED = _number_after(f"'{COVERS}'")
_KEY = f"substr(s.series_uid, -{KEY_CHARACTERS})"
_IN_SERIES = _number_after(f"' ' || {_KEY} || '='")


def _covers(condition: str) -> str:
    """SQL: the report `i` covers the series `s` of the study `t` that fulfil a condition."""
    series = f"{_SERIES} AND {condition}"
    return (
        f"{_COVERED} >= (SELECT total(s.instance_count) {series})"
        f" AND NOT (instr(i.record, CAST(' images. ' AS BLOB)) AND EXISTS (SELECT 1 {series}"
        f" GROUP BY {_KEY} HAVING sum(s.instance_count) > coalesce({_IN_SERIES}, 0)))"
    )


# The first test spares most studies a look at their instances.
_IS_WHOLE = f"CASE WHEN {_covers(_IS_IMAGE_SERIES)} THEN 1 ELSE {_covers(IS_TO_READ)} END"

_REOPENING = (
    f"(SELECT min(max(cause), {Reopening.IMAGE:d}) FROM reopenings o"  # noqa: S608
    f" WHERE o.study_uid = t.study_uid AND CASE cause WHEN {Reopening.IMAGE:d} THEN EXISTS"
    "  (SELECT 1 FROM contents c CROSS JOIN instances USING (content) WHERE c.root = o.root)"
    f" WHEN {Reopening.VERSION:d} THEN EXISTS"
    "  (SELECT 1 FROM contents c CROSS JOIN real_conflicts USING (content) WHERE c.root = o.root)"
    " ELSE cause END)"
)

_IS_COVERED = (
    f"(SELECT coalesce(max(CASE WHEN {_COVERED} IS NOT NULL THEN {_IS_WHOLE} END), count(*) > 0)"
    f" {FINAL_REPORTS})"
)

IS_REOPENED = (
    f"CASE WHEN {_may_have(REPORT_MODALITIES)} THEN {_REOPENING} NOT NULL"
    f" AND EXISTS (SELECT 1 {FINAL_REPORTS}) END"
)
"""SQL: `REOPENED` is not NULL. That is nested too deeply for a condition in SQLite's parser."""

REOPENED = f"CASE WHEN {IS_REOPENED} THEN iif({_IS_COVERED}, {_REOPENING}, {Reopening.IMAGE:d}) END"
"""SQL: `Row.reopened` of the study `t`; see `reopenings.py`."""

IS_REPORTED = (
    f"CASE WHEN {_may_have(REPORT_MODALITIES)} THEN {_REOPENING} IS NULL AND {_IS_COVERED}"
    " ELSE 0 END"
)
"""SQL: a final report covers all images of the study `t`; see `query/reported_images.py`."""

COVERED = (
    f"CASE WHEN {_may_have(REPORT_MODALITIES)} THEN (SELECT max({_COVERED}) {FINAL_REPORTS}) END"
)
"""SQL: the number of images that a report of the study `t` covers, if one says so."""

IMAGE_COUNT = f"(SELECT total(s.instance_count) {_SERIES} AND {IS_TO_READ})"
"""SQL: the number of images of the study `t` that need a report."""

HAS_IMAGES = (
    f"CASE WHEN {_may_have(NEVER_READ)} THEN EXISTS (SELECT 1 {_SERIES} AND {_IS_IMAGE_SERIES})"
    " ELSE t.instance_count > 0 END"
)
"""SQL: `IMAGE_COUNT` is not 0. Captures and derived series need no report only beside others."""

READING = (
    f"{IS_REPORTED}, CASE WHEN {_may_have(NO_IMAGES)} THEN (SELECT sum(s.instance_count)"  # noqa: S608
    f" FROM series s WHERE s.study = t.study AND ({_is_series_of(NO_IMAGES)})) END,"
    f" {COVERED}, {REOPENED}"
)
"""SQL: `Row.reported`, `Row.additions`, `Row.covered` and `Row.reopened` of the study `t`."""

WITH_COPIED_DOCUMENTS = (
    "SELECT study_uid FROM studies JOIN series USING (study) WHERE series IN"  # noqa: S608
    f" (SELECT series FROM instances INDEXED BY final_reports WHERE {_IS_FINAL} AND NOT own"
    f"  AND NOT instr(record, CAST('{COVERS}' AS BLOB)))"
)
"""SQL: the studies with a copy of what looks like a final report, and may be a program's."""


def is_to_read(con: sqlite3.Connection, sop_uid: str) -> bool:
    """Whether an instance is in a series that needs a report."""
    select = "SELECT 1 FROM instances CROSS JOIN series s USING (series) WHERE sop_uid = ?"
    return con.execute(f"{select} AND {IS_TO_READ}", (sop_uid,)).fetchone() is not None


def series_to_read(con: sqlite3.Connection, study_uid: str) -> set[str]:
    """The UIDs of a study's series that need a report."""
    rows = con.execute(
        "SELECT series_uid FROM studies CROSS JOIN series s USING (study)"  # noqa: S608
        f" WHERE study_uid = ? AND {IS_TO_READ}",
        (study_uid,),
    )
    return {uid for (uid,) in rows}


def report_uids(con: sqlite3.Connection, study_uid: str) -> list[str]:
    """The SOP Instance UIDs of a study's reports, including preliminary ones."""
    may_have = _may_have(REPORT_MODALITIES)
    rows = con.execute(
        f"SELECT sop_uid FROM instances WHERE {_IS_REPORT} AND series IN (SELECT series"  # noqa: S608
        f" FROM studies JOIN series USING (study) WHERE study_uid = ? AND ({may_have}))",
        (study_uid,),
    )
    return [uid for (uid,) in rows]
