"""Packs files for a node that cannot open them itself.

A node that runs as a service cannot read a user's folders or USB stick, so the command does.
"""

import zipfile
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from pathlib import Path
from typing import Self

from meshpacs.archive.file_import.importer import outcome_of, refused_file
from meshpacs.archive.file_import.media_reader import Media, MediaFile, UnreadableSource
from meshpacs.archive.file_import.other_archives import ArchiveFiles
from meshpacs.archive.file_import.views import ImportOutcome
from meshpacs.common.errors import Refused
from meshpacs.common.structs import Frozen
from meshpacs.dataset.part10 import read_file_meta

BATCH_BYTES = 32 * 1024 * 1024
"""Size of one package. Its files are read before it is sent, so that none is sent in part. A
larger file has a package of its own, and is sent while it is read."""

BATCH_FILES = 1000


class ZipOutput:
    """Buffers the output of `ZipFile`, which notices that it cannot seek."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def write(self, data: bytes, /) -> int:
        self._pieces.append(bytes(data))
        return len(data)

    def flush(self) -> None:
        """Do nothing; `ZipFile` requires this method."""

    def close(self) -> None:
        """Do nothing; `ZipFile` requires this method."""

    def take(self) -> bytes:
        """Return the bytes written since the last call."""
        data = b"".join(self._pieces)
        self._pieces.clear()
        return data


class Package(Frozen):
    """A zip file without compression. Its members are called 0, 1 and so on."""

    names: Sequence[str]
    """The files' real names."""
    contents: Sequence[Iterable[bytes]]

    def __iter__(self) -> Iterator[bytes]:
        """The bytes of the zip file, once.

        Raises:
            Refused: its only file cannot be read further.
        """
        output = ZipOutput()
        with zipfile.ZipFile(output, "w") as packed:
            for number, content in enumerate(self.contents):
                with packed.open(str(number), "w", force_zip64=True) as member:
                    for piece in content:
                        member.write(piece)
                        yield output.take()
        yield output.take()


def are_old_homes(paths: Sequence[Path], home: Path) -> bool:
    """Whether all paths are in homes or backups of other nodes, which a node must read itself."""
    return all(map(ArchiveFiles(home).has_other_home, paths))


class FilePacker:
    """Finds instances as an import does, in files, folders, zip files and DICOMDIR media."""

    def __init__(self, paths: Sequence[Path], home: Path) -> None:
        """Iterate once, in the context of this object. `home` is that of the node."""
        self._files = ArchiveFiles(home)
        self._paths = paths
        self._media = Media()

    def __enter__(self) -> Self:
        self._media.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self._media.__exit__()

    def __iter__(self) -> Iterator[Package | ImportOutcome]:
        """Packages, and the outcomes of files that need not be sent."""
        names: list[str] = []
        contents: list[Iterable[bytes]] = []
        size = 0
        for source in self._media.find(self._paths):
            if isinstance(source, UnreadableSource):
                yield outcome_of(refused_file(source.name, source.fault))
                continue
            self._files.check_is_new(Path(source.name), "Import that folder alone.")
            try:
                content = _open(source)
            except Refused as refusal:
                yield outcome_of(refused_file(source.name, refusal, source.size_bytes))
                continue
            if source.size_bytes > BATCH_BYTES:
                yield Package([source.name], [content])
                continue
            names.append(source.name)
            contents.append(content)
            size += source.size_bytes
            if size >= BATCH_BYTES or len(names) >= BATCH_FILES:
                yield Package(names, contents)
                names = []
                contents = []
                size = 0
        if names:
            yield Package(names, contents)


def _open(source: MediaFile) -> Iterable[bytes]:
    """Read a file, or the beginning of a large one.

    Raises:
        Refused: it cannot be read, or is no instance.
    """
    chunks = source.chunks()
    if source.size_bytes <= BATCH_BYTES:
        content = b"".join(chunks)
        read_file_meta(content, whole=True)
        return (content,)
    first = next(chunks, b"")
    read_file_meta(first, whole=False)
    return chain((first,), chunks)
