"""Latency models beside the uniform one in `network.py`, and files of measured round trips.

A model is a frozen dataclass whose fields are the keys of a scenario. For each direction between
two hosts it returns a table of one-way latencies, which messages take in turn. All numbers are
integer microseconds drawn from the seed, so they are the same on every host.

`King` reads measured round trips in one of three forms. `meshpacs_sim.table_files` reads the lines.

- a square matrix with one line for each host, as p2psim's `matrix` file (1,740 name servers,
  King: Gummadi, Saroiu, Gribble 2002); with or without names above and before the numbers;
- pairs `1,2 45500`, as p2psim's topology files (`mking-t`); lines that begin with `node`,
  `topology` or `failure_model` are ignored;
- triples `1 2 45500`, as the file of Meridian (Wong, Slivkins, Sirer 2005; 2,500 name servers).

Hosts of pairs and triples are sorted by their numbers in the file. What was measured in one
direction only holds for both. A pair without a value, or with 0 or less, gets the median of all.
Numbers can have a decimal comma.
"""

import array
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property, lru_cache
from itertools import chain, islice
from math import isqrt
from pathlib import Path
from typing import Annotated

from msgspec import Meta

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.simulation.distributions import lognormal, pick
from meshpacs_sim.simulation.network import TABLE_LENGTH, Latencies, Latency
from meshpacs_sim.table_files import NOT_MEASURED, Row, number_rows, whole_number
from meshpacs_sim.units import Bounded, NonNegative

_BASE = word(b"latency base")
_JITTER = word(b"latency jitter")
_PLACE = word(b"latency place")
_ACCESS = word(b"latency access")
_HOST = word(b"latency machine")

# ---------------------------------------------------------------- models


@dataclass(frozen=True)
class Constant(Bounded):
    """The same latency for all messages."""

    one_way_us: NonNegative = 10 * MILLISECOND
    """One-way latency."""

    def table(self, seed: int, src: int, dst: int) -> tuple[Micros, ...]:  # noqa: ARG002
        return (self.one_way_us,) * TABLE_LENGTH


MAX_SIGMA_PERCENT = 300
"""Largest sigma. With it, the longest latency is 90,000 times the median."""


@dataclass(frozen=True)
class Lognormal(Bounded):
    """Most latencies are short and a few are long. The defaults are not measured."""

    median_us: NonNegative = 15 * MILLISECOND
    """Median one-way latency, without jitter."""
    sigma_percent: Annotated[int, Meta(ge=0, le=MAX_SIGMA_PERCENT)] = 60
    """Standard deviation of the logarithm, in hundredths. With 60, one latency in 20 is longer than
    2.7 times the median."""
    jitter_us: NonNegative = 5 * MILLISECOND
    """Largest additional latency of a message."""

    def table(self, seed: int, src: int, dst: int) -> tuple[Micros, ...]:
        bits = draw(seed, _pair(src, dst), _BASE, 0)
        base = lognormal(self.median_us, self.sigma_percent)[pick(bits)]
        return _with_jitter(base, self.jitter_us, seed, src, dst)


FIBRE_PS_PER_M = 4_897
"""Picoseconds that light takes for a metre of fibre: 1.468 / 299,792,458 m/s, the group index of
standard single-mode fibre (ITU-T G.652) at 1,550 nm according to data sheets."""


