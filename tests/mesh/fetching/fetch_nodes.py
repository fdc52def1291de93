"""Nodes with real archives and links on loopback, which can only fetch."""

import io
import random
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pydicom
import trio
from pydicom.dataset import FileDataset, FileMetaDataset
from pydicom.uid import ExplicitVRLittleEndian

from meshpacs.archive.archive import Archive
from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.errors import Unavailable
from meshpacs.common.fetch_results import FetchDone, FetchEvent
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.mesh.fetching.bulk_server import BulkServer
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.fetch_services import FetchServices, Located
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.protocol.messages import LinkPurpose
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.mesh.transport.link import Link
from meshpacs.node.outgoing.gate import Gate
from meshpacs.node.outgoing.member_source import MemberSource, MemberSources
from tests.mesh.membership.sample_mesh import Mesh, identity, mesh_of
from tests.mesh.transport.running_listener import RunningListener, authenticator, running_listener

STUDY = "1.2.826.0.1.7"
CT = "1.2.840.10008.5.1.4.1.1.2"
SR = "1.2.840.10008.5.1.4.1.1.88.11"
KO = "1.2.840.10008.5.1.4.1.1.88.59"


def instance(
    number: int,
    *,
    size: int = 1000,
    series: str = "1",
    modality: str = "CT",
    sop_class: str = CT,
    study: str = STUDY,
    variant: int = 0,
    study_date: str = "",
) -> bytes:
    """A Part 10 file; equal arguments give equal bytes, another `variant` other ones."""
    meta = FileMetaDataset()
    meta.MediaStorageSOPClassUID = pydicom.uid.UID(sop_class)
    meta.MediaStorageSOPInstanceUID = pydicom.uid.UID(f"{study}.{series}.{number}")
    meta.TransferSyntaxUID = ExplicitVRLittleEndian
    data = FileDataset("", {}, file_meta=meta, preamble=b"\0" * 128)
    data.SOPClassUID = sop_class
    data.SOPInstanceUID = meta.MediaStorageSOPInstanceUID
    data.StudyInstanceUID = study
    data.SeriesInstanceUID = f"{study}.{series}"
    data.Modality = modality
    data.PatientID = "7"
    if study_date:
        data.StudyDate = study_date
    data.PatientName = "Muster^Anna"
    data.add_new(0x7FE00010, "OB", random.Random(f"{number} {series} {variant}").randbytes(size))
    out = io.BytesIO()
    data.save_as(out, enforce_file_format=True)
    return out.getvalue()


def _is_current(_to):
    """This node was never restored."""


def member_sources(archive: Archive, manifests: ManifestStore) -> MemberSources:
    """What members read of an archive without restrictions, notes or audit log."""
    audit = SimpleNamespace(note=lambda *_, **__: None)
    gate = Gate(
        ArchiveExecutor(archive), None, audit, dict, access=None, activity=None, rules=(),
        check_current=_is_current, wait_for_key=None, ask_for_consent=None,
    )  # fmt: skip
    return MemberSources(
        gate, archive, manifests, trio.lowlevel.checkpoint, _is_offered, keeps_damaged=True
    )


async def _is_offered(member, study_uid):
    return True


