"""`OldHome`: reads the home or backup of another node, which any release may have written."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from threading import Lock
from typing import Any, NamedTuple

from meshpacs.archive.file_import.other_archives import BACKUP_RECORD
from meshpacs.archive.index.instance_header import unpack
from meshpacs.archive.writers.restoring import SavedCorrection
from meshpacs.common.disk import sqlite_uri
from meshpacs.common.errors import Damaged, LocalFault, MeshError
from meshpacs.common.ids import Digest, Micros, NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen
from meshpacs.mesh.signed_notes.study_keys import SECRET_PURPOSE
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_identity
from meshpacs.node.patients.person import patient_id_in
from meshpacs.node.restrictions import table
from meshpacs.node.restrictions.unreleased import LISTED
from meshpacs.node.restrictions.views import Consent
from meshpacs.operation.backup.folder import INDEX, BackupFolder, open_index

UNKNOWN = NodeId(bytes(32))
"""The node id used for a home whose key cannot be read."""


class OldImage(NamedTuple):
    """A visible instance in the old index."""

    study_uid: str
    sop_uid: str
    own: bool
    arrived_us: Micros


class FormerList(Frozen):
    """The patients in `restrictions.json` or `opt-outs.json` of an old home, up to 0.3.0."""

    patients: tuple[table.Objection, ...] = ()
    lifted: tuple[PatientId, ...] = ()
    searched: tuple[str, ...] = ()


def read_former(path: Path) -> FormerList:
    return JsonFile(path, FormerList, "enter its patients again").now


class OldHome:
    """The decisions and the index of another node. For worker threads.

    Methods raise `Damaged` if a file cannot be read.
    """

    def __init__(self, folder: Path) -> None:
        self._home = Home(folder)
        self._backup = BackupFolder(folder)
        self._record = None
        self.node = UNKNOWN
        self.is_backup = (folder / BACKUP_RECORD).exists()
        if self.is_backup:
            self._record = self._backup.complete_record()
            self.node = NodeId(bytes.fromhex(self._record.node))
        else:
            with suppress(MeshError):  # a lost key is a reason to join again
                self.node = read_identity(self._home).node
        self._lock = Lock()
        self._index = self._open(self._home.folder / INDEX)

    def close(self) -> None:
        with self._lock:
            if self._index is not None:
                self._index.close()

    def _path(self, in_home: Path) -> Path | None:
        """The path of a file of the home; None if the file does not exist."""
        if self._record is None:
            return in_home if in_home.exists() else None
        digest = self._record.files.get(in_home.relative_to(self._home.folder).as_posix())
        if digest is not None and not self._backup.is_intact(digest):
            raise Damaged(
                f"{in_home.name} in the backup {self._backup.folder} is damaged.",
                "Use another backup.",
            )
        return None if digest is None else self._backup.files / digest

    def _open(self, in_home: Path) -> sqlite3.Connection | None:
        if (path := self._path(in_home)) is None:
            return None
        with _readable(in_home):
            if not Path(f"{path}-wal").exists():
                return open_index(path)
            return sqlite3.connect(sqlite_uri(path, "mode=ro"), uri=True, check_same_thread=False)

    def _rows(self, query: str, *values: object) -> list[Any]:
        with self._lock, _readable(self._home.folder / INDEX):
            return _select(self._index, query, values)

    def _read(self, file: Path, query: str, *values: object) -> list[Any]:
        if (con := self._open(file)) is None:
            return []
        with closing(con), _readable(file):
            return _select(con, query, values)

    def _decided(self, query: str, *values: object) -> list[Any]:
        return self._read(self._home.decisions, query, *values)

    @cached_property
    def notes(self) -> frozenset[bytes]:
        """The signed notes, not verified."""
        return frozenset(
            packed for (packed,) in self._read(self._home.notes, "SELECT signed FROM notes")
        )

    def key_secrets(self) -> set[bytes]:
        """The secrets from which the old node has derived its study keys."""
        rows = self._read(self._home.notes, "SELECT secret FROM key_secrets")
        secrets = {secret for (secret,) in rows}
        with suppress(MeshError):
            secrets.add(read_identity(self._home).secret_key(SECRET_PURPOSE))
        return secrets

    def study_keys(self) -> list[tuple[Digest, bytes]]:
        """Other signers' keys, each after the digest of its study."""
        return self._read(self._home.notes, "SELECT study, key FROM study_keys")

    @cached_property
    def unreleased(self) -> frozenset[str]:
        """The migrated studies that had to stay inside the clinic."""
        former = self._read(self._home.unreleased, "SELECT study_uid FROM unreleased")
        return frozenset(uid for (uid,) in (*former, *self._decided(LISTED)))

    @cached_property
    def confined(self) -> frozenset[str]:
        """Other clinics' studies that came with a question, and must go no further."""
        rows = self._decided("SELECT value FROM facts WHERE name = ?", table.CONFINED)
        return frozenset(value.split()[0] for (value,) in rows)

    @cached_property
    def consents(self) -> dict[PatientId, Consent]:
        return {consent.patient: consent for consent in table.read_consents(self._decided)}

    @cached_property
    def issuers(self) -> set[str]:
        """The Issuers of Patient ID that the old node has had since release 0.4.0."""
        rows = self._decided("SELECT value FROM facts WHERE name = ?", table.ISSUERS)
        return {issuer for (issuer,) in rows}

    def has_consent(self, study_uid: str) -> bool:
        ids = self.patients(study_uid)
        ids = [
            PatientId(patient.number, "") if patient.issuer in self.issuers else patient
            for patient in ids
        ]
        return bool(ids) and all(patient in self.consents for patient in ids)

    def requires_consent(self) -> bool:
        return bool(self._decided("SELECT 1 FROM facts WHERE name = ?", table.OPT_IN))

    def check_complete(self, own: Home) -> None:
        """Raise `LocalFault` if the old home has images in a bucket whose key this node lacks."""
        key = self._path(self._home.s3_key)
        own_key = own.s3_key
        if key is None or (self._record is not None and not self._record.without_s3):
            return
        with _readable(key):
            is_same = own_key.exists() and own_key.read_bytes() == key.read_bytes()
        if not is_same and self._rows("SELECT 1 FROM uploaded LIMIT 1"):
            raise LocalFault(
                f"{self._home.folder} lacks the images that are in its S3 bucket.",
                "Import a backup that has them. Or type its key with `meshpacs s3 key --enter`, "
                "repeat the import, and then run `meshpacs s3 move URL`.",
            )

    def objections(self, purpose: table.Purpose) -> list[table.Objection]:
        is_care = purpose is table.Purpose.CARE
        path = self._path(self._home.restrictions_file if is_care else self._home.opt_outs_file)
        former = read_former(path).patients if path else ()
        return [*former, *table.read_objections(self._decided, purpose).patients]

    def staff_decisions(self) -> list[Path | None]:
        """The files with the links between patients, the rejection notes, and the moves."""
        home = self._home
        return list(
            map(self._path, (home.patient_links_file, home.rejections_file, home.moves_file))
        )

    def study_uids(self) -> list[str]:
        return [uid for (uid,) in self._rows("SELECT DISTINCT study_uid FROM studies")]

    def patients(self, study_uid: str) -> list[PatientId]:
        rows = self._rows("SELECT record FROM studies WHERE study_uid = ?", study_uid)
        return [patient_id_in(unpack(record)) for (record,) in rows]

    def manifests(self, study_uid: str) -> list[bytes]:
        """The signed manifests of a study, not verified."""
        rows = self._rows("SELECT signed FROM manifests WHERE study_uid = ?", study_uid)
        return [signed for (signed,) in rows]

    def correction(self, study_uid: str) -> SavedCorrection | None:
        rows = self._rows(
            "SELECT correction, applies, came_from, at_us, published FROM corrections"
            " WHERE study_uid = ?",
            study_uid,
        )
        return SavedCorrection(*rows[0]) if rows else None

    def image(self, root: Digest) -> OldImage | None:
        """The visible instance with this content."""
        rows = self._rows(
            "SELECT study_uid, sop_uid, own, arrived_us FROM contents JOIN instances"
            " USING (content) JOIN series USING (series) JOIN studies USING (study) WHERE root = ?",
            root,
        )
        return OldImage(*rows[0]) if rows else None

    def is_inactive(self, root: Digest) -> bool:
        """Whether a content is an inactive version of an instance."""
        query = "SELECT 1 FROM contents JOIN conflicts USING (content) WHERE root = ?"
        return bool(self._rows(query, root))


def _select(con: sqlite3.Connection | None, query: str, values: tuple[object, ...]) -> list[Any]:
    try:
        return [] if con is None else con.execute(query, values).fetchall()
    except sqlite3.OperationalError as error:
        if "no such table" in str(error):  # an earlier release
            return []
        raise


@contextmanager
def _readable(path: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, sqlite3.Error) as error:
        raise Damaged(
            f"{path} cannot be read: {error}.",
            "Import a backup instead. Or move this file away: then decisions that only it has "
            "are lost.",
        ) from error
