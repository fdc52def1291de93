"""Keeps the order of an image's versions when the index is rebuilt.

Of two versions, the newer has the higher row in `contents`. A rebuild numbers them by their files'
times, which only say which one was active (exchange.py). So those that the `OwnerRecord` lists get
new numbers, in its order. The others stay at or below the fact `unordered`: they are older than any
version above it, and their order among themselves is unknown.
"""

import sqlite3
from collections.abc import Iterable

from meshpacs.common.ids import Digest

LAST_UNORDERED = "coalesce((SELECT value FROM facts WHERE name = 'unordered'), 0)"

KNOWN_ORDER = (
    "SELECT DISTINCT c.sop_uid, k.content AS number, root FROM conflicts c"  # noqa: S608
    " LEFT JOIN instances i USING (sop_uid) CROSS JOIN contents k"
    f" ON k.content IN (c.content, i.content) AND k.content > {LAST_UNORDERED}"
)


def restore_order(con: sqlite3.Connection, versions: Iterable[tuple[str, Digest]]) -> None:
    """Renumber a new index's versions, given by SOP Instance UID and root, oldest first."""
    (last,) = con.execute("SELECT coalesce(max(content), 0) FROM contents").fetchone()
    con.execute("INSERT OR REPLACE INTO facts VALUES ('unordered', ?)", (last,))
    for sop_uid, root in versions:
        for (old,) in con.execute(
            "SELECT content FROM contents WHERE root = ?", (root,)
        ).fetchall():
            last += 1
            update = "UPDATE {} SET content = ? WHERE content = ?"
            for table in ("contents", "local_files"):
                con.execute(update.format(table), (last, old))
            for table in ("instances", "conflicts"):
                con.execute(update.format(table) + " AND sop_uid = ?", (last, old, sop_uid))
