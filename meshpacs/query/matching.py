"""C-FIND matching (PS3.4 C.2.2.2): whether a record matches the keys of a query.

All queries are matched here, those of the index and of worklists alike. Where the standard leaves a
choice, or archives usually deviate from it:

- An attribute that is missing or empty matches only universal keys, and empty value matching where
  that was negotiated. By C.2.2.1.2 an unknown value would match every required key, and a search
  for one accession number would return all studies without one.
- If a key has several values without multiple value matching, one of them must match. C.2.2.2.8
  leaves this undefined; viewers mean it with CT and MR in ModalitiesInStudy. UIDs: C.2.2.2.2.
- An attribute with several values matches if one of its values does (C.2.2.3).
- A single `*` is universal for every VR; other wild cards work only where C.2.2.2.4 allows them.
- Numbers are compared as numbers (C.2.2.2.1 leaves it open): 007 equals 7.
- Coded strings (CS) have capitals only. Some files and users write small letters, so these are
  equal.
- An invalid date or time, in a key or in a file, is compared as text.
- Keys that the index does not have, and keys of lower levels without relational queries, are not
  matched (C.2.2.1.3); `ignored` returns them.
- DT values are compared in UTC if both time zones are known, from the value or from Timezone Offset
  From UTC next to it. DA and TM are compared without a time zone, as timezone query adjustment is
  never negotiated.
"""

from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal

from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import (
    ANIMAL_OWNER,
    LEVELS,
    NEVER_MATCHED,
    NUMBER,
    NUMBER_VRS,
    STUDY_INSTANCE_UID,
    TIME_OF_DATE,
    TIMEZONE_OFFSET,
    Attribute,
    AttributeLookup,
    Element,
    Level,
    Record,
    Value,
    attribute_by_tag,
    element,
)
from meshpacs.dataset.dates import PARSERS, Period, Range, combine, join, parse_offset, parse_range
from meshpacs.dataset.person_names import NameKey, wild_card
from meshpacs.query.query import Query, Rules
from meshpacs.query.study_attributes import STUDY_ATTRIBUTES

WILD_CARD_VRS = frozenset({"AE", "CS", "LO", "LT", "PN", "SH", "ST", "UC", "UR", "UT"})
"""VRs in which `*` and `?` are wild cards (PS3.4 C.2.2.2.4)."""

MULTIPLE_VALUE_VRS = frozenset({"AE", "AS", "AT", "CS", "LO", "PN", "SH", "UC"})
"""VRs for which multiple value matching requires all values of a key (PS3.4 C.2.2.2.8)."""

LEADING_SPACE_VRS = frozenset({"LT", "ST", "UC", "UR", "UT", "PN"})
"""VRs whose leading spaces are significant (PS3.5 6.2). For PN, `NameKey` removes them."""

EMPTY = '""'
"""The key that matches a missing or empty attribute (PS3.4 C.2.2.2.7)."""

Predicate = Callable[[Record], bool]
"""Whether a record matches one key, or all keys."""


def matches(query: Query, record: Record, rules: Rules) -> bool:
    """Whether a record matches a query.

    `record` has the attributes of the level that `search_level` returns, and of those above it.
    """
    return Matcher(query, rules).matches(record)


class Matcher:
    """A query prepared to be matched with many records."""

    def __init__(self, query: Query, rules: Rules) -> None:
        """Prepare the keys of the query."""
        level = search_level(query, rules)
        keys = [(known, value) for tag, value in query.keys if (known := _matched(tag, level))]
        zone = next((value for tag, value in query.keys if tag == TIMEZONE_OFFSET), ())
        self._predicates = _predicates(keys, rules, _offset(zone), element)

    def matches(self, record: Record) -> bool:
        """Whether the record matches all keys."""
        return all(predicate(record) for predicate in self._predicates)


def has_owner_key(query: Query) -> bool:
    """Whether a query matches an attribute of an animal's owner."""
    return any(tag in ANIMAL_OWNER and not universal(value) for tag, value in query.keys)


def may_be_unindexed(query: Query) -> bool:
    """Whether a query needs data that nodes index in the background.

    That is so if it has a text, a key of an animal's owner, or a study key.
    """
    return query.text is not None or has_owner_key(query) or has_study_key(query)


