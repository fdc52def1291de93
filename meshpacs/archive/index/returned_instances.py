"""The table `returned_instances`: instances that were received again after an erasure or deletion.

A row is written in the transaction that stores its instance, and is removed with the instance.
It stays while the instance is only lost. A rebuilt index gets the rows from the `OwnerRecord`;
`recover_returned` makes those that are still missing.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from enum import IntEnum
from hashlib import sha256

from meshpacs.archive.index.instance_header import Header, header_of, unpack
from meshpacs.archive.index.stored_corrections import MANUFACTURER, stored_correction
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import Digest, Micros
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import Record
from meshpacs.query.mixed_studies import patient_of

WAS_DELETED = (
    "EXISTS (SELECT 1 FROM contents CROSS JOIN deletions USING (root, transfer_syntax)"
    " WHERE contents.content = :content)"
)
HAS_RETURNED = f"(:study_uid IN erased OR {WAS_DELETED})"
"""SQL: this node has erased the study, or has removed this very content before."""

HAS_ERASED_NAMES = "EXISTS (SELECT 1 FROM erased_names)"

RESTORED = "restored"
"""The sender of an instance that was hidden, here or at a holder, and comes back."""

_NOT_SENT = frozenset({"", RESTORED, "moved"})
"""The values of `came_from` with which the node itself stores instances again."""


class Likeness(IntEnum):
    """How a returned instance compares with the removed ones. Few workstations keep the bytes."""

    UNKNOWN = -1
    """The index may have forgotten the removed contents."""
    NEW = 0
    """It has another UID or another patient."""
    IDENTICAL = 1
    ALTERED = 2
    """It has the same UID, patient and transfer syntax, but other bytes."""
    TRANSCODED = 3
    """It has the same UID and patient, in another transfer syntax."""


class Returned(Frozen):
    """Some returned instances of one study, from one sender."""

    sender: str
    """Empty if it is not known."""
    instances: int
    last_us: Micros
    likeness: Likeness
    is_kept: bool
    """Whether a user has decided that they stay."""


def erased_name(study_uid: str, sop_uid: str, record: Record) -> bytes:
    """A digest of an instance's UIDs and patient. Only whoever has these can recognise it."""
    patient = patient_of(record)
    name = "".join(filter(str.isalnum, patient.patient_name.partition("=")[0].casefold()))
    values = study_uid, sop_uid, patient.number, name, patient.birth_date
    return sha256("\0".join(values).encode(errors="replace")).digest()[:12]


def note_erased_names(
    con: sqlite3.Connection, study_uid: str, syntaxes: Iterable[tuple[str, str]]
) -> None:
    """Remember instances, given with their transfer syntaxes, before they are hidden.

    A workstation may have them from before or after a correction of their patient.
    """
    shown = con.execute("SELECT record FROM studies WHERE study_uid = ?", (study_uid,))
    records = [unpack(record) for (record,) in shown]
    records += (rule.old_values for rule in stored_correction(con, study_uid))
    patients = {patient_of(record): record for record in records}.values()
    con.executemany(
        "INSERT OR IGNORE INTO erased_names VALUES (?, ?)",
        (
            (erased_name(study_uid, sop_uid, record), syntax)
            for sop_uid, syntax in syntaxes
            for record in patients
        ),
    )


def likeness_of(con: sqlite3.Connection, header: Header, content: int) -> Likeness:
    is_identical, is_same_syntax = con.execute(
        f"SELECT {WAS_DELETED}, (SELECT erased_names.transfer_syntax = contents.transfer_syntax"  # noqa: S608
        " FROM erased_names, contents WHERE name = :name AND content = :content)",
        {"content": content, "name": erased_name(header.study_uid, header.sop_uid, header.record)},
    ).fetchone()
    if is_identical:
        return Likeness.IDENTICAL
    if is_same_syntax is None:
        return Likeness.NEW
    return Likeness.ALTERED if is_same_syntax else Likeness.TRANSCODED


