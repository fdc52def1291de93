"""Reads the part of a study that this clinic has received, about which results are sent.

A co-owner's images and reports cause no result, unless this clinic has ordered the study. No result
is sent for a study that has one person under two unlinked Patient IDs. One without an order waits
for staff if another study with its ID is no certain prior, unless a further one has the same name.
"""

from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import Record, stripped_text, tag_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.query.reported_images import NO_IMAGES


class OwnStudy(Frozen):
    """The part of a study that this clinic has received."""

    uid: str
    records: tuple[Record, ...]
    """One record for each patient in the study, with corrections applied."""
    examined: tuple[StudyPatient, ...]
    """The patients of its images; none if only reports or notes are left."""

    @property
    def patient(self) -> StudyPatient:
        return patient_in(self.records[0])

    @property
    def patients(self) -> tuple[StudyPatient, ...]:
        """Those of its images, or else of its reports. After a restore, images may be copies."""
        return self.examined or tuple(map(patient_in, self.records))

    @property
    def accession(self) -> str:
        return self.text("AccessionNumber")

    def text(self, keyword: str) -> str:
        return stripped_text(self.records[0], tag_of(keyword))


async def own_study(context: NodeContext, study_uid: str) -> OwnStudy | None:
    """This clinic's part of a study; None if it has none, or only additions, or it is erased."""
    archive = context.archive

    def read() -> OwnStudy | None:
        entries = archive.owned_entries(study_uid)
        patients = archive.patients_of_instances([entry.sop_uid for entry in entries])
        records = tuple(record for record, _ in patients)
        images = {entry.sop_uid for entry in entries if entry.modality not in NO_IMAGES}
        examined = (patient_in(record) for record, uids in patients if images.intersection(uids))
        return OwnStudy(study_uid, records, tuple(examined)) if records else None

    return await context.executor.read(read)
