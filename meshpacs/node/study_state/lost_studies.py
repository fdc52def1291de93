"""Lost studies, for `health`, `status`, commands and searches.

A lost study must not be reported as one that does not exist.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component, replace
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, Record, first_text
from meshpacs.mesh.signed_notes.study_notes import ERASURES, Act, parts_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.matching import Matcher
from meshpacs.query.query import Query

RECORDS = 1_000
"""Maximum lost studies that are compared with a query. Further ones count as possible matches."""


def still_lost(context: NodeContext, notes: NoteStore, unkept: Collection[str]) -> tuple[str, ...]:
    """The given studies without a known holder that are neither here, hidden nor erased.

    The check is needed because replication's records lag a few seconds behind the archive. For
    worker threads.
    """
    absent = context.archive.absent_studies(unkept) if unkept else ()
    return tuple(
        uid
        for uid in absent
        if not (_is_erased(notes, uid) or hidden_at(context, notes, uid))
        and not _awaits_holders(context, notes, uid)
    )


def _awaits_holders(context: NodeContext, store: NoteStore, study_uid: str) -> bool:
    """Whether a study was deleted here and restricted, and a member has yet to hide its copy."""
    notes = store.table.notes
    return any(
        notes.receipt(restriction, member) is None
        for restriction in notes.restrictions(store.digest(study_uid))
        if context.archive.absent.of(study_uid)
        for member in context.other_archives()
    )


def hidden_at(context: NodeContext, store: NoteStore, study_uid: str) -> list[NodeId]:
    """The members that keep hidden copies of a study that this clinic has restricted."""
    notes = store.table.notes
    return [
        holder
        for restriction in notes.restrictions(store.digest(study_uid))
        if context.node in notes.line_of(restriction.note.by)
        for holder in context.other_archives()
        if (receipt := notes.receipt(restriction, holder))
        and receipt.note.act == Act.HIDDEN
        and receipt.note.number
    ]


def _is_erased(store: NoteStore, study_uid: str) -> bool:
    """Whether a whole study is erased. After the erasure of a series, the rest can be lost."""
    erasures = store.table.notes.erasures(store.digest(study_uid))
    return any(erasure.note.act in ERASURES and not parts_of(erasure.note) for erasure in erasures)


class LostStudies(Component):
    """Counts the studies that this node has lost and that may match a query.

    `_unkept` returns this clinic's studies that no member keeps, and whether each is restricted.

    `_withholds` says whether some studies, or a patient, must be withheld from a member.
    """

    _context: NodeContext
    _notes: NoteStore
    _unkept: Callable[[], Mapping[str, bool]]
    _withholds: Callable[[NodeId, Collection[str], str], Awaitable[bool]]

    def __post_init__(self) -> None:
        self._none_at: object = None
        """The archive and its transactions when it last had no lost study."""

    async def count(self, query: Query, asker: NodeId | None) -> int:
        return len(await self.find(query, asker))

    async def find(self, query: Query, asker: NodeId | None) -> dict[str, Record]:
        """The possible matches, by UID. Restricted studies count only locally, erased ones never.

        `asker` is None for this node's own queries.
        """
        archive = self._context.archive
        if self._none_at == (archive, archive.transactions) and not self._unkept():
            return {}
        found = await self._context.executor.read(self._matching, query, asker)
        if asker is None:
            return found
        by_patient: dict[str, list[str]] = {}
        for uid, record in found.items():
            by_patient.setdefault(first_text(record, attributes.PATIENT_ID), []).append(uid)
        for patient, uids in by_patient.items():
            if await self._withholds(asker, uids, patient):
                found = {uid: record for uid, record in found.items() if uid not in uids}
        return found

    def _matching(self, query: Query, asker: NodeId | None) -> dict[str, Record]:
        """The studies that match in all attributes that are still known."""
        archive = self._context.archive
        unkept = self._unkept()
        begun, ended = archive.transactions
        lost = dict.fromkeys(still_lost(self._context, self._notes, unkept))
        lost |= archive.lost_studies(RECORDS)
        if begun == ended and not lost:
            self._none_at = archive, (begun, ended)
        matchers: dict[tuple[int, ...], Matcher] = {}
        found = {}
        for uid, known in lost.items():
            record: Record = known or {attributes.STUDY_INSTANCE_UID: (uid,)}
            # The index adds the default issuer only to studies that it has.
            keys = tuple(
                k for k in query.keys if k[0] in record and k[0] != attributes.ISSUER_OF_PATIENT_ID
            )
            tags = tuple(tag for tag, _ in keys)
            if tags not in matchers:
                matchers[tags] = Matcher(replace(query, level=Level.STUDY, keys=keys), query.rules)
            secret = asker is not None and unkept.get(uid, False)
            if not secret and matchers[tags].matches(record) and not self._withdrawn(uid, asker):
                found[uid] = record
        return found

    def _withdrawn(self, study_uid: str, asker: NodeId | None) -> bool:
        """Whether a study is erased, or restricted to a clinic other than the one that asks."""
        notes = self._notes.table.notes
        digest = self._notes.digest(study_uid)
        restrictions = notes.restrictions(digest)
        return _is_erased(self._notes, study_uid) or any(
            asker is not None or notes.hides(restriction) for restriction in restrictions
        )