@dataclass(frozen=True)
class Plane(Bounded):
    """Latency by distance on a plane, plus the access latency of both nodes.

    Both directions are alike. Values without a source are not measured.
    """

    side_m: NonNegative = 500_000
    """Side of the square in which nodes are placed at random, in metres."""
    sites_m: tuple[tuple[int, int], ...] = ()
    """Places as (east, north) in metres, for nodes in the order of their numbers. They are used
    again if there are more nodes."""
    detour_percent: NonNegative = 200
    """Length of the fibre between two places, as a percentage of their distance. Routes are often
    one and a half to three times as long."""
    access_low_us: NonNegative = 500
    """Lowest one-way latency of a node's own internet connection."""
    access_high_us: Micros = 8 * MILLISECOND
    """Highest one-way latency of a node's own internet connection: fibre has less than 1 ms,
    interleaved ADSL 5 to 15."""
    jitter_us: NonNegative = 2 * MILLISECOND
    """Largest additional latency of a message."""

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.access_high_us < self.access_low_us:
            raise ValueError("access_high_us: is less than access_low_us")

    def place(self, seed: int, host: int) -> tuple[int, int]:
        """Place of a host, in metres."""
        if self.sites_m:
            return self.sites_m[host % len(self.sites_m)]
        side = self.side_m + 1
        return (
            draw(seed, host, _PLACE, 0) * side >> 64,
            draw(seed, host, _PLACE, 1) * side >> 64,
        )

    def table(self, seed: int, src: int, dst: int) -> tuple[Micros, ...]:
        (x, y), (u, v) = self.place(seed, src), self.place(seed, dst)
        metres = isqrt((x - u) ** 2 + (y - v) ** 2)
        fibre_us = metres * self.detour_percent * FIBRE_PS_PER_M // (100 * 1_000_000)
        base = fibre_us + self._access(seed, src) + self._access(seed, dst)
        return _with_jitter(base, self.jitter_us, seed, src, dst)

    def _access(self, seed: int, host: int) -> Micros:
        width = self.access_high_us - self.access_low_us + 1
        return self.access_low_us + (draw(seed, host, _ACCESS, 0) * width >> 64)


@dataclass(frozen=True)
class King(Bounded):
    """Half of the round trips that were measured between real hosts, from a file.

    Each node represents one host. If there are more nodes than hosts, several share one.
    """

    file: str
    """File of measured round trips."""
    unit: str = "us"
    """Unit of the numbers in the file: "us", as in the published files, "ms" or "s"."""
    shuffled: bool = True
    """Assign hosts to nodes at random instead of in the order of the file."""
    same_us: NonNegative = 500
    """One-way latency between two nodes that share a host. Not measured."""
    jitter_us: NonNegative = 5 * MILLISECOND
    """Largest additional latency of a message."""

    def __post_init__(self) -> None:
        """Read the file.

        Raises:
            LocalFault: the file cannot be read, or has a wrong line.
        """
        super().__post_init__()
        read_round_trips(self.file, self.unit)

    def table(self, seed: int, src: int, dst: int) -> tuple[Micros, ...]:
        round_trips = read_round_trips(self.file, self.unit)
        here, there = (self._host(seed, host, round_trips.size) for host in (src, dst))
        base = self.same_us if here == there else round_trips.rtt_us(here, there) // 2
        return _with_jitter(base, self.jitter_us, seed, src, dst)

    def _host(self, seed: int, node: int, hosts: int) -> int:
        number = node % hosts
        return _shuffled(seed, hosts)[number] if self.shuffled else number


MODELS: dict[str, type[Constant | Latency | Lognormal | Plane | King]] = {
    "constant": Constant,
    "uniform": Latency,
    "lognormal": Lognormal,
    "plane": Plane,
    "king": King,
}
"""The latency models, by the names that scenarios use."""


@dataclass(frozen=True)
class LinkLatencies:
    """The latencies that a graph file gives its links, and a model for all other pairs."""

    one_way_us: Mapping[tuple[int, int], Micros]
    """Latencies by sender and receiver; they have no jitter."""
    others: Latencies

    def table(self, seed: int, src: int, dst: int) -> tuple[Micros, ...]:
        if (src, dst) in self.one_way_us:
            return (self.one_way_us[src, dst],) * TABLE_LENGTH
        return self.others.table(seed, src, dst)


@lru_cache(maxsize=4)
def _shuffled(seed: int, size: int) -> tuple[int, ...]:
    return tuple(sorted(range(size), key=lambda host: draw(seed, host, _HOST, 0)))


def _with_jitter(
    base: Micros, jitter_us: Micros, seed: int, src: int, dst: int
) -> tuple[Micros, ...]:
    pair = _pair(src, dst)
    return tuple(
        base + (draw(seed, pair, _JITTER, turn) * (jitter_us + 1) >> 64)
        for turn in range(TABLE_LENGTH)
    )


def _pair(src: int, dst: int) -> int:
    return (src << 32) + dst


# ---------------------------------------------------------------- files of round trips

MAX_HOSTS = 5_000
"""Maximum hosts in one file: 100 MB of numbers."""

