"""`Datasets`: who may read a collection at this node, and its labels."""

import sqlite3
from collections.abc import Collection as Some
from collections.abc import Mapping

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_LABEL_KEYS
from meshpacs.features.research.collections.collection_archive import Collection
from meshpacs.features.research.collections.collections import Collections
from meshpacs.features.research.datasets.labels import Labels, checked_key, checked_value
from meshpacs.features.research.datasets.studies import CollectionStudies
from meshpacs.node.audit.messages import Event

SCHEMA = """
CREATE TABLE IF NOT EXISTS labels (
    collection TEXT NOT NULL REFERENCES collections ON DELETE CASCADE,
    study_uid TEXT NOT NULL, series_uid TEXT NOT NULL, key TEXT NOT NULL, value TEXT NOT NULL,
    PRIMARY KEY (collection, study_uid, series_uid, key)
) WITHOUT ROWID;
"""

NAMED = 10
"""Maximum unknown series that an error names."""


class Datasets:
    def __init__(self, collections: Collections) -> None:
        self._collections = collections
        collections.store.schema += SCHEMA
        collections.on_withdrawn.append(self._forget)

    def all(self) -> list[Collection]:
        """This node's projects, and the communities that it has accepted."""
        collections = self._collections.all()
        return [
            collection
            for collection in collections
            if collection.is_reader and collection.state.decision == "accepted"
        ]

    def open(self, name: str, *, is_administrator: bool = False) -> CollectionStudies:
        """A collection that this node reads. An administrator also sees what a clinic releases.

        Raises:
            LocalFault: there is none, or it is not for this user.
        """
        collection = self._collections.get(name)
        if not (collection in self.all() if collection.is_reader else is_administrator):
            raise LocalFault(
                "This node is not a reader of this collection.",
                "A project is read by its creator, a community by clinics that have accepted it.",
            )
        return CollectionStudies(self._collections, collection)

    async def labels(self, collection: Collection) -> Labels:
        """The labels of all offered studies, by series."""
        select = "SELECT study_uid, series_uid, key, value FROM labels WHERE collection = ?"
        rows = await self._collections.store.execute(select, collection.id)
        labels: Labels = {}
        for study_uid, series_uid, key, value in sorted(rows):
            if study_uid in collection.offered:
                labels.setdefault(series_uid, {})[key] = value
        return labels

    async def label(self, studies: CollectionStudies, wanted: Labels) -> tuple[int, Labels]:
        """Set labels, all or none; an empty value removes one.

        Returns the number of changes, and all labels of these series.

        Raises:
            LocalFault: a series is unknown, or a label is invalid.
        """
        collection = studies.collection
        if not collection.is_reader:
            raise LocalFault("Only the readers of a collection can label it.")
        found = await collection.executor.read(collection.archive.series_uids, wanted)

        def write(con: sqlite3.Connection) -> tuple[int, Labels]:
            # Checked in the transaction, so that no label outlives a withdrawal.
            study_of = {series: study for series, study in found if study in collection.offered}
            _check_known(wanted, study_of)
            before = con.total_changes
            now = Labels()
            of_series = "FROM labels WHERE collection = ? AND study_uid = ? AND series_uid = ?"
            for series_uid, labels in wanted.items():
                place = collection.id, study_of[series_uid], series_uid
                for key, typed in labels.items():
                    row = (*place, checked_key(key))
                    value = checked_value(typed)
                    if value:
                        con.execute(
                            "INSERT INTO labels VALUES (?1, ?2, ?3, ?4, ?5)"
                            " ON CONFLICT (collection, study_uid, series_uid, key)"
                            " DO UPDATE SET value = ?5 WHERE value != ?5",
                            (*row, value),
                        )
                    else:
                        con.execute(f"DELETE {of_series} AND key = ?", row)
                now[series_uid] = dict(con.execute(f"SELECT key, value {of_series}", place))
            count = "SELECT count(DISTINCT key) FROM labels WHERE collection = ?"
            if con.execute(count, (collection.id,)).fetchone()[0] > MAX_LABEL_KEYS:
                raise LocalFault(
                    "The labels of a collection can have at most {limit} keys.",
                    "Remove some first.",
                ).format(limit=MAX_LABEL_KEYS)
            return con.total_changes - before, now

        changed, labels = await self._collections.store.do(write)
        if changed:
            studies.note(Event.CHANGED, f"labels of {len(wanted)} series")
        return changed, labels

    async def _forget(self, collection: Collection, study_uids: Some[str]) -> None:
        delete = "DELETE FROM labels WHERE collection = ? AND study_uid = ?"
        rows = [(collection.id, uid) for uid in study_uids]
        await self._collections.store.execute_many(delete, rows)


def _check_known(wanted: Labels, study_of: Mapping[str, str]) -> None:
    if unknown := [uid for uid in wanted if uid not in study_of]:
        named = ", ".join(uid[:80] for uid in unknown[:NAMED])
        more = f" (+{len(unknown) - NAMED})" if len(unknown) > NAMED else ""
        raise LocalFault(
            "No label was changed, because the collection lacks these series: {named}{more}.",
            "They may be withdrawn, or not fetched yet.",
        ).format(named=named, more=more)
