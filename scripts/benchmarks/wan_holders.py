"""A fetch from two holders, compared with one from the faster holder alone. It is a part of `wan`.

The same images are stored as two studies: both holders have one, and only the faster has the other.
So no holder stops between the measurements. The fetching node restarts before each, because it
would remember the speeds that it has measured.

The nodes lack `pixel`. Duplicates are the IP bytes that arrive beyond those from one holder.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from io import BytesIO
from pathlib import Path
from statistics import median
from time import sleep

import pydicom

from benchmarks.comparison import in_turn
from benchmarks.measurement import BenchmarkContext, Figure, Stopwatch, Unmeasurable, ratio, under
from benchmarks.wan_ways import PIXEL_MODULES, ROUND_TRIP_MS, Installation, customize_python
from testbed.images import Study, slices
from testbed.internet import Internet, Quality, address_of, internet
from testbed.line import device_bytes
from testbed.namespaces import entered
from testbed.nodes import NodeProcess, ending, up_all, wait_complete
from testbed.series import Series

NAMES = SLOWER, FASTER, FETCHER = "Slower", "Faster", "Fetcher"

UPLOADS_MBIT = (2, 50), (10, 40), (20, 20)
"""Of the slower and the faster holder."""

LINE = Quality(upload_mbit=200, download_mbit=200, delay_s=ROUND_TRIP_MS / 2000)
"""Each line, except for the holders' uploads during a measurement."""

IMAGES = 84

LARGE_SIDE = 2000
"""Width and height of an image of 8 MB. Its pixels are random, like those of a compressed X-ray."""

FAR_SLOWER = 10
"""A holder whose upload is so many times slower should send little."""

QUIET_S = 0.3
QUIET_BYTES = 10_000
"""A line that carries less in `QUIET_S` carries no images."""


@dataclass(frozen=True, slots=True)
class Work:
    """Images that are fetched."""

    series: Series
    count: int
    at_both: Study
    at_faster: Study


@dataclass(frozen=True, slots=True)
class Row:
    """Some work, and the uploads of its holders."""

    work: Work
    slower_mbit: int
    faster_mbit: int

    @property
    def name(self) -> str:
        """The text that `--only` searches."""
        return f"holders at {self.slower_mbit} + {self.faster_mbit} Mbit/s, {self.work.series.name}"


@dataclass(frozen=True, slots=True)
class Fetched:
    """The measurement of one fetch. Bytes are those of IP packets."""

    seconds: float
    received_bytes: int
    slower_bytes: int
    """Sent by the slower holder."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Fetch a CT and one large image at each pair of uploads."""
    ct = context.series[0]
    works = (
        Work(ct, ct.count(context.size(IMAGES, 4)), Study(1), Study(2)),
        Work(_large_image(context.size(LARGE_SIDE, 800)), 1, Study(3), Study(4)),
    )
    all_rows = (Row(work, *uploads) for work in works for uploads in UPLOADS_MBIT)
    rows = [row for row in all_rows if context.wants(row.name)]
    if not rows:
        return []
    figures: list[Figure] = []
    with (
        context.temporary_folder("holders") as folder,
        internet(NAMES, LINE) as lines,
        _clinics(folder) as clinics,
    ):
        for work in dict.fromkeys(row.work for row in rows):
            _store(work, clinics, folder)
        for row in rows:
            context.say(row.name)
            figures += _measure(row, lines, clinics[FETCHER], context.rounds)
    return figures


def _large_image(side: int) -> Series:
    (content,) = slices(Study(0), 1, side=side, compressible=False)
    return Series("one large image", lambda: [pydicom.dcmread(BytesIO(content))])


@contextmanager
def _clinics(folder: Path) -> Iterator[Mapping[str, NodeProcess]]:
    """Three linked nodes without `pixel`, whose JPEG-LS would need a core for each holder."""

    def options(name: str) -> tuple[str, ...]:
        listen = f"{address_of(NAMES.index(name))}:7117"
        return "--name", name, "--mesh-listen", listen, "--copies", "0"

    customize_python(folder, without=PIXEL_MODULES)
    clinics = {name: Installation(name, folder / name) for name in NAMES}
    with ending(list(clinics.values())):
        founder = clinics[FASTER]
        founder.run("init", *options(FASTER))
        founder.up()
        for name in (SLOWER, FETCHER):
            clinics[name].run("join", founder.run("invite")["text"], *options(name))
        up_all(list(clinics.values()))
        for name, clinic in clinics.items():
            with entered(name):
                wait_complete([clinic], len(NAMES))
        yield clinics


