"""`Gate`: the one place where a study is opened for somebody who gets its images or metadata.

It applies the rules, such as restrictions, and writes the audit log. An `OpenStudy` applies the
study's correction. An import contract keeps the rest of the node from reading images directly.

Only a `LocalUser` gets unreleased studies, and those that lack a required consent. With the
patient's consent to a question, its one recipient gets them too, and must not pass them on
(`confined.py`). An owner gets its own files of a restricted study back by `read_for_owner`.
"""

from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from contextvars import ContextVar
from functools import partial
from operator import contains
from pathlib import Path
from typing import NamedTuple

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents, ReadLeaf
from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.archive.export import export_study, pack_study
from meshpacs.archive.index.stored_corrections import Correction, Originals, with_originals
from meshpacs.archive.metadata import SeriesMetadata
from meshpacs.common.acting_user import ActingUser
from meshpacs.common.any_of import AnyOf
from meshpacs.common.disk import filled_bytes
from meshpacs.common.errors import MeshError
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.ids import Digest, NodeId, short
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_NAME_CHARACTERS
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen
from meshpacs.dataset.byte_stream import Read
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.node.audit.audit_log import MATCHED, SENT_TO, AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.outgoing.data_set import DataSet, Leaf, data_set_of, in_memory, needs_padding
from meshpacs.node.outgoing.frames import InstanceFrames, frames_in_memory, open_frames
from meshpacs.node.outgoing.frames_ahead import FramesAhead
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.activity import MemberActivity
from meshpacs.query.mixed_studies import patient_of
from meshpacs.query.naming import is_for_upkeep
from meshpacs.query.query import Query, Row
from meshpacs.query.same_person import Demographics
from meshpacs.transcoding.relabelling import Label
from meshpacs.transcoding.transfer_syntax import PIXEL_DATA
from meshpacs.transcoding.value_digest import EMPTY, value_digests
from meshpacs.transcoding.worker_pool import AheadMemory, Transcoder


class LocalUser(Frozen):
    """The acting user of this clinic, who may be an API client or an AE."""

    upkeep: bool = False
    """Whether only the node itself reads the study, so that the owner's lists do not apply."""


class OtherMember(Frozen):
    """A user of another clinic."""

    node: NodeId
    user: str = ""
    delivery: bool = False
    """Whether the study is to be sent to a shared AE. It may then come from any holder."""
    prefetch: bool = False
    """Whether this is a prefetch. No user has asked yet, so emergency access does not apply."""
    upkeep: bool = False
    """Whether only UIDs and digests are sent, so that the owner's lists do not apply."""


class CopyHolder(Frozen):
    """A member that gets a copy, over the network or on a portable disk."""

    node: NodeId


class LinkVisitor(Frozen):
    """Somebody outside the mesh who has opened a link."""


class CollectionReader(Frozen):
    """Somebody who gets a pseudonymised copy, for research or teaching."""

    node: NodeId | None = None
    """The reader; None while the pseudonymised copy is being made."""
    user: str = ""


Recipient = LocalUser | OtherMember | CopyHolder | LinkVisitor | CollectionReader

Rule = Callable[[Recipient], Awaitable[Collection[str]]]
"""Returns the studies that a recipient must not get."""


FindIssuers = Callable[[str, Collection[Row]], Awaitable[Sequence[Label]]]
"""Returns the labels of a study's strangers; see `node/local_ids/stated_issuers.py`."""


class Rules(NamedTuple):
    """The rules that withhold studies, in the order in which the gate asks them."""

    restored_home: Rule
    """`AwaitedNotes.withheld` waits for the notes that a restored home lacks.

    It comes first, as the other rules need them.
    """
    decisions: Rule
    """`Recipients.withheld`: restricted, opted-out, unconsented, unreleased, returned studies."""
    excluded_holder: Rule
    """`ExcludedStudies.withheld`: those whose owner does not let this clinic pass them on."""


_recipient: ContextVar[Recipient] = ContextVar("recipient", default=LocalUser())  # noqa: B039


def recipient() -> Recipient:
    """The recipient of the current task's retrievals."""
    return _recipient.get()


def retrieve_for(to: Recipient) -> None:
    """Set the recipient for the current task, and for those that it starts."""
    _recipient.set(to)


_detail: ContextVar[str] = ContextVar("detail", default="")


@contextmanager
def noted_as(detail: str) -> Iterator[None]:
    """Set the detail of the audit entries for the studies that are opened in this context."""
    token = _detail.set(detail)
    try:
        yield
    finally:
        _detail.reset(token)


