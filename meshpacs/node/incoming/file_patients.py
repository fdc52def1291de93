"""Inspects files before they are imported: their Patient IDs, and the entries of a DICOMDIR."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from meshpacs.archive.file_import.media_reader import Media, MediaFile, read_directory
from meshpacs.common.errors import Refused
from meshpacs.common.limits import MAX_FILE_META_BYTES
from meshpacs.dataset.attributes import PATIENT_ID, stripped_text
from meshpacs.dataset.byte_stream import window_for
from meshpacs.dataset.header_scanner import ScannerUpToPixels
from meshpacs.dataset.part10 import file_meta_of


def listed_files(directory: Path) -> list[str]:
    """The relative paths that a DICOMDIR lists. Raises `Refused` if it is malformed."""
    with directory.open("rb") as file:
        return ["/".join(parts) for parts in read_directory(file)]


def patient_ids_in(paths: Iterable[Path]) -> set[str]:
    """The Patient IDs in files, folders and zip files. The import reports the unreadable ones."""
    found = set()
    with Media() as media:
        for file in media.find(paths):
            if isinstance(file, MediaFile):
                with suppress(Refused):
                    found.add(_patient_id(file))
    return found


def _patient_id(file: MediaFile) -> str:
    chunks = file.chunks()
    head = bytearray()

    def read(offset: int, count: int) -> bytes:
        while len(head) < offset + count and (chunk := next(chunks, b"")):
            head.extend(chunk)
        return bytes(head[offset : offset + count])

    meta = file_meta_of(read(0, MAX_FILE_META_BYTES + 140))
    window = window_for(
        meta.transfer_syntax,
        lambda offset, count: read(meta.offset + offset, count),
        file.size_bytes - meta.offset,
    )
    record = ScannerUpToPixels(window, "latin_1").run({PATIENT_ID: "LO"}, meta.transfer_syntax)
    return stripped_text(record, PATIENT_ID)
