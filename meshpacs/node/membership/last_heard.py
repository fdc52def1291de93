"""Stores when each member was last heard, so that absences are known after a restart."""

from typing import Annotated

import trio
from msgspec import Meta

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.workers import Worker, logged
from meshpacs.mesh.protocol.effects import Effect
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.node.core.context import NodeContext

NodeHex = Annotated[str, Meta(pattern="^([0-9a-f]{2})+$")]

WRITE_S = 600.0
"""Seconds between two writes, and so the maximum error of the times after a crash."""

NEW_MEMBER_S = 10.0
"""Seconds until the file is written after a member is heard for the first time."""


async def restore_last_heard(context: NodeContext) -> None:
    """Load the stored times into a new engine, if they can be read."""
    stored = JsonFile(context.home.last_heard, dict[NodeHex, Micros]).now
    times = {NodeId(bytes.fromhex(node)): unix_us for node, unix_us in stored.items()}
    if not times:
        return

    def restore(engine: Engine, now: Micros) -> list[Effect]:
        for node, unix_us in times.items():
            engine.failure_detector.heard(node, min(now, now + unix_us - context.clock.wall()))
        return []

    await context.engine_driver.tell(restore)


def last_heard_worker(context: NodeContext) -> Worker:
    """The worker that writes the times regularly."""
    written = set[str]()
    due_s = 0.0

    async def write_if_due() -> None:
        nonlocal written, due_s
        times = await _read_last_heard(context)
        if trio.current_time() >= due_s or not written.issuperset(times):
            await _write(context, times)
            written = set(times)
            due_s = trio.current_time() + WRITE_S

    return Worker("last_heard", write_if_due, NEW_MEMBER_S, delay_s=NEW_MEMBER_S)


async def write_last_heard(context: NodeContext) -> None:
    """Write when each present member was last heard. Errors of the disk are only logged.

    Raises:
        Unavailable: the node is stopping.
    """
    await _write(context, await _read_last_heard(context))


async def _read_last_heard(context: NodeContext) -> dict[str, Micros]:
    """When each present member was last heard, in Unix microseconds."""

    def read(engine: Engine, now: Micros) -> tuple[dict[str, Micros], list[Effect]]:
        last_heard = engine.failure_detector.last_heard
        heard = {node: last_heard(node) for node in context.roster.members()}
        since_us = context.clock.wall() - now
        return {node.hex(): at + since_us for node, at in heard.items() if at is not None}, []

    return await context.engine_driver.call(read)


async def _write(context: NodeContext, times: dict[str, Micros]) -> None:
    file = JsonFile(context.home.last_heard, dict[NodeHex, Micros])
    with logged("last_heard_not_written"):
        await trio.to_thread.run_sync(file.write, times, abandon_on_cancel=True)
