"""`open_node` opens the files of a home, and runs its node."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeVar

import trio

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.archive.files.disk_space import free_reserve_to_start
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.sqlite_library import check_sqlite
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.node.core.config import MIB
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.core.home import Home
from meshpacs.node.core.sqlite_store import SqliteStore
from meshpacs.node.core.stored_identity import read_stored_identity
from meshpacs.node.gate_parts import Stores
from meshpacs.node.membership.relay_links import RelayTimes
from meshpacs.node.network import Network
from meshpacs.node.replication.intervals import Intervals
from meshpacs.node.restrictions.emergency_file import EmergencyFile, OpenEmergencies
from meshpacs.node.restrictions.table import DecisionTable
from meshpacs.node.restrictions.unreleased import UnreleasedStudies
from meshpacs.node.service import NodeService
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.node.storage_commitment import CommitmentStore
from meshpacs.node.worklist.work_items import WorkItems

# After its last copies, a stop takes less than 5 s: these limits, `ROSTER_WRITE_S`, and 1 s in
# which links are closed.

ARCHIVE_CLOSE_S = 2.5
"""Seconds to close the archive: `CLOSE_S` of `archive/executor.py` and an SQLite checkpoint."""

STORE_CLOSE_S = 0.4
"""Seconds to close each SQLite file beside the archive, unless a transaction is running."""

Node = TypeVar("Node", bound=NodeService)
Store = TypeVar("Store", bound=SqliteStore | DecisionTable)


@asynccontextmanager
async def open_node(
    kind: type[Node],
    home: Home,
    config: ConfigFile,
    *,
    settings: Settings | None = None,
    only_neighbours: tuple[NodeId, ...] = (),
    copy_intervals: Intervals | None = None,
    relay_times: RelayTimes | None = None,
    adds_servers: bool = False,
    upgrade: Callable[[Home], None] = Home.require_upgraded,
    before_serving: Sequence[Callable[[Node], Awaitable[None]]] = (),
) -> AsyncIterator[Node]:
    """Run the node of this home. Leaving the context stops it cleanly.

    `kind` is `NodeService` for the core alone, or `WholeNode` for a node with all features.

    With `only_neighbours` the overlay is frozen: the node connects to these members and accepts no
    other neighbours.

    `upgrade` runs once the home is locked, and `before_serving` once its stores are open.

    Members are answered once all parts have started. A caller that passes `adds_servers` sets
    `context.requests.started` itself, once these have started too.

    Raises:
        LocalFault: the home has no node, is in use or needs an upgrade, or an address is in use.
        Damaged: a file of the home cannot be read.
    """
    if only_neighbours:
        settings = replace(
            settings or Settings(), frozen_overlay=True, frozen_neighbours=only_neighbours
        )
    free_reserve_to_start(home.archive)
    check_sqlite()
    with home.lock():
        stored_identity = read_stored_identity(home)
        await trio.to_thread.run_sync(upgrade, home)
        values = config.config
        executor = await ArchiveExecutor.open(
            home.archive,
            values.default_charset,
            values.keep_free_mib * MIB,
            values.issuer,
            lambda: stored_identity.roster.issuers,
            home.folder_id(values.images),
            values.corrections,
        )
        try:
            emergencies = EmergencyFile(home.restrictions_file, OpenEmergencies)

            def borrowed() -> list[str]:
                now_s = wall_us() // SECOND
                return [loan.study_uid for loan in emergencies.now.borrowed if now_s < loan.until_s]

            async with (
                _closed(await CommitmentStore.open(home.commitments, wall_us)) as commitments,
                _closed(
                    await NoteStore.open(home.notes, stored_identity, wall_us, borrowed)
                ) as notes,
                _closed(WorkItems(home.work_items)) as work_items,
                _closed(DecisionTable(home.decisions)) as decisions,
            ):
                unreleased = UnreleasedStudies(decisions, executor.archive.unreleased)
                network = Network(
                    home, config, stored_identity, executor, await executor.boots(), settings
                )
                stores = Stores(commitments, notes, decisions, emergencies, work_items, unreleased)
                service = kind(network, stores, copy_intervals, relay_times)
                for step in before_serving:
                    service.hooks.before_serving.append(partial(step, service))
                async with service.run():
                    if not adds_servers:
                        service.context.requests.started.set()
                    yield service
        finally:
            with trio.move_on_after(ARCHIVE_CLOSE_S, shield=True):
                await executor.close()


@asynccontextmanager
async def _closed(store: Store) -> AsyncIterator[Store]:
    """Close a store at the end of the context."""
    try:
        yield store
    finally:
        with trio.move_on_after(STORE_CLOSE_S, shield=True):
            await store.close()
