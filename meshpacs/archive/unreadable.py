"""`UnreadableImages`: the images that could not be read, although their disk or bucket works.

Unlike a lost image, such an image stays in the index: its bytes may be intact. Any reader that
meets such an image lists it, even a backup in another process, and
`operation/repair/image_repair.py` reads it again.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from meshpacs.common.disk import BucketUnavailable, ObjectUnavailable, no_file_handles
from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_UNREADABLE_IMAGES
from meshpacs.common.phrases import from_stored, to_stored
from meshpacs.common.structs import Frozen

ContentKey = tuple[Digest, str]
"""The root and the transfer syntax of a content."""


class FileUnreadable(Unavailable):
    """The disk works, but the file of one image cannot be read."""


def file_fault(error: OSError) -> MeshError:
    """The fault for an error while an image's file was read."""
    return no_file_handles(error) or FileUnreadable(
        "Its file cannot be read: {cause}.", "Check the disk, and who owns the file."
    ).format(cause=error.strerror or type(error).__name__)


def is_store_down(fault: MeshError) -> bool:
    """Whether a fault affects the whole bucket, so that it ends a job."""
    return isinstance(fault, BucketUnavailable) and not isinstance(fault, ObjectUnavailable)


class _Entry(Frozen):
    root: Digest
    transfer_syntax: str
    what: str
    mend: str
    is_indexed: bool


Entries = dict[ContentKey, _Entry]


class UnreadableImages:
    """The list of unreadable images.

    It names no study, so erasures need not update it. Call it in worker threads.
    """

    def __init__(self, path: Path | None = None) -> None:
        """Without a path nothing is listed."""
        self._file = None if path is None else JsonFile(path, tuple[_Entry, ...])

    def _read(self) -> Entries:
        entries = () if self._file is None else self._file.read()
        return {(entry.root, entry.transfer_syntax): entry for entry in entries}

    def all(self) -> dict[ContentKey, MeshError]:
        """All listed images, each with the fault that makes it unreadable."""
        return {
            content: Unavailable(from_stored(entry.what), from_stored(entry.mend))
            for content, entry in self._read().items()
        }

    def unindexed(self) -> set[ContentKey]:
        """The objects that a comparison of the bucket could not add to the index."""
        return {content for content, entry in self._read().items() if not entry.is_indexed}

    def add(self, faults: Mapping[ContentKey, MeshError], *, is_indexed: bool = True) -> bool:
        """Add images to the list, up to its limit; returns whether all of them are listed."""

        def add(entries: Entries) -> None:
            for content, fault in faults.items():
                if content in entries or len(entries) < MAX_UNREADABLE_IMAGES:
                    texts = to_stored(fault.what), to_stored(fault.mend)
                    entries[content] = _Entry(*content, *texts, is_indexed)

        return faults.keys() <= self._change(add).keys()

    def remove(self, contents: Iterable[ContentKey]) -> None:
        removed = list(contents)
        self._change(lambda entries: [entries.pop(content, None) for content in removed])

    def _change(self, change: Callable[[Entries], object]) -> Entries:
        """Apply `change` to the list, and return the resulting entries.

        A write error is ignored, because other code reports a home that cannot be written.
        """
        before = self._read()
        change(entries := dict(before))
        if self._file is not None and entries != before:
            with suppress(MeshError), self._file.locked():
                change(entries := self._read())
                self._file.write(tuple(entries.values()))
                return entries
        return before
