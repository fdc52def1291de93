"""`ImageRepair`: gets unreadable and lost images back, and reports the unreadable ones.

It first tries the image's own location, as the image may be back there; then this node's backups
whose disks are mounted; then other clinics. An unreadable image leaves the index only if a clinic
has its study.

A lost image leaves the index at once. One of several chunks in which another clinic's fetch finds
damage is first only unreadable, so that the fetch still gets its intact chunks. For an image in an
S3 store's cold storage only the read is repeated.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial

import trio

from meshpacs.archive.files.folder_id import REPLACED_FILE
from meshpacs.archive.index.reader import Loss
from meshpacs.archive.unreadable import ContentKey, FileUnreadable, is_store_down
from meshpacs.archive.writers.restoring import ImageSource
from meshpacs.common.backoff import Backoff
from meshpacs.common.disk import DiskFull, ObjectInColdStorage, ObjectUnavailable
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import Digest
from meshpacs.common.limits import MAX_UNREADABLE_IMAGES
from meshpacs.common.logger import log
from meshpacs.common.phrases import counted, joined, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.workers import Worker, logged
from meshpacs.mesh.fetching.bulk_client import Bulk
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.node.core.context import NodeContext
from meshpacs.node.search.finder import locate_study

POLL_S = 20.0
"""Seconds between two steps, and between two attempts at an image that has just failed."""

RETRY_S = Backoff(POLL_S, 600.0)
"""The pauses between the attempts, while the same images are missing."""

AT_ONCE = 100
"""Images repaired in one step.

