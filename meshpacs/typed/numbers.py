"""Reads amounts, such as those of GiB: `50`, `0.5`, `2,5`, `1,000`."""

import re

from meshpacs.common.errors import LocalFault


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
