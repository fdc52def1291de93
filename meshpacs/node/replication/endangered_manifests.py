"""`EndangeredManifests`: a restored owner reads an older member's manifests before sending its own.

Releases up to 0.5.0 keep only an origin's highest version. If the owner has forgotten the version
that such a member has, and has signed a higher one, the member would drop the only manifest that
lists some of its instances. Nobody could fetch those instances afterwards.
"""

from collections.abc import Callable

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.mesh.fetching.bulk_server import STALL_S
from meshpacs.mesh.fetching.manifest import FIRST_VERSION
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.node.core.context import NodeContext
from meshpacs.node.replication.forgotten_instances import OnRelisted, relist_forgotten

ANSWER_S = 0.75 * STALL_S
"""Seconds that the member has to answer. Its own request must not time out meanwhile."""


class EndangeredManifests(Component):
    _context: NodeContext
    _manifests: ManifestStore
    _was_restored: Callable[[], bool]
    _on_relisted: OnRelisted

    async def ask_first(self, member: NodeId, study_uid: str) -> None:
        """Relist the forgotten instances of a member that is about to get a study's manifests.

        A silent member gets the manifests anyway, as other holders would send them, too.
        `OwnStudies` reports the instances that no manifest lists then.
        """
        context = self._context
        if context.knows_competing_manifests(member) or not self._was_restored():
            return
        if await context.executor.read(self._has_several_versions, study_uid):
            await relist_forgotten(
                context, self._manifests, study_uid, member, self._on_relisted, ANSWER_S
            )

    def _has_several_versions(self, study_uid: str) -> bool:
        own = (
            manifest
            for manifest in self._manifests.kept(study_uid)
            if manifest.origin == self._context.node
        )
        return any(manifest.version > FIRST_VERSION for manifest in own)
