"""Background work of a node, whose errors are logged and do not end it."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import structlog
import trio

from meshpacs.common.errors import MeshError

log = structlog.get_logger()


@contextmanager
def logged(event: str, **fields: object) -> Iterator[None]:
    """Log a `MeshError` as a warning, and continue after the block."""
    try:
        yield
    except MeshError as fault:
        log.warning(event, **fields, cause=fault.what)


async def repeat(work: Callable[[], Awaitable[object]], pause_s: float, failed: str) -> None:
    """Do work and pause, until cancelled. `failed` is the log event for an error."""
    while True:
        with logged(failed):
            await work()
        await trio.sleep(pause_s)
