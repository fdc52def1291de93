"""The edges of a graph file as its reader found them, and the rules for node names and latencies.

All formats share these rules, so that the same graph gives the same results in each of them.
"""

import math
import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass

from meshpacs.common.errors import LocalFault
from meshpacs_sim.graphs.csr import Floats, Int64s
from meshpacs_sim.table_files import NOT_MEASURED, whole_number

_DECIMAL = re.compile(r"[-+]?(?:[0-9]+[.,]?[0-9]*|[.,][0-9]+)(?:[eE][-+]?[0-9]+)?")
_THOUSANDS = re.compile(r"[1-9][0-9]{0,2},[0-9]{3}")


@dataclass(frozen=True, eq=False)
class FileEdges:
    """The edges in the order of the file, with loops and repetitions."""

    one: Int64s
    other: Int64s
    """Both ends of each edge: indexes into `names`, or node numbers if there are no names."""
    names: Sequence[str]
    latencies: Floats | None
    """The latency of each edge in the file's unit, or NaN; None if none were asked for."""
    unused: Sequence[str]
    """The columns or attributes of the edges that could be latencies."""
    directed: bool
    notes: Sequence[str] = ()
    """Sentences about what the reader has decided."""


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


def latency_of(value: object, place: str) -> float:
    """The latency in a cell or an attribute; NaN if it is missing.

    Raises:
        LocalFault: the value is no latency, or could mean two.
    """
    text = str(value).strip()
    if text.lower() in NOT_MEASURED:
        return math.nan
    if not is_decimal(text) or _THOUSANDS.fullmatch(text) or text.startswith("-"):
        raise LocalFault(
            f"{place}: {text[:60]!r} is not a latency.",
            "Write a number from 0 with a decimal point and no unit, or leave the value out. "
            "If it is a part of a name, quote the name, or separate the columns by commas.",
        )
    return float(text.replace(",", "."))


def no_such_latency(file: object, latency: str | int, known: Sequence[str]) -> LocalFault:
    """The error for a column or an attribute that no edge has."""
    return LocalFault(
        f"{file}: no edge has a value for the latency {latency!r}.",
        f"Set mesh.topology.latency to one of: {', '.join(known)}."
        if known
        else "Add latencies to the file, or remove mesh.topology.latency.",
    )
