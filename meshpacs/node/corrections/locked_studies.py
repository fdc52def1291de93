"""`LockedStudies`: seeks the keys of corrections that this node cannot read (PROTOCOL 11.12).

A study with such a correction may have the wrong patient here, so `ReadAccess` withholds it. That
is normal for a fetched study that has turned out to be a stranger's: its key never comes. The keys
of a co-owner's corrections are sought in the same way, but their studies are not locked.

All members are asked at once, after growing pauses, and when a user opens the study. A single one
is asked when it returns, or when its answer to a query has the study.
"""

from collections.abc import Collection, Iterator, Mapping
from math import inf

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import HOUR_S, NodeId
from meshpacs.common.phrases import counted, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, attribute_by_tag
from meshpacs.mesh.signed_notes.study_notes import Act, SignedNote, needs_study_key
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.repeated_contacts import RepeatedContacts
from meshpacs.node.corrections.correction_notes import unread_corrections
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.corrections.disputed_studies import NAMED_STUDIES
from meshpacs.node.corrections.key_requests import KeyRequests
from meshpacs.node.corrections.views import CorrectedStudyView, PatientCorrectionView
from meshpacs.node.outgoing.gate import Withheld
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.query.naming import exact_values
from meshpacs.query.query import Query, Row

POLL_S = 2.0
"""Poll interval in seconds for new locks, and for members that have returned."""

ROUND_S = Backoff(5.0, HOUR_S, factor=4)
"""Seconds until all members are asked again."""

WAIT_S = 2.0
"""Seconds that a user waits for a key."""


