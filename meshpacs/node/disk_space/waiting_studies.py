"""`WaitingStudies`: the studies whose deletion a user has confirmed, until it is done.

No backup has the file. A restored node thus forgets the request, which may have been cancelled.
"""

from collections.abc import Collection, Mapping

import trio

from meshpacs.archive.files.disk_space import free_reserve_to_start
from meshpacs.common.ids import Digest
from meshpacs.common.json_file import JsonFile
from meshpacs.common.structs import Component, Frozen, field
from meshpacs.node.core.home import Home


class WaitingStudy(Frozen):
    """A study as it was when its deletion was confirmed."""

    root: Digest
    bytes: int


class _Request(Frozen):
    studies: dict[str, WaitingStudy] = field(default_factory=dict)


class WaitingStudies(Component):
    _home: Home

    def __post_init__(self) -> None:
        self._file = JsonFile(self._home.waiting_deletions, _Request)
        self._writing = trio.Lock()

    @property
    def now(self) -> Mapping[str, WaitingStudy]:
        """The studies by their UID, in the order in which they are to go."""
        return self._file.now.studies

    async def change(self, added: Mapping[str, WaitingStudy], removed: Collection[str]) -> None:
        """Store a change durably, even on a full disk if the archive's reserve is left."""

        def write(request: _Request) -> None:
            free_reserve_to_start(self._home.archive)
            self._file.write(request)

        async with self._writing:
            studies = {uid: study for uid, study in self.now.items() if uid not in removed}
            studies |= added
            if studies != self.now:
                await trio.to_thread.run_sync(write, _Request(studies))
