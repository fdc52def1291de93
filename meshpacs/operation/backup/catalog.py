"""`Catalog`: the images and manifests of each study in a backup.

The backup's copy of the index lists the images that the archive had at the last run. A second
database lists the *retained* ones: those that the archive had deleted, hidden or lost by then. It
keeps their index rows, because the images alone do not say who owns them.
"""

import sqlite3
import weakref
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from enum import StrEnum
from functools import cached_property
from pathlib import Path

from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index.instance_header import header_of, unpack
from meshpacs.archive.index.reader import image_of
from meshpacs.archive.writers.restoring import SavedCorrection, SavedInstance
from meshpacs.common.ids import SECOND, Digest, NodeId
from meshpacs.common.structs import Component, Frozen, Mutable, field, replace
from meshpacs.mesh.fetching.competing_manifests import counting_parts, read_stored
from meshpacs.mesh.fetching.manifest import Manifest, added_entries, read_body, read_signed, shares
from meshpacs.mesh.signed_notes.note_table import NoteTable
from meshpacs.mesh.signed_notes.study_notes import Act, Erasure, StudyNotes, notes_key, study_digest
from meshpacs.node.core.stored_identity import StoredIdentity
from meshpacs.operation.backup.folder import INDEX, BackupFolder, BackupRecord, open_index

NOTES = "notes.sqlite"

SCHEMA = """
CREATE TABLE images (
    study_uid, root, transfer_syntax, fetched, sop_uid, own, arrived_us, active, settled, number,
    came_from, survived, state, deleted, since_s, hidden, PRIMARY KEY (root, transfer_syntax)
) WITHOUT ROWID;
CREATE INDEX images_study ON images (study_uid);
CREATE TABLE manifests (study_uid, origin, version, signed, PRIMARY KEY (study_uid, origin));
CREATE TABLE corrections (study_uid PRIMARY KEY, correction, applies, came_from, at_us, published);
"""

Key = tuple[Digest, str]
"""Root and transfer syntax of a content."""


class ImageState(StrEnum):
    """An image's state in the archive when the backup was made."""

    PRESENT = "present"
    MISSING = "missing"
    """The image was gone without a recorded deletion or erasure."""
    DELETED = "deleted"
    HIDDEN = "hidden"
    ERASED = "erased"
    """An erasure, or another clinic's restriction, covers it, and the archive does not have it."""


class SavedImage(Frozen):
    """One image of a backup."""

    instance: SavedInstance
    survived: int = 0
    """The `Erasure.version` of this node's erasure after which it was received."""
    state: ImageState = ImageState.PRESENT
    deleted: bool = False
    """Whether the image was deleted before any erasure covered it."""
    since_s: int = 0
    """`BackupRecord.counted_s` of the first run that found it in this state."""
    hidden: str = ""
    """Its last path in the archive's folder `hidden/`."""

    @property
    def key(self) -> Key:
        return self.instance.name.root, self.instance.name.transfer_syntax


class SavedStudy(Mutable):
    """The images and manifests of one study in a backup."""

    uid: str
    images: dict[Key, SavedImage] = field(default_factory=dict)
    manifests: dict[bytes, tuple[int, bytes]] = field(default_factory=dict)
    """Version and signed manifest by origin."""
    correction: SavedCorrection | None = None

    def add_manifests(self, rows: Iterable[tuple[bytes, int, bytes]]) -> None:
        """Add manifests that are newer than those here, or have more competing versions."""
        for origin, version, signed in rows:
            known_version, known = self.manifests.get(origin, (0, b""))
            if (version, len(signed)) > (known_version, len(known)):
                self.manifests[origin] = version, signed

    def decoded_manifests(self) -> tuple[Manifest, ...]:
        """The study's manifests, as `ManifestStore.stored` returns them."""
        signed = (packed for _, row in self.manifests.values() for packed in read_stored(row))
        return counting_parts([read_body(read_signed(packed).manifest) for packed in signed])


def add_note_columns(con: sqlite3.Connection) -> None:
    """Extend the notes of a backup or a home from before 0.4.0, so that `NoteTable` reads them."""
    present = {name for _, name, *_ in con.execute("PRAGMA table_info(notes)")}
    for column in ("act TEXT", "signer BLOB", "studies INTEGER", "pending INTEGER"):
        if present and column.split()[0] not in present:
            con.execute(f"ALTER TABLE notes ADD COLUMN {column}")


