"""Writes the index of an archive with millions of instances, without their files.

A node starts and answers queries with it like one that has stored them. But it finds out in the
background that the files are missing, and removes the instances little by little.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import MODALITY, header_of, scan
from meshpacs.archive.index.writer import add_row
from meshpacs.common.clock import wall_us
from meshpacs.dataset.byte_stream import memory_reader
from testbed.images import EXPLICIT, SMALL_SIDE, Study, data_set, slices

MODALITIES = ("CT", "CT", "CT", "CT", "CT", "MR", "MR", "MR", "US", "XA")
"""The modalities of ten studies."""

STUDY_US = 6_000_000_000
"""Time between two studies: a hundred minutes, so that 50,000 are received within ten years."""


def write_index(folder: Path, studies: int, instances: int) -> None:
    """Write an index of so many studies, each with one series of so many instances."""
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
