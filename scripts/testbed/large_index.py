"""Writes the index of an archive with millions of instances or studies, without their files."""

import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import date, timedelta
from pathlib import Path

from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import MODALITY, header_of, scan
from meshpacs.archive.index.reader import entries
from meshpacs.archive.index.writer import add_row
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import Digest, NodeId
from meshpacs.dataset.attributes import tag_of
from meshpacs.dataset.byte_stream import memory_reader
from meshpacs.mesh.fetching import manifest
from testbed.images import CT, EXPLICIT, FAMILIES, SMALL_SIDE, Study, data_set, slices, stock

MODALITIES = ("CT", "CT", "CT", "CT", "CT", "MR", "MR", "MR", "US", "XA")
"""The modalities of ten studies."""

STUDY_US = 6_000_000_000
"""Time between two studies: a hundred minutes, so that 50,000 are received within ten years."""

EXAMINATIONS = (
    ("CT", "CT chest"), ("CT", "CT head"), ("CR", "Chest PA"), ("CR", "Knee left"),
    ("MR", "MR lumbar spine"), ("US", "Abdomen"), ("MG", "Screening"), ("DX", ""),
)  # fmt: skip

RARE = {
    "PatientName": "Zyrkowski^Wanda", "PatientID": "X7701", "AccessionNumber": "Q9301",
    "StudyDescription": "Sialography",
}  # fmt: skip
"""The values that `add_studies` gives to the studies with the numbers up to `RARE_STUDIES`."""

RARE_STUDIES = 5


def write_index(folder: Path, studies: int, instances: int) -> None:
    """Write an index of so many studies, each with one series of so many instances.

    A node starts and answers queries with it like one that has stored them. But it finds out in the
    background that the files are missing, and removes the instances little by little.
    """
    Archive.open(folder, sync=lambda _: None).close()
    began_us = wall_us() - studies * STUDY_US
    with closing(sqlite3.connect(folder / INDEX_FILE, isolation_level=None)) as con:
        con.execute("PRAGMA journal_mode = OFF")
        con.execute("PRAGMA synchronous = OFF")
        con.execute("BEGIN")
        for number in range(studies):
            first = number * instances
            # In ascending order, which SQLite inserts fastest, and spread over all subfolders.
            roots = (
                ((content << 256) // (studies * instances)).to_bytes(32, "big")
                for content in range(first, first + instances)
            )
            tx = IndexTransaction(con, number + 1)
            _add_study(tx, Study(number), list(roots), began_us + number * STUDY_US)
        con.execute("COMMIT")


def _add_study(tx: IndexTransaction, study: Study, roots: list[bytes], arrived_us: int) -> None:
    """Add the first instance as a node does, and the others as copies of its row."""
    (file,) = slices(study, 1, side=SMALL_SIDE)
    data = data_set(file)
    scanned = scan(memory_reader(data), len(data), EXPLICIT, "latin-1")
    modality = MODALITIES[study.number % len(MODALITIES)]
    header = header_of({**scanned.record, MODALITY: (modality,)})
    con, count, first = tx.con, len(roots), study.number * len(roots) + 1
    con.executemany(
        "INSERT INTO contents (content, root, transfer_syntax, size_bytes, offset, fetched)"
        " VALUES (?, ?, ?, ?, ?, 0)",
        (
            (first + number, root, EXPLICIT, len(data), len(file) - len(data))
            for number, root in enumerate(roots)
        ),
    )
    add_row(tx, header, first, own=True, came_from="")
    con.execute("UPDATE instances SET arrived_us = ? WHERE content = ?", (arrived_us, first))
    series, sop_uid, packed, *same = con.execute(
        "SELECT series, sop_uid, record, sop_class, modality, own, arrived_us FROM instances"
        " WHERE content = ?",
        (first,),
    ).fetchone()

    def others() -> Iterator[tuple[object, ...]]:
        for number in range(1, count):
            uid = f"2.25.{int(sop_uid[5:]) + number}"
            record = packed.replace(sop_uid.encode(), uid.encode())
            yield series, uid, record, *same, first + number

    con.executemany(
        "INSERT INTO instances"
        " (series, sop_uid, record, sop_class, modality, own, arrived_us, content)"
        " VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
        others(),
    )
    con.execute("UPDATE series SET instance_count = ? WHERE series = ?", (count, series))
    con.execute("UPDATE studies SET instance_count = ? WHERE changed = ?", (count, tx.number))


def fill_index(archive: Path, first: int, studies: int) -> None:
    """Store one image, and index it as that of many studies, in no order of their dates."""
    stock(archive, first, 1, 1)
    add_studies(archive, first, studies)


def add_studies(archive: Path, first: int, studies: int, owner: bytes = b"") -> None:
    """Add rows to an index; with `owner`, as copies of that node's studies."""
    draw = random.Random(first)
    with closing(sqlite3.connect(archive / INDEX_FILE, isolation_level=None)) as con:
        con.execute("PRAGMA cache_size = -200000")
        con.execute("BEGIN")
        for study in map(Study, range(first + 1, first + studies)):
            modality, description = draw.choice(EXAMINATIONS)
            age_days = draw.randrange(30_000)
            texts = {
                "SOPClassUID": CT, "SOPInstanceUID": study.instance_uid(1), "Modality": modality,
                "StudyInstanceUID": study.uid, "SeriesInstanceUID": study.series_uid,
                "PatientID": study.patient_id, "PatientName": study.name,
                "PatientBirthDate": f"{date(2015, 1, 1) - timedelta(age_days):%Y%m%d}",
                "StudyDate": f"{date(2016, 1, 1) + timedelta(draw.randrange(3650)):%Y%m%d}",
                "StudyTime": f"{draw.randrange(24):02}{draw.randrange(60):02}",
                "AccessionNumber": study.accession, "StudyDescription": description,
                "ReferringPhysicianName": draw.choice(FAMILIES),
            }  # fmt: skip
            texts |= RARE if study.number <= RARE_STUDIES else {}
            header = header_of({tag_of(keyword): (text,) for keyword, text in texts.items()})
            add_row(IndexTransaction(con, 1), header, 1, own=not owner, came_from="")
            if owner:
                _add_manifest(con, study.uid, NodeId(owner))
        con.execute("COMMIT")


def _add_manifest(con: sqlite3.Connection, study_uid: str, owner: NodeId) -> None:
    """Store a manifest that the node can read. Its signature is invalid, so it cannot be sent."""
    draft = manifest.draft(owner, study_uid, entries(con, study_uid), roster_head=Digest(bytes(32)))
    signed = manifest.write_signed(manifest.SignedManifest(manifest.write_body(draft), bytes(64)))
    con.execute("INSERT INTO manifests VALUES (?, ?, 1, ?)", (study_uid, owner, signed))
