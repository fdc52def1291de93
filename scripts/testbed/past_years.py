"""Writes three years of work into the homes of nodes that are down.

Each old study has one image of 8 by 8 pixels, with its file, a signed manifest and a leased copy at
the hub. So it can be found, retrieved, fetched and erased like any other. Two things differ, to
save time: only the newest studies have words in the text index, and no storage proof becomes due.
"""

import hashlib
import os
import random
import sqlite3
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path

import msgspec

from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header, header_of, scan
from meshpacs.archive.index.writer import add_row
from meshpacs.common.ids import DAY_S, HOUR_S, SECOND, Digest, NodeId
from meshpacs.common.instances import InstanceEntry, content_root, leaf, study_root
from meshpacs.dataset.attributes import tag_of
from meshpacs.dataset.byte_stream import memory_reader
from meshpacs.mesh.fetching import manifest
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication import lease_schema, lease_totals
from meshpacs.mesh.replication.lease_table import LEASE_S, LeaseTable
from meshpacs.mesh.replication.presence import WEEK, hour_of_week
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from meshpacs.node.replication import archive_watcher, copy_store
from meshpacs.operation.backup.backup import note_made
from testbed.images import CT, EXPLICIT, FAMILIES, Study, data_set, small_image
from testbed.large_index import EXAMINATIONS

FIRST_STUDY = 1_000_000
"""The number of the oldest `Study`. The practices have received them in turn."""

PAST_S = 3 * 365 * DAY_S

OFFICE_DAYS, OFFICE_HOURS = range(5), range(7, 18)
"""Monday to Friday, in local time."""

TEXT_STUDIES = 500
"""The newest studies of each node, which a text search finds."""

NEVER_S = 2**32

COPIES_FILE = "copies.sqlite"


@dataclass(frozen=True, slots=True)
class _OldStudy:
    file: bytes
    header: Header
    entry: InstanceEntry
    received_s: int


