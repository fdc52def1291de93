"""The table `returned_instances`: instances that were received again after an erasure or deletion.

A row is written in the transaction that stores its instance, and is removed with the instance.
It stays while the instance is only lost. A rebuilt index gets the rows from the `OwnerRecord`;
`recover_returned` makes those that are still missing.
"""

import sqlite3
from collections.abc import Mapping

from meshpacs.archive.index.instance_header import Header, unpack
from meshpacs.archive.index.stored_corrections import MANUFACTURER
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen

WAS_DELETED = (
    "EXISTS (SELECT 1 FROM contents CROSS JOIN deletions USING (root, transfer_syntax)"
    " WHERE contents.content = :content)"
)
HAS_RETURNED = f"(:study_uid IN erased OR {WAS_DELETED})"
"""SQL: this node has erased the study, or has removed this very content before."""

_NOT_SENT = frozenset({"", "restored", "moved"})
"""The values of `came_from` with which the node itself stores instances again."""

_UNCOMPARED = -1
"""The value of `is_unchanged` if the index may have forgotten the removed contents."""


class Returned(Frozen):
    """Some returned instances of one study, from one sender."""

    sender: str
    """Empty if it is not known."""
    instances: int
    last_us: Micros
    is_unchanged: bool
    """Whether they have the very contents that were removed."""
    is_uncompared: bool
    """Whether it is no longer known if they are unchanged."""
    is_kept: bool
    """Whether a user has decided that they stay."""


def note_returned(con: sqlite3.Connection, header: Header, content: int, came_from: str) -> None:
    """Record the sender of an instance that `HAS_RETURNED`.

    A new report or attachment that meshpacs has made is left out.
    """
    if came_from in _NOT_SENT:
        return
    (is_unchanged,) = con.execute(f"SELECT {WAS_DELETED}", {"content": content}).fetchone()
    if is_unchanged or header.record.get(MANUFACTURER) != ("meshpacs",):
        con.execute(
            "INSERT OR IGNORE INTO returned_instances VALUES (?, ?, ?, ?, ?, 0)",
            (header.sop_uid, header.study_uid, came_from, wall_us(), is_unchanged),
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
                    (sop_uid, study_uid, sender, arrived_us, is_unchanged or _UNCOMPARED),
                )


def returned_studies(con: sqlite3.Connection) -> dict[str, list[Returned]]:
    """The returned instances, by Study Instance UID."""
    found: dict[str, list[Returned]] = {}
    for study_uid, sender, is_unchanged, is_kept, count, last_us in con.execute(
        "SELECT study_uid, came_from, is_unchanged, is_kept, count(*), max(at_us)"
        " FROM returned_instances CROSS JOIN instances USING (sop_uid) GROUP BY 1, 2, 3, 4"
    ):
        found.setdefault(study_uid, []).append(
            Returned(
                sender,
                count,
                last_us,
                is_unchanged=is_unchanged == 1,
                is_uncompared=is_unchanged == _UNCOMPARED,
                is_kept=bool(is_kept),
            )
        )
    return found
