"""Lists a study's instances early, from the press of the mouse button until the page has loaded.

That time is enough for a long list, or several round trips. A press may not become a click, so no
image is requested until the browser has requested the page.

The list comes from this node's index. The mesh is asked at image level only if another holder's row
for the study differs from this node's.
"""

from collections.abc import Awaitable, Callable

import trio

from meshpacs.common.acting_user import ActingUser, acting_user
from meshpacs.common.structs import Mutable, field
from meshpacs.query.merge import QueryResult

KEPT_S = 2.0
"""Seconds that a list waits for its page."""


class _Listing(Mutable):
    result: QueryResult | None = None
    ended: trio.Event = field(default_factory=trio.Event)
    opened: trio.Event = field(default_factory=trio.Event)
    taken: trio.Event = field(default_factory=trio.Event)


class EarlyListings:
    """The lists that wait for their pages. Each is for one user, and is used once."""

    def __init__(self) -> None:
        self._listings: dict[tuple[str, ActingUser], _Listing] = {}

    async def run(
        self,
        study: str,
        find: Callable[[], Awaitable[QueryResult]],
        begin_viewing: Callable[[QueryResult], Awaitable[None]],
    ) -> None:
        """Find the instances, begin viewing after `note_opened`, and wait for `take`."""
        key = (study, acting_user())
        listing = _Listing()
        if self._listings.setdefault(key, listing) is not listing:
            return
        try:
            listing.result = await find()
            listing.ended.set()
            with trio.move_on_after(KEPT_S):
                await listing.opened.wait()
                if listing.result.matches and not listing.taken.is_set():
                    await begin_viewing(listing.result)
                await listing.taken.wait()
        finally:
            listing.ended.set()
            del self._listings[key]

    def note_opened(self, study: str) -> None:
        """Note that the user's browser has requested the study's page."""
        if listing := self._listings.get((study, acting_user())):
            listing.opened.set()

    async def take(self, study: str) -> QueryResult | None:
        """Wait for the user's list of an opened study; None if there is none."""
        listing = self._listings.get((study, acting_user()))
        if listing is None or not listing.opened.is_set():
            return None
        listing.taken.set()
        await listing.ended.wait()
        return listing.result
