"""Everyday situations of a small clinic, at a node and at Orthanc with the same archive.

`everyday_clients.py` has what the users do. Only what the wanted rows need is set up.

- Each result is checked by its number of images or its size. Rows that read repeat one request with
  warm caches, and have five times the rounds if they are short. Rows that store come last, with a
  new study in each round; the other archive is stopped meanwhile.
- The first two folders of `--images` replace the CT and the MR. DCMTK compresses the CT for the
  rows that decode. The mammogram and the ultrasound cine are always generated.
- In a mesh, a second clinic at a round trip of 50 ms has fetched the studies. Each request follows
  a QIDO-RS for its study's UID by 0.3 s, as in a viewer. In all other rows the node has no members.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import geometric_mean, median
from time import sleep, strftime

import pydicom
from pydicom.uid import ExplicitVRLittleEndian

from benchmarks.comparison import ORTHANC, Comparison, in_turn
from benchmarks.everyday_clients import STATIONS, Sample, Side, Turn
from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Stopwatch,
    Unmeasurable,
    at_least,
    paused,
    settle_system,
    wait_idle,
)
from benchmarks.wan_ways import linked_clinics
from benchmarks.web_client import node_server, orthanc_server
from testbed.dicom_clients import missing_tools
from testbed.images import Study
from testbed.large_images import cine, mammogram
from testbed.line import slow_line
from testbed.namespaces import entered
from testbed.nodes import NodeProcess, NotHere, single_node
from testbed.orthanc import PLUGINS, tuned_orthanc
from testbed.series import Series, compressed, small_mr

CT, MR, MAMMOGRAM, CINE, JPEG, JPEG_LS = "CT", "MR", "mammogram", "cine", "JPEG", "JPEG-LS"

OVERALL_GOAL = at_least(2)
"""For the geometric mean and the median of all rows."""

MBIT, ROUND_TRIP_MS = 100, 50
"""The line of the mesh. No images cross it during a measurement."""

AFTER_SEARCH_S = 0.3
"""In the mesh, between a viewer's search for a study and the measured request."""

SHORT_S, SHORT_ROUNDS = 0.25, 5
"""A row whose round takes less than this has so many times the rounds, since it varies more."""

DECODED_IMAGES, WORKLIST_ENTRIES, QUICK_IMAGES = 28, 200, 3

FIRST_SCHEDULED = 100_000
"""Above the numbers of the stored studies."""


@dataclass(frozen=True, slots=True)
class Row:
    """A situation: an action with a study of so many images of one kind."""

    name: str
    action: Callable[[Turn], None]
    kind: str = CT
    count: int = 1
    goal: float | None = 0.9
    """How many times as fast as Orthanc the node is to be."""
    note: str = ""
    in_mean: bool = True
    remains: bool = True
    """Whether the archive has the study after the action."""


DEFLATED = "Orthanc deflates, the node does not"
BY_REST = "Orthanc by its REST API"

MESH_ROWS = (
    Row("in a mesh: QIDO-RS, a study's series", Turn.qido_series, CT, 30),
    Row("in a mesh: WADO-RS of a study of 1 CT", Turn.wado),
    Row("in a mesh: WADO-RS of a study of 30 CT", Turn.wado, CT, 30, goal=1.1),
    Row("in a mesh: C-GET of a study of 1 CT", Turn.c_get),
    Row("in a mesh: C-GET of a study of 30 CT", Turn.c_get, CT, 30, goal=1.1),
)

