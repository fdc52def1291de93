"""Which clinics hold which studies: one bit for each pair."""

from typing import Any

import numpy as np
import numpy.typing as npt

from meshpacs_sim.strategies.strategy import Bools, Int64s

Words = npt.NDArray[np.uint64]

BITS = 64


def pack(clinics: Bools) -> Words:
    """Pack sets of clinics into 64-bit words. The last axis has a boolean for each clinic."""
    missing = -clinics.shape[-1] % BITS
    padded = np.concatenate((clinics, np.zeros((*clinics.shape[:-1], missing), np.bool_)), axis=-1)
    return np.packbits(padded, axis=-1, bitorder="little").view(np.uint64)


class Holders:
    """The holders of all studies."""

    def __init__(self, studies: int, clinics: int) -> None:
        self._words: Words = np.zeros((-(-clinics // BITS), studies), np.uint64)

    def add(self, studies: Int64s, clinics: Int64s | int) -> None:
        """Add holders to studies. `clinics` is one clinic per study, or one for all studies."""
        if isinstance(clinics, int):
            self._words[clinics // BITS][studies] |= np.uint64(1 << clinics % BITS)
        else:
            at: Any = (clinics // BITS, studies)  # numpy's annotation lacks tuples
            np.bitwise_or.at(self._words, at, np.uint64(1) << (clinics % BITS).astype(np.uint64))

    def remove(self, studies: Int64s, clinics: Int64s | int) -> None:
        """Remove holders from studies.

        `clinics` is one clinic per study, or one for all studies.
        """
        at: Any = (clinics // BITS, studies)
        np.bitwise_and.at(self._words, at, ~(np.uint64(1) << np.asarray(clinics % BITS, np.uint64)))

    def of(self, clinic: int, until: int) -> Int64s:
        """The studies with a number below `until` that a clinic holds."""
        bits = self._words[clinic // BITS, :until] & np.uint64(1 << clinic % BITS)
        return np.flatnonzero(bits)

    def clinics(self, study: int) -> list[int]:
        """The holders of one study."""
        return unpack(self._words[:, study])

    def has(self, studies: Int64s, clinics: Int64s | int) -> Bools:
        """For each study, whether a clinic holds it.

        `clinics` is one clinic per study, or one for all studies.
        """
        bits = self._words[clinics // BITS, studies] >> np.asarray(clinics % BITS, np.uint64)
        held: Bools = (bits & np.uint64(1)).astype(np.bool_)
        return held

    def among(self, studies: Int64s, clinics: Words) -> Words:
        """Shape (words, studies): the holders of each study that are in a packed set of clinics."""
        return self._words[:, studies] & clinics[:, None]

    def total(self) -> int:
        """The number of all copies."""
        return int(np.bitwise_count(self._words).sum())

    def count(self, studies: Int64s, clinics: Words) -> Int64s:
        """For each study, how many clinics of a packed set hold it."""
        bits = np.bitwise_count(self.among(studies, clinics))
        count: Int64s = bits.sum(axis=0, dtype=np.int64)
        return count


def unpack(words: Words) -> list[int]:
    """The clinic numbers in one packed set."""
    octets = np.ascontiguousarray(words).view(np.uint8)
    clinics: list[int] = np.flatnonzero(np.unpackbits(octets, bitorder="little")).tolist()
    return clinics