def note_returned(
    con: sqlite3.Connection, header: Header, content: int, came_from: str, *, has_returned: bool
) -> None:
    """Record the sender of an instance that `HAS_RETURNED`, or is like a hidden one.

    A new report or attachment that meshpacs has made is left out.
    """
    if came_from in _NOT_SENT:
        return
    likeness = likeness_of(con, header, content)
    is_foreign = header.record.get(MANUFACTURER) != ("meshpacs",)
    if likeness is not Likeness.NEW or (has_returned and is_foreign):
        con.execute(
            "INSERT OR IGNORE INTO returned_instances VALUES (?, ?, ?, ?, ?, 0)",
            (header.sop_uid, header.study_uid, came_from, wall_us(), likeness),
        )


def superseded(con: sqlite3.Connection, study_uid: str) -> Iterator[tuple[str, Digest]]:
    """UID and root of a study's erased instances that have returned before their corrected ones."""
    for sop_uid, root, content, record in con.execute(
        "SELECT sop_uid, root, conflicts.content, conflicts.record FROM conflicts"
        " CROSS JOIN returned_instances USING (sop_uid) CROSS JOIN instances USING (sop_uid)"
        " CROSS JOIN contents ON contents.content = instances.content"
        " WHERE study_uid = ? AND conflicts.own AND is_unchanged > 0 AND NOT is_kept",
        (study_uid,),
    ).fetchall():
        if likeness_of(con, header_of(unpack(record)), content) is Likeness.NEW:
            yield sop_uid, Digest(root)


def has_erased_version(con: sqlite3.Connection, study_uid: str) -> bool:
    """Whether an erased instance has returned after its corrected one, and is inactive."""
    inactive = con.execute(
        "SELECT content, record FROM conflicts CROSS JOIN returned_instances USING (sop_uid)"
        " WHERE study_uid = ? AND is_unchanged = ?",
        (study_uid, Likeness.NEW),
    ).fetchall()
    return any(
        likeness_of(con, header_of(unpack(record)), content) is not Likeness.NEW
        for content, record in inactive
    )


def recover_returned(con: sqlite3.Connection, senders: Mapping[str, str]) -> None:
    """Add the missing rows for those of an erased study's instances that came after the erasure.

    `senders` has the sender of each instance, by SOP Instance UID; empty if it is not known.
    """
    for sop_uid, sender in senders.items():
        for study_uid, arrived_us, content, record in con.execute(
            "SELECT study_uid, arrived_us, content, series.record FROM instances"
            " JOIN series USING (series) JOIN studies USING (study)"
            " WHERE sop_uid = ? AND own AND arrived_us > 0",
            (sop_uid,),
        ).fetchall():
            (is_unchanged,) = con.execute(f"SELECT {WAS_DELETED}", {"content": content}).fetchone()
            if is_unchanged or unpack(record).get(MANUFACTURER) != ("meshpacs",):
                con.execute(
                    "INSERT OR IGNORE INTO returned_instances VALUES (?, ?, ?, ?, ?, 0)",
                    (sop_uid, study_uid, sender, arrived_us, is_unchanged or Likeness.UNKNOWN),
                )


def returned_studies(con: sqlite3.Connection) -> dict[str, list[Returned]]:
    """The returned instances, by Study Instance UID."""
    found: dict[str, list[Returned]] = {}
    for study_uid, sender, likeness, is_kept, count, last_us in con.execute(
        "SELECT study_uid, came_from, is_unchanged, is_kept, count(*), max(at_us)"
        " FROM returned_instances CROSS JOIN instances USING (sop_uid) GROUP BY 1, 2, 3, 4"
    ):
        group = Returned(sender, count, last_us, Likeness(likeness), is_kept=bool(is_kept))
        found.setdefault(study_uid, []).append(group)
    return found
