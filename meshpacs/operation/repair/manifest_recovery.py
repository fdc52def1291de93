"""Recovers the manifests that were lost with the index, and that the `OwnerRecord` lacked.

Without them other members cannot fetch this node's copies. Every member is asked, as an owner may
have deleted a study and kept its manifest. This node lists a study without any origin as its own
only when all have answered. Otherwise it would become a second owner, and the first could not erase
the study.

The record has no manifests of own studies that were deleted here. The lease table names those.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from functools import partial
from math import inf

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.ids import NodeId
from meshpacs.common.logger import log
from meshpacs.common.workers import RETRY, UNTIL_WOKEN, Worker
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.manifest import StudyManifests
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.member_requests import NoAnswer, ask_members
from meshpacs.node.service import NodeService

BATCH = 32
"""Studies in one request."""

RETRY_S = Backoff(2.0, 600.0)
"""Seconds until members that did not answer are asked again."""


def manifest_worker(node: NodeService) -> Worker:
    """The worker that gets all manifests back from the members, if the index was rebuilt."""
    step = partial(_recover, node, set())
    return Worker("manifest_recovery", step, UNTIL_WOKEN, retry_s=RETRY_S)


async def _recover(service: NodeService, asked: set[NodeId]) -> object:
    """Ask the members that are not in `asked` yet, and add those that answer."""
    context = service.context
    services = service.fetch_services
    erasures = service.erasures
    archive = context.archive
    executor = context.executor
    if not await executor.read(archive.manifests.may_be_lost):
        return None
    studies = await executor.read(archive.study_uids)
    members = [
        node
        for node, member in context.roster.members().items()
        if member.answers and node != context.node
    ]
    nodes = set(members) - asked
    ask = partial(_ask, services, sorted({*studies, *await service.copies.deleted_studies()}))
    found = await ask_members(
        context.connections, nodes, ask, inf, "manifests_not_received", is_large=True
    )
    if answered := {node for node in nodes if found[node] is not NoAnswer.SILENT}:
        asked |= answered
        await erasures.erased_copies.apply()  # some have waited for manifests
        service.absent_patients.worker.wake()
    if asked >= set(members) and service.note_exchange.is_current:
        for study in studies:
            if not erasures.is_erased(study):  # one by one, so that a stop need not wait long
                await executor.write(services.manifest_store.own.list_held, study)
        await executor.write(archive.manifests.note_complete)
        log.info("manifests_recovered", studies=len(studies), members=len(members))
        return None
    return RETRY


async def received_manifests(
    link: Link, studies: Sequence[str]
) -> AsyncGenerator[tuple[str, StudyManifests], None]:
    """Request a member's manifests of many studies, in batches."""
    client = BulkClient(link)
    for at in range(0, len(studies), BATCH):
        batch = studies[at : at + BATCH]
        for pair in zip(batch, await client.manifests(batch), strict=True):
            yield pair


async def _ask(services: FetchServices, studies: Sequence[str], link: Link) -> None:
    """Store a member's manifests of these studies."""
    async with aclosing(received_manifests(link, studies)) as manifests:
        async for study, received in manifests:
            if received.signed:
                await trio.to_thread.run_sync(_keep, services, link.peer, study, received)


def _keep(services: FetchServices, member: NodeId, study: str, received: StudyManifests) -> None:
    store = services.manifest_store
    store.own.recover(study, [(received, store.check(study, received, member))])
    store.keep(study, [received.signed])
