"""The table `program_results`: documents that have a report's title, and are not the report.

Another program's document is only its result if one of its flags says that it is unverified,
partial or preliminary. The node that receives it decides this once, and marks it in its manifest
for all holders (PROTOCOL 9.2). Reading the flags anew each time would make studies unread whose
reports a release before 0.6.0 has stored as final.

A row is only a digest. It outlasts its instance, which a repair or a restore may bring back.
"""

import json
import sqlite3
from collections.abc import Callable, Iterable

from meshpacs.archive.index.instance_header import PRELIMINARY_FLAG, Header
from meshpacs.archive.index.reported_or_unread import CODE_VALUE, REPORT_TITLES
from meshpacs.common.instances import InstanceEntry
from meshpacs.dataset.attributes import stripped_text, tag_of
from meshpacs.query.reported_images import REPORT_MODALITIES

EDITOR_MODEL = "meshpacs editor"
"""Manufacturer's Model Name of signed reports."""

INTERFACE_MODEL = "meshpacs interface"
"""Manufacturer's Model Name of reports from practice software."""

NOT_FINAL = {
    "VerificationFlag": "UNVERIFIED",
    "CompletionFlag": "PARTIAL",
    "PreliminaryFlag": "PRELIMINARY",
}


def is_flagged(text_of: Callable[[str], str]) -> bool:
    """Whether another program's document says that it is not final. `text_of` takes a keyword."""
    if text_of("ManufacturerModelName") in (EDITOR_MODEL, INTERFACE_MODEL):
        return False  # practice software may name no signer, and its final report is unverified
    return any(text_of(flag).upper() == value for flag, value in NOT_FINAL.items())


def mark_received(con: sqlite3.Connection, header: Header, root: bytes) -> None:
    """Mark an instance that is about to be stored, if it is a program's result and new here."""
    if header.modality not in REPORT_MODALITIES:
        return

    def text_of(keyword: str) -> str:
        tag = PRELIMINARY_FLAG if keyword == "PreliminaryFlag" else tag_of(keyword)
        return stripped_text(header.record, tag)

    codes = header.record.get(tag_of("ConceptNameCodeSequence"), ())
    titles = {stripped_text(code, CODE_VALUE) for code in codes if not isinstance(code, str)}
    if titles & set(REPORT_TITLES) and is_flagged(text_of):
        known = "SELECT 1 FROM contents WHERE root = ?1 UNION SELECT 1 FROM losses WHERE root = ?1"
        if not con.execute(known, (root,)).fetchone():
            mark_results(con, header.study_uid, [root])


def mark_results(
    con: sqlite3.Connection, study_uid: str, roots: Iterable[bytes], signer: bytes = b""
) -> None:
    """Mark contents. Those that a manifest other than the `signer`'s lists keep their status."""
    con.executemany(
        "INSERT OR IGNORE INTO program_results SELECT hex(?1) WHERE NOT EXISTS"
        " (SELECT 1 FROM manifests WHERE study_uid = ?2 AND origin != ?3 AND instr(signed, ?1))",
        [(root, study_uid, signer) for root in roots],
    )


def program_results(
    con: sqlite3.Connection, entries: Iterable[InstanceEntry]
) -> list[InstanceEntry]:
    """Those of the instances that are marked as a program's results."""
    documents = {
        entry.root.hex().upper(): entry for entry in entries if entry.modality in REPORT_MODALITIES
    }
    if not documents:
        return []
    query = "SELECT value FROM json_each(?) WHERE value IN program_results"
    return [documents[root] for (root,) in con.execute(query, (json.dumps(list(documents)),))]
