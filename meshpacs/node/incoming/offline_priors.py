"""`OfflinePriors`: stores the relabelled instances of an import while no node runs.

They get their original patient back. New ones are kept in undecided series, whose owners the node
seeks when it starts; see `local_ids/restored_instances.py`.
"""

import sqlite3
from contextlib import closing
from functools import lru_cache

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.writer import StoreOutcome, StoreResult
from meshpacs.archive.writers.instance_writer import InstanceWriter
from meshpacs.common.errors import PeerFault, Reason, Refused
from meshpacs.common.ids import NodeId
from meshpacs.mesh.fetching.manifest import FIRST_VERSION, AddedSeries, shares
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.signed_notes import study_notes
from meshpacs.mesh.signed_notes.note_table import NoteTable
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from meshpacs.node.local_ids.relabelled import RESTORER, Relabelled, withdrawn_prior
from meshpacs.node.ownership.attribution import is_derived, is_image


class OfflinePriors:
    """For one thread at a time, while the home is locked."""

    def __init__(self, archive: Archive, home: Home) -> None:
        stored = read_stored_identity(home)
        crypto = RosterCrypto(stored.identity, stored.roster)
        self._archive = archive
        self._node = stored.identity.node
        self._manifests = ManifestStore(self._node, archive, crypto, stored.roster.head)
        self._notes_file = home.notes
        self._notes_key = study_notes.notes_key(stored.secret, stored.mesh)
        self._has_left = stored.roster.state.has_left
        self._is_withdrawn = lru_cache(maxsize=256)(self._look_up_withdrawal)

    def store(self, writer: InstanceWriter, relabelled: Relabelled) -> StoreResult | None:
        """Store a finished instance with its study's patient; None for a new acquisition.

        Raises:
            Refused: this clinic has erased or lost instances of the study, or its owner has erased
                or restricted it.
        """
        assert writer.written is not None, "it is finished"
        header = writer.written.header
        entry = writer.written.entry
        if not relabelled.is_original and is_image(entry) and not is_derived(header.record):
            return None
        marks = self._archive.marks(header.study_uid, self._node)
        is_marked = header.series_uid in marks.added | marks.undecided
        is_here = bool(self._archive.entries_of(header.study_uid, [header.sop_uid]))
        if is_here and is_marked and relabelled.is_original:
            return StoreResult(StoreOutcome.UNCHANGED, entry, header.study_uid)
        own_entries = () if is_marked else self._archive.own_entries(header.study_uid)
        is_own = any(own.series_uid == header.series_uid for own in own_entries)
        is_new_prior = relabelled.is_original and not (is_own or is_here)
        if is_new_prior and self._is_withdrawn(header.study_uid):
            raise withdrawn_prior()
        if not is_marked:
            if is_own or is_here:
                with writer.rewritten(relabelled.undo) as undone:
                    return undone.finish() or (undone.store() if is_own else undone.store_as_copy())
            self._mark_undecided(header)
        source = RESTORER if relabelled.is_original else ""
        with writer.rewritten(relabelled.undo_with_issuer or relabelled.undo, source) as undone:
            return undone.commit()

    def _look_up_withdrawal(self, study_uid: str) -> bool:
        """Whether the stored notes say that each other owner has erased or restricted a study.

        The file is not opened as a `NoteStore`, which would replace a missing or damaged one: the
        node must find that out itself. It then drops a withdrawn prior when the notes arrive again.
        """
        if not self._notes_file.exists():
            return False
        try:
            with closing(sqlite3.connect(self._notes_file, isolation_level=None)) as con:
                notes = NoteTable(con, has_left=self._has_left).notes
                return self._is_withdrawn_in(notes, study_uid)
        except (sqlite3.Error, PeerFault):
            return False

    def _is_withdrawn_in(self, notes: study_notes.StudyNotes, study_uid: str) -> bool:
        study = study_notes.study_digest(self._notes_key, study_uid)
        versions: dict[NodeId, int] = {
            study_notes.origin_of(erasure.note): FIRST_VERSION
            for erasure in notes.erasures(study)
            if not study_notes.parts_of(erasure.note)
        }
        for manifest in self._manifests.stored(study_uid):
            for share in shares(manifest):
                if share.entries:
                    versions[share.origin] = max(share.version, versions.get(share.origin, 0))
        withdrawn = [
            (notes.erased(study, origin) or study_notes.Erasure()).withdraws(version)
            for origin, version in versions.items()
            if self._node not in notes.line_of(origin)
        ]
        return bool(withdrawn) and all(withdrawn)

    def _mark_undecided(self, header: Header) -> None:
        """Only a running node knows its erasures, whose instances no new manifest may list."""
        here = {entry.sop_uid for entry in self._archive.study_entries(header.study_uid)}
        for manifest in self._manifests.stored(header.study_uid):
            listed = {entry.sop_uid for entry in manifest.entries}
            if manifest.origin == self._node and not listed <= here:
                what = "Instances of its study were erased or lost at this clinic."
                raise Refused(Reason.MISMATCH, what, "Start this node, and repeat the import.")
        self._manifests.own.mark(header.study_uid, [AddedSeries(header.series_uid, ())])
