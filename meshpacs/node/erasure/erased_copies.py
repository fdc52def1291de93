"""`ErasedCopies`: applies erasures to this archive (PROTOCOL 11).

Erased instances are hidden at once and deleted after seven days. The node signs both receipts.
"""

import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain, product

import trio

from meshpacs.common.disk import disk_faults, remove_file
from meshpacs.common.errors import LocalFault, MeshError, PeerFault
from meshpacs.common.ids import HOUR_S, SECOND, Digest, Micros, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId
from meshpacs.common.phrases import counted
from meshpacs.common.structs import Component
from meshpacs.common.workers import UNTIL_WOKEN, Worker, logged
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.protocol.effects import Effect
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.signed_notes import batches, erasure_steps
from meshpacs.mesh.signed_notes.study_notes import (
    ALL_VERSIONS,
    ERASURES,
    STOPPABLE_S,
    WITHDRAWALS,
    Act,
    Erasure,
    SignedNote,
    origin_of,
    parts_of,
)
from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.audit.messages import RESTRICTED_ELSEWHERE
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import RemovedStudy
from meshpacs.node.core.study_changes import POLL_S, Changed, StudyChanges
from meshpacs.node.erasure.compaction import Compaction
from meshpacs.node.erasure.restricted_copies import RestrictedCopies
from meshpacs.node.erasure.returned_studies import ReturnedStudies
from meshpacs.node.erasure.undecided_copies import (
    WithdrawnResults,
    is_patients_wish,
    withdrawn_results,
)
from meshpacs.node.ownership.holder_manifests import ask_manifests
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.signed_notes.exchange import NoteExchange

CLOCK_S = 10.0
"""Poll interval in seconds for a clock that was set back."""

POSTPONED_S = 5.0
"""Seconds until hiding is retried for a study that is being fetched."""

WAITING_AT_ONCE = 100
"""Hidden studies that are looked at in one pass although they are `not_due_yet`."""


