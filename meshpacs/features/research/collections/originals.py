"""`Originals`: finds the released studies whose originals were erased or given to another patient.

A source asks after every change in its archive or its notes. Reading each original would take
seconds, so only those are read that have changed in the index, or that a note withdraws.
"""

import threading
from collections.abc import Mapping

from meshpacs.common.ids import Digest
from meshpacs.common.structs import Component, replace
from meshpacs.deidentification.pseudonyms import Pseudonyms
from meshpacs.features.research.collections.cohorts import Cohorts
from meshpacs.features.research.collections.state import Offer, Original
from meshpacs.mesh.signed_notes.study_notes import WITHDRAWALS
from meshpacs.node.core.context import NodeContext
from meshpacs.node.signed_notes.store import NoteStore


class Originals(Component):
    """The originals of one collection. For worker threads."""

    _context: NodeContext
    _cohorts: Cohorts
    _notes: NoteStore

    def __post_init__(self) -> None:
        self._lock = threading.Lock()
        self._archive = self._context.archive
        self._transaction = -1
        self._unchanged: dict[str, tuple[Original, Digest]] = {}
        """The originals that were unchanged at the last check, with the digests that notes use."""

    def changed(self, offers: Mapping[str, Offer], key: bytes) -> list[str]:
        """The offered studies whose originals have changed."""
        with self._lock:
            self._trace(offers, key)
            self._forget_changed()
            return [
                u
                for u, offer in offers.items()
                if offer.original and self._differs(offer.original, key)
            ]

    def _trace(self, offers: Mapping[str, Offer], key: bytes) -> None:
        """Find the originals of studies that were released after the restored backup."""
        if key and any(offer.original is None for offer in offers.values()):
            for uid in self._context.archive.study_uids():
                offer = offers.get(Pseudonyms(key).uid(uid))
                if offer and offer.original is None and (now := self._cohorts.original(uid, key)):
                    # Nobody knows which erasures are older than the release.
                    offer.original = replace(now, notes=frozenset())

    def _forget_changed(self) -> None:
        archive = self._context.archive
        _, ended = archive.transactions
        if archive is not self._archive:
            self._unchanged.clear()
        for uid in archive.studies_since(self._transaction) if self._unchanged else ():
            self._unchanged.pop(uid, None)
        self._archive = archive
        self._transaction = ended

    def _differs(self, original: Original, key: bytes) -> bool:
        uid = original.study_uid
        notes = self._notes.table.notes
        known = self._unchanged.get(uid)
        if known and known[0] is original and not notes.about(known[1], *WITHDRAWALS):
            return False
        if self._cohorts.has_changed(original, key):
            return True
        self._unchanged[uid] = original, self._notes.digest(uid)
        return False
