"""`ArchiveExport`: writes the studies that this clinic owns into a folder, for another archive.

One study at a time is in memory. One that was deleted here is fetched, written and deleted again,
as the disk may not have room for them all. A study that the folder has in its present state is
skipped, so the same export continues after an interruption, and later brings the folder up to date.

A repeated export removes erased studies, rewrites missing files, and keeps files that the archive
has lost. Both the former and the new owner can export a study that was handed over.
"""

import hashlib
import shutil
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Protocol

import trio

from meshpacs.archive.disk_monitor import LOW_DISK_BYTES
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.search import START, Position
from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry, study_root
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.common.tally import NotDone, Tally
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, Record, first_text, tag_of
from meshpacs.features.export.archive_folder import ArchiveFolder, WrittenStudy, faults
from meshpacs.features.export.decisions import ExportedDecisions
from meshpacs.features.export.exports import Exports
from meshpacs.features.export.medium import SelectedStudy, arrange
from meshpacs.features.export.study_files import state_of, write_study
from meshpacs.features.export.views import ArchiveExportView, Omission, OmissionKind
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.local_deletion import LocalDeletion
from meshpacs.node.outgoing.gate import Gate, LocalUser, Withheld, noted_as
from meshpacs.node.outgoing.retrievals import Retrievals
from meshpacs.node.ownership.absent_studies import AbsentStudies, AbsentStudy
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.restrictions.recipients import Recipients
from meshpacs.node.search.finder import Finder
from meshpacs.query.matching import Matcher, universal
from meshpacs.query.parser import parse_query
from meshpacs.query.query import Query, Rules

DESCRIBED = tuple(map(tag_of, (
    "PatientID", "IssuerOfPatientID", "PatientName", "PatientBirthDate", "StudyDate",
    "StudyDescription", "AccessionNumber", "ModalitiesInStudy", "StudyInstanceUID",
)))  # fmt: skip
"""The first `COLUMNS` of contents.csv."""

MODALITIES = tag_of("ModalitiesInStudy")

REASONS = {
    OmissionKind.LOST: "The archive has lost instances; `meshpacs status` says what to do.",
    OmissionKind.ABSENT: "Instances are not here. Use `meshpacs fetch`, and repeat the export.",
    OmissionKind.ERASED: "Erased at all clinics.",
    OmissionKind.INACTIVE: "Other versions of exported instances; see `meshpacs conflicts`.",
}

KEPT = "The files of an earlier run stay unchanged: the archive can no longer supply all of them."

NOT_FOUND = "The index lists the study, but a search does not find it. Repeat the export."

UNCOUNTED = "The whole study counts as one image."

FAULTS_SHOWN = 20

FREE_S = 5.0
"""Seconds to wait for another export, which ends soon if it was just stopped."""

PROGRESS_S = 0.25


class _Replication(Protocol):
    async def studies_from(self, origins: Collection[NodeId]) -> set[str]: ...


class _StudyList(Protocol):
    @property
    def studies(self) -> Sequence[str]: ...


class _OwnStudies(Protocol):
    async def lacking(self) -> _StudyList: ...


class Node(Protocol):
    """The parts of a node that an export needs."""

    context: NodeContext
    finder: Finder
    gate: Gate
    access: ReadAccess
    exports: Exports
    ownership: Ownership
    erasures: Erasures
    holds: LegalHolds
    recipients: Recipients
    exported_decisions: ExportedDecisions
    absent_studies: AbsentStudies
    retrievals: Retrievals
    deletion: LocalDeletion
    corrections: Corrections

    @property
    def copies(self) -> _Replication: ...

    @property
    def own_studies(self) -> _OwnStudies: ...


