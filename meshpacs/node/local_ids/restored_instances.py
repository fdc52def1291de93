"""`RestoredInstances`: finds the owners of relabelled instances that were passed on to this clinic.

Anybody can write the item that marks an instance as relabelled. So only a member's signature makes
the instance a copy, which the cache may drop. Until then this clinic keeps it in an undecided
series (PROTOCOL 11.11).
"""

from collections.abc import Collection, Mapping

from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, stripped_text
from meshpacs.mesh.fetching.manifest import MAX_OWNERS, AddedSeries, Owners, shares
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.node.core.context import NodeContext
from meshpacs.node.local_ids.relabelled import RESTORER
from meshpacs.node.ownership.ownership import Ownership


class RestoredInstances(Component):
    """For worker threads. No other clinic is asked."""

    _context: NodeContext
    _manifests: ManifestStore
    _ownership: Ownership

    def listed(self, study_uid: str, issuers: Collection[str]) -> dict[str, tuple[NodeId, int]]:
        """The origin and manifest version of each instance that another member has signed for.

        An undecided series counts only if its signer has one of the patient's `issuers`. Otherwise
        two clinics that have imported one CD could each rely on the other.
        """
        context = self._context
        foreign = set(issuers) - {context.config.config.issuer}
        issuing = {node for node, issuer in context.issuers().items() if issuer in foreign}
        found: dict[str, tuple[NodeId, int]] = {}
        for manifest in self._manifests.stored(study_uid):
            if manifest.origin == context.node:
                continue
            undecided = {mark.series_uid for mark in manifest.additions or () if not mark.owners}
            for share in shares(manifest):
                for entry in share.entries:
                    if manifest.origin in issuing or entry.series_uid not in undecided:
                        found[entry.sop_uid] = share.origin, share.version
        return found

    def withdrawn_by(self, study_uid: str) -> Owners:
        """The other owners of a study, if each of them has erased or restricted it."""
        owners = self._ownership.others(study_uid).versions
        is_withdrawn = all(self._manifests.is_withdrawn(study_uid, *owner) for owner in owners)
        return owners if is_withdrawn else ()

    def undecided(self, study_uid: str) -> dict[str, list[InstanceEntry]]:
        """A study's restored instances whose owner is unknown, by series."""
        archive = self._context.archive
        found: dict[str, list[InstanceEntry]] = {}
        if series := archive.marks(study_uid).undecided:
            senders = archive.senders(study_uid)
            for entry in archive.own_entries(study_uid):
                if entry.series_uid in series and senders.get(entry.sop_uid) == RESTORER:
                    found.setdefault(entry.series_uid, []).append(entry)
        return found

    def give_to_owners(self, study_uid: str) -> set[str]:
        """Make copies of the instances whose owners are known now; return the remaining series."""
        archive = self._context.archive
        waiting = self.undecided(study_uid)
        study = archive.study_patients([study_uid]).get(study_uid)
        if not waiting or study is None:
            return set()
        if owners := self.withdrawn_by(study_uid):  # with the results that came along
            marks = [AddedSeries(series, owners) for series in archive.marks(study_uid).undecided]
        else:
            issuers = {stripped_text(record, ISSUER_OF_PATIENT_ID) for record in study.records}
            marks = _signed_series(waiting, self.listed(study_uid, issuers))
        copies: set[str] = set()
        for mark in marks:
            entries = waiting.pop(mark.series_uid, [])
            copies.update(entry.sop_uid for entry in entries)
        if copies:
            # The marks come first: after a crash, the instances follow their owners as additions.
            self._manifests.own.mark(study_uid, marks)
            archive.note_copied(study_uid, copies)
            self._manifests.own.mark(study_uid, unlisted=copies)
        return set(waiting)


def _signed_series(
    waiting: Mapping[str, Collection[InstanceEntry]], listed: Mapping[str, tuple[NodeId, int]]
) -> list[AddedSeries]:
    """The waiting series whose instances are all `listed`, each with the origins that list them."""
    marks = []
    for series, entries in waiting.items():
        if all(entry.sop_uid in listed for entry in entries):
            # Sorting leaves each origin with its highest manifest version.
            versions = dict(sorted(listed[entry.sop_uid] for entry in entries))
            marks.append(AddedSeries(series, tuple(versions.items())[:MAX_OWNERS]))
    return marks
