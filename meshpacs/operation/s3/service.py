"""`S3Service`: moves images to the bucket or back, and keeps the cache to its size.

A new image is durable on the local disk before it is acknowledged. Its file leaves the cache only
after the upload was read back, and the key is on paper or in a plain backup. Uploads yield to
users, and have no speed limit. A move back begins only if all images fit.
"""

from collections.abc import Callable, Iterator
from math import inf
from typing import TypeVar

import trio

from meshpacs.archive.disk_monitor import CACHE_YIELDS_BYTES
from meshpacs.archive.s3.home_files import BucketAddress
from meshpacs.archive.s3.storage import Backlog
from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.limits import GIB, MIB
from meshpacs.common.phrases import counted
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen
from meshpacs.common.tally import Tally
from meshpacs.common.workers import Worker
from meshpacs.node.core.context import NodeContext
from meshpacs.node.restrictions.unreleased import UnreleasedStudies

T = TypeVar("T")

POLL_S = 2.0
"""Poll interval in seconds for pending transfers."""

CHECK_S = 15.0
"""Seconds between two requests to an idle bucket, so that `health` knows whether it is there."""

PAUSE = 8.0
"""While the archive is in use, transfers pause for this multiple of their last step's time."""

LONGEST_PAUSE_S = 10.0
"""The longest pause of a transfer, in seconds."""


class S3View(Frozen, kw_only=True):
    """Where the images are."""

    bucket: str
    """The address of the bucket in use; empty if there is none."""
    wanted: str
    """The value of `archive.s3`. If only this is empty, the images are moving back."""
    uploaded: int
    uploaded_bytes: int
    waiting: int
    """Images that are only on the local disk."""
    waiting_bytes: int
    cached_bytes: int
    cache_limit_bytes: int
    deletions: int
    """Objects that are still to be deleted."""
    lost: int
    """Images that neither the bucket nor the local disk has any more."""
    comparing: bool
    key_saved: bool
    problem: str
    """Why transfers fail at present, with the remedy."""
    failed: int
    """Images whose own transfer has failed."""
    tally: Tally


