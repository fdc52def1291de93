"""Rewrites a text query, as users type and paste it, in the syntax of `text.py`.

Members get the text and parse it themselves. The origin sends `PatientAge:61..` for
`PatientAge:>60`, so that the syntax on the wire need not grow with what users type.

Outside quotes, it also rewrites pasted dashes and quotes, `or`, `Modality=MRI`, `Modality:CT,MR`,
`PatientAge:40-49`, and typed dates, which need a year of four digits. It refuses a comparison
without an attribute, and a lower-case `not`.
"""

import re
import unicodedata
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_VALUE_CHARACTERS
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import NUMBER_VRS, Level
from meshpacs.query import text as syntax
from meshpacs.query.query import Query
from meshpacs.typed.days import DASHES, possible_days
from meshpacs.typed.modalities import ATTRIBUTES, MODALITIES, codes_of, searched_codes
from meshpacs.typed.times import clock_time
from meshpacs.typed.weekly_hours import span_of

_SIGNS = {"≥": ">=", "≤": "<=", "≠": "!=", "‟": '"', "『": '"', "』": '"'}
_PLAIN = DASHES | syntax.QUOTES | str.maketrans(_SIGNS)
_COMPARISON = "[<>]=?|=[<>]"

_TOKEN = re.compile(
    rf"""(?P<kept>"[^"]*"\*?|\[[^\]]*\sTO\s[^\]]*\])
    | (?<!\w)['‘‚](?P<quoted>\w[^'‘’‚"]*)['’‘](?!\w)
    | (?P<name>{syntax.ATTRIBUTE})(?P<sign>:|\s*!?=(?![<>])=?|(?=\s*(?:{_COMPARISON})))
    | (?P<comparison>{_COMPARISON})\s*(?P<bound>[-.]?\d[^\s()"]*)
    | (?P<minus>-|!(?=[\w("]))
    | (?P<word>[^\s()"<>]+)
    | [()]""",
    re.VERBOSE | re.IGNORECASE,
)
_VALUE = re.compile(r"""(?P<word>(?![<>=\['‘‚])[^\s()"]+)""")
"""After an attribute a minus is a sign, and a colon is part of the value."""

_FURTHER = re.compile(r"(?<=,)\s*([\w-]+)(?:,|(?![^\s)]))")
"""A word after a comma."""

_CONDITION_IN_LIST = re.compile(rf"[,;](?P<name>{syntax.ATTRIBUTE})[:=]", re.IGNORECASE)

_OPERATORS = {
    "or": "OR", "oder": "OR", "|": "OR", "||": "OR", "and": "AND", "und": "AND", "not": "NOT",
    "nicht": "NOT",
}  # fmt: skip
_WHOLE_VRS = {"IS", "SL", "SS", "SV", "UL", "US", "UV"}
_STEP = Decimal("0.000001")
"""The step for excluding a bound. Ranges include their ends, so `<2` ends this much before 2."""

_NOT = phrase("Write NOT to exclude a word, or put the text in quotes.")
_NUMBER = phrase("Write a number without a unit, or a range as 1..5.")
_NUMBER_LIST = phrase("Write whole numbers without commas, and several as (64 OR 128).")
_SIGNS_IN_LIST = phrase("Separate conditions by spaces, and put values with signs in quotes.")
_NO_ATTRIBUTE = phrase("A comparison needs an attribute, as in PatientAge:>60. Put text in quotes.")


def with_text(query: Query, text: str) -> Query:
    """A query whose matches must also contain a typed text.

    Raises:
        LocalFault: the text is invalid, or the query is not for studies.
    """
    if query.level is not Level.STUDY:
        raise LocalFault("A text query lists studies.", "Leave out the level.")
    return replace(query, text=clean_text(text))


def clean_text(typed: str) -> str:
    """Rewrite a typed query in the syntax that all members read alike.

    Raises:
        LocalFault: it has an error, can mean different things, or is beyond the limits.
    """
    text = unicodedata.normalize("NFKC", typed[: MAX_VALUE_CHARACTERS + 1]).translate(_PLAIN)
    places = list(range(len(text) + 1))
    first_change = 0
    for start, end, written in reversed(list(_changes(text))):
        if written != text[start:end]:
            text = text[:start] + written + text[end:]
            places[start:end] = [start] * len(written)
            first_change = start
    syntax.parse_text(typed if typed[MAX_VALUE_CHARACTERS:] else text, places)
    if not _is_final(text):
        raise syntax.error_at(first_change, _SIGNS_IN_LIST)
    return text