class ErasedCopies(Component):
    """Hides, restores and deletes the instances of erased and restricted studies."""

    _context: NodeContext
    _exchange: NoteExchange
    _services: FetchServices
    _fetcher: FetchManager
    _ownership: Ownership
    _hidden_copies: RestrictedCopies
    _returned: ReturnedStudies
    _kept_inside: Callable[[], Collection[str]]

    def __post_init__(self) -> None:
        self._store = self._exchange.store
        self._changes = StudyChanges(self._context.executor, self._hide_arrived)
        self._applying = trio.Lock()
        self._last_in_turn = b""
        self._applier = Worker(
            "erasures", self._apply_after_pause, UNTIL_WOKEN, delay_s=UNTIL_WOKEN
        )
        self._arrivals = Worker("erased_arrivals", self._changes.poll, POLL_S)
        self.compaction = Compaction(self._context)
        self.workers = (
            self.compaction.worker,
            self._applier,
            self._arrivals,
            Worker("erasure_hours", self._count_hour, HOUR_S, delay_s=HOUR_S),
            Worker("erasure_clock", self._correct_times, CLOCK_S),
        )

    def apply_soon(self) -> None:
        """Have the notes applied again, as an erased or restricted study has got an instance."""
        self._applier.wake()

    async def _apply_after_pause(self) -> None:
        await trio.sleep(POSTPONED_S)
        await self._apply()

    async def _count_hour(self) -> None:
        """Count an hour for the hidden studies, and have the notes applied again."""
        if hidden := await self._context.executor.read(self._hidden_studies):
            await self._store.call(self._store.table.count_hour, hidden)
        self._applier.wake()

    async def _correct_times(self) -> None:
        """If the clock was ahead, restart the week of waiting once neighbours confirm the time."""
        store = self._store
        if store.table.last_learnt_s > store.now_s + HOUR_S:
            offsets = await self._offsets()
            if offsets and erasure_steps.is_clock_right(offsets, erasure_steps.ERASE_OFFSET_S):
                await store.do(lambda _: store.table.correct_times(store.now_s))

    async def _hide_arrived(self, study_uids: Changed) -> None:
        """Hide instances that arrive after their erasure, or that turn out to be additions."""
        erasures = self._store.table.notes.erasures
        digest = self._store.digest

        def shows_erased() -> bool:
            erased = [uid for uid in study_uids if erasures(digest(uid))]
            for uid in erased:
                self._note_own_erasure(uid)
            return any(map(self._shows_unlisted, erased))

        if self._returned.may_withhold:
            await self._hide_superseded()
        if not study_uids or not self._store.table.count((*WITHDRAWALS, Act.BATCH)):
            return
        has_parts = any(map(self._has_erased_parts, study_uids))
        if has_parts or await self._context.executor.read(shows_erased):
            await self.apply()
        elif any(self._patients_wishes(digest(uid)) for uid in study_uids):
            self.apply_soon()  # a receipt must report own instances

    async def _hide_superseded(self) -> None:
        """Let corrected instances take the place of erased ones that have returned before them."""
        hidden = self._context.archive.hidden

        def find() -> dict[str, set[tuple[str, Digest]]]:
            return {
                uid: old for uid in self._returned.withheld() if (old := hidden.superseded(uid))
            }

        def hide(study_uid: str, old: set[tuple[str, Digest]]) -> None:
            name = self._store.digest(study_uid).hex()
            hidden.hide(study_uid, name, lambda sop_uid, root: (sop_uid, root) in old)

        for study_uid, old in (await self._context.executor.read(find)).items():
            async with self._applying:
                await self._context.executor.write(hide, study_uid, old)
            self._context.revision.advance()
            self.apply_soon()

    async def wait_hidden(self, study_uid: str) -> None:
        """Wait until the instances that arrived after their erasure are hidden."""
        if self._changes.are_pending and self._has_erased_parts(study_uid):
            await self._arrivals.catch_up()

    async def withheld_among(
        self, arrived: Mapping[str, str], wait_hidden: Callable[[str], Awaitable[None]]
    ) -> tuple[set[str], set[str]]:
        """Which of the instances that have just arrived nobody sees; `arrived` has their studies.

        Returns the studies that are withheld until an administrator decides, and the instances
        that the erasure of a part has hidden again. `wait_hidden` is that of the gate.
        """
        read = self._context.executor.read
        studies = set(arrived.values())
        hidden = set[str]()
        for study_uid in filter(self._has_erased_parts, studies):
            await wait_hidden(study_uid)
            uids = {uid for uid, its_study in arrived.items() if its_study == study_uid}
            shown = await read(self._context.archive.entries_of, study_uid, uids)
            hidden |= uids - {entry.sop_uid for entry in shown}
        return studies & await read(self._returned.withheld), hidden

    def _has_erased_parts(self, study_uid: str) -> bool:
        return bool(self._store.table.notes.about(self._store.digest(study_uid), Act.WITHDRAW))

    async def apply(self) -> None:
        """Apply the notes to this archive: hide, then restore or delete, then sign receipts.

        Receipts come last, so that they report only what has happened. Each step follows from the
        notes and the archive, so a crash only delays it. After an error, the worker tries again.
        """
        try:
            await self._apply()
        except MeshError:
            self._applier.wake()

    async def _apply(self) -> None:
        try:
            async with self._applying:
                erased = await self._context.executor.read(self._find_erased)
                postponed = await self._hide_erased(erased)
                await self._context.events.erasures_applied.tell(None)
                hidden = await self._context.executor.read(self._hidden_in_turn)
                table = self._store.table
                uids = await self._store.call(table.study_uids, hidden) if hidden else {}
                for study in hidden:
                    with logged("erasures_not_applied"):
                        await self._finish(study, uids.get(study, ""))
                await self._context.executor.write(self._delete_damaged_databases)
                await self._context.executor.read(self._returned.announce_released)
                await self._note_heard()
                await self._sign_receipts(erased, postponed)
                if hidden:  # only now, so that one compaction covers all deletions of this pass
                    self.compaction.worker.wake()
        except trio.Cancelled:  # the link that brought the notes has closed
            self._applier.wake()
            raise

    async def _note_heard(self) -> None:
        """Let the erasures become final whose week has passed, so that their records go."""
        store = self._store
        now_s = store.now_s
        if (
            abs(now_s - store.heard_s) >= HOUR_S // 2
            and store.table.count((*ERASURES, Act.BATCH))
            and self._has_all_notes()
            and erasure_steps.is_clock_right(await self._offsets(), erasure_steps.DELETE_OFFSET_S)
        ):
            store.heard_s = now_s
            self._context.revision.advance()

    def _has_all_notes(self) -> bool:
        return self._exchange.is_current and not self._context.home.heard_since_restore.exists()

    def _hidden_in_turn(self) -> list[Digest]:
        """The hidden studies to examine in this pass. Runs in a worker thread.

        A year's expired studies are hidden for a week, during which nearly all of them just wait.
        They are examined in turns, so that they delay neither a start nor another erasure.
        """
        hidden = self._hidden_studies()
        waiting = erasure_steps.not_due_yet(self._store.table, hidden, self._store.now_s)
        in_turn = sorted(waiting, key=lambda study: study <= self._last_in_turn)[:WAITING_AT_ONCE]
        self._last_in_turn = in_turn[-1] if in_turn else b""
        skipped = set(waiting) - set(in_turn)
        return [study for study in hidden if study not in skipped]

    def _hidden_studies(self) -> list[Digest]:
        names = self._context.archive.hidden.names()
        return [Digest(bytes.fromhex(name)) for name in names if re.fullmatch("[0-9a-f]{64}", name)]

    def _hidden(self) -> dict[Digest, int]:
        """The number of hidden instances of each study. Runs in a worker thread."""
        count = self._context.archive.hidden.count
        return {study: count(study.hex()) for study in self._hidden_studies()}

    def _find_erased(self) -> dict[str, Digest]:
        """The erased studies that are here or were fetched in part. Runs in a worker thread."""
        archive = self._context.archive
        notes = self._store.table.notes
        digest = self._store.digest
        if not self._store.table.count((*WITHDRAWALS, Act.BATCH)):
            return {}
        uids = [*archive.study_uids(), *(uid for _, uid, _ in archive.hidden.stages())]
        uids += {loss.study_uid for loss in archive.losses()}
        named = ((uid, digest(uid)) for uid in uids)
        return {uid: study for uid, study in named if notes.erasures(study)}

    async def _hide_erased(self, erased: Mapping[str, Digest]) -> list[Digest]:
        """Hide erased instances; return the studies for which this must be tried again."""
        postponed = []
        for study_uid, study in erased.items():
            done = False
            with logged("erasures_not_applied"):
                done = await self._hide_study(study_uid, study)
            if not done:
                postponed.append(study)
        return postponed

    async def _has_manifests(self, study_uid: str) -> bool:
        """Whether a study's owners are known. After a rebuild of the index, asks the holders."""
        is_known = partial(self._ownership.knows_owners, study_uid)
        if await self._context.executor.read(is_known):
            return True
        located = await self._services.locate(study_uid)
        await ask_manifests(
            self._context, self._services.manifest_store, study_uid, located.holders
        )
        return not located.unheard or await self._context.executor.read(is_known)

    async def _hide_study(self, study_uid: str, study: Digest) -> bool:
        """Hide a study's erased instances; return False if some may still be visible.

        While its owners are unknown, all instances but this clinic's own are hidden; see `_finish`.
        """
        own: list[InstanceEntry] = []
        if not await self._has_manifests(study_uid):
            log.info("owners_unknown", study=study_uid, reason="not all clinics answer")
            own_entries = self._context.archive.own_entries
            own += await self._context.executor.read(own_entries, study_uid)
        await self._store.name_study(study_uid)
        is_shown = await self._context.executor.read(self._shows_unlisted, study_uid)
        with trio.CancelScope(shield=True):  # so that listeners hear of all that is hidden
            try:
                if is_shown:  # or successive retrievals could keep it visible
                    await self._fetcher.stop_fetches(study_uid)
                with self._fetcher.block_fetches(study_uid):
                    patient, count = await self._context.executor.write(
                        self._hide, study_uid, study.hex(), own
                    )
            except LocalFault:  # it is being fetched
                self._applier.wake()
                return False
            if count:
                log.info("study_hidden", study=study_uid, instances=count)
                self._context.revision.advance()
                self._exchange.applied_studies += 1
                await self._store.call(self._store.table.reset_hours, study)
                reason = _why_hidden(self._store.table.notes.erasures(study), count)
                await self._context.events.erased.tell(RemovedStudy(study_uid, patient, reason))
        return not own

    def _shows_unlisted(self, study_uid: str) -> bool:
        return not set(self._context.archive.study_entries(study_uid)) <= set(
            self._listed(study_uid)
        )

    def _hide(
        self, study_uid: str, name: str, spared: Collection[InstanceEntry]
    ) -> tuple[PatientId | None, int]:
        """Hide the instances that no manifest lists any more. Runs in a worker thread."""
        archive = self._context.archive
        digest = Digest(bytes.fromhex(name))
        erasures = self._store.table.notes.erasures(digest)
        erased_us = SECOND * max((erasure.note.at_s for erasure in erasures), default=0)
        for stage, staged_uid, opened_us in archive.hidden.stages():
            if staged_uid == study_uid and opened_us < erased_us:
                archive.discard(stage)
        own = self._note_own_erasure(study_uid)
        kept = {(entry.sop_uid, entry.root) for entry in (*self._listed(study_uid), *spared)}
        kept_uids = {sop_uid for sop_uid, _ in kept}
        is_named = self._naming_test(study_uid, erasures, kept_uids)

        def is_erased(sop_uid: str, root: Digest) -> bool:
            return is_named(sop_uid, root) and (sop_uid, root) not in kept

        def is_erased_by_own_note(sop_uid: str, root: Digest) -> bool:
            return is_erased(sop_uid, root) and own.covers(sop_uid, root)

        patient = patient_of(archive, study_uid)
        if archive.corrections.studies_to_relabel(
            [study_uid]
        ):  # what stays must not keep an erased patient
            self._services.correct(study_uid, ())
        count = archive.hidden.hide(study_uid, name, is_erased, own.at_s * SECOND)
        if own.parts:  # also inactive versions that came later
            count += archive.hidden.hide(study_uid, name, is_erased_by_own_note)
        added = {entry.sop_uid for entry in self._ownership.additions(study_uid)} - kept_uids
        if added:  # and their other versions
            count += archive.hidden.hide(study_uid, name, lambda sop_uid, _: sop_uid in added)
        return patient, count

    def _naming_test(
        self, study_uid: str, erasures: Collection[SignedNote], kept_uids: set[str]
    ) -> Callable[[str, Digest], bool]:
        """The test whether these erasures apply to a SOP Instance UID with a content's root."""
        whole = any(not parts_of(erasure.note) for erasure in erasures)
        parts = Erasure(
            parts=frozenset(part for erasure in erasures for part in parts_of(erasure.note))
        )
        # After a restore the owner may not know of all versions that others have. So an erased
        # instance goes with all its versions, unless one of them is kept.
        stored = (
            entry
            for manifest in self._services.manifest_store.stored(study_uid)
            for entry in manifest.entries
        )
        named = {entry.sop_uid for entry in stored if parts.covers(entry.sop_uid, entry.root)}
        named -= kept_uids
        return lambda sop_uid, root: whole or sop_uid in named or parts.covers(sop_uid, root)

    def _note_own_erasure(self, study_uid: str) -> Erasure:
        """Return this node's erasure of a study, and note it in a restored or rebuilt index."""
        digest = self._store.digest(study_uid)
        own = self._store.table.notes.erased(digest, self._context.node) or Erasure()
        if own.version:
            self._context.archive.hidden.note_erasure(study_uid, own.version, own.at_s * SECOND)
        return own

    def _listed(self, study_uid: str) -> list[InstanceEntry]:
        """The instances that valid manifests list. Runs in a worker thread."""
        manifests = self._services.manifest_store.kept(study_uid)
        confirmed, presumed = self._withdrawn_results(study_uid)
        withdrawn = confirmed | presumed
        return [
            entry
            for manifest in manifests
            for entry in manifest.entries
            if entry not in withdrawn or self._ownership.is_ours(manifest.origin)
        ]

    def _withdrawn_results(self, study_uid: str) -> WithdrawnResults:
        stored = self._services.manifest_store.stored(study_uid)
        others = (manifest for manifest in stored if not self._ownership.is_ours(manifest.origin))
        return withdrawn_results(self._store.table.notes, self._store.digest(study_uid), others)

    async def _finish(self, study: Digest, study_uid: str) -> None:
        """Restore a study's hidden instances if their erasure was stopped; delete them when due.

        Invariant: no instance is deleted that a valid manifest lists or a legal hold protects, and
        no restricted one that its owner has not confirmed. Hence the order: learn the manifests,
        restore the instances that they list, check the clock, ask the owners, and delete. Legal
        holds are checked again last, because one can arrive while other members are asked.
        """
        hidden = self._context.archive.hidden
        name = study.hex()
        may_lack_notes = self._context.home.heard_since_restore.exists()
        step = erasure_steps.hidden_step(
            self._store.table, study, self._store.now_s, is_current=self._has_all_notes()
        )
        if (
            study_uid
            and step is not erasure_steps.HiddenStep.RESTORE
            and not await self._context.executor.read(hidden.manifests, name)
            and not await self._has_manifests(study_uid)
        ):
            return  # hidden while its owners were unknown: some instances may not be erased

        restore = partial(self._restore, study_uid, name, step, may_lack_notes=may_lack_notes)
        if count := await self._context.executor.write(restore):
            log.info("study_restored", erasure=name[:8], instances=count)
            self._context.revision.advance()
            if study_uid:
                await self._context.events.restored.tell(study_uid)
        if step is erasure_steps.HiddenStep.DELETE and await self._has_waited(study):
            examined = await self._context.executor.read(hidden.files, name)
            spared = await self._unconfirmed(study, study_uid)

            def delete() -> int:
                with hidden.adding:  # an addition may have come while the owners were asked
                    new = hidden.files(name).keys() - examined.keys()
                    presumed = {entry.root for entry in self._withdrawn_results(study_uid).presumed}
                    return self._delete(study, study_uid, spared | new | presumed)

            is_held = self._store.table.notes.holds(study)  # a legal hold may have arrived
            with trio.CancelScope(shield=True):  # so that a compaction follows each deletion
                if not is_held and (count := await self._context.executor.write(delete)):
                    log.info("study_erased", erasure=name[:8], instances=count)
                    await self.compaction.request()

    def _restore(
        self, study_uid: str, name: str, step: erasure_steps.HiddenStep, *, may_lack_notes: bool
    ) -> int:
        """Show the hidden instances that are not erased, and count them. For a worker thread."""
        hidden = self._context.archive.hidden
        if study_uid and not self._context.archive.manifests.of(study_uid):  # the index is new
            with suppress(PeerFault):  # the file is damaged
                store = self._services.manifest_store
                store.keep_stored(study_uid, hidden.manifests(name), withdrawn=True)
        if step is erasure_steps.HiddenStep.RESTORE:
            return hidden.restore(name)
        # Only some of the erasures may be stopped, or another clinic owns the instances, too.
        listed = {entry.root for entry in self._listed(study_uid)} if study_uid else set()
        roots = listed & hidden.files(name).keys()
        unlisted = set() if may_lack_notes else self._displaced(study_uid, name)
        if not (roots or unlisted):
            return 0
        if may_lack_notes:  # as own instances they would look newer than a forgotten erasure
            return hidden.restore(name, dict.fromkeys(roots, False))
        received = self._ownership.origins(study_uid).get(self._context.node, ())
        own = {entry.root for entry in (*received, *self._ownership.additions(study_uid))}
        own |= unlisted
        return hidden.restore(name, {root: root in own for root in roots | unlisted})

    def _displaced(self, study_uid: str, name: str) -> set[Digest]:
        """The hidden contents whose own erasure was stopped, but which no manifest lists any more.

        Another encoding has come back, has taken their place there, and was erased, too.
        """
        notes = self._store.table.notes
        node = self._context.node
        study = Digest(bytes.fromhex(name))
        own = (part for part in notes.about(study, Act.WITHDRAW) if origin_of(part.note) == node)
        names = {named for part in own if notes.ends(part) for named in parts_of(part.note)}
        erased = notes.erased(study, node)
        if not (names and study_uid) or erased is None or erased.version or erased.whole:
            return set()
        stopped = Erasure(parts=frozenset(names))
        manifests = self._services.manifest_store.stored(study_uid)
        stored = [entry for some in manifests if some.origin == node for entry in some.entries]
        uids = [entry.sop_uid for entry in stored if erased.covers(entry.sop_uid, entry.root)]
        roots = self._context.archive.hidden.files(name).keys() - {entry.root for entry in stored}
        return {
            root
            for sop_uid, root in product(uids, roots)
            if stopped.covers(sop_uid, root) and not erased.covers(sop_uid, root)
        }

    async def _has_waited(self, study: Digest) -> bool:
        """Whether the week before a deletion has really passed.

        The neighbours' clocks confirm that; if none is known, this node's uptime does.
        """
        if await self._offsets():
            return await self.is_clock_right(erasure_steps.DELETE_OFFSET_S)
        hours = await self._store.call(self._store.table.hidden_hours, study)
        return hours >= erasure_steps.UNCONFIRMED_HOURS

    async def _unconfirmed(self, study: Digest, study_uid: str) -> set[Digest]:
        """The hidden contents that are only restricted, and that no owner confirms having."""
        erasures = self._store.table.notes.erasures(study)
        restrictions = [erasure.note for erasure in erasures if erasure.note.act == Act.RESTRICT]
        if not restrictions:
            return set()

        def restricted() -> set[Digest]:
            roots = set(self._context.archive.hidden.files(study.hex()))
            if len(restrictions) < len(erasures):
                listed = self._ownership.origins(study_uid).values()
                roots &= {entry.root for entries in listed for entry in entries}
            return roots

        roots = await self._context.executor.read(restricted)
        for owner in {self._ownership.owner_of(note.by) for note in restrictions}:
            roots -= await self._hidden_copies.held_by(owner, study_uid, roots)
        return roots

    async def _offsets(self) -> list[Micros]:
        def offsets(engine: Engine, _now: Micros) -> tuple[list[Micros], list[Effect]]:
            return [peer.offset_us for peer in engine.peers.all() if peer.rtt_us], []

        return await self._context.engine_driver.call(offsets)

    async def is_clock_right(self, within_s: int) -> bool:
        """Whether this node's clock agrees with its neighbours' clocks, if it has neighbours."""
        found = await self._offsets()
        if erasure_steps.is_clock_right(found, within_s):
            return True
        log.warning("clock_differs", neighbours=len(found))
        return False

    def _delete(self, study: Digest, study_uid: str, spared: Collection[Digest]) -> int:
        """Delete hidden instances, and the manifests that list them. Runs in a worker thread."""
        archive = self._context.archive
        store = self._services.manifest_store
        name = study.hex()
        stored = [entry for manifest in store.stored(study_uid) for entry in manifest.entries]
        roots = {*archive.hidden.files(name), *(entry.root for entry in stored)}
        roots -= {*spared, *(entry.root for entry in self._listed(study_uid))}
        count = archive.hidden.delete_contents(name, roots)
        if spared:
            return count
        node = self._context.node
        for note in (erasure.note for erasure in self._store.table.notes.erasures(study)):
            if origin_of(note) != node and not parts_of(note):
                version = note.number if note.act == Act.ERASE else ALL_VERSIONS
                archive.manifests.remove(study_uid, origin_of(note), version)
        store.remove_erased_versions(study_uid)
        archive.corrections.forget(study_uid)
        return count + archive.hidden.delete(name)

    def _delete_damaged_databases(self) -> None:
        """Delete a damaged database once an erasure is due whose patient it may name.

        Such a database cannot be edited, and nothing reads it. Runs in a worker thread.
        """
        table = self._store.table
        home = self._context.home
        now_s = self._store.now_s
        for path in (*self._context.archive.hidden.damaged_index(), *home.damaged_with_patients()):
            with disk_faults(path):
                written_s = path.stat().st_mtime
                whole = table.disk.batches(since_s=int(written_s) - STOPPABLE_S)
                erasures = chain(*map(table.notes.all, WITHDRAWALS), whole)
                if any(
                    written_s < erasure_steps.delete_s(table, [erasure], now_s) <= now_s
                    for erasure in erasures
                    if table.notes.hides(erasure) and not table.notes.holds(erasure.note.about)
                ):
                    remove_file(path)

    async def _with_additions(self, hidden: Collection[Digest]) -> set[Digest]:
        """Those of the hidden studies that have additions. Batches have no such receipts."""
        table = self._store.table
        single = {
            signed.note.about
            for act in (Act.RESTRICT, Act.ERASE)
            for signed in table.notes.all(act)
        }
        if not (studies := single.intersection(hidden)):
            return set()
        uids = await self._store.call(table.study_uids, studies)

        def has_additions(uid: str) -> bool:
            # Holders may know an undecided series whose instances have become copies here.
            return bool(self._ownership.additions(uid) or self._context.archive.marks(uid).added)

        return await self._context.executor.read(
            lambda: {study for study, uid in uids.items() if has_additions(uid)}
        )

    def _patients_wishes(self, study: Digest) -> list[SignedNote]:
        """The other clinics' notes that restrict a study, or erase it at its patient's request.

        A predecessor's erasure is one of them. Its restriction is not, as this clinic adopts that.
        """
        return [
            erasure
            for erasure in self._store.table.notes.erasures(study)
            if is_patients_wish(erasure)
            if not self._ownership.is_ours(origin_of(erasure.note))
            or (erasure.note.act == Act.ERASE and erasure.note.by != self._context.node)
        ]

    def _unmet_wishes(self, erased: Mapping[str, Digest]) -> set[Digest]:
        """The `_patients_wishes` despite which this clinic shares own instances of their studies.

        Runs in a worker thread.
        """
        ownership = self._ownership
        unmet = {
            wish.digest: uid
            for uid, study in erased.items()
            for wish in self._patients_wishes(study)
            if any(map(ownership.is_ours, ownership.origins(uid).keys() - {origin_of(wish.note)}))
        }
        kept_inside = self._kept_inside() if unmet else ()
        return {wish for wish, uid in unmet.items() if uid not in kept_inside}

    async def _sign_receipts(
        self, erased: Mapping[str, Digest], postponed: Collection[Digest]
    ) -> None:
        """Sign receipts for the copies here, and send them to the erasing members."""
        node = self._context.node
        table = self._store.table
        read = self._context.executor.read
        hidden = await read(self._hidden)
        added = await self._with_additions(hidden)
        unmet = await read(self._unmet_wishes, erased)
        due = await read(
            erasure_steps.due_receipts, table.notes, node, postponed, hidden, added, unmet
        )
        for receipt in due:
            last = self._store.table.notes.receipt(receipt.erasure, node)
            after_s = 0 if last is None else last.note.at_s
            about = receipt.erasure.digest
            await self._store.write(
                receipt.act, about, number=receipt.number, reason=receipt.reason, after_s=after_s
            )
        signers = {NodeId(receipt.erasure.note.by): None for receipt in due}
        for batch, progress in await read(
            erasure_steps.due_batch_receipts, table, node, set(postponed), hidden
        ):
            last = table.disk.batch_receipt(batch.digest, node)
            after_s = 0 if last is None else last.note.at_s
            sealed = batches.pack_progress(progress)
            await self._store.write(Act.BATCH_RECEIPT, batch.digest, sealed=sealed, after_s=after_s)
            signers[NodeId(batch.note.by)] = None
        self._exchange.contact(signers)


def _why_hidden(erasures: Collection[SignedNote], instances: int) -> str:
    """The detail of the audit entry for instances that these notes have hidden."""
    if any(erasure.note.act == Act.RESTRICT for erasure in erasures):
        return RESTRICTED_ELSEWHERE
    detail = "erased at all clinics"
    if all(parts_of(erasure.note) for erasure in erasures):
        detail = f"{counted(instances, 'instance', 'instances')} {detail}"
    reasons = ", ".join(sorted({erasure.note.reason for erasure in erasures} - {""}))
    return f"{detail}: {reasons}" if reasons else detail
