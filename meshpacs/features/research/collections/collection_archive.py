"""`Collection`: a second archive, hidden from the clinic's searches, retrievals and copies."""

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from collections.abc import Collection as Some
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path

import msgspec
import trio

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import study_root
from meshpacs.common.structs import Frozen
from meshpacs.common.workers import Worker
from meshpacs.compression.compressor import Codecs
from meshpacs.deidentification.pseudonyms import Pseudonyms
from meshpacs.features.research.collections import documents
from meshpacs.features.research.collections.state import Original, State
from meshpacs.mesh.fetching.bulk_server import STALL_S
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.fetch_services import FetchServices, Located
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.protocol.messages import CollectionState, CollectionStatus, OpenCollection
from meshpacs.mesh.transport.link import Link
from meshpacs.mesh.transport.stalls import unless_stalled
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import request
from meshpacs.node.core.sqlite_store import SqliteStore
from meshpacs.node.incoming.receiver import InstanceReceiver
from meshpacs.node.outgoing.gate import (
    CollectionReader,
    Gate,
    LocalUser,
    OpenStudy,
    OtherMember,
    Recipient,
    Withheld,
    noted_as,
)
from meshpacs.transcoding.worker_pool import Transcoder


class Shared(Frozen):
    """The parts of the node that all collections use."""

    context: NodeContext
    gate: Gate
    transcoder: Transcoder
    audit: AuditLog
    crypto: RosterCrypto
    has_changed: Callable[[Original, bytes], bool]
    """Returns whether an original was erased or has another patient, given a collection's key."""
    codecs: Codecs


class Collection:
    """One collection at one of its sources or readers."""

    def __init__(
        self, shared: Shared, store: SqliteStore, state: State, executor: ArchiveExecutor
    ) -> None:
        context = self._context = shared.context
        self.state = state
        self.signed = state.signed
        self._store = store
        self.id, self.definition = documents.read_definition(state.signed)
        self.is_source = context.node in self.definition.sources
        self.is_reader = context.node in self.definition.readers
        self.folder: Path = context.home.collections / self.id
        self.executor = executor
        self.archive = executor.archive
        self.manifests = ManifestStore(
            context.node, self.archive, shared.crypto, context.roster.head
        )
        self.gate = CollectionGate(self, shared, store)
        services = FetchServices(
            self.archive, self.manifests, self._locate, self.link,
            context.connections.report_fault, context.names, codecs=shared.codecs,
        )  # fmt: skip
        self.fetcher = FetchManager(context.node, self.archive, services)
        self.releases: dict[NodeId, documents.SignedRelease] = {}
        self.offered: dict[str, tuple[NodeId, documents.OfferedStudy]] = {}
        """Each study with the source from which it is taken."""
        self.withdrawn: frozenset[str] = frozenset()
        self.applied: dict[NodeId, bytes] = {}
        """The digest of each source's release whose withdrawals are carried out here."""
        self.complete: dict[str, Digest] = {}
        """The roots of the studies that are known to be here as they were released."""
        self.failed_fetches = Counter[str]()
        self.changing = trio.Lock()
        self.releasing = trio.Lock()
        self.refreshing = trio.Lock()
        self.refreshes_wanted = self.refreshes_done = 0
        self.asking = trio.Lock()
        self.silent: set[NodeId] = set()
        """The sources that have not answered last time."""
        self.has_news = True
        """Whether the readers are to be told that they should ask."""
        self.worker: Worker
        """The worker that keeps the collection in step with the other members."""
        self.preparation: Worker
        """The worker that does the work that `state.work` names."""
        self.scope = trio.CancelScope()
        self.stopped = trio.Event()
        self.links: set[trio.CancelScope] = set()
        """The cancel scopes of the links being served. They end before the archive is closed."""
        self.is_saved = True
        """False after a failed or cancelled `save`. The next round tries again."""
        self.progress = (0, 0)
        self.failure = ""
        """The progress of the release being written; why the last work or fetch failed."""
        self.use_releases(map(documents.read_release, state.releases.values()))

    @property
    def pseudonyms(self) -> Pseudonyms | None:
        return Pseudonyms(self.state.key) if self.state.key else None

    @property
    def takes_part(self) -> bool:
        """Whether this node, as a reader, may read the collection: a community must be accepted."""
        return not self.definition.community or self.state.decision == "accepted"

    def use_releases(self, releases: Iterable[documents.SignedRelease]) -> None:
        """Apply releases, and choose each study's source.

        If two sources offer a study, the one that has more of it is chosen. Either can withdraw it.
        """
        self.releases |= {release.source: release for release in releases}
        self.state.releases = {
            node.hex(): release.packed for node, release in self.releases.items()
        }
        newest = [release for _, release in sorted(self.releases.items())]
        self.withdrawn = frozenset(uid for signed in newest for uid in signed.release.withdrawn)
        studies = [(signed.source, study) for signed in newest for study in signed.release.offered]
        self.offered = {
            study.study_uid: (source, study)
            for source, study in sorted(studies, key=lambda pair: pair[1].instances)
            if study.study_uid not in self.withdrawn
        }

    def source_of(self, study_uid: str) -> NodeId | None:
        return self.offered[study_uid][0] if study_uid in self.offered else None

    async def save(self) -> None:
        """Make the state durable."""
        row = msgspec.msgpack.encode(self.state), self.id
        update = "UPDATE collections SET state = ? WHERE collection = ?"
        try:
            await self._store.execute(update, *row)
        except BaseException:
            if self.is_saved:
                self.is_saved = False
                self.worker.wake()
            raise
        self.is_saved = True

    # ------------------------------------------------------------ the archive

    async def add_file(self, file: bytes) -> None:
        async with InstanceReceiver(self.executor, None) as receiver:
            await receiver.write(memoryview(file))
            await receiver.commit()

    def fetched_root(self, study_uid: str) -> Digest | None:
        """The root of the instances that have come from a source, if any. For threads."""
        fetched = set(self.archive.study_entries(study_uid)) - set(
            self.archive.own_entries(study_uid)
        )
        return study_root(fetched) if fetched else None

    async def remove_study(self, study_uid: str) -> None:
        """Delete a study with its manifests and partly fetched data."""

        def remove() -> None:
            archive = self.archive
            for stage in set(Selection(study_uid).stages).intersection(archive.selections()):
                archive.discard(stage)
            for origin, (version, _) in archive.manifests.of(study_uid).items():
                archive.manifests.remove(study_uid, origin, version)
            if entries := archive.study_entries(study_uid):
                archive.remove_study(study_uid, entries)
                if self.definition.community:  # the text index has the case's words
                    archive.text.catch_up()

        self.complete.pop(study_uid, None)
        await self.fetcher.stop_fetches(study_uid)
        if not self.scope.cancel_called:  # else the whole archive is being deleted
            await self.executor.write(remove)

    # ------------------------------------------------------------ links

    def dial(self, node: NodeId) -> AbstractAsyncContextManager[Link]:
        """Dial a member. Nobody waits for a project's studies, so they use links for copies."""
        connections = self._context.connections
        return (connections.bulk if self.definition.community else connections.copies)(node)

    async def open_on(self, link: Link, *, news: bool = False) -> CollectionState:
        """Open the collection at the other end of a link.

        `news` tells the peer to ask for this node's new release or decision. A peer that answers
        `BEHIND` has lost its own newest release in a restore, and is sent this node's copy of it.
        """
        applied = self.applied.get(link.peer, b"")
        is_ended = self.state.is_ended
        known = self.releases.get(link.peer)
        opening = partial(
            OpenCollection, self.signed, applied, news, is_ended,
            accepted=self.takes_part, base=known.base_digest if known else b"",
        )  # fmt: skip
        async with unless_stalled(link, 3 * STALL_S):
            answer = await request(link, opening(), CollectionState)
            if answer.status == CollectionStatus.BEHIND and link.peer in self.releases:
                newest = self.releases[link.peer].packed
                answer = await request(link, opening(newest), CollectionState)
            return answer

    @asynccontextmanager
    async def link(self, source: NodeId) -> AsyncIterator[Link]:
        """A link over which a source serves what it has released, and nothing else."""
        async with self.dial(source) as link:
            answer = await self.open_on(link)
            if answer.release or answer.withdrawal:
                self.worker.wake()
            if answer.status != CollectionStatus.OPEN:
                raise Unavailable("It does not take part in the collection.")
            yield link

    async def _locate(self, study_uid: str) -> Located:
        source = self.source_of(study_uid)
        return Located(() if source is None or source == self._context.node else (source,), ())


