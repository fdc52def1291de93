"""`Dismissals`: the doubts about patients that staff have taken off *To do*.

These items are derived from studies and notes, so no row can be deleted. A dismissal is stored as a
digest of what staff have seen. If that changes, the item is a new one.
"""

from collections.abc import Iterable
from hashlib import sha256

import msgspec
import trio

from meshpacs.common.ids import Micros
from meshpacs.common.json_file import JsonFile
from meshpacs.common.structs import Frozen, replace
from meshpacs.node.core.home import Home


class StoredDismissals(Frozen):
    keys: frozenset[str] = frozenset()
    updated_us: Micros = 0
    """Studies that arrived before this time were received by a release whose items expired."""


def key_of(*shown: object) -> str:
    """The key of an item. It reveals no patient if `shown` has a Study Instance UID."""
    return sha256(msgspec.json.encode(shown)).hexdigest()[:32]


class Dismissals:
    def __init__(self, home: Home) -> None:
        self._file = JsonFile(home.dismissed_items, StoredDismissals)

    def __contains__(self, key: str) -> bool:
        return key in self._file.now.keys

    @property
    def updated_us(self) -> Micros:
        return self._file.now.updated_us

    async def add(self, keys: Iterable[str]) -> None:
        """Dismiss these items durably."""

        def write() -> None:
            with self._file.locked() as stored:
                self._file.write(replace(stored, keys=stored.keys.union(keys)))

        await trio.to_thread.run_sync(write)
