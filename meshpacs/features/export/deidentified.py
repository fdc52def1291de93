"""`DeidentifiedMedium`: an export whose files, DICOMDIR and pictures all come from a review.

It never sees an original, so neither of its indexes can name the patient.

The zip file has the layout of an export for the patient, but names neither patient nor clinic.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import msgspec
import trio

from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_EXPORT_PICTURES
from meshpacs.common.tally import NotDone, Tally
from meshpacs.dataset.byte_stream import memory_reader
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.deidentification.views import ReviewView
from meshpacs.features.export.dicomdir import Record, file_record, record, write_dicomdir
from meshpacs.features.export.medium import NOT_FETCHED, WriteIndex, frames_of, rendering_of, spread
from meshpacs.features.export.packing import NewFile, add_file
from meshpacs.features.export.views import ExportedSeries, ExportedStudy, ExportView
from meshpacs.features.research.reviews.reviews import Reviews
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.json_writer import write_json
from meshpacs.json_xml.keywords import text_in
from meshpacs.transcoding.frames import FrameIndex
from meshpacs.transcoding.worker_pool import Transcoder


class DeidentifiedMedium:
    """One export. `Exports` makes it, and it is written once."""

    def __init__(
        self,
        reviews: Reviews,
        transcoder: Transcoder,
        name: str,
        view: ReviewView,
        missing: dict[str, int],
        unheard: Sequence[str],
    ) -> None:
        """`missing` has for each study the instances that could not be fetched."""
        self._reviews = reviews
        self._transcoder = transcoder
        self._name = name
        self._view = view
        self._missing = missing
        self._unheard = tuple(unheard)
        self.missing = sum(missing.values())
        self._patient: list[Record] = []
        self._studies: list[ExportedStudy] = []
        self._last = ("", "")
        """The new UIDs of the study and series that are being written."""

    async def write(self, new_file: NewFile, write_index: WriteIndex) -> ExportView:
        """Write all files.

        Raises:
            MeshError: an instance cannot be read any more. The export is useless then.
        """
        count = 0
        for study_uid in self._missing:
            add = partial(self._add, new_file, study_uid)
            count += await self._reviews.write(self._name, study_uid, add)
        if count != self._view.instances:
            raise Unavailable("The studies have changed since the review.", "Export them again.")
        uid = f"{self._studies[0].study_uid}.1"
        await add_file(new_file, "index.html", write_index(self._studies).encode())
        directory = await trio.to_thread.run_sync(write_dicomdir, self._patient, uid)
        await add_file(new_file, "DICOMDIR", directory)
        not_done = (NotDone(uid, NOT_FETCHED, missing) for uid, missing in self._missing.items())
        return ExportView(
            studies=tuple(study.study_uid for study in self._studies),
            instances=count,
            pictures=sum(
                len(series.pictures) for study in self._studies for series in study.series
            ),
            can_render=bool(self._transcoder.renderable),
            missing=self.missing,
            unheard=self._unheard,
            tally=Tally.of(self._view.instances + self.missing, count, not_done),
        )

    async def _add(self, new_file: NewFile, original_study: str, file: bytes) -> None:
        meta = file_meta_of(file)
        data = memoryview(file)[meta.offset :]
        read = memory_reader(data)
        written = await trio.to_thread.run_sync(
            write_json, read, len(data), EXPLICIT_LITTLE, "utf_8", ""
        )
        document: Json = msgspec.json.decode(msgspec.json.encode(written))
        records, series = self._place(document, original_study)
        folder = f"ST{len(self._studies):06}/SE{len(self._studies[-1].series):06}"
        series.instances += 1
        path = f"DICOM/{folder}/IM{series.instances:06}"
        entry = InstanceEntry(meta.media_uid, meta.media_class, "", "", "", 0, Digest(b""))
        records.append(file_record(entry, document, series.instances, path, EXPLICIT_LITTLE))
        await add_file(new_file, path, file)
        if not text_in(document, "Rows"):
            return
        series.frames += frames_of(document)
        # The size of the series is not known yet, so pictures are taken at growing intervals.
        is_shown = series.instances % (series.instances // 12 + 1) == 0
        if is_shown and len(series.pictures) < MAX_EXPORT_PICTURES and self._transcoder.renderable:
            frame = spread(frames_of(document), 1)[0] + 1
            with suppress(MeshError):
                (picture,) = await self._transcoder.rendered(
                    rendering_of(document, frame, EXPLICIT_LITTLE),
                    lambda: FrameIndex(read, len(data), EXPLICIT_LITTLE).excerpt(read, [frame]),
                )
                series.pictures.append(f"IHE_PDI/{folder}/IM{len(series.pictures) + 1:06}.JPG")
                await add_file(new_file, series.pictures[-1], picture)

    def _place(self, document: Json, original_study: str) -> tuple[list[Record], ExportedSeries]:
        """The records and the view of an instance's series, which are created if it is new."""
        text = partial(text_in, document)
        uids = text("StudyInstanceUID"), text("SeriesInstanceUID")
        if not self._patient:
            self._patient.append(record("PATIENT", document, 0))
        studies = self._patient[0].below
        if uids[0] != self._last[0]:
            studies.append(record("STUDY", document, len(studies) + 1))
            about = map(text, ("PatientID", "StudyDate", "StudyTime", "StudyDescription"))
            pseudonym, date, time, description = about
            missing = self._missing[original_study]
            view = ExportedStudy(uids[0], "", pseudonym, "", date, time, description, missing)
            self._studies.append(view)
        all_series = self._studies[-1].series
        if uids != self._last:
            studies[-1].below.append(record("SERIES", document, len(all_series) + 1))
            all_series.append(ExportedSeries(text("Modality"), text("SeriesDescription"), 0))
        self._last = uids
        return studies[-1].below[-1].below, all_series[-1]
