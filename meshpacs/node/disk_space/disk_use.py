"""Measures what fills the archive's disk."""

from meshpacs.archive.disk_use import DiskUse
from meshpacs.node.core.context import NodeContext
from meshpacs.node.replication.replicator import Replicator


async def measure_disk_use(context: NodeContext, copies: Replicator) -> DiskUse:
    """Sum the sizes in the index, which takes a moment in a large archive.

    Raises:
        MeshError: the disk is missing or failing.
    """
    archive = context.archive
    copies_bytes, cache_bytes = await copies.foreign_bytes()
    cache_waits_for = copies.cache_waits_for()

    def measure() -> DiskUse:
        stored = on_disk = archive.stored_bytes()
        if archive.s3.is_on:
            backlog = archive.s3.backlog()
            on_disk = backlog.waiting_bytes + backlog.cached_bytes
        used = archive.disk.used_bytes()
        on_disk = min(on_disk, used)
        # With a bucket or a compressing file system, all parts are taken to shrink alike.
        share = on_disk / max(stored, copies_bytes + cache_bytes, 1)
        copies_part, cache_part = int(share * copies_bytes), int(share * cache_bytes)
        return DiskUse(
            own_bytes=on_disk - copies_part - cache_part,
            copies_bytes=copies_part,
            cache_bytes=cache_part,
            other_bytes=used - on_disk,
            free_bytes=archive.disk.free_bytes(),
            cache_waits_for=cache_waits_for,
        )

    return await context.executor.read(measure)
