"""`ErasureList`: the erasures and restrictions that a node knows, with the members' receipts.

It shows the newest 1,000 studies one by one, and older ones as batches.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from functools import cache

import trio

from meshpacs.common.errors import MeshError
from meshpacs.common.ids import SECOND, Digest, NodeId
from meshpacs.common.limits import MAX_LISTED_ERASURES
from meshpacs.common.structs import Component, replace
from meshpacs.mesh.signed_notes import batches
from meshpacs.mesh.signed_notes.erasure_steps import OWN_PART, delete_s
from meshpacs.mesh.signed_notes.study_notes import (
    ERASURES,
    ERASURES_AN_HOUR,
    WITHDRAWALS,
    Act,
    ErasureState,
    SignedNote,
    parts_of,
)
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.returned_studies import ReturnedStudies, ReturnedStudy
from meshpacs.node.erasure.views import ErasedStudy, ErasureView, MovedPart
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.node.study_state.receipts import Receipts

ID_CHARACTERS = 16

ARCHIVE_S = 2.0
"""Seconds that a list waits for the archive, whose disk may hang."""


def erasure_id(erasure: SignedNote) -> str:
    """The name of an erasure or batch in commands."""
    return erasure.digest.hex()[:ID_CHARACTERS]


class ErasureList(Component):
    _context: NodeContext
    _exchange: NoteExchange
    _ownership: Ownership
    _returned: ReturnedStudies
    _moved_parts: Callable[[], Mapping[bytes, MovedPart]]
    """Returns the erasures that belong to moves, by their digests. For worker threads."""

    def __post_init__(self) -> None:
        self._store = self._exchange.store

    def withdrawals(self) -> list[SignedNote]:
        """The erasures and restrictions that are not part of a batch."""
        return [signed for act in WITHDRAWALS for signed in self._store.table.notes.all(act)]

    async def erasures(self, study_uid: str = "") -> tuple[ErasureView, ...]:
        """All erasures and restrictions, or those of a study, the newest first.

        Beyond 1,000 expired studies, one entry stands for a batch of up to 140.
        """
        table = self._store.table
        if study_uid:
            found = table.notes.about(self._store.digest(study_uid), *WITHDRAWALS)
            return await self.with_returned(await self.views(found, study_uid), study_uid)
        every = [*self.withdrawals(), *await trio.to_thread.run_sync(table.disk.batches)]
        return await self.with_returned(await self.views(every))

    async def with_returned(
        self, views: Collection[ErasureView], study_uid: str = ""
    ) -> tuple[ErasureView, ...]:
        """Add the erasures whose studies were received again; with `study_uid`, only that study's.

        While the archive's disk fails, which `status` reports, they are left out.
        """
        every: list[ReturnedStudy] = []
        with trio.move_on_after(ARCHIVE_S), suppress(MeshError):
            every = await self._context.executor.read(list, self._returned.all())
        found = [study for study in every if study_uid in ("", study.study_uid)]
        by_id = {erasure_id(study.erasure): study for study in found}
        listed = [view for view in views if view.id not in by_id]
        for view in await self.views([study.erasure for study in found]) if found else ():
            study = by_id[view.id]
            listed.append(replace(view, study_uid=study.study_uid, returned=study.view))
        return tuple(sorted(listed, key=lambda view: -view.at_us))

    async def erased_studies(self) -> list[ErasedStudy]:
        """The erasures in force of all studies whose UIDs this node knows."""
        table = self._store.table

        def read(erasures: Collection[SignedNote]) -> Iterator[ErasedStudy]:
            uids = table.study_uids(erasure.note.about for erasure in erasures)
            for erasure in erasures:
                uid = uids.get(erasure.note.about)
                if uid and table.notes.state(erasure) is not ErasureState.STOPPED:
                    is_ours = self._ownership.is_ours(erasure.note.by)
                    yield ErasedStudy(uid, len(parts_of(erasure.note)), is_ours)

        single = [erasure for act in ERASURES for erasure in table.notes.all(act)]
        found = await self._store.call(list, read(single))
        for batch in await trio.to_thread.run_sync(table.disk.batches):
            found += await self._store.call(list, read(batches.erasures_in(batch)))
        return found

    async def own_restrictions(self, study_uids: Collection[str]) -> tuple[ErasureView, ...]:
        """This node's restrictions of these studies."""
        notes = self._store.table.notes
        node = self._context.node
        found = [
            signed
            for study_uid in study_uids
            for signed in notes.about(self._store.digest(study_uid), Act.RESTRICT)
            if signed.note.by == node and notes.ended_s(signed) is None
        ]
        return await self.views(found)

    async def open_erasures(self) -> tuple[ErasureView, ...]:
        """This node's erasures, and others that wait for a founder or could not be done here.

        Batches are not split into studies, and finished batches are left out. This node's newest
        batch stays: its receipts name the members that have not heard of it, or cannot follow it.
        """
        node = self._context.node
        table = self._store.table

        def is_own(erasure: SignedNote) -> bool:
            is_founders = erasure.by_founder and self._context.is_founder
            return is_founders or self._ownership.is_ours(erasure.note.by)

        def is_open(erasure: SignedNote) -> bool:
            receipt = table.notes.receipt(erasure, node)
            return (
                is_own(erasure)
                or (receipt is not None and receipt.note.act == Act.POSTPONED)
                or (receipt is not None and receipt.note.reason == OWN_PART)
                or table.notes.state(erasure) is ErasureState.WAITING
            )

        def find() -> list[SignedNote]:
            heard_s = min(map(table.compared_s, self._context.other_archives()), default=2**62)
            unheard = table.disk.batches(since_s=heard_s + 1, most=MAX_LISTED_ERASURES)
            found = (*table.disk.unfinished(), *unheard, *table.disk.batches(signer=node, most=1))
            return list(filter(is_open, (*self.withdrawals(), *dict.fromkeys(found))))

        return await self.views(await trio.to_thread.run_sync(find), most_split=0)

    def _delete_s(self, erasure: SignedNote) -> int:
        """A study's hidden instances are deleted together, so a retained part delays them all."""
        table = self._store.table
        parts = filter(table.notes.hides, table.notes.about(erasure.note.about, Act.WITHDRAW))
        kept_s = (part.note.number for part in parts)
        return max((delete_s(table, [erasure], self._store.now_s), *kept_s))

    async def views(
        self,
        found: Collection[SignedNote],
        study_uid: str = "",
        most_split: int = MAX_LISTED_ERASURES,
    ) -> tuple[ErasureView, ...]:
        """Describe erasures, the newest first. Pass `study_uid` if all concern one known study."""
        table = self._store.table
        ordered = await self._split_batches(found, most_split)
        subjects = [erasure.note.about for erasure in ordered if not _studies_in(erasure)]
        uids = await self._store.call(table.study_uids, subjects)
        uids |= dict.fromkeys(subjects if study_uid else (), study_uid)
        held = {hold.note.about for hold in table.notes.all(Act.HOLD)}
        digests = {Digest(study[: batches.KEY_BYTES]): study for study in held}
        name_of = cache(self._context.name_of)
        receipts = Receipts(self._context, self._exchange)
        holders = [
            member.node for member in self._context.roster.members().values() if member.answers
        ]
        sent = await self._context.hooks.released.laboratories({"", *uids.values()})

        moved: Mapping[bytes, MovedPart] = {}
        if any(erasure.note.act == Act.WITHDRAW for erasure in ordered):
            with suppress(MeshError):  # a damaged file of moves must not hide the list
                moved = await trio.to_thread.run_sync(self._moved_parts)

        def view(erasure: SignedNote) -> ErasureView:
            note = erasure.note
            by = NodeId(erasure.note.by)
            keys = batches.keys_of(note) if _studies_in(erasure) else [note.about]
            studies = (digests.get(Digest(key), Digest(key)) for key in keys) if held else ()
            holds = [hold for study in studies for hold in table.notes.holds(study)]
            return ErasureView(
                id=erasure_id(erasure),
                study_uid=uids.get(note.about, ""),
                node=by,
                name=name_of(by),
                reason=note.reason,
                at_us=note.at_s * SECOND,
                delete_us=self._delete_s(erasure) * SECOND,
                state=table.notes.state(erasure).value,
                receipts=tuple(receipts.of(erasure, holder) for holder in holders),
                kept_by=name_of(self._ownership.owner_of(by)) if note.act == Act.RESTRICT else "",
                instances=len(parts_of(note)),
                laboratories=sent[uids.get(note.about, "")],
                held_by=tuple(sorted({name_of(hold.note.by) for hold in holds})),
                studies=_studies_in(erasure) or 1,
                moved=moved.get(erasure.digest),
            )

        return await trio.to_thread.run_sync(lambda: tuple(map(view, ordered)))

    async def _split_batches(self, found: Collection[SignedNote], limit: int) -> list[SignedNote]:
        """Sort erasures, the newest first, and split batches into up to `limit` studies in all.

        A large batch stays whole if none of its studies was ever here.
        """
        store = self._store
        table = store.table
        ordered = list[SignedNote]()
        room = limit
        for signed in sorted(found, key=lambda erasure: -erasure.note.at_s):
            studies = _studies_in(signed)
            room -= studies
            is_split = studies > 0 and room >= 0
            if is_split and studies > ERASURES_AN_HOUR:
                is_split = bool(await store.call(table.study_uids, batches.keys_of(signed.note)))
            ordered += batches.erasures_in(signed) if is_split else [signed]
        return ordered


def _studies_in(erasure: SignedNote) -> int:
    """The number of studies in a batch; 0 for any other erasure."""
    return len(batches.keys_of(erasure.note)) if erasure.note.act == Act.BATCH else 0
