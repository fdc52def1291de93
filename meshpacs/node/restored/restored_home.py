"""`RestoredHome`: collects the notes for which a restored node waits (`awaited_notes.py`)."""

from collections.abc import Iterator
from functools import partial

import trio

from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.membership.membership import Membership
from meshpacs.node.restored.awaited_notes import AwaitedNotes
from meshpacs.node.restored.wait_file import CHECKLIST
from meshpacs.node.restrictions.consent_commands import Consents
from meshpacs.node.restrictions.list_notes import ListNotes
from meshpacs.node.restrictions.opt_outs import OptOuts
from meshpacs.node.restrictions.restrictions import Restrictions
from meshpacs.node.signed_notes.exchange import NoteExchange

POLL_S = 0.2
"""Poll interval in seconds for the arrival of the notes."""

CONTACT_S = 30.0
"""Seconds until the members are asked again."""


class RestoredHome(Component):
    _context: NodeContext
    _wait: AwaitedNotes
    _exchange: NoteExchange
    _audit: AuditLog
    _restrictions: Restrictions
    _opt_outs: OptOuts
    _consents: Consents
    _list_notes: ListNotes
    _membership: Membership

    def __post_init__(self) -> None:
        self._contact_s = trio.current_time()
        self.worker = Worker("restored_home", self._catch_up, UNTIL_WOKEN)
        loop = trio.lowlevel.current_trio_token()
        self._wait.on_begin.append(partial(loop.run_sync_soon, self.worker.wake))

    async def _catch_up(self) -> float | None:
        """Note who has answered, and ask the others again. Returns the next pause in seconds."""
        has_first_notes = self._wait.awaits_first and self._exchange.is_current
        answered = self._wait.unheard() & self._exchange.compared
        if answered and (
            self._wait.heard.now.members or any(map(self._membership.has_roster_of, answered))
        ):
            await self._apply()
            await trio.to_thread.run_sync(self._wait.write_heard, answered)
        if has_first_notes:
            await self._apply()
            await self._wait.stop_awaiting_first()
            self._list_notes.worker.wake()
        if self._wait.awaits_all and not (self._wait.awaits_first or self._wait.unheard()):
            await trio.to_thread.run_sync(self._wait.stop_awaiting_all)
        if not (self._wait.awaits_first or self._wait.awaits_all):
            return None
        if trio.current_time() >= self._contact_s:
            self._contact_s = trio.current_time() + CONTACT_S
            self._exchange.contact(None if self._wait.awaits_first else self._wait.unheard())
        return POLL_S

    async def _apply(self) -> None:
        """Restrict the patients whom the notes name."""
        for part in (self._restrictions, self._opt_outs, self._consents, self._list_notes):
            await part.catch_up()

    async def acknowledge(self) -> bool:
        """End the wait for all absent members. False: the node does not wait."""
        if not self._wait.is_waiting():
            return False
        await self._apply()
        await trio.to_thread.run_sync(self._wait.write_acknowledgement)
        self.worker.wake()
        self._audit.note(Event.CHANGED, detail="stopped waiting for the notes of all clinics")
        return True

    # ------------------------------------------------------------ reports

    def problems(self) -> Iterator[Problem]:
        if self._context.is_dedicated_relay:
            return
        if self._context.home.restored.exists():
            yield Problem(
                Health.DEGRADED,
                "This node was restored, and has not heard from another clinic since. It lacks the "
                "restrictions, erasures, legal holds, corrections and removals of users, tokens "
                "and links that were made after the backup.",
                "Keep it running: they come back when another clinic is online. If that takes "
                "long, repeat them here.",
            )
        if awaited := self._wait.awaited():
            yield Problem(
                Health.DEGRADED,
                "This node was restored or set back. It neither shares nor copies studies until it "
                "has heard from {names}, which may know of later restrictions and erasures.",
                "Have those nodes started, or end the wait with `meshpacs health --acknowledge`. A "
                "restriction, erasure or legal hold that only they know is then not followed until "
                "they return.",
            ).format(names=", ".join(sorted(map(self._context.name_of, awaited))))
            yield Problem(Health.FINE, "Check these decisions before you end the wait:", CHECKLIST)
        elif absent := self._wait.unheard():
            yield Problem(
                Health.FINE,
                "This node was restored or set back, and shares its studies. Any later decisions "
                "known only to {names} arrive when those nodes are back.",
                "Nothing needs to be done now. If one of them is late, this node stops sharing "
                "until it is back, or until you then run `meshpacs health --acknowledge`.",
            ).format(names=", ".join(sorted(map(self._context.name_of, absent))))
