"""Pruning: decides how long a backup keeps the images that the archive's index does not list.

| the image | stays in the backup |
|---|---|
| is hidden in the archive, or has a legal hold | as long as that lasts |
| is erased | until the node has deleted it; if the node has lost it, for seven days |
| is restricted to another clinic | likewise, but for 30 days |
| was deleted | for 30 days |
| is missing for no recorded reason | always: after the loss of a disk it may be the only copy |
"""

import sqlite3
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path

from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index.instance_header import Header, scan_file
from meshpacs.archive.s3.bucket import object_id
from meshpacs.archive.writers.restoring import SavedInstance
from meshpacs.common.errors import Refused
from meshpacs.common.ids import DAY_S, SECOND
from meshpacs.common.limits import RECOVERABLE_S
from meshpacs.common.structs import Frozen, Mutable, field, replace
from meshpacs.mesh.fetching.manifest import shares
from meshpacs.mesh.signed_notes.study_notes import (
    STOPPABLE_S,
    Act,
    ErasureState,
    SignedNote,
    StudyNote,
    origin_of,
    part_name,
    parts_of,
)
from meshpacs.operation.backup import catalog
from meshpacs.operation.backup.coding import Undecryptable
from meshpacs.operation.backup.folder import (
    BackupFolder,
    BackupRecord,
    create_database,
    listed_images,
)

PLAUSIBLE_S = 8 * DAY_S
"""Longest time between two runs for which the clock is trusted. Many backups run once a week."""