READING_ROWS = (
    Row("C-ECHO with its association", Turn.echo, goal=None),
    Row("worklist, 50 of 200 entries", partial(Turn.worklist, entries=WORKLIST_ENTRIES)),
    Row("C-FIND, a study's series", Turn.c_find_series, CT, 100),
    Row("QIDO-RS, a study's series", Turn.qido_series, CT, 100),
    Row("a viewer's frames, 100 CT on six connections", Turn.viewer_frames, CT, 100, goal=1),
    Row("Python fetch, 100 CT", Turn.python_fetch, CT, 100, note=BY_REST),
    Row("zip, 100 CT", Turn.zip, CT, 100, note=DEFLATED),
    Row("patient export, 100 CT", Turn.export, CT, 100, note=f"{DEFLATED}; the node adds pictures"),
    Row("WADO-RS, 28 CT decoded from lossless JPEG", Turn.wado_decoded, JPEG, 28, goal=1.2),
    Row("WADO-RS, 28 CT decoded from JPEG-LS", Turn.wado_decoded, JPEG_LS, 28, goal=1.2),
    Row("C-GET, 28 CT decoded from JPEG-LS", Turn.c_get, JPEG_LS, 28, goal=1.2),
    Row("C-FIND, 1000 instances", Turn.c_find_instances, MR, 1000),
    Row("QIDO-RS, 1000 instances", Turn.qido_instances, MR, 1000),
    Row("metadata, 1000 MR", Turn.metadata, MR, 1000),
    Row("WADO-RS, 1000 MR", Turn.wado, MR, 1000),
    Row("C-GET, 1000 MR", Turn.c_get, MR, 1000),
    Row("zip, 1000 MR", Turn.zip, MR, 1000, note=DEFLATED),
    *(
        Row(f"{name}, a {kind}", action, kind)
        for kind in (MAMMOGRAM, CINE)
        for name, action in (
            ("WADO-RS", Turn.wado),
            ("C-GET", Turn.c_get),
            ("one frame", Turn.frame),
            ("rendered", Turn.rendered),
            ("thumbnail", Turn.thumbnail),
        )
    ),
)

STORING_ROWS = (
    Row("C-STORE, 200 CT by one association", Turn.c_store, CT, 200, goal=1.5, in_mean=False),
    Row("C-STORE, an association for each CT image", Turn.c_store_singly, CT, 20),
    Row("C-STORE, an association for each MR image", Turn.c_store_singly, MR, 20),
    Row("C-STORE, 150 MR", Turn.c_store, MR, 150),
    Row("STOW-RS, a request for each CT image", Turn.stow_singly, CT, 20),
    Row("STOW-RS, 100 CT", Turn.stow, CT, 100, goal=1.3),
    Row("STOW-RS, 150 MR", Turn.stow, MR, 150),
    Row("the page's upload, 100 CT", Turn.page_upload, CT, 100, note=BY_REST),
    Row("Python store, 100 CT", Turn.python_store, CT, 100, goal=1.2, note=BY_REST),
    Row("meshpacs import, a CD of 200 CT", Turn.command_import, CT, 200, note=BY_REST),
    *(
        Row(f"{name}, a {kind}", action, kind)
        for kind in (MAMMOGRAM, CINE)
        for name, action in (("C-STORE", Turn.c_store), ("STOW-RS", Turn.stow))
    ),
    Row("deletion of 200 CT", Turn.delete, CT, 200, note=BY_REST, remains=False),
)

ROWS = (*MESH_ROWS, *READING_ROWS, *STORING_ROWS)


def bench(context: BenchmarkContext) -> list[Figure]:
    """Measure the wanted rows: first those that only read, so that no new study disturbs them."""
    if missing := missing_tools():
        raise NotHere(f"DCMTK's {', '.join(missing)} is missing (Debian: apt-get install dcmtk).")
    in_mesh, reading, storing = (
        [row for row in rows if context.wants(row.name)]
        for rows in (MESH_ROWS, READING_ROWS, STORING_ROWS)
    )
    ratios: dict[Row, Figure] = {}
    with ExitStack() as stack:
        clinic = _Clinic(context, _images(context), stack)
        if in_mesh:
            with _in_mesh(clinic, in_mesh) as sides:
                ratios |= {row: clinic.read(row, sides, after_search=True) for row in in_mesh}
        if reading or storing:
            with _alone(clinic, reading) as sides:
                ratios |= {row: clinic.read(row, sides) for row in reading}
                ratios |= {row: clinic.store(row, sides) for row in storing}
    return summary(ratios)


def summary(ratios: Mapping[Row, Figure]) -> list[Figure]:
    """The ratios with the worst first, their geometric mean and their median."""
    figures = sorted(ratios.values(), key=lambda figure: figure.median)
    if counted := [figure.median for row, figure in ratios.items() if row.in_mean]:
        goal = OVERALL_GOAL if len(counted) == sum(row.in_mean for row in ROWS) else None
        how = f"of {len(counted)} rows; Orthanc's time over the node's"
        for name, average in (("geometric mean", geometric_mean), ("median", median)):
            figures.append(
                Figure(name, "x", tuple(counted), how, goal, of_medians=average(counted))
            )
    return figures


