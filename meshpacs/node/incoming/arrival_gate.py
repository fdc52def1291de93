"""`ArrivalGate`: every instance that a running node receives or imports passes here.

It is stored as this clinic's own, as a copy, or as an addition. The gate gathers the facts for
`ownership/attribution.py` without asking another clinic. An addition's series is marked in this
node's manifest before its first instance is stored, so no member ever sees it as this clinic's.

Only a migration's instances bypass it, because they are always this clinic's own.
"""

from collections.abc import Callable, Collection, Iterable
from datetime import UTC, datetime, timedelta
from functools import partial

import trio

from meshpacs.archive.index.added_series import Traces
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.writer import StoreOutcome, StoreResult, WrittenInstance
from meshpacs.archive.writers.instance_writer import InstanceWriter
from meshpacs.common.acting_user import acting_user
from meshpacs.common.cache import Cache, unchanging
from meshpacs.common.errors import Reason, Refused
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_STUDY_INSTANCES
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.common.workers import Worker
from meshpacs.dataset.attributes import PATIENT_ID, Record, stripped_text, tag_of
from meshpacs.dataset.dates import DAY_US
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.manifest import AddedSeries, Owners
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.study_changes import POLL_S, Changed, StudyChanges
from meshpacs.node.erasure.erased_copies import ErasedCopies
from meshpacs.node.incoming.file_batch import CommitGroup
from meshpacs.node.local_ids.relabelled import RESTORER, Relabelled, relabelling_of, withdrawn_prior
from meshpacs.node.local_ids.relabelled_instances import RelabelledInstances
from meshpacs.node.local_ids.restored_instances import RestoredInstances
from meshpacs.node.ownership.attribution import (
    Arrival,
    Attribution,
    Sender,
    SenderSigns,
    attribute,
    is_derived,
    is_image,
    is_new_acquisition,
    sender_of,
)
from meshpacs.node.ownership.holder_manifests import ask_manifests
from meshpacs.node.ownership.ownership import OtherOwners, Ownership
from meshpacs.node.restrictions.recipients import Recipients
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.node.worklist.ordered_studies import OrderedStudies
from meshpacs.query.mixed_studies import is_mixed, patient_of
from meshpacs.query.study_attributes import STUDY_DATE

CACHED_S = 30.0
"""Seconds for which the facts about a study are reused for its next instances."""

CACHED_STUDIES = 256

EXAMINATION_S = 3600.0
"""Seconds by which a modality's dose screen may precede its images."""

NEW_ACQUISITION = timedelta(days=3)
"""The age up to which an image may be a new acquisition; less than a copy stays hidden."""

SOUGHT = 1_000
"""Maximum studies whose owners are sought in the mesh."""

SOUGHT_US = 3 * DAY_US
"""How long after its last instance a study's owners are sought: they may be off for a weekend."""

SEEK_S = 5.0
"""Seconds until members are asked about a study."""

SEEK_AGAIN_S = 600.0
"""Seconds until members that did not answer are asked again."""

DATE_TIME, DATE, TIME = map(tag_of, ("AcquisitionDateTime", "AcquisitionDate", "AcquisitionTime"))


class _Study(Frozen, kw_only=True):
    """The facts that all instances of one series and sender share."""

    is_own: bool
    is_misfiled: bool
    has_other_id: bool
    """Whether the series has the patient of the copy here, under another Patient ID."""
    others: OtherOwners
    sender: Sender
    acquisitions: Collection[str]
    """The moments at which the images of the copy were acquired."""


class _Prior(Frozen, kw_only=True):
    """The facts that all relabelled instances of one study share."""

    own_series: Collection[str]
    """The series that this clinic owns or has added."""
    listed: Collection[str]
    """The instances that other members have signed for."""
    is_withdrawn: bool


