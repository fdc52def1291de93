"""Says which instances are images, and which of a study's images a report covers.

A report lists what its signer had in Image Comments, which is in the index:
`Covers 12 images. 456789012345=8 456789012399=4`. Each entry has the end of a Series Instance UID,
and the number of images in the series that end so. The entries are left out if they do not fit.
A report without this text covers all images. What counts cannot show is a `Reopening`.

Screen captures are listed, but one that is added later needs no report; see `without_captures`.
"""

import re
from collections import Counter
from collections.abc import Iterable
from enum import IntEnum

from meshpacs.common.limits import MAX_VALUE_CHARACTERS

REPORT_MODALITIES = "SR", "DOC"

NOTES = frozenset({"PR", "KO"})
"""Modalities of instances that only refer to others."""

NO_IMAGES = NOTES.union(REPORT_MODALITIES)
"""Modalities of reports, letters and measurements."""

NOT_READ = NO_IMAGES | {"XC"}
"""Modalities that wait for no report: those without images, and photos."""

SECONDARY_CAPTURE = "1.2.840.10008.5.1.4.1.1.7"
"""The SOP class of Secondary Capture, below which those with several frames are numbered."""

UNSPECIFIC = "", "OT", "SC"
"""Modalities that name no kind of device."""

PRIOR_DAYS = 30
"""The age from which an imported study, or another clinic's, waits for no report."""

COVERS = "Covers "

KEY_CHARACTERS = 12
"""The length of the end of a Series Instance UID in an entry."""

_COVERAGE = re.compile(rf"{COVERS}([0-9]{{1,9}}) images\.((?: [^ =]+=[0-9]{{1,9}})*)")

Instances = Iterable[tuple[str, str]]
"""The Series Instance UID and the modality of each instance."""


class Reopening(IntEnum):
    """Why a reported study waits for a report again. Of several causes, the highest counts."""

    QUESTION = 1
    ORDER = 2
    IMAGE = 3


def without_captures(instances: Iterable[tuple[str, str, str]]) -> list[tuple[str, str]]:
    """The `Instances` outside series of screen captures. Each given one ends with its SOP class.

    Such a series has only Secondary Captures, and the study has other images, whose modality it
    repeats if it names any. Otherwise it is an examination, as from a frame grabber or a scanner.
    `archive/index/reported_or_unread.py` has this rule in SQL.
    """
    instances = list(instances)
    others = {
        (series, modality)
        for series, modality, sop_class in instances
        if modality not in NOT_READ and not f"{sop_class}.".startswith(f"{SECONDARY_CAPTURE}.")
    }
    with_others = {series for series, _ in others}
    repeated = {*UNSPECIFIC, *(modality for _, modality in others)} if others else set()
    return [
        (series, modality)
        for series, modality, _ in instances
        if series in with_others or modality not in repeated
    ]


def coverage_of(instances: Instances) -> str:
    """The text by which a report says that it covers these instances."""
    counts = _counts(instances)
    total = f"{COVERS}{counts.total()} images."
    text = total + "".join(f" {key}={n}" for key, n in sorted(counts.items()))
    return text if len(text) <= MAX_VALUE_CHARACTERS else total


def is_coverage(text: str) -> bool:
    return bool(_COVERAGE.fullmatch(text))


def late_images(instances: Instances, comments: Iterable[str]) -> Counter[str]:
    """For each series, how many images no report covers. `comments` are those of the reports.

    If it is not known in which series they are, their UID is empty.
    `archive/index/reported_or_unread.py` has this rule in SQL.
    """
    instances = list(instances)
    counts = _counts(instances)
    uids = {uid[-KEY_CHARACTERS:]: uid for uid, modality in instances if modality not in NOT_READ}

    def late(coverage: re.Match[str]) -> Counter[str]:
        if not (entries := [pair.split("=") for pair in coverage[2].split()]):
            return +Counter({"": counts.total() - int(coverage[1])})
        more = counts - Counter({key: int(n) for key, n in entries})
        return Counter({uids[key]: n for key, n in more.items()})

    found = filter(None, map(_COVERAGE.fullmatch, comments))
    return min(map(late, found), key=Counter.total, default=Counter())


def has_lost_images(instances: Instances, comment: str) -> bool:
    """Whether a study lacks images that the report with this `comment` covers."""
    if (coverage := _COVERAGE.fullmatch(comment)) is None:
        return False
    counts = _counts(instances)
    entries = (pair.split("=") for pair in coverage[2].split())
    return counts.total() < int(coverage[1]) or any(counts[key] < int(n) for key, n in entries)


def _counts(instances: Instances) -> Counter[str]:
    return Counter(uid[-KEY_CHARACTERS:] for uid, modality in instances if modality not in NOT_READ)
