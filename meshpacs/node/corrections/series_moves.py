"""`SeriesMoves`: moves series or instances into another study.

The target gets rewritten copies with new UIDs, and then the originals are erased. So all members,
also those of earlier releases, serve ordinary instances. `moves.json` has each move from before its
first copy, so that it can be continued after a crash, and undone.

The erasure cannot be stopped without undoing the move. Private measurements move with the images.
"""

from collections.abc import Collection, Sequence
from hashlib import sha256
from pathlib import Path
from uuid import UUID

import trio

from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.json_file import JsonFile
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, Record, stripped_text
from meshpacs.dataset.character_sets import default_codec
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.home import Home
from meshpacs.node.core.hooks import MovedInstances
from meshpacs.node.corrections.patient_corrections import StudyPart, describe_patient
from meshpacs.node.corrections.views import MoveView
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.erasure.erasure_list import ID_CHARACTERS
from meshpacs.node.erasure.instance_erasures import InstanceErasures
from meshpacs.node.erasure.views import MovedPart
from meshpacs.node.outgoing.gate import Gate, LocalUser, OpenStudy
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import PERSON_TAGS
from meshpacs.node.restrictions.recipients import No, Recipients
from meshpacs.query.delivery import is_uid
from meshpacs.query.mixed_studies import patient_of
from meshpacs.query.order import ACCESSION
from meshpacs.query.query import Query
from meshpacs.query.same_person import Ids, compare_records
from meshpacs.transcoding.corrections import merged, text_values
from meshpacs.transcoding.moved_instance import moved, study_values

REASON = "wrong-patient"


class _Move(Frozen):
    source: str
    target: str
    at_us: Micros
    instances: dict[str, str]
    """The series of each original, by its SOP Instance UID."""
    erasures: frozenset[bytes] = frozenset()
    """The notes that hide the originals; none until all copies are stored."""

    def new_uid(self, uid: str) -> str:
        """The UID of a series or instance in the target."""
        return _uid_from(f"{self.at_us} {self.target} {uid}")


class _Document(Frozen):
    moves: tuple[_Move, ...] = ()
    undone: tuple[_Move, ...] = ()
    """Each with the `erasures` that hide its copies."""


def _uid_from(text: str) -> str:
    """A UID that is the same for the same text (PS3.5 B.2)."""
    return f"2.25.{UUID(bytes=sha256(text.encode()).digest()[:16], version=4).int}"


def new_study_for(source: str, part: StudyPart) -> str:
    """The target that gives a stray part of a mixed study a study of its own."""
    return _uid_from(" ".join((source, *sorted(part.series), *sorted(part.instances))))


def describe_patients(records: Collection[Record]) -> str:
    """The name, birth date and Patient ID of each patient in these records."""
    return joined(*dict.fromkeys(map(describe_patient, records)), by=phrase(" and "))


def _moves_file(home: Home) -> JsonFile[_Document]:
    return JsonFile(home.moves_file, _Document, "undo no earlier moves")


def moved_parts(home: Home) -> dict[bytes, MovedPart]:
    """The erasures that are half of a move or of its undo, by digest. For worker threads."""
    document = _moves_file(home).read()
    found: dict[bytes, MovedPart] = {}
    for is_undo, moves in ((False, document.moves), (True, document.undone)):
        for move in moves:
            series = tuple(sorted(set(move.instances.values())))
            part = MovedPart(move.source if is_undo else move.target, series, is_undo)
            found |= dict.fromkeys(move.erasures, part)
    return found


