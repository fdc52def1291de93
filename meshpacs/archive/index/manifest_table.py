"""`ManifestTable`: the signed manifests in the index, one row for each study and origin."""

from meshpacs.archive.index.database import IndexDatabase, NewManifest, save_manifest
from meshpacs.common.structs import Component


class ManifestTable(Component):
    """Stores manifests as bytes. `mesh/fetching/manifest_store.py` decides which ones."""

    _index: IndexDatabase

    def of(self, study_uid: str) -> dict[bytes, tuple[int, bytes]]:
        """The latest manifest of each owner of a study: version and signed bytes."""
        rows = self._index.fetch_all(
            "SELECT origin, version, signed FROM manifests WHERE study_uid = ? ORDER BY origin",
            study_uid,
        )
        return {origin: (version, signed) for origin, version, signed in rows}

    def keep(
        self, study_uid: str, origin: bytes, version: int, signed: bytes, *, again: bool = False
    ) -> bool:
        """Store a signed manifest; see `save_manifest`."""
        manifest = NewManifest(origin, version, signed)
        return self._index.write(lambda tx: save_manifest(tx, study_uid, manifest, again=again))

    def remove(self, study_uid: str, origin: bytes, version: int) -> None:
        """Remove an owner's manifest of a study, up to this version."""
        self._index.execute(
            "DELETE FROM manifests WHERE study_uid = ? AND origin = ? AND version <= ?",
            study_uid,
            origin,
            version,
        )

    def may_be_lost(self) -> bool:
        """Whether manifests may have been lost with an earlier index."""
        return bool(self._index.fetch_one("SELECT 1 FROM facts WHERE name = 'unlisted'"))

    def note_complete(self) -> None:
        """Note that the lost manifests have been recovered."""
        self._index.execute("DELETE FROM facts WHERE name = 'unlisted'")
