"""Checks the archive after a start, while the node serves."""

from contextlib import suppress

import structlog
import trio

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.disk import IndexDamaged
from meshpacs.common.errors import MeshError
from meshpacs.node.core.context import NodeContext

log = structlog.get_logger()

CHECK_AGAIN_S = 60.0
"""Seconds until the archive is checked again after its disk has failed."""

BUSY_S = 10.0
"""Maximum seconds that a step of `fill_index` waits for the archive to be idle."""


async def check_archive(executor: ArchiveExecutor) -> None:
    """Repair the effects of a crash, a loss of data, or old versions.

    A damaged index ends the node, as answers could lack studies. The next start rebuilds it.
    """
    archive = executor.archive
    while not archive.is_checked:
        try:
            await executor.check()
        except IndexDamaged:
            raise
        except MeshError as fault:
            log.warning("archive_not_checked", cause=fault.what)
            await trio.sleep(CHECK_AGAIN_S)
    with suppress(MeshError):  # the next start tries again
        await executor.write(archive.join_split_studies)
        while await executor.write(archive.settle_old_conflicts):
            pass


async def fill_index(context: NodeContext) -> None:
    """Add the attributes that an earlier release has not indexed, while the archive is idle."""
    steps = 0
    while True:
        try:
            while await context.executor.write(context.archive.fill_new_attributes):
                steps += 1
                await context.wait_for_others(BUSY_S)
            break
        except MeshError as fault:
            log.warning("index_not_filled", cause=fault.what)
            await trio.sleep(CHECK_AGAIN_S)
    if steps:
        log.info("index_filled")