def has_study_key(query: Query) -> bool:
    """Whether a query matches an attribute on which the owners of one study can disagree."""
    level = search_level(query, query.rules)
    return any(
        tag in STUDY_ATTRIBUTES
        and tag != STUDY_INSTANCE_UID
        and _matched(tag, level)
        and not universal(value)
        for tag, value in query.keys
    )


def flat_matcher(record: Record, rules: Rules, lexicon: AttributeLookup) -> Predicate:
    """Prepare the keys of an information model with one level, such as a worklist (PS3.4 K.6).

    Every key that `lexicon` knows is matched, even inside sequences.
    """
    keys = [(known, value) for tag, value in sorted(record.items()) if (known := lexicon(tag))]
    predicates = _predicates(keys, rules, _offset(record.get(TIMEZONE_OFFSET, ())), lexicon)
    return lambda stored: all(predicate(stored) for predicate in predicates)


def search_level(query: Query, rules: Rules) -> Level:
    """The level whose records must be matched.

    It is below the query's level if a relational key is. A relational query for studies by
    SeriesDescription returns the studies that have such a series (PS3.4 C.4.1.2.2.2), so series
    must be matched.
    """
    lowest = query.level
    for tag, value in query.keys:
        attribute = attribute_by_tag(tag)
        if attribute and rules.relational and not universal(value):
            lowest = max(lowest, attribute.level, key=LEVELS.index)
    return lowest


def ignored(query: Query, rules: Rules) -> tuple[int, ...]:
    """The keys with a value that are not matched, for the status FF01 (PS3.4 C.4.1.1.4)."""
    level = search_level(query, rules)
    return tuple(
        tag
        for tag, value in query.keys
        if not universal(value) and tag not in NEVER_MATCHED and not _matched(tag, level)
    )


def universal(value: Value) -> bool:
    """Whether a key's value matches everything (PS3.4 C.2.2.2.3, for sequences C.2.2.2.6)."""
    for item in value:  # no generator, because each match calls this several times
        if item.strip(" \0*") if isinstance(item, str) else not all(map(universal, item.values())):
            return False
    return True


def _matched(tag: int, level: Level) -> Attribute | None:
    """The attribute with this tag, if records of this level have it."""
    attribute = attribute_by_tag(tag)
    if attribute is None or LEVELS.index(attribute.level) > LEVELS.index(level):
        return None
    return attribute


# ---------------------------------------------------------------- keys


def _predicates(
    keys: Iterable[tuple[Attribute | Element, Value]],
    rules: Rules,
    zone: int | None,
    lexicon: AttributeLookup,
) -> tuple[Predicate, ...]:
    """One predicate for each key that is not universal; a date and its time may share one."""
    wanted = {known.tag: (known, value) for known, value in keys if not universal(value)}
    predicates = []
    if rules.combined_datetime:
        for date_tag, time_tag in TIME_OF_DATE.items():
            combined = _combined_datetime(wanted, date_tag, time_tag)
            if combined:
                predicates.append(combined)
                del wanted[date_tag], wanted[time_tag]
    predicates.extend(
        _predicate(known, value, rules, zone, lexicon)
        for tag, (known, value) in wanted.items()
        if tag not in NEVER_MATCHED
    )
    return tuple(predicates)


def _predicate(
    known: Attribute | Element,
    value: Value,
    rules: Rules,
    zone: int | None,
    lexicon: AttributeLookup,
) -> Predicate:
    tag = known.tag
    vr = known.vr
    if vr == "SQ":
        return _sequence(tag, value, rules, zone, lexicon)
    keys = _trimmed(vr, value)
    enough = all if rules.multiple_value and known.many and vr in MULTIPLE_VALUE_VRS else any
    if enough(not key.strip("*") for key in keys):
        return lambda _: True  # one of several alternatives is universal
    if rules.empty_value and keys == [EMPTY]:
        return lambda record: not _trimmed(vr, record.get(tag, ()))
    comparisons = [_comparison(vr, key, zone) for key in keys]

    def predicate(record: Record) -> bool:
        stored = _trimmed(vr, record.get(tag, ()))
        if not stored:
            return False
        stored_zone = _offset(record.get(TIMEZONE_OFFSET, ())) if vr == "DT" else None
        return enough(any(equal(text, stored_zone) for text in stored) for equal in comparisons)

    return predicate


