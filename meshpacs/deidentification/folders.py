"""De-identifies the files of a folder, without a node. A later run handles only the changes.

A patient is a Patient ID with its issuer. `--json` lists all files that were left out.
"""

import hashlib
import os
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from sqlite3 import Connection

import msgspec
import trio

from meshpacs import __version__
from meshpacs.common import disk
from meshpacs.common.errors import LocalFault, Reason, Refused
from meshpacs.common.limits import MAX_CONVERTED_BYTES
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Mutable, field
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.deidentification import store
from meshpacs.deidentification.jobs import Why
from meshpacs.deidentification.key_file import new_key, read_key, write_key
from meshpacs.deidentification.pseudonym_table import PseudonymRow, Sighting, table_rows
from meshpacs.deidentification.pseudonyms import Pseudonyms
from meshpacs.deidentification.review import FILE, Review, Workers, batches

SCOPE = ""


class Written(Mutable):
    """The result of de-identifying a folder."""

    written: int = 0
    unchanged: int = 0
    left_out: list[tuple[str, Why]] = field(default_factory=list)
    """The paths of originals that were left out, each with the reason."""


class Folders:
    """The originals, the folder for their de-identified copies, and the review."""

    def __init__(self, source: Path, target: Path, review: Path, workers: Workers) -> None:
        self._source = source.resolve()
        self._target = target.resolve()
        self._base = self._source if self._source.is_dir() else self._source.parent
        self._workers = workers
        self.review = Review(review.resolve(), workers)
        self._key = b""

    async def open(self, key_file: Path | None) -> bool:
        """Create the review or continue it. Returns whether the key is new.

        A key file that does not exist gets the review's key.

        Raises:
            LocalFault: the copies could be mixed with originals, or with what identifies them.
        """
        target = self._target
        folder = self.review.file.parent
        self._check_apart(key_file)
        with disk.disk_faults(target):
            has_files = target.exists() and any(target.iterdir())
            is_new = not self.review.file.exists()
            if is_new and folder.exists() and any(folder.iterdir()):
                raise LocalFault(f"{folder} has other files.", "Choose a new folder with --review.")
        not_ours = LocalFault(
            f"{target} has files that were not written with the review in {folder}.",
            "Choose an empty folder as OUT.",
        )
        if has_files and is_new:
            raise not_ours
        given = read_key(key_file) if key_file and key_file.exists() else None
        await self.review.create()

        def settle(con: Connection) -> tuple[bytes, bool]:
            if has_files and store.setting(con, "target") != os.fsencode(target):
                raise not_ours
            earlier = store.setting(con, "key")
            key = given or earlier or new_key()
            if has_files and key != earlier:
                raise LocalFault(
                    f"The files in {target} were made with another key.",
                    "Use that key, or an empty folder as OUT.",
                )
            if key_file and not given:
                write_key(key_file, key)
            store.set_settings(con, key=key, target=os.fsencode(target))
            con.execute("INSERT OR IGNORE INTO scopes (scope) VALUES (?)", (SCOPE,))
            return key, not (given or earlier)

        self._key, is_new_key = await self.review.do(settle)
        return is_new_key

    def _check_apart(self, key_file: Path | None) -> None:
        """Raise a `LocalFault` unless the copies lie apart from originals, review and key."""
        source = self._source
        target = self._target
        if target.is_relative_to(source) or source.is_relative_to(target):
            raise LocalFault(f"{source} and {target} overlap.", "Choose a separate folder as OUT.")
        for private in (self.review.file.parent, key_file):
            if private and private.resolve().is_relative_to(target):
                what = f"{private} identifies patients, and must not be in {target}."
                raise LocalFault(what, "Choose another place for it.")

    async def inspect(self) -> None:
        """Inspect the files that are new or have changed."""
        stamps = await trio.to_thread.run_sync(lambda: dict(self._stamps()))
        if not stamps:
            raise LocalFault(f"{self._source} has no files.", "Name a folder with DICOM files.")
        self.review.done = 0
        self.review.total = len(stamps)
        await self.review.do(_forget_series_without_people)
        await self.review.inspect(SCOPE, stamps, self._read)
        await self.review.find_text()
        await self.review.do(partial(store.set_settings, is_ready=True))

    async def pseudonyms(self) -> list[PseudonymRow]:
        """The table of pseudonyms.

        It includes originals that are gone, because their copies may still be in use.
        """

        def sightings(con: Connection) -> Iterator[Sighting]:
            query = "SELECT study, patient, name, birth_date FROM people ORDER BY study, name"
            for study, packed, name, born in con.execute(query):
                patient = msgspec.json.decode(packed, type=PatientId)
                yield Sighting(study, patient, name, born, _identity(patient, study))

        return await self.review.do(lambda con: table_rows(self._key, sightings(con)))

    def _stamps(self) -> Iterator[tuple[bytes, str]]:
        def refuse(error: OSError) -> None:
            raise LocalFault(f"{error.filename} cannot be read: {error.strerror}.")

        walk = os.walk(self._source, onerror=refuse)
        one = [(str(self._base), list[str](), [self._source.name])]
        for folder, below, names in walk if self._source.is_dir() else one:
            links = [name for name in below if Path(folder, name).is_symlink()]
            below[:] = sorted(name for name in below if not Path(folder, name, FILE).exists())
            for path in (Path(folder, name) for name in sorted(names + links)):
                try:
                    found = path.stat()
                    stamp = f"{found.st_size} {found.st_mtime_ns}"
                except OSError:
                    stamp = ""
                yield os.fsencode(path.relative_to(self._base)), stamp

    async def _read(self, name: bytes) -> tuple[str, Sequence[bytes]]:
        def read() -> tuple[str, Sequence[bytes]]:
            path = self._base / os.fsdecode(name)
            try:
                if not path.is_file():
                    raise Refused(Reason.UNREADABLE, f"{path} is not a file.")
                if path.stat().st_size > MAX_CONVERTED_BYTES:
                    raise Refused(Reason.TOO_LARGE, f"{path} is too large.")
                content = path.read_bytes()
            except OSError as error:
                raise disk.unreadable_source(error) from error
            meta = file_meta_of(content)
            return meta.transfer_syntax, [content[meta.offset :]]

        return await trio.to_thread.run_sync(read)

    async def write(self) -> Written:
        """Write the copies as the review says, and remove those that it now leaves out.

        Two people with one Patient ID are left out, because they would get one pseudonym.
        """
        result = Written()
        plans = await self.review.plans(SCOPE)
        shared = _shared_ids(await self.pseudonyms(), plans)
        jobs = list[tuple[store.Plan, store.Instance]]()
        for plan in plans:
            if why := plan.series.why or (Why.SHARED_ID if plan.patient in shared else None):
                for instance in plan.instances:
                    result.left_out.append((str(self._base / os.fsdecode(instance.name)), why))
                    if store.can_be_taken(plan.series):
                        with disk.disk_faults(self._target):
                            disk.remove_file(self._path(plan, instance), missing_ok=True)
            else:
                jobs += ((plan, instance) for instance in plan.instances)
        self.review.done = 0
        self.review.total = len(jobs)
        for batch in batches(jobs):
            rows = await self._workers.map(partial(self._write, result), batch)
            update = "UPDATE instances SET written = ? WHERE series = ? AND name = ?"
            await self.review.do(partial(_execute, update, rows))
        result.left_out.sort()
        return result

    async def _write(
        self, result: Written, job: tuple[store.Plan, store.Instance]
    ) -> tuple[str, str, bytes]:
        """Write a de-identified file unless it is up to date.

        Returns a note from which the next run can tell that it is.
        """
        plan, instance = job
        path = self._path(plan, instance)
        series = plan.series
        words = sorted(plan.ticked), sorted(plan.unticked or ())
        decided = (__version__, words, series.masks, series.is_checked)
        digest = hashlib.sha256(self._key + msgspec.json.encode(decided)).hexdigest()[:16]

        def note() -> str:
            found = path.stat() if path.exists() else None
            return f"{digest} {found and (found.st_size, found.st_mtime_ns)}"

        def write(file: bytearray) -> None:
            path.parent.mkdir(parents=True, exist_ok=True)
            with open(part := path.with_suffix(".part"), "wb", opener=disk.owner_only) as out:
                out.write(file)
            disk.replace_file(part, path)

        with disk.disk_faults(self._target):
            if instance.written == note():
                result.unchanged += 1
            else:
                patient = _patient(plan)
                file = await self.review.cleaned(
                    plan, self._key, patient, instance.name, self._read
                )
                await trio.to_thread.run_sync(write, file)
                result.written += 1
            self.review.done += 1
            return note(), series.id, instance.name

    def _path(self, plan: store.Plan, instance: store.Instance) -> Path:
        pseudonyms = Pseudonyms(self._key)
        study, series, uid = map(
            pseudonyms.uid, (plan.series.study_uid, plan.series.series_uid, instance.uid)
        )
        return self._target / pseudonyms.patient(_patient(plan)) / study / series / f"{uid}.dcm"


