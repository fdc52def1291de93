"""The steps for the notes, the grants and the work items."""

import sqlite3
from contextlib import suppress
from typing import Any

import msgspec

from meshpacs.common.limits import MAX_SEQUENCE_DEPTH
from meshpacs.node.core.home import Home
from meshpacs.node.readers import grants
from meshpacs.operation.backup.catalog import add_note_columns
from meshpacs.upgrades.databases import change, select, tables


def extend_notes(home: Home) -> None:
    """Releases before 0.4.0 kept all notes in memory, and had no columns to find them by."""
    columns = select(home.notes, "SELECT name FROM pragma_table_info('notes')")
    if columns and "pending" not in columns:
        change(home.notes, add_note_columns)


def count_grants(home: Home) -> None:
    """Releases before 0.6.0 stored every grant, and no counts."""
    found = tables(home.grants)
    if "grants" in found and "counts" not in found:
        count = "SELECT reader, reason, since_s, count(*) FROM grants GROUP BY 1, 2, 3"
        change(home.grants, f"{grants.SCHEMA} INSERT INTO counts {count}")


def limit_work_item_depth(home: Home) -> None:
    """Release 0.2.0 accepted private sequences of any depth, which no answer can contain."""

    def rewrite(con: sqlite3.Connection) -> None:
        for uid, document in con.execute("SELECT uid, document FROM items").fetchall():
            with suppress(msgspec.DecodeError):  # a request for it reports the damage
                item = msgspec.json.decode(document)
                if (limited := _without_deep(item, 0)) != item:
                    update = "UPDATE items SET document = ? WHERE uid = ?"
                    con.execute(update, (msgspec.json.encode(limited), uid))

    # Files have had an id since 0.4.0.
    if select(home.work_items, "PRAGMA application_id") == [0] and tables(home.work_items):
        change(home.work_items, rewrite)


def _without_deep(item: dict[str, Any], depth: int) -> dict[str, Any]:
    """Empty the sequences nested beyond the limit."""
    result = dict(item)
    for tag, attribute in item.items():
        if isinstance(attribute, dict) and attribute.get("vr") == "SQ" and attribute.get("Value"):
            items = attribute["Value"] if depth < MAX_SEQUENCE_DEPTH else ()
            inner = [_without_deep(item, depth + 1) for item in items if isinstance(item, dict)]
            result[tag] = {"vr": "SQ", "Value": inner}
    return result
