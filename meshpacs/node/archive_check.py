"""Checks the archive after a start, while the node serves.

A damaged index ends the node, since its answers could lack studies. The next start rebuilds it.
"""

from functools import partial

import trio

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.disk import IndexDamaged
from meshpacs.common.logger import log
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.node.core.context import NodeContext

PAUSE = 3.0
"""The pause after a step of the index's upgrade, as a multiple of the time that it took."""

BUSY_S = 10.0
"""Maximum seconds that a step that fills an index waits for the archive to be idle."""

TERMS_S = 30.0
"""Seconds between checks for studies whose names are not indexed yet."""

PENDING_STUDIES = 100
"""So many studies with unindexed names are worth a commit: each search by name reads them."""

UPGRADE_S = 24 * 3600.0
"""Seconds until the upgrade of the index tries again the files that it could not read."""

RECORD_S = 60.0
"""Seconds until the record of owners catches up with a change that it has missed."""

LATE_MARKS_S = 30.0
"""Seconds between checks for studies that may still have the issuer of an addition."""


def archive_workers(context: NodeContext) -> tuple[Worker, ...]:
    """The workers that check the archive and complete its index and its record, after a start.

    A damaged index ends the node, as answers could lack studies. The next start rebuilds it.
    """
    check = partial(_check_archive, context.executor)
    return (
        Worker("archive_check", check, UNTIL_WOKEN, fatal=(IndexDamaged,)),
        Worker("index_upgrade", partial(_fill_index, context), UPGRADE_S),
        Worker("name_index", partial(_index_terms, context), TERMS_S),
        Worker("owner_record", partial(_record_owners, context.executor), RECORD_S),
        Worker("addition_issuers", partial(_reindex_additions, context), LATE_MARKS_S),
    )


async def _check_archive(executor: ArchiveExecutor) -> None:
    """Repair the effects of a crash, a loss of data, or old versions."""
    archive = executor.archive
    while not archive.is_checked:
        await executor.check()
    await executor.write(archive.split_studies.join)
    while await executor.write(archive.versions.settle_old_conflicts):
        pass


async def _fill_index(context: NodeContext) -> None:
    """Add the attributes and patients that an earlier release has not indexed, while idle.

    Studies with several origins come first, as a search may have to read their files until then.
    """
    for uid in await context.executor.read(context.archive.assumed_joint_studies):
        began_s = trio.current_time()
        await context.executor.write(context.archive.split_studies.separate_parts, uid)
        await trio.sleep(PAUSE * (trio.current_time() - began_s))
    context.archive.split_studies.are_parts_separated = True
    steps = 0
    while await context.executor.write(context.archive.fill_new_attributes):
        steps += 1
        await context.wait_for_others(BUSY_S)
    if steps:
        log.info("index_filled")
    while True:
        began_s = trio.current_time()
        if not await context.executor.write(context.archive.split_studies.split_next):
            break
        await trio.sleep(PAUSE * (trio.current_time() - began_s))
        await context.wait_for_others(BUSY_S)
    if await context.executor.write(context.archive.split_studies.split_mixed_rows):
        context.revision.advance()


async def _index_terms(context: NodeContext) -> None:
    """Overwrite removed names, and index those of new studies while the archive is idle."""
    executor = context.executor
    archive = context.archive
    await executor.write(archive.scrub_index)
    while await executor.read(archive.has_pending_terms, PENDING_STUDIES):
        await context.wait_for_others(BUSY_S)
        if not await executor.write(archive.index_terms):
            return


async def _reindex_additions(context: NodeContext) -> None:
    """Index studies anew whose marks came late: from a member, or while S3 was down."""
    executor = context.executor
    archive = context.archive
    for uid in await executor.read(archive.late_marked_studies):
        if await executor.write(archive.reindex_additions, uid):
            context.revision.advance()


async def _record_owners(executor: ArchiveExecutor) -> None:
    """Make the record of owners agree with the index, if it may differ."""
    record = executor.archive.owners
    if record is not None and record.needs_comparison:
        steps = record.compare()
        while await executor.write(lambda: next(steps, False)) is None:
            pass
