"""`SetBack`: notices that the home was put back to an earlier state, as by a snapshot.

The sign is a note with this node's own signature that it lacks. The notes bring its decisions back,
but not what it has received or been given since, so `health` names that period. A node without
another member cannot notice it.
"""

from collections.abc import Iterator

import trio

from meshpacs.common.ids import SECOND
from meshpacs.common.json_file import JsonFile
from meshpacs.common.logger import log
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.common.workers import logged
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.checks import time_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.restored.awaited_notes import AwaitedNotes
from meshpacs.node.signed_notes.exchange import NoteExchange


class _Period(Frozen):
    since_s: int = 0
    """The beginning of the period that may be lost; 0 once that is acknowledged."""
    until_s: int = 0
    """Its end. The node expects own notes up to this time to come back."""
    was_restored: bool = False
    """Whether the home was ever restored or set back."""


class SetBack(Component):
    _context: NodeContext
    _exchange: NoteExchange
    _audit: AuditLog
    _awaited_notes: AwaitedNotes

    def __post_init__(self) -> None:
        self._file = JsonFile(self._context.home.set_back, _Period)
        self._store = self._exchange.store
        self._compared_at_start_s = self._last_compared_s(self._store.now_s)
        # Set late: the wait that a returned note begins needs the exchange.
        self._exchange.on_own_note = self._note_returned
        awaits_notes = self._context.home.heard_since_restore.exists()
        self._was_marked = awaits_notes and not self._file.now.since_s
        """Whether an administrator had marked the home as restored before this start."""

    async def start(self) -> None:
        """Expect the own notes back if a restore or a damaged file explains their absence."""
        home = self._context.home
        period = self._file.now
        if self._store.is_new or home.restored.exists():
            period = replace(period, until_s=self._store.now_s)
        if home.restored.exists() or home.heard_since_restore.exists():
            period = replace(period, was_restored=True)
        if period != self._file.now:
            with logged("set_back_not_noted"):
                await trio.to_thread.run_sync(self._file.write, period)

    def _last_compared_s(self, before_s: int) -> int:
        times = map(self._store.table.compared_s, self._context.other_archives())
        return max((at_s for at_s in times if at_s <= before_s), default=0)

    def _note_returned(self, signed_s: int) -> bool:
        """Record the lost period durably, before the note is stored. Runs in a worker thread.

        Returns whether the node expects its own notes, after a restore.
        """
        home = self._context.home
        known = self._file.now
        if signed_s > known.until_s and not home.restored.exists():
            self._awaited_notes.begin_waiting()  # this member may not know all later decisions
            alive_s = max(self._last_compared_s(signed_s), min(self._compared_at_start_s, signed_s))
            until_s = max(self._store.now_s, signed_s)
            since_s = known.since_s or alive_s or signed_s
            self._file.write(_Period(since_s, until_s, was_restored=True))
            log.warning("home_set_back")
        return home.restored.exists() or (self._was_marked and home.heard_since_restore.exists())

    def problems(self) -> Iterator[Problem]:
        """Report the lost period, but not while its acknowledgement would end a wait for notes."""
        if self._context.is_dedicated_relay:
            return
        if (period := self._file.now).since_s and not self._awaited_notes.is_waiting():
            now_us = self._context.clock.wall()
            since, until = (time_of(s * SECOND, now_us) for s in (period.since_s, period.until_s))
            yield Problem(
                Health.DEGRADED,
                "This node was set back to an earlier state. Studies, orders, consents, users and "
                "audit entries from {since} to {until} may be lost. Its erasures, restrictions and "
                "withdrawn rights come back from the other clinics.",
                "Run `meshpacs fetch --own`, and have the rest sent or entered again. Then run "
                "`meshpacs health --acknowledge`.",
            ).format(since=since, until=until)

    async def acknowledge(self) -> bool:
        """Stop reporting the lost period. False if there is none."""
        if not (period := self._file.now).since_s:
            return False
        await trio.to_thread.run_sync(self._file.write, replace(period, since_s=0))
        self._audit.note(Event.CHANGED, detail="acknowledged that the node was set back")
        return True
