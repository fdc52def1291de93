"""Writes the arguments of `Node.find` as search keys, and refuses values that cannot match."""

from collections.abc import Iterable, Sequence
from datetime import date, datetime
from numbers import Integral, Real

from pydicom.datadict import tag_for_keyword
from pydicom.valuerep import PersonName

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import ATTRIBUTES
from meshpacs.query.parser import clean_key, is_numeric_key

KeyValue = str | int | float | date | PersonName | Sequence[str | int | float | date]

_SEARCH_KEYS = frozenset(attribute.keyword for attribute in ATTRIBUTES)

_EMPTY_CELLS = frozenset({"None", "nan", "NaN", "NaT", "<NA>"})
"""How Python, numpy and pandas print a missing value. The client imports neither library."""


def search_key(keyword: str, value: object) -> str:
    """Write a key as `meshpacs find` sends it.

    Raises:
        LocalFault: the keyword is not a search key, or the value is missing or ambiguous.
    """
    if keyword not in _SEARCH_KEYS and tag_for_keyword(keyword) is not None:
        raise LocalFault(
            f"{keyword} is not a search key.",
            "Read it from the fetched instances. `meshpacs help conformance` lists the keys.",
        )
    match value:
        case None | []:  # as an empty key, it would match all patients
            raise LocalFault(
                f"{keyword} has no value.", 'Give one, or "" to request the attribute.'
            )
        case tuple([date(), date()]):
            raise LocalFault(
                f"The pair of dates for {keyword} is ambiguous.",
                'Write a range as "20240101-20241231", or alternatives as a list.',
            )
        case str() | PersonName():
            values: Sequence[object] = [value]
        case Sequence():
            values = value
        case Iterable():
            return search_key(keyword, list(value))
        case _:
            values = [value]
    _check_present(keyword, values)  # first, because an empty cell turns its column into floats
    text = "\\".join(_text(keyword, alternative) for alternative in values)
    return clean_key(f"{keyword}={text}", datetime.now().astimezone().date())


def _check_present(keyword: str, values: Iterable[object]) -> None:
    for value in values:
        if str(value).isspace():  # as an empty key, it would match all patients
            raise LocalFault(
                f"{keyword} has only spaces, which stand for an empty cell of a table.",
                'Leave out the empty cells, or give "" to match everything.',
            )
        if not isinstance(value, str | PersonName) and str(value) in _EMPTY_CELLS:
            raise LocalFault(
                f"{keyword} has the value {value}, which stands for an empty cell of a table.",
                "Leave out the empty cells, for example with dropna().",
            )


def _text(keyword: str, value: object) -> str:
    is_float = isinstance(value, Real) and not isinstance(value, Integral)
    if is_float and not is_numeric_key(keyword):
        raise LocalFault(
            f"{keyword} needs a text, but {value} is a float, which may have lost leading zeros.",
            "Read the table's column as text, for example with pandas.read_csv(FILE, dtype=str).",
        )
    return f"{value:%Y%m%d}" if isinstance(value, date) else str(value)