def _is_final(text: str) -> bool:
    """Whether a rewritten query keeps its meaning when the node rewrites it after the command."""
    try:
        return all(written == text[start:end] for start, end, written in _changes(text))
    except LocalFault:
        return False


def _changes(text: str) -> Iterator[tuple[int, int, str]]:
    """Yield the start, end and new text of each token that must be rewritten."""
    groups: list[int | None] = [None]  # the attribute of each open parenthesis
    tag = None  # the attribute to which the next term belongs
    at = 0
    is_value = False  # whether the last token was an attribute with its sign
    after_term = False
    while token := _next_token(text, at, is_value=is_value):
        start, at = token.span()
        kind = token.lastgroup
        is_value = False
        if kind == "minus":
            yield start, at, "-"
            continue
        if kind == "sign" and (named := syntax.tag_named(token["name"])):
            tag = named
            is_value = True
            after_term = False
            skips_spaces = token["sign"] != ":" or re.match(r"\s*([<>=]|-\d)", text[at:])
            if skips_spaces:  # as in `Modality = CT` and `PatientAge: >60`
                at = len(text) - len(text[at:].lstrip())
            negation = "-" if "!" in token["sign"] else ""
            yield start, at, f"{negation}{token['name']}:"
            continue
        operator = _operator(token, after_term=after_term)
        if token[0] == "(":
            groups.append(tag)
        elif token[0] == ")":
            groups = groups[:-1] or groups  # `parse_text` reports a surplus parenthesis
        elif kind == "quoted":
            yield start, at, f'"{token["quoted"]}"'
        elif kind == "bound":
            yield start, at, _range(tag, token["comparison"], token["bound"], start)
        elif operator:
            yield start, at, operator
        elif kind == "word" and tag is not None:
            at = _end_of_value(tag, text, at)
            yield start, at, _value(tag, text[start:at], start)
        after_term = token[0] != "(" and not operator
        if operator != "NOT":  # in `Modality:NOT CT` the attribute still awaits its value
            tag = groups[-1]


def _next_token(text: str, at: int, *, is_value: bool) -> re.Match[str] | None:
    """The next token from `at` on. If an attribute's value is due, `_VALUE` is tried first."""
    if is_value and (value := _VALUE.match(text, at)):
        return value
    return _TOKEN.search(text, at)


def _operator(token: re.Match[str], *, after_term: bool) -> str:
    """The operator that a token stands for; empty if it is none.

    Other spellings than OR, AND and NOT count only where an operator can stand. At either end of a
    query, `or` is a word such as operating room.

    Raises:
        LocalFault: `not` or `nicht` stands before a term, and so may be an operator or a word.
    """
    operator = _OPERATORS.get(token[0].lower(), "")
    if not operator or token[0] == operator:
        return operator
    before_term = token.string[token.end() :].lstrip()[:1] not in ("", ")")
    after_colon = token.string[: token.start()].endswith(":")
    if after_colon or not before_term:
        return ""
    if operator == "NOT":
        raise syntax.error_at(token.start(), _NOT)
    return operator if after_term else ""


def _end_of_value(tag: int, text: str, end_of_word: int) -> int:
    """Where a value ends. A list of modalities continues after spaces, as in `CT, MR`."""
    end = end_of_word
    while tag in ATTRIBUTES and (further := _FURTHER.match(text, end)):
        if codes_of(further[1])[0] not in MODALITIES:
            break
        end = further.end()
    return end


def _value(tag: int, text: str, place: int) -> str:
    """Rewrite an attribute's value: lists, ranges, dates and modalities as members read them."""
    vr = syntax.vr_of(tag)
    if any(syntax.tag_named(match["name"]) for match in _CONDITION_IN_LIST.finditer(text)):
        raise syntax.error_at(place, _SIGNS_IN_LIST)  # as in `Modality:CT,PatientSex:F`
    # `1,024` may be one number or two.
    if vr in _WHOLE_VRS and re.fullmatch(r"\d+,0*[1-9][\d,]*", text):
        raise syntax.error_at(place, _NUMBER_LIST)
    if vr == "CS":
        return _alternatives(tag, text)
    is_ordered = vr in NUMBER_VRS or vr in ("AS", "DA", "TM")
    if not is_ordered or text.endswith("*"):
        return text
    if written := _single_or_range(vr, text):
        return written
    raise syntax.error_at(place, syntax.DATE_FORMS if vr in ("DA", "TM") else _NUMBER)