def sending_to(title: str) -> AbstractContextManager[None]:
    """Let the audit log name the AE to which studies are sent in this context."""
    return noted_as(SENT_TO.format(title=title))


class Withheld(NoHolderFound):
    """A rule withholds a study from its recipient, to whom the study appears not to be here."""

    def __init__(self, *, has_own_part: bool = False, is_locked: bool = False) -> None:
        """Only a local user is told a reason: that the study is locked, or partly the clinic's."""
        if is_locked:
            super().__init__(
                "This study was corrected, and this node lacks the key to the correction.",
                "Search for the right patient by family name, given name and birth date. The key "
                "then comes from a clinic that has the study.",
                silent=0,
            )
        elif has_own_part:
            super().__init__(
                "Another clinic withholds its part of this study.",
                "Search by full name and birth date first. `meshpacs export` writes your own part.",
                silent=0,
            )
        else:
            super().__init__(
                "No clinic shows this study.",
                "Search for the patient by family name, given name and birth date first.",
                silent=0,
            )


class Gate:
    def __init__(
        self,
        executor: ArchiveExecutor,
        transcoder: Transcoder,
        audit: AuditLog,
        names: Callable[[], Mapping[NodeId, str]],
        access: ReadAccess | None,
        activity: MemberActivity | None,
        *,
        rules: Rules | tuple[()],
        check_current: Callable[[Recipient], None],
        wait_for_key: Callable[[str], Awaitable[None]] | None,
        ask_for_consent: Callable[[str], Awaitable[None]] | None,
    ) -> None:
        """`names` returns the members' names, for the audit log. Collections have no `access`."""
        self._access = access
        self.activity = activity
        self._executor = executor
        self._transcoder = transcoder
        self._audit = audit
        self._names = names
        self.rules = rules
        self.check_current = check_current
        """`AwaitedNotes.check`: raises while decisions about studies may be missing here."""
        self.pending: list[Callable[[str], Awaitable[None]]] = []
        """Callbacks that wait until a study's erased or rejected images are hidden."""
        self._wait_for_key = wait_for_key
        """`LockedStudies.wait_for_key`: asks for the key of a locked study, and waits briefly."""
        self._ask_for_consent = ask_for_consent
        """`EarlierCopies.ask_now`: asks the owner of a copy whether it still lacks consent."""

    async def wait_hidden(self, study_uid: str) -> None:
        """Wait until the instances that arrived after their rejection or erasure are hidden."""
        for wait in self.pending:
            await wait(study_uid)

    async def withheld(self, to: Recipient) -> Collection[str]:
        """The studies that must not be revealed to a recipient, even in searches."""
        found = [await rule(to) for rule in self.rules]
        return AnyOf(
            *(set(studies) if isinstance(studies, Sequence) else studies for studies in found)
        )

    async def left_out(self, to: OtherMember | CopyHolder, query: Query) -> Collection[str]:
        """The studies to omit from a member's search: withheld ones, and those it may not read."""
        withheld = await self.withheld(to)
        if self._access is None:
            return withheld
        if query.hidden is not None and query.hidden.own_studies:
            return self._access.own_filter(to.node, withheld)
        return self._access.filter(to.node, withheld, is_upkeep=is_for_upkeep(query))

    async def check_reader(
        self, to: Recipient, study_uid: str, *, or_part: bool = False
    ) -> tuple[InstanceEntry, ...] | None:
        """Raise `Withheld` unless the study's owners let the recipient's clinic read it.

        With `or_part`, a clinic that may read only its own instances passes, too. They are
        returned, and the caller must give it no others. None stands for the whole study.
        """
        if self._access is None or _is_no_reader(to):
            return None
        is_locked = partial(self._executor.read, self._access.is_locked, study_uid)
        if isinstance(to, LocalUser) and study_uid in self._access.locked and await is_locked():
            if self._wait_for_key is not None:
                await self._wait_for_key(study_uid)
            if study_uid in self._access.locked:
                raise Withheld(is_locked=True)
        reader = to.node if isinstance(to, OtherMember) else self._access.node
        if study_uid in self._access.misfiled(reader):
            raise Withheld
        unreadable = partial(self._access.unreadable, reader, [study_uid])
        if not await unreadable():
            return None
        if isinstance(to, LocalUser) and self._ask_for_consent is not None:
            await self._ask_for_consent(study_uid)
            if not await unreadable():
                return None
        part = await self._executor.read(self._access.own_part, reader, study_uid)
        if part and or_part:
            return part
        raise Withheld(has_own_part=bool(part) and isinstance(to, LocalUser))

    async def open(
        self, to: Recipient, study_uid: str, event: Event | None, *, or_part: bool = False
    ) -> "OpenStudy":
        """Open a study, which need not be here yet, and note `event` in the audit log.

        `event` is None for copies, and if only UIDs and digests are sent. With `or_part`, the
        result may be limited to `OpenStudy.part`; see `check_reader`.

        Raises:
            Withheld: the recipient must not get it.
            Unavailable: this node was restored, and cannot tell yet.
        """
        if event is not None:  # hiding opens studies itself, also at other members
            await self.wait_hidden(study_uid)
        withheld = await self.withheld(to)  # a rule may look a study up in a file
        if bool(withheld) and await self._executor.read(contains, withheld, study_uid):
            raise Withheld
        self.check_current(to)
        part = await self.check_reader(to, study_uid, or_part=or_part)
        # `check_reader` lets a locked study pass that is not here, but its images may be arriving.
        if self._access is not None and study_uid in self._access.locked and not _is_no_reader(to):
            raise Withheld(is_locked=isinstance(to, LocalUser))
        if event is not None and isinstance(to, OtherMember) and self.activity is not None:
            self.activity.note_retrieval(to.node, study_uid, prefetch=to.prefetch)
        if event is not None and isinstance(to, OtherMember | CollectionReader) and to.node:
            clinic = self._names().get(to.node, short(to.node))
            user = ActingUser(to.user[:MAX_NAME_CHARACTERS] or clinic)
            self._audit.note(event, study_uid, clinic=clinic, user=user, detail=_detail.get())
        elif event is not None:
            self._audit.note(event, study_uid, detail=_detail.get())
        return OpenStudy(study_uid, self._executor, self._transcoder, part)

    def note_match(self, study_uid: str, patient: PatientId) -> None:
        """Audit that the AE of `sending_to` gets an unconfirmed prior under a local Patient ID."""
        self._audit.note(Event.OPENED, study_uid, patient=patient, detail=MATCHED + _detail.get())

    async def read_for_owner(self, name: str, root: Digest, offset: int, count: int) -> bytes:
        """Read part of a file of a restricted study, for its owner only; empty if there is no file.

        This returns the owner's own data, so it is not audited, and no rule withholds it.
        """
        contents = Contents(self._executor.archive)
        return await self._executor.read(contents.read_file, name, root, offset, count)


