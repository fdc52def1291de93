"""The local files of an archive with a bucket: adds downloaded ones, and removes the oldest.

The table `local_files` lists them. A downloaded file is not made durable: if a power cut damages
it, its reader notices that and takes the object.
"""

import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial

from meshpacs.archive.context import Storage
from meshpacs.archive.files.blob_store import BlobName, BlobStore
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.reader import find_content, is_uploaded
from meshpacs.archive.s3.downloads import Copy
from meshpacs.common.disk import remove_file

BATCH = 256
"""Files that are removed in one transaction."""


def add_files(
    storage: Storage, used: Collection[BlobName], copies: Mapping[BlobName, Copy]
) -> None:
    """Note that the `used` files were read, and move the downloaded `copies` into place."""
    blobs = storage.blobs
    now_s = int(time.time())

    def add(tx: IndexTransaction) -> None:
        for name, copy in copies.items():
            found = find_content(tx.con, name.root, name.transfer_syntax)
            if (
                found is not None
                and (found.name, found.offset + found.content.size_bytes) == (name, copy.size_bytes)
                and is_uploaded(tx.con, name)
            ):
                blobs.add(copy.path, name)
                row = found.number, copy.size_bytes, now_s
                tx.con.execute("INSERT OR REPLACE INTO local_files VALUES (?, ?, 1, ?)", row)
        tx.con.executemany(
            "UPDATE local_files SET used_s = ? WHERE uploaded"
            " AND content = (SELECT content FROM contents WHERE root = ? AND transfer_syntax = ?)",
            [(now_s, name.root, name.transfer_syntax) for name in used],
        )

    try:
        if used or copies:
            storage.index.write(add, repeatable=True)
    finally:
        for copy in copies.values():
            with suppress(OSError):
                blobs.remove_temporary(copy.path)


def remove_files(storage: Storage, size_bytes: int) -> None:
    """Free `size_bytes` if possible, by removing the least recently used uploaded files."""
    while size_bytes > 0:
        freed = storage.index.write(partial(_remove, blobs=storage.blobs, size_bytes=size_bytes))
        size_bytes = size_bytes - freed if freed else 0


def _remove(tx: IndexTransaction, blobs: BlobStore, size_bytes: int) -> int:
    """Remove a batch of the least recently used uploaded files; returns the bytes freed.

    This runs inside the transaction, because a file that is stored again no longer counts as
    uploaded.
    """
    rows = tx.con.execute(
        "SELECT content, root, transfer_syntax, fetched, local_files.size_bytes"
        " FROM local_files JOIN contents USING (content)"
        " WHERE uploaded = 1 ORDER BY used_s LIMIT ?",
        (BATCH,),
    ).fetchall()
    freed = 0
    for content, root, syntax, fetched, size in rows:
        if freed < size_bytes:
            with suppress(PermissionError):  # Windows: somebody reads it
                remove_file(blobs.path(BlobName(root, syntax, bool(fetched))), missing_ok=True)
                tx.con.execute("DELETE FROM local_files WHERE content = ?", (content,))
                freed += size
    return freed
