"""`DiskUse`: what fills the archive's disk, and the remedies that fit."""

from meshpacs.common.phrases import joined, naming, phrase
from meshpacs.common.structs import Frozen

UNMEASURED = phrase(
    "`meshpacs status` says what fills the disk, and `meshpacs help disks` how to make room."
)
"""The remedy while the use of the disk is unknown."""

INDEX_REMEDY = phrase("Make room on the disk of the home. If it is full, no images can be stored.")
"""The remedy if the images are on another disk than the full one."""

NOTABLE_BYTES = 10**9
"""A part of the disk matters above this size, or above a tenth of the largest part."""


class DiskUse(Frozen, kw_only=True):
    """The used space of the disk that holds the images."""

    own_bytes: int
    copies_bytes: int
    """The leased copies of other clinics' studies."""
    cache_bytes: int
    other_bytes: int
    """All other files on that disk, including the node's databases."""
    free_bytes: int
    cache_waits_for: tuple[str, ...] = ()
    """The absent clinics that must confirm other copies before cached studies can go."""

    @property
    def remedy(self) -> str:
        """Name the four parts, and say how they shrink."""
        parts = phrase(
            "The disk holds {own} of own studies, {copies} of copies for other clinics, {cache} of "
            "cache, and {other} of other files.",
            own=_size(self.own_bytes),
            copies=_size(self.copies_bytes),
            cache=_size(self.cache_bytes),
            other=_size(self.other_bytes),
        )
        larger = phrase("Or move the images to a larger disk (`meshpacs help disks`).")
        return joined(parts, *self._remedies(), larger)

    def _remedies(self) -> list[str]:
        """The remedies of the parts that matter, the largest part first."""
        own = phrase(
            "Delete old studies that other clinics keep: `meshpacs delete --older-than DAYS`, or "
            "automatically with archive.delete_until_free_gb."
        )
        copies = phrase(
            "A copy goes within three days if enough other clinics keep its study: ask them to "
            "raise copies.space_gib."
        )
        cache = phrase(
            "A cached study goes once it is not in use, and its owner confirms enough copies."
        )
        parts = [
            (self.own_bytes, own),
            (self.copies_bytes, copies),
            (0 if self.cache_waits_for else self.cache_bytes, cache),
            (self.other_bytes, phrase("Remove other files from the disk.")),
        ]
        parts.sort(reverse=True)
        least_bytes = min(NOTABLE_BYTES, parts[0][0] / 10)
        return [
            *naming(
                "The cache cannot shrink further without an answer from {names}.",
                self.cache_waits_for,
            ),
            *(remedy for size, remedy in parts if size > least_bytes),
        ]


def _size(count: int) -> str:
    if count < 10**10:
        return phrase("{n:.0f} MB", n=count / 10**6)
    return phrase("{n:.0f} GB", n=count / 10**9)