class S3Service:
    """Idle while the archive has no bucket, and `archive.s3` is empty."""

    def __init__(self, context: NodeContext, unreleased: UnreleasedStudies) -> None:
        self._unreleased = unreleased
        self._context = context
        self._s3 = context.archive.s3
        self._s3.on_found = self._keep_inside
        self._backlog = Backlog()
        self._counted: object = None
        """The index's transaction counters at the time when the backlog was last counted."""
        self._is_short = False
        """Whether the disk is nearly full."""
        self._checked_s = -inf
        self._yield_s = 0.0
        """Maximum seconds that the next transfer waits while the archive is in use."""
        self._mover = Worker(
            "s3_transfers",
            self._transfer,
            POLL_S,
            retry_s=Backoff(POLL_S, POLL_S),
            own_event="s3_failed",
        )
        cache = Worker(
            "s3_cache",
            self._keep_cache,
            POLL_S,
            retry_s=Backoff(POLL_S, LONGEST_PAUSE_S),
            own_event="s3_cache_not_kept",
        )
        self.workers = () if context.archive.is_missing else (self._mover, cache)

    def _keep_inside(self, study_uid: str) -> None:
        """Withhold a study that only the bucket has: it may be migrated and not released."""
        archive = self._context.archive
        if archive.absent_studies([study_uid]) and not archive.manifests.of(study_uid):
            self._unreleased.add(study_uid)

    @property
    def _present_fault(self) -> MeshError | None:
        return self._mover.fault or self._s3.read_fault

    async def _transfer(self) -> float:
        if self._s3.is_on and not self._is_short:
            await self._context.wait_for_others(self._yield_s)
        self._yield_s = LONGEST_PAUSE_S
        config = self._context.config.config
        began_s = trio.current_time()
        is_busy = False
        if config.s3 or self._s3.is_on:
            await _in_thread(self._trust, config.ca)
            is_busy = await _in_thread(self._s3.step, BucketAddress(config.s3, config.s3_region))
        if self._s3.is_on and (self._present_fault or began_s > self._checked_s + CHECK_S):
            await _in_thread(self._s3.check_bucket)
            self._checked_s = began_s
        if not is_busy:
            return POLL_S
        self._yield_s = min(PAUSE * (trio.current_time() - began_s), LONGEST_PAUSE_S)
        return 0.0

    def _trust(self, ca: str) -> None:
        try:
            self._s3.files.trust(ca)
        except LocalFault:
            if self._s3.files.trusted is None:  # a restored host may have only the home's copy
                raise

    async def _keep_cache(self) -> float:
        began_s = trio.current_time()
        if self._s3.is_on:
            await _in_thread(self._fit_cache)
        return max(POLL_S, min(PAUSE * (trio.current_time() - began_s), LONGEST_PAUSE_S))

    def _fit_cache(self) -> None:
        archive = self._context.archive
        config = self._context.config.config
        self._s3.fill_cache()
        if self._counted != (transactions := archive.transactions):
            self._backlog = self._s3.backlog()
            self._counted = transactions
        backlog = self._backlog
        missing = archive.disk.keep_free_bytes + CACHE_YIELDS_BYTES - archive.disk.free_bytes()
        self._is_short = missing > backlog.cached_bytes
        excess = backlog.waiting_bytes + backlog.cached_bytes - int(config.s3_cache_gib * GIB)
        if config.s3 and backlog.cached_bytes and max(excess, missing) > 0:
            self._s3.shrink_cache(max(excess, missing))

    async def retry(self) -> S3View:
        """Try the failed transfers again now."""
        self._s3.retry()
        self._mover.wake()
        return await self.view()

    async def view(self) -> S3View:
        s3 = self._s3
        config = self._context.config.config

        def read() -> S3View:
            self._context.archive.check_folder()
            # Read before the counts, or a move that just begins could look finished.
            bucket = s3.files.address().url if s3.is_on else ""
            comparing = s3.files.needs_comparison
            backlog = s3.backlog()
            fault = self._present_fault or s3.deletion_fault
            tally = s3.tally(to_bucket=bool(config.s3))
            failed = len(s3.failed(to_bucket=bool(config.s3)))
            lost = self._context.archive.counts(only_losses=True).losses
            uploaded, uploaded_bytes = s3.uploaded()
            return S3View(
                bucket=bucket,
                wanted=config.s3,
                uploaded=uploaded,
                uploaded_bytes=uploaded_bytes,
                waiting=backlog.waiting,
                waiting_bytes=backlog.waiting_bytes,
                cached_bytes=backlog.cached_bytes,
                cache_limit_bytes=int(config.s3_cache_gib * GIB),
                deletions=backlog.deletions,
                lost=lost,
                comparing=comparing,
                key_saved=s3.files.is_key_saved(),
                problem=str(fault or ""),
                failed=failed,
                tally=tally,
            )

        return await self._context.executor.read(read)

    def problems(self) -> Iterator[Problem]:
        backlog = self._backlog
        s3 = self._s3
        if fault := self._present_fault:
            yield Problem(Health.DEGRADED, fault.what, fault.mend)
        if fault and backlog.waiting and self._context.config.config.s3:
            yield Problem(
                Health.DEGRADED,
                "Not yet in the S3 bucket: {images}, {n} MiB.",
                "New images are stored while the local disk has space, and uploaded later.",
            ).format(
                images=counted(backlog.waiting, "image", "images"), n=backlog.waiting_bytes // MIB
            )
        if s3.is_on and self._context.config.config.s3 and (rows := s3.failed(to_bucket=True)):
            yield Problem(
                Health.DEGRADED,
                "The upload of {images} to the S3 bucket fails.",
                "`meshpacs s3 status` names their studies, and the cause.",
            ).format(images=counted(len(rows), "image", "images"))
        if s3.is_on and (deletion := s3.deletion_fault):
            yield Problem(
                Health.DEGRADED,
                "Deleted or erased images are still in the S3 bucket.",
                "" if fault else str(deletion),
            )
        if s3.is_on and self._context.config.config.s3 and not s3.files.is_key_saved():
            yield Problem(
                Health.DEGRADED,
                "Only this host has the key of the S3 bucket, so all images also stay on its disk.",
                "Write the key down with `meshpacs s3 key`.",
            )


async def _in_thread(work: Callable[..., T], *arguments: object) -> T:
    """Run an interruptible step in a thread. A stop does not wait for a store that hangs."""
    return await trio.to_thread.run_sync(work, *arguments, abandon_on_cancel=True)
