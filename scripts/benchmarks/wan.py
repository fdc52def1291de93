"""Studies on a line of 20 Mbit/s between two clinics, compared with plain TCP, Orthanc and rsync.

Each way has a line of its own, with the sender in the north and the receiver in the south. The
lines limit them, not the processor, so they run at the same time. Only `pixel` needs a whole core
for JPEG-LS, and runs alone. `--only` takes "time", "bytes", "loss" and "first image", and for
the rows of `wan_holders.py` "holders", or a part of a row's name such as "2 + 50". The rows of
`wan_delay.py` are "telephone at 2 Mbit/s" and "telephone at 20 Mbit/s".

The published MR series is from Chris Rorden's dcm_qa_philips_dwi. It has a small matrix and large
headers; larger matrices gain less.
"""

import os
import shutil
import statistics
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from itertools import count, cycle, islice
from pathlib import Path
from time import sleep

import pydicom

from benchmarks import first_image, wan_delay, wan_holders
from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Goal,
    Unmeasurable,
    at_least,
    ratio,
    under,
)
from benchmarks.wan_ways import (
    DEFAULT,
    ISSUER,
    NO_BBR,
    ONE_LINK,
    PEERS,
    PIXEL,
    ROUND_TRIP_MS,
    TCP,
    Sample,
    Send,
    installed_ways,
    south_node,
    wait_arrived,
)
from testbed.images import Study, write_slices
from testbed.line import Line, slow_line
from testbed.namespaces import entered
from testbed.nodes import NodeProcess, NotHere

MBIT = 20
LONG_ROUND_TRIP_MS, LOSS = 100, 0.01
LOSSY, LOSSLESS = f"{100 * LOSS:.0f} % loss", "no loss"

IMAGES, VIEWED_IMAGES, LOSSY_IMAGES = 280, 84, 28
"""CT images of the study that is timed, of the one in Chromium, and of the one with loss."""

MAX_ROUNDS = 3
"""A round takes most of a minute."""

BYTES_GOALS = {"siemens_dwi": 10, "ge_fmri": 4, "philips_dwi": 3}
"""By the name of a folder of `--images`: series of dcm_qa_sag, dcm_qa_nih, dcm_qa_philips_dwi."""

APPLIED_S = 5.0
"""Until a node has read its changed configuration."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Measure with one holder, then with two, and then the delay of other packets."""
    context = replace(context, rounds=min(context.rounds, MAX_ROUNDS))
    try:
        return _one_holder(context) + wan_holders.bench(context) + wan_delay.bench(context)
    except NotHere as error:
        raise Unmeasurable(str(error)) from error


def _one_holder(context: BenchmarkContext) -> list[Figure]:
    """Chromium opens a study. Then each round sends each sample by each way."""
    ways = installed_ways(context)
    with context.temporary_folder("wan") as folder, ExitStack() as stack:
        lines = {
            way: stack.enter_context(
                slow_line(f"wan{number}", MBIT, ROUND_TRIP_MS, only_cubic=way in (NO_BBR, ONE_LINK))
            )
            for number, way in enumerate(ways)
        }
        samples = [each for each in _samples(context, folder) if context.wants(each.shows)]
        senders = {}
        for way, start in ways.items():
            if own := [sample for sample in samples if sample.is_sent_by(way)]:
                context.say(f"starting: {way}")
                senders[way] = stack.enter_context(start(lines[way], folder / way, own))
        south, waits = south_node(lines[DEFAULT], folder / DEFAULT), []
        if context.wants("first image"):
            waits = _first_images(context, south, samples.pop())
        return (_transfers(context, lines, senders, samples) if samples else []) + waits


# ---------------------------------------------------------------- the samples


