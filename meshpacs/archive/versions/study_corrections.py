"""`StudyCorrections`: applies a correction of a study's patient, and notes its publication."""

from collections.abc import Iterable

from meshpacs.archive import deletion
from meshpacs.archive.context import Storage, on_index, on_storage
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.stored_corrections import applied_correction, stored_correction
from meshpacs.archive.versions import corrected_version, own_patient
from meshpacs.archive.versions.conflicts import remove_redundant, use_correction
from meshpacs.archive.versions.corrected_version import correct_patient, unused_rules
from meshpacs.archive.visibility import Visibility
from meshpacs.common.ids import Micros
from meshpacs.common.structs import Component


class StudyCorrections(Component):
    """The corrections of one archive. For worker threads."""

    _storage: Storage
    _visibility: Visibility

    of = on_index(stored_correction)
    applied = on_index(applied_correction)
    unused_rules = on_storage(unused_rules)
    use = on_storage(use_correction)
    use_own_patient = on_storage(own_patient.use_own_patient)

    def correct_patient(
        self, wanted: corrected_version.PatientCorrection, *, confirmed: bool = True
    ) -> corrected_version.CorrectedImages:
        """Correct a study's patient attributes. Unless it is confirmed, this is a dry run.

        Raises:
            LocalFault: the images have too many different patient attributes.
            MeshError: the disk is full or failing. Nothing was changed.
        """
        return (correct_patient if confirmed else corrected_version.preview_correction)(
            self._storage, wanted
        )

    def studies_to_relabel(self, among: Iterable[str] | None = None) -> set[str]:
        """The studies for which `use_own_patient` may have work."""
        issuers = self._visibility.issuers()
        with self._storage.index.reader() as con:
            return own_patient.studies_to_relabel(con, [issuers.node, *issuers.predecessors], among)

    def corrected_studies(self) -> set[str]:
        """The studies that have a correction, or had one."""
        return {
            uid for (uid,) in self._storage.index.fetch_all("SELECT study_uid FROM corrections")
        }

    def unpublished(self) -> tuple[tuple[str, Micros], ...]:
        """Studies whose correction was changed here, and when."""
        rows = self._storage.index.fetch_all(
            "SELECT study_uid, at_us FROM corrections WHERE NOT published"
        )
        return tuple((study_uid, Micros(at_us)) for study_uid, at_us in rows)

    def set_published(self, study_uid: str, at_us: Micros, *, whole: bool = True) -> None:
        """Note that the correction made at `at_us` has been published in signed notes.

        If `whole` is False, a part of the correction was too long for the notes and is missing from
        them.
        """

        def publish(tx: IndexTransaction) -> None:
            tx.con.execute(
                "UPDATE corrections SET published = ? WHERE study_uid = ? AND at_us = ?",
                (1 if whole else 2, study_uid, at_us),
            )
            remove_redundant(self._storage, tx, study_uid)

        self._storage.index.write(publish)

    def forget(self, study_uid: str) -> None:
        """Remove the correction of a study that is no longer in the archive."""
        self._storage.index.write(lambda tx: deletion.forget_correction(tx, study_uid))
