"""`StudyCopier`: copies one study from the source, or compares it with this archive."""

from collections.abc import Callable, Iterator

import trio

from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from meshpacs.common.disk import BucketUnavailable
from meshpacs.common.errors import Damaged, MeshError, Reason, Refused, Unavailable, ungrouped
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.phrases import counted, joined, phrase
from meshpacs.common.structs import Component, Frozen, Mutable, replace
from meshpacs.mesh.signed_notes.study_notes import ERASURES, part_name, parts_of
from meshpacs.mesh.transport.pacer import SMALL_BYTES, TokenBucket
from meshpacs.node.core.context import NodeContext
from meshpacs.node.incoming.receiver import InstanceReceiver
from meshpacs.node.migration.listing import Contents, ListedStudy, check_answers, list_instances
from meshpacs.node.migration.source import Part, Session, Source
from meshpacs.node.migration.store import Compared, Result, State
from meshpacs.node.migration.views import Finding
from meshpacs.node.ownership.owners import Ownership
from meshpacs.node.restrictions.unreleased import UnreleasedStudies
from meshpacs.node.signed_notes.store import NoteStore

PART_SIZES = (100, 1)
"""Instances per request, for each attempt. Many sources give up at one bad instance."""

FUTILE_REQUESTS = 20
"""Requests for instances that fail in a row, after which an attempt ends."""

ERASED = "It was erased here."
DELETED = "It was deleted here."
CUT_OFF = "The source cuts the list of its instances off, and does not count them."
MAY_BE_ERASED = "Images of it were erased here, and it is not known which of the source's they are."


class Local(Frozen):
    """A study in this archive."""

    entries: dict[str, InstanceEntry]
    """The instances that this clinic owns, by SOP Instance UID."""
    left_out: str
    """Why the study must not be copied; empty if it may be."""
    erased_parts: frozenset[bytes]

    def result(self, state: State, reason: str = "") -> Result:
        return Result(state, len(self.entries), self.size_bytes, reason)

    @property
    def size_bytes(self) -> int:
        return sum(each.size_bytes for each in self.entries.values())

    @property
    def series_of(self) -> dict[str, str]:
        return {uid: each.series_uid for uid, each in self.entries.items()}

    def lacking(self, contents: Contents) -> tuple[list[str], list[str], bool]:
        """The source's instances that are missing, and erased; whether they can be told apart.

        A rejection names instances by their UID. Other erasures name a UID together with its
        content, which the source may send in other bytes.
        """
        absent = [uid for uid in contents.series_of if uid not in self.entries]
        erased = [uid for uid in absent if part_name(uid) in self.erased_parts]
        missing = [uid for uid in absent if part_name(uid) not in self.erased_parts]
        return missing, erased, len(self.erased_parts) == len(erased)

    def unnamed(self, contents: Contents, erased: list[str]) -> int:
        """The instances that the source does not list, and that no erasure explains."""
        return max(0, contents.unnamed - (len(self.erased_parts) - len(erased)))


class Arrivals(Component):
    """The rules for instances from the source, whichever way they come. For worker threads."""

    _context: NodeContext
    _notes: NoteStore
    _ownership: Ownership
    _unreleased: UnreleasedStudies
    _is_released: Callable[[], bool]
    """Says whether new studies may leave the clinic at once."""

    def _erasures(self, study_uid: str) -> list[tuple[bytes, ...]]:
        """The parts that each erasure names; none if it is of the whole study."""
        found = self._notes.table.notes.erasures(self._notes.digest(study_uid))
        return [tuple(parts_of(each.note)) for each in found if each.note.act in ERASURES]

    def local(self, study_uid: str) -> Local:
        archive = self._context.archive
        here, entries, left_out = archive.study_entries(study_uid), {}, ""
        owned = self._ownership.parts(study_uid).get(self._context.node, ())
        if owned:
            uids = {each.sop_uid for each in owned}
            entries = {each.sop_uid: each for each in here if each.sop_uid in uids}
        erasures = self._erasures(study_uid)  # read last, to explain what has just vanished
        if not all(erasures):
            left_out = ERASED
        elif (
            not here
            and any(map(self._ownership.is_ours, archive.manifests(study_uid)))
            and all(each.study_uid != study_uid for each in archive.losses())
        ):
            left_out = ERASED if erasures else DELETED
        return Local(entries, left_out, frozenset().union(*erasures))

    def keep_inside(self, study_uid: str) -> None:
        """Withhold a study from other clinics, unless they may know it from this node already."""
        archive = self._context.archive
        if (
            not self._is_released()
            and study_uid not in self._unreleased
            and archive.absent_studies([study_uid])
            and not archive.manifests(study_uid)
        ):
            self._unreleased.add(study_uid)

    def admit(self, header: Header, _entry: InstanceEntry) -> None:
        """See an instance before it is stored. It may be of another study than was requested."""
        if not all(self._erasures(header.study_uid)):
            raise Refused(Reason.LEFT_OUT, "Its study was erased here.")
        self.keep_inside(header.study_uid)