class LockedStudies(Component):
    _context: NodeContext
    _exchange: NoteExchange
    _corrections: Corrections
    _requests: KeyRequests
    _audit: AuditLog

    def __post_init__(self) -> None:
        self._store = self._exchange.store
        self._sought: set[str] = set()
        """The studies in this archive that lacked a key at the last step."""
        self._due: dict[NodeId, set[str]] = {}
        """The studies about which each member is asked next."""
        self._round_s = -inf
        """When all members were last asked, in trio's clock."""
        self._pause_s = ROUND_S.first
        self.worker = Worker("locked_studies", self._ask_when_due, POLL_S)
        self._contacts = RepeatedContacts(self._context, self.worker, self._ask)

    async def lock_at_start(self) -> None:
        """Lock studies before anything is served. The index may have their former patients."""
        store = self._store

        def unread() -> list[str]:
            notes = (signed.note for signed in store.table.notes.all(Act.CORRECT))
            digests = {note.about for note in notes if needs_study_key(note.sealed)}
            uids = self._context.archive.study_uids() if digests else ()
            return [u for u in uids if store.digest(u) in digests and unread_corrections(store, u)]

        if store.table.notes.uses_study_keys:
            for study_uid in await self._context.executor.read(unread):
                await self._corrections.apply_to_study(study_uid)

    # ------------------------------------------------------------ asking for keys

    async def _ask_when_due(self) -> None:
        await self._store.save_opened_keys()
        context = self._context
        wanted = context.archive.visibility.locked | self._corrections.unread.copy()
        if wanted:
            wanted -= set(await context.executor.read(context.archive.absent_studies, wanted))
        has_new = not wanted <= self._sought
        self._sought = set(wanted)
        if not wanted:
            return
        if has_new or trio.current_time() >= self._round_s + self._pause_s:
            self._pause_s = ROUND_S.first if has_new else ROUND_S.after(self._pause_s)
            self._ask_all(wanted)
            return
        for member in self._contacts.take_returned(context.other_archives()):
            self._ask_soon(member, wanted)

    def _ask_all(self, study_uids: Collection[str]) -> None:
        self._round_s = trio.current_time()
        for member in self._context.other_archives():
            self._ask_soon(member, study_uids)

    def _ask_soon(self, member: NodeId, study_uids: Collection[str]) -> None:
        self._due.setdefault(member, set()).update(study_uids)
        self._contacts.start(member)

    async def _ask(self, member: NodeId) -> bool:
        return await self._requests.ask(member, sorted(self._due.pop(member)))

    def note_rows(self, rows: Mapping[NodeId, Collection[Row]]) -> None:
        """Ask the holders that have shown a locked study: this clinic may read it there now."""
        for holder in rows.keys() - {self._context.node} if self._sought else ():
            shown = {state.study_uid for row in rows[holder] for state in row.studies}
            if study_uids := shown & self._sought:
                self._ask_soon(holder, study_uids)

    async def wait_for_key(self, study_uid: str) -> None:
        """Give the members a moment to send the key of a study that a user wants."""
        if trio.current_time() >= self._round_s + ROUND_S.first:
            self._ask_all({study_uid, *self._sought})
        with trio.move_on_after(WAIT_S):
            while self._contacts.running and study_uid in self._context.archive.visibility.locked:
                await self._contacts.any_ended.wait()

    # ------------------------------------------------------------ telling users

    def _here(self) -> list[str]:
        archive = self._context.archive
        locked = archive.visibility.locked
        return sorted(locked.difference(archive.absent_studies(locked))) if locked else []

    def _unserved(self) -> list[str]:
        """The locked studies for which no other clinic answers: own ones, and ownerless copies."""
        ownership = self._corrections.ownership
        others = self._context.other_archives()
        return [
            uid
            for uid in self._here()
            if ownership.owns_images(uid) or ownership.known_owners(uid).isdisjoint(others)
        ]

    async def count_matching(self, query: Query) -> int:
        """The number of `_unserved` studies that may match a query, whoever their patient is."""
        archive = self._context.archive

        def count() -> int:
            keys = {
                tag: values
                for tag, values in query.keys
                if (known := attribute_by_tag(tag)) and known.level is Level.STUDY
            }
            uids = self._unserved()
            if asked := exact_values(query, STUDY_INSTANCE_UID):
                uids = [uid for uid in uids if uid in asked]
            if not uids:
                return 0
            keys[STUDY_INSTANCE_UID] = tuple(uids)
            among = Query(Level.STUDY, tuple(sorted(keys.items())), rules=query.rules)
            return len({row.studies[0].study_uid for row in archive.search(among).rows})

        return await self._context.executor.read(count) if archive.visibility.locked else 0

    def problems(self) -> Iterator[Problem]:
        """The `_unserved` studies. For a worker thread."""
        if uids := self._unserved():
            yield Problem(
                Health.DEGRADED,
                "This node withholds {count}, because it lacks the key to a correction: {studies}.",
                "It comes from any clinic that has the study. If none is left, the owner or the "
                "founder runs `meshpacs correct STUDY_UID --undo`, and corrects the study again.",
            ).format(count=counted(len(uids), "study", "studies"), studies=_listed(uids))

    def notices(self) -> Iterator[Problem]:
        """The other locked studies, which their owners show. For a worker thread."""
        if uids := sorted(set(self._here()).difference(self._unserved())):
            yield Problem(
                Health.FINE,
                "This node withholds its copy of {count} that another clinic has corrected: "
                "{studies}.",
                "Nothing needs to be done. A copy is shown again once this clinic may read the "
                "corrected patient.",
            ).format(count=counted(len(uids), "study", "studies"), studies=_listed(uids))

    # ------------------------------------------------------------ if no key is left

    async def check_unlocked(self, study_uid: str) -> None:
        """Raise `Withheld` for a study here that lacks a key."""
        if study_uid in await self._context.executor.read(self._here):
            raise Withheld(is_locked=True)

    async def withdraw(self, study_uid: str, *, confirmed: bool) -> PatientCorrectionView | None:
        """End the corrections that nobody can read any more; None if the study has none.

        The study need not be here, since a locked holder does not send it.

        Raises:
            LocalFault: a member has signed such a correction, and can withdraw it itself.
        """
        context = self._context
        read = context.executor.read
        is_absent = bool(await read(context.archive.absent_studies, [study_uid]))
        if not (is_absent or study_uid in context.archive.visibility.locked):
            return None
        if not await read(unread_corrections, self._store, study_uid):
            return None
        async with trio.open_nursery() as nursery:
            for member in context.other_archives():
                nursery.start_soon(self._requests.ask, member, [study_uid])
        if not (unread := await read(unread_corrections, self._store, study_uid)):
            return None
        is_owner = await read(self._corrections.ownership.owns, study_uid)
        ending = [signed for signed in unread if self._may_end(signed, is_owner=is_owner)]
        if not ending:
            raise LocalFault(
                "{name} has corrected the study {uid}.",
                "That clinic can withdraw this. After it has left, an owner or the founder can.",
            ).format(name=context.name_of(unread[0].note.by), uid=study_uid)
        if confirmed:
            for signed in ending:
                is_ours = self._corrections.ownership.is_ours(signed.note.by)
                as_founder = context.is_founder and not is_ours
                await self._store.write(Act.END, signed.digest, as_founder=as_founder)
            self._audit.note(Event.CHANGED, study_uid, detail="correction withdrawn: key lost")
            await self._exchange.announce((Act.END,))
            await self._corrections.apply_to_study(study_uid)
        images = len(await read(context.archive.study_entries, study_uid))
        study = CorrectedStudyView(study_uid, "", "", images, differences=())
        return PatientCorrectionView((study,), (), 0, corrected=confirmed, was_locked=True)

    def _may_end(self, signed: SignedNote, *, is_owner: bool) -> bool:
        """Whether this clinic answers for a note, or nobody does and it may step in."""
        context = self._context
        ownership = self._corrections.ownership
        if ownership.is_ours(signed.note.by):
            return True
        is_orphaned = signed.by_founder or ownership.has_left(ownership.owner_of(signed.note.by))
        return is_orphaned and (is_owner or context.is_founder)


def _listed(study_uids: list[str]) -> str:
    first = ", ".join(study_uids[:NAMED_STUDIES])
    further = len(study_uids) - NAMED_STUDIES
    return phrase("{uids} and {n} more", uids=first, n=further) if further > 0 else first