class Decisions(Frozen):
    """The signed notes that decide which images of one node's backup are erased or restricted."""

    notes: StudyNotes
    identity: StoredIdentity

    @classmethod
    def read(cls, path: Path | None, identity: StoredIdentity) -> "Decisions":
        """Read a backup's copy of the notes, if it has one."""
        node = identity.identity.node
        con = sqlite3.connect(":memory:", check_same_thread=False)
        if path is not None:
            with closing(open_index(path)) as stored:
                stored.backup(con)
            add_note_columns(con)
        table: NoteTable = NoteTable(
            con,
            lambda note: node in table.notes.line_of(note.by),
            identity.roster.state.has_left,
        )
        weakref.finalize(table.notes, con.close)  # batches are read as they are needed
        return cls(table.notes, identity)

    @property
    def node(self) -> NodeId:
        return self.identity.identity.node

    def digest(self, study_uid: str) -> Digest:
        return study_digest(notes_key(self.identity.secret, self.identity.mesh), study_uid)

    def is_held(self, study_uid: str) -> bool:
        return bool(self.notes.holds(self.digest(study_uid)))

    def is_only_restricted(self, study_uid: str) -> bool:
        """Whether a study is at most restricted, not erased.

        Its owner may need a hidden copy back.
        """
        return all(
            erasure.note.act == Act.RESTRICT
            for erasure in self.notes.erasures(self.digest(study_uid))
        )

    def erasure(self, study_uid: str, origin: bytes) -> Erasure:
        """The withdrawn part of an origin's manifests."""
        return self.notes.erased(self.digest(study_uid), NodeId(origin)) or Erasure(0, 0)

    def erased(self, study: SavedStudy) -> set[Key]:
        """The images that are erased, or restricted to another clinic: no owner claims them."""
        if not self.notes.erasures(self.digest(study.uid)):
            return set()
        own = self.erasure(study.uid, self.node)
        manifests = study.decoded_manifests()
        added = {
            entry.sop_uid
            for manifest in manifests
            if manifest.origin == self.node
            for entry in added_entries(manifest)
        }
        claimed = {
            key
            for key, image in study.images.items()
            if image.instance.own and image.survived >= own.version
            if image.instance.sop_uid not in added
            if not (own.whole or own.covers(image.instance.sop_uid, key[0]))
        }
        for share in (share for manifest in manifests for share in shares(manifest)):
            erasure = self.erasure(study.uid, share.origin)
            if not erasure.withdraws(share.version):
                claimed |= {
                    (entry.root, entry.transfer_syntax)
                    for entry in share.entries
                    if not erasure.covers(entry.sop_uid, entry.root)
                }
        return study.images.keys() - claimed


class Catalog(Component):
    """The studies of one backup. Use `open_catalog`; one thread at a time may call it.

    A database is None if the backup lacks it, or if it is damaged.
    """

    index: sqlite3.Connection | None
    retained: sqlite3.Connection | None
    decisions: Decisions
    """The notes that the node had when the backup was made."""

    def __post_init__(self) -> None:
        self._databases = [
            database for database in (self.index, self.retained) if database is not None
        ]

    def study_uids(self, *, only_retained: bool = False) -> list[str]:
        """The studies of which the backup has images or manifests.

        Studies with inactive images come last, because of two images with the same UID the one that
        is restored first becomes visible.
        """
        uids: set[str] = set()
        for con, table in ((self.retained, "images"), (self.index, "studies")):
            if con is not None and not (only_retained and con is self.index):
                query = f"SELECT study_uid FROM {table} UNION SELECT study_uid FROM manifests"  # noqa: S608
                uids.update(uid for (uid,) in con.execute(query))
        inactive = () if only_retained else self._inactive[0]
        return [*sorted(uids.difference(inactive)), *sorted(inactive)]

    def count(self, *, only_retained: bool = False) -> int:
        """The number of images, by the databases' rows."""
        used = (
            "SELECT count(*) FROM contents c WHERE (EXISTS (SELECT 1 FROM instances WHERE content ="
            " c.content) OR EXISTS (SELECT 1 FROM conflicts WHERE content = c.content))"
        )
        index = self.index
        query = "SELECT DISTINCT root, transfer_syntax FROM images"
        keys = () if self.retained is None else self.retained.execute(query)
        count = sum(index is None or image_of(index, key) is None for key in keys)
        return (
            count if only_retained or index is None else count + index.execute(used).fetchone()[0]
        )

    def manifest_versions(self) -> Iterator[tuple[str, bytes, int]]:
        """Study, origin and version of all manifests."""
        for con in self._databases:
            yield from con.execute("SELECT study_uid, origin, version FROM manifests")

    def study_of(self, name: BlobName) -> str | None:
        """The study of an image; None if it is not listed."""
        key = name.root, name.transfer_syntax
        visible = (
            "studies JOIN series USING (study) JOIN instances USING (series)"
            " JOIN contents USING (content)"
        )
        for con, tables in ((self.index, visible), (self.retained, "images")):
            query = f"SELECT study_uid FROM {tables} WHERE root = ? AND transfer_syntax = ?"  # noqa: S608
            if con is not None and (row := con.execute(query, key).fetchone()):
                return str(row[0])
        return self._inactive[1].get(key)

    def study(self, uid: str) -> SavedStudy:
        """A study; empty if the backup has nothing of it."""
        study = SavedStudy(uid)
        images = (*self._retained_images(uid), *self._present_images(uid))
        study.images = {image.key: image for image in images}
        for con in self._databases:
            study.add_manifests(
                con.execute(
                    "SELECT origin, version, signed FROM manifests WHERE study_uid = ?", (uid,)
                )
            )
            row = con.execute(
                "SELECT correction, applies, came_from, at_us, published FROM corrections"
                " WHERE study_uid = ?",
                (uid,),
            ).fetchone()
            study.correction = study.correction or (row and SavedCorrection(*row))
        return study

    def _retained_images(self, uid: str) -> Iterator[SavedImage]:
        if self.retained is not None:
            for row in self.retained.execute("SELECT * FROM images WHERE study_uid = ?", (uid,)):
                survived, state, deleted, since_s, hidden = row[11:]
                instance = _instance(row[1:11])
                yield SavedImage(instance, survived, ImageState(state), deleted, since_s, hidden)

    def _present_images(self, uid: str) -> Iterator[SavedImage]:
        if self.index is None:
            return
        rows = self.index.execute(
            "SELECT root, transfer_syntax, fetched, sop_uid, own, arrived_us, 1, 0, content"
            " FROM studies JOIN series USING (study) JOIN instances USING (series)"
            " JOIN contents USING (content) WHERE study_uid = ?",
            (uid,),
        )
        erasure = self.decisions.erasure(uid, self.decisions.node)
        active = (_instance((*row, self._returned_by.get(row[3], ""))) for row in rows)
        for instance in (*active, *self._inactive[0].get(uid, ())):
            # An instance older than the erasure is here only because it was not hidden yet.
            is_newer = instance.arrived_us >= erasure.at_s * SECOND
            yield SavedImage(instance, erasure.version if is_newer else 0)

    @cached_property
    def _returned_by(self) -> dict[str, str]:
        """The senders of the instances that have returned after an erasure, by SOP Instance UID."""
        query = "SELECT 1 FROM sqlite_master WHERE name = 'returned_instances'"
        if self.index is None or not self.index.execute(query).fetchone():  # up to release 0.5.0
            return {}
        return dict(self.index.execute("SELECT sop_uid, came_from FROM returned_instances"))

    @cached_property
    def _inactive(self) -> tuple[dict[str, list[SavedInstance]], dict[Key, str]]:
        """The inactive versions by study, and the study of each."""
        by_study: dict[str, list[SavedInstance]] = {}
        studies: dict[Key, str] = {}
        query = (
            "SELECT root, transfer_syntax, fetched, sop_uid, own, arrived_us, 0, EXISTS"
            " (SELECT 1 FROM settled WHERE sop_uid = c.sop_uid AND root = a.root),"
            " content, came_from, record FROM conflicts c JOIN contents a USING (content)"
        )
        for row in () if self.index is None else self.index.execute(query):
            uid = studies[row[0], row[1]] = header_of(unpack(row[-1])).study_uid
            by_study.setdefault(uid, []).append(_instance(row[:-1]))
        return by_study, studies


