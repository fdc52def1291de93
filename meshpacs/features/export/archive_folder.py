"""`ArchiveFolder`: the folder into which a clinic exports its own studies.

    README.txt                                explains the folder, and whether the export has ended
    contents.csv, left-out.csv                a row for each study, and for each omission
    decisions.csv                             restrictions, consents and the like; see `import`
    REUSED/                                   a part for instances whose UID another one has, too
    PART0001/DICOMDIR, SHA256SUMS             of up to `MAX_PART_INSTANCES` files
    PART0001/DICOM/S0000001/SE000001/IM000001
    export.sqlite                             what is done, so that an export can continue

A study is written into `unfinished/`, read back, and then renamed. Only after that is it listed in
the database, from which all lists are made. Call all methods in worker threads, one at a time.
"""

import hashlib
import os
import sqlite3
import uuid
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import astuple

from meshpacs.common import decision_rows, disk
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.limits import MAX_PART_INSTANCES
from meshpacs.common.structs import Frozen
from meshpacs.common.table_files import csv_text, set_aside
from meshpacs.features.export.dicomdir import Record, write_dicomdir
from meshpacs.features.export.views import Omission, OmissionKind
from meshpacs.node.patients.views import StudyPatient

DATABASE = "export.sqlite"

SCHEMA = """
CREATE TABLE IF NOT EXISTS export (node BLOB NOT NULL, id TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS studies (
    number    INTEGER PRIMARY KEY,
    study_uid TEXT    NOT NULL UNIQUE, -- in REUSED, with a blank and a digest of the patient
    part      INTEGER NOT NULL,
    instances INTEGER NOT NULL,
    bytes     INTEGER NOT NULL,
    rows      BLOB,                    -- of contents.csv
    written   BLOB                     -- a `WrittenStudy`; NULL while its folder changes
);
CREATE INDEX IF NOT EXISTS studies_part ON studies (part, instances);
CREATE TABLE IF NOT EXISTS omissions (
    study_uid TEXT NOT NULL, kind TEXT NOT NULL, instances INTEGER NOT NULL, reason TEXT NOT NULL
);
CREATE INDEX IF NOT EXISTS omissions_study ON omissions (study_uid);
CREATE TABLE IF NOT EXISTS decision_tables (sha256 BLOB PRIMARY KEY); -- each decisions.csv written
"""

COLUMNS = (
    "patient_id", "issuer", "patient_name", "birth_date", "study_date", "description", "accession",
    "modalities", "study_uid", "owners", "restricted", "legal_hold",
)  # fmt: skip
"""The columns of contents.csv that the caller fills, after `folder`, `instances` and `bytes`."""

REUSED = 0
"""The number of the part `REUSED`."""

UNFINISHED = (
    "This export is not finished, and decisions.csv may be missing or outdated.\n"
    "Repeat `meshpacs export` to continue it.\n"
)

INCOMPLETE = "THIS EXPORT IS NOT COMPLETE. Studies that lack instances: {}. See left-out.csv.\n\n"

README = """\
DICOM studies of {clinic}, exported by meshpacs. Studies: {studies}. Instances: {instances}.

contents.csv   lists the studies and their folders.
left-out.csv   lists what is not here, and why. Rows: {omissions}.
decisions.csv  lists restrictions, opt-outs, consents, legal holds and links. Rows: {decisions}.
PART0001 ...   hold the DICOM files. Each part has its own DICOMDIR. Import all parts.
{reused}export.sqlite  lets meshpacs continue and update this export. Other programs do not need it.

To check a part, run this in its folder: sha256sum --check --quiet SHA256SUMS

The files are not encrypted. They do not say which patients have objected to sharing or research,
or which studies have a legal hold: carry decisions.csv over. `meshpacs import` does that.
"""

README_REUSED = """\
REUSED         holds images whose SOP Instance UID a device has also used in another study or for
               another patient. Give them new UIDs, or an archive may overwrite or drop images.
"""

Rows = Sequence[Sequence[str]]


class WrittenFile(NamedTuple):
    path: str
    """The path within the folder of its study."""
    sop_uid: str
    size: int
    sha256: bytes


class WrittenStudy(Frozen):
    state: bytes
    """A digest of its instances and its correction."""
    files: list[WrittenFile]
    patients: list[tuple[str, Record]]
    """For each patient, an identifying key and the patient's record with the study below it."""

    @property
    def size(self) -> int:
        return sum(file.size for file in self.files)