async def pixel_digest(executor: ArchiveExecutor, entry: InstanceEntry) -> bytes:
    """The digest of an instance's stored pixels, which no rule withholds; empty without any."""

    def read() -> bytes:
        data = Contents(executor.archive).read_corrected(entry.content, ())
        digest = value_digests(data, entry.transfer_syntax).get(PIXEL_DATA, b"")
        has_pixels = digest.removesuffix(entry.transfer_syntax.encode()) not in (b"", EMPTY)
        return digest if has_pixels else b""

    return await executor.read(read)


def _is_no_reader(to: Recipient) -> bool:
    """Whether nobody looks at what a recipient gets, so that reader lists do not apply."""
    return isinstance(to, CopyHolder) or (isinstance(to, LocalUser | OtherMember) and to.upkeep)


class _Identity(NamedTuple):
    """Whose study it is. Most retrievals need both values, which one thread switch reads."""

    correction: Correction
    patients: frozenset[Demographics]


def _read_identity(archive: Archive, study_uid: str) -> _Identity:
    correction = archive.corrections.applied(study_uid)
    return _Identity(correction, frozenset(archive.patients_in_study(study_uid)))


class OpenStudy:
    """A study that has passed the gate. Its synchronous methods are for worker threads.

    Reading an instance raises `Unavailable` if it is not here, `Damaged` if the disk has changed
    it, and `Refused` if it cannot be corrected or converted.
    """

    def __init__(
        self,
        study_uid: str,
        executor: ArchiveExecutor,
        transcoder: Transcoder,
        part: tuple[InstanceEntry, ...] | None = None,
    ) -> None:
        """Use `Gate.open` instead."""
        self.uid = study_uid
        self.part = part
        """The only instances that the recipient may get; None if it may get all."""
        self._executor = executor
        self._transcoder = transcoder
        self._contents = Contents(executor.archive)
        self._correction: Correction | None = None
        self.labels: Sequence[Label] = ()
        """The local values that data sets get after the correction; see `node/local_ids/`."""
        self.find_issuers: FindIssuers | None = None
        """Set if data sets and metadata are to state the issuer of a stranger."""
        self.rows: Collection[Row] = ()
        """The holders' rows for the study, which name its patient while it is not here."""
        self._issuers: Sequence[Label] = ()
        self.frames_ahead: FramesAhead | None = None
        """Set if a viewer requests one instance after another."""

    def entries(self) -> tuple[InstanceEntry, ...]:
        """The instances that are here, and that the recipient may get."""
        return self.part or self._executor.archive.study_entries(self.uid)

    async def patients(self) -> set[Demographics]:
        """The corrected patients of `entries`."""
        if self.part is None:
            return set((await self._identity()).patients)
        groups = await self._executor.read(self._executor.archive.group_by_patient, self.part)
        return {patient_of(record) for record, _ in groups}

    async def _identity(self) -> _Identity:
        return await self._executor.read_cached(_read_identity, self._executor.archive, self.uid)

    def program_results(self, entries: Sequence[InstanceEntry]) -> list[InstanceEntry]:
        """Those of the instances that are a program's results, and not reports."""
        return self._executor.archive.program_results(entries)

    def images_to_read(self) -> list[InstanceEntry]:
        """Those of `entries` that need a report."""
        series = self._executor.archive.series_to_read(self.uid)
        return [entry for entry in self.entries() if entry.series_uid in series]

    def has_reopening_images(self) -> bool:
        """Whether this archive has recorded that some of `entries` came after the report."""
        series = self._executor.archive.reopening_series(self.uid)
        return bool(series) and any(entry.series_uid in series for entry in self.entries())

    def is_replaced(self, image: tuple[str, Digest], *, origin: NodeId, since: str) -> bool:
        """See `InstanceVersions.is_replaced`."""
        return self._executor.archive.versions.is_replaced(
            self.uid, image, origin=origin, since=since
        )

    # ------------------------------------------------------------ corrected

    async def correction(self) -> Correction:
        """The study's correction. It is read at its first use, as a fetch may still bring it."""
        if self._correction is None:
            self._correction = (await self._identity()).correction
        return self._correction

    async def has_former_patient(self) -> bool:
        """Whether stored chunks may name a person from whom a correction has taken the study."""
        return any(rule.replaces_person for rule in await self.correction())

    async def is_emptied(self, entry: InstanceEntry, tag: int) -> bool:
        """Whether the stored value of an element is a former patient's."""
        if not await self.has_former_patient():
            return False
        emptied_tags = self._contents.metadata.emptied_tags
        return tag in await self._executor.read(emptied_tags, entry, await self.correction())

    async def stated_issuers(self) -> Sequence[Label]:
        """The labels that add an issuer. They are found at their first use: frames need none."""
        if self.find_issuers is not None:
            self._issuers = await self.find_issuers(self.uid, self.rows)
            self.find_issuers = None
        return self._issuers

    async def all_labels(self) -> Sequence[Label]:
        """The labels that data sets get, of which the first that fits applies."""
        return (*self.labels, *await self.stated_issuers())

    async def has_newer_correction(self, entries: Sequence[InstanceEntry]) -> bool:
        """Whether any of these instances has got other values since the correction's first use."""
        if (used := self._correction) is None:
            return False
        present = (await self._identity()).correction
        return used != present and await self._executor.read(
            self._contents.differ, entries, used, present
        )

    async def leave_out_originals(self) -> None:
        """Omit from data sets the original values that the correction has replaced.

        For patients.
        """
        self._correction = with_originals(await self.correction(), Originals.NEVER)

    def _read_correction(self) -> Correction:
        return self._executor.archive.corrections.applied(self.uid)

    @asynccontextmanager
    async def data_set(
        self, entry: InstanceEntry, syntax: str, *, even: bool = False
    ) -> AsyncIterator[DataSet]:
        """An instance's data set: as stored, with a corrected header, or converted.

        A corrected header is followed by the stored pixels. With `even`, a data set of odd length
        is converted, which pads its values. Leave the context once the data is sent, as a
        conversion takes memory until then.
        """
        found = await self._unconverted(entry) if syntax == entry.transfer_syntax else None
        if found is not None and not (even and needs_padding(entry, found)):
            yield found
            return
        async with self.converted(entry, syntax) as data:
            yield in_memory(data)

    async def _unconverted(self, entry: InstanceEntry) -> DataSet | None:
        correction = await self.correction()
        labels = await self.all_labels()
        if not (correction or labels):
            return data_set_of(entry)
        read = partial(self._contents.read_corrected_beginning, entry.content, correction, labels)
        beginning = await self._executor.read(read)
        return None if beginning is None else data_set_of(entry, *beginning)

    @asynccontextmanager
    async def converted(
        self, entry: InstanceEntry, syntax: str
    ) -> AsyncIterator[bytes | bytearray]:
        """A whole data set in memory, corrected. Compressed pixels are decoded if necessary."""
        correction = await self.correction()
        labels = await self.all_labels()
        read = partial(self._contents.read_corrected, entry.content, correction, labels)
        async with self._transcoder.converted(entry, syntax, read) as data:
            yield data

    @property
    def ahead_memory(self) -> AheadMemory:
        return self._transcoder.ahead_memory

    def series_metadata(self, series_uid: str) -> SeriesMetadata:
        """The corrected metadata of a series; without instances if it is not here."""
        return self._contents.metadata.of_series(self.uid, series_uid)

    def instance_metadata(self, entries: Sequence[InstanceEntry]) -> SeriesMetadata:
        """The corrected metadata of some instances."""
        return self._contents.metadata.of_instances(self.uid, entries)

    def export(self, folder: Path, only: Sequence[InstanceEntry] = ()) -> int:
        """Write the corrected files with all replaced values into a folder; see `export_study`."""
        correction = with_originals(self._read_correction(), Originals.ALWAYS)
        return export_study(self._contents, only or self.entries(), folder, correction)

    def tar_file(
        self,
        selection: Selection | None = None,
        originals: Originals = Originals.ALWAYS,
        labels: Sequence[Label] = (),
    ) -> Iterator[bytes]:
        """The corrected files, or the selected ones, as a tar file."""
        entries = self.entries() if selection is None else selection.of(self.entries())
        correction = with_originals(self._read_correction(), originals)
        yield from pack_study(self._contents, entries, correction, labels)

    # ------------------------------------------------------------ as stored

    @asynccontextmanager
    async def frames(
        self, entry: InstanceEntry, *, to_render: bool = False
    ) -> AsyncIterator[InstanceFrames]:
        """The frames of an instance; see `open_frames`."""
        ahead = self.frames_ahead if self.is_in_files and not to_render else None
        if ahead is not None and (frames := await ahead.take(entry, self._read_images)) is not None:
            yield frames
            return
        async with open_frames(
            self._executor, self._transcoder, entry, self.reader(entry), to_render=to_render
        ) as frames:
            yield frames

    async def _read_images(
        self, entries: Sequence[InstanceEntry]
    ) -> dict[InstanceEntry, InstanceFrames | MeshError]:
        """Read instances that each fit in memory, up to the first fault."""
        read = self.leaf_reader([(entry, 0) for entry in entries])

        def work() -> Iterator[tuple[InstanceEntry, InstanceFrames | MeshError]]:
            for entry in entries:
                try:
                    data = filled_bytes(entry.size_bytes, partial(read, entry, 0))
                    yield entry, frames_in_memory(self._executor, self._transcoder, entry, data)
                except MeshError as fault:
                    yield entry, fault
                    return

        return await self._executor.read(lambda: dict(work()))

    def reader(self, entry: InstanceEntry) -> Read:
        """A function that reads any part of an instance: for pixels and other bulk data."""
        return self._contents.reader(entry.content)

    @property
    def is_in_files(self) -> bool:
        """Whether the data is in local files, so that no read has to wait for a bucket."""
        return self._contents.are_files

    def leaf_reader(self, leaves: Sequence[Leaf]) -> ReadLeaf:
        """A function that reads some hundred stored chunks, preferably in this order."""
        return self._contents.leaf_reader(leaves)

    def leaf_digests(self, root: Digest) -> bytes:
        """The digests of a content's chunks; empty if it is not here."""
        return self._contents.leaves(root) or b""

    def stored_leaf(self, root: Digest, index: int, syntax: str = "") -> bytes:
        """One chunk, for recipients that verify its digest and apply corrections themselves."""
        return self._contents.read_leaf(root, index, syntax)

    def stored_leaf_into(
        self, root: Digest, index: int, place: Callable[[int], memoryview], syntax: str = ""
    ) -> memoryview:
        """Like `stored_leaf`, into the buffer that `place` returns for the chunk's size."""
        return self._contents.read_leaf_into(root, index, place, syntax)

    def intact_leaf_into(
        self, root: Digest, index: int, place: Callable[[int], memoryview]
    ) -> memoryview:
        """Like `stored_leaf_into`, but a damaged chunk leaves the others readable."""
        return self._contents.read_leaf_into(root, index, place, keeps_damaged=True)
