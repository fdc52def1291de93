"""`AbsentPatients`: keeps the records of this clinic's absent studies complete and up to date.

The archive writes a study's record when it deletes the study (`archive/index/absent_records.py`),
and `Finder.find_known` reads it. A record follows the signed notes, so no holder need be online. If
one is missing, as after an update, a rebuilt index or a restore, the holders are asked for it.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable

import trio

from meshpacs.archive.index.absent_records import TAGS
from meshpacs.common.backoff import Backoff
from meshpacs.common.ids import HOUR_S
from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.common.structs import Component
from meshpacs.common.workers import RETRY, Worker
from meshpacs.dataset.attributes import Record
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.correction_notes import binding_rules, corrected_record, signed_rules
from meshpacs.node.decisions.resolver import Resolver
from meshpacs.node.ownership.absent_studies import AbsentStudies, AbsentStudy
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.person import patient_id_in, patient_in
from meshpacs.node.signed_notes.store import NoteStore


class AbsentPatients(Component):
    _context: NodeContext
    _ownership: Ownership
    _absent: AbsentStudies
    _notes: NoteStore
    _compact: Callable[[], Awaitable[None]]
    """`Compaction.request`."""

    def __post_init__(self) -> None:
        self.worker = Worker(
            "absent_studies", self._keep_filled, HOUR_S, retry_s=Backoff(2.0, HOUR_S)
        )
        self._writing = trio.Lock()
        """Keeps a record from being written after the pass that would have erased it."""
        self._compared: object = None
        """The revision of the notes that all records follow."""
        self._ends_and_handovers = 0
        self._lacks_records = False

    async def refill(self) -> tuple[str, ...]:
        """Ask the holders for the records that the index lacks. Returns the silent members."""
        uids = await self._absent.unrecorded()
        unheard: set[str] = set()
        self._lacks_records = False
        for at in range(0, len(uids), MAX_VALUES_PER_KEY):
            asked = self._absent.at_holders(uids[at : at + MAX_VALUES_PER_KEY], TAGS)
            studies = [study async for study in asked]
            async with self._writing:
                await self._context.executor.write(self._write_own_versions, studies)
            for study in studies:
                self._lacks_records |= not study.rows
                unheard.update(() if study.rows else study.unheard)
            if any(study.rows for study in studies):
                self._context.revision.advance()
        return tuple(sorted(unheard))

    async def _keep_filled(self) -> object:
        await self.refill()
        return RETRY if self._lacks_records else None

    def _write_own_versions(self, studies: Iterable[AbsentStudy]) -> None:
        """Record the holders' rows, except those that may show another owner's patient."""
        context = self._context
        own_issuer = context.config.config.issuer
        found = {}
        for study in studies:
            is_only_ours = all(
                map(self._ownership.is_ours, self._ownership.origins(study.study_uid))
            )
            records = [
                row.record
                for row in study.rows
                if is_only_ours or patient_id_in(row.record).issuer == own_issuer
            ]
            if records and context.archive.absent_studies([study.study_uid]):
                found[study.study_uid] = self._as_decided(study.study_uid, records)
        if found:
            context.archive.absent.replace(found)

    async def reconcile(self, resolver: Resolver) -> None:
        """Make the records follow erasures and corrections."""
        absent = self._context.archive.absent
        executor = self._context.executor
        table = self._notes.table
        compared = self._compared

        async def candidates() -> Collection[str]:
            nonlocal compared
            compared = table.revision
            return () if compared is self._compared else await executor.read(absent.study_uids)

        def changes(study_uids: Iterable[str]) -> dict[str, list[Record]]:
            return {
                uid: decided
                for uid in study_uids
                if (records := absent.of(uid))
                if (decided := self._as_decided(uid, records)) != records
            }

        async with self._writing:
            uids = await resolver.decided(candidates)
            if uids and (changed := await executor.read(changes, uids)):
                await executor.write(absent.replace, changed)
                self._context.revision.advance()
                if not all(changed.values()):
                    await self._compact()
            self._compared = compared
        # A stopped erasure, the end of a restriction or a handover can call for further records.
        if (count := table.count((Act.END, Act.ACCEPT))) != self._ends_and_handovers:
            self._ends_and_handovers = count
            self.worker.wake()

    def _as_decided(self, study_uid: str, records: Iterable[Record]) -> list[Record]:
        """A study's records after all decisions, once for each patient. For a worker thread."""
        context = self._context
        notes = self._notes
        if not self._ownership.owns(study_uid):
            return []
        if history := signed_rules(notes, study_uid):
            binding = binding_rules(
                context.archive, notes, context.node, self._ownership, study_uid
            )
            own_issuer = context.config.config.issuer
            records = [corrected_record(r, history, binding, own_issuer) for r in records]
        distinct = list({patient_in(record): record for record in records}.values())
        # Only the holders know which of two patients the erasure of a part has left.
        is_in_doubt = distinct[1:] and notes.table.notes.about(
            notes.digest(study_uid), Act.WITHDRAW
        )
        return [] if is_in_doubt else distinct
