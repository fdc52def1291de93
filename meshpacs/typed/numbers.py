"""Reads amounts, such as those of GiB: `50`, `0.5`, `2,5`, `1,000`, and sizes: `200 GB`."""

import re
from contextlib import suppress
from math import inf

from meshpacs.common.errors import LocalFault
from meshpacs.typed.days import plain


def has_group(number: str) -> bool:
    """Whether a comma or point may separate thousands."""
    return re.fullmatch(r"[1-9]\d{0,2}[.,]\d{3}", number) is not None


def read_number(number: str, within: str = "", *, strict: bool = True) -> float:
    """Read a number with a decimal point or comma. `within` is the text that an error quotes.

    Raises:
        LocalFault: with `strict`, the point or comma may also separate thousands.
        ValueError: it is no number.
    """
    decimal = number.replace(",", ".")
    whole = re.sub("[.,]", "", number)
    if has_group(number) and number.endswith(",000"):
        return float(whole)
    if has_group(number) and strict:
        raise LocalFault(
            "In {text!r}, the number can mean {whole} or {decimal}.",
            "Write it without a thousands separator, or with fewer decimals.",
        ).format(text=within or number, whole=whole, decimal=f"{float(decimal):g}")
    return float(decimal)


def read_gigabytes(text: str) -> float:
    """Read a size in MB, GB or TB, or in their binary units, as GB. A bare number is GB.

    Raises:
        LocalFault: it is no size, or its number is ambiguous.
    """
    number, *unit = re.split(r" ?([mgt])(i?)(?:b|bytes?)?$", plain(text).lower())
    factor = (1024 if unit[1] else 1000) ** (2 + "mgt".index(unit[0])) if unit else 10**9
    with suppress(ValueError):
        if 0 <= (amount := read_number(number, text)) < inf:
            return amount * factor / 10**9
    raise LocalFault("{text!r} is not a size.", "Write it like 200, 200 GB or 1.5 TB.").format(
        text=text
    )
