"""`ManifestReader`: decodes signed manifests, verifies them, and leaves out erased instances.

An erasure withdraws an origin's manifests of a study up to one version (PROTOCOL 11.1). They are
ignored here, and the origin's next version lists only instances received after the erasure. Single
erased instances stay listed, so that the erasure can be stopped, and are left out when it is read.
Additions are withdrawn with the manifests of their owners, and not with their signer's.
"""

from collections.abc import Callable, Iterable
from hashlib import sha256

from meshpacs.common.cache import Cache, unchanging
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.mesh.fetching.manifest import (
    MANIFEST_CONTEXT,
    Manifest,
    SignedManifest,
    StudyManifests,
    read_body,
    read_signed,
    shares,
)
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.signed_notes.study_notes import Erasure

CACHED_ENTRIES = 10_000
"""Maximum entries of decoded manifests in the cache: enough for the studies of one user.

They take about 6 MB, at 574 bytes each (measured). With 50,000 a busy node's memory grew for hours.
"""

CACHED_S = 300.0
"""Seconds after which a manifest leaves the cache. Without this limit a node kept the
manifests of all studies that it had ever seen, and its memory grew for more than an hour."""


class VerifiedManifests(Frozen):
    """A holder's manifests of a study, verified."""

    manifests: tuple[Manifest, ...]
    """The manifests whose origins are members or former members."""
    held: tuple[InstanceEntry, ...]
    """The instances in the holder's archive."""
    unknown_origins: int = 0
    """Number of ignored manifests, whose origins are not in the roster."""


HolderAnswer = tuple[StudyManifests, VerifiedManifests]
"""A holder's manifests of a study, as they were received and as `check` has returned them."""


class ManifestReader(Component):
    """Reads the manifests of any origin. For worker threads."""

    _crypto: RosterCrypto
    erased: Callable[[str, NodeId], Erasure | None]
    """Returns the part of a study that an origin has erased."""

    def __post_init__(self) -> None:
        self._cache = Cache[Manifest](CACHED_ENTRIES, CACHED_S, unchanging)

    def read(self, packed: bytes) -> tuple[SignedManifest, Manifest]:
        signed = read_signed(packed)
        key = sha256(signed.manifest).digest()
        manifest = self._cache.get(key)
        if manifest is None:
            manifest = read_body(signed.manifest)
            self._cache.add(key, manifest, len(manifest.entries) + 1)
        return signed, manifest

    def decoded(self, signed: Iterable[bytes]) -> list[Manifest]:
        return [self.read(packed)[1] for packed in signed]

    def is_signed(self, manifest: Manifest, signed: SignedManifest) -> bool | None:
        """Whether a manifest has its origin's signature; None if the origin is unknown."""
        return self._crypto.ever_signed(
            manifest.origin, MANIFEST_CONTEXT, signed.manifest, signed.signature
        )

    def is_withdrawn(self, study_uid: str, origin: NodeId, version: int) -> bool:
        """Whether the origin has erased the instances that this version of its manifest lists."""
        erasure = self.erased(study_uid, origin)
        return erasure is not None and erasure.withdraws(version)

    def is_void(self, manifest: Manifest) -> bool:
        """Whether every share of a manifest is withdrawn."""
        return all(
            self.is_withdrawn(share.study_uid, share.origin, share.version)
            for share in shares(manifest)
        )

    def unerased(self, manifest: Manifest) -> Manifest:
        parts = [(share, self.erased(share.study_uid, share.origin)) for share in shares(manifest)]
        if all(erasure is None for _, erasure in parts):
            return manifest
        left = {
            entry
            for share, erasure in parts
            if erasure is None or not erasure.withdraws(share.version)
            for entry in share.entries
            if erasure is None or not erasure.covers(entry.sop_uid, entry.root)
        }
        return replace(
            manifest, entries=tuple(entry for entry in manifest.entries if entry in left)
        )
