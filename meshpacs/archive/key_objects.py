"""The received Key Object Selections that are not examined yet: some are rejection notes.

Their rows are written in the transaction that stores them, so a crash loses none.
"""

from typing import NamedTuple

from meshpacs.archive.context import Storage


class KeyObject(NamedTuple):
    sop_uid: str
    study_uid: str
    came_from: str
    """The calling AE title, or a description of another way of arrival; empty if unknown."""


def new_key_objects(storage: Storage) -> tuple[KeyObject, ...]:
    """The next batch of unexamined objects."""
    rows = storage.index.fetch_all(
        "SELECT sop_uid, study_uid, came_from FROM key_objects LIMIT 100"
    )
    return tuple(map(KeyObject._make, rows))


def forget_key_object(storage: Storage, sop_uid: str) -> None:
    """Remove a Key Object Selection from the queue once it has been examined."""
    storage.index.execute("DELETE FROM key_objects WHERE sop_uid = ?", sop_uid)