def _instance(row: tuple) -> SavedInstance:  # type: ignore[type-arg]
    root, syntax, fetched, sop_uid, own, arrived_us, active, settled, number, came_from = row
    name = BlobName(root, syntax, bool(fetched))
    return SavedInstance(
        name, sop_uid, bool(own), arrived_us, bool(active), bool(settled), number, came_from
    )


def as_inactive(image: SavedImage) -> SavedImage:
    """The image as an inactive version, which another version has replaced."""
    return replace(image, instance=replace(image.instance, active=False, settled=True))


def write_study(con: sqlite3.Connection, study: SavedStudy) -> None:
    """Add a study to a database of retained images."""
    for image in study.images.values():
        kept = image.instance
        con.execute(
            f"INSERT OR REPLACE INTO images VALUES ({', '.join('?' * 16)})",  # noqa: S608
            (study.uid, *image.key, kept.name.fetched, kept.sop_uid, kept.own, kept.arrived_us,
             kept.active, kept.settled, kept.number, kept.came_from, image.survived,
             image.state.value, image.deleted, image.since_s, image.hidden),
        )  # fmt: skip
    con.executemany(
        "INSERT INTO manifests VALUES (?, ?, ?, ?)",
        [(study.uid, origin, *manifest) for origin, manifest in study.manifests.items()],
    )
    if study.correction is not None and study.images:
        con.execute(
            "INSERT INTO corrections VALUES (?, ?, ?, ?, ?, ?)", (study.uid, *study.correction)
        )


@contextmanager
def open_catalog(
    backup: BackupFolder, record: BackupRecord, identity: StoredIdentity
) -> Iterator[Catalog]:
    """Open those databases of a backup that are intact."""
    index, retained, notes = (
        backup.plain_file(digest) if digest and backup.is_intact(digest) else None
        for digest in (record.files.get(INDEX), record.retained, record.files.get(NOTES))
    )
    with ExitStack() as stack:
        opened = [
            None if path is None else stack.enter_context(closing(open_index(path)))
            for path in (index, retained)
        ]
        yield Catalog(opened[0], opened[1], Decisions.read(notes, identity))
