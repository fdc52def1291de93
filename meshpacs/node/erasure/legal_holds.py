"""`LegalHolds`: keeps studies that no member may erase or remove (PROTOCOL 11).

Erased images are deleted seven days after their study's hold has ended.
"""

from collections.abc import Collection

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.mesh.signed_notes.study_notes import (
    KEEPS_HIDDEN,
    STOPPABLE_S,
    WITHDRAWALS,
    Act,
    SignedNote,
)
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.views import HoldView
from meshpacs.node.search.finder import locate_study
from meshpacs.node.signed_notes.exchange import NoteExchange


class LegalHolds:
    """Places, ends and lists legal holds."""

    def __init__(self, context: NodeContext, exchange: NoteExchange, audit: AuditLog) -> None:
        self._audit = audit
        self._context = context
        self._exchange = exchange
        self._store = exchange.store

    async def hold(self, study_uid: str, reason: str) -> HoldView:
        """Place a legal hold: no member may erase the study, or delete its copy.

        Instances that are already erased or restricted stay hidden.

        Raises:
            LocalFault: no member that answered has it.
            Unavailable: the mesh could not be asked, or the disk is failing.
        """
        digest = self._store.digest(study_uid)
        archive = self._context.archive
        here = await self._context.executor.read(archive.study_entries, study_uid)
        if not here and not self._store.table.notes.about(digest, *WITHDRAWALS):
            located = await locate_study(self._context, study_uid)
            if not located.holders:
                raise LocalFault(
                    "No clinic that answered has the study {uid}.",
                    "Copy a Study Instance UID that `meshpacs find` shows.",
                ).format(uid=study_uid)
        await self._store.name_study(study_uid)
        hold = await self._store.write(Act.HOLD, digest, number=KEEPS_HIDDEN, reason=reason)
        self._audit.note(Event.CHANGED, study_uid, detail=f"legal hold placed: {reason}")
        self._exchange.contact()
        return (await self._hold_views([hold]))[0]

    async def end_hold(self, study_uid: str) -> tuple[HoldView, ...]:
        """End this node's legal holds on a study. With a founder's key, end all of them.

        Raises:
            LocalFault: there is none, or only others can end it.
        """
        holds = self._store.table.notes.holds(self._store.digest(study_uid))
        if not holds:
            raise LocalFault("The study {uid} has no legal hold.").format(uid=study_uid)
        ended = [hold for hold in holds if self._is_ours(hold) or self._context.is_founder]
        if not ended:
            raise self._held(study_uid, holds)
        await self._store.name_study(study_uid)
        for hold in ended:
            await self._store.write(Act.END, hold.digest, as_founder=not self._is_ours(hold))
        self._audit.note(Event.CHANGED, study_uid, detail="legal hold ended")
        self._exchange.contact()
        return await self._hold_views(ended)

    def _is_ours(self, hold: SignedNote) -> bool:
        """Whether this clinic placed a legal hold, or inherited it more than a week ago."""
        table = self._store.table
        accepted = map(table.notes.acceptance, table.notes.handovers(hold.note.by))
        return self._context.node in table.notes.line_of(hold.note.by) and (
            hold.note.by == self._context.node
            or all(
                signed and table.learnt_s(signed) + STOPPABLE_S <= self._store.now_s
                for signed in accepted
            )
        )

    def is_held(self, study_uid: str) -> bool:
        """Whether a copy of the study must not be removed."""
        return bool(self._store.table.notes.holds(self._store.digest(study_uid)))

    def check_not_held(self, study_uid: str) -> None:
        """Check that the study has no legal hold.

        Raises:
            LocalFault: it has one.
        """
        holds = self._store.table.notes.holds(self._store.digest(study_uid))
        if holds:
            raise self._held(study_uid, holds)

    def _held(self, study_uid: str, holds: Collection[SignedNote]) -> LocalFault:
        names = ", ".join(sorted({self._context.name_of(hold.note.by) for hold in holds}))
        return LocalFault(
            "The study {uid} is under a legal hold placed by {names}.",
            "That clinic or the founding clinic can end this: `meshpacs hold STUDY_UID --off`.",
        ).format(uid=study_uid, names=names)

    async def holds(self) -> tuple[HoldView, ...]:
        """All current legal holds, the newest first."""
        notes = self._store.table.notes
        found = await trio.to_thread.run_sync(
            lambda: [hold for hold in notes.all(Act.HOLD) if notes.ended_s(hold) is None]
        )
        return await self._hold_views(found)

    async def _hold_views(self, found: Collection[SignedNote]) -> tuple[HoldView, ...]:
        uids = await self._store.call(
            self._store.table.study_uids, [hold.note.about for hold in found]
        )
        if any(hold.note.about not in uids for hold in found):  # another clinic placed the hold
            archive = self._context.archive
            digest = self._store.digest
            uids |= await self._context.executor.read(
                lambda: {digest(uid): uid for uid in archive.study_uids()}
            )
        return tuple(
            HoldView(
                study_uid=uids.get(hold.note.about, ""),
                node=NodeId(hold.note.by),
                name=self._context.name_of(hold.note.by),
                reason=hold.note.reason,
                at_us=hold.note.at_s * SECOND,
                erased=any(
                    erasure.note.act != Act.RESTRICT
                    for erasure in self._store.table.notes.erasures(hold.note.about)
                ),
            )
            for hold in sorted(found, key=lambda hold: -hold.note.at_s)
        )