More losses than this mean a lost disk: the administrator then decides what to fetch.
"""

SHOWN = 10
"""Studies that a problem names."""


class ImageRepair:
    def __init__(
        self,
        context: NodeContext,
        fetcher: FetchManager,
        links: Bulk,
        backups: Callable[[], list[ImageSource]],
        sent_in_part: Callable[[], set[Digest]],
    ) -> None:
        """`links` dials paced links. `backups` is called in a worker thread.

        `sent_in_part` returns the images that must stay, as members need their intact chunks.
        """
        self._sent_in_part = sent_in_part
        self._backups = backups
        self._context = context
        self._fetcher = fetcher
        self._links = links
        self._archive = context.archive
        self._executor = context.executor
        self._tried: object = None
        """The unreadable images and the number of losses after the last attempt."""
        self._pause_s = RETRY_S.first
        self._due_s = 0.0
        self._turn = 0
        self._lock = trio.Lock()
        self.worker = Worker("image_repair", self._repair_if_due, POLL_S, delay_s=POLL_S)

    async def _unreadable(self) -> list[ContentKey]:
        """The unreadable images that can be repaired now."""
        listed = await self._executor.read(self._archive.unreadable.all)
        in_use = self._sent_in_part()
        return [(root, syntax) for root, syntax in listed if root not in in_use]

    async def _state(self) -> tuple[set[ContentKey], int]:
        counts = await self._executor.read(partial(self._archive.counts, only_losses=True))
        return set(await self._unreadable()), counts.losses

    async def _repair_if_due(self) -> None:
        if not self._archive.is_checked:
            return
        unreadable, losses = state = await self._state()
        is_new = state != self._tried
        if (unreadable or losses) and (is_new or trio.current_time() >= self._due_s):
            await self.repair()
            self._tried = await self._state()
            self._pause_s = RETRY_S.first if is_new else RETRY_S.after(self._pause_s)
            self._due_s = trio.current_time() + self._pause_s

    async def repair(self) -> None:
        """Make one attempt.

        Raises:
            MeshError: the whole disk or bucket fails.
        """
        async with self._lock:
            self._turn += 1
            losses = await self._executor.read(self._archive.losses)
            is_lost_disk = len(losses) > AT_ONCE
            is_lost_disk |= (self._context.home.folder / REPLACED_FILE).exists()
            backups = [] if is_lost_disk else await trio.to_thread.run_sync(self._backups)
            unreadable = await self._unreadable()
            for content in unreadable[self._share(len(unreadable))]:
                if await self._executor.write(self._retry, content, backups) and not is_lost_disk:
                    await self._give_up_if_held(content)
            losses = await self._executor.read(self._archive.losses)
            for loss in losses[self._share(len(losses))]:
                await self._executor.write(self._put_back, loss, backups)
            losses = await self._executor.read(self._archive.losses)
            if len(losses) <= AT_ONCE and not is_lost_disk:
                await self._fetch(dict.fromkeys(loss.study_uid for loss in losses))

    def _share(self, count: int) -> slice:
        """The slice of a long list that this attempt works on."""
        first = self._turn % (count // AT_ONCE + 1) * AT_ONCE
        return slice(first, first + AT_ONCE)

    def _retry(self, content: ContentKey, backups: Sequence[ImageSource]) -> bool:
        """Read an image again, or take it from a backup; returns whether it needs another copy."""
        archive = self._archive
        try:
            if content in archive.unreadable.unindexed():
                archive.s3.look_for(content)
            elif archive.image_of(content):
                archive.verify(*content)
        except ObjectInColdStorage:  # it is intact, and a new upload would go there, too
            return False
        except (ObjectUnavailable, FileUnreadable):
            if not self._store(content, backups):
                return True
        except MeshError as fault:
            if is_store_down(fault) or archive.image_of(content):
                raise  # else it is listed as lost now
        archive.unreadable.remove([content])
        return False

    def _put_back(self, loss: Loss, backups: Sequence[ImageSource]) -> None:
        content = loss.content_root, loss.transfer_syntax
        self._store(content, [self._archive.s3.open_lost, *backups])

    def _store(self, content: ContentKey, sources: Sequence[ImageSource]) -> bool:
        try:
            is_stored = any(map(partial(self._archive.replace_image, content), sources))
        except MeshError as fault:
            if is_store_down(fault) or isinstance(fault, DiskFull):
                raise
            # The fault may concern only this image, so the others are still tried.
            log.warning("image_not_replaced", cause=fault.what)
            return False
        if is_stored:
            log.info("image_replaced")
        return is_stored

    async def _give_up_if_held(self, content: ContentKey) -> None:
        """If a clinic holds its study, list an image as lost, so that a fetch brings it.

        A fetch skips the images that the index has.
        """
        image = await self._executor.read(self._archive.image_of, content)
        if image is None or not image.is_active:
            return
        if (await locate_study(self._context, image.study_uid)).holders:
            await self._executor.write(self._archive.s3.give_up, content)

    async def _fetch(self, study_uids: Collection[str]) -> None:
        for study_uid in study_uids if self._context.other_archives() else ():
            with logged("image_not_replaced"):  # `status` names the study, and what to do
                holders = (await self._fetcher.locate(study_uid)).holders
                await self._fetcher.copy(study_uid, holders, self._links, compares_speeds=True)
                log.info("image_replaced")

    def problems(self) -> Iterator[Problem]:
        """Name the studies with unreadable images, for each cause. For worker threads."""
        archive = self._archive
        causes = dict[tuple[str, str], list[str]]()
        faults = archive.unreadable.all()
        unindexed = archive.unreadable.unindexed()
        for content, fault in faults.items():
            if (image := archive.image_of(content)) or content in unindexed:
                uid = image.study_uid if image else phrase("unknown")
                causes.setdefault((fault.what, fault.mend), []).append(uid)
        for (cause, remedy), uids in causes.items():
            studies = sorted(set(uids))
            images = counted(len(uids), "image", "images")
            if len(faults) >= MAX_UNREADABLE_IMAGES:
                images = phrase("at least {images}", images=images)
            more = phrase(" and {n} more", n=len(studies) - SHOWN) if studies[SHOWN:] else ""
            advice = phrase(
                "The node tries again by itself. `meshpacs restore FOLDER --archive` takes the "
                "images from a backup."
            )
            yield Problem(
                Health.DEGRADED,
                "This node cannot read {images} of these studies: {studies}{more}. {cause}",
                joined(remedy, advice),
            ).format(images=images, studies=", ".join(studies[:SHOWN]), more=more, cause=cause)
