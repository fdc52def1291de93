"""Waiting for what threads, sockets and other nodes do, however slow the machine is."""

import inspect
from collections.abc import Callable
from typing import Any

import trio

HANG_S = 60
"""Ends a test that hangs. No rule depends on it."""


async def until(condition: Callable[[], Any], limit_s: float = HANG_S) -> Any:
    """Poll a function, which may be async, by trio's clock. Return its first true result."""
    pause_s = 0.005
    with trio.fail_after(limit_s):
        while True:
            result = condition()
            if inspect.isawaitable(result):
                result = await result
            if result:
                return result
            await trio.sleep(pause_s)
            pause_s = min(1.1 * pause_s, 0.05)  # long waits leave the processor to the nodes
