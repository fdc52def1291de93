"""`RelabelledInstances`: recognises what a workstation stores into a prior under its local ID.

Stored as it is, such an instance would be a conflict or a second patient in another clinic's study.

A capture or derived image gets the prior's patient as long as the prior counts as the local
patient's, and keeps it if it comes again under another Patient ID. Newly acquired images, and those
of a migration, are stored as they are. A returned instance is acknowledged without waiting for
another clinic, and is not stored if the owner is known to have erased or restricted the study.
While its owner is unknown, its issuer is the item's Source of Previous Values.
"""

from functools import partial

import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.writers.instance_writer import InstanceWriter
from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import Record
from meshpacs.node.local_ids.local_labels import LocalLabels
from meshpacs.node.local_ids.relabelled import Relabelled, relabelling_of
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.query.mixed_studies import patient_of
from meshpacs.query.same_person import contradicts
from meshpacs.transcoding import relabelling


class RelabelledInstances(Component):
    """Call it in trio's worker threads. No other clinic is asked."""

    _archive: Archive
    _labels: LocalLabels
    _ownership: Ownership

    def recognise(self, writer: InstanceWriter, *, has_local_ids: bool) -> Relabelled | None:
        """Check a finished instance. `has_local_ids` is the option of the AE that has sent it."""
        assert writer.written is not None, "it is finished"
        if relabelled := relabelling_of(writer, has_local_ids=has_local_ids):
            return relabelled
        header = writer.written.header
        if has_local_ids and (patient := self._stored_patient(header, writer.written.came_from)):
            return Relabelled(partial(relabelling.with_patient, patient=patient), is_original=False)
        return None

    def _stored_patient(self, header: Header, sender: str) -> Record | None:
        """The patient in the files of an instance's study, if the instance has their label."""
        uid = header.study_uid
        sent = patient_of(header.record)
        study = self._archive.study_patients([uid]).get(uid)
        if study is None:  # its owner may have restricted it since the workstation got it
            owners = [owner for owner, _ in self._ownership.others(uid).versions]
            return trio.from_thread.run(self._labels.at_owners, sent, owners) if owners else None
        stored = {patient_of(record).number: record for record in study.records}
        if not stored.keys() - {sent.number}:
            return None
        for label in trio.from_thread.run(partial(self._labels.of_study, uid, local_only=True)):
            local = patient_of(label.local)
            if local.number == sent.number and not contradicts(local, sent):
                return stored.get(patient_of(label.stored).number)
        # A workstation keeps the label after an undo. Its resend must not count as a correction.
        if len(stored) == 1 and self._archive.senders(uid).get(header.sop_uid) == sender:
            return study.records[0]
        return None