class ArchiveExport:
    """One run."""

    def __init__(self, node: Node, path: Path, keys: Sequence[str], *, verify: bool) -> None:
        """Without `keys` all studies are selected. `verify`: read the files of earlier runs again.

        Raises:
            LocalFault: a key is invalid, or matches every study.
        """
        self._node = node
        self._archive = node.context.archive
        self._read = node.context.executor.read
        self._path = path
        self._query = _parse(keys)
        self._verify = verify
        self._view = ArchiveExportView(str(path))
        self._erased: dict[str, int] = {}
        """By study with an erasure: the number of instances that were erased singly."""
        self._erased_here: set[str] = set()
        """The studies in `_erased` that this clinic has erased."""
        self._lost: dict[str, set[str]] = {}
        self._losses = 0
        self._inactive = Counter[str]()
        self._restricted: Collection[str] = ()
        self._reused: list[tuple[Header, InstanceEntry]] = []
        self._expected = self._done = 0
        """The instances that the index counts, and those that are up to date in the folder."""
        self._not_done: list[NotDone] = []
        self._fetched: set[str] = set()
        """The studies that were deleted here, and are exported nevertheless."""
        self._noted: set[str] = set()
        """The studies whose faults were listed. Such a study may have lost its last image since."""

    async def run(
        self, on_progress: Callable[[ArchiveExportView], Awaitable[None]]
    ) -> ArchiveExportView:
        """Export, and return the result.

        Raises:
            LocalFault: the folder cannot be used.
            Unavailable, Damaged: its disk is full or failing. Finished studies stay.
        """
        context = self._node.context
        lock = self._node.exports.archive_lock
        if await context.executor.unindexed(self._query):
            raise Unavailable("Not all studies are indexed for these keys yet.", "Try again later.")
        with trio.move_on_after(FREE_S) as waiting:
            await lock.acquire()
        if waiting.cancelled_caught:
            raise Unavailable(
                "Another export of the archive is running.", "Wait until it has finished."
            )
        try:
            with faults(self._path), noted_as("export of the archive"):
                folder = await trio.to_thread.run_sync(self._open)
                try:
                    await self._export(folder, on_progress)
                finally:
                    with trio.CancelScope(shield=True):
                        await trio.to_thread.run_sync(folder.close)
        finally:
            lock.release()
        return self._view

    def _open(self) -> ArchiveFolder:
        for own in (self._node.context.home.folder, self._archive.folder):
            if self._path.resolve().is_relative_to(own.resolve()):
                raise LocalFault(f"{self._path} is a folder of the node.", "Choose another place.")
        return ArchiveFolder(self._path, self._node.context.node)

    async def _export(
        self, folder: ArchiveFolder, on_progress: Callable[[ArchiveExportView], Awaitable[None]]
    ) -> None:
        await self._read_decisions()
        if not self._query.keys:
            await trio.to_thread.run_sync(folder.forget_omissions)
        report_s = 0.0

        async def report() -> None:
            nonlocal report_s
            if trio.current_time() >= report_s:
                report_s = trio.current_time() + PROGRESS_S
                await on_progress(self._view)

        unseen = set() if self._query.keys else set(await self._read(self._archive.study_uids))
        async with aclosing(self._matches(self._query)) as matches:
            async for study_uid, records in matches:
                unseen.discard(study_uid)
                await self._export_study(folder, study_uid, records)
                await report()
        returns = tuple(sorted({*DESCRIBED, *(tag for tag, _ in self._query.keys)}))
        asked = self._node.absent_studies.at_holders(await self._deleted(), returns)
        async with aclosing(asked) as deleted:
            async for study in deleted:
                await self._export_deleted(folder, study)
                await report()
        await self._list_unseen_studies(folder, unseen)
        await self._list_absent_studies(folder)
        await self._export_reused(folder)
        for part in await trio.to_thread.run_sync(folder.parts):
            await trio.to_thread.run_sync(folder.finish_part, part)
        patients = await trio.to_thread.run_sync(folder.patients)
        decisions = await self._node.exported_decisions.rows(patients, every=not self._query.keys)
        view = self._view
        view.edited_table = await trio.to_thread.run_sync(
            folder.finish, self._node.context.config.config.name, decisions
        )
        view.parts = len(await trio.to_thread.run_sync(folder.parts))
        view.decisions = len(decisions)
        view.tally = Tally.of(self._expected, self._done, self._not_done)
        view.complete &= view.tally.complete

    async def _read_decisions(self) -> None:
        self._erased = {}
        for erasure in await self._node.erasures.listing.erased_studies():
            self._erased[erasure.study_uid] = (
                self._erased.get(erasure.study_uid, 0) + erasure.instances
            )
            if erasure.is_ours:
                self._erased_here.add(erasure.study_uid)
        conflicts = await self._read(self._archive.versions.conflicts)
        self._inactive = Counter(conflict.study_uid for conflict in conflicts if not conflict.equal)
        self._reused = [
            (header, entry)
            for header, entry in await self._read(self._archive.versions.reused_uids)
            if self._erased.get(header.study_uid) != 0  # not erased as a whole
        ]
        self._inactive -= Counter(header.study_uid for header, _ in self._reused)
        self._restricted = await self._read(self._node.recipients.kept_inside)
        await self._read_losses()

    async def _read_losses(self) -> None:
        """Refresh the list of lost instances: any read can find a loss, even this export's."""
        count = (await self._read(partial(self._archive.counts, only_losses=True))).losses
        if count == self._losses:
            return
        self._lost = {}
        self._losses = count
        for loss in await self._read(self._archive.losses):
            if loss.own:
                self._lost.setdefault(loss.study_uid, set()).add(loss.sop_uid)

    async def _matches(self, query: Query) -> AsyncGenerator[tuple[str, list[Record]], None]:
        """Each matching study here, with a record for each of its patients."""
        position: Position | None = START
        study_uid = ""
        records = list[Record]()
        while position is not None:
            unreadable = await self._node.finder.unreadable(query)
            page = await self._node.context.executor.search_page(query, position, unreadable)
            for row in page.rows:
                if (uid := first_text(row.record, STUDY_INSTANCE_UID)) != study_uid and records:
                    yield study_uid, records
                    records = []
                study_uid = uid
                records.append(row.record)
            position = page.end
        if records:
            yield study_uid, records

    # ------------------------------------------------------------ one study

    async def _export_study(self, folder: ArchiveFolder, uid: str, records: list[Record]) -> None:
        ownership = self._node.ownership
        context = self._node.context
        view = self._view
        await self._node.gate.wait_hidden(uid)
        expected = (await self._read(self._archive.instance_counts, [uid]))[uid]
        entries = await self._read(partial(self._archive.study_entries, uid))
        if await self._node.access.unreadable(context.node, [uid]):
            entries = await self._read(partial(self._node.access.own_part, context.node, uid))
            expected = len(entries)
        await self._read_losses()
        if not entries:
            return
        origins = await self._read(partial(ownership.origins, uid))
        owned = {
            entry.sop_uid
            for one, some in origins.items()
            if ownership.is_ours(one)
            for entry in some
        }
        if not owned and uid not in self._lost:
            view.others += 1
            if uid in self._erased_here:  # only a second owner's instances are left
                await trio.to_thread.run_sync(folder.remove, uid)
                erased = Omission(uid, OmissionKind.ERASED, 0, REASONS[OmissionKind.ERASED])
                await self._note(folder, uid, [erased])
            return
        here = {entry.sop_uid for entry in entries}
        lost = self._lost.get(uid, set()) - here
        absent = owned - here - lost
        counts = {
            OmissionKind.LOST: len(lost),
            OmissionKind.ABSENT: len(absent),
            OmissionKind.ERASED: self._erased.get(uid, 0),
            OmissionKind.INACTIVE: self._inactive[uid],
        }
        if expected > len(entries):  # unless some were deleted or lost just now
            expected = min(expected, (await self._read(self._archive.instance_counts, [uid]))[uid])
        self._expected += expected
        owners = {context.name_of(ownership.owner_of(origin)) for origin in origins}
        written, omissions = await self._write(folder, uid, entries, lost | absent, records)
        if written is not None:
            await self._describe(folder, uid, written, records, owners, uid in self._restricted)
        omissions += [Omission(uid, kind, n, REASONS[kind]) for kind, n in counts.items() if n]
        await self._note(folder, uid, omissions)

    async def _export_reused(self, folder: ArchiveFolder) -> None:
        """Write the instances with a reused UID, by study and patient, into a part of their own."""
        matcher = Matcher(self._query, self._query.rules)
        groups: dict[str, tuple[Record, list[InstanceEntry]]] = {}
        for header, entry in self._reused:
            record = {**header.record, MODALITIES: (header.modality,)}
            if matcher.matches(record):
                patient = "\\".join(_text(record, tag) for tag in DESCRIBED[:3])
                key = f"{header.study_uid} {hashlib.sha256(patient.encode()).hexdigest()[:16]}"
                groups.setdefault(key, (record, []))[1].append(entry)
        for key in await trio.to_thread.run_sync(folder.reused):
            if key not in groups and _study_of(key) in self._erased:
                await trio.to_thread.run_sync(folder.remove, key)
        context = self._node.context
        for key, (record, entries) in groups.items():
            self._expected += len(entries)
            written, omissions = await self._write(folder, key, tuple(entries), set(), [record])
            if written is not None:
                self._view.reused += len(written.files)
                patient_id = PatientId(*(_text(record, tag) for tag in DESCRIBED[:2]))
                stays = await self._node.exported_decisions.stays_inside(patient_id)
                stays |= _study_of(key) in self._restricted
                owners = [context.name_of(context.node)]
                await self._describe(folder, key, written, [record], owners, stays)
            await self._note(folder, key, omissions)

    async def _write(
        self,
        folder: ArchiveFolder,
        key: str,
        entries: tuple[InstanceEntry, ...],
        missing: set[str],
        records: Sequence[Record],
    ) -> tuple[WrittenStudy | None, list[Omission]]:
        """Call `_update` for a study, and count its instances. `key` is its key in the folder."""
        uid = _study_of(key)
        with self._node.context.events.reading(uid):
            written, failed = await self._update(folder, key, entries, missing, len(records))
        await self._read_losses()
        for entry, reason in failed.items():
            if reason != KEPT and entry.sop_uid in self._lost.get(uid, ()):
                failed[entry] = REASONS[OmissionKind.LOST]
        has = {file.sop_uid for file in written.files} if written else ()
        self._done += sum(entry.sop_uid in has and entry not in failed for entry in entries)
        omissions = []
        for reason, count in Counter(failed.values()).items():
            omissions.append(Omission(uid, OmissionKind.FAILED, count, reason))
            one = next(entry for entry in failed if failed[entry] == reason)
            self._not_done.append(NotDone(uid, reason, count, one.sop_uid if count == 1 else ""))
        return written, omissions

    async def _describe(
        self,
        folder: ArchiveFolder,
        key: str,
        written: WrittenStudy,
        records: Sequence[Record],
        owners: Collection[str],
        is_restricted: bool,
    ) -> None:
        marks = is_restricted, self._node.holds.is_held(_study_of(key))
        state = [", ".join(sorted(owners)), *("yes" if mark else "no" for mark in marks)]
        rows = [[*(_text(record, tag) for tag in DESCRIBED), *state] for record in records]
        await trio.to_thread.run_sync(folder.describe, key, rows)
        view = self._view
        view.studies += 1
        view.instances += len(written.files)
        view.bytes += written.size
        if is_restricted:
            view.restricted += 1

    async def _update(
        self,
        folder: ArchiveFolder,
        key: str,
        entries: tuple[InstanceEntry, ...],
        missing: set[str],
        matched_patients: int,
    ) -> tuple[WrittenStudy | None, dict[InstanceEntry, str]]:
        """Write a study unless the folder has it; return its state there, and the failures."""
        uid = _study_of(key)
        earlier = await trio.to_thread.run_sync(folder.find, key)
        kept = earlier[1] if earlier else None
        is_intact = earlier is not None and await trio.to_thread.run_sync(
            partial(folder.is_intact, *earlier, read=self._verify)
        )
        correction = await self._read(partial(self._archive.corrections.of, uid))
        if is_intact and kept is not None and kept.state == state_of(entries, correction):
            self._view.unchanged += 1
            return kept, {}
        if kept is not None and any(file.sop_uid in missing for file in kept.files):
            return kept, dict.fromkeys(entries, KEPT)
        try:
            study = await self._node.gate.open(LocalUser(), uid, Event.EXPORTED, or_part=True)
        except Withheld:
            return kept, dict.fromkeys(entries, "Another clinic has restricted the study.")
        patients = await self._read(partial(arrange, SelectedStudy(study, entries), cached=False))
        if self._query.keys and len(patients) > matched_patients:
            reason = "It also has images of another patient. Correct it, or export with --all."
            return kept, dict.fromkeys(entries, reason)
        await trio.to_thread.run_sync(self._check_space, sum(entry.size_bytes for entry in entries))
        place = await trio.to_thread.run_sync(
            partial(folder.begin, key, len(entries), is_reused=key != uid)
        )
        written, failed = await write_study(folder, place, study, patients)
        unwritten = {entry.sop_uid for entry in entries} - {file.sop_uid for file in written.files}
        if kept is not None and any(file.sop_uid in unwritten for file in kept.files):
            return kept, dict.fromkeys(entries, KEPT) | failed
        if not written.files:
            return kept, failed
        await trio.to_thread.run_sync(folder.add, key, place, written)
        return written, failed

    def _check_space(self, size: int) -> None:
        """Refuse to fill a disk on which the node stores its own data."""
        own = {
            path.stat().st_dev for path in (self._node.context.home.folder, self._archive.folder)
        }
        reserve = self._archive.disk.keep_free_bytes + LOW_DISK_BYTES
        if self._path.stat().st_dev in own and shutil.disk_usage(self._path).free < size + reserve:
            raise DiskFull(
                f"{self._path} is on the node's own disk, which has too little space left.",
                "Move the folder to another disk, and continue the export there.",
            )

    # ------------------------------------------------------------ what is not here

    async def _deleted(self) -> list[str]:
        """The studies that a user has deleted here. Lost and handed-over ones need a fetch."""
        signed = await self._read(self._archive.absent_studies_from, [self._node.context.node])
        return await self._node.absent_studies.uids(signed - self._lost.keys() - self._noted)

    async def _export_deleted(self, folder: ArchiveFolder, study: AbsentStudy) -> None:
        """Export a study from its holders. `_list_absent_studies` names it if they have none."""
        node = self._node
        uid = study.study_uid
        matcher = Matcher(self._query, self._query.rules)
        if not any(matcher.matches(row.record) for row in study.rows):
            return
        if await self._count_if_written(folder, study):
            self._fetched.add(uid)
            return
        was_absent = await self._read(self._archive.absent_studies, [uid])  # a user may be faster
        try:
            await node.retrievals.fetch_whole(uid)
        except MeshError as fault:
            count = len(await self._read(node.ownership.our_instances, uid))
            reason = f"It was deleted here, and could not be fetched. {fault.what}"
            await self._note(folder, uid, [Omission(uid, OmissionKind.ABSENT, count, reason)])
            return
        query = replace(self._query, keys=(*self._query.keys, (STUDY_INSTANCE_UID, (uid,))))
        async with aclosing(self._matches(query)) as matches:
            async for _, records in matches:
                await self._export_study(folder, uid, records)
                self._fetched.add(uid)
        if was_absent:
            with suppress(MeshError):  # it must stay, for example because of a legal hold
                await node.deletion.delete(uid, confirmed=True)

    async def _count_if_written(self, folder: ArchiveFolder, study: AbsentStudy) -> bool:
        """Count a deleted study if the folder has what its holders have, and it is uncorrected."""
        node = self._node
        uid = study.study_uid
        if (earlier := await trio.to_thread.run_sync(folder.find, uid)) is None:
            return False
        written = earlier[1]
        parts = await self._read(node.ownership.parts, uid)
        entries = sorted({entry for part in parts.values() for entry in part})
        corrections = await self._read(node.corrections.history, uid)
        roots = {state.root for row in study.rows for state in row.studies}
        if (
            roots != {study_root(entries)}
            or written.state != state_of(entries, ())
            or corrections
            or not await trio.to_thread.run_sync(
                partial(folder.is_intact, *earlier, read=self._verify)
            )
        ):
            return False
        self._expected += len(entries)
        self._done += len(written.files)
        self._view.unchanged += 1
        patients = {_text(row.record, DESCRIBED[0]): row.record for row in study.rows}
        owners = set(map(node.context.name_of, parts))
        is_restricted = uid in self._restricted
        await self._describe(folder, uid, written, [*patients.values()], owners, is_restricted)
        await self._note(folder, uid, [])
        return True

    async def _list_unseen_studies(self, folder: ArchiveFolder, uids: Collection[str]) -> None:
        """List this clinic's studies that the index has, but that the search has not returned."""
        for uid, count in (await self._read(self._archive.instance_counts, sorted(uids))).items():
            if count and await self._read(self._node.ownership.owns, uid):
                self._not_done.append(NotDone(uid, NOT_FOUND, count))
                self._expected += count
                await self._note(
                    folder, uid, [Omission(uid, OmissionKind.FAILED, count, NOT_FOUND)]
                )

    async def _list_absent_studies(self, folder: ArchiveFolder) -> None:
        """List this clinic's studies that are not here, and remove erased ones from the folder.

        Query keys cannot be matched against absent studies, so only an export of all studies names
        them.
        """
        node = self._node
        ownership = self._node.ownership
        await self._read_decisions()
        own = node.context.node
        ours = {own, *filter(ownership.is_ours, node.context.chosen_names())}
        signed = set[str]()
        expected = set[str]()
        if not self._query.keys:
            signed = await self._read(partial(self._archive.absent_studies_from, ours))
            expected = await node.copies.studies_from(ours)  # even after the loss of a disk
            if ours != {own}:  # a predecessor's studies may be known only to the holders
                expected.update((await node.own_studies.lacking()).studies)
        known = sorted(
            {*self._lost, *self._erased, *self._inactive, *signed, *expected}
            - self._noted
            - self._fetched
        )
        for uid in await self._read(partial(self._archive.absent_studies, known)):
            parts = await self._read(partial(ownership.origins, uid))
            count = sum(len(some) for origin, some in parts.items() if ownership.is_ours(origin))
            if uid in self._lost:
                kind = OmissionKind.LOST
                count = len(self._lost[uid])
            elif count or (uid in expected and uid not in self._erased):
                kind = OmissionKind.ABSENT
            elif uid in self._erased and (
                await trio.to_thread.run_sync(folder.remove, uid) or uid in self._erased_here
            ):
                kind = OmissionKind.ERASED
            elif uid in self._inactive:
                kind = OmissionKind.INACTIVE
                count = self._inactive[uid]
            else:
                continue  # another clinic's, or one that a user has given up
            if not self._query.keys:
                await self._note(folder, uid, [Omission(uid, kind, count, REASONS[kind])])

    async def _note(self, folder: ArchiveFolder, uid: str, omissions: Sequence[Omission]) -> None:
        await trio.to_thread.run_sync(folder.set_omissions, uid, omissions)
        view = self._view
        for omission in (row for row in omissions if row.kind is not OmissionKind.FAILED):
            count = omission.instances or 1
            reason = omission.reason if omission.instances else f"{omission.reason} {UNCOUNTED}"
            self._expected += count
            self._not_done.append(
                NotDone(omission.study_uid, reason, count, is_fault=omission.kind.is_fault)
            )
        for kind in dict.fromkeys(omission.kind for omission in omissions):
            view.left_out[kind] = view.left_out.get(kind, 0) + 1
        if found := [omission for omission in omissions if omission.kind.is_fault]:
            view.complete = False
            self._noted.add(uid)
            view.faults += found[: FAULTS_SHOWN - len(view.faults)]


def _study_of(key: str) -> str:
    return key.partition(" ")[0]


def _parse(keys: Sequence[str]) -> Query:
    for key in keys:  # e.g. from an unset variable in a script
        if all(universal(value) for _, value in parse_query([key], Level.STUDY).keys):
            raise LocalFault(f"{key} matches every study.", "Give it a value, or use --all.")
    query = parse_query(keys, Level.STUDY, rules=Rules(empty_value=True))
    return replace(query, returns=DESCRIBED)


def _text(record: Record, tag: int) -> str:
    return "\\".join(value for value in record.get(tag, ()) if isinstance(value, str))