def _sequence(
    tag: int, value: Value, rules: Rules, zone: int | None, lexicon: AttributeLookup
) -> Predicate:
    """One item of the attribute must match all keys in the key's item (PS3.4 C.2.2.2.6)."""
    alternatives: list[Sequence[Predicate]] = []
    for item in value:
        if isinstance(item, str):
            continue
        known = [(found, key) for inner, key in sorted(item.items()) if (found := lexicon(inner))]
        alternatives.append(_predicates(known, rules, zone, lexicon))
    if not all(alternatives):
        # An item without a key that can be matched only asks for the sequence to be returned.
        return lambda _: True
    return lambda record: any(
        all(predicate(item) for predicate in predicates)
        for item in record.get(tag, ())
        if not isinstance(item, str)
        for predicates in alternatives
    )


def _combined_datetime(
    wanted: dict[int, tuple[Attribute | Element, Value]], date_tag: int, time_tag: int
) -> Predicate | None:
    """Match a date range and a time range as one range, if both have the same form."""
    if date_tag not in wanted or time_tag not in wanted:
        return None
    day = _only_range("DA", wanted[date_tag][1])
    clock = _only_range("TM", wanted[time_tag][1])
    if day is None or clock is None or day.form != clock.form or not day.ranged:
        return None
    moments = combine(day, clock)

    def predicate(record: Record) -> bool:
        days = [PARSERS["DA"](_trim("DA", text)) for text in _texts(record.get(date_tag, ()))]
        times = [PARSERS["TM"](_trim("TM", text)) for text in _texts(record.get(time_tag, ()))]
        moment = join(days[0] if days else None, times[0] if times else None)
        return moment is not None and moments.holds(moment)

    return predicate


def _only_range(vr: str, value: Value) -> Range | None:
    texts = _texts(value)
    return parse_range(vr, _trim(vr, texts[0])) if len(texts) == 1 else None


# ---------------------------------------------------------------- single values

Comparison = Callable[[str, int | None], bool]
"""Whether one value of a key matches a stored value. The second argument is the time zone that is
stored next to it."""


def _comparison(vr: str, key: str, zone: int | None) -> Comparison:
    if vr in PARSERS:
        return _date_or_time(vr, key, zone)
    if vr == "PN":
        name = NameKey(key)
        return lambda stored, _: name.matches(stored)
    if vr in NUMBER_VRS and (number := _number(key)) is not None:
        return lambda stored, _: _number(stored) == number
    if vr == "CS":
        coded = wild_card(key.upper())
        return lambda stored, _: coded.fullmatch(stored.upper()) is not None
    if vr in WILD_CARD_VRS and ("*" in key or "?" in key):
        pattern = wild_card(key)
        return lambda stored, _: pattern.fullmatch(stored) is not None
    return lambda stored, _: stored == key


def _date_or_time(vr: str, key: str, zone: int | None) -> Comparison:
    """Match a date, a time or a range of them (PS3.4 C.2.2.2.1 and C.2.2.2.5)."""
    wanted = parse_range(vr, key)
    if wanted is None:
        return lambda stored, _: stored == key
    wanted = Range(_in_zone(wanted.first, zone), _in_zone(wanted.last, zone), wanted.ranged)
    parse = PARSERS[vr]

    def comparison(stored: str, stored_zone: int | None) -> bool:
        moment = _in_zone(parse(stored), stored_zone)
        return stored == key if moment is None else wanted.holds(moment)

    return comparison


def _in_zone(moment: Period | None, zone: int | None) -> Period | None:
    """Put a moment into this time zone, unless it has a zone of its own."""
    if moment is None or moment.offset_us is not None or zone is None:
        return moment
    return replace(moment, offset_us=zone)


def _offset(value: Value) -> int | None:
    """Timezone Offset From UTC (PS3.3 C.12.1.1.8) in microseconds."""
    texts = _texts(value)
    return parse_offset(_trim("SH", texts[0])) if texts else None


def _number(text: str) -> Decimal | None:
    return Decimal(text) if NUMBER.fullmatch(text) else None


def _texts(value: Value) -> list[str]:
    return [item for item in value if isinstance(item, str)]


def _trimmed(vr: str, value: Value) -> list[str]:
    """The values that are not empty, without padding."""
    return [text for text in (_trim(vr, text) for text in _texts(value)) if text]


def _trim(vr: str, text: str) -> str:
    """Remove padding: spaces and nulls that are insignificant (PS3.5 6.2)."""
    return text.rstrip(" \0") if vr in LEADING_SPACE_VRS else text.strip(" \0")
