"""Text queries in a large archive, and what the text index costs a C-STORE.

The series are varied from one real MR header, and every fourth has a report of 100 words.
"""

import random
import shutil
import sqlite3
from contextlib import ExitStack, closing
from itertools import accumulate
from pathlib import Path

import pydicom
from pydicom.data import get_testdata_file

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Stopwatch,
    Unmeasurable,
    ratio,
    settle_system,
)
from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.archive.text.documents import Document, Kind, make_document
from meshpacs.archive.text.index import add_document
from meshpacs.archive.text.matches import SERIES_BITS
from meshpacs.dataset.attributes import Level
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import Query
from testbed.dicom_clients import NODELAY, missing_tools, store
from testbed.images import FAMILIES, Study
from testbed.large_index import fill_index
from testbed.nodes import single_node

STUDIES, SERIES = 50_000, 4

WORDS = ["the", "left", "right", "lung", "lobe", "fracture", *(f"w{n}x" for n in range(3000))]
WORDS.insert(100, "pneumothorax")
WEIGHTS = list(accumulate(1 / rank for rank in range(1, len(WORDS) + 1)))
"""Cumulative, by Zipf's law."""

QUERIES = {
    "a word": "pneumothorax",
    "a phrase": '"left lung"',
    "a range": "StudyDate:2018..2024",
    "combined": "pneumothorax Modality:CT SliceThickness:..2 StudyDate:2018..2024",
}


def bench(context: BenchmarkContext) -> list[Figure]:
    """Queries at the holder, then C-STORE with the index on and off in turn."""
    return [*_queries(context), *_stores(context)]


def _queries(context: BenchmarkContext) -> list[Figure]:
    studies = context.size(STUDIES, 200)
    with context.temporary_folder("text") as folder:
        context.say(f"indexing {studies * SERIES} series")
        fill_index(folder, 0, studies)
        with Archive.open(folder, check=False) as archive:
            archive.text.pending()  # creates the file
            _fill(folder, archive.text.path, random.Random(context.seed))
        with Archive.open(folder, check=False) as archive:
            if archive.text.pending():
                raise Unmeasurable("The text index is not complete.")
            size = archive.text.path.stat().st_size / (studies * SERIES)
            figures = [Figure("index", "bytes", (size,), f"for each of {studies * SERIES} series")]
            for name, text in QUERIES.items():
                query, took_ms = Query(Level.STUDY, order=NEWEST_FIRST, text=text), []
                for _ in range(context.rounds):
                    with Stopwatch() as watch:
                        archive.search(query)
                    took_ms.append(watch.s * 1000)
                how = f"the newest 100 of {len(archive.text.studies(text))} studies, with snippets"
                figures.append(Figure(name, "ms", tuple(took_ms), how))
    return figures


def _fill(folder: Path, file: Path, draw: random.Random) -> None:
    """Give each study three series of images and a report, varied from a real MR header."""
    header = pydicom.dcmread(str(get_testdata_file("MR_small.dcm")), stop_before_pixels=True)
    template = make_document([header.to_json().encode()], "latin_1")
    with closing(sqlite3.connect(folder / INDEX_FILE)) as con:
        rows = con.execute("SELECT study, study_uid, changed, instance_count FROM studies")
        studies = rows.fetchall()
    with closing(sqlite3.connect(file)) as con, con:
        con.execute("PRAGMA cache_size = -200000")
        con.executemany("INSERT INTO studies VALUES (?, ?, ?, ?, x'')", studies)
        for study, uid, _, _ in studies:
            day = f"{draw.randrange(2016, 2026)}{draw.randint(1, 12):02}{draw.randint(1, 28):02}"
            shared = {
                0x0008_0020: day, 0x0010_0010: draw.choice(FAMILIES), 0x0010_0020: f"P{study}",
                0x0020_000D: uid, 0x0008_0060: draw.choice(("CT", "MR", "CR")),
            }  # fmt: skip
            for number in range(SERIES):
                own = shared | {
                    0x0020_000E: f"{uid}.{number}", 0x0008_0018: f"{uid}.{number}.1",
                    0x0018_0050: draw.choice(("0.6", "1", "2", "3", "5")),
                    0x0020_1041: f"{draw.uniform(-200, 200):.2f}",
                }  # fmt: skip
                values: Document = [(t, k, [own[t]] if t in own else v) for t, k, v in template]
                if not number:
                    report = " ".join(draw.choices(WORDS, cum_weights=WEIGHTS, k=100))
                    values.append((0x0040_A160, Kind.TEXT, [report]))
                add_document(con, study << SERIES_BITS | number, own[0x0020_000E], 1, values)


def _stores(context: BenchmarkContext) -> list[Figure]:
    if missing_tools():
        context.say("DCMTK is not installed (Debian: apt-get install dcmtk); C-STORE is left out")
        return []
    series = context.series[0]
    count = series.count(context.size(400, 4))
    rates = {"on": list[float](), "off": list[float]()}
    with context.temporary_folder("store") as folder, ExitStack() as stack:
        nodes = {name: stack.enter_context(single_node(folder / name)) for name in rates}
        nodes["off"].configure("search.text", value=False)
        for node in nodes.values():
            node.up()
        for number in range(context.size(3 * context.rounds, 1)):
            series.write(Study(number), count, images := folder / str(number))
            for name in sorted(nodes, reverse=bool(number % 2)):
                settle_system(count)
                took_s = store(nodes[name].dicom_port, "MESHPACS", [images], NODELAY)
                rates[name].append(count / took_s)
            shutil.rmtree(images)
    how = f"storescu, {series.describe(count)}"
    return [
        *(Figure(f"C-STORE, index {name}", "1/s", tuple(rates[name]), how) for name in rates),
        ratio("on : off", rates["on"], rates["off"]),
    ]