def _images(context: BenchmarkContext) -> dict[str, Series]:
    """The series by kind. The first two folders of `--images` replace the CT and the MR."""
    ct, seed = context.series[0], context.seed
    decoded = context.size(DECODED_IMAGES, QUICK_IMAGES)
    return {
        CT: ct,
        MR: context.series[1] if len(context.image_folders) > 1 else small_mr(seed),
        MAMMOGRAM: mammogram(seed, rows=context.size(4096, 512), columns=context.size(3328, 416)),
        CINE: cine(seed, frames=context.size(220, 3)),
        JPEG: compressed(ct, decoded, "dcmcjpeg"),
        JPEG_LS: compressed(ct, decoded, "dcmcjpls"),
    }


# ---------------------------------------------------------------- measuring


class _Clinic:
    """Writes the studies, and measures rows with them."""

    def __init__(
        self, context: BenchmarkContext, images: Mapping[str, Series], stack: ExitStack
    ) -> None:
        """The files of the studies that are read remain until `stack` ends."""
        self.context, self._images, self._stack = context, images, stack
        self._studies: dict[tuple[str, int], Sample] = {}

    def studies(self, rows: Sequence[Row]) -> list[Sample]:
        """The studies that these rows read. Rows with the same images share one."""
        wanted = dict.fromkeys((row.kind, row.count) for row in rows)
        for key in wanted:
            if key not in self._studies:
                self._studies[key] = self._stack.enter_context(self._new_study(*key))
        return [self._studies[key] for key in wanted]

    @contextmanager
    def _new_study(self, kind: str, count: int) -> Iterator[Sample]:
        series = self._images[kind]
        count = series.count(self.context.size(count, min(count, QUICK_IMAGES)))
        uncompressed = self._images[CT] if kind in {JPEG, JPEG_LS} else series
        least_bytes = 0.98 * uncompressed.size(count)  # the file meta information may be shorter
        with self.context.new_study(series, count) as (study, folder):
            yield Sample(study, count, folder, least_bytes)

    def read(self, row: Row, sides: Sequence[Side], *, after_search: bool = False) -> Figure:
        """Repeat a row with one study. The second round shows whether it is a short one."""
        (sample,), comparison = self.studies([row]), self._begin(row)
        number, rounds = 0, self.context.rounds
        while number <= rounds:
            with Stopwatch() as watch:
                for side in in_turn(sides, number):
                    with self._turn(row, side, sample, comparison) as turn:
                        if after_search:
                            turn.search_study()
                            sleep(AFTER_SEARCH_S)
                        row.action(turn)
            if number == 1 and watch.s < SHORT_S and not self.context.quick:
                rounds *= SHORT_ROUNDS
            number += 1
        return self._ratio(row, sample, comparison)

    def store(self, row: Row, sides: Sequence[Side]) -> Figure:
        """Store a new study in each round. A few CT images warm the programs up.

        The other archive is stopped meanwhile, or it would still work on what it has stored.
        """
        comparison = self._begin(row)
        for number in range(self.context.rounds + 1):
            kind, count = (row.kind, row.count) if number else (CT, QUICK_IMAGES)
            with self._new_study(kind, count) as sample:
                for side in in_turn(sides, number):
                    others = [other.web.pid for other in sides if other is not side]
                    with paused(*others), self._turn(row, side, sample, comparison) as turn:
                        settle_system(round(sample.least_bytes / self._images[CT].image_bytes))
                        row.action(turn)
                        turn.check_stored(sample.count if row.remains else 0)
        return self._ratio(row, sample, comparison)

    def _begin(self, row: Row) -> Comparison:
        self.context.say(row.name)
        goal = None if row.goal is None else at_least(row.goal)
        return Comparison(row.name, 1, "", {ORTHANC: goal})

    @contextmanager
    def _turn(self, row: Row, side: Side, sample: Sample, comparison: Comparison) -> Iterator[Turn]:
        with self.context.temporary_folder_in_memory("received") as received:
            try:
                yield Turn(side, sample, comparison.measure(side.web.name, side.web.pid), received)
            except Unmeasurable as fault:
                raise Unmeasurable(f"{row.name}: {fault}") from fault

    def _ratio(self, row: Row, sample: Sample, comparison: Comparison) -> Figure:
        ours, theirs, ratio = comparison.figures()
        how = [f"node {ours.median:.1f} ms, Orthanc {theirs.median:.1f} ms"]
        if row.count > 1 or row.kind != CT:
            how.append(self._images[row.kind].describe(sample.count))
        how += [row.note, "" if row.in_mean else "not in the mean"]
        return replace(ratio, name=row.name, how="; ".join(filter(None, how)))