class FetchNode:
    """A node's archive, roster, bulk server and fetch manager."""

    def __init__(self, name: str, folder: Path, mesh: Mesh, nodes: "FetchNodes") -> None:
        self.name = name
        self.folder = folder
        self.nodes = nodes
        self.identity = identity(name)
        self.node = self.identity.node
        self.roster = mesh.copy()
        self.authenticator = authenticator(self.identity, self.roster)
        self.crypto = RosterCrypto(self.identity, self.roster)
        self.blamed: list[tuple[NodeId, str]] = []
        self.holders: list[NodeId] | None = None
        """What `locate` finds. None: all running nodes that have any of the study."""
        self.served: list[tuple[Digest, int]] = []
        """Leaves that were sent."""
        self.change: Callable[[Digest, int, bytes | None], bytes | None] | None = None
        """Changes what is sent."""
        self.scope = trio.CancelScope()
        self.listener: RunningListener
        self.open()

    def open(self) -> None:
        """Open the archive, as at the start of a process."""
        # Only processes crash in these tests, so data need not reach the disk.
        self.archive = Archive.open(self.folder, sync=lambda _number: None)
        self.archive._storage.index._writer.execute("PRAGMA synchronous = OFF")
        self.manifest_store = ManifestStore(self.node, self.archive, self.crypto, self.roster.head)
        self.sources = member_sources(self.archive, self.manifest_store)
        self.source = self._new_source()
        """Serves all links, so that tests can replace its methods."""
        self.source.chunks, self.source.leaves = self._chunks, self._leaves
        self.serving = BulkServer(
            self.roster.members, self.report_fault, lambda _: nullcontext(self.source), {}
        )
        self.fetcher = FetchManager(
            self.node,
            self.archive,
            FetchServices(
                self.archive, self.manifest_store, self.locate, self.bulk, self.report_fault,
                self.nodes.names,
            ),
        )  # fmt: skip

    def _new_source(self) -> MemberSource:
        return MemberSource(self.sources, SimpleNamespace(peer=self.node, purpose=None))

    async def _leaves(self, root: Digest) -> bytes:
        return await self._new_source().leaves(root)

    async def _chunks(self, wanted: Sequence[tuple[Digest, int]]) -> Sequence[bytes | None]:
        found = [
            bytes(data) if isinstance(data, memoryview) else data
            for data in await self._new_source().chunks(wanted)
        ]
        for number, (root, index) in enumerate(wanted[: len(found)]):
            if self.change:
                found[number] = self.change(root, index, found[number])
            self.served.append((root, index))
        return found

    def report_fault(self, node: NodeId, what: str) -> None:
        self.blamed.append((node, what))

    def take(self, *files: bytes) -> None:
        """Store files as if a device had sent them."""
        for file in files:
            with self.archive.write_instance() as arrival:
                arrival.write(file)
                arrival.commit()

    async def locate(self, study: str) -> Located:
        up = [node for node in self.nodes.by_name.values() if not node.scope.cancel_called]
        found = [c.node for c in up if c is not self and c.archive.study_entries(study)]
        silent = [c.node for c in self.nodes.by_name.values() if c not in up]
        holders = found if self.holders is None else self.holders
        return Located(tuple(holders), tuple(silent))

    def bulk(self, peer: NodeId) -> AbstractAsyncContextManager[Link]:
        return self._dialled(peer, LinkPurpose.BULK)

    def requests(self, peer: NodeId) -> AbstractAsyncContextManager[Link]:
        return self.bulk(peer)

    def copy_requests(self, peer: NodeId) -> AbstractAsyncContextManager[Link]:
        return self.copies(peer)

    def copies(self, peer: NodeId) -> AbstractAsyncContextManager[Link]:
        return self._dialled(peer, LinkPurpose.COPIES)

    @asynccontextmanager
    async def _dialled(self, peer: NodeId, purpose: LinkPurpose) -> AsyncIterator[Link]:
        node = self.nodes.of(peer)
        if node.scope.cancel_called:
            raise Unavailable(f"{node.name} cannot be reached.")
        link = await Dialer(self.authenticator)(node.listener.member(), purpose)
        try:
            yield link
        finally:
            await link.aclose()

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        """Run until `kill`."""
        self.scope = trio.CancelScope()
        with self.scope:
            async with (
                running_listener(self.authenticator, self.serving.serve) as self.listener,
                trio.open_nursery() as nursery,
            ):
                await nursery.start(self.fetcher.run)
                task_status.started()
                await trio.sleep_forever()

    def kill(self) -> None:
        """Stop at once, without closing links properly."""
        self.scope.cancel()

    async def fetch(self, selection: Selection | str = STUDY) -> FetchDone:
        """Fetch and return the result."""
        return (await self.events(selection))[-1]  # type: ignore[return-value]

    async def events(self, selection: Selection | str = STUDY) -> list[FetchEvent]:
        if isinstance(selection, str):
            selection = Selection(selection)
        async with self.fetcher.fetch(selection) as following:
            return [event async for event in following]

    def entries(self, study: str = STUDY) -> tuple[InstanceEntry, ...]:
        return self.archive.study_entries(study)


class FetchNodes:
    """All nodes of one test."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.by_name: dict[str, FetchNode] = {}
        self.nursery = nursery

    def of(self, node: NodeId) -> FetchNode:
        return next(each for each in self.by_name.values() if each.node == node)

    def names(self) -> Mapping[NodeId, str]:
        return {node.node: name for name, node in self.by_name.items()}

    async def start(self, node: FetchNode) -> None:
        await self.nursery.start(node.run)

    async def restart(self, node: FetchNode) -> None:
        """Start again after `kill`, with what is on the disk."""
        node.archive._storage.index.close()
        node.open()
        await self.start(node)

    def __iter__(self) -> Iterator[FetchNode]:
        return iter(self.by_name.values())


@asynccontextmanager
async def fetch_nodes(folder: Path, *names: str) -> AsyncIterator[FetchNodes]:
    """Running members of one mesh; the first must be anna."""
    mesh = mesh_of(*names[1:])
    async with trio.open_nursery() as nursery:
        nodes = FetchNodes(nursery)
        try:
            for name in names:
                node = FetchNode(name, folder / name, mesh, nodes)
                nodes.by_name[name] = node
                await nodes.start(node)
            yield nodes
        finally:
            nursery.cancel_scope.cancel()
            for node in nodes:
                node.archive.close()
