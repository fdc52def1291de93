"""Finds the few studies that can match a key with wild cards, without reading all studies.

Each distinct name and description is a *term*, and the table `suffixes` has the text from each of
its places onward. So any part of a term is the beginning of a suffix, and one range of that table
finds it. Unlike a trigram index, this costs no more if the letters are common, and removing a term
removes all its traces at once.

Storing a study only marks it as pending, and a pending study is a candidate for every search.
`index_pending` writes the terms later. The triggers in schema.sql do the rest.
"""

import json
import math
import re
import sqlite3
import unicodedata
from collections.abc import Iterator

from meshpacs.archive.index.conditions import Condition, key_texts, name_part
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import unpack
from meshpacs.archive.index.patient_and_study_rows import NOT_COMPARABLE
from meshpacs.archive.index.study_ids import STUDY_ID, STUDY_ID_VALUE
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, Level, Record
from meshpacs.dataset.person_names import fold_groups, fold_text
from meshpacs.query.order import ACCESSION, DESCRIPTION, REFERRER
from meshpacs.query.query import Query

KINDS = {PATIENT_NAME: "n", DESCRIPTION: "d", REFERRER: "r"}
"""The first character of each attribute's terms and suffixes."""

NUMBERS = {
    PATIENT_ID: ("studies_patient_id", "patient_id"),
    ACCESSION: ("studies_accession", "accession"),
    STUDY_ID: ("studies_study_id", STUDY_ID_VALUE),
}
"""Attributes with an index of their own, which finds values and their beginnings: its name and key.

A whole Study ID is not an exact condition like the other two: some modalities always write 1.
"""

PENDING = 0
"""The term of studies that are not indexed yet."""

TOO_LONG = -1
"""The term of studies with a text that is too long."""

TERM_CHARACTERS = 200
SUFFIX_CHARACTERS = 12

EDGE = "\n"
"""Stands before and after a name, so that a key's beginning finds only beginnings."""

LAST = "\U0010ffff"

MAX_SELECTS = 500
"""The parts of a UNION that SQLite allows (SQLITE_MAX_COMPOUND_SELECT)."""

FEW = 500
"""A number of candidates that is always cheap to read."""

STEP_STUDIES = 500
"""Number of studies that one transaction indexes."""

_WITH_PART = (
    "SELECT study FROM suffixes CROSS JOIN terms USING (term) CROSS JOIN study_terms USING (term)"
    " WHERE suffix BETWEEN ? AND ? AND instr(text, ?)"
)
_UNINDEXED = f"SELECT study FROM study_terms WHERE term <= {PENDING}"  # noqa: S608

# ---------------------------------------------------------------- searching


def few_candidates(
    con: sqlite3.Connection, query: Query, level: Level, rows: int
) -> Condition | None:
    """A condition that lists the candidates of a search for `rows` rows; None if they are many.

    With many, reading the archive in the wanted order finds enough rows sooner. Both ways cost the
    same at the square root of the rows times the studies.
    """
    most = 0
    for tag, texts in key_texts(query, level):
        if (selection := _selection(tag, texts)) is None:
            continue
        if not most:
            (studies,) = con.execute("SELECT coalesce(max(study), 0) FROM studies").fetchone()
            most = max(FEW, math.isqrt(max(0, rows) * studies))
        if found := listed(con, selection, most):
            of_studies = f"p.patient IN (SELECT patient FROM studies t WHERE {found[0]})"  # noqa: S608
            return (of_studies, found[1]) if level is Level.PATIENT else found
    return None


def listed(con: sqlite3.Connection, selection: Condition, most: int) -> Condition | None:
    """A condition that lists the studies that a statement selects; None if they exceed `most`."""
    statement, values = selection
    counted = f"SELECT count(*), json_group_array(study) FROM ({statement} LIMIT {most + 1})"  # noqa: S608
    count, studies = con.execute(counted, values).fetchone()
    return None if count > most else ("t.study IN (SELECT value FROM json_each(?))", (studies,))


