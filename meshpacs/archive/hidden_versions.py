"""Which version of each erased image was active, for a stopped erasure to restore.

The index drops that with the instances. Stored one by one, any version could come first and stay
active, and staff would be asked again.
"""

import json
import sqlite3
from collections.abc import Collection, Mapping

from meshpacs.archive.context import Storage
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.returned_instances import RESTORED
from meshpacs.archive.versions.comparison import read_conflicts
from meshpacs.archive.versions.exchange import exchange
from meshpacs.archive.versions.reindexing import reindex_study
from meshpacs.archive.writers.restoring import ImageSource, SavedInstance, restore_instances
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import Digest
from meshpacs.common.structs import Frozen, replace


class ImageVersions(Frozen):
    """The versions of one image."""

    active: SavedInstance
    inactive: list[SavedInstance]
    new_versions: list[tuple[int, str, bytes]]
    """Their rows in that table, each with its content's root."""

    @property
    def roots(self) -> set[Digest]:
        return {saved.name.root for saved in (self.active, *self.inactive)}


def image_versions(con: sqlite3.Connection, sop_uids: Collection[str]) -> dict[str, ImageVersions]:
    """The versions of those images that have several, by SOP Instance UID."""
    found: dict[str, ImageVersions] = {}
    among = "c.sop_uid IN (SELECT value FROM json_each(?))"
    for conflict in read_conflicts(con, among, json.dumps(list(sop_uids))):
        uid, aside, visible = conflict.sop_uid, conflict.aside, conflict.visible
        active = SavedInstance(visible.name, uid, own=False, arrived_us=0, number=visible.number)
        versions = found.setdefault(uid, ImageVersions(active, [], []))
        query = "SELECT 1 FROM settled WHERE sop_uid = ? AND root = ?"
        is_settled = con.execute(query, (uid, aside.content.root)).fetchone() is not None
        versions.inactive.append(
            SavedInstance(
                aside.name, uid, conflict.own, conflict.arrived_us, active=False,
                settled=is_settled, number=aside.number, came_from=conflict.came_from,
            )
        )  # fmt: skip
        query = "SELECT is_activated, came_from, ? FROM new_versions WHERE conflict = ?"
        versions.new_versions.extend(con.execute(query, (aside.content.root, conflict.number)))
    return found


def restore_versions(
    storage: Storage, versions: ImageVersions, own: Mapping[Digest, bool], source: ImageSource
) -> list[BlobName]:
    """Store the versions that are in `own` at once, as they were; returns those that are stored.

    `own` says for each whether it counts as received here.
    """
    active = replace(versions.active, arrived_us=wall_us(), came_from=RESTORED)
    wanted = [
        replace(saved, own=own[saved.name.root])
        for saved in (active, *versions.inactive)
        if saved.name.root in own
    ]
    stored = [saved.name for saved in restore_instances(storage, wanted, source)]
    if active.name.root in own:
        _activate(storage, versions)
    insert = (
        "INSERT OR IGNORE INTO new_versions SELECT conflict, ?1, ?2"
        " FROM contents JOIN conflicts USING (content) WHERE root = ?3"
    )
    if stored and versions.new_versions:
        storage.index.write(lambda tx: tx.con.executemany(insert, versions.new_versions).rowcount)
    return stored


def _activate(storage: Storage, versions: ImageVersions) -> None:
    """Take the place back from a version that was decided against, and has come up meanwhile."""
    active = versions.active
    with storage.index.reading() as con:
        found = read_conflicts(
            con, "c.sop_uid = ? AND a.root = ?", active.sop_uid, active.name.root
        )
    rejected = {saved.name.root for saved in versions.inactive if saved.settled}

    def change(tx: IndexTransaction, headers: Mapping[int, Header]) -> None:
        exchange(storage, tx, found[0], headers)

    if found and found[0].visible.content.root in rejected:
        reindex_study(storage, found[0].study_uid, change)
