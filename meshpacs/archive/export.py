"""Writes the files of a study into a folder, or as a tar file, named SERIES/INSTANCE.dcm."""

import os
import tarfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from tempfile import mkstemp

from meshpacs.archive.contents import Contents
from meshpacs.archive.index.stored_corrections import Correction
from meshpacs.common.disk import disk_faults, remove_file, replace_file, write_all
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.instances import InstanceEntry, exported_name
from meshpacs.transcoding.relabelling import Label

BLOCK_BYTES = 1024 * 1024
"""Bytes of a tar file that are collected into one block: each block costs a thread switch."""


def export_study(
    contents: Contents, entries: Iterable[InstanceEntry], folder: Path, correction: Correction = ()
) -> int:
    """Write the files of these instances into a folder; returns how many are there afterwards.

    `correction` is the correction of their study. An existing file is never changed; it is counted
    if it has the same bytes.

    Raises:
        LocalFault: some files exist with other bytes, or a folder cannot be created. All other
            files are written.
        MeshError: the disk is full or failing, or a stored content is damaged.
    """
    present = 0
    different: list[Path] = []
    for entry in entries:
        target = folder / exported_name(entry)
        try:
            target.parent.mkdir(parents=True, exist_ok=True)
            exists = target.exists()
        except OSError as error:
            raise LocalFault(
                f"{target.parent} cannot be created or read: {error.strerror}.",
                "Choose another folder.",
            ) from error
        size, pieces = contents.file_content(entry.root, entry.transfer_syntax, correction)
        if not exists:
            _write_file(target, pieces)
        elif not _has_content(target, size, pieces):
            different.append(target)
            continue
        present += 1
    if different:
        raise LocalFault(
            f"{different[0]} already exists with different content (such files: "
            f"{len(different)}). Files written or already there: {present}.",
            "Move them, or choose an empty folder.",
        )
    return present


def _write_file(target: Path, pieces: Iterable[bytes]) -> None:
    """Write a file whole or not at all."""
    with disk_faults(target.parent):
        # The name is random and the file new: where others can write to the folder, a link that
        # they have put under a known name would be written through.
        handle, name = mkstemp(dir=target.parent, prefix=f"{target.name}.", suffix=".part")
        try:
            with os.fdopen(handle, "wb", buffering=0) as out:
                for piece in pieces:
                    write_all(out, piece)
            replace_file(Path(name), target)
        finally:
            remove_file(Path(name), missing_ok=True)


def _has_content(target: Path, size: int, pieces: Iterable[bytes]) -> bool:
    try:
        if target.stat().st_size != size:
            return False
        with target.open("rb") as file:
            return all(piece == file.read(len(piece)) for piece in pieces)
    except OSError as error:
        raise Unavailable(f"{target} cannot be read: {error.strerror}.") from error


def pack_study(
    contents: Contents,
    entries: Iterable[InstanceEntry],
    correction: Correction,
    labels: Sequence[Label] = (),
) -> Iterator[bytes]:
    """The files that `export_study` would write, as a tar file.

    Raises:
        MeshError: a stored content is damaged or cannot be read. The tar file has no end then.
    """
    block: list[bytes] = []
    size = 0
    try:
        for piece in _tar_pieces(contents, entries, correction, labels):
            block.append(piece)
            size += len(piece)
            if size >= BLOCK_BYTES:
                yield b"".join(block)
                block.clear()
                size = 0
    except MeshError:
        yield b"".join(block)  # the files before the damaged one
        raise
    yield b"".join(block)


def _tar_pieces(
    contents: Contents,
    entries: Iterable[InstanceEntry],
    correction: Correction,
    labels: Sequence[Label],
) -> Iterator[bytes]:
    for entry in entries:
        member = tarfile.TarInfo(exported_name(entry).as_posix())
        member.size, pieces = contents.file_content(
            entry.root, entry.transfer_syntax, correction, labels
        )
        yield member.tobuf(tarfile.GNU_FORMAT)
        yield from pieces
        yield bytes(-member.size % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)
