"""Packs a study's signed manifests together with the keys of their signers (PROTOCOL 15.8).

A browser can then verify them, knowing only the beginning of one clinic's NodeId.
"""

import zlib
from collections.abc import Collection, Mapping

from meshpacs.common.ids import MeshId, NodeId, short
from meshpacs.common.structs import Component, Frozen
from meshpacs.mesh.fetching.competing_manifests import read_stored
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.membership.keys import StatementChain
from meshpacs.mesh.protocol.codec import pack
from meshpacs.node.core.context import NodeContext


class _Signer(Frozen):
    name: str
    chain: StatementChain
    manifest: bytes
    """The signed manifest."""


class _SignedStudy(Frozen):
    mesh: MeshId
    signers: tuple[_Signer, ...]


class SignedManifests(Component):
    _context: NodeContext
    _store: ManifestStore

    async def packed(self, study_uid: str, series: Collection[str] = ()) -> bytes | None:
        """The manifests that list these series, or all of the study; compressed with zlib.

        Returns None while lost manifests are being recovered.
        """
        return await self._context.executor.read(
            self._pack, self._context.names(), study_uid, series
        )

    def _pack(
        self, names: Mapping[NodeId, str], study_uid: str, series: Collection[str]
    ) -> bytes | None:
        context = self._context
        if context.archive.manifests.may_be_lost():
            return None
        valid = self._store.signed(study_uid)  # also updates this node's own
        signers = []
        stored = context.archive.manifests.of(study_uid).items()
        versions = [
            (origin, manifest) for origin, (_, row) in stored for manifest in read_stored(row)
        ]
        for origin, manifest in versions:
            keys = context.roster.keys(NodeId(origin))
            is_listed = not series or any(uid.encode() in manifest for uid in series)
            if manifest in valid and keys is not None and is_listed:
                signers.append(
                    _Signer(names.get(keys.node, short(keys.node)), keys.chain, manifest)
                )
        return zlib.compress(pack(_SignedStudy(context.roster.mesh, tuple(signers))), 1)
