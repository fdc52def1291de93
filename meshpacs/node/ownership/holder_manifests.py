"""Gets a study's manifests from its holders, as they name the owners."""

from collections.abc import Collection

import trio

from meshpacs.common.ids import NodeId
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.fetching.manifest_reader import VerifiedManifests
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import ask_members

MANIFESTS_S = 5.0
"""Seconds that holders have to send their manifests."""


async def ask_manifests(
    context: NodeContext,
    store: ManifestStore,
    study_uid: str,
    holders: Collection[NodeId],
    *,
    own: bool = True,
    within_s: float = MANIFESTS_S,
) -> dict[NodeId, VerifiedManifests]:
    """Store the holders' manifests; return those of each holder that has answered.

    Unless `own` is set, this node's own manifest is not stored: after a restore, it would make the
    study seem to have been deleted here.
    """

    async def ask(link: Link) -> VerifiedManifests:
        (received,) = await BulkClient(link).manifests([study_uid])

        def work() -> VerifiedManifests:
            verified = store.check(study_uid, received, link.peer)
            signed = [signed for signed in received.signed if own or not store.is_own(signed)]
            if own:
                store.own.recover(study_uid, [(received, verified)])
            store.keep(study_uid, [signed])
            return verified

        return await trio.to_thread.run_sync(work)

    found = await ask_members(context.connections, holders, ask, within_s, "holder_silent")
    return {node: answer for node, answer in found.items() if isinstance(answer, VerifiedManifests)}
