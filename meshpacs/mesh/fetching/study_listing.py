"""`StudyListing`: a study's instances according to its manifests, compared with the archive."""

from collections.abc import Callable, Collection

from meshpacs.common.instances import Content, InstanceEntry
from meshpacs.common.structs import Frozen
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.manifest import Manifest, shares, union
from meshpacs.mesh.fetching.manifest_store import contents_of
from meshpacs.mesh.fetching.selection import Selection


class StudyListing(Frozen):
    entries: tuple[InstanceEntry, ...]
    """The selected entries. Where manifests conflict, only the winning entry."""
    others: tuple[InstanceEntry, ...]
    """The selected contents that lost a conflict."""
    missing: set[tuple[str, Content]]
    """The contents of `entries` and `others` that are not in the archive."""
    stored: tuple[InstanceEntry, ...]
    """The visible instances of the whole study in the archive."""
    has_unlisted: bool
    """Whether the archive has instances that no manifest lists, as after an index rebuild."""


def list_study(
    services: FetchServices,
    selection: Selection,
    manifests: Collection[Manifest],
    can_fetch: Callable[[InstanceEntry], bool] = lambda _entry: False,
) -> StudyListing:
    """Merge a study's manifests, and apply its owners' corrections. For worker threads.

    Stored instances that no manifest lists are included, since they can be served. A prior that was
    passed on stands in for its owner's version, unless the caller `can_fetch` that.
    """
    archive = services.archive
    uid = selection.study_uid
    study = union(manifests)
    services.correct(uid, {share.origin for manifest in manifests for share in shares(manifest)})
    stored = archive.study_entries(uid)
    listed = {entry.sop_uid for entry in study.entries}
    unlisted = [entry for entry in stored if entry.sop_uid not in listed]
    entries = selection.of((*study.entries, *unlisted))
    if passed_on := _passed_on_series(manifests):
        here = {entry.sop_uid: entry for entry in stored if entry.series_uid in passed_on}
        entries = tuple(
            entry if can_fetch(entry) else here.get(entry.sop_uid, entry) for entry in entries
        )
    others = selection.of(entry for conflict in study.conflicts for entry in conflict.others)
    missing = contents_of({*entries, *others}.difference(stored))
    if missing:
        missing -= contents_of(stored)
        missing -= archive.inactive_versions(sop_uid for sop_uid, _ in missing)
    return StudyListing(entries, others, missing, stored, has_unlisted=bool(unlisted))


def _passed_on_series(manifests: Collection[Manifest]) -> set[str]:
    """The series whose receivers have given them to their owners: marks without entries."""
    found: set[str] = set()
    for manifest in manifests:
        if marked := {mark.series_uid for mark in manifest.additions or () if mark.owners}:
            found |= marked - {entry.series_uid for entry in manifest.entries}
    return found
