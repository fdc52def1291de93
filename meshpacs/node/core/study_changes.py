"""`StudyChanges`: applies decisions to instances that arrive after them."""

from collections.abc import Awaitable, Callable
from functools import partial

import trio

from meshpacs.archive.executor import ArchiveExecutor

LOOK_S = 1.0
"""Poll interval in seconds for changed studies."""

AT_ONCE = 1000


class StudyChanges:
    """Passes the studies that have changed since the start to one feature."""

    def __init__(
        self, executor: ArchiveExecutor, apply: Callable[[set[str]], Awaitable[None]]
    ) -> None:
        """`apply` is called at every poll. After an error it gets the same studies again."""
        self._executor = executor
        self._apply = apply
        self._position = executor.archive.position_after_open(None)
        self._seen = -1
        """The last transaction of the index whose changes are applied."""
        self._looking = trio.Lock()

    @property
    def are_pending(self) -> bool:
        """Whether the archive may have changed since the last poll."""
        return self._executor.archive.transactions[0] != self._seen

    async def look(self) -> None:
        """Apply the changes since the last poll."""
        archive, studies = self._executor.archive, set[str]()
        async with self._looking:
            position, (_, ended) = self._position, archive.transactions
            while self.are_pending and (
                changed := await self._executor.read(
                    partial(archive.changed_studies, position, AT_ONCE)
                )
            ):
                studies.update(each.study_uid for each in changed)
                position = changed[-1].position
                if len(changed) < AT_ONCE:  # or a running import would keep this loop going
                    break
            await self._apply(studies)
            self._position, self._seen = position, ended
