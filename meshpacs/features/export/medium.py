"""`Medium`: writes the files of an export, laid out as IHE Portable Data for Imaging describes.

    DICOMDIR                          for DICOM viewers
    DICOM/ST000001/SE000001/IM000001  the instances, corrected
    IHE_PDI/ST000001/SE000001/*.JPG   pictures of some images, and the PDF documents
    IHE_PDI/ST000001/KI000001.JPG     the key images of reports
    index.html                        shows these and the reports in a browser

Of an instance only a chunk is in memory, or all of a small one that is converted. The same studies
give the same bytes, so that an interrupted download can continue.
"""

import uuid
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import zip_longest
from typing import Any, NamedTuple

import msgspec
import trio

from meshpacs.common.errors import LocalFault, MeshError, Refused
from meshpacs.common.instances import InstanceEntry, study_root
from meshpacs.common.limits import MAX_EXPORT_CONVERTED_BYTES, MAX_EXPORT_PICTURES, MAX_KEY_IMAGES
from meshpacs.common.structs import Frozen, replace
from meshpacs.common.tally import NotDone, Tally
from meshpacs.dataset import uids
from meshpacs.features.export.dicomdir import KEYS, Record, file_record, record, write_dicomdir
from meshpacs.features.export.packing import NewFile, add_file
from meshpacs.features.export.views import ExportedSeries, ExportedStudy, ExportView
from meshpacs.features.reports.included import included_reports
from meshpacs.features.reports.views import ReportSource
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import attributes, tag_of, text_in
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.transcoding.documents import encapsulated_document
from meshpacs.transcoding.jobs import Rendering, Window

PICTURE_SIDE = 1600
"""Maximum side of a picture in pixels. Larger images are reduced."""

PICTURE_QUALITY = 90

READ = frozenset(
    map(tag_of, {"VerifyingObserverSequence", *(key for keys in KEYS.values() for key in keys)})
)
"""The attributes that are kept of each instance while its study is written."""

NOT_FETCHED = "No clinic that answers offers it. Its owner may be off, or may withhold it."

WriteIndex = Callable[[Sequence[ExportedStudy]], str]


class SelectedStudy(Frozen):
    """A study that has passed the gate, with the instances to export."""

    study: OpenStudy
    entries: tuple[InstanceEntry, ...]
    missing: int = 0
    """Instances that could not be fetched."""
    unreadable: tuple[NotDone, ...] = ()
    """Instances that are here, and not among `entries`."""
    unheard: tuple[str, ...] = ()
    """Names of the clinics that may have later reports."""
    lost_reports: frozenset[str] = frozenset()
    """See `Reports.lost`."""

    @property
    def lacking(self) -> int:
        return self.missing + len(self.unreadable)


class Instance(NamedTuple):
    entry: InstanceEntry
    document: Json


