"""`AccessChanges`: audits changes of users, tokens and AEs, and makes removals permanent.

A *credential* is a text that identifies a user, token, share link, AE or forwarding rule, one right
of a user, or a link between patients. Its removal gets a signed note (PROTOCOL 11.2), which is
ended if the same credential is given again. After a restore or a snapshot the other members return
the note, and the credential is removed again. A newly given one may be lost.
"""

from collections.abc import Awaitable, Callable
from operator import attrgetter

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Digest, NodeId
from meshpacs.common.logger import log
from meshpacs.common.workers import Worker
from meshpacs.mesh.signed_notes.study_notes import Act, SignedNote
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
        self._signing = trio.Lock()
        self._given: dict[str, int] = {}
        """When each credential was given since the start. An earlier removal may still return."""
        self.worker = Worker("access_changes", self._take_over, WRITE_S)

    async def _take_over(self) -> None:
        """Audit the pending changes. A crash before they are cleared logs them twice."""
        if not Home(self._home).pending_changes.exists():
            return
        changes = await trio.to_thread.run_sync(pending_changes, self._home)
        for change in filter(attrgetter("detail"), changes):
            self._audit.note(
                Event.CHANGED, user=change.user, detail=change.detail, at_us=change.at_us
            )
        while not await self._audit.write():
            await trio.sleep(WRITE_S)
        await self.sign_pending()
        await trio.to_thread.run_sync(forget_changes, self._home, changes)

    async def sign_pending(self) -> None:
        """Sign and end the notes that the pending changes call for. Repeating it signs no more."""
        async with self._signing:
            last = {credential: (True, at_s) for credential, at_s in self._given.items()}
            for change in await trio.to_thread.run_sync(pending_changes, self._home):
                removed = [change.removed] if isinstance(change.removed, str) else change.removed
                at_s = min(change.at_us // SECOND, self._store.now_s)
                last |= dict.fromkeys(filter(None, removed), (False, at_s))
                last |= dict.fromkeys(change.added, (True, at_s))
            self._given = {
                credential: at_s for credential, (is_given, at_s) in last.items() if is_given
            }
            try:
                for credential, (is_given, at_s) in last.items():
                    await (self._reinstate if is_given else self.remove)(credential, at_s)
            except LocalFault as fault:  # too many notes; trying again would flood the audit log
                log.warning("removal_not_signed", cause=fault.what)

    async def _reinstate(self, credential: str, given_s: int) -> None:
        """End a credential's removals, except later ones: a restore brings old changes back."""
        for removal in self._removals(credential, self._node):
            if not given_s < removal.note.at_s <= self._store.now_s:
                await self._store.write(Act.END, removal.digest)
                self._exchange.contact()

    async def remove(self, credential: str, at_s: int = 0) -> None:
        """Sign a note that removes a credential, with the time `at_s` or the present one.

        Raises:
            LocalFault: this node has signed too many notes.
        """
        self._given.pop(credential, None)
        if not self.is_removed(credential):
            await self._store.write(Act.REMOVE, self._digest(credential), at_s=at_s)
            self._exchange.contact()

    def is_removed(self, credential: str, by: NodeId | None = None) -> bool:
        """Whether this node, or the given one, has signed a credential's removal. Any thread."""
        return bool(self._removals(credential, by or self._node))

    def _removals(self, credential: str, by: NodeId) -> list[SignedNote]:
        notes = self._store.table.notes
        found = (
            signed
            for signed in notes.about(self._digest(credential), Act.REMOVE)
            if signed.note.by == by
        )
        return [
            removal for removal in found if all(end.note.by != by for end in notes.ends(removal))
        ]

    def on_removals(self, apply: Callable[[], Awaitable[None]]) -> None:
        """Call `apply` when a member has sent removals that this node did not know."""
        self._exchange.on_new((Act.REMOVE,), apply)

    def _digest(self, credential: str) -> Digest:
        return self._store.digest(f"credential\0{credential}")
