"""The edges of a graph file as its reader found them, and the rules for node names and latencies.

All formats share these rules, so that the same graph gives the same results in each of them.
"""

import math
import re
import unicodedata
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from meshpacs.common.errors import LocalFault
from meshpacs_sim.graphs.csr import Floats, Int64s
from meshpacs_sim.table_files import NOT_MEASURED, whole_number

_DECIMAL = re.compile(r"[-+]?(?:[0-9]+[.,]?[0-9]*|[.,][0-9]+)(?:[eE][-+]?[0-9]+)?")
_THOUSANDS = re.compile(r"[1-9][0-9]{0,2},[0-9]{3}")

TIME_UNITS_US = {"ns": 1e-3, "us": 1, "\u00b5s": 1, "\u03bcs": 1, "ms": 1e3, "s": 1e6} | {
    prefix + word: unit_us
    for prefix, unit_us in (("nano", 1e-3), ("micro", 1), ("milli", 1e3), ("", 1e6))
    for word in ("sec", "secs", "second", "seconds")
}
"""The units that a latency may have, as in the graphs of the simulator Shadow; µ has two codes."""

_LATENCY = re.compile(rf"(?!-)({_DECIMAL.pattern})\s*({'|'.join(TIME_UNITS_US)})?")
_TITLE_UNIT = re.compile(rf"[\s_(\[]({'|'.join(TIME_UNITS_US)})[)\]]?$")

_OTHER_QUANTITY = re.compile(r"loss|speed|bandw|capac|bps|jitter|dist|length|label|type|id$|key|km")
"""Matches the names of attributes that have numbers, but no latencies."""


@dataclass(frozen=True, eq=False)
class FileEdges:
    """The edges in the order of the file, with loops and repetitions."""

    one: Int64s
    other: Int64s
    """Both ends of each edge: indexes into `names`, or node numbers if there are no names."""
    names: Sequence[str]
    latencies_us: Floats | None
    """The latency of each edge, or NaN; None if none were asked for."""
    unused: Sequence[str]
    """The columns or attributes of the edges that could be latencies."""
    directed: bool
    notes: Sequence[str] = ()
    """Sentences about what the reader has decided."""
    places: Floats | None = None
    """Latitude and longitude for each of `names`, or NaN; None if the format has none."""


def node_name(text: str) -> str:
    """Normalise a name, so that spellings which look the same are the same."""
    return unicodedata.normalize("NFC", " ".join(text.split()))


def node_number(name: str) -> int | None:
    """The number that a node's name is, if any."""
    try:
        return whole_number(name)
    except ValueError:
        return None


def is_decimal(text: str) -> bool:
    """Whether a text is a number, with a decimal point or comma or without."""
    return bool(_DECIMAL.fullmatch(text))


def is_latency(text: str) -> bool:
    """Whether a text is a number from 0, with a unit of time or without."""
    return bool(_LATENCY.fullmatch(text))


def can_be_latencies(name: str, values: Iterable[object]) -> bool:
    """Whether a hint should suggest the column or attribute with this name and these values."""
    texts = (str(value).strip() for value in values)
    are_times = all(is_latency(text) or text.lower() in NOT_MEASURED for text in texts)
    return are_times and not _OTHER_QUANTITY.search(name.lower())


def unit_in_title(title: str, otherwise_us: float) -> float:
    """The unit with which the name of a column or attribute ends: `delay (us)`, `delay_us`."""
    found = _TITLE_UNIT.search(title.lower())
    return TIME_UNITS_US[found[1]] if found else otherwise_us


def latency_of(value: object, place: str, unit_us: float) -> float:
    """The latency in a cell or an attribute in microseconds; NaN if it is missing.

    `unit_us` is the unit of a plain number.

    Raises:
        LocalFault: the value is no latency, or could mean two.
    """
    text = str(value).strip()
    if text.lower() in NOT_MEASURED:
        return math.nan
    found = _LATENCY.fullmatch(text)
    if not found or _THOUSANDS.fullmatch(found[1]):
        raise LocalFault(
            f"{place}: {text[:60]!r} is not a latency.",
            "Write a number from 0 such as 1.5 or 1.5 ms, or leave the value out. "
            "If it is a part of a name, quote the name, or separate the columns by commas.",
        )
    return float(found[1].replace(",", ".")) * TIME_UNITS_US.get(found[2], unit_us)


def no_such_latency(file: object, latency: str | int, known: Sequence[str]) -> LocalFault:
    """The error for a column or an attribute that no edge has."""
    return LocalFault(
        f"{file}: no edge has a value for the latency {latency!r}.",
        f"Set mesh.topology.latency to one of: {', '.join(known)}."
        if known
        else "Add latencies to the file, or remove mesh.topology.latency.",
    )