class _PacedReceiver(InstanceReceiver):
    """Reads no faster than the speed limit."""

    sink: "_Sink"

    async def write(self, data: memoryview) -> None:
        self.sink.paced_bytes += len(data)
        await self.sink.bucket.take(len(data))
        await super().write(data)


class _Sink(Mutable):
    context: NodeContext
    arrivals: Arrivals
    bucket: TokenBucket
    paced_bytes: int = 0

    def instance(self, sop_class: str, sop_uid: str, syntax: str, ae: str, /) -> InstanceReceiver:
        return self._receiver(AnnouncedInstance(sop_class, sop_uid, syntax, ae))

    def file(self) -> InstanceReceiver:
        return self._receiver(None)

    def _receiver(self, announced: AnnouncedInstance | None) -> InstanceReceiver:
        came_from = "" if announced else "migration"
        receiver = _PacedReceiver(
            self.context.executor, announced, came_from=came_from, admit=self.arrivals.admit
        )
        receiver.sink = self
        return receiver


class StudyCopier(Component):
    """Copies and compares studies. Raises `MeshError` for faults beyond one study."""

    _context: NodeContext
    _source: Source
    _arrivals: Arrivals
    _bucket: TokenBucket

    def __post_init__(self) -> None:
        self._methods = self._source.methods
        """The retrieve methods to try; only one, once it has worked."""

    async def _local(self, study_uid: str) -> Local:
        return await self._context.executor.read(self._arrivals.local, study_uid)

    async def copy(self, study: ListedStudy, limit: int) -> Result:
        """Copy what this archive lacks of a study. `limit`: see `list_instances`."""
        local = await self._local(study.uid)
        if local.left_out:
            return local.result(State.LEFT_OUT, local.left_out)
        await self._context.executor.write(self._arrivals.keep_inside, study.uid)
        result = await self._copy(study, local, limit)
        return replace(result, new_bytes=max(0, result.size_bytes - local.size_bytes))

    async def _copy(self, study: ListedStudy, local: Local, limit: int) -> Result:
        reason = ""
        async with self._source.session() as session:
            if not local.entries and not local.erased_parts:
                local, reason = await self._retrieve(session, Part(study.uid), local)
                if not reason and len(local.entries) >= (study.instances or 1):
                    return local.result(State.COPIED)
            for size in (*PART_SIZES, 0):
                contents = await _list(session, study.uid, local, limit)
                if isinstance(contents, str):
                    reason = reason or contents
                    break
                local = await self._local(study.uid)
                if result := self._verdict(local, contents, reason, is_last=not size):
                    return result
                futile = 0
                for part in _parts(study.uid, contents, local.lacking(contents)[0], size):
                    local, failure = await self._retrieve(session, part, local)
                    reason, futile = failure or reason, futile + 1 if failure else 0
                    if futile == FUTILE_REQUESTS:
                        break
        return local.result(State.FAILED, reason)

    @staticmethod
    def _verdict(local: Local, contents: Contents, reason: str, *, is_last: bool) -> Result | None:
        """The result of a study; None if more is to be retrieved."""
        if local.left_out:
            return local.result(State.LEFT_OUT, local.left_out)
        missing, erased, is_clear = local.lacking(contents)
        count = len(missing) + local.unnamed(contents, erased)
        is_whole = contents.is_empty or (local.entries and not contents.cut)
        if not count and (is_whole or local.erased_parts):
            return local.result(State.COPIED)
        if is_clear and not is_last:
            return None
        if not is_clear:
            reason = phrase(MAY_BE_ERASED)
        elif not count and local.entries:
            reason = reason or phrase(CUT_OFF)
        unexplained = "The source reports no failure, but they have not arrived in this study."
        what = phrase("It lacks {instances}.", instances=counted(count, "instance", "instances"))
        return local.result(State.FAILED, joined(what if count else "", reason or unexplained))

    async def _retrieve(self, session: Session, part: Part, before: Local) -> tuple[Local, str]:
        """Retrieve by the first method that works. Returns the study, and what has failed."""
        reasons: dict[str, None] = {}
        after = before
        for method in self._methods:
            sink = _Sink(self._context, self._arrivals, self._bucket)
            await self._bucket.take(SMALL_BYTES + 1)  # waits off the debt of earlier requests
            try:
                with ungrouped():
                    reason = await session.retrieve(method, part, sink)
            except MeshError as fault:
                await check_answers(session.find)
                reason = fault.what
            after = await self._local(part.study)
            if (unpaced := after.size_bytes - before.size_bytes - sink.paced_bytes) > 0:
                await self._bucket.take(unpaced)  # a C-MOVE can only be delayed
            if len(after.entries) > len(before.entries):
                self._methods = (method,)
                return after, reason
            reasons[reason] = None
        return after, joined(*reasons)

    async def compare(self, study: ListedStudy, limit: int) -> tuple[list[Compared], Result | None]:
        """Compare a study by the UIDs of its instances, and read each file of it here.

        Also returns its state, if that is known.
        """
        local = await self._local(study.uid)
        if local.left_out:
            finding = Finding.ERASED if local.left_out == ERASED else Finding.DELETED
            found = [Compared(finding, study.instances or 1, detail=local.left_out)]
            return found, local.result(State.LEFT_OUT)
        async with self._source.session() as session:
            contents = await _list(session, study.uid, local, limit)
        if isinstance(contents, str):
            return [Compared(Finding.UNCERTAIN, 0, detail=contents)], None
        damaged = await self._damaged(local)
        found = list(_findings(local, contents, damaged))
        kinds = {each.finding for each in found}
        if kinds & {Finding.MISSING, Finding.DAMAGED}:
            return found, local.result(State.WAITING)
        return found, None if Finding.UNCERTAIN in kinds else local.result(State.COPIED)

    async def _damaged(self, local: Local) -> set[str]:
        archive, intact = self._context.archive, set[str]()

        def read() -> None:
            for uid, entry in local.entries.items():
                trio.from_thread.check_cancelled()
                try:
                    archive.verify(entry.root, entry.transfer_syntax)
                except BucketUnavailable:
                    raise
                except (Damaged, Unavailable):
                    continue
                intact.add(uid)
            archive.check_folder()  # a missing disk is not the fault of this study

        await self._context.executor.read(read)
        return local.entries.keys() - intact


