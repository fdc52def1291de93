"""`EntryCache`: finds the instances that a viewer requests one by one, without a thread switch.

Each transaction of the index invalidates the cache, so it returns no erased or replaced instance.
"""

from collections.abc import Iterator, Sequence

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
        self._places: dict[InstanceEntry, tuple[Sequence[InstanceEntry], int]] = {}
        """The series of each of these entries in the order of viewing, and its position there."""

    def last_known(self, study_uid: str, sop_uid: str) -> InstanceEntry | None:
        """An entry that may be out of date, and so serves only to estimate a request's work."""
        return self._entries.get((study_uid, sop_uid))

    def neighbours(self, entry: InstanceEntry, step: int) -> Iterator[InstanceEntry]:
        """The instances after (1) or before (-1) one that `entries` has just found, if known."""
        series, at = self._places.get(entry, ((), 0))
        while 0 <= (at := at + step) < len(series):
            yield series[at]

    async def entries(self, selection: Selection) -> tuple[InstanceEntry, ...]:
        """The entries of those `selection.instances` that are visible in the study, sorted."""
        archive = self._executor.archive
        study = selection.study_uid
        begun, ended = archive.transactions
        is_full = len(self._lookups) + len(self._entries) > limits.MAX_VIEWED_ENTRIES
        if is_full or begun != ended or (begun, ended) != self._transactions:
            self._forget()
        # If they are forgotten during the read, so is its result.
        known, places = self._entries, self._places
        if all((study, uid) in known for uid in selection.instances):
            return tuple(sorted(known[study, uid] for uid in selection.instances))
        held = await self._executor.read(archive.entries_of, study, selection.instances)
        if len(held) == 1:
            key = study, held[0].series_uid
            self._lookups[key] = self._lookups.get(key, 0) + 1
            if self._lookups[key] == SINGLE_LOOKUPS:
                series = await self._executor.read(archive.series_in_order, *key)
                del series[limits.MAX_VIEWED_ENTRIES // 2 :]
                known.update(((study, entry.sop_uid), entry) for entry in series)
                places.update((entry, (series, at)) for at, entry in enumerate(series))
        return held