def uptime() -> tuple[str, int]:
    """The id of this boot of the host, empty if it is unknown, and the seconds since."""
    boot = ""
    with suppress(OSError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    return boot, int(time.monotonic())


def with_time(record: BackupRecord, previous: BackupRecord) -> BackupRecord:
    """Count the time since the previous run, so that a clock jump cannot end a retention period.

    The time is measured by the host's uptime. The clock is used only after a reboot, and only if it
    is plausible.
    """
    boot, uptime_s = uptime()
    passed_s = (record.made_us - previous.made_us) // SECOND
    if boot and boot == previous.boot:
        passed_s = max(0, uptime_s - previous.uptime_s)
    elif not 0 <= passed_s <= PLAUSIBLE_S:
        passed_s = uptime_s if boot and previous.boot else 0
    return replace(record, boot=boot, uptime_s=uptime_s, counted_s=previous.counted_s + passed_s)


class MissingImage(Frozen):
    """An image that the backup has and the archive lacks."""

    study_uid: str
    fetched: bool
    """Whether the image came from another member."""


class Review(Mutable):
    """The pruning decisions of one backup run, which `write` makes.

    Invariant: an image is never removed merely because the archive lacks it. `write` only collects
    `removable` and `moves`. The caller applies them after the new record is durable, so that an
    interrupted run leaves the previous backup whole.
    """

    backup: BackupFolder
    previous: catalog.Catalog
    index: sqlite3.Connection
    """The new copy of the index."""
    decisions: catalog.Decisions
    hidden: Mapping[catalog.Key, str]
    """The paths of the images in the archive's folder `hidden/`."""
    now_s: int
    """`BackupRecord.counted_s` of this run."""
    missing: list[MissingImage] = field(default_factory=list)
    recoverable: int = 0
    """Deleted images that stay."""
    removable: list[Path] = field(default_factory=list)
    moves: dict[Path, Path] = field(default_factory=dict)

    def write(self, path: Path) -> None:
        """Write the database of retained images."""
        found = self._by_study()
        with closing(create_database(path)) as con:
            con.executescript(catalog.SCHEMA)
            for uid in sorted({*found, *self._lost_manifests()}):
                catalog.write_study(con, self._review(uid, found.get(uid, {})))
            con.commit()

    def _unlisted(self) -> Iterator[tuple[BlobName, Path]]:
        """The backup's images that the archive lacks."""
        store = self.backup.images(create=False)
        for fetched, subfolder, sizes in store.walk():
            listed = listed_images(self.index, subfolder, fetched)
            for file in sizes:
                name, size = listed.get(file) or (BlobName.parse(file, fetched=fetched), None)
                if name is not None and size is None:
                    yield name, store.path(name)
        yield from self.backup.removed_images()

    def _by_study(self) -> dict[str, dict[catalog.Key, tuple[BlobName, Path]]]:
        store = self.backup.images(create=False)
        found: dict[str, dict[catalog.Key, tuple[BlobName, Path]]] = {}
        for name, path in self._unlisted():
            key = name.root, name.transfer_syntax
            row = self._row("SELECT fetched FROM contents", key)
            if row and store.path(replace(name, fetched=bool(row[0]))).exists():
                self.removable.append(path)  # archive and backup have it in another folder
                continue
            uid = self.previous.study_of(name)
            if uid is None and (header := _header(self.backup, name, path)) is not None:
                uid = header.study_uid
            if (
                uid is not None
                and found.setdefault(uid, {}).setdefault(key, (name, path))[1] != path
            ):
                self.removable.append(path)  # the backup has it twice
        return found

    def _row(self, select: str, key: catalog.Key) -> tuple[int] | None:
        query = f"{select} WHERE root = ? AND transfer_syntax = ?"
        row: tuple[int] | None = self.index.execute(query, key).fetchone()
        return row

    def _lost_manifests(self) -> Iterator[str]:
        """Studies whose manifests the index has lost. They say who owns a study, wherever it is."""
        query = "SELECT 1 FROM manifests WHERE study_uid = ? AND origin = ? AND version >= ?"
        for uid, origin, version in self.previous.manifest_versions():
            if (
                not self.index.execute(query, (uid, origin, version)).fetchone()
                and version > self.decisions.erasure(uid, origin).version
            ):
                yield uid

    def _review(
        self, uid: str, files: Mapping[catalog.Key, tuple[BlobName, Path]]
    ) -> catalog.SavedStudy:
        """The retained part of a study. Its expired images are added to `removable`."""
        study = self.previous.study(uid)
        study.add_manifests(
            self.index.execute(
                "SELECT origin, version, signed FROM manifests WHERE study_uid = ?", (uid,)
            )
        )
        known = (
            (key, study.images.get(key) or _described(self.backup, *files[key])) for key in files
        )
        study.images = {key: image for key, image in known if image is not None}
        erased = self.decisions.erased(study)
        is_held = self.decisions.is_held(uid)
        for key, before in list(study.images.items()):
            name, path = files[key]
            image = self._updated(before, name, is_erased=key in erased)
            if not is_held and self._has_expired(study, image):
                self.removable.append(path)
                del study.images[key]
                continue
            study.images[key] = image
            is_missing = image.state is catalog.ImageState.MISSING
            if is_missing and not self._is_replaced(image):
                self.missing.append(MissingImage(uid, name.fetched))
            if image.state is catalog.ImageState.DELETED:
                self.recoverable += 1
            if not is_missing and path != self.backup.removed_path(name):
                self.moves[path] = self.backup.removed_path(name)
        return study

    def _updated(
        self, image: catalog.SavedImage, name: BlobName, *, is_erased: bool
    ) -> catalog.SavedImage:
        """An image with its present state."""
        deleted = image.deleted
        if image.key in self.hidden:
            state = catalog.ImageState.HIDDEN
        elif is_erased:
            state = catalog.ImageState.ERASED
        else:
            deleted = deleted or self._is_deleted(image.key)
            state = catalog.ImageState.DELETED if deleted else catalog.ImageState.MISSING
        if state is catalog.ImageState.DELETED and self._is_replaced(image):
            image = catalog.as_inactive(image)
        return replace(
            image,
            instance=replace(image.instance, name=name),
            state=state,
            deleted=deleted,
            since_s=image.since_s if state is image.state else self.now_s,
            hidden=self.hidden.get(image.key, image.hidden),
        )

    def _is_replaced(self, image: catalog.SavedImage) -> bool:
        query = "SELECT 1 FROM instances WHERE sop_uid = ?"
        return bool(self.index.execute(query, (image.instance.sop_uid,)).fetchone())

    def _is_deleted(self, key: catalog.Key) -> bool:
        # An index that release 0.2.0 opened last records deletions only until the next start.
        query = "SELECT 1 FROM sqlite_master WHERE name = 'deletions'"
        table = "deletions" if self.index.execute(query).fetchone() else "removed"
        is_lost = self._row("SELECT 1 FROM losses", key)
        return bool(self._row(f"SELECT 1 FROM {table}", key)) and not is_lost  # noqa: S608

    def _has_expired(self, study: catalog.SavedStudy, image: catalog.SavedImage) -> bool:
        uid = study.uid
        passed_s = self.now_s - image.since_s
        if image.state is catalog.ImageState.DELETED:
            return passed_s >= RECOVERABLE_S
        if image.state is not catalog.ImageState.ERASED:
            return False
        # A node that has lost its disk signs the same receipt, but has not recorded a deletion.
        notes = self.decisions.notes
        erasures = notes.erasures(self.decisions.digest(uid))
        if any(notes.state(erasure) is ErasureState.WAITING for erasure in erasures):
            return False
        if any(
            erasure.note.act == Act.WITHDRAW and erasure.note.number > time.time()
            for erasure in erasures
        ):
            return False  # their retention period has not ended
        is_final = self._is_final(erasures, study, image)
        period_s = RECOVERABLE_S if self.decisions.is_only_restricted(uid) else STOPPABLE_S
        return passed_s >= period_s or (is_final and self._is_deleted(image.key))

    def _is_final(
        self, erasures: Collection[SignedNote], study: catalog.SavedStudy, image: catalog.SavedImage
    ) -> bool:
        """Whether the erasure of an image is final at this node.

        It is if every origin has no erasure left to carry out here, owns only other images, or has
        had this image erased by an earlier erasure.
        """
        node = self.decisions.node
        sop_uid = image.instance.sop_uid
        names = {part_name(sop_uid), part_name(sop_uid, image.key[0])}

        def covers(note: StudyNote) -> bool:
            if parts := parts_of(note):
                return not names.isdisjoint(parts)
            return image.instance.arrived_us < note.at_s * SECOND

        carried_out = [erasure for erasure in erasures if self._was_carried_out(erasure)]
        pending = {origin_of(erasure.note) for erasure in erasures if erasure not in carried_out}
        if not carried_out:
            return not pending
        done = {origin_of(erasure.note) for erasure in carried_out if covers(erasure.note)}
        if image.instance.name.fetched:
            done.add(node)
        for origin in pending.intersection(study.manifests) - {node}:
            manifests = study.decoded_manifests()
            owned = (s for manifest in manifests for s in shares(manifest) if s.origin == origin)
            entries = (entry for share in owned for entry in share.entries)
            if all(entry.sop_uid != sop_uid for entry in entries):  # it owns other images
                done.add(origin)
        return pending <= done

    def _was_carried_out(self, erasure: SignedNote) -> bool:
        """Whether this node has deleted what an erasure covers."""
        notes = self.decisions.notes
        node = self.decisions.node
        if (receipt := notes.receipt(erasure, node)) is None:
            return False
        if receipt.note.act == Act.DELETED:
            return True
        # The newest receipt says "hidden" again while other images of the study are.
        if erasure.batch:  # its earlier receipts are not kept
            return erasure.note.at_s + STOPPABLE_S <= time.time()
        return any(receipt.note.by == node for receipt in notes.about(erasure.digest, Act.DELETED))


def _described(backup: BackupFolder, name: BlobName, path: Path) -> catalog.SavedImage | None:
    """An image that no index of the backup has listed, such as one of an interrupted run."""
    header = _header(backup, name, path)
    if header is None:
        return None
    arrived_us = path.stat().st_mtime_ns // 1000
    return catalog.SavedImage(SavedInstance(name, header.sop_uid, not name.fetched, arrived_us))


def _header(backup: BackupFolder, name: BlobName, path: Path) -> Header | None:
    """The header of an image; None if the file is damaged."""
    try:
        with backup.coding.open(path, object_id(name)) as file:
            return scan_file(file, "latin_1")[2]
    except (Refused, Undecryptable):
        return None