def _shared_ids(rows: Sequence[PseudonymRow], plans: Sequence[store.Plan]) -> set[PatientId]:
    """The IDs that have two birth dates in the originals. Another name alone may be a marriage."""
    present = {(plan.patient, plan.series.study_uid) for plan in plans}
    births: dict[PatientId, set[str]] = defaultdict(set)
    for row in rows:
        patient = PatientId(row.patient_id, row.issuer)
        is_present = any((patient, study_uid) in present for study_uid in row.study_uids)
        if is_present and row.birth_date and "two_people_one_id" in row.remarks:
            births[patient].add(row.birth_date)
    return {patient for patient, dates in births.items() if len(dates) > 1}


def _patient(plan: store.Plan) -> PatientId:
    return _identity(plan.patient, plan.series.study_uid)


def _identity(patient: PatientId, study_uid: str) -> PatientId:
    return patient if patient.number else PatientId(study_uid, "")


def _forget_series_without_people(con: Connection) -> None:
    """Forget the series that release 0.3.0 inspected, so that they are inspected again.

    The decisions about them are kept.
    """
    con.execute("DELETE FROM series WHERE why IS NULL AND id NOT IN (SELECT series FROM people)")


def _execute(statement: str, rows: Sequence[Sequence[object]], con: Connection) -> None:
    con.executemany(statement, rows)
