"""Series of real or generated images, from which benchmarks write any number of new studies."""

import io
import random
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import cycle, islice
from pathlib import Path

import pydicom
from pydicom.misc import is_dicom
from pydicom.uid import (
    UID,
    DeflatedExplicitVRLittleEndian,
    ExplicitVRLittleEndian,
    MRImageStorage,
)

from meshpacs.admin_client.wording import plural
from testbed.images import Study, slices
from testbed.nodes import NotHere

GENERATED = 48
"""Different images of a generated series."""

CT_BYTES = 600_000
"""More than a CT image has with its header."""

_MARKED, _MARKED_NUMBER = Study(918_273_645_546_372), 1_928_374_655
"""A study and an instance number whose values occur nowhere else, and are as long as any."""


@dataclass(frozen=True)
class Series:
    """Images that are encoded once. Copies only replace bytes, which is much faster."""

    name: str
    read: Callable[[], Iterable[pydicom.Dataset]]

    @cached_property
    def _templates(self) -> list[bytes]:
        return [_template(image) for image in self.read()]

    @cached_property
    def modality(self) -> str:
        """The Modality of the first image."""
        return str(next(iter(self.read())).get("Modality", ""))

    @property
    def originals(self) -> int:
        """The number of different images."""
        return len(self._templates)

    @property
    def image_bytes(self) -> int:
        """The mean size of a file."""
        return sum(map(len, self._templates)) // self.originals

    def size(self, count: int) -> int:
        """The bytes of all files of a study of so many images."""
        return sum(map(len, islice(cycle(self._templates), count)))

    def count(self, ct_images: int) -> int:
        """This number, or a lower one if the images would have more bytes than CT images."""
        return max(1, min(ct_images, ct_images * CT_BYTES // self.image_bytes))

    def describe(self, count: int) -> str:
        """So many of these images, in the words of a table."""
        return f"{plural(count, 'instance')} of {self.image_bytes / 1000:.0f} kB"

    def write(self, study: Study, count: int, folder: Path, *, first: int = 1) -> int:
        """Write the images as this study into a new folder, repeating them up to `count`.

        `first` is the instance number of the first. Returns the size of all files.
        """
        folder.mkdir(parents=True)
        marks = _identifiers(_MARKED, _MARKED_NUMBER)
        size = 0
        for number, template in enumerate(islice(cycle(self._templates), count), first):
            content = template
            for keyword, value in _identifiers(study, number).items():
                mark = marks[keyword].encode()
                content = content.replace(mark, value.encode().ljust(len(mark)))
            size += (folder / f"{number:05}.dcm").write_bytes(content)
        return size


def from_folder(folder: Path) -> Series:
    """All DICOM files in and below a folder, as one series.

    Raises:
        NotHere: there are none.
    """
    files = [
        file
        for file in sorted(folder.rglob("*"))
        if file.is_file() and file.name != "DICOMDIR" and is_dicom(file)
    ]
    if not files:
        raise NotHere(f"{folder} is not a folder with DICOM files.")
    return Series(folder.resolve().name, partial(map, pydicom.dcmread, files))


def generated_ct(seed: int) -> Series:
    """Images of 0.5 MB with short headers."""
    return Series("generated CT", partial(phantoms, seed, 512))


def generated_mr(seed: int) -> Series:
    """Images of 33 kB with 300 private elements, and a protocol of 80 kB that they all repeat."""
    return Series(
        "generated MR", partial(_mr_images, seed, side=128, parameters=300, protocol_lines=2000)
    )


def small_mr(seed: int) -> Series:
    """Images of 34 kB with 600 elements, like those of a diffusion series by Philips."""
    return Series("small MR", partial(_mr_images, seed, side=112, parameters=600, protocol_lines=0))


def compressed(series: Series, images: int, tool: str) -> Series:
    """The first images of an uncompressed series, after DCMTK's `dcmcjpeg` or `dcmcjpls`."""

    def read() -> Iterator[pydicom.Dataset]:
        with tempfile.TemporaryDirectory() as folder:
            before, after = Path(folder, "before"), Path(folder, "after")
            for image in islice(series.read(), images):
                image.save_as(before)
                subprocess.run([tool, before, after], check=True)
                yield pydicom.dcmread(after)

    return Series(f"{series.name}, {tool}", read)


def set_class(image: pydicom.Dataset, sop_class: str, modality: str) -> None:
    """Turn a generated CT image into one of another modality."""
    image.SOPClassUID = image.file_meta.MediaStorageSOPClassUID = UID(sop_class)
    image.Modality = modality
    del image.KVP


def phantoms(seed: int, side: int) -> Iterator[pydicom.Dataset]:
    """Generated CT images of this width and height."""
    for content in slices(Study(0), GENERATED, side=side, seed=seed):
        yield pydicom.dcmread(io.BytesIO(content))


def _mr_images(
    seed: int, *, side: int, parameters: int, protocol_lines: int
) -> Iterator[pydicom.Dataset]:
    draw = random.Random(seed)
    protocol = "".join(
        f"sequence.parameter[{line:04}] = {draw.random():.10f}\n" for line in range(protocol_lines)
    )
    constants = [draw.random() for _ in range(parameters - 20)]
    for image in phantoms(seed, side):
        set_class(image, MRImageStorage, "MR")
        for place, value in enumerate([*constants, *(draw.random() for _ in range(20))]):
            block = image.private_block(0x0019, f"PARAMETERS {place // 256}", create=True)
            block.add_new(place % 256, "DS", f"{value:.6f}")
        image.private_block(0x0029, "PROTOCOL", create=True).add_new(0, "OB", protocol.encode())
        yield image


def _identifiers(study: Study, number: int) -> dict[str, str]:
    return {
        "StudyInstanceUID": study.uid,
        "SeriesInstanceUID": study.series_uid,
        "SOPInstanceUID": study.instance_uid(number),
        "PatientID": study.patient_id,
        "AccessionNumber": study.accession,
        "InstanceNumber": str(number),
    }


def _template(image: pydicom.Dataset) -> bytes:
    for keyword, mark in _identifiers(_MARKED, _MARKED_NUMBER).items():
        setattr(image, keyword, mark)
    image.PatientName, image.PatientBirthDate, image.PatientSex = "Bench^Mark", "19700101", "O"
    image.file_meta.MediaStorageSOPInstanceUID = image.SOPInstanceUID
    if image.file_meta.TransferSyntaxUID == DeflatedExplicitVRLittleEndian:
        image.file_meta.TransferSyntaxUID = ExplicitVRLittleEndian
    image.save_as(file := io.BytesIO())
    return file.getvalue()
