"""`DiskUse`: what fills the archive's disk, and the remedy that fits."""

from meshpacs.common.phrases import joined, phrase
from meshpacs.common.structs import Frozen

UNMEASURED = phrase(
    "`meshpacs status` says what fills the disk, and `meshpacs help disks` how to make room."
)
"""The remedy while the use of the disk is unknown."""

INDEX_REMEDY = phrase("Make room on the disk of the home. If it is full, no images can be stored.")
"""The remedy if the images are on another disk than the full one."""


class DiskUse(Frozen, kw_only=True):
    """The used space of the disk that holds the images."""

    own_bytes: int
    copies_bytes: int
    """The leased copies of other clinics' studies."""
    cache_bytes: int
    other_bytes: int
    """All other files on that disk, including the node's databases."""
    free_bytes: int

    @property
    def remedy(self) -> str:
        """Name the four parts, and say how the largest one shrinks."""
        parts = phrase(
            "The disk holds {own} of own studies, {copies} of copies for other clinics, {cache} of "
            "cache, and {other} of other files.",
            own=_size(self.own_bytes),
            copies=_size(self.copies_bytes),
            cache=_size(self.cache_bytes),
            other=_size(self.other_bytes),
        )
        return joined(parts, self._for_largest())

    def _for_largest(self) -> str:
        largest = max(self.own_bytes, self.copies_bytes, self.cache_bytes, self.other_bytes)
        if largest == self.other_bytes:
            return phrase(
                "Remove other files from it, or move the images to a larger disk "
                "(`meshpacs help disks`)."
            )
        if largest == self.own_bytes:
            return phrase(
                "Delete old studies that other clinics keep with `meshpacs delete --older-than "
                "DAYS`, or move the images to a larger disk (`meshpacs help disks`)."
            )
        if largest == self.copies_bytes:
            return phrase(
                "A copy goes within three days if enough other clinics keep its study. Ask them to "
                "raise copies.space_gib, or move the images to a larger disk "
                "(`meshpacs help disks`)."
            )
        return phrase(
            "A cached study goes once it is not in use, and its owner confirms enough copies. "
            "`meshpacs copies` shows which clinics do not answer."
        )


def _size(count: int) -> str:
    if count < 10**10:
        return phrase("{n:.0f} MB", n=count / 10**6)
    return phrase("{n:.0f} GB", n=count / 10**9)
