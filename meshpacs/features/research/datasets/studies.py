"""`CollectionStudies`: searches, retrieves and stores in a collection, for DICOMweb and viewer."""

from collections.abc import AsyncIterator, Mapping
from collections.abc import Collection as Some
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from weakref import WeakValueDictionary

import trio

from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.search import START, Position
from meshpacs.common.errors import Reason, Refused
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import replace
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, first_text, stripped_text, tag_of
from meshpacs.features.research.collections.collection_archive import Collection
from meshpacs.features.research.collections.collections import Collections
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.node.audit.messages import Event
from meshpacs.node.incoming.file_batch import FileBatch, file_batch
from meshpacs.node.incoming.receiver import TemporaryFile
from meshpacs.node.outgoing.gate import LocalUser, OpenStudy
from meshpacs.node.outgoing.instance_stream import HeldInstances, InstanceStream
from meshpacs.node.outgoing.metadata import StudyMetadata
from meshpacs.node.search.sorted_page import Selector
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.order import position_of
from meshpacs.query.query import Order, Query

INSTANCE_NUMBER = tag_of("InstanceNumber")

_fetching = WeakValueDictionary[tuple[Collection, str], trio.Lock]()
"""A lock for each study. A viewer sends many requests at once, and only one may replace a study."""


class CollectionStudies:
    """Stands in for `NodeService`, with the archive and the gate of one collection."""

    is_only_member = True

    def __init__(self, collections: Collections, collection: Collection) -> None:
        self.collection = collection
        self.finder = self.retrievals = self
        self._collections = collections
        self._executor = collection.executor
        context = collections.shared.context
        transcoder = collections.shared.transcoder
        self.node = context.node
        self._context = context
        self.transcoder = transcoder
        self.decodable = transcoder.decodable
        self.renderable = transcoder.renderable

    def names(self) -> Mapping[NodeId, str]:
        return self._context.names()

    def failed_to_decode(self, entry: InstanceEntry) -> bool:
        return self._collections.shared.transcoder.has_failed(entry)

    def is_here(self, study_uid: str) -> bool:
        """Whether a study is offered, and here as it was released."""
        source, study = self.collection.offered.get(study_uid, (None, None))
        fetched = self.collection.complete.get(study_uid)
        return study is not None and (source == self.node or fetched == study.root)

    async def fetch(self, study_uid: str) -> None:
        """Fetch a community's study. A project's studies are fetched in the background."""
        collection = self.collection
        if collection.definition.community and study_uid in collection.offered:
            async with _fetching.setdefault((collection, study_uid), trio.Lock()):
                await self._collections.readers.fetch(collection, study_uid)

    # ------------------------------------------------------------ searches

    @asynccontextmanager
    async def find_pages(
        self,
        query: Query,
        scope: None,
        *,
        local_only: bool = True,
        budget_us: Micros | None = None,
        names_patient: bool = False,
    ) -> AsyncIterator["_Pages"]:
        """The matches that are here. A study that the query names by its UID is fetched first."""
        del scope, local_only, budget_us, names_patient
        yield _Pages(self, query, await self._prepare(query))

    async def find_sorted(
        self, query: Query, order: Order, selector: Selector, *, local_only: bool, budget_us: Micros
    ) -> tuple[QueryResult, tuple[str, str] | None]:
        """Like `Finder.find_sorted`, within the collection."""
        del local_only, budget_us
        withheld = await self._prepare(query)
        rows, more = await self._executor.search(replace(query, order=order), withheld)
        await selector.learn(row.record for row in rows)
        matches = tuple(Match(row.record, (self.node,)) for row in rows if selector.has(row.record))
        result = QueryResult(matches, None, truncated=False, unresolved=0)
        return result, position_of(rows[-1].record, order) if more else None

    async def _prepare(self, query: Query) -> Some[str]:
        """Fetch the study that a query names, and return the studies to leave out."""
        if len(named := dict(query.keys).get(attributes.STUDY_INSTANCE_UID, ())) == 1:
            await self.fetch(str(named[0]))
        return await self.collection.gate.withheld(LocalUser())

    # ------------------------------------------------------------ retrievals

    async def open(self, study_uid: str) -> OpenStudy:
        """Open a study. Raises `NoHolderFound` if no release offers it."""
        await self.fetch(study_uid)
        return await self.collection.gate.open(LocalUser(), study_uid, None)

    async def _select(self, selection: Selection) -> tuple[OpenStudy, tuple[InstanceEntry, ...]]:
        study = await self.open(selection.study_uid)
        archive = self.collection.archive
        some = partial(archive.entries_of, study.uid, selection.instances)
        entries = selection.of(
            await self._executor.read(some if selection.instances else study.entries)
        )
        if entries:
            return study, entries
        if self.is_here(study.uid):
            raise NoHolderFound(
                "No clinic has this image.", "Copy its UIDs from a search.", silent=0
            )
        raise NoHolderFound(
            "This study is not fetched yet.", "`meshpacs collection show` may say why.", silent=1
        )

    @asynccontextmanager
    async def retrieve(
        self,
        study_uid: str,
        *,
        series: frozenset[str] = frozenset(),
        instances: frozenset[str] = frozenset(),
        viewing: bool = False,
        export: bool = False,
        can_warn: bool = False,
        for_client: bool = False,
    ) -> AsyncIterator[InstanceStream]:
        """Like `Retrievals.retrieve`, within the collection."""
        del viewing, can_warn, for_client
        selection = Selection(study_uid, series, instances)
        study, entries = await self._select(selection)
        if export:
            self.note(Event.EXPORTED, f"study {study_uid} downloaded")

        async def opened() -> OpenStudy:
            return study

        yield InstanceStream(HeldInstances(selection, entries), self._executor, opened)

    async def find_metadata(
        self,
        study_uid: str,
        *,
        series: frozenset[str] = frozenset(),
        instances: frozenset[str] = frozenset(),
        can_warn: bool = False,
        for_client: bool = False,
    ) -> StudyMetadata:
        """Like `Retrievals.find_metadata`, within the collection."""
        del can_warn, for_client
        study, entries = await self._select(Selection(study_uid, series, instances))
        found = await self._executor.read(
            lambda: (
                (study.instance_metadata(entries),)
                if instances
                else tuple(
                    map(study.series_metadata, sorted({entry.series_uid for entry in entries}))
                )
            )
        )
        wanted = frozenset(entry.sop_uid for entry in entries)
        return StudyMetadata(found, (), wanted)

    async def middle_of(self, series_uid: str) -> str:
        """The middle instance of a series. Pseudonymised UIDs are not in the order of images."""
        query = Query(
            Level.IMAGE, ((attributes.SERIES_INSTANCE_UID, (series_uid,)),), (INSTANCE_NUMBER,)
        )
        rows, _ = await self._executor.search(query)
        records = {first_text(row.record, attributes.SOP_INSTANCE_UID): row.record for row in rows}

        def order(uid: str) -> tuple[int, str]:
            number = stripped_text(records[uid], INSTANCE_NUMBER)
            return int(number[:12]) if number.isdecimal() else 0, uid

        return sorted(records, key=order)[len(records) // 2] if records else ""

    def note(self, event: Event, what: str) -> None:
        """Write to the node's audit log."""
        detail = f"collection {self.collection.definition.name}: {what}"
        self._collections.shared.audit.note(event, detail=detail)

    # ------------------------------------------------------------ the reader's own instances

    def receive_from_client(
        self, came_from: str, study_uid: str = ""
    ) -> AbstractAsyncContextManager[FileBatch]:
        """Each file has a commit of its own, because `_admit` must see those before it."""
        new_writer = partial(
            self._executor.archive.write_instance,
            came_from=came_from,
            study_uid=study_uid,
            admit=self._admit,
            is_new=True,
        )
        return file_batch(self._executor, new_writer, lambda writer, _group: writer.commit())

    def temporary_file(self) -> TemporaryFile:
        return TemporaryFile(self._executor)

    def _admit(self, header: Header, new: InstanceEntry) -> None:
        """Admit only new series, so that the series that a clinic has signed stay unchanged."""
        archive = self.collection.archive
        study_uid = header.study_uid
        _, study = self.collection.offered.get(study_uid, (None, None))
        if study is None or not self.is_here(study_uid):
            raise Refused(Reason.MISMATCH, "Its study is not in the collection.")
        if stripped_text(header.record, attributes.PATIENT_ID) not in ("", study.pseudonym):
            raise Refused(Reason.MISMATCH, "Its Patient ID is not the study's pseudonym.")
        own = archive.own_entries(study_uid)
        if new not in own and archive.studies_of([new.sop_uid]):
            raise Refused(Reason.MISMATCH, "Its SOP Instance UID is in use: give it a new one.")
        is_known = bool(archive.series_uids([new.series_uid]))
        if is_known and all(entry.series_uid != new.series_uid for entry in own):
            raise Refused(Reason.MISMATCH, "Its Series Instance UID is in use: give it a new one.")


class _Pages:
    """Like `MatchPages`. A pseudonym is the same at all clinics, so no match has an origin."""

    def __init__(self, studies: CollectionStudies, query: Query, withheld: Some[str]) -> None:
        collection = studies.collection
        self._read = collection.executor.read
        self._holders = (studies.node,)
        self._search = partial(collection.archive.search_page, query, withheld=withheld)
        self._after: Position | None = START

    async def next(self) -> QueryResult | None:
        if self._after is None:
            return None
        page = await self._read(partial(self._search, self._after))
        self._after = page.end
        matches = tuple(Match(row.record, self._holders) for row in page.rows)
        return QueryResult(matches, None, truncated=False, unresolved=0)