def _store(work: Work, clinics: Mapping[str, NodeProcess], folder: Path) -> None:
    for study in (work.at_both, work.at_faster):
        work.series.write(study, work.count, folder / study.uid)
        with entered(FASTER):
            clinics[FASTER].import_files(folder / study.uid)
    with entered(SLOWER):
        clinics[SLOWER].ask("/v1/fetch", {"study_uid": work.at_both.uid})


def _measure(row: Row, lines: Internet, fetcher: NodeProcess, rounds: int) -> list[Figure]:
    work = row.work
    lines.set_quality(SLOWER, replace(LINE, upload_mbit=row.slower_mbit))
    lines.set_quality(FASTER, replace(LINE, upload_mbit=row.faster_mbit))
    fetches = {work.at_both: list[Fetched](), work.at_faster: list[Fetched]()}
    for number in range(rounds):
        for study in in_turn(list(fetches), number):
            _restart(fetcher)
            fetches[study].append(_fetch(fetcher, study, work.count))
    return list(figures_of(row, both=fetches[work.at_both], alone=fetches[work.at_faster]))


def _restart(fetcher: NodeProcess) -> None:
    fetcher.end()
    fetcher.up()
    with entered(FETCHER):
        wait_complete([fetcher], len(NAMES))


def _fetch(fetcher: NodeProcess, study: Study, count: int) -> Fetched:
    """Fetch a study, and delete it again."""
    received_before, _ = device_bytes(FETCHER)
    _, sent_before = device_bytes(SLOWER)
    with entered(FETCHER), Stopwatch() as watch:
        done = fetcher.ask("/v1/fetch", {"study_uid": study.uid})
    if done["already_here"] or done["instances"] != count:
        raise Unmeasurable(f"The fetch did not bring all {count} instances.")
    fetcher.run("delete", study.uid, "--yes")
    _wait_quiet()
    received, _ = device_bytes(FETCHER)
    _, sent = device_bytes(SLOWER)
    return Fetched(watch.s, received - received_before, sent - sent_before)


def _wait_quiet() -> None:
    """Wait for bytes that a holder still sends after the fetch has ended, since they count too."""
    while True:
        before, _ = device_bytes(FETCHER)
        sleep(QUIET_S)
        after, _ = device_bytes(FETCHER)
        if after - before < QUIET_BYTES:
            return


def figures_of(row: Row, *, both: Sequence[Fetched], alone: Sequence[Fetched]) -> Iterator[Figure]:
    """The figures of a row. Those of bytes have goals only for a study of several images."""
    both_s = tuple(fetch.seconds for fetch in both)
    alone_s = tuple(fetch.seconds for fetch in alone)
    how = f"{row.work.series.describe(row.work.count)}; {ROUND_TRIP_MS} ms"
    yield Figure(f"{row.name}: the faster alone", "s", alone_s, how)
    limit = under(round(1.3 * median(alone_s) + 1, 2))
    yield Figure(f"{row.name}: both", "s", both_s, "goal: 1.3 times that, plus 1 s", limit)
    are_equal = row.slower_mbit == row.faster_mbit
    yield ratio(f"{row.name}: both : alone", both_s, alone_s, under(0.7) if are_equal else None)

    is_series = row.work.count > 1
    is_spared = is_series and row.faster_mbit >= FAR_SLOWER * row.slower_mbit
    sent_mb = tuple(fetch.slower_bytes / 1e6 for fetch in both)
    goal = under(2.5) if is_spared else None
    yield Figure(f"{row.name}: sent by the slower", "MB", sent_mb, "IP bytes", goal)
    needed_bytes = median(fetch.received_bytes for fetch in alone)
    percents = tuple(100 * (fetch.received_bytes / needed_bytes - 1) for fetch in both)
    how = "more IP bytes received than from one holder"
    yield Figure(f"{row.name}: duplicates", "%", percents, how, under(10) if is_series else None)
