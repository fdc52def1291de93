"""`InstanceVersions`: finds and settles duplicates, which share a SOP Instance UID."""

from meshpacs.archive.context import Storage, on_index, on_storage
from meshpacs.archive.index import reader as index_reader
from meshpacs.archive.index.undecided import (
    copies_with_versions,
    studies_in_conflict,
    studies_with_other_values,
)
from meshpacs.archive.versions import new_pixels, two_ids
from meshpacs.archive.versions.active_version import (
    follow_manifests,
    list_versions,
    remove_versions,
    use_versions,
    version_pairs,
)
from meshpacs.archive.versions.comparison import has_other_patient_id
from meshpacs.archive.versions.conflicts import correct_resent_studies, reused_uids, settle_old
from meshpacs.common.structs import Component


class InstanceVersions(Component):
    """The operations on one archive's duplicates. The files that implement them document them."""

    _storage: Storage

    studies = on_storage(list_versions)
    pairs = on_index(version_pairs)
    conflicts = on_index(index_reader.conflicts)
    inactive = on_index(index_reader.inactive_versions)
    newer = on_index(new_pixels.newer_versions)
    is_replaced = on_storage(new_pixels.is_replaced)
    copies_with_versions = on_index(copies_with_versions)
    studies_in_conflict = on_index(studies_in_conflict)
    studies_with_other_values = on_index(studies_with_other_values)
    reused_uids = on_index(reused_uids)
    has_other_patient_id = on_storage(has_other_patient_id)
    settle_old_conflicts = on_storage(settle_old)
    use = on_storage(use_versions)
    remove = on_storage(remove_versions)
    two_ids_in = on_storage(two_ids.two_ids_in)
    settle_two_ids = on_storage(two_ids.settle_two_ids)
    follow_manifests = on_storage(follow_manifests)
    correct_resent_studies = on_storage(correct_resent_studies)