class Medium:
    """One export. `Exports` makes it, and it is written once."""

    def __init__(
        self,
        context: NodeContext,
        renderable: frozenset[str],
        selected: Sequence[SelectedStudy],
        unheard: Sequence[str] = (),
        matching_priors: int = 0,
    ) -> None:
        """`renderable` are the transfer syntaxes that can be rendered as pictures."""
        self._context = context
        self._renderable = renderable
        self._selected = selected
        self._unheard = tuple(unheard)
        self._matching_priors = matching_priors
        self._patients: dict[tuple[str, str], Record] = {}
        self._studies: list[ExportedStudy] = []
        self.missing = sum(study.lacking for study in selected)
        """Instances that could not be fetched or read."""

    async def write(self, new_file: NewFile, write_index: WriteIndex) -> ExportView:
        """Write all files.

        Raises:
            MeshError: an instance cannot be read any more. The export is useless then.
        """
        for selection in self._selected:
            with self._context.events.reading(selection.study.uid):
                patients = await self._context.executor.read(arrange, selection)
                for patient, all_series in patients.items():
                    await self._write_study(new_file, selection, patient, all_series)
        entries = [entry for study in self._selected for entry in study.entries]

        def indexes() -> tuple[bytes, bytes]:
            name = uuid.uuid5(uuid.NAMESPACE_OID, study_root(entries).hex())
            directory = write_dicomdir(list(self._patients.values()), f"2.25.{name.int}")
            return directory, write_index(self._studies).encode()

        directory, index = await trio.to_thread.run_sync(indexes)
        await add_file(new_file, "index.html", index)
        await add_file(new_file, "DICOMDIR", directory)
        not_done = [row for study in self._selected for row in study.unreadable]
        not_done += (NotDone(part.study.uid, NOT_FETCHED, part.missing) for part in self._selected)
        written = sum(series.instances for study in self._studies for series in study.series)
        return ExportView(
            studies=tuple(part.study.uid for part in self._selected),
            instances=len(entries),
            pictures=sum(
                len(series.pictures) for study in self._studies for series in study.series
            ),
            can_render=bool(self._renderable),
            missing=self.missing,
            unheard=self._unheard,
            tally=Tally.of(len(entries) + self.missing, written, not_done),
            own_part_only=sum(selection.study.part is not None for selection in self._selected),
            matching_priors=self._matching_priors,
        )

    async def _write_study(
        self,
        new_file: NewFile,
        selected: SelectedStudy,
        patient: tuple[str, str],
        all_series: Sequence[Sequence[Instance]],
    ) -> None:
        study = selected.study
        first = all_series[0][0].document
        described = (
            "PatientName", "PatientID", "PatientBirthDate", "StudyDate", "StudyTime",
            "StudyDescription",
        )  # fmt: skip
        name, number, born, date, time, description = (
            text_in(first, keyword) for keyword in described
        )
        view = ExportedStudy(
            study.uid, name, number, born, date, time, description, selected.lacking
        )
        self._studies.append(view)
        entries = [instance.entry for instances in all_series for instance in instances]
        included = await self._context.executor.read(included_reports, study, entries)
        view.included = replace(included, unheard=selected.unheard, lost=selected.lost_reports)
        await self._write_key_images(new_file, study, entries, view)
        own = (
            report for report in view.included.reports if report.source is not ReportSource.OTHER
        )
        shown_whole = {report.uid for report in own if not report.is_pdf}
        study_record = record("STUDY", first, len(self._studies))
        self._patients.setdefault(patient, record("PATIENT", first, 0)).below.append(study_record)
        for position, instances in enumerate(all_series, 1):
            folder = f"ST{len(self._studies):06}/SE{position:06}"
            series_record = record("SERIES", instances[0].document, position)
            study_record.below.append(series_record)
            for index, (entry, document) in enumerate(instances, 1):
                path = f"DICOM/{folder}/IM{index:06}"
                syntax = await self._write_instance(new_file, path, study, entry)
                series_record.below.append(file_record(entry, document, index, path, syntax))
            shown = await self._write_pictures(new_file, f"IHE_PDI/{folder}", study, instances)
            shown.is_report = all(instance.entry.sop_uid in shown_whole for instance in instances)
            view.series.append(shown)

    async def _write_key_images(
        self,
        new_file: NewFile,
        study: OpenStudy,
        entries: Sequence[InstanceEntry],
        view: ExportedStudy,
    ) -> None:
        """Write each key image whole, in its window. The index applies the rest of its view."""
        images = {
            entry.sop_uid: entry for entry in entries if entry.sop_uid in view.included.images
        }
        for report in view.included.reports:
            key_images = list(zip_longest(report.key_images, report.key_views))[:MAX_KEY_IMAGES]
            for index, ((uid, frame), seen) in enumerate(key_images):
                if uid not in images or report.is_program_result:
                    continue
                chosen = seen.window if seen else None
                window = Window(chosen.center, chosen.width, chosen.shape) if chosen else None
                rendering = Rendering(frames=(frame or 1,), window=window)
                if picture := await self._picture(study, images[uid], rendering):
                    path = (
                        f"IHE_PDI/ST{len(self._studies):06}/KI{len(view.key_pictures) + 1:06}.JPG"
                    )
                    view.key_pictures[report.uid, index] = path
                    await add_file(new_file, path, picture)

    async def _write_instance(
        self, new_file: NewFile, path: str, study: OpenStudy, entry: InstanceEntry
    ) -> str:
        """Write a file, and return its transfer syntax.

        Media have no implicit VR and no big endian (PS3.11 D.3.1). Compressed pixels stay so.
        """
        syntax = entry.transfer_syntax
        async with AsyncExitStack() as stack:
            data_set = None
            if (
                syntax in uids.UNCOMPRESSED_SYNTAXES
                and entry.size_bytes <= MAX_EXPORT_CONVERTED_BYTES
            ):
                with suppress(Refused):  # then it is written as it is stored
                    data_set = await stack.enter_async_context(
                        study.data_set(entry, uids.EXPLICIT_LITTLE)
                    )
                    syntax = uids.EXPLICIT_LITTLE
            if data_set is None:
                data_set = await stack.enter_async_context(study.data_set(entry, syntax))
            file = data_set.as_file(entry, syntax)
            write = await stack.enter_async_context(new_file(path, file.size))
            for piece in file.pieces:
                if isinstance(piece, memoryview):
                    await write(piece)
                else:
                    read = partial(study.stored_leaf, entry.root, piece[1], entry.transfer_syntax)
                    await write(await self._context.executor.read(read))
        return syntax

    async def _write_pictures(
        self, new_file: NewFile, folder: str, study: OpenStudy, instances: Sequence[Instance]
    ) -> ExportedSeries:
        """Write what a browser can show of a series: its documents, and evenly spaced images."""
        first = instances[0].document
        title = text_in(first, "SeriesDescription") or text_in(first, "DocumentTitle")
        view = ExportedSeries(text_in(first, "Modality"), title, len(instances))
        for entry, _ in instances:
            if entry.sop_class == uids.ENCAPSULATED_PDF and (pdf := await _document(study, entry)):
                view.documents.append(f"{folder}/DO{len(view.documents) + 1:06}.PDF")
                await add_file(new_file, view.documents[-1], pdf)
        images = [instance for instance in instances if _number(instance.document, "Rows")]
        view.frames = sum(frames_of(image.document) for image in images)
        for image in (images[i] for i in spread(len(images), MAX_EXPORT_PICTURES)):
            # Only a series that is one multi-frame volume shows several frames of an instance.
            shows_one = len(images) > 1 or image.entry.modality == "US"
            for frame in spread(frames_of(image.document), 1 if shows_one else MAX_EXPORT_PICTURES):
                rendering = rendering_of(image.document, frame + 1)
                if picture := await self._picture(study, image.entry, rendering):
                    view.pictures.append(f"{folder}/IM{len(view.pictures) + 1:06}.JPG")
                    await add_file(new_file, view.pictures[-1], picture)
        return view

    async def _picture(
        self, study: OpenStudy, entry: InstanceEntry, rendering: Rendering
    ) -> memoryview | None:
        """Render a frame as a JPEG file; None if that fails.

        The index shows the number of pictures.
        """
        if entry.transfer_syntax not in self._renderable:
            return None
        with suppress(MeshError):
            async with study.frames(entry) as frames:
                if rendering.frames[0] <= frames.count:
                    return (await frames.rendered(rendering))[0]
        return None


