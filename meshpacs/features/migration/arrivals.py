"""`Arrivals`: tracks which instances of a source's study are here, erased, moved or refused."""

from collections.abc import Callable, Mapping
from threading import Lock

from cachetools import FIFOCache

from meshpacs.archive.index.instance_header import Header
from meshpacs.common import quoting
from meshpacs.common.errors import MeshError, Reason, Refused
from meshpacs.common.ids import Micros
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_MIGRATION_REFUSALS
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.structs import Component, Frozen, field, replace
from meshpacs.dataset.uids import Service, service_of
from meshpacs.features.migration.listing import Contents
from meshpacs.features.migration.settings import Settings
from meshpacs.features.migration.source import refused_here
from meshpacs.features.migration.store import MigrationStore, Result, State
from meshpacs.features.migration.views import Finding
from meshpacs.mesh.signed_notes.study_notes import ERASURES, StudyNote, part_name, parts_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.series_moves import SeriesMoves
from meshpacs.node.incoming.recent_callers import RecentCallers
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.restrictions.unreleased import UnreleasedStudies, Wait
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.delivery import is_uid

ERASED = phrase(
    "Erased here. For seven days `meshpacs erase UID --stop` undoes that; later `meshpacs dicom "
    "get` copies an erased study again."
)
EXPIRED = phrase("Erased here, because its retention period has ended (retention.years).")
DELETED = phrase("Deleted here. `meshpacs dicom get` copies it again.")
REUSED = phrase(
    "A device has also used its SOP Instance UID for another study or patient, so it is kept "
    "inactive. See `meshpacs conflicts`."
)


class Local(Frozen):
    """A study in this archive."""

    entries: dict[str, InstanceEntry]
    """The instances that this clinic owns, by SOP Instance UID."""
    erased_parts: frozenset[bytes]
    left_out: str = ""
    """Why the study must not be copied; empty if it may be."""
    left_out_as: Finding = Finding.ERASED
    moved: Mapping[str, str] = field(default_factory=dict)
    """The study to which an instance was moved, by its SOP Instance UID."""

    def result(self, state: State, reason: str = "") -> Result:
        return Result(state, len(self.entries), self.size_bytes, reason)

    @property
    def size_bytes(self) -> int:
        return sum(entry.size_bytes for entry in self.entries.values())

    @property
    def series_of(self) -> dict[str, str]:
        return {uid: entry.series_uid for uid, entry in self.entries.items()}

    def lacking(self, contents: Contents) -> tuple[list[str], list[str], bool]:
        """Sort the source's absent instances into missing and erased ones.

        Returns both lists, and whether the two could be told apart. A rejection names instances by
        their UID. Other erasures name a UID together with its content, so their UIDs are only known
        if they were moved, or erased since the migration began.
        """
        absent = [uid for uid in contents.series_of if uid not in self.entries]
        erased = {uid for uid in absent if uid in self.moved or part_name(uid) in self.erased_parts}
        missing = [uid for uid in absent if uid not in erased]
        return missing, sorted(erased), len(self.erased_parts) <= len(erased)

    def unnamed(self, contents: Contents, erased: list[str]) -> int:
        """The number of instances that the source counts but does not list, less erased ones."""
        return max(0, contents.unnamed - max(0, len(self.erased_parts) - len(erased)))

    def why_erased(self, sop_uid: str) -> tuple[Finding, str]:
        if sop_uid not in self.moved:
            return Finding.ERASED, ERASED
        moved = (
            "Moved here to the study {uid}. The same `meshpacs correct` with --undo undoes that."
        )
        return Finding.MOVED, phrase(moved, uid=self.moved[sop_uid])


