"""Versions of one origin's manifest that count beside its newest (PROTOCOL 9.2).

A restored origin has forgotten its last versions, and uses their numbers again. The version with
the highest number may then lack instances that another one lists. Such a *competing* version counts
for those instances, and is stored with the newest until the origin signs one that joins both.
"""

from collections.abc import Callable, Container, Iterable, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Frozen, OmittedIfNone, replace
from meshpacs.mesh.fetching.manifest import Manifest, SignedManifest, read_signed, write_signed
from meshpacs.mesh.protocol.codec import pack, unpack

MAX_FORGOTTEN = 5_000
"""Maximum versions of one manifest that a restore is expected to lose. An erasure skips more."""

SKIPPED_BY_OLDER_ERASURES = 8
"""Versions that an erasure skips in releases up to 0.5.0."""

MAX_COMPETING = 8
"""Maximum stored competing versions of one manifest. Each takes a restore or an erasure."""


class _StoredManifest(Frozen):
    """A `SignedManifest` with a further field, which releases up to 0.5.0 ignore."""

    manifest: bytes
    signature: bytes
    competing: OmittedIfNone[tuple[bytes, ...]] = None


def write_stored(newest: bytes, competing: Sequence[bytes] = ()) -> bytes:
    """Encode an origin's signed manifests as one value for the archive."""
    signed = read_signed(newest)
    others = tuple(competing[:MAX_COMPETING]) or None
    return pack(_StoredManifest(signed.manifest, signed.signature, others))


def read_stored(stored: bytes) -> tuple[bytes, ...]:
    """The signed manifests in a value of the archive: the newest, then the competing versions."""
    found = unpack(_StoredManifest, stored)
    if not found.competing:
        return (stored,)
    return write_signed(SignedManifest(found.manifest, found.signature)), *found.competing


def newest_versions(manifests: Iterable[Manifest]) -> dict[NodeId, Manifest]:
    """Each origin's manifest with the highest version number; the first, if several have it."""
    newest: dict[NodeId, Manifest] = {}
    for manifest in manifests:
        if manifest.origin not in newest or manifest.version > newest[manifest.origin].version:
            newest[manifest.origin] = manifest
    return newest


def since_last_erasure(
    manifests: Sequence[Manifest], is_updated: Callable[[NodeId], bool]
) -> list[Manifest]:
    """Leave out the versions whose numbers suggest that an erasure has followed them.

    `is_updated` says whether an origin is known to run a release after 0.5.0.
    """
    oldest = {}
    for origin, newest in newest_versions(manifests).items():
        largest_gap = MAX_FORGOTTEN if is_updated(origin) else SKIPPED_BY_OLDER_ERASURES
        oldest[origin] = newest.version - largest_gap
    return [manifest for manifest in manifests if manifest.version >= oldest[manifest.origin]]


def competing_parts(
    manifests: Sequence[Manifest], held: Container[InstanceEntry] | None = None
) -> dict[Manifest, Manifest]:
    """A study's competing versions, each with its part that no newer manifest lists.

    If `held` is given, only those instances count. That tells a forgotten version from a former
    one, because an origin removes an instance from its manifest when the last copy is deleted.
    """
    newest = newest_versions(manifests)
    others = [manifest for manifest in manifests if manifest != newest[manifest.origin]]
    if not others:
        return {}
    listed = {entry.sop_uid for manifest in newest.values() for entry in manifest.entries}
    parts = {}
    for other in sorted(others, key=lambda manifest: -manifest.version):
        # Their new owner may have erased these series, which this version's marks do not show.
        given_away = _added_series(newest[other.origin]) - _added_series(other)
        entries = tuple(
            entry
            for entry in other.entries
            if entry.sop_uid not in listed and entry.series_uid not in given_away
            if held is None or entry in held
        )
        if entries:
            listed.update(entry.sop_uid for entry in entries)
            series = {entry.series_uid for entry in entries}
            marks = tuple(
                addition for addition in other.additions or () if addition.series_uid in series
            )
            parts[other] = replace(other, entries=entries, additions=marks or None)
    return parts


def counting_parts(
    manifests: Sequence[Manifest], held: Container[InstanceEntry] | None = None
) -> tuple[Manifest, ...]:
    """What counts of a study's manifests: the `newest_versions`, then the `competing_parts`."""
    return *newest_versions(manifests).values(), *competing_parts(manifests, held).values()


def joined(newest: Manifest, part: Manifest) -> Manifest:
    """A manifest with the entries and marks of one of its `competing_parts`. It is not signed."""
    marks = {
        addition.series_uid: addition
        for manifest in (part, newest)
        for addition in manifest.additions or ()
    }
    return replace(
        newest,
        entries=tuple(sorted((*newest.entries, *part.entries))),
        additions=tuple(marks[series] for series in sorted(marks)) or None,
    )


def _added_series(manifest: Manifest) -> set[str]:
    return {addition.series_uid for addition in manifest.additions or () if addition.owners}
