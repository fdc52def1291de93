"""`Metadata`: the data sets of each series as DICOM JSON, without pixels and other bulk data.

Viewers request the metadata before any image. Reading all files of a series is slow, so the index
caches the JSON, compressed. It is written again if an instance or a correction was added, and
triggers remove it with the series.
"""

import time
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256

import msgspec

from meshpacs.archive.context import Storage
from meshpacs.archive.index import reader as index_reader
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import scan
from meshpacs.archive.index.stored_corrections import (
    Correction,
    Rule,
    applied_correction,
    find_rule,
    pack_correction,
)
from meshpacs.archive.unreadable import is_store_down
from meshpacs.common.errors import MeshError, Reason, Refused
from meshpacs.common.instances import Content, InstanceEntry
from meshpacs.common.limits import (
    LEAF_BYTES,
    MAX_CONVERTED_BYTES,
    MAX_KEPT_METADATA_BYTES,
    MAX_METADATA_BYTES,
    MAX_SERIES_METADATA_BYTES,
)
from meshpacs.common.structs import Component, Frozen, field
from meshpacs.dataset.byte_stream import InflatedWindow, Read, memory_reader
from meshpacs.dataset.uids import DEFLATED_SYNTAXES, EXPLICIT_LITTLE
from meshpacs.json_xml.json_writer import Document, RepeatedElements, write_json
from meshpacs.transcoding.corrections import read_elements
from meshpacs.transcoding.frames import end_of_header

VERSION = b"3"
"""The version of the stored metadata. Raise it when the JSON of a data set changes."""

LEVEL = 1
"""Compression level. Images of a series differ so little that the fastest level saves 95 %."""

LARGEST_KEPT = 1 / 8
"""The largest share of the metadata cache that one series may take."""

PAUSE = 3.0
"""Pause after each instance in background work, as a multiple of the time that it took."""

AVAILABLE_SYNTAX = "00083002"


class SeriesMetadata(Frozen):
    """The metadata of one series."""

    compressed: bytes
    """The metadata, compressed with zlib.

    Each instance has a line with its SOP Instance UID, a tab, and DICOM JSON. A `BulkDataURI` holds
    only the path after the study's URL.
    """
    reasons: Mapping[str, str] = field(default_factory=dict)
    """Why instances are left out, by their SOP Instance UIDs."""

    @property
    def missing(self) -> int:
        """Number of instances that are left out."""
        return len(self.reasons)

    def instances(self) -> Iterator[tuple[str, bytes]]:
        """SOP Instance UID and DICOM JSON of each instance."""
        return read_lines(self.compressed)


def read_lines(compressed: bytes) -> Iterator[tuple[str, bytes]]:
    """Read metadata without having all of it in memory.

    Raises:
        Refused: another member has sent something else.
    """
    decompressor = zlib.decompressobj()
    line: list[bytes] = []
    size = 0
    try:
        while not decompressor.eof:
            piece = decompressor.decompress(compressed, LEAF_BYTES)
            compressed = decompressor.unconsumed_tail
            size += len(piece)
            if not (piece or compressed or decompressor.eof) or size > MAX_SERIES_METADATA_BYTES:
                raise Refused(Reason.MALFORMED, "The metadata is cut short, or too large.")
            start = 0
            while (end := piece.find(b"\n", start)) >= 0:  # `split` searches more slowly
                sop_uid, _, document = b"".join((*line, piece[start:end])).partition(b"\t")
                line = []
                start = end + 1
                yield sop_uid.decode("ascii"), document
            line.append(piece[start:])
    except (zlib.error, UnicodeDecodeError) as error:
        raise Refused(Reason.MALFORMED, "The metadata cannot be read.") from error


