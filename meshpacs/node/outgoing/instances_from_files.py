"""`InstancesFromFiles`: instances in files, folders and zip files, sent without the archive.

Each file is read twice: for the negotiation of SOP class and transfer syntax, and to send it.
Members of zip files can be read only once, so they are unpacked into a temporary folder.
"""

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import trio

from meshpacs.archive.file_import.importer import SKIPPED
from meshpacs.archive.file_import.media_reader import Media, MediaFile, UnreadableSource
from meshpacs.archive.index.instance_header import scan_file
from meshpacs.common.disk import unreadable_source
from meshpacs.common.errors import Reason, Refused
from meshpacs.common.instances import InstanceEntry, content_root
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.structs import Frozen
from meshpacs.dataset.character_sets import default_codec
from meshpacs.node.outgoing.data_set import DataSet, data_set_of, in_memory, needs_padding
from meshpacs.transcoding.worker_pool import Transcoder


class UnsentFile(Frozen):
    """A file that is not sent."""

    name: str
    why: str
    refused: bool
    """Whether the file is a faulty DICOM instance, rather than some other kind of file."""


class _Location(Frozen):
    path: Path
    offset: int
    """Where the data set begins."""
    name: str
    """Shown to the user; `file.zip!member` for a member of a zip file."""


class InstancesFromFiles:
    """The instances of some files. `instance_stream.py` has the same methods for the mesh."""

    def __init__(
        self, paths: Sequence[Path], folder: Path, default_charset: str, transcoder: Transcoder
    ) -> None:
        """Members of zip files are unpacked into `folder`, which the caller deletes."""
        self._transcoder = transcoder
        self._paths = paths
        self._folder = folder
        self._codec = default_codec(default_charset)
        self._found: list[tuple[InstanceEntry, _Location]] = []
        self._current: _Location | None = None
        """The location of the instance that the iteration yielded last."""
        self.unsent: list[UnsentFile] = []

    def find_instances(self) -> Iterator[int]:
        """Find all instances. Yields their number so far; works in the thread that iterates."""
        with Media() as media:
            for source in media.find(self._paths):
                if isinstance(source, UnreadableSource):
                    self.unsent.append(UnsentFile(source.name, source.fault.what, refused=True))
                    continue
                try:
                    self._found.append(self._examine(source))
                except Refused as refusal:
                    refused = refusal.reason not in SKIPPED
                    self.unsent.append(UnsentFile(source.name, refusal.what, refused=refused))
                else:
                    yield len(self._found)

    def _examine(self, source: MediaFile) -> tuple[InstanceEntry, _Location]:
        path = Path(source.name)
        if not path.is_file():  # in a zip file
            path = self._folder / f"{len(self._found):08}"
            with path.open("wb") as out:
                for chunk in source.chunks():
                    out.write(chunk)
        try:
            with path.open("rb") as file:
                preface, size, header = scan_file(file, self._codec)
        except OSError as error:
            raise unreadable_source(error) from None
        entry = InstanceEntry(
            header.sop_uid, header.sop_class, header.series_uid, header.modality,
            preface.transfer_syntax, size, content_root(size, b""),
        )  # fmt: skip
        return entry, _Location(path, preface.offset, source.name)

    @property
    def name(self) -> str:
        """The file of the current instance, which the iteration gave last."""
        return self._current.name if self._current is not None else ""

    # ------------------------------------------------------------ the same as for the mesh

    async def entries(self) -> tuple[InstanceEntry, ...]:
        await trio.lowlevel.checkpoint()
        return tuple(entry for entry, _ in self._found)

    async def read_ahead(self) -> None:
        """Do nothing: the operating system reads files ahead."""
        await trio.sleep_forever()

    async def __aiter__(self) -> AsyncIterator[InstanceEntry]:
        """All instances, in the order in which they were found."""
        for entry, location in self._found:
            self._current = location
            await trio.lowlevel.checkpoint()
            yield entry

    async def leaf(self, entry: InstanceEntry, index: int) -> bytes:
        """One chunk of the current instance.

        Raises:
            Refused: the file has become shorter or can no longer be read.
        """
        assert self._current is not None
        at = index * LEAF_BYTES
        return await trio.to_thread.run_sync(
            _read_at, self._current, at, min(LEAF_BYTES, entry.size_bytes - at)
        )

    @asynccontextmanager
    async def data_set(
        self, entry: InstanceEntry, syntax: str, *, even: bool = False
    ) -> AsyncIterator[DataSet]:
        """The current instance, as `OpenStudy.data_set` gives one of the archive."""
        assert self._current is not None
        found = data_set_of(entry)
        read = partial(_read_at, self._current, 0, entry.size_bytes)
        if syntax == entry.transfer_syntax and not (even and needs_padding(entry, found)):
            yield found
            return
        async with self._transcoder.converted(entry, syntax, read) as data:
            yield in_memory(data)


def _read_at(location: _Location, at: int, size: int) -> bytes:
    try:
        with location.path.open("rb") as file:
            file.seek(location.offset + at)
            data = file.read(size)
    except OSError as error:
        raise unreadable_source(error) from None
    if len(data) < size:
        raise Refused(Reason.UNREADABLE, "The file has become shorter since it was examined.")
    return data
