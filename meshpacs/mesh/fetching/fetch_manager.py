"""All fetches of this node. Callers with the same selection share one fetch.

It also asks holders which instances they have, for queries whose answers differ.
"""

import math
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager

import trio

from meshpacs.archive.archive import Archive
from meshpacs.common.acting_user import ActingUser, acting_user
from meshpacs.common.errors import LocalFault, PeerFault, Unavailable, ungrouped
from meshpacs.common.fetch_results import FetchDone, FetchEvent, FetchProgress
from meshpacs.common.ids import NodeId, short
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.logger import log
from meshpacs.common.structs import replace
from meshpacs.mesh.fetching.bulk_client import Bulk, BulkClient
from meshpacs.mesh.fetching.fetch import Fetch
from meshpacs.mesh.fetching.fetch_plan import COPY_WINDOW_BYTES
from meshpacs.mesh.fetching.fetch_services import FetchServices, Located
from meshpacs.mesh.fetching.selection import Selection

PROGRESS_S = 0.1
"""Shortest time in seconds between two progress events of one caller."""

HOLDINGS_S = 4.0
"""Seconds that holders have to answer which instances they have. Less than `RESOLVE_S` in
`pending_query.py`, so that answers in time are used."""

COPY_END_S = 5.0

BLOCKED_S = 30.0
"""Seconds that a fetch waits while instances of its study are hidden or deleted here."""

PREPARED_S = 5.0
"""Seconds that a prepared fetch keeps its links open."""

MAX_PREPARED = 4

HOLDINGS_AT_ONCE = 16
"""Maximum number of holders that are asked for their holdings at the same time."""

HOLDINGS_STUDIES = 32
"""Maximum studies in one request, so that few answers are lost when the time is up."""


class FetchHandle:
    """A fetch as one caller sees it."""

    def __init__(self, fetch: Fetch) -> None:
        self.fetch = fetch
        self.finish: Callable[[FetchDone], Awaitable[FetchDone]] | None = None
        """Post-processes a complete study before the result is returned."""

    def __aiter__(self) -> AsyncIterator[FetchEvent]:
        """Yield progress events and then the result, or raise the fetch's error."""
        return _Events(self)

    async def end(self) -> FetchDone:
        """Return the result of a fetch that has ended."""
        if self.fetch.fault is not None:
            raise self.fetch.fault
        done = self.fetch.done
        assert done is not None
        return done if self.finish is None else await self.finish(done)


# Not a generator, so that a caller that stops early has nothing to close.


class _Events:
    def __init__(self, following: FetchHandle) -> None:
        self._following = following
        self._last: FetchProgress | None = None
        self._last_s = -math.inf
        self._ended = False

    def __aiter__(self) -> "_Events":
        return self

    async def __anext__(self) -> FetchEvent:
        if self._ended:
            raise StopAsyncIteration
        fetch = self._following.fetch
        with trio.move_on_at(self._last_s + PROGRESS_S):
            await fetch.ended.wait()
        while not fetch.ended.is_set() and fetch.progress == self._last:
            await fetch.changed.wait()
        progress = fetch.progress
        if progress != self._last and fetch.fault is None:
            self._last = progress
            self._last_s = trio.current_time()
            return progress
        self._ended = True
        return await self._following.end()


