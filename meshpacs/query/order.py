"""The orders in which studies can be listed (PROTOCOL 5.10).

All members must compute the same sort keys, so a changed key needs a new name for its column.
"""

import re

from meshpacs.common.structs import replace
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Record, Value, first_text, stripped_text, tag_of
from meshpacs.dataset.dates import parse_da, parse_tm
from meshpacs.dataset.person_names import fold_name, fold_text
from meshpacs.query.matching import Matcher, Predicate
from meshpacs.query.query import Order, Position, Query

STUDY_DATE = tag_of("StudyDate")
STUDY_TIME = tag_of("StudyTime")
DESCRIPTION = tag_of("StudyDescription")
REFERRER = tag_of("ReferringPhysicianName")
ACCESSION = tag_of("AccessionNumber")
SERIES_NUMBER = tag_of("SeriesNumber")
INSTANCE_NUMBER = tag_of("InstanceNumber")

COLUMNS = ("date", "patient", "description", "accession", "referrer")

NEWEST_FIRST = Order("date", descending=True)

AGE = "age"
"""The column by which QIDO-RS sorts: the newest first, but studies of one time by rising UIDs."""

AGE_AND_NUMBER = "age-number"
"""The column by which QIDO-RS sorts series and instances; its sort key is `order_key`."""

KEY_CHARACTERS = 256
"""Maximum characters of a text in a sort key. The standard allows 64 per value or name group."""

_USUAL = re.compile(
    r"[12]\d{3}(0[1-9]|1[0-2])(0[1-9]|1\d|2[0-8]) ([01]\d|2[0-3])[0-5]\d([0-5]\d(\.\d{1,6})?)?",
    re.ASCII,
)
"""A date and a time that are certainly valid."""

_BACKWARDS = str.maketrans("0123456789", "9876543210")


def moment_of(record: Record) -> str:
    """Date and time of a study as 14 digits, with zeros for missing or invalid parts."""
    date = stripped_text(record, STUDY_DATE)
    time = stripped_text(record, STUDY_TIME)
    if _USUAL.fullmatch(usual := f"{date} {time}"):  # the usual form needs no parsing
        return usual.replace(" ", "")[:14].ljust(14, "0")
    day = date.replace(".", "") if parse_da(date) else "0" * 8
    return (
        day + (time.replace(":", "").partition(".")[0] if parse_tm(time) else "").ljust(6, "0")[:6]
    )


def backwards(digits: str) -> str:
    """Replace each digit so that texts sort in the opposite order; doing it twice undoes it."""
    return digits.translate(_BACKWARDS)


def sort_key(record: Record, column: str) -> str:
    """The sort key of a study: a text that is compared by its code points.

    Case and accents do not count, A9 comes before A10, and empty values come last. Among studies
    with equal values, the newest comes first.
    """
    if column == AGE_AND_NUMBER:
        return order_key(record)
    moment = moment_of(record)
    if column == "date":
        return moment
    if column == AGE:
        return backwards(moment)
    if column == "patient":
        name = fold_name(stripped_text(record, attributes.PATIENT_NAME))
        text = name and f"{name}\1{stripped_text(record, attributes.PATIENT_ID)}"
    elif column == "referrer":
        text = fold_name(stripped_text(record, REFERRER))
    elif column == "description":
        text = fold_text(stripped_text(record, DESCRIPTION))
    else:
        accession = fold_text(stripped_text(record, ACCESSION))
        text = re.sub("[0-9]+", lambda digits: digits[0].zfill(16), accession)
    text = text[:KEY_CHARACTERS].replace("\0", " ") or "\U0010ffff"
    return f"{text}\1{backwards(moment)}"


def order_key(record: Record) -> str:
    """A sort key that puts the newest studies first, then orders by series and instance number."""
    return " ".join(
        (
            sort_key(record, AGE),
            first_text(record, attributes.STUDY_INSTANCE_UID),
            _ascending(first_text(record, SERIES_NUMBER)),
            first_text(record, attributes.SERIES_INSTANCE_UID),
            _ascending(first_text(record, INSTANCE_NUMBER)),
            first_text(record, attributes.SOP_INSTANCE_UID),
        )
    )


def _ascending(text: str) -> str:
    """A sort key for a text that holds an integer, which sorts in numerical order."""
    if not text:
        return ""
    number = int(text) if re.fullmatch(r"\s*[+-]?[0-9]{1,12}\s*", text) else 0
    return f"{number + 10**12:013}"


def position_of(record: Record, order: Order) -> Position:
    """The place of a study in a list."""
    return sort_key(record, order.column), stripped_text(record, attributes.STUDY_INSTANCE_UID)


def comes_after(position: Position, other: Position | None, order: Order) -> bool:
    """Whether a position is further down the list than another; None is the list's beginning."""
    return other is None or (position < other if order.descending else position > other)


def folding_matcher(query: Query) -> Predicate:
    """Build the matcher of a sorted query; it ignores case and accents of descriptions."""

    def folded(value: Value) -> Value:
        return tuple(fold_text(text) for text in value if isinstance(text, str))

    keys = tuple((tag, folded(value) if tag == DESCRIPTION else value) for tag, value in query.keys)
    matcher = Matcher(replace(query, keys=keys), query.rules)
    return lambda record: matcher.matches(
        record | {DESCRIPTION: folded(record.get(DESCRIPTION, ()))}
    )
