"""Parses queries that are typed as `KEY=VALUE` arguments.

A key is a keyword of PS3.6 in upper or lower case, `gggg,eeee`, `(gggg,eeee)` or `ggggeeee`. A path
leads into items of sequences: `RequestAttributesSequence.ScheduledProcedureStepID=7`. A key without
a value only requests the attribute. Backslashes separate several values; codes and UIDs can have
commas instead.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import date
from difflib import get_close_matches

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_ROWS_PER_HOLDER, MAX_UID_CHARACTERS
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Attribute, Element, Level, Record, Value, element
from meshpacs.dataset.dates import PARSERS, parse_range
from meshpacs.dataset.encoding import UNDIVIDED
from meshpacs.query.matching import EMPTY
from meshpacs.query.naming import BIRTH_DATE
from meshpacs.query.query import Query, QueryPurpose, Rules, beyond_limits
from meshpacs.typed import modalities
from meshpacs.typed.days import plain, read_birth_day, read_day
from meshpacs.typed.lists import read_list
from meshpacs.typed.times import read_time
from meshpacs.typed.weekly_hours import span_of

_TAG = re.compile(r"\(?([0-9a-fA-F]{4}),?([0-9a-fA-F]{4})\)?")
_STEP = re.compile(r"(?P<name>[^\[\]]+)(?:\[0\])?")

_FORMS: Mapping[str, tuple[str, str]] = {
    "DA": ("a date or a range of dates", "Write 20240131, 20240101-20240630 or 20240101-."),
    "TM": ("a time or a range of times", "Write 0930, 093000, 0800-1200, 0800- or -1200."),
    "DT": ("a moment or a range of moments", "Write 20240131093000, 2024, 2023-2024 or 2023-."),
    "UI": ("a UID", "Copy it from `meshpacs find`; UIDs take no wild cards."),
    "AS": ("an age", "Write 034Y, 006M, 012W or 003D."),
}  # fmt: skip

_SEXES = frozenset({"M", "F", "O", EMPTY})
"""Enumerated values of PatientSex (PS3.3 C.7.1.1). Other codes can have further values."""

_UID = re.compile(rf"(?=.*[0-9])[0-9A-Za-z._ -]{{1,{MAX_UID_CHARACTERS}}}")
"""Old and de-identified files have UIDs with letters and blanks."""

_DASHED_DAY = re.compile(r"(?<!\d)(\d{4})-(\d\d)-(\d\d)(?!\d)")
"""A date as `meshpacs find` shows it."""

_AGE = re.compile(r"\d{3}[DWMY]")

EXAMPLES = (
    "Write KEY=VALUE, such as 'PatientName=Meier*' or StudyDate=20240101-20241231; "
    "`meshpacs help dicom` lists the usual keys."
)


def parse_keys(
    words: Iterable[str], level: Level, *, relational: bool = False
) -> tuple[tuple[int, Value], ...]:
    """Parse the keys of a query; the result is sorted by tag.

    Raises:
        LocalFault: an argument is invalid; the error says what to write instead.
    """
    found: Record = {}
    for word in words:
        path, _, text = word.partition("=")
        elements = _path(path.strip(), word)
        first = elements[0]
        if (
            isinstance(first, Attribute)
            and attributes.LEVELS.index(first.level) > attributes.LEVELS.index(level)
            and not relational
            and first.tag not in attributes.NEVER_MATCHED
        ):
            raise LocalFault(
                f"{first.keyword} belongs to the level {first.level}; "
                f"this is a query for level {level}.",
                _below(first),
            )
        _put(found, elements, _values(elements[-1], text), path)
    return tuple(sorted(found.items()))


def clean_key(word: str, today: date, *, for_ae: bool = False) -> str:
    """Rewrite typed dates, times and modalities of a `KEY=VALUE` argument in DICOM's form.

    Any other argument is returned unchanged. Another AE may match only single values. So `for_ae`
    asks only for `MR` and not also for `MRI`, and a modality in quotes is sent as it is.

    Raises:
        LocalFault: a date or time is none, or is ambiguous.
    """
    path, _, text = word.partition("=")
    try:
        known = _path(path.strip(), word)[-1]
    except LocalFault:
        return word
    if known.tag in modalities.ATTRIBUTES:
        codes = modalities.searched_codes(text)
        if for_ae and '"' in text:
            codes = read_list(text, r",;\\")
        elif for_ae:
            codes = tuple(code for code in codes if modalities.codes_of(code) == (code,))
        return f"{path}=" + "\\".join(codes) if codes else word
    if known.vr not in ("DA", "TM") or all(
        allowed(known.vr, part.strip()) for part in text.split("\\")
    ):
        return word

    def single(typed: str) -> str:
        if known.vr == "TM":
            return typed and read_time(typed).replace(":", "")
        read = read_birth_day if known.tag == BIRTH_DATE else read_day
        return typed and f"{read(typed, today):%Y%m%d}"

    text = re.sub(r"\.\.+| to ", "-", plain(text))
    with suppress(LocalFault):
        return f"{path}={single(text)}"
    if known.vr == "TM" and re.fullmatch("[^-]+-[^-]+", text):
        return f"{path}=" + "-".join(f"{m // 60 % 24:02}{m % 60:02}" for m in span_of(text))
    for dash in re.finditer("-", text):
        with suppress(LocalFault):
            return f"{path}={single(text[: dash.start()])}-{single(text[dash.end() :])}"
    return f"{path}={single(text)}"  # which says what is wrong


def is_key(word: str) -> bool:
    """Whether an argument is meant as a key, and not as a name or number to search for."""
    name = word.partition(".")[0].partition("[")[0].strip()
    try:
        return "=" in word or bool(_named(name, None))
    except LocalFault:
        return False


def is_numeric_key(path: str) -> bool:
    """Whether the values of a key are numbers.

    Raises:
        LocalFault: the key is unknown.
    """
    return _path(path, path)[-1].vr in attributes.NUMBER_VRS


def parse_query(
    words: Iterable[str],
    level: Level,
    *,
    rules: Rules | None = None,
    purpose: QueryPurpose = QueryPurpose.TREATMENT,
    limit: int = MAX_ROWS_PER_HOLDER,
) -> Query:
    """Parse a query.

    Raises:
        LocalFault: an argument is invalid, or the query exceeds a limit.
    """
    granted = rules or Rules()
    keys = parse_keys(words, level, relational=granted.relational)
    query = Query(level, keys, rules=granted, purpose=purpose, limit=limit)
    excess = beyond_limits(query)
    if excess:
        raise LocalFault(f"This query has {excess}.", "Send several smaller queries.")
    return query


def _below(attribute: Attribute) -> str:
    if attribute.keyword == "Modality":
        return "Use ModalitiesInStudy, or ask with --level SERIES."
    if attribute.keyword == "SOPClassUID":
        return "Use SOPClassesInStudy, or ask with --level IMAGE."
    return f"Ask with --level {attribute.level}."


def _path(text: str, word: str) -> list[Attribute | Element]:
    """The elements of a dotted path. All but the last are sequences."""
    elements: list[Attribute | Element] = []
    for number, step in enumerate(text.split(".")):
        matched = _STEP.fullmatch(step.strip())
        if matched is None:
            raise LocalFault(
                f"{word!r} has no usable key.",
                "Write KEY=VALUE, for example PatientID=4711; a key's only item is [0] or nothing.",
            )
        if number and elements[-1].vr != "SQ":
            raise LocalFault(
                f"{elements[-1].keyword} is not a sequence, so it has no nested attributes.",
                f"Write {elements[-1].keyword}=VALUE.",
            )
        elements.append(_named(matched["name"].strip(), elements[-1] if number else None))
    return elements


def _named(name: str, inside: Attribute | Element | None) -> Attribute | Element:
    """The element with this keyword or tag, at the top level or in items of a sequence."""
    known: list[Attribute | Element] = (
        list(attributes.ATTRIBUTES)
        if inside is None
        else [attribute for tag in inside.items if (attribute := element(tag))]
    )
    tagged = _TAG.fullmatch(name)
    if tagged:
        tag = int(tagged[1] + tagged[2], 16)
        of_tag = [attribute for attribute in known if attribute.tag == tag]
        if of_tag:
            return of_tag[0]
    by_name = {attribute.keyword.lower(): attribute for attribute in known}
    if name.lower() in by_name:
        return by_name[name.lower()]
    near = [by_name[n].keyword for n in get_close_matches(name.lower(), by_name, n=3, cutoff=0.6)]
    where = f" inside {inside.keyword}" if inside else ""
    mend = f"Did you mean {' or '.join(near)}?" if near else EXAMPLES
    raise LocalFault(f"Unknown search key {name!r}{where}.", mend)


def _values(known: Attribute | Element, text: str) -> Value:
    """Split and validate the values of a key."""
    if known.vr == "SQ":
        if text:
            raise LocalFault(
                f"{known.keyword} is a sequence and has no value of its own.",
                f"Name an item's key: {known.keyword}.KEY=VALUE.",
            )
        return ()
    if not text:
        return ()
    if known.vr == "CS":
        text = text.upper()  # PS3.5 6.2
    if known.vr == "DA":
        text = _DASHED_DAY.sub(r"\1\2\3", text)
    if known.vr in ("CS", "UI"):
        text = re.sub(r"\s*,\s*", r"\\", text)
    values = (text,) if known.vr in UNDIVIDED else tuple(text.split("\\"))
    for value in values:
        if value.strip() and not allowed(known.vr, value.strip()):
            form, mend = _FORMS.get(
                known.vr, ("a number", "Write digits; numbers take no wild cards.")
            )
            raise LocalFault(f"{value!r} is not {form}, as {known.keyword} needs.", mend)
        if known.keyword == "PatientSex" and value.strip() not in _SEXES and value.strip("*?"):
            raise LocalFault(
                f"{value!r} is not a DICOM value for sex.",
                "Write M, F or O for male, female, other.",
            )
        if known.vr in ("DA", "TM") and _backward(known.vr, value.strip()):
            # It would match nothing, which would look as if there were no such study.
            raise LocalFault(
                f"{value!r} for {known.keyword} ends before it begins.",
                "Write the earlier value first.",
            )
    return values


def allowed(vr: str, value: str) -> bool:
    """Whether a key of this VR may have this value. PS3.4 allows wild cards only for some VRs."""
    if value == EMPTY or not value.strip("*"):
        return True
    if vr in PARSERS:
        return parse_range(vr, value) is not None
    if vr in attributes.NUMBER_VRS:
        return attributes.NUMBER.fullmatch(value) is not None
    form = {"UI": _UID, "AS": _AGE}.get(vr)
    return form is None or form.fullmatch(value) is not None


def _backward(vr: str, value: str) -> bool:
    asked = parse_range(vr, value)
    return (
        asked is not None
        and asked.first is not None
        and asked.last is not None
        and asked.last.last_us < asked.first.first_us
    )


def _put(record: Record, elements: list[Attribute | Element], value: Value, path: str) -> None:
    """Add a value at the end of a path, creating an item in each sequence on the way."""
    *sequences, last = elements
    for sequence in sequences:
        item: Record = {}
        items = record.get(sequence.tag, ())
        if items and isinstance(items[0], dict):
            item = items[0]
        record[sequence.tag] = (item,)
        record = item
    if last.vr == "SQ":
        record.setdefault(last.tag, ())
    elif last.tag not in record:
        record[last.tag] = value
    elif last.vr == "UI":
        record[last.tag] += value
    else:
        raise LocalFault(
            f"{path} is given twice.", "Give it once; separate several values by backslashes."
        )