class Place(NamedTuple):
    part: int
    number: int

    @property
    def in_part(self) -> str:
        return f"DICOM/S{self.number:07}"

    @property
    def path(self) -> str:
        return f"{_part_name(self.part)}/{self.in_part}"


def _part_name(part: int) -> str:
    return "REUSED" if part == REUSED else f"PART{part:04}"


class ArchiveFolder:
    """An open folder. Use its methods within `faults`."""

    def __init__(self, path: Path, node: bytes) -> None:
        """Create the folder, or open an earlier export of this node.

        Raises:
            LocalFault: its parent is missing, or it has another export or files of the same names.
        """
        self.path = path
        self.unfinished = path / "unfinished"
        if not os.path.lexists(path.parent):
            raise LocalFault(f"There is no folder {path.parent}.", "Mount its disk, or create it.")
        disk.make_folder(path)
        if not (path / DATABASE).exists():
            tables = "contents.csv", "left-out.csv", decision_rows.FILE
            for name in ("README.txt", *tables, "unfinished", _part_name(1), _part_name(REUSED)):
                if os.path.lexists(path / name):
                    raise LocalFault(f"{path / name} already exists.", "Choose an empty folder.")
            (path / DATABASE).touch(0o600)
        # Network shares refuse SQLite's locks. Only this node writes here, one export at a time.
        address = disk.sqlite_uri(path / DATABASE, "nolock=1")
        self._con = sqlite3.connect(address, uri=True, check_same_thread=False)
        try:
            self._id = self._claim(node)
            disk.write_durably(path / "README.txt", UNFINISHED.encode())
        except BaseException:
            self._con.close()
            raise

    def _claim(self, node: bytes) -> uuid.UUID:
        """Create the tables if they are missing; returns the id of the export."""
        self._con.execute("PRAGMA secure_delete = ON")  # overwrites erased patients' names
        self._con.execute(disk.FULL_FLUSH)
        self._con.executescript(SCHEMA)
        with self._con:
            self._con.execute(
                "INSERT INTO export SELECT ?, ? WHERE NOT EXISTS (SELECT 1 FROM export)",
                (node, uuid.uuid4().hex),
            )
        writer, export_id = self._con.execute("SELECT node, id FROM export").fetchone()
        if writer != node:
            raise LocalFault(f"{self.path} has another node's export.", "Choose an empty folder.")
        return uuid.UUID(export_id)

    def close(self) -> None:
        with suppress(OSError):
            _remove(self.unfinished)
        self._con.close()

    # ------------------------------------------------------------ studies

    def find(self, study_uid: str) -> tuple[Place, WrittenStudy] | None:
        """A study that was written earlier."""
        row = self._con.execute(
            "SELECT part, number, written FROM studies WHERE study_uid = ? AND written NOT NULL",
            (study_uid,),
        ).fetchone()
        return None if row is None else (Place(*row[:2]), _unpacked(row[2]))

    def is_intact(self, place: Place, study: WrittenStudy, *, read: bool) -> bool:
        """Whether all files of a study have their sizes, and with `read` also their digests."""
        folder = self.path / place.path
        try:
            return all(
                (folder / file.path).stat().st_size == file.size
                and (not read or _digest_on_disk(folder / file.path) == file.sha256)
                for file in study.files
            )
        except OSError:
            return False

    def begin(self, study_uid: str, instances: int, *, is_reused: bool = False) -> Place:
        """Empty `unfinished`, and return the study's place: its earlier one, or else a new one."""
        _remove(self.unfinished)
        self.unfinished.mkdir()
        found = self._con.execute(
            "SELECT part, number FROM studies WHERE study_uid = ?", (study_uid,)
        ).fetchone()
        if found is not None:
            return Place(*found)
        part, filled, last = self._con.execute(
            "SELECT coalesce(max(part), 1), total(instances), (SELECT max(number) FROM studies)"
            " FROM studies WHERE part = (SELECT max(part) FROM studies WHERE part)"
        ).fetchone()
        if filled and filled + instances > MAX_PART_INSTANCES:
            part += 1
        return Place(REUSED if is_reused else part, (last or 0) + 1)

    def write_file(
        self, path: str, sop_uid: str, pieces: Iterable[bytes | memoryview]
    ) -> WrittenFile:
        """Write a file into `unfinished`, whole or not at all."""
        target = self.unfinished / path
        digest = hashlib.sha256()
        target.parent.mkdir(exist_ok=True)
        try:
            with open(target, "xb", opener=disk.owner_only) as file:
                for piece in pieces:
                    digest.update(piece)
                    file.write(piece)
                return WrittenFile(path, sop_uid, file.tell(), digest.digest())
        except BaseException:
            disk.remove_file(target, missing_ok=True)
            raise

    def verify(self, file: WrittenFile) -> None:
        """Make a file of `unfinished` durable, and read it back. Several threads may call it.

        Raises:
            Damaged: the disk returns other bytes.
        """
        with (self.unfinished / file.path).open("r+b") as opened:
            disk.sync_file(opened.fileno())
        if _digest_on_disk(self.unfinished / file.path) != file.sha256:
            raise Damaged(
                f"The disk of {self.path} returns different bytes from those written.",
                "Export to another disk.",
            )

    def add(self, study_uid: str, place: Place, study: WrittenStudy) -> None:
        """Move a verified study from `unfinished` to its place."""
        for folder in (*self.unfinished.iterdir(), self.unfinished):
            disk.sync_folder(folder)
        with self._con:
            self._con.execute(
                "REPLACE INTO studies VALUES (?, ?, ?, ?, ?, NULL, NULL)",
                (place.number, study_uid, place.part, len(study.files), study.size),
            )
        target = self.path / place.path
        _remove(target)
        disk.make_folder(target.parent)
        disk.replace_file(self.unfinished, target)
        disk.sync_folder(target.parent)
        packed = zlib.compress(msgspec.msgpack.encode(study), 1)
        self._con.execute("UPDATE studies SET written = ? WHERE number = ?", (packed, place.number))

    def describe(self, study_uid: str, rows: Rows) -> None:
        """Set a study's rows of contents.csv, and commit what `add` has begun."""
        with self._con:
            self._con.execute(
                "UPDATE studies SET rows = ?1 WHERE study_uid = ?2 AND rows IS NOT ?1",
                (msgspec.msgpack.encode(rows), study_uid),
            )

    def remove(self, study_uid: str) -> bool:
        """Mark a study for removal by `finish_part`; returns whether the folder has it."""
        with self._con:
            unlist = "UPDATE studies SET written = NULL WHERE study_uid = ?"
            return bool(self._con.execute(unlist, (study_uid,)).rowcount)

    def reused(self) -> list[str]:
        """The keys of the studies in `REUSED`."""
        query = "SELECT study_uid FROM studies WHERE part = ?"
        return [key for (key,) in self._con.execute(query, (REUSED,))]

    def patients(self) -> list[StudyPatient]:
        """The patient and the study of each row of contents.csv."""
        found = self._con.execute("SELECT rows FROM studies WHERE rows NOT NULL")
        rows = (row for (some,) in found for row in msgspec.msgpack.decode(some))
        at = COLUMNS.index("study_uid")
        return [StudyPatient(row[0], row[1], row[2], row[3], row[at]) for row in rows]

    def set_omissions(self, study_uid: str, omissions: Iterable[Omission]) -> None:
        with self._con:
            self._con.execute("DELETE FROM omissions WHERE study_uid = ?", (study_uid,))
            self._con.executemany(
                "INSERT INTO omissions VALUES (?, ?, ?, ?)",
                ((study_uid, row.kind, row.instances, row.reason) for row in omissions),
            )

    def forget_omissions(self) -> None:
        with self._con:
            self._con.execute("DELETE FROM omissions")

    # ------------------------------------------------------------ lists

    def parts(self) -> list[int]:
        return [part for (part,) in self._con.execute("SELECT DISTINCT part FROM studies")]

    def finish_part(self, part: int) -> None:
        """Remove a part's unlisted studies, and write its DICOMDIR and SHA256SUMS."""
        patients: dict[str, Record] = {}
        sums: list[str] = []
        studies = "SELECT number, written FROM studies WHERE part = ? ORDER BY number"
        for number, packed in self._con.execute(studies, (part,)).fetchall():
            place = Place(part, number)
            if packed is None:
                _remove(self.path / place.path)
                continue
            study = _unpacked(packed)
            sums += (f"{file.sha256.hex()}  {place.in_part}/{file.path}\n" for file in study.files)
            for patient, found in study.patients:
                patients.setdefault(patient, Record(found.content)).below += found.below
        folder = self.path / _part_name(part)
        if patients:
            uid = f"2.25.{uuid.uuid5(self._id, str(part)).int}"
            directory = write_dicomdir(list(patients.values()), uid)
            sums.append(f"{hashlib.sha256(directory).hexdigest()}  DICOMDIR\n")
            disk.make_folder(folder)
            disk.write_durably(folder / "DICOMDIR", directory)
            disk.write_durably(folder / "SHA256SUMS", "".join(sums).encode())
        else:
            _remove(folder)
        with self._con:
            self._con.execute("DELETE FROM studies WHERE part = ? AND written IS NULL", (part,))

    def finish(self, clinic: str, decisions: Sequence[decision_rows.Decision]) -> str:
        """Write the tables and the README, after `finish_part` of all parts.

        Returns the new name of decisions.csv if a user has edited it, or else an empty text.
        """
        edited = self._write_decisions(decisions)
        studies = self._con.execute("SELECT part, number, instances, bytes, rows FROM studies")
        self._write_table(
            "contents.csv",
            ("folder", "instances", "bytes", *COLUMNS),
            (
                (Place(part, number).path, str(instances), str(size), *row)
                for part, number, instances, size, rows in studies
                for row in msgspec.msgpack.decode(rows)
            ),
        )
        omissions = self._con.execute("SELECT * FROM omissions ORDER BY kind, study_uid")
        self._write_table(
            "left-out.csv",
            ("study_uid", "kind", "instances", "reason"),
            ((key.partition(" ")[0], kind, str(n or ""), why) for key, kind, n, why in omissions),
        )
        count, instances, omitted = self._con.execute(
            "SELECT count(*), total(instances), (SELECT count(*) FROM omissions) FROM studies"
        ).fetchone()
        text = README.format(
            clinic=clinic,
            studies=count,
            instances=int(instances),
            omissions=omitted,
            decisions=len(decisions),
            reused=README_REUSED if self.reused() else "",
        )
        listed = self._con.execute("SELECT study_uid, kind FROM omissions")
        if lacking := len({uid for uid, kind in listed if OmissionKind(kind).is_fault}):
            text = INCOMPLETE.format(lacking) + text
        disk.write_durably(self.path / "README.txt", text.encode())
        return edited

    def _write_decisions(self, decisions: Sequence[decision_rows.Decision]) -> str:
        file = self.path / decision_rows.FILE
        edited = ""
        rows = decision_rows.COLUMNS, *map(astuple, decisions)
        content = csv_text(rows, ",").encode("utf-8-sig")
        with self._con:
            digest = hashlib.sha256(content).digest()
            self._con.execute("REPLACE INTO decision_tables VALUES (?)", (digest,))
        written = {digest for (digest,) in self._con.execute("SELECT sha256 FROM decision_tables")}
        if file.exists() and _digest_on_disk(file) not in written:
            edited = set_aside(file)
        disk.write_durably(file, content)
        return edited

    def _write_table(self, name: str, titles: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
        # With the byte order mark, spreadsheets read UTF-8.
        with open(
            self.path / name, "w", encoding="utf-8-sig", newline="", opener=disk.owner_only
        ) as file:
            file.write(csv_text([titles], ","))
            file.writelines(csv_text([row], ",") for row in rows)
            file.flush()
            disk.sync_file(file.fileno())


@contextmanager
def faults(folder: Path) -> Iterator[None]:
    """Turn errors of the export's disk and database into a `MeshError`."""
    try:
        yield
    except PermissionError as error:
        raise LocalFault(
            f"The node may not write to {folder}.",
            "Give the node's user write access. A service cannot write below /home.",
        ) from error
    except (FileExistsError, NotADirectoryError) as error:
        raise LocalFault(f"{error.filename} is not a folder.", "Choose another place.") from error
    except (OSError, sqlite3.OperationalError) as error:
        raise disk.disk_fault(error, folder) from error
    except (sqlite3.DatabaseError, zlib.error, msgspec.DecodeError) as error:
        raise Damaged(
            f"{folder / DATABASE} is damaged.", "Check the disk, and export to an empty folder."
        ) from error


def _unpacked(packed: bytes) -> WrittenStudy:
    return msgspec.msgpack.decode(zlib.decompress(packed), type=WrittenStudy)


def _digest_on_disk(path: Path) -> bytes:
    """Hash a file from the disk, after dropping it from the page cache where possible."""
    with path.open("rb", buffering=0) as file:
        _drop_cached(file.fileno())
        digest = hashlib.file_digest(file, "sha256").digest()
        _drop_cached(file.fileno())  # the archive's index needs the cache more
    return digest


def _drop_cached(handle: int) -> None:
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(handle, 0, 0, os.POSIX_FADV_DONTNEED)


def _remove(folder: Path) -> None:
    with suppress(FileNotFoundError):
        disk.remove_folder(folder)
