"""`OfflinePriors`: stores the relabelled instances of an import while no node runs.

They get their original patient back. New ones are kept in undecided series, whose owners the node
seeks when it starts; see `local_ids/restored_instances.py`.
"""

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.writer import StoreOutcome, StoreResult
from meshpacs.archive.writers.instance_writer import InstanceWriter
from meshpacs.common.errors import Reason, Refused
from meshpacs.mesh.fetching.manifest import AddedSeries
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.node.core.home import Home
from meshpacs.node.core.init_join import read_stored_identity
from meshpacs.node.incoming.relabelled import RESTORER, Returned
from meshpacs.node.ownership.attribution import is_derived, is_image


class OfflinePriors:
    """For one thread at a time, while the home is locked."""

    def __init__(self, archive: Archive, home: Home) -> None:
        stored = read_stored_identity(home)
        crypto = RosterCrypto(stored.identity, stored.roster)
        self._archive = archive
        self._node = stored.identity.node
        self._manifests = ManifestStore(self._node, archive, crypto, stored.roster.head)

    def store(self, writer: InstanceWriter, returned: Returned) -> StoreResult | None:
        """Store a finished instance with its study's patient; None for a new acquisition.

        Raises:
            Refused: this clinic has erased or lost instances of the study.
        """
        assert writer.written is not None, "it is finished"
        header = writer.written.header
        entry = writer.written.entry
        if not returned.is_original and is_image(entry) and not is_derived(header.record):
            return None
        marks = self._archive.marks(header.study_uid, self._node)
        is_marked = header.series_uid in marks.added | marks.undecided
        is_here = bool(self._archive.entries_of(header.study_uid, [header.sop_uid]))
        if is_here and is_marked and returned.is_original:
            return StoreResult(StoreOutcome.UNCHANGED, entry, header.study_uid)
        if not is_marked:
            own_entries = self._archive.own_entries(header.study_uid)
            is_own = any(own.series_uid == header.series_uid for own in own_entries)
            if is_own or is_here:
                with writer.rewritten(returned.undo) as undone:
                    return undone.finish() or (undone.store() if is_own else undone.store_as_copy())
            self._mark_undecided(header)
        source = RESTORER if returned.is_original else ""
        with writer.rewritten(returned.undo_with_issuer or returned.undo, source) as undone:
            return undone.commit()

    def _mark_undecided(self, header: Header) -> None:
        """Only a running node knows its erasures, whose instances no new manifest may list."""
        here = {entry.sop_uid for entry in self._archive.study_entries(header.study_uid)}
        for manifest in self._manifests.stored(header.study_uid):
            listed = {entry.sop_uid for entry in manifest.entries}
            if manifest.origin == self._node and not listed <= here:
                what = "Instances of its study were erased or lost at this clinic."
                raise Refused(Reason.MISMATCH, what, "Start this node, and repeat the import.")
        self._manifests.mark(header.study_uid, [AddedSeries(header.series_uid, ())])