class SeriesMoves(Component):
    """Moves instances between studies that this clinic owns."""

    _context: NodeContext
    _ownership: Ownership
    _erasures: InstanceErasures
    _recipients: Recipients
    _gate: Gate
    _audit: AuditLog
    _decisions: NodeDecisions
    _patients: Patients

    def __post_init__(self) -> None:
        self._file = _moves_file(self._context.home)
        self._moving = trio.Lock()

    async def move(self, source: str, part: StudyPart, target: str, *, confirmed: bool) -> MoveView:
        """Move a part of a study at all clinics. Unless `confirmed`, a dry run.

        Raises:
            LocalFault: this clinic does not own or hold both, or the part cannot be erased.
        """
        async with self._moving:
            entries, view = await self._context.executor.read(self._check, source, part, target)
            await self._gate.check_reader(LocalUser(), target)  # the view has its patient
            instances = {entry.sop_uid: entry.series_uid for entry in entries}
            view = await self._with_consequences(view, source, instances)
            if not confirmed:
                return view
            move = _Move(source, target, self._context.clock.wall(), instances)
            begun = (m for m in await self._read() if replace(m, at_us=move.at_us) == move)
            move = next(begun, move)
            await self._save(move, move)
            await self._copy(move, entries)
            new_uids = {uid: move.new_uid(uid) for uid in instances}
            event = MovedInstances(source=source, target=target, new_uids=new_uids)
            erasures, withdrawn = await self._leave_source(event)
            await self._save(move, replace(move, erasures=erasures))
            self._note(move, "moved")
            return replace(view, moved=True, results_withdrawn=withdrawn)

    async def _with_consequences(
        self, view: MoveView, study_uid: str, instances: Collection[str]
    ) -> MoveView:
        """Check that instances can leave a study, and add what that means to the view."""
        erasure = await self._erasures.preview(study_uid, REASON, instances)
        return replace(
            view,
            kept_until=erasure.kept_until,
            is_held=erasure.is_held,
            has_results=erasure.traces.has_results,
            forwarded_to=erasure.traces.forwarded_to,
        )

    async def _leave_source(self, event: MovedInstances) -> tuple[frozenset[bytes], bool]:
        """Erase what the target now has. Returns the notes, and whether results were withdrawn."""
        before = await self._context.hooks.sent_results([event.source])
        await self._context.events.moved.tell(event)
        erasures = await self._erasures.erase(event.source, REASON, event.new_uids)
        after = await self._context.hooks.sent_results([event.source])
        return erasures, after.withdrawals > before.withdrawals

    def _check(
        self, source: str, part: StudyPart, target: str
    ) -> tuple[Sequence[InstanceEntry], MoveView]:
        """The instances to move. Runs in a worker thread."""
        if not part or source == target:
            raise LocalFault(
                "A move needs a part of one study, and another study.",
                "Use --series or --instance, and --to-study.",
            )
        archive = self._context.archive
        before = self._records(source)
        entries = part.select(source, archive.study_entries(source))
        groups = archive.patients_of_instances([entry.sop_uid for entry in entries])
        moving = [record for record, _ in groups]
        is_new = target == new_study_for(source, part)
        if is_new and (len(before) == 1 or len(moving) > 1):
            raise LocalFault(
                "Only a series of a second patient can become a new study.",
                "Type the UID of the right study.",
            )
        after = moving if is_new else self._records(target)
        if len(after) > 1:
            raise LocalFault(
                "The study {target} has images of several patients.", "Correct it first."
            ).format(target=target)
        self._check_own_and_here(source, part, entries)
        self._check_limits_stay(source, target, source_patients=before, target_patient=after[0])
        patients = describe_patients(moving)
        return entries, MoveView(len(entries), patients, describe_patient(after[0]), moved=False)

    def _check_own_and_here(
        self, source: str, part: StudyPart, entries: Collection[InstanceEntry]
    ) -> None:
        """Check that only this clinic owns the `entries`, and that they are all of the part."""
        parts = self._ownership.parts(source)
        own = parts.pop(self._context.node, ())
        listed = {entry for entry in own if part.has(entry.series_uid, entry.sop_uid)}
        others = [owner for owner, owned in parts.items() if not set(owned).isdisjoint(entries)]
        if others:
            names = ", ".join(map(self._context.name_of, others))
            raise LocalFault(
                "These images are owned by {names}.", "Ask that clinic to move them."
            ).format(names=names)
        if {entry.sop_uid for entry in listed} != {entry.sop_uid for entry in entries}:
            raise LocalFault(
                "Some of these images are not in this archive.",
                "First: `meshpacs fetch {source}`.",
            ).format(source=source)

    def _check_limits_stay(
        self, source: str, target: str, source_patients: Collection[Record], target_patient: Record
    ) -> None:
        """Check that the images escape no pending release, opt-out or restriction by the move.

        An opt-out or restriction matters only if both studies may be the same person's.
        """

        def escapes(no: No) -> bool:
            studies = self._recipients.studies(no)
            return source in studies and target not in studies

        if escapes(No.UNRELEASED):
            raise LocalFault(
                "The study {source} was migrated and is not released, unlike the study {target}.",
                "First: `meshpacs migrate --release-study {source}`.",
            ).format(source=source, target=target)
        may_be_same_person = not all(
            compare_records(record, target_patient, Ids.LINKED).is_other
            for record in source_patients
        )
        if may_be_same_person and escapes(No.OPTED_OUT):
            raise LocalFault(
                "The patient has opted out of research. That does not cover the study {target}, "
                "which may belong to the same person.",
                "First: `meshpacs patient opt-out PATIENT_ID`.",
            ).format(target=target)
        if may_be_same_person and escapes(No.RESTRICTED):
            raise LocalFault(
                "The study {source} is restricted to this clinic. The study {target} is not, and "
                "may belong to the same person.",
                "First restrict its patient, too: `meshpacs restrict PATIENT_ID`.",
            ).format(source=source, target=target)

    def _records(self, study_uid: str) -> list[Record]:
        """The patients of a study that this clinic owns and holds."""
        keys = ((STUDY_INSTANCE_UID, (study_uid,)),)
        query = Query(Level.STUDY, keys, tuple(sorted(PERSON_TAGS)))
        rows = self._context.archive.search(query).rows if is_uid(study_uid) else ()
        if not rows or not self._ownership.owns(study_uid):
            raise LocalFault(
                "The study {study_uid} is not in this archive, or is another clinic's.",
                "Both studies must be this clinic's. `meshpacs correct --series UID --patient-id "
                "ID` gives a series to another patient without moving it.",
            ).format(study_uid=study_uid)
        return [row.record for row in rows]

    async def _copy(self, move: _Move, entries: Sequence[InstanceEntry]) -> None:
        """Store the rewritten instances durably."""
        executor = self._context.executor
        archive = self._context.archive
        codec = default_codec(self._context.config.config.default_charset)
        source = await self._gate.open(LocalUser(), move.source, None, or_part=True)
        target = await self._gate.open(LocalUser(), move.target, None)
        copies = set(map(move.new_uid, move.instances))
        present = await executor.read(target.entries)
        model = min(
            present or entries, key=lambda entry: (entry.sop_uid in copies, entry.size_bytes)
        )
        data = await _data_set(target if present else source, model)
        study = await trio.to_thread.run_sync(study_values, data, model.transfer_syntax, codec)
        study = merged(study, text_values({STUDY_INSTANCE_UID: move.target}))
        if not present:  # a new study must not be found by the other patient's order
            rows = await executor.read(self._records, source.uid)
            if len({stripped_text(row, ACCESSION) for row in rows}) == 1:
                study = merged(study, text_values({ACCESSION: ""}))

        def store(entry: InstanceEntry, data: bytes) -> None:
            series_uid = move.new_uid(entry.series_uid)
            sop_uid = move.new_uid(entry.sop_uid)
            syntax = entry.transfer_syntax
            new = moved(data, syntax, study, (series_uid, sop_uid), move.at_us // SECOND, codec)
            announced = AnnouncedInstance(entry.sop_class, sop_uid, syntax)
            with archive.write_instance(announced, came_from="moved") as writer:
                writer.write(new)
                writer.commit()

        stored = {entry.sop_uid for entry in present}
        for entry in entries:
            if move.new_uid(entry.sop_uid) not in stored:
                await executor.write(store, entry, await _data_set(source, entry))

    async def undo(self, source: str, part: StudyPart, target: str, *, confirmed: bool) -> MoveView:
        """Undo the last move of this part. Unless `confirmed`, a dry run.

        Raises:
            LocalFault: there is none, or the originals are deleted by now.
        """
        executor = self._context.executor
        archive = self._context.archive
        async with self._moving:
            found = [
                move
                for move in await self._read()
                if (move.source, move.target) == (source, target)
                and all(part.has(series, uid) for uid, series in move.instances.items())
            ]
            if not found:
                raise LocalFault(
                    "These images were not moved from {source} to {target} here.",
                    "Repeat the command that moved them, with --undo.",
                ).format(source=source, target=target)
            move = found[-1]
            copies = {move.new_uid(uid): uid for uid in move.instances}
            if not move.erasures:  # it was interrupted
                here = await executor.read(archive.entries_of, target, list(copies))
                copies = {entry.sop_uid: copies[entry.sop_uid] for entry in here}
            view = MoveView(len(move.instances), "", "", moved=confirmed)
            if copies:
                view = await self._with_consequences(view, target, copies)
            if confirmed:
                await self._erasures.stop(move.erasures)
                back = await executor.read(lambda: archive.entries_of(source, move.instances))
                if len(back) < len(move.instances):
                    raise LocalFault(
                        "The originals have already been deleted, so the moved images stay.",
                        "Move them from {target} to the right study.",
                    ).format(target=target)
                undone = []
                if copies:
                    event = MovedInstances(source=target, target=source, new_uids=copies)
                    erasures, withdrawn = await self._leave_source(event)
                    undone.append(replace(move, erasures=erasures))
                    view = replace(view, results_withdrawn=withdrawn)
                await self._save(move, None, undone)
                self._note(move, "move undone")
                now = await executor.read(archive.study_patients, [source])
                mixed = tuple(
                    uid
                    for uid, study in now.items()
                    if self._patients.is_mixed(list(map(patient_of, study.records)))
                )
                view = replace(view, two_patients=mixed)
            return view

    async def undo_with_erasure(self, erasure_id: str) -> MoveView:
        """Undo the move to which an erasure belongs. Raises `LocalFault` like `undo`."""
        for move in await self._read():
            if erasure_id in (digest.hex()[:ID_CHARACTERS] for digest in move.erasures):
                part = StudyPart(instances=tuple(move.instances))
                return await self.undo(move.source, part, move.target, confirmed=True)
        raise LocalFault(
            "This erasure belongs to no move that can be undone.",
            "Somebody else may have decided already. Reload the page.",
        )

    def _note(self, move: _Move, what: str) -> None:
        series = ", ".join(sorted(set(move.instances.values())))
        detail = (
            f"{what}: {len(move.instances)} instances of the series {series}, "
            f"from the study {move.source} to {move.target}"
        )
        for study_uid in (move.source, move.target):
            self._audit.note(Event.CHANGED, study_uid, detail=detail)

    async def moved_from(self, source: str) -> dict[str, str]:
        """The study to which each instance of a study was moved, by its SOP Instance UID."""
        moves = (move for move in await self._read() if move.source == source and move.erasures)
        return {uid: move.target for move in moves for uid in move.instances}

    async def adopt(self, file: Path) -> None:
        """Take over the moves in an old home's file, so that they can be continued or undone."""
        old = await trio.to_thread.run_sync(JsonFile(file, _Document).read)
        async with self._moving:
            own = await trio.to_thread.run_sync(self._file.read)
            known = {move.at_us for move in (*own.moves, *own.undone)}
            moves, undone = (
                (*(move for move in theirs if move.at_us not in known), *ours)
                for theirs, ours in ((old.moves, own.moves), (old.undone, own.undone))
            )
            if (both := _Document(moves, undone)) != own:
                await trio.to_thread.run_sync(self._file.write, both)

    async def _read(self) -> tuple[_Move, ...]:
        return (await trio.to_thread.run_sync(self._file.read)).moves

    async def _save(self, old: _Move, new: _Move | None, undone: Sequence[_Move] = ()) -> None:
        now = await trio.to_thread.run_sync(self._file.read)
        moves = (*(move for move in now.moves if move != old), *filter(None, [new]))
        await trio.to_thread.run_sync(self._file.write, _Document(moves, (*now.undone, *undone)))


async def _data_set(study: OpenStudy, entry: InstanceEntry) -> bytes:
    """A whole data set, corrected."""
    async with study.converted(entry, entry.transfer_syntax) as data:
        return bytes(data)