class FetchManager:
    """Starts fetches, and stops a fetch when its last caller has left."""

    def __init__(self, node: NodeId, archive: Archive, services: FetchServices) -> None:
        """`run` must be running before the first fetch."""
        self._node = node
        self._archive = archive
        self._services = services
        self.locate = services.locate
        self.manifests = services.manifest_store
        """The signed manifests of all studies."""
        self._fetches: dict[Selection, Fetch] = {}
        self._prepared: dict[tuple[str, ActingUser], Fetch] = {}
        """Prepared fetches, by study and user; the holders' audit logs will name that user."""
        self._blocked: Counter[str] = Counter()
        """Studies that are being deleted."""
        self._unblocked = trio.lowlevel.ParkingLot()
        self._nursery: trio.Nursery | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the fetches until cancelled. What they have verified stays staged."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    def prepare(self, study_uid: str) -> None:
        """Find the holders, dial them and get the manifests, for this user's next fetch."""
        key = study_uid, acting_user()
        if self._nursery is None or key in self._prepared or len(self._prepared) >= MAX_PREPARED:
            return
        fetch = self._prepared[key] = Fetch(Selection(study_uid), self._services)
        fetch.selected = trio.Event()
        fetch.scope.deadline = trio.current_time() + PREPARED_S
        self._nursery.start_soon(self._run, fetch, None)

    def is_prepared(self, study_uid: str) -> bool:
        """Whether `prepare` has begun this user's next fetch of the study."""
        fetch = self._prepared.get((study_uid, acting_user()))
        return fetch is not None and not fetch.scope.cancel_called

    def is_running(self, selection: Selection) -> bool:
        """Whether a caller would join a fetch of this selection."""
        fetch = self._fetches.get(selection)
        return fetch is not None and not fetch.is_copy and not fetch.scope.cancel_called

    def staged(self, selection: Selection) -> tuple[InstanceEntry, ...]:
        """The selected instances that running fetches have stored, and not yet made visible."""
        found = {
            entry.sop_uid: entry
            for fetch in self._fetches.values()
            if fetch.selection.study_uid == selection.study_uid
            for entry in selection.of(fetch.stored)
            if entry in selection.of(fetch.entries)  # others have lost a conflict
        }
        return tuple(found.values())

    @asynccontextmanager
    async def fetch(
        self, selection: Selection, *, located: Located | None = None
    ) -> AsyncIterator[FetchHandle]:
        """Fetch a selection. Pass `located` if a query has just found the holders.

        Raises (on entering):
            LocalFault: the study is still being deleted after `BLOCKED_S`.
            Unavailable: the node is stopping.
        """
        await self.wait_unblocked(selection.study_uid)
        with self._joined(selection, located) as fetch:
            yield FetchHandle(fetch)

    async def wait_unblocked(self, study_uid: str) -> None:
        """Wait while instances of a study are being hidden or deleted here.

        Raises:
            LocalFault: the study is still being deleted after `BLOCKED_S`.
        """
        if study_uid in self._blocked:
            with trio.move_on_after(BLOCKED_S):
                while study_uid in self._blocked:
                    await self._unblocked.park()
        self._check_unblocked(study_uid)

    def _check_unblocked(self, study_uid: str) -> None:
        if study_uid in self._blocked:
            raise LocalFault(
                "The study {uid} is being deleted here right now.",
                "Fetch it again once that is done.",
            ).format(uid=study_uid)

    async def copy(
        self,
        study_uid: str,
        holders: Sequence[NodeId],
        links: Bulk,
        on_size: Callable[[int], Awaitable[None]] | None = None,
        window_bytes: int = COPY_WINDOW_BYTES,
        *,
        compares_speeds: bool = False,
        all_versions: bool = True,
    ) -> FetchDone:
        """Fetch a study for replication, at the lowest priority (PROTOCOL 9.4).

        `links` dials the links for copies. If a user fetches the study meanwhile, that fetch takes
        over the staged instances, and this one waits. It also waits for a copy of the study over
        other links, which has other limits and audit entries. The other arguments are those of
        `Fetch`.

        Raises:
            MeshError: it cannot be fetched now. What has come stays staged for the next call.
        """
        selection = Selection(study_uid)
        while True:
            while (other := self._fetches.get(selection)) and not other.is_copy_over(links):
                await other.ended.wait()
            with self._joined(selection, Located(tuple(holders)), links) as fetch:
                fetch.on_size = on_size
                fetch.window_bytes = window_bytes
                fetch.compares_speeds = compares_speeds
                fetch.all_versions = all_versions
                await fetch.ended.wait()
                if not fetch.scope.cancel_called:
                    return await FetchHandle(fetch).end()

    def is_fetching(self, study_uid: str) -> bool:
        """Whether any part of this study is being fetched."""
        return any(selection.study_uid == study_uid for selection in self._fetches)

    async def wait_for_copy(self, study_uid: str) -> None:
        """Wait briefly for a running copy. If the study is here, that only compares manifests."""
        with trio.move_on_after(COPY_END_S):
            while (fetch := self._fetches.get(Selection(study_uid))) and fetch.is_copy:
                await fetch.ended.wait()

    def check_not_fetched(self, study_uid: str) -> None:
        """Check that no part of this study is being fetched.

        Raises:
            LocalFault: it is being fetched.
        """
        if self.is_fetching(study_uid):
            raise LocalFault(
                "The study {uid} is being fetched right now.",
                "Wait until that is done, or stop it.",
            ).format(uid=study_uid)

    async def stop_fetches(self, study_uid: str) -> None:
        """End the running fetches of a study. Their callers get an error."""
        fetches = (*self._fetches.values(), *self._prepared.values())
        running = [fetch for fetch in fetches if fetch.selection.study_uid == study_uid]
        with self._blocking(study_uid):
            for fetch in running:
                fetch.scope.cancel()
            for fetch in running:
                await fetch.ended.wait()

    def block_fetches(self, study_uid: str) -> AbstractContextManager[None]:
        """Delay fetches and refuse copies of this study, because deleting it removes its stages.

        Raises:
            LocalFault: the study is being fetched.
        """
        self.check_not_fetched(study_uid)
        return self._blocking(study_uid)

    @contextmanager
    def _blocking(self, study_uid: str) -> Iterator[None]:
        self._blocked[study_uid] += 1
        try:
            yield
        finally:
            self._blocked -= Counter((study_uid,))  # also removes a study whose count is zero
            self._unblocked.unpark_all()

    @contextmanager
    def _joined(
        self, selection: Selection, located: Located | None, copy_over: Bulk | None = None
    ) -> Iterator[Fetch]:
        """Join the running fetch, or start one.

        The fetch is stopped when its last caller leaves.
        """
        fetch = self._fetches.get(selection)
        is_copy = copy_over is not None
        if fetch is None or fetch.scope.cancel_called or fetch.is_copy != is_copy:
            fetch = self._start(selection, located, copy_over, fetch)
        fetch.callers += 1
        try:
            yield fetch
        finally:
            fetch.callers -= 1
            if not fetch.callers and not fetch.runs_to_end:
                fetch.scope.cancel()

    def _start(
        self,
        selection: Selection,
        located: Located | None,
        copy_over: Bulk | None,
        previous: Fetch | None,
    ) -> Fetch:
        """Start a fetch instead of the previous one, which is stopped if it still runs."""
        self._check_unblocked(selection.study_uid)
        if self._nursery is None:
            raise Unavailable("The node is stopping.", "Fetch again once it is up.")
        if previous is not None:
            previous.scope.cancel()
        elif located is None and self.is_prepared(selection.study_uid):
            fetch = self._prepared.pop((selection.study_uid, acting_user()))
            assert fetch.selected is not None
            fetch.selection = selection
            fetch.scope.deadline = math.inf
            fetch.selected.set()
            self._fetches[selection] = fetch
            return fetch
        services = replace(self._services, bulk=copy_over) if copy_over else self._services
        fetch = Fetch(selection, services, located, is_copy=copy_over is not None)
        self._fetches[selection] = fetch
        self._nursery.start_soon(self._run, fetch, previous)
        return fetch

    async def _run(self, fetch: Fetch, previous: Fetch | None) -> None:
        fetch.fetch_sample = None if fetch.is_copy else self._fetch_sample
        try:
            if previous is not None:
                with trio.CancelScope(shield=True):  # it ends soon, and still uses the stage
                    await previous.ended.wait()
            await fetch.run()
        finally:
            if self._fetches.get(fetch.selection) is fetch:
                del self._fetches[fetch.selection]
            self._prepared = {
                key: other for key, other in self._prepared.items() if other is not fetch
            }

    async def _fetch_sample(self, selection: Selection, located: Located) -> None:
        """Fetch an instance for another fetch, which continues even if that fails."""
        async with self.fetch(selection, located=located) as following:
            await following.fetch.ended.wait()

    # ------------------------------------------------------------ instances of holders

    async def holdings(
        self, wanted: Sequence[tuple[str, Sequence[NodeId]]]
    ) -> Mapping[tuple[NodeId, str], tuple[InstanceEntry, ...]]:
        """The instances that each holder has of these studies (PROTOCOL 5.6).

        Holders that do not answer in time are left out. Nothing is stored.
        """
        studies: dict[NodeId, list[str]] = {}
        for study, holders in wanted:
            for holder in holders:
                studies.setdefault(holder, []).append(study)
        found: dict[tuple[NodeId, str], tuple[InstanceEntry, ...]] = {}
        limiter = trio.CapacityLimiter(HOLDINGS_AT_ONCE)
        with trio.move_on_after(HOLDINGS_S), ungrouped():
            async with trio.open_nursery() as nursery:
                for holder, asked in studies.items():
                    if holder == self._node:
                        nursery.start_soon(self._own_holdings, asked, found)
                    else:
                        nursery.start_soon(self._holdings_of, holder, asked, found, limiter)
        return found

    async def _own_holdings(
        self, studies: list[str], found: dict[tuple[NodeId, str], tuple[InstanceEntry, ...]]
    ) -> None:
        for study in studies:
            found[self._node, study] = await trio.to_thread.run_sync(
                self._archive.study_entries, study
            )

    async def _holdings_of(
        self,
        holder: NodeId,
        studies: list[str],
        found: dict[tuple[NodeId, str], tuple[InstanceEntry, ...]],
        limiter: trio.CapacityLimiter,
    ) -> None:
        check = self._services.manifest_store.check
        try:
            async with limiter, self._services.bulk(holder) as link:
                client = BulkClient(link)
                for at in range(0, len(studies), HOLDINGS_STUDIES):
                    batch = studies[at : at + HOLDINGS_STUDIES]
                    for study, received in zip(batch, await client.manifests(batch), strict=True):
                        verified = await trio.to_thread.run_sync(check, study, received, holder)
                        found[holder, study] = verified.held
        except PeerFault as fault:
            self._services.report_fault(holder, fault.what)
        except Unavailable as lost:
            log.info("holdings_unknown", holder=short(holder), cause=lost.what)
