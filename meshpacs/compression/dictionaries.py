"""The dictionaries of a link: for each series, a chunk that the link has carried (PROTOCOL 9.8.1).

The headers of a series repeat, and in MR they are often larger than the pixels. Both ends keep the
same chunks by the same rule, so no message names a dictionary. Hence none can be a chunk that the
receiver may not read, and no request waits for one.
"""

from typing import Generic, TypeVar

import trio

from meshpacs.common.limits import MAX_DICTIONARIES_BYTES, MIN_DICTIONARY_BYTES
from meshpacs.compression.codecs import LARGEST_SHARE, Buffer, Codec, compress, compress_against

T = TypeVar("T")

TRIAL_EVERY = 16
"""One in this many chunks of a series is compressed both with and without the dictionary."""

USEFUL_SHARE = 0.98
"""A dictionary is used if it shrinks the result to this share. For CT it only costs time."""


class DictionaryTable(Generic[T]):
    """The dictionaries at one end of a link, by the number of their series."""

    def __init__(self) -> None:
        self._kept: dict[int, tuple[int, T]] = {}
        self._bytes = 0

    def get(self, series: int) -> T | None:
        return self._kept[series][1] if series in self._kept else None

    def takes(self, series: int, size_bytes: int) -> bool:
        """Whether a compressed chunk of this size becomes the dictionary of its series.

        Series 0 never has a dictionary.
        """
        return bool(series) and series not in self._kept and size_bytes >= MIN_DICTIONARY_BYTES

    def add(self, series: int, size_bytes: int, dictionary: T) -> None:
        """Keep a dictionary that the table `takes`, and forget the oldest ones beyond the limit."""
        self._kept[series] = size_bytes, dictionary
        self._bytes += size_bytes
        while self._bytes > MAX_DICTIONARIES_BYTES:
            self._bytes -= self._kept.pop(next(iter(self._kept)))[0]


class SentDictionary:
    """A dictionary at the holder, which tries from time to time whether it is useful."""

    def __init__(self, chunk: Buffer) -> None:
        self._chunk = bytes(chunk)
        self._count = 0
        self._is_useful = False

    def compress(self, chunk: Buffer) -> tuple[Codec, Buffer]:
        """Compress the next chunk of the series. Call it in a thread."""
        is_trial = self._count % TRIAL_EVERY == 0
        self._count += 1
        if not (is_trial or self._is_useful):
            return compress(chunk)
        data = compress_against(self._chunk, chunk)
        codec, alone = compress(chunk) if is_trial else (Codec.NONE, chunk)
        self._is_useful = len(data) < min(USEFUL_SHARE * len(alone), LARGEST_SHARE * len(chunk))
        return (Codec.DICTIONARY, data) if self._is_useful else (codec, alone)


class ReceivedDictionary:
    """A dictionary at the receiver, which uses it only after it is verified."""

    def __init__(self) -> None:
        self._chunk = b""
        self._checked = trio.Event()

    def set(self, chunk: Buffer) -> None:
        """Provide the verified chunk; empty if it was wrong, or will not be verified."""
        self._chunk = bytes(chunk)
        self._checked.set()

    async def wait(self) -> bytes:
        """Wait for the chunk that `set` provides."""
        await self._checked.wait()
        return self._chunk
