"""Watches where a node's files lie: a home on a share, and an archive that is mounted late."""

import time
from collections.abc import Callable

import structlog
import trio

from meshpacs.common.mounts import network_fault
from meshpacs.common.problems import Health, Problem
from meshpacs.node.core.checks import CHECK_S
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.periodic import logged

log = structlog.get_logger()

LOOK_S = 2.0
"""Poll interval in seconds for a missing archive."""


async def databases_on_share(context: NodeContext) -> tuple[Problem, ...]:
    """Warn a node that was set up on a network file system, or moved there. New ones refuse."""
    home, fault = context.home, None
    with trio.move_on_after(CHECK_S):  # `status` reports a disk that does not answer
        fault = await trio.to_thread.run_sync(
            lambda: network_fault(home.folder) or network_fault(home.archive),
            abandon_on_cancel=True,
        )
    return () if fault is None else (Problem(Health.DEGRADED, fault.what, fault.mend),)


async def await_archive(context: NodeContext, restart: Callable[[], None]) -> None:
    """If the node has started without its archive, restart it once that is mounted."""
    folder_id = context.home.folder_id(context.config.started_with.images)
    since_ns = time.time_ns()
    while context.archive.is_missing:
        await trio.sleep(LOOK_S)
        if await trio.to_thread.run_sync(folder_id.was_mounted, since_ns, abandon_on_cancel=True):
            with logged("restart_failed"):
                restart()
                log.info("archive_mounted")
                return