def _samples(context: BenchmarkContext, folder: Path) -> Iterator[Sample]:
    """Write the studies. The one for Chromium is the last."""
    numbers, ct = count(1), context.series[0]

    def study_of(images: Iterable[pydicom.Dataset]) -> tuple[Study, Path]:
        number = next(numbers)
        _write_study(Study(number), images, path := folder / f"study-{number}")
        return Study(number), path

    def ct_of(images: int) -> tuple[Study, Path]:
        return study_of(islice(cycle(ct.read()), ct.count(context.size(images, 8))))

    # `pixel` has no goal for the CT, because the speed of a core limits its JPEG-LS.
    yield Sample(ct.name, *ct_of(IMAGES), {DEFAULT: 2.6, PIXEL: None}, {DEFAULT: 1, PIXEL: None})
    patterns = ("693_UNC?.dcm", "MR2_J2KR.dcm") if context.quick else ("*UN[CI]*", "*J2KR*")
    mixed = study_of(_pydicom_data(patterns[0]))
    yield Sample("pydicom-data", *mixed, {DEFAULT: 1.9, PIXEL: 2.6}, once=True)
    compressed = study_of(_pydicom_data(patterns[1]) * context.size(4, 2))
    yield Sample("compressed", *compressed, {DEFAULT: 0.9, PIXEL: 0.9}, once=True)
    far = partial(Sample, round_trip_ms=LONG_ROUND_TRIP_MS)
    yield far(f"compressed, {LONG_ROUND_TRIP_MS} ms", *compressed, {DEFAULT: 0.9}, once=True)
    for series in context.series:  # no image twice, which would flatter the dictionary
        study = study_of(islice(series.read(), context.size(IMAGES, 8)))
        goals: dict[str, float | None] = {DEFAULT: BYTES_GOALS.get(series.name), PIXEL: None}
        yield Sample(f"{series.name}, fewer bytes", *study, goals, shows="bytes", once=True)
    short = ct_of(LOSSY_IMAGES)
    yield far(LOSSLESS, *short, {DEFAULT: None}, shows="loss")
    yield far(LOSSY, *short, dict.fromkeys((DEFAULT, NO_BBR, ONE_LINK)), loss=LOSS, shows="loss")
    yield Sample(ct.name, *ct_of(VIEWED_IMAGES), {DEFAULT: None}, shows="first image")


def _pydicom_data(pattern: str) -> list[pydicom.Dataset]:
    package = find_spec("data_store")
    if package is None or package.origin is None:
        raise Unmeasurable("pydicom-data is not installed; run scripts/setup.")
    files = sorted(Path(package.origin).with_name("data").glob(pattern))
    return [pydicom.dcmread(file) for file in files]


def _write_study(study: Study, images: Iterable[pydicom.Dataset], folder: Path) -> None:
    """Write these images as one series of one patient, with new UIDs."""
    folder.mkdir()
    for number, data in enumerate(images, 1):
        data.PatientName, data.PatientID = "Bench^Mark", study.patient_id
        data.PatientBirthDate, data.StudyDate = "19700101", "20240101"
        data.IssuerOfPatientID = ISSUER
        data.StudyInstanceUID, data.SeriesInstanceUID = study.uid, study.series_uid
        data.SOPInstanceUID = data.file_meta.MediaStorageSOPInstanceUID = study.instance_uid(number)
        data.InstanceNumber = number
        data.save_as(folder / f"{number:05}.dcm")


# ---------------------------------------------------------------- measuring


