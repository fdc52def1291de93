"""The table `returned_instances`: instances that were received again after an erasure or deletion.

A row is written in the transaction that stores its instance, and is removed with the instance.
"""

import sqlite3

from meshpacs.archive.index.instance_header import Header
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


class Returned(Frozen):
    """Some returned instances of one study, from one sender."""

    sender: str
    instances: int
    last_us: Micros
    is_unchanged: bool
    """Whether they have the very contents that were removed."""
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


def returned_studies(con: sqlite3.Connection) -> dict[str, list[Returned]]:
    """The returned instances, by Study Instance UID."""
    found: dict[str, list[Returned]] = {}
    for study_uid, sender, is_unchanged, is_kept, count, last_us in con.execute(
        "SELECT study_uid, came_from, is_unchanged, is_kept, count(*), max(at_us)"
        " FROM returned_instances GROUP BY 1, 2, 3, 4"
    ):
        found.setdefault(study_uid, []).append(
            Returned(sender, count, last_us, is_unchanged=bool(is_unchanged), is_kept=bool(is_kept))
        )
    return found