def _alternatives(tag: int, text: str) -> str:
    """Rewrite a list of code strings such as `CT,MR` as `(CT OR MR)`."""
    if tag in ATTRIBUTES:
        names = re.findall(r"[^\s,;\\]+", text) or [text]
        values = [code for name in names for code in _modality(name)]
    else:
        values = re.findall("[^,;]+", text) or [text]
    return f"({' OR '.join(values)})" if len(values) > 1 else values[0]


def _single_or_range(vr: str, text: str) -> str:
    """Read a date, time or number, or a range as `1..5`, `60+` or `1-5`; empty if it is none."""
    text = re.sub(r"\.{3,}", "..", text).rstrip(",;")
    if ".." in text:
        return "..".join(_single(vr, bound) or bound for bound in text.split("..", 1))
    if single := _single(vr, text):
        return single
    if text.endswith("+") and (low := _single(vr, text[:-1])):
        return f"{low}.."
    has_am_or_pm = vr == "TM" and re.search("[ap]", text.lower())
    if has_am_or_pm and re.fullmatch("[^-]+-[^-]+", text):  # in `2-4pm`, `pm` is for both ends
        with suppress(LocalFault):
            text = "-".join(f"{minute // 60 % 24:02}:{minute % 60:02}" for minute in span_of(text))
    # Dates and negative numbers have dashes of their own, so each dash is tried as the separator.
    for dash in re.finditer("-", text):
        low = _single(vr, text[: dash.start()])
        high = _single(vr, text[dash.end() :])
        if low and high and (vr != "TM" or low <= high):
            return f"{low}..{high}"
    return ""


def _modality(name: str) -> list[str]:
    """The codes that a modality's name stands for, and the name itself.

    Quotes keep the name from being rewritten again.
    """
    *codes, _ = searched_codes(name) or (name,)
    return [*codes, f'"{name}"' if codes else name]


def _single(vr: str, text: str) -> str:
    """Read one date, time or number; empty if the text is none of these, or is ambiguous."""
    if vr not in syntax.MOMENTS:
        return text if syntax.number_in(text) is not None else ""
    if re.fullmatch(syntax.MOMENTS[vr], text):
        return text
    days = possible_days(text)
    return clock_time(text) if vr == "TM" else str(days[0]) if len(days) == 1 else ""


def _range(tag: int | None, comparison: str, typed: str, place: int) -> str:
    if tag is None:
        raise syntax.error_at(place, _NO_ATTRIBUTE)
    vr = syntax.vr_of(tag)
    step = 1 if ">" in comparison else -1
    bound = _single(vr, typed)
    if bound and "=" not in comparison:
        bound = _next_moment(vr, bound, step) if vr in syntax.MOMENTS else _next(vr, bound, step)
    if not bound:
        raise syntax.error_at(place, syntax.DATE_FORMS if vr in syntax.MOMENTS else _NUMBER)
    return f"{bound}.." if step > 0 else f"..{bound}"


def _next(vr: str, bound: str, step: int) -> str:
    """The number next to `bound` in the direction of `step`, for an exclusive bound.

    Ages go up by a whole year, because a patient of 60 years and some months is not older than 60.
    """
    number = Decimal(repr(syntax.number_in(bound)))
    if not abs(number) < 10**15:
        return ""
    is_whole = number % 1 == 0 and (vr in _WHOLE_VRS or (vr == "AS" and step > 0))
    return f"{(number + step * (1 if is_whole else _STEP)).normalize():f}"


def _next_moment(vr: str, bound: str, step: int) -> str:
    """The next second, day, month or year; empty if there is none."""
    digits = re.sub(r"\D", "", bound)
    if vr == "TM":
        hours, minutes, seconds = map(int, re.findall("..", digits.ljust(6, "0")))
        second = 3600 * hours + 60 * minutes + seconds + step
        return f"{second // 3600:02}:{second // 60 % 60:02}:{second % 60:02}" if second >= 0 else ""
    if len(digits) == 4:
        return f"{int(digits) + step:04}"
    if len(digits) == 6:
        year, month = divmod(12 * int(digits[:4]) + int(digits[4:]) - 1 + step, 12)
        return f"{year:04}-{month + 1:02}"
    with suppress(ValueError, OverflowError):
        return str(date.fromisoformat(digits if len(digits) == 8 else "") + timedelta(days=step))
    return ""
