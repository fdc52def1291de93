"""`LastCopies`: fetches this clinic's studies that have no lease left, but may have a cached copy.

Caches report to nobody, so only a query finds such a copy, and only while its holder is online.
"""

from collections.abc import Awaitable, Callable, Collection
from math import inf

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import MeshError
from meshpacs.common.logger import log
from meshpacs.common.structs import Component
from meshpacs.mesh.fetching.bulk_client import Bulk
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.node.replication.intervals import Intervals

LONGEST_PAUSE_HOURS = 5
"""The longest pause between two queries for a lost study.

It is less than a working day and does not divide 24, so that each clinic is asked while it is open.
"""


class LastCopies(Component):
    _fetcher: FetchManager
    _links: Bulk
    """Dials paced links, because no user waits."""
    _times: Intervals
    _lost: Callable[[], Awaitable[Collection[str]]]
    """Returns the lost studies that other members may be asked for."""
    _on_fetched: Callable[[str], Awaitable[None]]

    def __post_init__(self) -> None:
        self._retries: dict[str, tuple[float, float]] = {}
        """By study: when to ask again, and the pause before that."""

    async def fetch_next(self) -> None:
        """Try to fetch one lost study. Only one, because each needs a query to all members."""
        backoff = Backoff(self._times.offer_s, LONGEST_PAUSE_HOURS * self._times.hour_s)
        first = -inf, 0.0
        retries = self._retries = {uid: self._retries.get(uid, first) for uid in await self._lost()}
        uid = min(retries, key=retries.__getitem__, default="")
        if not uid or retries[uid][0] > trio.current_time():
            return
        pause_s = backoff.after(retries[uid][1])
        retries[uid] = trio.current_time() + pause_s, pause_s
        try:
            if not (holders := (await self._fetcher.locate(uid)).holders):
                return  # no fetch has begun, which would keep a user from giving the study up
            await self._fetcher.copy(uid, holders, self._links, compares_speeds=True)
        except MeshError as fault:  # `health` names the study
            log.debug("last_copy_not_fetched", study=uid, cause=fault.what)
        else:
            await self._on_fetched(uid)