def _selection(tag: int, texts: list[str]) -> Condition | None:
    """A statement that selects the candidates for one key by an index, if there is one."""
    if len(texts) >= MAX_SELECTS:
        return None
    selections: list[Condition] = []
    if tag in KINDS:
        selections.append((_UNINDEXED, ()))
        for part in dict.fromkeys(_part(tag, text) for text in texts):
            if not part:
                return None
            first = KINDS[tag] + part[:SUFFIX_CHARACTERS]
            selections.append((_WITH_PART, (first, first + LAST, part)))
    elif tag in NUMBERS:
        index, column = NUMBERS[tag]
        select = f"SELECT study FROM studies INDEXED BY {index} WHERE"  # noqa: S608
        selections.append((f"{select} {column} = ?", (NOT_COMPARABLE,)))
        for head, *others in (re.split("[*?]", text) for text in texts):
            if not others:
                selections.append((f"{select} {column} = ?", (head,)))
            elif head:
                selections.append((f"{select} {column} BETWEEN ? AND ?", (head, head + LAST)))
            elif part := max(others, key=len):  # this reads the whole index, but not the table
                selections.append((f"{select} {column} > '' AND instr({column}, ?)", (part,)))
            else:
                return None
    else:
        return None
    statement = " UNION ALL ".join(text for text, _ in selections)
    return statement, tuple(value for _, values in selections for value in values)


def _part(tag: int, text: str) -> str:
    """The longest text that a term contains if it matches one value of a key; may be empty."""
    if tag == DESCRIPTION:
        return max((part.strip() for part in re.split("[*?]", _folded(text))), key=len)
    if "?" in text:
        return name_part(text)
    parts = (p for group in fold_groups(text) for p in re.split("[*?]", EDGE + group + EDGE))
    return max((part for part in parts if part.strip(EDGE)), key=len, default="")


def _folded(text: str) -> str:
    """A description as it is indexed. Decomposed, a part of it folds to a part of the result."""
    return unicodedata.normalize("NFD", fold_text(text)).replace("\0", " ")


# ---------------------------------------------------------------- indexing


def has_pending(con: sqlite3.Connection, least: int) -> bool:
    """Whether at least this many studies are not indexed yet."""
    query = "SELECT 1 FROM study_terms WHERE term = ? LIMIT 1 OFFSET ?"
    return con.execute(query, (PENDING, least - 1)).fetchone() is not None


def index_pending(tx: IndexTransaction) -> int:
    """Write the terms of some pending studies, and return the number of these studies."""
    con = tx.con
    rows = con.execute(
        "SELECT study, t.record, iif(p.names = t.names, NULL, p.record) FROM study_terms"
        " CROSS JOIN studies t USING (study) LEFT JOIN patients p USING (patient)"
        " WHERE term = ? LIMIT ?",
        (PENDING, STEP_STUDIES),
    ).fetchall()
    studies: dict[str, list[int]] = {}
    for study, *records in rows:  # the patient's record can have further names
        for text in {text for record in records if record for text in _terms(unpack(record))}:
            studies.setdefault(text, []).append(study)
    terms = {text: _add_term(con, text) for text in sorted(studies)}
    pairs = sorted({(terms[text], study) for text in studies for study in studies[text]})
    con.executemany("INSERT OR IGNORE INTO study_terms VALUES (?, ?)", pairs)
    con.execute(
        "DELETE FROM study_terms WHERE term = ? AND study IN (SELECT value FROM json_each(?))",
        (PENDING, json.dumps([row[0] for row in rows])),
    )
    return len(rows)


def _terms(record: Record) -> Iterator[str]:
    for tag, kind in KINDS.items():
        for value in (value for value in record.get(tag, ()) if isinstance(value, str)):
            if tag == DESCRIPTION:
                yield kind + _folded(value)
            else:
                yield from (kind + EDGE + group + EDGE for group in fold_groups(value) if group)


def _add_term(con: sqlite3.Connection, text: str) -> int:
    """The row of a term, which is added with its suffixes if it is new."""
    if len(text) > TERM_CHARACTERS:
        return TOO_LONG
    if known := con.execute("SELECT term FROM terms WHERE text = ?", (text,)).fetchone():
        return int(known[0])
    term = con.execute("INSERT INTO terms (text) VALUES (?)", (text,)).lastrowid
    assert term is not None
    con.execute(
        "INSERT OR IGNORE INTO suffixes SELECT value, ? FROM json_each(?)",
        (term, json.dumps([text[0] + text[at:][:SUFFIX_CHARACTERS] for at in range(1, len(text))])),
    )
    return term