def _transfers(
    context: BenchmarkContext,
    lines: dict[str, Line],
    senders: dict[str, Send],
    samples: Sequence[Sample],
) -> list[Figure]:
    took: defaultdict[str, defaultdict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    busy = []

    def send_all(way: str) -> None:
        for sample in samples:
            if sample.is_sent_by(way) and not (sample.once and took[sample.name][way]):
                lines[way].set_quality(sample.round_trip_ms, sample.loss)
                before, seconds = lines[way].carried_bytes(), senders[way](sample)
                carried_mb = (lines[way].carried_bytes() - before) / 1e6
                took[sample.name][way].append(carried_mb if sample.shows == "bytes" else seconds)

    at_once = 3 * (os.cpu_count() or 1)  # on average, a way needs less than a third of a core
    for number in range(context.rounds):
        context.say(f"round {number + 1}")
        before = _processor_ticks()
        with ThreadPoolExecutor(at_once) as pool:
            list(pool.map(send_all, (way for way in senders if way != PIXEL)))
        idle, total = (now - then for now, then in zip(_processor_ticks(), before, strict=True))
        busy.append(100 * (1 - idle / total))
        send_all(PIXEL)
    how = f"of all cores, with up to {at_once} lines at once; near 100 the figures are too low"
    compared = [sample for sample in samples if sample.is_sent_by(TCP)]
    return [
        *(figure for sample in compared for figure in _figures(sample, took[sample.name])),
        *(_loss_figures(took[LOSSLESS][DEFAULT], took[LOSSY]) if LOSSY in took else ()),
        Figure("processor in use", "%", tuple(busy), how),
    ]


def _processor_ticks() -> tuple[int, int]:
    """The idle time of all cores so far, and all their time."""
    ticks = [int(word) for word in Path("/proc/stat").read_text(encoding="ascii").split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def _loss_figures(lossless: list[float], lossy: dict[str, list[float]]) -> Iterator[Figure]:
    how = f"{MBIT} Mbit/s, {LONG_ROUND_TRIP_MS} ms; the hosts default to CUBIC"
    yield Figure(f"{LOSSLESS}: {DEFAULT}", "s", tuple(lossless), how)
    for way in (DEFAULT, NO_BBR, ONE_LINK):
        yield Figure(
            f"{LOSSY}: {way}", "s", tuple(lossy[way]), "packets are lost in both directions"
        )
    yield ratio(f"{LOSSY} : {LOSSLESS}", lossless, lossy[DEFAULT], at_least(0.7))
    yield ratio(f"{LOSSY}: {NO_BBR} : one link", lossy[ONE_LINK], lossy[NO_BBR], at_least(2))


def _figures(sample: Sample, took: dict[str, list[float]]) -> Iterator[Figure]:
    def compare(way: str, other: str, how: str, goal: float | None) -> Figure:
        values = tuple(statistics.median(took[other]) / value for value in took[way])
        bound = None if goal is None else at_least(goal)
        return Figure(f"{sample.name}: {way} : {other}", "x", values, how, bound)

    what = f"{sample.size / 1e6:.0f} MB in {len(sample.files)} instances"
    line = f"{MBIT} Mbit/s, {sample.round_trip_ms} ms"
    unit = "MB" if sample.shows == "bytes" else "s"
    yield Figure(f"{sample.name}: {TCP}", unit, tuple(took[TCP]), f"{what}; {line}")
    peers = [way for way in PEERS if way in took]
    for way in (*peers, *sample.goals):
        yield compare(way, TCP, f"{statistics.median(took[way]):.2f} {unit}", sample.goals.get(way))
    if peers:
        faster = min(peers, key=lambda way: statistics.median(took[way]))
        for way, goal in sample.peer_goals.items():
            yield compare(way, faster, "the faster peer", goal)


def _first_images(context: BenchmarkContext, south: NodeProcess, sample: Sample) -> list[Figure]:
    """Open the study while it is in the north, when it has arrived, and after a prefetch."""
    if shutil.which("chromium") is None:
        context.say("Chromium is not installed (Debian: apt-get install chromium); left out")
        return []
    uid, remote, local = sample.study.uid, [], []
    with entered(south.name), first_image.signed_in(south) as page:
        write_slices(Study(0), 8, warm_up := sample.folder.with_name("warm-up"))
        south.import_files(warm_up)
        first_image.open_study(page, Study(0).uid)  # the browser keeps the page's scripts
        for number in range(context.rounds):
            context.say(f"Chromium, round {number + 1}")
            remote.append(first_image.open_study(page, uid))
            wait_arrived(south, sample, MBIT)
            local.append(first_image.open_study(page, uid))
            south.run("delete", uid, "--yes")
        context.say("Chromium, after a prefetch")
        with _prefetched(south, sample):
            prior = tuple(first_image.open_study(page, uid).first for _ in range(context.rounds))
    drawn = f"from the click until it is drawn; {len(sample.files)} images, {DEFAULT}"
    more = f"{first_image.NEIGHBOURS} more"
    rows: tuple[tuple[str, str, str, Goal | None], ...] = (
        ("first image", "first", drawn, under(0.5)),
        (more, "neighbours", "from the click until they are here", None),
        ("jump to the last", "jump", "from the key until it is drawn", None),
    )
    figures = [
        Figure(f"{name}, {place}", "s", tuple(getattr(each, key) for each in waits),
               how, goal if waits is remote else None)
        for name, key, how, goal in rows
        for place, waits in (("study elsewhere", remote), ("study here", local))
    ]  # fmt: skip
    here = statistics.median(each.first for each in local)
    return [
        *figures,
        Figure("first image, prefetched prior", "s", prior, drawn),
        Figure("prefetched prior : study here", "x", tuple(here / each for each in prior),
               "as fast, within the noise", at_least(0.8)),
    ]  # fmt: skip


@contextmanager
def _prefetched(node: NodeProcess, sample: Sample) -> Iterator[None]:
    """Expect the sample's patient, and wait until the node has fetched the study by itself."""
    patient = pydicom.dcmread(sample.files[0], stop_before_pixels=True)
    node.configure("prefetch.enabled", True)
    node.run(
        *("schedule", "add", "--name", str(patient.PatientName), "--patient-id", patient.PatientID),
        *("--birth-date", patient.PatientBirthDate, "--modality", "CT", "--description", "CT"),
    )
    wait_arrived(node, sample, MBIT)
    yield
    node.configure("prefetch.enabled", False)
    sleep(APPLIED_S)
    node.run("delete", sample.study.uid, "--yes")