def add_old_studies(practices: Sequence[Path], hub: Path, count: int) -> None:
    """Give the practices so many studies in all, and the hub a copy of each."""
    now_s = int(time.time())
    with ExitStack() as stack:
        holder, *owners = (_HomeWriter(home, stack) for home in (hub, *practices))
        for number in range(count):
            owner = owners[number % len(owners)]
            study = _old_study(number, count, now_s - DAY_S - PAST_S + PAST_S * number // count)
            signed = owner.sign_manifest(study)
            file = owner.add_rows(study, owner.node, signed)
            file.write_bytes(study.file)
            os.link(file, holder.add_rows(study, owner.node, signed))
            uid, entry = study.header.study_uid, study.entry
            leased = LeasedStudy(uid, owner.node, study_root([entry]), 1, entry.size_bytes)
            owner.leases.hold_own(leased, study.received_s)
            owner.leases.record(holder.node, now_s + LEASE_S, [(leased, (owner.node,))], now_s)
            holder.leases.hold_copy(leased, [owner.node], study.received_s)
        for writer in (holder, *owners):
            writer.finish(holder.node)


def _old_study(number: int, count: int, received_s: int) -> _OldStudy:
    """A patient has three studies on average, at any of the practices."""
    draw, study = random.Random(number), Study(FIRST_STUDY + number)
    patient = Study(FIRST_STUDY + draw.randrange(count // 3 + 1))
    modality, description = draw.choice(EXAMINATIONS)
    day = time.strftime("%Y%m%d", time.localtime(received_s))
    born = date(1935, 1, 1) + timedelta(patient.number * 7919 % 30_000)
    texts = {
        "PatientName": patient.name, "PatientID": patient.patient_id,
        "PatientBirthDate": f"{born:%Y%m%d}", "StudyDate": day, "SeriesDate": day,
        "StudyTime": f"{draw.choice(OFFICE_HOURS):02}{draw.randrange(60):02}00",
        "StudyID": str(study.number), "Modality": modality, "StudyDescription": description,
        "ReferringPhysicianName": draw.choice(FAMILIES),
    }  # fmt: skip
    file = small_image(study, {tag_of(keyword): text for keyword, text in texts.items()})
    data = data_set(file)
    header = header_of(scan(memory_reader(data), len(data), EXPLICIT, "latin-1").record)
    root = content_root(len(data), leaf(data))
    entry = InstanceEntry(header.sop_uid, CT, study.series_uid, modality, EXPLICIT, len(data), root)
    return _OldStudy(file, header, entry, received_s)


class _HomeWriter:
    """The databases of one home, each in a transaction that ends with the stack."""

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self._archive = Home(home).archive
        self._stored = read_stored_identity(Home(home))
        self._index = stack.enter_context(_transaction(self._archive / INDEX_FILE))
        self._copies = stack.enter_context(_transaction(home / COPIES_FILE))
        (self._changed,) = next(self._index.execute("SELECT ifnull(max(changed), 0) FROM studies"))
        self.node = self._stored.identity.node
        self.leases = LeaseTable(self._copies, self.node, 2)

    def sign_manifest(self, study: _OldStudy) -> bytes:
        uid, stored = study.header.study_uid, self._stored
        draft = manifest.draft(self.node, uid, [study.entry], roster_head=Digest(bytes(32)))
        body = manifest.write_body(draft)
        signature = stored.identity.sign(manifest.MANIFEST_CONTEXT, stored.mesh, body)
        return manifest.write_signed(manifest.SignedManifest(body, signature))

    def add_rows(self, study: _OldStudy, owner: NodeId, signed: bytes) -> Path:
        """Add a study to the index, and return the path at which its file belongs."""
        con, entry, own = self._index, study.entry, owner == self.node
        content = con.execute(
            "INSERT INTO contents (root, transfer_syntax, size_bytes, offset, fetched)"
            " VALUES (?, ?, ?, ?, ?)",
            (entry.root, EXPLICIT, entry.size_bytes, len(study.file) - entry.size_bytes, not own),
        ).lastrowid
        assert content is not None
        self._changed += 1
        add_row(IndexTransaction(con, self._changed), study.header, content, own=own, came_from="")
        arrived_us = study.received_s * SECOND
        con.execute("UPDATE instances SET arrived_us = ? WHERE content = ?", (arrived_us, content))
        row = study.header.study_uid, owner, manifest.FIRST_VERSION, signed
        con.execute("INSERT INTO manifests VALUES (?, ?, ?, ?)", row)
        folder = self._archive.joinpath("blobs" if own else "fetched", entry.root[:1].hex())
        folder.mkdir(exist_ok=True)
        return folder / BlobName(entry.root, EXPLICIT, fetched=not own).file

    def finish(self, holder: NodeId) -> None:
        """Note that replication has seen all studies, and that their copies are proved."""
        self._copies.execute(
            "INSERT OR REPLACE INTO proofs SELECT study_uid, ?, ? FROM studies", (holder, NEVER_S)
        )
        _keep_fact(self._copies, archive_watcher.POSITION, (self._changed, 0))


@contextmanager
def _transaction(file: Path) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(file)) as con, con:
        con.execute("PRAGMA synchronous = OFF")
        con.execute("PRAGMA temp_store = MEMORY")
        con.execute("PRAGMA cache_size = -400000")
        yield con


def _keep_fact(copies: sqlite3.Connection, name: str, value: object) -> None:
    copies.execute("INSERT OR REPLACE INTO facts VALUES (?, ?)", (name, msgspec.json.encode(value)))


def complete_indexes(home: Path) -> None:
    """Migrate and fill a home's indexes, which its node would do slowly in the background."""
    folder = Home(home).archive
    with Archive.open(folder, sync=lambda _: None, check=False) as archive:
        while archive.fill_new_attributes() or archive.index_terms():
            pass
        archive.text.pending()  # creates the file, or replaces one of another version
    with _transaction(archive.text.path) as con:
        con.execute("ATTACH ? AS archive", (str(folder / INDEX_FILE),))
        con.execute(
            "INSERT OR IGNORE INTO main.studies (study, study_uid, changed, instances, patient)"
            " SELECT study, study_uid, changed, instance_count, x'' FROM archive.studies"
            " WHERE study <= (SELECT max(study) FROM archive.studies) - ?",
            (TEXT_STUDIES,),
        )
    with Archive.open(folder, sync=lambda _: None, check=False) as archive:
        archive.text.catch_up()


def schema_digest() -> str:
    """A name for the schemas of this code's large databases. If it changes, homes are migrated."""
    described: list[object] = [lease_schema.SCHEMA, lease_totals.SCHEMA, copy_store.SCHEMA]
    with tempfile.TemporaryDirectory() as folder:
        with Archive.open(Path(folder), sync=lambda _: None) as archive:
            archive.text.pending()
        for file in (Path(folder, INDEX_FILE), archive.text.path):
            with _transaction(file) as con:
                described += con.execute("SELECT sql FROM sqlite_schema ORDER BY name")
                described += con.execute("PRAGMA user_version")
    return hashlib.sha256(repr(described).encode()).hexdigest()[:12]


def skip_downtime(home: Path, *, always_on: bool) -> None:
    """Let a node have kept its usual hours until now, so that it has nothing to catch up on.

    It also remembers a fresh backup on an absent disk: restricted studies need one.
    """
    now = int(time.time()) // HOUR_S
    shares = [0.0] * WEEK
    for hour in range(now, now + WEEK):
        local = time.localtime(hour * HOUR_S)
        if always_on or (local.tm_wday in OFFICE_DAYS and local.tm_hour in OFFICE_HOURS):
            shares[hour_of_week(hour)] = 1.0
    with _transaction(home / COPIES_FILE) as con:
        _keep_fact(con, "contacts", {"shares": shares, "last_hour": now})
    with _transaction(Home(home).archive / INDEX_FILE) as con:
        con.execute("DELETE FROM facts WHERE name = 'reread'")
    Home(home).backups.unlink(missing_ok=True)
    note_made(Home(home), home.with_name(f"{home.name}-backup"), now * HOUR_S * SECOND)
