"""`Scrubbing`: reads all stored images again, and has bad ones repaired.

It reads one image at a time, spread over `archive.check_days`, at low priority. After a long
downtime it catches up, with at most a quarter of the disk's time.
"""

import trio

from meshpacs.archive.scrub_cursor import RereadProgress
from meshpacs.archive.unreadable import FileUnreadable
from meshpacs.common.disk import ObjectUnavailable
from meshpacs.common.errors import Damaged, MeshError
from meshpacs.common.ids import Digest
from meshpacs.common.logger import log
from meshpacs.common.phrases import counted
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.common.workers import Worker
from meshpacs.dataset.dates import DAY_US
from meshpacs.node.core.context import NodeContext
from meshpacs.operation.repair.image_repair import ImageRepair

SPREAD = 0.9
"""Share of the time over which the images are spread. The rest is for days without the node."""

PAUSE = 3.0
"""The pause after an image, as a multiple of the time that reading it took."""

POLL_S = 60.0
"""Longest pause, after which the settings are read again."""

BUSY_S = 60.0
"""Maximum seconds to wait for an idle archive. Without a limit, a busy one is never checked."""

KEPT_EVERY = 50
"""Images after which the progress is stored. After a crash, these are read again."""

DAMAGE_SHOWN_US = 14 * DAY_US
"""How long a damaged image is reported."""


class Scrubbing:
    def __init__(self, context: NodeContext, repair: ImageRepair) -> None:
        self._context = context
        self._executor = context.executor
        self._images = context.archive.rereading
        self._repair = repair
        self.progress: RereadProgress | None = None
        """The progress of the check in this process; None before its first image."""
        self._unkept = 0
        self.worker = Worker("image_checks", self.check_next, POLL_S)

    async def check_next(self) -> float:
        """Check the next image if it is due; returns the seconds until the next step.

        Raises:
            MeshError: the index, the whole disk or the whole bucket fails.
        """
        days = self._context.config.config.check_days
        if not days or not self._context.archive.is_checked:
            return POLL_S
        now_us = self._context.clock.wall()
        progress = self.progress
        if progress is None:
            progress = await self._executor.read(self._images.progress, now_us)
        if progress.began_us > now_us:  # the clock was wrong
            progress = replace(progress, began_us=now_us)
        image = await self._executor.read(self._images.next, progress.content)
        time_us = days * DAY_US * SPREAD
        if image is None:
            if progress.content and progress.began_us + time_us <= now_us:
                tally = await self._executor.read(self._images.tally, progress.content)
                log.info("images_checked", expected=tally.expected, intact=tally.done)
                progress = replace(
                    progress, began_us=now_us, content=0, completed_us=now_us, tally=tally
                )
                await self._keep(progress, now=True)
            return POLL_S
        due_us = progress.began_us + time_us * image.share
        if due_us > now_us:
            return min((due_us - now_us) / 1_000_000, POLL_S)
        await self._context.wait_for_others(BUSY_S)
        began_s = trio.current_time()
        damaged = await self._executor.read(self._is_damaged, image.root, image.transfer_syntax)
        took_s = trio.current_time() - began_s
        progress = replace(progress, content=image.content)
        await self._keep(progress, now=False)
        if damaged:
            await self._repair.repair()
        return min(PAUSE * took_s, POLL_S)

    def _is_damaged(self, root: Digest, transfer_syntax: str) -> bool:
        archive = self._context.archive
        content = (root, transfer_syntax)
        try:
            archive.verify(*content)
        except Damaged as fault:
            log.warning("image_damaged", cause=fault.what)
            return True
        except (ObjectUnavailable, FileUnreadable) as fault:
            log.warning("image_not_checked", cause=fault.what)
            if content not in archive.unreadable.all():  # else it would count as intact
                raise
        except MeshError:
            if archive.image_of(content):  # else it was deleted meanwhile
                raise
        return False

    async def _keep(self, progress: RereadProgress, *, now: bool) -> None:
        self.progress = progress
        self._unkept += 1
        if now or self._unkept >= KEPT_EVERY:
            await self._executor.write(self._images.keep, progress)
            self._unkept = 0


async def damaged_images(context: NodeContext) -> tuple[Problem, ...]:
    """Report damaged images for some days, even repaired ones: the disk may fail again."""
    now_us = context.clock.wall()
    progress = await context.executor.read(context.archive.rereading.progress, now_us)
    if now_us - progress.damaged_us > DAMAGE_SHOWN_US:
        return ()
    images = counted(progress.damaged, "image", "images")
    return (
        Problem(
            Health.DEGRADED,
            "This node has found {images} damaged so far.",
            "Check the disk, and replace it if this happens again. Damaged images are fetched from "
            "other clinics; `meshpacs status` names those that are missing.",
        ).format(images=images),
    )
