"""Checks the archive after a start, while the node serves."""

from functools import partial

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.disk import IndexDamaged
from meshpacs.common.logger import log
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.node.core.context import NodeContext

BUSY_S = 10.0
"""Maximum seconds that a step of `_fill_index` waits for the archive to be idle."""


def archive_workers(context: NodeContext) -> tuple[Worker, Worker]:
    """The workers that check the archive and complete its index, once after a start.

    A damaged index ends the node, as answers could lack studies. The next start rebuilds it.
    """
    check = partial(_check_archive, context.executor)
    return (
        Worker("archive_check", check, UNTIL_WOKEN, fatal=(IndexDamaged,)),
        Worker("index_upgrade", partial(_fill_index, context), UNTIL_WOKEN),
    )


async def _check_archive(executor: ArchiveExecutor) -> None:
    """Repair the effects of a crash, a loss of data, or old versions."""
    archive = executor.archive
    while not archive.is_checked:
        await executor.check()
    await executor.write(archive.join_split_studies)
    while await executor.write(archive.settle_old_conflicts):
        pass


async def _fill_index(context: NodeContext) -> None:
    """Add the attributes that an earlier release has not indexed, while the archive is idle."""
    steps = 0
    while await context.executor.write(context.archive.fill_new_attributes):
        steps += 1
        await context.wait_for_others(BUSY_S)
    if steps:
        log.info("index_filled")
