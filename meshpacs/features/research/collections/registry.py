"""`Registry`: the collections of a node. Without any, it opens no file and runs no task."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Any

import msgspec
import trio

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.disk import disk_faults, make_folder, remove_folder
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.home_layout import SOURCE_ONLY
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_COLLECTIONS
from meshpacs.common.workers import Worker, logged
from meshpacs.features.research.collections.collection_archive import Collection, Shared, Withdrawn
from meshpacs.features.research.collections.documents import read_definition
from meshpacs.features.research.collections.state import SCHEMA, State
from meshpacs.mesh.protocol.messages import Message
from meshpacs.node.core.config import MIB
from meshpacs.node.core.sqlite_store import SqliteStore

CLOSE_S = 1.5
"""Seconds to close all files when the node stops."""

Handler = Callable[[Collection, NodeId, Any], Awaitable[Message]]


class Registry(ABC):
    def __init__(self, shared: Shared) -> None:
        self.shared = shared
        pragmas = "PRAGMA foreign_keys = ON; PRAGMA secure_delete = ON"
        self.store = SqliteStore(shared.context.home.collections_file, SCHEMA, pragmas)
        """Features add tables to its schema. Rows can be deleted with their collection."""
        self.on_withdrawn: list[Withdrawn] = []
        """Called before studies are deleted here."""
        self.handlers: dict[type, Handler] = {}
        """Handlers of further requests on a link on which a collection is open."""
        self.nursery: trio.Nursery
        self.by_id: dict[str, Collection] = {}
        self.unopened: set[str] = set()
        """The ids of folders whose collections could not be opened, or have lost their records."""
        self._opening = trio.Lock()

    def all(self) -> tuple[Collection, ...]:
        """All collections, the newest first."""
        current = (
            collection for collection in self.by_id.values() if not collection.state.is_ended
        )
        return tuple(sorted(current, key=lambda collection: -collection.definition.created_us))

    def get(self, name: str) -> Collection:
        """A collection by its name, or by at least 8 characters of its id.

        Raises:
            LocalFault: there is none, or two have this name.
        """
        name = name.strip().casefold()
        found = [
            collection
            for collection in self.all()
            if len(name) >= 8 and collection.id.startswith(name)
        ]
        found = found or [
            collection for collection in self.all() if collection.definition.name.casefold() == name
        ]
        if len(found) == 1:
            return found[0]
        if found:
            ids = ", ".join(collection.id[:8] for collection in found)
            raise LocalFault("Several collections have this name.", "Use an id: {ids}.").format(
                ids=ids
            )
        raise LocalFault("There is no such collection.", "`meshpacs collection list` shows all.")

    async def load(self) -> None:
        """Open the stored collections."""
        home = self.shared.context.home
        with suppress(OSError):
            self.unopened = {folder.name for folder in await trio.Path(home.collections).glob("*/")}
        if not home.collections_file.exists():
            return
        for (packed,) in await self.store.execute("SELECT state FROM collections"):
            with logged("collection_not_opened"):
                await self._open(packed)

    async def add(self, state: State) -> Collection:
        """Store a new collection, unless it is here.

        Raises:
            LocalFault: there are too many.
        """
        collection, _ = read_definition(state.signed)
        async with self._opening:
            if collection in self.by_id:
                return self.by_id[collection]
            if len(self.by_id) >= MAX_COLLECTIONS:
                raise LocalFault("This node has {limit} collections.", "End one first.").format(
                    limit=MAX_COLLECTIONS
                )
            row = collection, msgspec.msgpack.encode(state)
            await self.store.execute("INSERT OR IGNORE INTO collections VALUES (?, ?)", *row)
            # One that could not be opened at the start keeps its key and its offers.
            select = "SELECT state FROM collections WHERE collection = ?"
            ((packed,),) = await self.store.execute(select, collection)
            return await self._open(packed)

    async def _open(self, packed: bytes) -> Collection:
        context = self.shared.context
        try:
            state = msgspec.msgpack.decode(packed, type=State)
        except msgspec.DecodeError:
            raise Damaged("A collection's record is damaged.", "Restore a backup.") from None
        folder = context.home.collections
        config = context.config.config
        with disk_faults(folder):
            await trio.to_thread.run_sync(make_folder, folder)
        executor = await ArchiveExecutor.open(
            folder / read_definition(state.signed)[0] / "archive",
            config.default_charset,
            config.keep_free_mib * MIB,
        )
        collection = Collection(self.shared, self.store, state, executor)
        if not collection.is_reader:
            with suppress(OSError):  # then backups have its images, too
                await trio.Path(collection.folder / SOURCE_ONLY).touch(0o600)
        workers = list(self.create_workers(collection))
        self.by_id[collection.id] = collection
        self.unopened.discard(collection.id)
        await self.nursery.start(self._run, collection, workers)
        return collection

    async def _run(
        self, collection: Collection, workers: list[Worker], *, task_status: trio.TaskStatus[None]
    ) -> None:
        try:
            with collection.scope:
                async with trio.open_nursery() as nursery:
                    await nursery.start(collection.fetcher.run)
                    await nursery.start(self.shared.context.workers.run, *workers)
                    task_status.started()
        finally:
            for link in collection.links:
                link.cancel()
            with trio.move_on_after(CLOSE_S, shield=True):
                await collection.executor.close()
            collection.stopped.set()

    @abstractmethod
    def create_workers(self, collection: Collection) -> Iterator[Worker]:
        """Give a collection its workers, and yield them. They end with it."""

    async def remove(self, collection: Collection) -> None:
        """Delete a collection with its studies, its key and all rows about it."""
        collection.state.is_ended = True
        collection.scope.cancel()
        await collection.stopped.wait()
        async with self._opening:
            for tell in self.on_withdrawn:
                await tell(collection, tuple(collection.offered))
            with disk_faults(collection.folder), suppress(FileNotFoundError):
                await trio.to_thread.run_sync(remove_folder, collection.folder)
            await self.store.execute("DELETE FROM collections WHERE collection = ?", collection.id)
            self.by_id.pop(collection.id, None)