async def _list(session: Session, study_uid: str, local: Local, limit: int) -> Contents | str:
    """The instances at the source, or why it does not list them though it answers."""
    reason = ""
    for _ in range(2):  # it may have been restarted
        try:
            return await list_instances(session.find, study_uid, local.series_of, limit)
        except MeshError as fault:
            reason = fault.what
        await check_answers(session.find)
    return reason


def _parts(study_uid: str, contents: Contents, missing: list[str], size: int) -> Iterator[Part]:
    """The requests for what is missing. Only the first attempt asks for more than single ones."""
    is_first = size == PART_SIZES[0]
    if is_first and ("" in contents.cut or not contents.series_of):
        yield Part(study_uid)
        return
    by_series: dict[str, list[str]] = {each: [] for each in sorted(contents.cut) if each}
    for uid in missing:
        by_series.setdefault(contents.series_of[uid], []).append(uid)
    for series, uids in by_series.items():
        if series in contents.cut and (is_first or not uids):
            yield Part(study_uid, series)
        else:
            for at in range(0, len(uids), size):
                yield Part(study_uid, series, tuple(uids[at : at + size]))


def _findings(local: Local, contents: Contents, damaged: set[str]) -> Iterator[Compared]:
    missing, erased, is_clear = local.lacking(contents)
    if equal := len((contents.series_of.keys() & local.entries.keys()) - damaged):
        yield Compared(Finding.EQUAL, equal)
    detail = "" if is_clear else MAY_BE_ERASED
    if not local.entries and missing and not erased:
        yield Compared(Finding.MISSING, len(missing), detail=detail or "The whole study.")
    else:
        yield from (Compared(Finding.MISSING, 1, uid, detail) for uid in missing)
    yield from (Compared(Finding.ERASED, 1, uid) for uid in erased)
    yield from (Compared(Finding.DAMAGED, 1, uid) for uid in sorted(damaged))
    for uid in sorted(local.entries.keys() - contents.series_of.keys() - damaged):
        yield Compared(Finding.ONLY_HERE, 1, uid)
    if contents.unnamed:
        finding = Finding.MISSING if local.unnamed(contents, erased) else Finding.ERASED
        yield Compared(
            finding, contents.unnamed, detail="The source counts but does not list them."
        )
    elif contents.cut or not (contents.series_of or contents.is_empty):
        yield Compared(Finding.UNCERTAIN, 0, detail=CUT_OFF)