def rendering_of(document: Json, frame: int, source: str = "") -> Rendering:
    """How a frame of an image becomes a picture for `index.html`."""
    is_large = max(_number(document, keyword) for keyword in ("Rows", "Columns")) > PICTURE_SIDE
    viewport = (PICTURE_SIDE, PICTURE_SIDE) if is_large else None
    return Rendering(source, frames=(frame,), viewport=viewport, quality=PICTURE_QUALITY)


async def _document(study: OpenStudy, entry: InstanceEntry) -> bytes:
    """The PDF file in an instance; empty if it has none, or is too large."""
    if entry.size_bytes <= MAX_EXPORT_CONVERTED_BYTES:
        with suppress(LocalFault, Refused):
            async with study.converted(entry, uids.EXPLICIT_LITTLE) as data:
                return await trio.to_thread.run_sync(encapsulated_document, data)
    return b""


def arrange(
    selected: SelectedStudy, *, cached: bool = True
) -> dict[tuple[str, str], list[list[Instance]]]:
    """The series of each patient of a study, in the order of their numbers. For worker threads.

    Without `cached`, the metadata that the index keeps for viewers is neither used nor displaced.
    """
    study = selected.study
    documents = {}
    entries: dict[str, list[InstanceEntry]] = {}
    for entry in selected.entries:
        entries.setdefault(entry.series_uid, []).append(entry)
    for series_uid, some in sorted(entries.items()):
        metadata = study.series_metadata(series_uid) if cached else study.instance_metadata(some)
        for sop_uid, line in metadata.instances():
            whole = msgspec.json.decode(line, type=dict[str, Any])
            documents[sop_uid] = {tag: whole[tag] for tag in READ if tag in whole}
    # An instance with a huge header has no metadata, and is listed with the study's first patient.
    first = next(iter(documents.values()), {})
    common = {tag: first[tag] for tag in map(tag_of, KEYS["PATIENT"]) if tag in first}
    patients: dict[tuple[str, str], dict[str, list[Instance]]] = {}
    for entry in selected.entries:
        document = documents.get(entry.sop_uid, common) | attributes(
            StudyInstanceUID=study.uid,
            SeriesInstanceUID=entry.series_uid,
            Modality=entry.modality or "OT",
        )
        name = text_in(document, "PatientName").partition("=")[0].rstrip("^").casefold()
        all_series = patients.setdefault((text_in(document, "PatientID"), name), {})
        all_series.setdefault(entry.series_uid, []).append(Instance(entry, document))

    def order(instance: Instance) -> tuple[object, ...]:
        entry, document = instance
        series = _number(document, "SeriesNumber"), entry.series_uid
        return series, _number(document, "InstanceNumber"), entry.sop_uid

    return {
        patient: sorted(
            (sorted(series, key=order) for series in all_series.values()),
            key=lambda series: order(series[0]),
        )
        for patient, all_series in patients.items()
    }


def _number(document: Json, keyword: str) -> int:
    text = text_in(document, keyword)
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 12 else 0


def frames_of(document: Json) -> int:
    return max(_number(document, "NumberOfFrames"), 1)


def spread(count: int, most: int) -> list[int]:
    """Up to `most` evenly spaced indexes below `count`, each in the middle of its interval."""
    parts = min(count, most)
    return [(2 * part + 1) * count // (2 * parts) for part in range(parts)]
