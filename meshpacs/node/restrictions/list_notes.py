"""`ListNotes`: signs the lists of who gets this clinic's studies, so that a restore keeps them.

All notes about one setting that have the same `number` are one version of its list. A clinic that
has joined again admits only the members whom the last lists of its former node admitted, too.
"""

from collections.abc import Awaitable, Callable
from functools import partial

import trio

from meshpacs.common.limits import MAX_NAME_CHARACTERS
from meshpacs.common.logger import log
from meshpacs.common.structs import Component
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.config import DEFAULTS, SETTINGS
from meshpacs.node.core.config_change import change_settings
from meshpacs.node.core.context import NodeContext
from meshpacs.node.restrictions.table import DecisionTable
from meshpacs.node.signed_notes.exchange import NoteExchange

FIELDS = ("readers_browse", "readers_blocked", "copies_members")

NOTE_ENTRIES = 6
"""Number of list entries in one note. This many fit even if all have the longest name."""


class ListNotes(Component):
    _context: NodeContext
    _table: DecisionTable
    """Stores, as a fact, the version of each list that was written into `config.toml`."""
    _exchange: NoteExchange
    _publish: Callable[[], Awaitable[object]]
    _is_this_clinic: Callable[[bytes], bool]

    def __post_init__(self) -> None:
        self._store = self._exchange.store
        self._lock = trio.Lock()
        self.worker = Worker("list_notes", self._update, UNTIL_WOKEN)

    async def _update(self) -> None:
        if not self._context.home.restored.exists():  # or the backup's lists would seem newest
            await self.catch_up()
            await self._publish()

    async def catch_up(self) -> None:
        """Write newer signed lists into the settings, and sign settings that have changed."""
        async with self._lock:
            for field in FIELDS:
                await self._reconcile(field)

    def version(self, published: int) -> int | None:
        """The version of the lists in the settings; None while newer ones are still to be applied.

        `published` is the version in this node's newest record, which a relay may have returned
        after a snapshot. If no member has the notes of that version, the settings count.
        """
        applied = {field: self._applied(SETTINGS[field].key) for field in FIELDS}
        is_own = self._context.node.__eq__
        if any(max(self._versions(field, is_own)) > applied[field] for field in FIELDS):
            return None
        newest = max(applied.values())
        if newest < published and not self._exchange.compared.issuperset(self._exchange.members()):
            return None
        return max(newest, published)

    async def _reconcile(self, field: str) -> None:
        key = SETTINGS[field].key
        run = trio.to_thread.run_sync
        versions = self._versions(field, self._context.node.__eq__)
        newest = max(versions)
        applied = self._applied(key)
        if newest > applied:
            entries = versions[newest]
            present = self._entries(field)
            if present != versions.get(applied):  # it was changed here, too
                entries = self._stricter(field, entries, present)
            await self._take_over(field, entries, key, newest)
        former = self._versions(field, self._is_former_node)
        fact = f"{key} of a former node"
        if (last := max(former)) > self._applied(fact):
            entries = self._stricter(field, former[last], self._entries(field))
            await self._take_over(field, entries, fact, last)
        if (present := self._entries(field)) != versions[newest]:
            # The lists have one version, their highest number, so each change must raise that.
            highest = max(self._applied(SETTINGS[each].key) for each in FIELDS)
            number = max(self._store.now_s, newest + 1, highest + 1)
            listed = sorted(present)
            await run(self._table.set_fact, key, [str(number)])  # a crash may leave half a list
            for at in range(0, len(listed) or 1, NOTE_ENTRIES):
                part = "\n".join(listed[at : at + NOTE_ENTRIES]).encode()
                about = self._store.digest(key)
                sealed = self._store.seal(key, part)
                await self._store.write(Act.LIST, about, number=number, sealed=sealed)
            self._exchange.contact()

    def _is_former_node(self, signer: bytes) -> bool:
        return signer != self._context.node and self._is_this_clinic(signer)

    def _applied(self, fact: str) -> int:
        return max(map(int, self._table.fact(fact)), default=0)

    async def _take_over(self, field: str, entries: set[str], fact: str, version: int) -> None:
        """Write a list into the settings, and store the version from which it comes."""
        context = self._context
        key = SETTINGS[field].key
        run = trio.to_thread.run_sync
        if entries != self._entries(field):
            change = partial(change_settings, clinics=context.names())
            await run(change, context.home.config, {key: tuple(sorted(entries))})
            context.config.reload()
            log.warning("list_restored", setting=key)
        await run(self._table.set_fact, fact, [str(version)])

    def _entries(self, field: str) -> set[str]:
        typed = getattr(self._context.config.config, field)
        return {" ".join(name.split())[:MAX_NAME_CHARACTERS].strip() for name in typed} - {""}

    def _versions(self, field: str, is_signer: Callable[[bytes], bool]) -> dict[int, set[str]]:
        key = SETTINGS[field].key
        found = {0: set(getattr(DEFAULTS, field))}
        for signed in self._store.table.notes.about(self._store.digest(key), Act.LIST):
            if is_signer(signed.note.by):
                part = self._store.unseal(key, signed.note.sealed) or b""
                found.setdefault(signed.note.number, set()).update(part.decode().splitlines())
        return found

    def _stricter(self, field: str, first: set[str], second: set[str]) -> set[str]:
        """Combine two lists into one that admits only the members whom both admit."""
        if field == "readers_blocked":
            return first | second
        if "*" in first or "*" in second:
            return second if "*" in first else first
        meaning = partial(self._context.listed_clinics.meaning, SETTINGS[field].key)
        admitted = set(map(meaning, first)) - {()}
        return {entry for entry in second if entry in first or meaning(entry) in admitted}
