"""Chooses one owner's version of a study whose owners list different contents for an instance.

Whole manifests are ranked, and not single instances, so that a series never mixes two versions.

Only replication fetches both versions. It stores the shown one first, so that the order of arrival
does not decide. For the same reason a version received here replaces a copy of another owner's.

A clinic that is no owner gets the patient that its search has listed, unless it stores the
other version or cannot reach the listed one. If both owners have identical files, its copy has no
Issuer of Patient ID. A confirmed match with either owner's patient gives the study a local ID.
"""

from collections.abc import Callable, Collection, Container

from meshpacs.common.instances import Content, InstanceEntry
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.manifest import Manifest, ManifestConflict, contents_of
from meshpacs.query.reported_images import NOT_READ


def version_rank(
    services: FetchServices,
    conflicts: Collection[ManifestConflict],
    stored: Collection[InstanceEntry],
    offered: Container[InstanceEntry],
    listed_version: Collection[InstanceEntry],
) -> Callable[[Manifest], tuple[int, ...]]:
    """Rank the owners' versions of the conflicting instances; the lowest rank is used.

    A version that is available whole comes first, so that an owner that is off stops no retrieval.
    Next come this clinic's own, the one that it shows already, and the one that it lists.
    """
    uids = {conflict.sop_uid for conflict in conflicts}
    shown = contents_of(stored)
    listed = contents_of(listed_version)
    here = shown | services.archive.versions.inactive(uids)

    def rank(manifest: Manifest) -> tuple[int, ...]:
        entries = [entry for entry in manifest.entries if entry.sop_uid in uids]
        not_offered = contents_of(entry for entry in entries if entry not in offered)
        is_unavailable = bool(not_offered - here)
        is_foreign = not services.is_ours(manifest.origin)
        contents = contents_of(entries)
        return is_unavailable, is_foreign, -len(contents & shown), -len(contents & listed)

    return rank


def patient_sample(
    manifests: Collection[Manifest],
    conflicts: Collection[ManifestConflict],
    stored: Collection[InstanceEntry],
    missing: Collection[tuple[str, Content]],
) -> InstanceEntry | None:
    """The winning version's smallest image, if instances that its owner lacks are missing."""
    winners = {conflict.winner for conflict in conflicts}
    if not winners or not winners.isdisjoint(stored):
        return None
    sample = min(winners, key=lambda entry: (entry.modality in NOT_READ, entry.size_bytes, entry))
    part = (entry for each in manifests if sample in each.entries for entry in each.entries)
    with_patient = {entry.sop_uid for entry in (*winners, *part)}
    return None if all(sop_uid in with_patient for sop_uid, _ in missing) else sample
