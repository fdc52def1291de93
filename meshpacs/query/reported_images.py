"""Says which instances are images, and which of a study's images a report covers.

A report lists what its signer had in Image Comments, which is in the index:
`Covers 12 images. 456789012345=8 456789012399=4`. Each entry has the end of a Series Instance UID,
and the number of images in the series that end so. The entries are left out if they do not fit.
A report without this text covers all images. What counts cannot show is a `Reopening`.

Captures and derived series are listed, but a later one needs no report; see `images_to_read`.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from enum import IntEnum

from meshpacs.common.limits import MAX_VALUE_CHARACTERS

REPORT_MODALITIES = "SR", "DOC"

NOTES = frozenset({"PR", "KO"})
"""Modalities of instances that only refer to others."""

NO_IMAGES = NOTES.union(REPORT_MODALITIES)
"""Modalities of reports, letters and measurements."""

NOT_READ = NO_IMAGES | {"XC"}
"""Modalities that wait for no report: those without images, and photos."""

RESULTS = frozenset({"SEG", "REG", "RWV"})
"""Modalities of what programs compute from other images."""

NEVER_READ = NOT_READ | RESULTS
"""Modalities that need no report, whatever else the study has."""

SCANS = "CT", "MR", "PT", "NM"
"""Modalities whose series may need no report for their Image Type; see `images_to_read`."""

DERIVED = "DERIVED", "SECONDARY"
"""The beginning of such an Image Type."""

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
    VERSION = 4
    """A doubtful version waits for staff. Other clinics are told `IMAGE`."""


def is_capture(sop_class: str) -> bool:
    return f"{sop_class}.".startswith(f"{SECONDARY_CAPTURE}.")


def images_to_read(
    instances: Iterable[tuple[str, str, str, Sequence[object]]],
) -> list[tuple[str, str]]:
    """The `Instances` that need a report. Each given one ends with its SOP class and Image Type.

    An unread image costs more than a needless addendum, so only these series need none:

    - Secondary Captures beside images of another class, whose modality they repeat if they name
      any. Otherwise they are an examination, as from a frame grabber or a scanner.
    - `DERIVED` series of `SCANS` beside other images of their modality, or as Secondary Captures
      beside any of another class. Image Type alone will not do: radiographs and ultrasound are
      often derived, and some MR scanners call all their images derived and secondary.

    Manifests have no Image Type. `archive/index/reported_or_unread.py` has this rule in SQL.
    """
    images = [
        (series, modality, is_capture(sop_class), modality in SCANS and (*kind[:2],) == DERIVED)
        for series, modality, sop_class, kind in instances
        if modality not in NEVER_READ
    ]
    with_others = {series for series, _, capture, _ in images if not capture}
    with_acquired = {series for series, _, _, derived in images if not derived}
    others = {modality for _, modality, capture, _ in images if not capture}
    acquired = {(modality, capture) for _, modality, capture, derived in images if not derived}

    def needs_none(series: str, modality: str) -> bool:
        if series in with_others:
            return series not in with_acquired and (modality, False) in acquired
        if series in with_acquired:
            return bool(others) and modality in {*UNSPECIFIC, *others}
        return bool(others) or (modality, True) in acquired

    return [
        (series, modality) for series, modality, *_ in images if not needs_none(series, modality)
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