class CollectionGate(Gate):
    """Opens the studies of a collection. For a reader, each original passes the clinic's gate."""

    def __init__(self, collection: Collection, shared: Shared, store: SqliteStore) -> None:
        super().__init__(
            collection.executor,
            shared.transcoder,
            shared.audit,
            shared.context.names,
            access=None,
            activity=None,
            rules=(),  # `withheld` asks the node's gate about the originals
            check_current=shared.gate.check_current,
            wait_for_key=None,
            ask_for_consent=None,
        )
        self._collection = collection
        self._shared = shared
        self._store = store
        self._sent: set[tuple[str, NodeId]] = set()

    def _original(self, study_uid: str) -> Original | None:
        offer = self._collection.state.offers.get(study_uid)
        return None if offer is None or offer.withdrawn else offer.original

    async def withheld(self, to: Recipient) -> Some[str]:
        collection = self._collection
        here = await collection.executor.read(collection.archive.study_uids)
        if not isinstance(to, OtherMember):
            return {
                uid for uid in here if uid not in collection.offered or not collection.takes_part
            }
        originals = await self._shared.gate.withheld(CollectionReader(to.node))
        return {u for u in here if (one := self._original(u)) is None or one.study_uid in originals}

    async def open(
        self,
        to: Recipient,
        study_uid: str,
        event: Event | None,
        *,
        or_part: bool = False,  # noqa: ARG002
    ) -> OpenStudy:
        collection = self._collection
        if isinstance(to, OtherMember):
            await self._pass_original(to, study_uid, event)
        elif to != LocalUser() or study_uid not in collection.offered or not collection.takes_part:
            raise Withheld
        return OpenStudy(study_uid, collection.executor, self._shared.transcoder)

    async def _pass_original(self, to: OtherMember, study_uid: str, event: Event | None) -> None:
        collection = self._collection
        shared = self._shared
        original = self._original(study_uid)
        if original is None or to.node not in collection.definition.readers:
            raise Withheld
        key = collection.state.key
        if await shared.context.executor.read(shared.has_changed, original, key):
            raise Withheld
        with noted_as(f"pseudonymised, in the collection {collection.definition.name}"):
            await shared.gate.open(CollectionReader(to.node, to.user), original.study_uid, event)
        if event is not None:
            await self.note_sent([study_uid], to.node)

    async def note_sent(self, study_uids: Iterable[str], reader: NodeId) -> None:
        """Remember durably that a reader may have these studies."""
        if new := {(uid, reader) for uid in study_uids} - self._sent:
            insert = "INSERT OR IGNORE INTO sent VALUES (?, ?, ?)"
            name = self._collection.id
            await self._store.execute_many(insert, [(name, *row) for row in new])
            self._sent |= new


Withdrawn = Callable[[Collection, Some[str]], Awaitable[None]]
