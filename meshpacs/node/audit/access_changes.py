"""`AccessChanges`: audits changes of users, tokens and AEs, and makes removals permanent.

A removed user, token or link gets a signed note (PROTOCOL 11.2). After a restore from an older
backup the other members return it, and the credential is removed again. A *credential* is a text
that identifies one of them, and not a later one with the same name.
"""

from collections.abc import Awaitable, Callable

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest
from meshpacs.common.logger import log
from meshpacs.common.workers import Worker
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.audit.audit_log import WRITE_S, AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.home import Home
from meshpacs.node.core.pending_changes import forget_changes, pending_changes
from meshpacs.node.signed_notes.exchange import NoteExchange


class AccessChanges:
    """Audits the changes of `pending_changes.py`, and knows the removed credentials."""

    def __init__(self, context: NodeContext, exchange: NoteExchange, audit: AuditLog) -> None:
        self._node = context.node
        self._home = context.home.folder
        self._exchange = exchange
        self._store = exchange.store
        self._audit = audit
        self.worker = Worker("access_changes", self._take_over, WRITE_S)

    async def _take_over(self) -> None:
        """Audit the pending changes. A crash before they are cleared logs them twice."""
        if not Home(self._home).pending_changes.exists():
            return
        changes = await trio.to_thread.run_sync(pending_changes, self._home)
        for each in changes:
            self._audit.note(Event.CHANGED, user=each.user, detail=each.detail, at_us=each.at_us)
        while not await self._audit.write():
            await trio.sleep(WRITE_S)
        try:
            for each in changes:
                if each.removed:
                    await self.remove(each.removed)
        except LocalFault as fault:  # too many notes; trying again would flood the audit log
            log.warning("removal_not_signed", cause=fault.what)
        await trio.to_thread.run_sync(forget_changes, self._home, changes)

    async def remove(self, credential: str) -> None:
        """Sign a note that removes a credential permanently.

        Raises:
            LocalFault: this node has signed too many notes.
        """
        if not self.is_removed(credential):
            await self._store.write(Act.REMOVE, self._digest(credential))
            self._exchange.contact()

    def is_removed(self, credential: str) -> bool:
        """Whether this node has signed a credential's removal. Any thread may call this."""
        found = self._store.table.notes.about(self._digest(credential), Act.REMOVE)
        return any(each.note.by == self._node for each in found)

    def on_removals(self, apply: Callable[[], Awaitable[None]]) -> None:
        """Call `apply` when a member has sent removals that this node did not know."""
        self._exchange.on_new((Act.REMOVE,), apply)

    def _digest(self, credential: str) -> Digest:
        return self._store.digest(f"credential\0{credential}")
