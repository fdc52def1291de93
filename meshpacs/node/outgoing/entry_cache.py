"""`EntryCache`: finds the instances that a viewer requests one by one, without a thread switch.

Each transaction of the index invalidates the cache, so it returns no erased or replaced instance.
"""

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common import limits
from meshpacs.common.instances import InstanceEntry
from meshpacs.mesh.fetching.selection import Selection

SINGLE_LOOKUPS = 8
"""Requests with an unchanged index before a whole series is read. Thumbnails need fewer."""


class EntryCache:
    def __init__(self, executor: ArchiveExecutor) -> None:
        self._executor = executor
        self._forget()

    def _forget(self) -> None:
        self._transactions = self._executor.archive.transactions
        self._lookups: dict[tuple[str, str], int] = {}
        self._entries: dict[tuple[str, str], InstanceEntry] = {}
        """By Study Instance UID and SOP Instance UID."""

    async def entries(self, selection: Selection) -> tuple[InstanceEntry, ...]:
        """The entries of those `selection.instances` that are visible in the study, sorted."""
        archive = self._executor.archive
        study = selection.study_uid
        begun, ended = archive.transactions
        is_full = len(self._lookups) + len(self._entries) > limits.MAX_VIEWED_ENTRIES
        if is_full or begun != ended or (begun, ended) != self._transactions:
            self._forget()
        known = self._entries  # if they are forgotten during the read, so is its result
        if all((study, uid) in known for uid in selection.instances):
            return tuple(sorted(known[study, uid] for uid in selection.instances))
        held = await self._executor.read(archive.entries_of, study, selection.instances)
        if len(held) == 1:
            key = study, held[0].series_uid
            self._lookups[key] = self._lookups.get(key, 0) + 1
            if self._lookups[key] == SINGLE_LOOKUPS:
                series = await self._executor.read(archive.study_entries, *key)
                most = limits.MAX_VIEWED_ENTRIES // 2
                known.update(((study, entry.sop_uid), entry) for entry in series[:most])
        return held
