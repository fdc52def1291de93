"""`Ownership`: determines who owns a study, from signed manifests and notes (PROTOCOL 11.9).

A clinic owns the instances that it has received from outside the mesh, until it erases them or
hands them over. It does not matter where their bytes are.
"""

from collections.abc import Collection, Iterator, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.signed_notes.study_notes import parts_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.signed_notes.store import NoteStore


class Ownership:
    """The owners of studies, as far as their manifests are here. For worker threads."""

    def __init__(self, context: NodeContext, manifests: ManifestStore, notes: NoteStore) -> None:
        self._context = context
        self._manifests = manifests
        self._notes = notes

    def owner_of(self, origin: bytes) -> NodeId:
        """The owner of an origin's studies: the origin itself, or its successor. Any thread."""
        return self._notes.table.notes.line_of(origin)[-1]

    def is_ours(self, origin: bytes) -> bool:
        """Whether an origin is this node or one of its predecessors. For any thread."""
        return self._context.node in self._notes.table.notes.line_of(origin)

    def has_left(self, owner: NodeId) -> bool:
        """Whether an owner is retired or revoked. For any thread."""
        return self._notes.has_left(owner)

    def owns(self, study_uid: str) -> bool:
        """Whether this clinic owns instances of a study.

        A retired clinic remains an owner beside its successor, so that it removes nothing.
        """
        return any(self.is_ours(origin) for origin, _ in self._received(study_uid))

    def is_incomplete(self, study_uid: str) -> bool:
        """Whether this node has received instances of a study, and lacks others that it owns."""
        if not self._manifests.received(study_uid):
            return False
        here = {entry.sop_uid for entry in self._context.archive.study_entries(study_uid)}
        owned = self.parts(study_uid).get(self._context.node, ())
        return any(entry.sop_uid not in here for entry in owned)

    def origins(self, study_uid: str) -> dict[NodeId, tuple[InstanceEntry, ...]]:
        """The instances that each origin has received and that are not erased, sorted."""
        found: dict[NodeId, dict[str, InstanceEntry]] = {}
        for origin, entries in self._received(study_uid):
            listed = found.setdefault(origin, {})
            for entry in entries:
                listed.setdefault(entry.sop_uid, entry)
        return {origin: tuple(sorted(listed.values())) for origin, listed in found.items()}

    def parts(self, study_uid: str) -> dict[NodeId, tuple[InstanceEntry, ...]]:
        """Like `origins`, but by present owner. Restricted instances are included."""
        found: dict[NodeId, set[InstanceEntry]] = {}
        for origin, entries in self.origins(study_uid).items():
            found.setdefault(self.owner_of(origin), set()).update(entries)
        return {owner: tuple(sorted(found[owner])) for owner in sorted(found)}

    def erased_among(self, study_uid: str, sop_uids: Collection[str]) -> set[str]:
        """Those of a study's instances that an erasure of a part has left without an owner."""
        erasures = self._notes.table.notes.erasures(self._notes.digest(study_uid))
        if not any(parts_of(each.note) for each in erasures):
            return set()
        left = {entry.sop_uid for _, entries in self._received(study_uid) for entry in entries}
        return {*sop_uids} - left if left else set()  # without manifests, absence says nothing

    def restricting(self, study_uid: str) -> set[NodeId]:
        """The other clinics that have restricted a study: owners that send no manifest."""
        restrictions = self._notes.table.notes.restrictions(self._notes.digest(study_uid))
        signers = (each.note.by for each in restrictions)
        return {self.owner_of(signer) for signer in signers if not self.is_ours(signer)}

    def has_erased(self, origin: NodeId, study_uid: str, entries: Sequence[InstanceEntry]) -> bool:
        """Whether an origin that has restricted a study has erased these instances of it."""
        is_again = not self.is_restriction_erased(origin, study_uid)
        return not self._left(study_uid, origin, entries, version=0 if is_again else 1)

    def is_restriction_erased(self, origin: NodeId, study_uid: str) -> bool:
        """Whether an origin has erased a study since it last restricted it. For any thread."""
        notes = self._notes.table.notes.restrictions(self._notes.digest(study_uid))
        erasure = self._notes.erased(study_uid, origin, restricted=False)
        times = (each.note.at_s for each in notes if each.note.by == origin)
        return erasure is not None and erasure.at_s > max(times, default=0)

    def _received(self, study_uid: str) -> Iterator[tuple[NodeId, Sequence[InstanceEntry]]]:
        """Each origin with its instances, starting with this node's possibly unsigned ones."""
        node = self._context.node
        if entries := self._left(study_uid, node, self._manifests.received(study_uid)):
            yield node, entries
        for each in self._manifests.stored(study_uid):
            if entries := self._left(study_uid, each.origin, each.entries, each.version):
                yield each.origin, entries

    def _left(
        self, study_uid: str, origin: NodeId, entries: Sequence[InstanceEntry], version: int = 0
    ) -> Sequence[InstanceEntry]:
        """The entries of an origin that are not erased."""
        erasure = self._notes.erased(study_uid, origin, restricted=False)
        if erasure is None:
            return entries
        if erasure.whole or 0 < version <= erasure.version:
            return ()
        return [entry for entry in entries if not erasure.covers(entry.sop_uid, entry.root)]
