"""`PrefetchLinks`: both ends of the links that carry prefetches and repairs (PROTOCOL 9.7).

Nobody waits for either, so both ends pace them. Links for copies would not do for repairs: they
carry a cached study to nobody but its owner, and a member without replication refuses them.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from meshpacs.common.ids import NodeId
from meshpacs.compression.compressor import Codecs
from meshpacs.mesh.fetching.bulk_server import BulkServer
from meshpacs.mesh.protocol.messages import LinkPurpose, Prefetch
from meshpacs.mesh.transport.link import Link
from meshpacs.node.audit.messages import PREFETCH
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import noted_as
from meshpacs.node.outgoing.member_source import MemberSources


class PrefetchLinks:
    """Dials prefetch links, and serves those of other members, even if prefetch is off here."""

    def __init__(self, context: NodeContext, sources: MemberSources, codecs: Codecs) -> None:
        self._connections = connections = context.connections
        self._pacer = connections.pacer.for_prefetches()
        source_for = partial(sources.open, prefetch=True)
        # A server of its own, so that these links never keep a user's fetch out.
        self._server = BulkServer(
            context.roster.members, connections.report_fault, source_for, {}, codecs
        )
        context.requests.serve_opened(Prefetch, self._serve)

    @asynccontextmanager
    async def dial(self, holder: NodeId) -> AsyncIterator[Link]:
        """A link to a holder. Raises as `ConnectionManager.bulk`."""
        async with self._connections.bulk(holder) as link:
            with self._connections.pacer.prefetching():
                link.pace(self._pacer)
                await link.send(Prefetch())
                yield link

    async def _serve(self, link: Link) -> None:
        await link.receive()
        if link.purpose is LinkPurpose.BULK:
            with self._connections.pacer.prefetching(), noted_as(PREFETCH):
                link.pace(self._pacer)
                await self._server.serve(link, is_paced=True)
