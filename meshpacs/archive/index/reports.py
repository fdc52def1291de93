"""Finds the diagnostic reports among the instances, by the code of their document title.

Dose reports, measurements and attached letters have other titles, or none.
"""

import sqlite3

from meshpacs.archive.index.instance_header import pack
from meshpacs.dataset.attributes import tag_of

CODE_VALUE = 0x0008_0100

REPORT_MODALITIES = "SR", "DOC"

REPORT_TITLES = (
    "18748-4", "11528-7", "18747-6", "18755-9", "18757-5", "18758-3", "18760-9", "18782-3",
)  # fmt: skip
"""LOINC: diagnostic imaging, radiology, CT, MR, nuclear medicine, PET, ultrasound, narrative."""


def _has(tag: int, value: str) -> str:
    """An SQL condition: an instance's record has this attribute with this value, at any depth."""
    return f"instr(record, x'{pack({tag: (value,)})[1:].hex()}')"


_HAS_TITLE = " OR ".join(_has(CODE_VALUE, each) for each in REPORT_TITLES)

_IS_REPORT = f"modality IN {REPORT_MODALITIES} AND ({_HAS_TITLE})"

_IS_FINAL = (
    f"{_IS_REPORT} AND CASE modality WHEN 'SR' THEN {_has(tag_of('CompletionFlag'), 'COMPLETE')}"
    f" ELSE NOT {_has(tag_of('VerificationFlag'), 'UNVERIFIED')} END"
)

REPORT_INDEX = f"CREATE INDEX IF NOT EXISTS final_reports ON instances (series) WHERE {_IS_FINAL};"
"""Creates the partial index of final reports.

If its condition changes, the index needs a new name.
"""

IS_REPORTED = (
    "EXISTS (SELECT 1 FROM series r WHERE r.study = t.study AND EXISTS (SELECT 1"  # noqa: S608
    f" FROM instances INDEXED BY final_reports WHERE series = r.series AND {_IS_FINAL}))"
)
"""SQL: the study `t` has a final report."""


def report_uids(con: sqlite3.Connection, study_uid: str) -> list[str]:
    """The SOP Instance UIDs of a study's reports, including preliminary ones."""
    may_have = " OR ".join(f"instr(modalities, '{each}')" for each in REPORT_MODALITIES)
    rows = con.execute(
        f"SELECT sop_uid FROM instances WHERE {_IS_REPORT} AND series IN (SELECT series"  # noqa: S608
        f" FROM studies JOIN series USING (study) WHERE study_uid = ? AND ({may_have}))",
        (study_uid,),
    )
    return [uid for (uid,) in rows]