# ---------------------------------------------------------------- the archives


@contextmanager
def _alone(clinic: _Clinic, rows: Sequence[Row]) -> Iterator[Sequence[Side]]:
    """A node without other members, and Orthanc. Both have the studies of these rows."""
    with clinic.context.temporary_folder("everyday") as folder, single_node(folder) as node:
        _write_worklist(node.home / "worklist")
        node.up()
        with _beside_orthanc(clinic, node, rows) as sides:
            yield sides


@contextmanager
def _in_mesh(clinic: _Clinic, rows: Sequence[Row]) -> Iterator[Sequence[Side]]:
    """The same with a second clinic, which has fetched the studies. Enters the node's namespace."""
    with (
        clinic.context.temporary_folder("everyday") as folder,
        slow_line("everyday", MBIT, ROUND_TRIP_MS) as line,
        linked_clinics(line, folder / "mesh", copies=0, without=()) as (north, south),
        entered(north.name),
        _beside_orthanc(clinic, north, rows) as sides,
    ):
        with entered(south.name):
            for sample in clinic.studies(rows):
                south.ask("/v1/fetch", {"study_uid": sample.study.uid})
        wait_idle(south.pid)
        yield sides


@contextmanager
def _beside_orthanc(
    clinic: _Clinic, node: NodeProcess, rows: Sequence[Row]
) -> Iterator[Sequence[Side]]:
    """Start an Orthanc that reads the node's worklist, and fill both with the same studies."""
    options = {
        "Plugins": [
            str(PLUGINS / f"lib{name}.so") for name in ("OrthancDicomWeb", "ModalityWorklists")
        ],
        "Worklists": {"Enable": True, "Database": str(node.home / "worklist")},
        **{f"DicomAlwaysAllow{service}": True for service in ("Find", "FindWorklist", "Get")},
    }
    with tuned_orthanc(node.home.with_name("orthanc"), options=options) as peer:
        clinic.context.say("filling the node and Orthanc")
        for sample in clinic.studies(rows):
            node.import_files(sample.folder)
            peer.import_files(*sample.files)
        sides = (
            Side(node_server(node, role="staff"), "MESHPACS", node.dicom_port, node),
            Side(orthanc_server(peer), peer.title, peer.dicom_port),
        )
        settle_system()
        wait_idle(node.pid)
        yield sides


def _write_worklist(folder: Path) -> None:
    """Write today's entries, as the files that both archives read."""
    folder.mkdir(exist_ok=True)
    for number in range(WORKLIST_ENTRIES):
        study, station = Study(FIRST_SCHEDULED + number), STATIONS[number % len(STATIONS)]
        entry, step = pydicom.Dataset(), pydicom.Dataset()
        step.Modality, step.ScheduledStationAETitle = station[:2], station
        step.ScheduledProcedureStepStartDate = strftime("%Y%m%d")
        step.ScheduledProcedureStepStartTime, step.ScheduledProcedureStepID = "0930", "1"
        entry.SpecificCharacterSet, entry.PatientName = "ISO_IR 100", study.name
        entry.PatientID, entry.PatientBirthDate = study.patient_id, study.birth_date
        entry.AccessionNumber, entry.StudyInstanceUID = study.accession, study.uid
        entry.ScheduledProcedureStepSequence = [step]
        entry.file_meta = pydicom.FileMetaDataset()
        entry.file_meta.TransferSyntaxUID, entry.preamble = ExplicitVRLittleEndian, bytes(128)
        entry.save_as(folder / f"{number}.wl")