class ArrivalGate(Component):
    """Synchronous methods are for trio's worker threads."""

    _context: NodeContext
    _services: FetchServices
    _notes: NoteStore
    _ownership: Ownership
    _erased: ErasedCopies
    _audit: AuditLog
    orders: OrderedStudies
    _is_shared: Callable[[str], bool]
    """Whether this clinic shares the AE with this title: `DeliveryService.is_shared_here`."""
    _recipients: Recipients
    _relabelled: RelabelledInstances

    def __post_init__(self) -> None:
        self._manifests = self._services.manifest_store
        notes = self._notes
        self._own = Cache[frozenset[str]](CACHED_STUDIES, CACHED_S, lambda: notes.withdrawals)
        """The studies that have just received an image here, each with its added series."""
        self._studies = Cache[_Study](MAX_STUDY_INSTANCES, CACHED_S, lambda: notes.table.revision)
        self._before_images = Cache[frozenset[str]](MAX_STUDY_INSTANCES, EXAMINATION_S, unchanging)
        """By study and modality, the copies that it has sent. They are own if its images follow."""
        self._priors = Cache[_Prior](MAX_STUDY_INSTANCES, CACHED_S, lambda: notes.table.revision)
        self._restored = RestoredInstances(self._context, self._manifests, self._ownership)
        self._notes_seen = notes.table.revision
        self._awaited = set[NodeId]()
        """The members that had no link with this node when they did not answer."""
        self._changes = StudyChanges(self._context.executor, self._note_changed)
        self._sought: dict[str, float] = {}
        """The studies with undecided series, each with the time at which to ask the members."""
        self.workers = (
            Worker("additions", self._changes.poll, POLL_S),
            Worker("undecided_results", self._seek_owners, SEEK_S, prepare=self._resume),
        )

    # ------------------------------------------------------------ on receipt

    def commit(
        self, calling_ae: str, writer: InstanceWriter, *, has_local_ids: bool = False
    ) -> StoreResult:
        """Store an instance like `InstanceWriter.commit`.

        `has_local_ids` says that the AE gets other clinics' priors under local Patient IDs.
        """
        return writer.finish() or self._store(calling_ae, writer, has_local_ids=has_local_ids)

    def commit_from_client(self, writer: InstanceWriter, group: CommitGroup) -> StoreResult | None:
        """The `Commit` of STOW-RS. Only an instance that is plainly own waits for its group."""
        if (unchanged := writer.finish()) is not None:
            return unchanged
        written = writer.written
        assert written is not None, "it is finished"
        if not self._relabelled.recognise(writer, has_local_ids=False):
            if self._continues_own(written):
                group.add(writer)
                return None
            traces = self._context.archive.traces(written.header.study_uid, written.header.sop_uid)
            if self._is_own_image(written, None, traces):
                group.add(writer, partial(self._note_own, written, frozenset(), self._own.stamp()))
                return None
        group.commit()  # the facts about this instance include those before it
        return self._store(None, writer, has_local_ids=False)

    def _store(
        self, calling_ae: str | None, writer: InstanceWriter, *, has_local_ids: bool
    ) -> StoreResult:
        """Store a finished instance. A STOW-RS client has no `calling_ae`."""
        written = writer.written
        assert written is not None, "it is finished"
        relabelled = self._relabelled.recognise(writer, has_local_ids=has_local_ids)
        if relabelled and (result := self._store_relabelled(writer, written, relabelled)):
            return result
        if self._continues_own(written):
            return writer.store()
        traces = self._context.archive.traces(written.header.study_uid, written.header.sop_uid)
        if self._is_own_image(written, calling_ae, traces):
            return self._store_own(writer, written, traces)
        study = self._study(written, calling_ae, traces)
        return self._store_as(
            attribute(self._arrival(written, study, traces)), writer, study, traces
        )

    def _continues_own(self, written: WrittenInstance) -> bool:
        """Whether its study has just received an own image, and its series is no addition."""
        added = self._own.get(written.header.study_uid)
        return added is not None and written.header.series_uid not in added

    def _is_own_image(
        self, written: WrittenInstance, calling_ae: str | None, traces: Traces
    ) -> bool:
        """Whether `attribute` would call it own, which is known without gathering the facts."""
        uid = written.header.study_uid
        is_plain = not (any(traces) or self._is_shared(calling_ae or "") or self._has_notes(uid))
        return is_plain and is_image(written.entry)

    def commit_file(self, writer: InstanceWriter) -> StoreResult:
        """Store an uploaded file as this clinic's own, unless it is a relabelled prior.

        Raises:
            Refused: it is a prior that its owner has erased or restricted. `commit` drops such an
                instance with success, as an AE would only send it again.
        """
        return self._intercept(writer, writer.finish()) or writer.store()

    def commit_upload(self, writer: InstanceWriter, group: CommitGroup) -> StoreResult | None:
        """A `Commit` with the rule of `commit_file`."""
        unchanged = writer.finish()
        if unchanged is None and relabelling_of(writer):
            group.commit()
        if (result := self._intercept(writer, unchanged)) is None:
            group.add(writer)
        return result

    def intercept_import(
        self, token: trio.lowlevel.TrioToken, writer: InstanceWriter, unchanged: StoreResult | None
    ) -> StoreResult | None:
        """An importer's `Intercept` with the rule of `commit_file`. Its threads are not trio's."""
        if unchanged is None and relabelling_of(writer):
            store = partial(self._context.executor.write, self._intercept, writer, None)
            return trio.from_thread.run(store, trio_token=token)
        self._claim(writer)
        return unchanged

    def _intercept(
        self, writer: InstanceWriter, unchanged: StoreResult | None
    ) -> StoreResult | None:
        assert writer.written is not None, "it is finished"
        header = writer.written.header
        relabelled = relabelling_of(writer) if unchanged is None else None
        if relabelled and (result := self._store_relabelled(writer, writer.written, relabelled)):
            if result.outcome is StoreOutcome.UNCHANGED and not self._is_here(header):
                raise withdrawn_prior()
            return result
        self._claim(writer)
        return unchanged

    def _is_here(self, header: Header) -> bool:
        return bool(self._context.archive.entries_of(header.study_uid, [header.sop_uid]))

    def _store_relabelled(
        self, writer: InstanceWriter, written: WrittenInstance, relabelled: Relabelled
    ) -> StoreResult | None:
        """Store an instance with its study's patient; None if it is a new acquisition instead."""
        archive = self._context.archive
        header = written.header
        traces = archive.traces(header.study_uid, header.sop_uid)
        if relabelled.is_original:
            return self._store_original(writer, written, relabelled, traces)
        study = self._study(written, written.came_from, traces)
        study = replace(study, sender=Sender.WORKSTATION, is_misfiled=False)
        arrival = self._arrival(written, study, traces)
        is_unknown = not (arrival.is_own_study or arrival.has_other_owner)
        is_result = arrival.is_derived or not is_image(written.entry)
        if is_unknown and is_result and relabelled.undo_with_issuer:
            with writer.rewritten(relabelled.undo_with_issuer) as undone:
                return undone.finish() or self._store_undecided(undone, header)
        if is_new_acquisition(arrival):
            return None
        with writer.rewritten(relabelled.undo) as undone:
            return undone.finish() or self._store_as(attribute(arrival), undone, study, traces)

    def _store_original(
        self,
        writer: InstanceWriter,
        written: WrittenInstance,
        relabelled: Relabelled,
        traces: Traces,
    ) -> StoreResult:
        """Store an instance that a node has relabelled; see `local_ids/restored_instances.py`."""
        header = written.header
        prior = self._prior(header.study_uid, relabelled.issuer, traces)
        if header.series_uid in prior.own_series and header.sop_uid not in prior.listed:
            with writer.rewritten(relabelled.undo) as undone:
                return undone.commit()
        if prior.is_withdrawn or self._has_become_copy(header):
            return StoreResult(StoreOutcome.UNCHANGED, written.entry, header.study_uid)
        if header.sop_uid in prior.listed:
            with writer.rewritten(relabelled.undo) as undone:
                return undone.finish() or undone.store_as_copy()
        with writer.rewritten(relabelled.undo_with_issuer or relabelled.undo, RESTORER) as undone:
            return undone.finish() or self._store_undecided(undone, header)

    def _has_become_copy(self, header: Header) -> bool:
        """Whether an instance has arrived before, and was given to its owner since."""
        is_given = header.series_uid in self._context.archive.marks(header.study_uid).added
        return is_given and self._is_here(header)

    def _store_undecided(self, writer: InstanceWriter, header: Header) -> StoreResult:
        if not self._is_marked(header):
            self._manifests.own.mark(header.study_uid, [AddedSeries(header.series_uid, ())])
        return writer.store()

    def _is_marked(self, header: Header) -> bool:
        marks = self._context.archive.marks(header.study_uid)
        return header.series_uid in marks.added | marks.undecided

    def _store_as(
        self, attribution: Attribution, writer: InstanceWriter, study: _Study, traces: Traces
    ) -> StoreResult:
        written = writer.written
        assert written is not None, "it is finished"
        uid = written.header.study_uid
        entry = written.entry
        match attribution:
            case Attribution.OWN:
                return self._store_own(writer, written, traces)
            case Attribution.COPY if self._is_hidden(uid, study.others.versions):
                return StoreResult(StoreOutcome.UNCHANGED, entry, uid)
            case Attribution.COPY:
                if study.sender not in (Sender.WORKSTATION, Sender.SHARED):
                    key = uid, written.came_from
                    sent = frozenset({entry.sop_uid, *(self._before_images.get(key) or ())})
                    self._before_images.add(key, sent, len(sent))
                return writer.store_as_copy()
            case Attribution.ADDITION:
                return self._store_addition(writer, written, study.others.versions)
            case Attribution.MISFILED:
                raise Refused(
                    Reason.MISMATCH,
                    "The study is another patient's, at another clinic.",
                    "Save the result in a study of its own patient.",
                )
            case Attribution.DOUBTFUL:
                raise Refused(
                    Reason.MISMATCH,
                    "Another clinic has restricted this study.",
                    "If its images were acquired at this clinic, import them.",
                )
            case Attribution.UNDECIDED:
                return self._store_undecided(writer, written.header)

    def _claim(self, writer: InstanceWriter) -> None:
        """Make the series of an imported instance this clinic's own, if it is marked."""
        assert writer.written is not None, "it is finished"
        header = writer.written.header
        if self._is_marked(header):
            self._manifests.own.mark(header.study_uid, own=[header.series_uid])

    def _store_own(
        self, writer: InstanceWriter, written: WrittenInstance, traces: Traces
    ) -> StoreResult:
        stamp = self._own.stamp()
        added = self._claim_examination(written) if traces.has_marks else frozenset[str]()
        result = writer.store()
        self._note_own(written, added, stamp)
        return result

    def _note_own(self, written: WrittenInstance, added: frozenset[str], stamp: object) -> None:
        """Remember that an own instance was stored. `added` has its study's additions."""
        uid = written.header.study_uid
        if is_image(written.entry):
            if sent := self._before_images.get((uid, written.came_from)):
                self._context.archive.note_received(sent)
            self._own.add(uid, added, 1, stamp)

    def _claim_examination(self, written: WrittenInstance) -> frozenset[str]:
        """Unmark the series of this clinic's own examination; return the remaining additions.

        A modality may send its dose report before its images.
        """
        archive = self._context.archive
        uid = written.header.study_uid
        marks = archive.marks(uid)
        own = {
            written.header.series_uid,
            *marks.undecided.difference(self._restored.undecided(uid)),
        }
        if marks.added and is_image(written.entry):
            senders = archive.senders(uid)
            entries = archive.own_entries(uid)
            own |= {
                entry.series_uid
                for entry in entries
                if senders.get(entry.sop_uid) == written.came_from
            }
        self._manifests.own.mark(uid, own=own)
        return marks.added - own

    def _store_addition(
        self, writer: InstanceWriter, written: WrittenInstance, owners: Owners
    ) -> StoreResult:
        uid = written.header.study_uid
        entry = written.entry
        hidden = self._context.archive.hidden
        mark = AddedSeries(entry.series_uid, owners)
        self._manifests.own.mark(uid, [mark])
        if not self._is_hidden(uid, owners):
            return writer.store()
        trio.from_thread.run(self._notes.name_study, uid)
        with hidden.adding:
            self._manifests.own.mark(uid, [mark], hidden=[entry])
            hidden.add(self._notes.digest(uid).hex(), writer)
        trio.from_thread.run_sync(self._erased.apply_soon)
        return StoreResult(StoreOutcome.STORED, entry, uid)

    def _has_notes(self, study_uid: str) -> bool:
        return bool(self._notes.table.notes.erasures(self._notes.digest(study_uid)))

    def _is_hidden(self, study_uid: str, owners: Owners) -> bool:
        """Whether each of these owners has erased or restricted a study."""
        is_withdrawn = self._manifests.is_withdrawn
        return bool(owners) and all(is_withdrawn(study_uid, *owner) for owner in owners)

    # ------------------------------------------------------------ the facts

    def _arrival(self, written: WrittenInstance, study: _Study, traces: Traces) -> Arrival:
        record = written.header.record
        others = study.others
        oldest = datetime.fromtimestamp(self._context.clock.wall_s(), UTC) - NEW_ACQUISITION
        is_known = traces.is_staged or written.header.sop_uid in others.sop_uids
        moment = _acquired(record)
        if is_known and not moment:  # a new result may have a Study Date of its own
            moment = stripped_text(record, STUDY_DATE)
        return Arrival(
            entry=written.entry,
            sender=study.sender,
            is_own_study=study.is_own,
            is_misfiled=study.is_misfiled,
            has_other_owner=bool(others.versions),
            is_withdrawn=self._is_hidden(written.header.study_uid, others.versions),
            modalities=others.modalities,
            is_known=is_known,
            is_derived=is_derived(record),
            is_recent=moment >= f"{oldest:%Y%m%d}",
            repeats_acquisition=len(moment) > len("YYYYMMDD") and moment in study.acquisitions,
            is_relabelled=is_known and study.has_other_id,
        )

    def _study(self, written: WrittenInstance, calling_ae: str | None, traces: Traces) -> _Study:
        header = written.header
        uid = header.study_uid
        stamp = self._studies.stamp()
        key = uid, header.series_uid, calling_ae, traces
        if (study := self._studies.get(key)) is not None:
            return study
        others = self._ownership.others(uid)
        is_own = self._ownership.owns_images(uid, header.series_uid) or trio.from_thread.run(
            self.orders.includes, header.record
        )
        is_misfiled = not is_own and bool(others.versions) and self._is_misfiled(header)
        is_foreign = not is_own and bool(others.versions or traces.is_staged)
        sender = self._sender(written, calling_ae, others, is_foreign=is_foreign)
        records = self._context.archive.copied_records(uid) if is_foreign else ()
        study = _Study(
            is_own=is_own,
            is_misfiled=is_misfiled,
            has_other_id=is_foreign and self._has_other_id(header),
            others=others,
            sender=sender,
            acquisitions=set(map(_acquired, records)),
        )
        weight = MAX_STUDY_INSTANCES // CACHED_STUDIES + len(others.sop_uids)
        self._studies.add(key, study, weight, stamp)
        return study

    def _prior(self, study_uid: str, issuer: str, traces: Traces) -> _Prior:
        key = study_uid, issuer, traces
        stamp = self._priors.stamp()
        if (prior := self._priors.get(key)) is not None:
            return prior
        received = self._manifests.own.received(study_uid)
        ours = self._ownership.origins(study_uid).get(self._context.node, ())
        undecided = self._restored.undecided(study_uid)
        prior = _Prior(
            own_series={entry.series_uid for entry in (*received, *ours)} - undecided.keys(),
            listed=self._restored.listed(study_uid, [issuer]),
            is_withdrawn=bool(self._restored.withdrawn_by(study_uid)),
        )
        weight = MAX_STUDY_INSTANCES // CACHED_STUDIES + len(prior.listed)
        self._priors.add(key, prior, weight, stamp)
        return prior

    def _is_misfiled(self, header: Header) -> bool:
        """Whether an instance has our patient's ID, which its study here has never had."""
        archive = self._context.archive
        number = stripped_text(header.record, PATIENT_ID)
        if not number or archive.absent_studies([header.study_uid]):
            return False
        studies = archive.patient_studies([number])
        is_studys = any(study.study_uid == header.study_uid for study in studies)
        return not is_studys and any(study.received for study in studies)

    def _has_other_id(self, header: Header) -> bool:
        patient = patient_of(header.record)
        copied = self._context.archive.patients_in_study(header.study_uid)
        if not (patient.number and copied) or is_mixed({patient, *copied}):
            return False
        studies = self._context.archive.patient_studies([patient.number])
        return all(study.study_uid != header.study_uid for study in studies)

    def _sender(
        self,
        written: WrittenInstance,
        calling_ae: str | None,
        others: OtherOwners,
        *,
        is_foreign: bool,
    ) -> Sender:
        header = written.header
        uid = written.header.study_uid
        if calling_ae and self._is_shared(calling_ae):
            return Sender.SHARED
        if not is_foreign:
            return Sender.LIKELY_MODALITY
        recipients = self._audit.local_recipients(uid)
        is_restricted = bool(self._ownership.restricting(uid))
        signs = SenderSigns(
            is_ae=calling_ae is not None,
            has_got_study=(calling_ae or acting_user().name) in recipients.users | recipients.aes,
            has_examined=bool(calling_ae and self._has_examined(calling_ae, header)),
            any_ae_got_study=bool(recipients.aes),
            is_restricted=is_restricted,
            is_erased=self._is_hidden(uid, others.versions) and not is_restricted,
            sends_image=is_image(written.entry),
            sends_derived=is_derived(header.record),
            sends_new=header.sop_uid not in others.sop_uids,
        )
        return sender_of(signs)

    def _has_examined(self, title: str, header: Header) -> bool:
        """Whether an AE has lately begun an examination here. A rare kind counts for longer."""
        senders = self._context.archive.examining_senders
        return title in senders(header.record, header.modality) or title in senders(header.record)

    # ------------------------------------------------------------ results that came first

    async def _resume(self) -> None:
        archive = self._context.archive
        await self._note_undecided(
            await self._context.executor.read(archive.undecided_studies, SOUGHT)
        )

    async def _note_changed(self, changed: Changed) -> None:
        if changed:
            undecided = self._context.archive.undecided_studies
            await self._note_undecided(
                await self._context.executor.read(undecided, len(changed), changed)
            )

    async def _note_undecided(self, study_uids: Iterable[str]) -> None:
        for uid in study_uids:
            if not await self._context.executor.write(self._decide, uid):
                self._sought[uid] = trio.current_time() + SEEK_S
                if len(self._sought) > SOUGHT:
                    del self._sought[next(iter(self._sought))]

    async def _seek_owners(self) -> None:
        """Get the manifests of one study that has only results here, as no copy may ever come."""
        await self._follow_notes()
        context = self._context
        now_s = trio.current_time()
        if any(map(context.connections.links_with, self._awaited)):
            self._awaited.clear()
            self._sought = dict.fromkeys(self._sought, now_s)
        due = (uid for uid, due_s in reversed(self._sought.items()) if due_s <= now_s)
        if (uid := next(due, None)) is None:
            return
        self._sought[uid] = now_s + SEEK_AGAIN_S
        silent = set[NodeId]()
        if await context.executor.read(self._is_sought, uid):
            located = await self._services.locate(uid)
            asked = await ask_manifests(context, self._manifests, uid, located.holders, own=False)
            silent = {*located.unheard, *located.holders} - asked.keys()
            self._awaited |= {node for node in silent if not context.connections.links_with(node)}
        if await context.executor.write(self._decide, uid) or not silent:
            self._sought.pop(uid, None)

    async def _follow_notes(self) -> None:
        """Decide the studies that were erased or restricted, as no manifest will come for them."""
        revision = self._notes.table.revision
        if revision == self._notes_seen:
            return
        executor = self._context.executor
        undecided = partial(self._context.archive.undecided_studies, SOUGHT)
        for uid in await executor.read(lambda: list(filter(self._has_notes, undecided()))):
            await executor.write(self._decide, uid)
        self._notes_seen = revision

    def _is_sought(self, study_uid: str) -> bool:
        context = self._context
        if not (context.other_archives() and context.archive.marks(study_uid).undecided):
            return False
        last_us = max(
            (arrival.arrived_us for arrival in context.archive.arrivals(study_uid)), default=0
        )
        is_recent = last_us > context.clock.wall() - SOUGHT_US
        return is_recent and study_uid not in self._recipients.kept_inside()

    def _decide(self, study_uid: str) -> bool:
        """Attribute a study's undecided series; False if its examination is still unknown."""
        archive = self._context.archive
        if not (undecided := archive.marks(study_uid).undecided):
            return True
        is_own = self._ownership.owns_images(study_uid)
        if not (is_own or archive.traces(study_uid, "").manifests or self._has_notes(study_uid)):
            return False
        restored = self._restored.give_to_owners(study_uid)
        results = archive.marks(study_uid).undecided - restored
        if is_own:
            self._manifests.own.mark(study_uid, own=results)
        elif results and (others := self._ownership.others(study_uid)).modalities:
            self._manifests.own.mark(
                study_uid, [AddedSeries(series_uid, others.versions) for series_uid in results]
            )
            archive.reindex_additions(study_uid)
        remaining = archive.marks(study_uid).undecided
        if remaining != undecided:
            archive.note_changed([study_uid])
            self._context.revision.advance()
        return not remaining


def _acquired(record: Record) -> str:
    """The date and time of an image's acquisition, to the second; empty without a date."""
    date = stripped_text(record, DATE)
    moment = date + stripped_text(record, TIME) if date else stripped_text(record, DATE_TIME)
    return moment[: len("YYYYMMDDhhmmss")]