class Metadata(Component):
    """Writes and keeps the metadata of series. Call it in worker threads."""

    _storage: Storage
    _reader: Callable[[Content], Read]
    """Returns a function that reads a content, verified."""

    def of_series(
        self, study_uid: str, series_uid: str, *, slowly: bool = False, keep: bool = True
    ) -> SeriesMetadata:
        """The metadata of all visible instances of a series; empty if the series is not here.

        `slowly` marks background work, which leaves most of the processor to others. Without
        `keep`, the caller keeps the result: the index is not written to, and an unreachable bucket
        is an error.
        """
        with self._storage.index.reading() as con:
            entries = index_reader.entries(con, study_uid, series_uid=series_uid)
            correction = applied_correction(con, study_uid)
            state = self._state(entries, correction)
            row = con.execute(
                "SELECT metadata FROM series_metadata WHERE series_uid = ? AND state = ?",
                (series_uid, state),
            ).fetchone()
        if row is not None:
            return SeriesMetadata(row[0])
        written = self._write(entries, correction, slowly=slowly, strictly=not keep)
        if keep and entries and not written.missing and not self._storage.blobs.space.is_low:
            with suppress(MeshError):  # the disk may be full; it is written again next time
                self._storage.index.write(lambda tx: _keep(tx, series_uid, state, written))
        return written

    def prepare(self, study_uid: str) -> None:
        """Write and keep the metadata of a whole study, slowly."""
        with self._storage.index.reading() as con:
            series = {entry.series_uid for entry in index_reader.entries(con, study_uid)}
        for series_uid in sorted(series):
            self.of_series(study_uid, series_uid, slowly=True)

    def of_instances(self, study_uid: str, entries: Sequence[InstanceEntry]) -> SeriesMetadata:
        """The metadata of some visible instances of a study."""
        with self._storage.index.reading() as con:
            correction = applied_correction(con, study_uid)
        return self._write(entries, correction)

    def emptied_tags(self, entry: InstanceEntry, correction: Correction) -> set[int]:
        """The elements of an instance that receivers get empty because of a correction."""
        elements = read_elements(self._corrected(entry, self._reader(entry.content), correction))
        return {tag for tag, (_, value) in elements.items() if not value}

    def _state(self, entries: Sequence[InstanceEntry], correction: Correction) -> bytes:
        """A digest of the instances and the correction from which metadata is made."""
        digest = sha256(VERSION + self._storage.codec.encode())
        for entry in entries:
            digest.update(entry.sop_uid.encode() + entry.root)
        digest.update(pack_correction(correction))
        return digest.digest()

    def _write(
        self,
        entries: Sequence[InstanceEntry],
        correction: Correction,
        *,
        slowly: bool = False,
        strictly: bool = False,
    ) -> SeriesMetadata:
        """Write the metadata of these instances, without those that cannot be read."""
        compressor = zlib.compressobj(LEVEL)
        pieces: list[bytes] = []
        repeated: dict[str, RepeatedElements] = {}
        reasons: dict[str, str] = {}
        size = 0
        for entry in entries:
            began = time.monotonic()
            same = repeated.setdefault(entry.transfer_syntax, RepeatedElements())
            path = f"series/{entry.series_uid}/instances/{entry.sop_uid}/bulkdata/"
            try:
                document = msgspec.json.encode(self._document(entry, path, correction, same))
            except MeshError as fault:
                if strictly and is_store_down(fault):
                    raise
                reasons[entry.sop_uid] = fault.what
                continue
            line = b"%b\t%b\n" % (entry.sop_uid.encode(), document)
            if size + len(line) > MAX_SERIES_METADATA_BYTES:
                reasons[entry.sop_uid] = "The metadata of its series is too large."
                continue
            size += len(line)
            pieces.append(compressor.compress(line))
            if slowly:
                time.sleep(PAUSE * (time.monotonic() - began))
        pieces.append(compressor.flush())
        return SeriesMetadata(b"".join(pieces), reasons)

    def _document(
        self, entry: InstanceEntry, path: str, correction: Correction, repeated: RepeatedElements
    ) -> Document:
        """The data set of one instance.

        Raises:
            MeshError: it cannot be read.
        """
        syntax = entry.transfer_syntax
        size = entry.size_bytes
        codec = self._storage.codec
        read = self._reader(entry.content)
        found = write_json(read, size, syntax, codec, path, repeated)
        found[AVAILABLE_SYNTAX] = msgspec.Raw(msgspec.json.encode({"vr": "UI", "Value": [syntax]}))
        if correction and (data := self._corrected(entry, read, correction)):
            new = write_json(memory_reader(data), len(data), EXPLICIT_LITTLE, "utf_8", path)
            new.pop("00080005", None)  # JSON is always UTF-8
            found |= new
        return dict(sorted(found.items()))

    def _corrected(self, entry: InstanceEntry, read: Read, correction: Correction) -> bytes:
        """The elements that a correction changes in an instance; empty if no rule applies."""
        syntax = entry.transfer_syntax
        size = entry.size_bytes
        codec = self._storage.codec
        header = scan(read, size, syntax, codec, sop_class="1.2", sop_uid="1.2")
        rule = find_rule(correction, header.record)
        return b"" if rule is None else _corrected_elements(rule, read, size, syntax, codec)


def _corrected_elements(rule: Rule, read: Read, size: int, syntax: str, codec: str) -> bytes:
    """The elements that a rule changes.

    For a huge header, the record of the replaced values is left out.

    Raises:
        Refused: the header is too large to find a former patient's values in it.
    """
    limit = MAX_CONVERTED_BYTES if rule.replaces_person else MAX_METADATA_BYTES
    if syntax in DEFLATED_SYNTAXES:
        data = InflatedWindow(read, size).peek(limit + 1)
        read = memory_reader(data)
        size = len(data)
        syntax = EXPLICIT_LITTLE
    else:
        size = end_of_header(read, size, syntax) or size
    if size <= limit:
        return rule.correct(read(0, size), syntax, codec)
    if rule.replaces_person:
        raise Refused(Reason.TOO_LARGE, "The instance is too large to correct.")
    return rule.new


def _keep(tx: IndexTransaction, series_uid: str, state: bytes, written: SeriesMetadata) -> None:
    """Keep the metadata of a series, and remove the oldest beyond the limit."""
    size = len(written.compressed)
    if size > MAX_KEPT_METADATA_BYTES * LARGEST_KEPT:
        return
    tx.con.execute("DELETE FROM series_metadata WHERE series_uid = ?", (series_uid,))
    (total,) = tx.con.execute("SELECT coalesce(sum(size_bytes), 0) FROM series_metadata").fetchone()
    while total + size > MAX_KEPT_METADATA_BYTES:
        number, removed = tx.con.execute(
            "SELECT number, size_bytes FROM series_metadata ORDER BY number LIMIT 1"
        ).fetchone()
        tx.con.execute("DELETE FROM series_metadata WHERE number = ?", (number,))
        total -= removed
    tx.con.execute(
        "INSERT INTO series_metadata (series_uid, state, size_bytes, metadata) VALUES (?, ?, ?, ?)",
        (series_uid, state, size, written.compressed),
    )
