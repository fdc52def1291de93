"""Chooses a study's date, description and other attributes if its instances disagree.

Analysis programs often write their own Study Date and Study Description into a result. The choice
depends only on the instances, never on their order, so all nodes make the same one. Patient
attributes are no part of it.
"""

from collections.abc import Iterable, Sequence
from enum import IntEnum
from functools import lru_cache

from meshpacs.dataset.attributes import (
    ATTRIBUTES,
    TIMEZONE_OFFSET,
    Level,
    Record,
    first_text,
    tag_of,
)
from meshpacs.dataset.dates import parse_da
from meshpacs.dataset.uids import STORAGE_PREFIXES
from meshpacs.query.reported_images import NO_IMAGES

STUDY_ATTRIBUTES = (
    *(
        attribute.tag
        for attribute in ATTRIBUTES
        if attribute.level is Level.STUDY and not attribute.counted
    ),
    TIMEZONE_OFFSET,
)

STUDY_DATE = tag_of("StudyDate")
STUDY_TIME = tag_of("StudyTime")
_IMAGE_TYPE = tag_of("ImageType")
_SERIES_NUMBER = tag_of("SeriesNumber")

_ACCESSION = tag_of("AccessionNumber")
_ACCESSION_ISSUER = tag_of("IssuerOfAccessionNumberSequence")

_QUALIFIES = {
    STUDY_TIME: (STUDY_DATE,),
    TIMEZONE_OFFSET: (STUDY_DATE, STUDY_TIME),
    _ACCESSION_ISSUER: (_ACCESSION,),
}
"""Attributes that are valid only together with others, which precede them in `STUDY_ATTRIBUTES`."""

_SECONDARY_CAPTURE = "7"
_RESULTS = frozenset({"11", "30", "66", "67", "88", "91", "104", "481"})
"""Families of storage SOP classes (PS3.4 B.5): presentation states, parametric maps, segmentations
and registrations, value mappings, structured reports, annotations, documents, and radiotherapy."""

_LAST = "~"
"""Sorts after all digits."""


class Source(IntEnum):
    """The kinds of instances, the most reliable source of study attributes first."""

    IMAGE = 0
    CAPTURE = 1
    RESULT = 2


@lru_cache(maxsize=64)
def source_of(sop_class: str, modality: str) -> Source:
    """The kind of an instance. Waveforms and private SOP classes count as images."""
    family = sop_class.removeprefix(STORAGE_PREFIXES[0]).partition(".")[0]
    if family in _RESULTS or modality in NO_IMAGES:
        return Source.RESULT
    return Source.CAPTURE if family == _SECONDARY_CAPTURE else Source.IMAGE


@lru_cache(maxsize=64)
def date_order(date: str) -> str:
    """The sort key of a date. Missing and invalid dates come last."""
    return "".join(filter(str.isdigit, date)) if parse_da(date) else _LAST


def precedence(source: Source, instance: Record) -> str:
    """The sort key of an instance as a source of study attributes.

    Within one kind, originals precede derived images. Then the earliest comes first, because
    results are made after the examination.
    """
    is_derived = first_text(instance, _IMAGE_TYPE) == "DERIVED"
    date = date_order(first_text(instance, STUDY_DATE))
    time = first_text(instance, STUDY_TIME) or _LAST
    number = first_text(instance, _SERIES_NUMBER)
    return f"{source:d}{is_derived:d} {date} {time} {number.zfill(6) if number else _LAST}"


def study_attributes(record: Record) -> Record:
    """The study attributes of a record, in a fixed order."""
    return {tag: record[tag] for tag in STUDY_ATTRIBUTES if tag in record}


def first_values(records: Iterable[Record]) -> Record:
    """Each study attribute from the first record that has a value for it."""
    chosen: Record = {}
    for record in records:
        for tag, value in study_attributes(record).items():
            if not chosen.get(tag):
                qualified = (other for other in _QUALIFIES.get(tag, ()) if record.get(other))
                fits = all(record[other] == chosen[other] for other in qualified)
                chosen[tag] = value if fits else ()
    return chosen


def alternatives(sources: Sequence[tuple[str, Record]], chosen: Record) -> list[Record]:
    """The other sets of study attributes by which a study can be found.

    `sources` are the `precedence` and attributes of its instances, the best first. The most
    reliable kind of instances contributes all attributes; other kinds only accession numbers.
    """
    found = [chosen]
    for key, record in sources:
        is_reliable = _kind(key) == _kind(sources[0][0])
        tags = STUDY_ATTRIBUTES if is_reliable else (_ACCESSION, _ACCESSION_ISSUER)
        values = {tag: record[tag] for tag in tags if record.get(tag)}
        compared = values.keys() - _QUALIFIES.keys()  # a device may give each image its own time
        if not any(all(values[tag] == other.get(tag) for tag in compared) for other in found):
            found.append(first_values([values, chosen]))
    return found[1:]


def _kind(key: str) -> Source:
    """The kind of the instance that has this `precedence`."""
    return Source(int(key[0]))
