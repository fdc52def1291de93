"""`CleanStop`: lets members copy the last studies of a stopping node, and states its sets."""

from contextlib import suppress

import trio

from meshpacs.common.errors import MeshError
from meshpacs.common.limits import FINISH_COPIES_S
from meshpacs.common.logger import log
from meshpacs.common.structs import Component
from meshpacs.node.core.context import NodeContext
from meshpacs.node.membership.membership import Membership
from meshpacs.node.replication.replicator import ReplicationParts, Replicator
from meshpacs.node.replication.statements import Statements

STATE_S = 3.0
"""Seconds for recording the last studies and making the statement. Without it, there is a gap."""

CHECKED_S = 1.5
"""Seconds that a stop waits for the check of the archive that follows a start."""

MOST_UNRECORDED = 500
"""Studies that a stop records, in about a second, although no member is there to copy them."""


class CleanStop(Component):
    _context: NodeContext
    _membership: Membership
    _copies: Replicator
    _statements: Statements

    def __post_init__(self) -> None:
        self._ended = trio.Event()
        self._uncopied: int | None = None
        self._is_behind = False
        """Whether a statement would have to wait for background work. Then none is made."""

    async def run(self) -> None:
        """State, finish the copies, and state again. The node must receive no more studies.

        The first statement makes the stop a clean one even if the host ends the process early.
        """
        if (parts := self._copies.parts) is not None:
            with trio.move_on_after(FINISH_COPIES_S), suppress(MeshError):  # a failing disk
                await parts.contacts.publish_hours()  # an absence may just have been announced
                self._is_behind = await self._has_background_work(parts)
                # A disk that is only slow gets all the time: the statement comes before any copy.
                is_readable = parts.watcher.compared.is_set()
                await self._state(parts, FINISH_COPIES_S if is_readable else STATE_S)
                await parts.deletions.worker.catch_up()
                self._uncopied = await self.finish_copies()
            deadline_s = trio.current_time() + STATE_S
            with trio.move_on_after(STATE_S / 2), suppress(MeshError):
                await parts.maker.stop()
            await self._state(parts, max(0, deadline_s - trio.current_time()))
            # On a busy line the statement is still in a buffer, which closing the link can discard.
            with trio.move_on_at(deadline_s):
                await self._membership.wait_heard()
        else:
            self._uncopied = 0
        if self._uncopied:
            log.warning("stopping_without_copies", studies=self._uncopied)
        self._ended.set()

    async def _has_background_work(self, parts: ReplicationParts) -> bool:
        archive = self._context.archive
        with trio.move_on_after(CHECKED_S), suppress(MeshError):  # a failing disk
            while not archive.is_checked:
                await trio.sleep(CHECKED_S / 30)
            if not parts.contacts.online() and await parts.watcher.backlog() > MOST_UNRECORDED:
                return True
            if not parts.watcher.compared.is_set():
                await parts.watcher.keep_up()  # sooner than its worker
        return not archive.is_checked

    async def uncopied(self) -> int | None:
        """Wait for the end of `run`; return the number of studies without a copy, if known."""
        with trio.move_on_after(FINISH_COPIES_S + STATE_S + 1):
            await self._ended.wait()
        return self._uncopied

    async def finish_copies(self) -> int:
        """Wait for the first copies that online members are making. Returns the studies left."""
        if (parts := self._copies.parts) is None:
            return 0
        store = parts.store
        links_with = self._context.connections.links_with
        if self._is_behind:  # a study can be in both counts
            return max(await store.call(store.uncopied), await parts.watcher.backlog())
        with trio.move_on_after(STATE_S):  # a failing disk must not hold up the stop
            await parts.watcher.record_all()
        while await store.call(store.uncopied) and parts.contacts.online():
            await parts.offers.worker.catch_up()
            if not any(map(links_with, await store.call(store.copying))):
                break
        return await store.call(store.uncopied)

    async def _state(self, parts: ReplicationParts, within_s: float) -> None:
        """Record all acknowledged instances, and publish the statement of a stopped node."""
        if not self._is_behind:
            with trio.move_on_after(within_s), suppress(MeshError):  # a failing disk
                await parts.watcher.record_all()
                self._uncopied = await parts.store.call(parts.store.uncopied)
                now_s = self._context.clock.wall_s()
                await self._statements.publish(parts.store, now_s, stopped=True)
                return
        log.warning("stop_not_stated")
