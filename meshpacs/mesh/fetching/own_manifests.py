"""`OwnManifests`: decides what this node's manifest of a study lists, and signs it (PROTOCOL 9.2).

The manifest lists the instances that this node received directly. A new version is signed when
somebody asks for it and there are new instances. Instances that were lost or deleted here stay in
it, because copies at other nodes can be fetched only while a manifest lists them. It also lists
fetched instances whose own manifest is lost everywhere (`operation/repair/manifest_recovery.py`).

A read-only disk takes no new manifest, so others cannot fetch the images added since the last one.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from threading import Lock
from typing import TypeVar

from meshpacs.archive.archive import Archive
from meshpacs.common.ids import SECOND, Digest, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Component, replace
from meshpacs.mesh.fetching.competing_manifests import competing_parts
from meshpacs.mesh.fetching.manifest import (
    MANIFEST_CONTEXT,
    AddedSeries,
    Manifest,
    SignedManifest,
    added_entries,
    contents_of,
    digest,
    draft,
    write_body,
    write_signed,
)
from meshpacs.mesh.fetching.manifest_reader import HolderAnswer, ManifestReader, VerifiedManifests
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.signed_notes.study_notes import Erasure

T = TypeVar("T")


class OwnManifests(Component):
    """This node's manifests. Call all methods in worker threads.

    New versions are signed by `_crypto` and contain the current `_roster_head`.
    """

    _node: NodeId
    _archive: Archive
    _crypto: RosterCrypto
    _roster_head: Callable[[], Digest]
    _reader: ManifestReader

    def __post_init__(self) -> None:
        self.lock = Lock()
        """Held while a version is created, so that no two versions get the same number."""

    def received(self, study_uid: str) -> tuple[InstanceEntry, ...]:
        """A study's instances that this node has received directly, since it last erased it."""
        erasure = self._reader.erased(study_uid, self._node) or Erasure()
        return self._archive.own_entries(study_uid, erasure.at_s * SECOND, erasure.version)

    def update(self, study_uid: str, former: tuple[int, bytes] | None) -> tuple[int, bytes] | None:
        """Sign a version after the `former` one if there are new instances. Hold the `lock`."""
        valid = self._valid(study_uid, former)
        listed = () if valid is None else valid.entries
        entries = {entry.sop_uid: entry for entry in (*listed, *self.received(study_uid))}
        if valid is None and not entries:  # an erased one counts again if the erasure is stopped
            return former
        newest = self._next_version(study_uid, former, entries.values())
        if newest is not None and newest != former:
            # Stored durably before anybody sees it, so that no version number is used twice.
            self._archive.manifests.keep(study_uid, self._node, *newest)
        return newest

    def mark(
        self,
        study_uid: str,
        added: Collection[AddedSeries] = (),
        *,
        own: Collection[str] = (),
        hidden: Collection[InstanceEntry] = (),
        unlisted: Collection[str] = (),
    ) -> None:
        """Mark series in this node's manifest durably, and unmark those that are its `own`.

        `hidden` are additions to list although they are not visible here. `unlisted` are the UIDs
        of instances that have turned out to be copies.
        """
        with self.lock:
            former = self._archive.manifests.of(study_uid).get(self._node)
            before = (self._reader.read(former[1])[1].additions if former else None) or ()
            marks = {
                addition.series_uid: addition
                for addition in (*before, *added)
                if addition.series_uid not in own
            }
            after = tuple(marks[series] for series in sorted(marks))
            if after == before and not (hidden or unlisted):
                return
            # A new mark must not bring back what was erased under the former one.
            erased = {
                addition.series_uid
                for addition in set(before) - set(after)
                if self._is_erased(study_uid, addition)
            }
            valid = self._valid(study_uid, former)
            listed = (
                entry
                for entry in (valid.entries if valid else ())
                if entry.series_uid not in erased
            )
            entries = {
                entry.sop_uid: entry for entry in (*listed, *hidden, *self.received(study_uid))
            }
            kept = (entry for entry in entries.values() if entry.sop_uid not in unlisted)
            newest = self._next_version(study_uid, former, kept, after)
            assert newest is not None, "it has or had marks"
            self._archive.manifests.keep(study_uid, self._node, *newest)

    def _is_erased(self, study_uid: str, series: AddedSeries) -> bool:
        return bool(series.owners) and all(
            version <= (self._reader.erased(study_uid, origin) or Erasure()).version
            for origin, version in series.owners
        )

    def withdraw(
        self,
        study_uid: str,
        removed: Collection[InstanceEntry],
        remove: Callable[[tuple[int, bytes] | None], T],
    ) -> T:
        """Remove instances from this node's manifest.

        `remove` gets the new version, or None if nothing changes. It must store that version and
        remove the instances in one transaction.
        """
        with self.lock:
            former = self.update(study_uid, self._archive.manifests.of(study_uid).get(self._node))
            valid = self._valid(study_uid, former)
            listed = () if valid is None else valid.entries
            newest = self._next_version(study_uid, former, set(listed).difference(removed))
            return remove(None if newest == former else newest)

    def list_held(self, study_uid: str) -> None:
        """Add to this node's manifest the fetched instances that no manifest lists any more.

        That makes this node an owner, so nothing is done if another origin is known.
        """
        with self.lock:
            stored = self._archive.manifests.of(study_uid)
            if stored.keys() - {self._node}:
                return
            former = stored.get(self._node)
            own = self._valid(study_uid, former)
            if own is not None and added_entries(own):
                return
            listed = contents_of(own.entries if own else ())
            listed |= contents_of(self._archive.own_entries(study_uid))
            held = self._archive.study_entries(study_uid)
            others = [entry for entry in held if (entry.sop_uid, entry.content) not in listed]
            if others:
                entries = (*(own.entries if own else ()), *others)
                newest = self._next_version(study_uid, former, entries)
                assert newest is not None, "it has entries"
                self._archive.manifests.keep(study_uid, self._node, *newest)

    def recover(self, study_uid: str, answers: Collection[HolderAnswer]) -> None:
        """Relist instances that this node's manifest lacks because its home was restored.

        Other nodes have manifests that it signed after the backup: newer, with the same number, or
        `overtaken`.
        """
        with self.lock:
            former = self._archive.manifests.of(study_uid).get(self._node)
            known = self._valid(study_uid, former)
            forgotten = self._forgotten_versions(known, answers)
            overtaken = [
                part for _, verified in answers for part in self.overtaken(study_uid, verified)
            ]
            if not (forgotten or overtaken):
                return
            newer = (self._valid(study_uid, version) for version in sorted(forgotten))
            listed = [manifest for manifest in (*overtaken, known, *newer) if manifest]
            # If several versions list one instance, the last of them counts.
            entries = {entry.sop_uid: entry for part in listed for entry in part.entries}
            results = tuple(root for part in listed for root in part.results or ())
            latest = max(forgotten, default=former)
            newest = self._next_version(
                study_uid, latest, entries.values(), _merged_marks(listed), results=results
            )
            assert newest is not None, "it has a former version"
            self._archive.manifests.keep(study_uid, self._node, *newest)

    def _forgotten_versions(
        self, known: Manifest | None, answers: Iterable[HolderAnswer]
    ) -> list[tuple[int, bytes]]:
        """This node's valid manifests at holders that are newer than `known`, or a fork of it.

        Each is returned as the archive stores it: its version, and the signed bytes.
        """
        forgotten = []
        for received, _ in answers:
            for packed in received.signed:
                signed, manifest = self._reader.read(packed)
                if manifest.origin != self._node or manifest == known:
                    continue
                if known is not None and manifest.version < known.version:
                    continue  # `overtaken` judges the lower versions
                if not self._reader.is_void(manifest) and self._reader.is_signed(manifest, signed):
                    forgotten.append((manifest.version, packed))
        return forgotten

    def overtaken(self, study_uid: str, theirs: VerifiedManifests) -> list[Manifest]:
        """The parts of a holder's copy that only lower versions of this node's manifest list.

        This node has forgotten those versions in a restore, and has signed more versions since.
        """
        if all(manifest.origin != self._node for manifest in theirs.manifests):
            return []
        known = self._valid(study_uid, self._archive.manifests.of(study_uid).get(self._node))
        if known is None:
            return []
        parts = competing_parts([known, *theirs.manifests], set(theirs.held)).values()
        return [
            part for part in parts if part.origin == self._node and part.version < known.version
        ]

    def _valid(self, study_uid: str, stored: tuple[int, bytes] | None) -> Manifest | None:
        """This node's stored manifest of a study; after its erasure only the additions, or None."""
        if stored is None:
            return None
        manifest = self._reader.read(stored[1])[1]
        erasure = self._reader.erased(study_uid, self._node)
        if erasure is None or stored[0] > erasure.version:
            return manifest
        added = added_entries(manifest)
        return replace(manifest, entries=added) if added else None

    def _next_version(
        self,
        study_uid: str,
        former: tuple[int, bytes] | None,
        entries: Iterable[InstanceEntry],
        marks: tuple[AddedSeries, ...] | None = None,
        results: tuple[Digest, ...] = (),
    ) -> tuple[int, bytes] | None:
        """A new signed version, or the former one if it has the same entries and no new `marks`."""
        wanted = tuple(sorted(entries))
        erasure = self._reader.erased(study_uid, self._node)
        withdrawn = 0 if erasure is None else erasure.version
        after: tuple[Manifest, Digest] | None = None
        if former is not None:
            signed, manifest = self._reader.read(former[1])
            if manifest.entries == wanted and manifest.version > withdrawn and marks is None:
                return former
            after = manifest, digest(signed.manifest)
        elif not wanted and not marks:
            return None
        newer = draft(self._node, study_uid, wanted, roster_head=self._roster_head(), after=after)
        if marks is not None:
            newer = replace(newer, additions=marks or None)
        if newer.version <= withdrawn:  # this home was restored; others know higher versions
            previous = newer.previous if after else digest(b"")
            newer = replace(newer, version=withdrawn + 1, previous=previous)
        return newer.version, self._sign(replace(newer, results=results))

    def _sign(self, manifest: Manifest) -> bytes:
        """Sign a manifest, with the marks of the programs' results among its entries."""
        results = {entry.root for entry in self._archive.program_results(manifest.entries)}
        if manifest.results:
            results |= set(manifest.results) & {entry.root for entry in manifest.entries}
        if results:
            # `additions` comes before `results`, so None would be written as msgpack's nil. The
            # script that verifies a shared study in the browser refuses nil, in older releases too.
            manifest = replace(manifest, additions=manifest.additions or ())
        body = write_body(replace(manifest, results=tuple(sorted(results)) or None))
        return write_signed(SignedManifest(body, self._crypto.sign(MANIFEST_CONTEXT, body)))


def _merged_marks(versions: Sequence[Manifest]) -> tuple[AddedSeries, ...]:
    """The series that these versions mark as additions, unless one lists them as its own."""
    marks = {mark.series_uid: mark for version in versions for mark in version.additions or ()}
    for version in versions:
        for series in _unmarked_series(version):
            marks.pop(series, None)
    return tuple(marks[series] for series in sorted(marks))


def _unmarked_series(manifest: Manifest) -> set[str]:
    marked = {addition.series_uid for addition in manifest.additions or ()}
    return {entry.series_uid for entry in manifest.entries} - marked