class Arrivals(Component):
    """The rules for instances from the source, whichever way they come.

    The synchronous methods are for any thread.
    """

    _context: NodeContext
    _notes: NoteStore
    _ownership: Ownership
    _unreleased: UnreleasedStudies
    _moves: SeriesMoves
    _callers: RecentCallers
    _settings: Callable[[], Settings]

    def __post_init__(self) -> None:
        self._refused_lock = Lock()
        self._refused: FIFOCache[str, str] = FIFOCache(MAX_MIGRATION_REFUSALS)

    def _erasures(self, study_uid: str) -> list[tuple[StudyNote, tuple[bytes, ...]]]:
        """Each erasure with the parts that it names; none if it is of the whole study."""
        found = (
            erasure.note
            for erasure in self._notes.table.notes.erasures(self._notes.digest(study_uid))
        )
        return [(note, tuple(parts_of(note))) for note in found if note.act in ERASURES]

    async def local(self, study_uid: str, store: MigrationStore) -> Local:
        local = await self._context.executor.read(self._local, study_uid)
        if not local.erased_parts:
            return local
        parts = await store.by_uid(local.erased_parts)
        moved = await self._moves.moved_from(study_uid)
        local = replace(local, erased_parts=parts, moved=moved)
        if local.left_out and len(moved) >= len(parts):
            finding, reason = local.why_erased(min(moved))
            return replace(local, left_out=reason, left_out_as=finding)
        return local

    def _local(self, study_uid: str) -> Local:
        archive = self._context.archive
        owned = self._ownership.parts(study_uid).get(self._context.node, ())
        # Read after `owned`, or a study that is deleted meanwhile would seem another clinic's.
        here = archive.study_entries(study_uid)
        uids = {entry.sop_uid for entry in owned}
        entries = {entry.sop_uid: entry for entry in here if entry.sop_uid in uids}
        erasures = self._erasures(study_uid)  # read last, to explain what has just vanished
        local = Local(entries, frozenset(part for _, parts in erasures for part in parts))
        if reasons := {note.reason for note, parts in erasures if not parts}:
            return replace(local, left_out=EXPIRED if reasons == {"expired"} else ERASED)
        if (
            here
            or not any(map(self._ownership.is_ours, archive.manifests.of(study_uid)))
            or any(loss.study_uid == study_uid for loss in archive.losses())
        ):
            return local
        if erasures:
            return replace(local, left_out=ERASED)
        return replace(local, left_out=DELETED, left_out_as=Finding.DELETED)

    def _is_new(self, study_uid: str) -> bool:
        """Whether no other clinic can know a study from this node, and nothing withholds it."""
        archive = self._context.archive
        return (
            study_uid not in self._unreleased
            and bool(archive.absent_studies([study_uid]))
            and not archive.manifests.of(study_uid)
        )

    def await_check(self, study_uid: str) -> None:
        """Withhold a study from other clinics, at least until its patient is checked."""
        if self._is_new(study_uid):
            wait = Wait.CHECK_ONLY if self._settings().release_new else Wait.CHECK
            self._unreleased.add(study_uid, wait)
        elif study_uid in self._unreleased and study_uid not in self._unreleased.waits:
            self._unreleased.set_wait(study_uid, Wait.CHECK)

    def admit(self, header: Header, _entry: InstanceEntry) -> None:
        """Check an instance before it is stored.

        It may belong to a study that was not requested.
        """
        if not all(parts for _, parts in self._erasures(header.study_uid)):
            raise Refused(Reason.LEFT_OUT, "Its study was erased here.")
        if not self._settings().release_new and self._is_new(header.study_uid):
            self._unreleased.add(header.study_uid)

    def note_refused(self, sop_uid: str, fault: MeshError) -> None:
        with self._refused_lock:  # storing threads call this
            self._refused[sop_uid] = str(fault)

    async def inactive(self, study_uid: str) -> str:
        """Why instances of this study have arrived and are not shown; empty if there are none."""
        reused = await self._context.executor.read(self._context.archive.versions.reused_uids)
        return REUSED if any(header.study_uid == study_uid for header, _ in reused) else ""

    def refusal(self, classes: Mapping[str, str], since_us: Micros) -> str:
        """Why this node has not taken these instances from an AE; empty if it knows no reason.

        `classes` has the SOP Class UID of each, if the source lists it.
        """
        if self._settings().is_web:  # it stores any class, and knows of each refusal
            return ""
        title = self._settings().source
        private = self._context.config.config.private_classes
        with self._refused_lock:
            reasons = {refused_here(why) for uid in classes if (why := self._refused.pop(uid, ""))}
        unknown = {uid for uid in classes.values() if service_of(uid, private) is not Service.STORE}
        for caller in self._callers.all():
            if caller.title != title or caller.at_us < since_us:
                continue
            if not all(classes.values()):
                unknown.update(caller.unknown_classes)
            if caller.rejected == "called":
                called = (
                    "This node has rejected {title}, which calls it {called} (dicom.ae_titles)."
                )
                reasons.add(phrase(called, title=title, called=caller.detail))
            elif caller.rejected == "other":
                reasons.add(
                    joined(phrase("This node has rejected {title}.", title=title), caller.detail)
                )
            elif caller.rejected or Service.STORE in caller.refused_services:
                forbidden = (
                    "This node does not let {title} store from {host}. Allow it with `meshpacs "
                    "dicom ae add {entry} --service store`."
                )
                entry = quoting.join((title, caller.host))
                reasons.add(phrase(forbidden, title=title, host=caller.host, entry=entry))
        if uids := ", ".join(sorted(filter(is_uid, unknown))[:5]):
            what = "This node refuses the SOP class {uids}. Add it to dicom.private_classes."
            reasons.add(phrase(what, uids=uids))
        return joined(*sorted(reasons)[:3])
