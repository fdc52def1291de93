"""Watches where a node's files are: a home on a network share, or an archive mounted late."""

import time
from collections.abc import Callable
from functools import partial

import trio

from meshpacs.common.logger import log
from meshpacs.common.mounts import network_fault
from meshpacs.common.problems import Health, Problem
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.node.core.context import NodeContext

POLL_S = 2.0
"""Poll interval in seconds for a missing archive."""


def databases_on_share(context: NodeContext) -> tuple[Problem, ...]:
    """Warn if the node was set up on a network file system, or moved to one.

    New nodes refuse to be set up there.
    """
    fault = network_fault(context.home.folder) or network_fault(context.home.archive)
    return () if fault is None else (Problem(Health.DEGRADED, fault.what, fault.mend),)


def mount_worker(context: NodeContext, restart: Callable[[], None]) -> Worker:
    """The worker that restarts a node which has started without its archive, once it is mounted."""
    folder_id = context.home.folder_id(context.config.started_with.images)
    since_ns = time.time_ns()

    async def poll() -> float:
        if context.archive.is_missing:
            was_mounted = partial(folder_id.was_mounted, since_ns)
            if not await trio.to_thread.run_sync(was_mounted, abandon_on_cancel=True):
                return POLL_S
            restart()
            log.info("archive_mounted")
        return UNTIL_WOKEN

    return Worker("archive_mount", poll, POLL_S, delay_s=POLL_S)
