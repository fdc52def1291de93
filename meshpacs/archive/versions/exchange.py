"""Exchanges the active and an inactive version of an instance."""

import os
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from meshpacs.archive.context import Storage
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header, pack
from meshpacs.archive.index.writer import note_received
from meshpacs.archive.versions.comparison import Conflict


def exchange(
    storage: Storage, tx: IndexTransaction, conflict: Conflict, headers: Mapping[int, Header]
) -> bool:
    """Activate the inactive version, and keep the other one; False if one is gone.

    `headers` has that of the active version. The caller must index the instance anew.
    """
    con = tx.con
    aside = conflict.aside
    visible = conflict.visible
    row = con.execute(
        "SELECT i.own, c.own FROM instances i JOIN conflicts c USING (sop_uid)"
        " WHERE sop_uid = ? AND i.content = ? AND c.content = ?",
        (conflict.sop_uid, visible.number, aside.number),
    ).fetchone()
    if row is None:  # one of them was removed meanwhile
        return False
    con.execute(
        "UPDATE conflicts SET content = ?, own = ?, came_from = '', record = ? WHERE conflict = ?",
        (visible.number, row[0], pack(headers[visible.number].record), conflict.number),
    )
    # If this node's manifest listed the other version, it lists this one (protocol 9.2).
    con.execute(
        "UPDATE instances SET content = ? WHERE sop_uid = ?", (aside.number, conflict.sop_uid)
    )
    if row[1]:
        note_received(tx, conflict.sop_uid, conflict.arrived_us)
    con.execute(
        "DELETE FROM settled WHERE sop_uid = ? AND root = ?", (conflict.sop_uid, aside.content.root)
    )
    con.execute(
        "INSERT OR REPLACE INTO settled VALUES (?, ?, 0)", (conflict.sop_uid, visible.content.root)
    )
    # If the index is lost, the file that is older is used.
    tx.on_commit.append(partial(_touch, storage.blobs.path(visible.name)))
    return True


def _touch(path: Path) -> None:
    with suppress(OSError):
        os.utime(path)