MAX_RTT_US: Micros = 60_000_000
"""A longer round trip is an error; probably the unit is wrong."""

MAX_DIGITS = 30
"""Maximum length of one value."""

MAX_LINE = MAX_HOSTS * (MAX_DIGITS + 1)
"""Maximum length of a line."""

UNITS = {"us": 1, "ms": MILLISECOND, "s": SECOND}

_IGNORED = ("node", "topology", "failure_model")

_THOUSANDS = re.compile(r"-?[1-9][0-9]{0,2}(?:,[0-9]{3})+")
_NUMBER = re.compile(r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]{1,2})?")
_ZERO = re.compile(r"(?:0+(?:[.,]0+)?(?:[eE][-+]?[0-9]{1,2})?)?")


@dataclass(frozen=True, eq=False)
class RoundTrips:
    """Round trips between all pairs of hosts."""

    size: int
    """Number of hosts."""
    estimated: int
    """Number of pairs that were not measured and have the median."""
    _rtts_us: "array.array[int]"

    def rtt_us(self, here: int, there: int) -> Micros:
        """The round trip of one pair; 0 from a host to itself."""
        return self._rtts_us[here * self.size + there]

    @cached_property
    def median_us(self) -> Micros:
        """The median round trip between two hosts."""
        measured = sorted(rtt for rtt in self._rtts_us if rtt)
        return measured[len(measured) // 2]


@lru_cache(maxsize=4)
def read_round_trips(file: str, unit: str = "us") -> RoundTrips:
    """Read all round trips of a file.

    Raises:
        LocalFault: the file cannot be read, or has a wrong line.
    """
    if unit not in UNITS:
        raise LocalFault(
            f"{unit} is not a valid unit for {file}.", f"Use one of {', '.join(UNITS)}."
        )
    reader = _Reader(file, UNITS[unit])
    lines = _without_titles(
        (number, cells)
        for number, cells in number_rows(Path(file), MAX_LINE)
        if cells[0] not in _IGNORED
    )
    first = list(islice(lines, 4))
    lines = chain(first, lines)
    size, flat = reader.matrix(lines) if _is_matrix(first) else reader.pairs(lines)
    return _completed(file, size, flat)


def _without_titles(lines: Iterator[Row]) -> Iterator[Row]:
    """Skip the title rows above the numbers, and a matrix's row and column names."""
    names: list[str] = []
    for number, cells in lines:
        if _is_title(cells):
            names = cells
            continue
        named = len(cells) == len(names) > 2 and cells[0] == names[1]
        yield number, cells[named:]
        yield from ((number, more[named:]) for number, more in lines)


def _is_title(cells: list[str]) -> bool:
    """Whether a row has no round trips: only words, or the hosts' numbers as names."""
    if any(cell[:1].isdigit() or cell[:1] == "-" for cell in cells):
        columns = range(len(cells))
        return not cells[0] and cells[1:] in (
            [str(column) for column in columns[:-1]],
            [str(column) for column in columns[1:]],
        )
    return any(cell.lower() not in NOT_MEASURED for cell in cells)


def _is_matrix(first: list[Row]) -> bool:
    """Lines of three words are pairs, unless they are a 3 x 3 matrix with zeros in its diagonal."""
    rows = [_words(cells) for _, cells in first]
    if rows and (len(rows[0]) != 3 or any(len(words) > 3 for words in rows)):
        return True
    square = len(rows) == 3 and all(len(words) == 3 for words in rows)
    return square and all(_ZERO.fullmatch(words[row]) for row, words in enumerate(rows))


def _words(cells: list[str]) -> list[str]:
    """The three words of a line such as `1,2 45500` or `1;2;45500;`."""
    if len(cells) == 2 and "," in cells[0]:
        return [*cells[0].split(","), cells[1]]
    return cells[:3] if len(cells) == 4 and not cells[3] else cells


class _Reader:
    def __init__(self, file: str, unit: int) -> None:
        self._file = file
        self._unit = unit

    def matrix(self, lines: Iterable[Row]) -> tuple[int, "array.array[int]"]:
        """Read one line for each host."""
        size = rows = 0
        separator_at_end = True
        flat = array.array("i")
        for number, words in lines:
            size = size or len(words)
            rows += 1
            self._check_size(max(size, rows), number)
            if len(words) != size:
                what = f"has {len(words)} numbers, and the first line {size}"
                raise self._wrong(number, what, "A matrix has as many rows as columns.")
            separator_at_end = separator_at_end and not words[-1]
            flat.extend(self._row(number, words))
        if rows == size - 1 and separator_at_end:
            del flat[rows::size]
            size = rows
        if rows != size:
            what = f"{self._file} has {rows} lines of {size} numbers."
            raise LocalFault(what, "A matrix has as many rows as columns.")
        return size, flat

    def _row(self, number: int, words: list[str]) -> list[int]:
        """Convert a row; quickly if it has only digits, as most rows of the published file do."""
        if all(map(str.isdecimal, words)) and max(map(len, words)) < MAX_DIGITS:
            row = [int(word) * self._unit for word in words]
            if max(row) <= MAX_RTT_US:
                return row
        return [self._micros(number, word) for word in words]

    def pairs(self, lines: Iterable[Row]) -> tuple[int, "array.array[int]"]:
        """Read one line for each pair."""
        names: dict[int, None] = {}
        found: list[tuple[int, int, int]] = []
        for number, cells in lines:
            words = _words(cells)
            if len(words) != 3:
                raise self._wrong(
                    number, f"has {len(words)} words", "A line is: host, host, round trip."
                )
            here = self._name(number, words[0])
            there = self._name(number, words[1])
            found.append((here, there, self._micros(number, words[2])))
            names[here] = names[there] = None
            self._check_size(len(names), number)
        size = len(names)
        index = {name: at for at, name in enumerate(sorted(names))}
        flat = array.array("i", bytes(4 * size * size))
        for here, there, rtt_us in found:
            flat[index[here] * size + index[there]] = rtt_us
        return size, flat

    def _name(self, number: int, word: str) -> int:
        try:
            return whole_number(word)
        except ValueError:
            raise self._wrong(number, f"{word!r} is not the number of a host") from None

    def _micros(self, number: int, word: str) -> int:
        """One value, rounded down to whole microseconds; 0 if it is negative or missing."""
        if word.lower() in NOT_MEASURED:
            return 0
        plain = word if _THOUSANDS.fullmatch(word) else word.replace(",", ".")
        if not _NUMBER.fullmatch(plain) or len(word) > MAX_DIGITS:
            separated = re.search(r"\d[,\s]\d", word)
            remedy = (
                "Write decimals with a point, thousands without separator." if separated else ""
            )
            raise self._wrong(number, f"{word!r} is not a round trip", remedy)
        value = Decimal(plain) * self._unit
        if value > MAX_RTT_US:
            raise self._wrong(number, f"{word} is longer than a minute", "Is the unit right?")
        return max(0, int(value))

    def _check_size(self, hosts: int, number: int) -> None:
        if hosts > MAX_HOSTS:
            raise self._wrong(number, f"there are more than {MAX_HOSTS} hosts")

    def _wrong(self, number: int, what: str, fix: str = "") -> LocalFault:
        return LocalFault(f"{self._file}, line {number}: {what}.", fix)


def _completed(file: str, size: int, flat: "array.array[int]") -> RoundTrips:
    """Fill in round trips that were not measured."""
    if not size:
        raise LocalFault(f"{file} has no round trips.")
    if size < 2:
        raise LocalFault(f"{file} has only one host.", "A round trip needs two.")
    missing: list[tuple[int, int]] = []
    for here in range(size):
        flat[here * size + here] = 0
        for there in range(here):
            one = flat[here * size + there]
            other = flat[there * size + here]
            if one and other:
                continue
            if not one and not other:
                missing.append((here, there))
            flat[here * size + there] = flat[there * size + here] = one or other
    if not any(flat):
        raise LocalFault(f"{file} has no round trip of 1 µs or more.", "Is the unit right?")
    if missing:
        measured = sorted(rtt for rtt in flat if rtt)
        median = measured[len(measured) // 2]
        for here, there in missing:
            flat[here * size + there] = flat[there * size + here] = median
    return RoundTrips(size, len(missing), flat)
