"""Inspects files before they are imported: their patients, and the entries of a DICOMDIR."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from meshpacs.archive.file_import.media_reader import Media, MediaFile, read_directory
from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_FILE_META_BYTES, MAX_HEADER_BYTES
from meshpacs.common.structs import Frozen
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Record, stripped_text
from meshpacs.dataset.byte_stream import window_for
from meshpacs.dataset.header_scanner import ScannerUpToPixels
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.transcoding.patient_issuer import BIRTH_DATE, INSTITUTION

_WANTED = {attributes.PATIENT_ID: "LO"}


class FileStudy(Frozen):
    """A study as one file describes it. It is a `Patient` of `query/same_person.py`."""

    study_uid: str
    number: str
    issuer: str
    patient_name: str
    birth_date: str
    institution: str


def study_in(record: Record) -> FileStudy:
    return FileStudy(
        study_uid=stripped_text(record, attributes.STUDY_INSTANCE_UID),
        number=stripped_text(record, attributes.PATIENT_ID),
        issuer=stripped_text(record, attributes.ISSUER_OF_PATIENT_ID),
        patient_name=stripped_text(record, attributes.PATIENT_NAME),
        birth_date=stripped_text(record, BIRTH_DATE),
        institution=stripped_text(record, INSTITUTION),
    )


def listed_files(directory: Path) -> list[str]:
    """The relative paths that a DICOMDIR lists. Raises `Refused` if it is malformed."""
    with directory.open("rb") as file:
        return ["/".join(parts) for parts in read_directory(file)]


def patient_ids_in(paths: Iterable[Path]) -> set[str]:
    """The Patient IDs in files, folders and zip files. The import reports the unreadable ones."""
    numbers = set[str]()
    with Media(None) as media:
        for file in media.find(paths):
            if isinstance(file, MediaFile):
                with suppress(Refused):
                    numbers.add(_patient_id(file))
    return numbers


def _patient_id(file: MediaFile) -> str:
    chunks = file.chunks()
    head = bytearray()

    def read(offset: int, count: int) -> bytes:
        if offset > MAX_HEADER_BYTES:  # all bytes before the offset would be kept in memory
            raise Refused(Reason.TOO_LARGE, "The header is too large.")
        while len(head) < offset + count and (chunk := next(chunks, b"")):
            head.extend(chunk)
        return bytes(head[offset : offset + count])

    meta = file_meta_of(read(0, MAX_FILE_META_BYTES + 140))
    window = window_for(
        meta.transfer_syntax,
        lambda offset, count: read(meta.offset + offset, count),
        file.size_bytes - meta.offset,
    )
    record = ScannerUpToPixels(window, "latin_1").run(_WANTED, meta.transfer_syntax)
    return stripped_text(record, attributes.PATIENT_ID)
