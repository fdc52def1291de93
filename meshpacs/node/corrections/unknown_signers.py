"""`UnknownSigners`: finds out whether the signer of a correction owns a part of its study.

Two clinics can receive images of one study, and never fetch them from each other. Then only the
signer's manifest shows the other clinic that the correction is valid.
"""

from collections.abc import Callable, Iterable

import trio

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.common.workers import RETRY, UNTIL_WOKEN, Worker
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.holder_manifests import ask_manifests


class UnknownSigners(Component):
    _context: NodeContext
    _manifests: ManifestStore
    _apply: Callable[[str], object]
    """Applies a study's correction notes, in a worker thread."""

    def __post_init__(self) -> None:
        self._pending: dict[NodeId, set[str]] = {}
        """By signer, the UIDs of the studies to ask about."""
        self._loop = trio.lowlevel.current_trio_token()
        self.worker = Worker("correction_signers", self._ask_all, UNTIL_WOKEN)

    def ask_soon(self, signers: Iterable[NodeId], study_uid: str) -> None:
        """Have these signers asked for their manifests of a study. Any thread may call this."""
        for signer in signers:
            self._loop.run_sync_soon(self._add, signer, study_uid)

    def _add(self, signer: NodeId, study_uid: str) -> None:
        self._pending.setdefault(signer, set()).add(study_uid)
        self.worker.wake()

    async def _ask_all(self) -> object:
        for signer in [*self._pending]:
            if signer not in self._context.other_archives() or await self._ask(signer):
                del self._pending[signer]
        return RETRY if self._pending else None

    async def _ask(self, signer: NodeId) -> bool:
        """Ask a signer about its pending studies; return whether it has answered for all."""
        context, uids = self._context, self._pending[signer]
        while uids:
            uid = uids.pop()
            if not await context.executor.read(context.archive.absent_studies, [uid]):
                if not await ask_manifests(context, self._manifests, uid, [signer], own=False):
                    uids.add(uid)
                    return False
                await context.executor.write(self._apply, uid)
        return True
