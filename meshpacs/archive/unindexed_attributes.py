"""Reads attributes that the index does not have from an instance's file."""

from meshpacs.archive.context import Storage
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.common.disk import ObjectUnavailable
from meshpacs.common.errors import Refused
from meshpacs.common.ids import Digest
from meshpacs.dataset.attributes import Record
from meshpacs.dataset.byte_stream import file_reader, window_for
from meshpacs.dataset.header_scanner import HeaderScanner, Wanted


def read_attributes(storage: Storage, sop_uid: str, wanted: Wanted) -> Record:
    """Some attributes of a visible instance, without corrections; empty if it cannot be read."""
    with storage.index.reading() as con:
        row = con.execute(
            "SELECT root, transfer_syntax, fetched, offset, size_bytes"
            " FROM instances JOIN contents USING (content) WHERE sop_uid = ?",
            (sop_uid,),
        ).fetchone()
    if row is None:
        return {}
    root, syntax, fetched, offset, size = row
    try:
        with storage.blobs.open(BlobName(Digest(root), syntax, fetched=bool(fetched))) as file:
            window = window_for(syntax, file_reader(file, offset, size), size)
            return HeaderScanner(window, storage.codec).run(wanted, syntax)
    except (OSError, ObjectUnavailable, Refused):
        return {}
