"""The base of all reproductions of published results: findings and their rules, page, meshes.

Each reproduction is a module of this package with a function `reproduce()`. Its sources and the
claim are in `sim/published/NAME.toml`. A `Finding` compares one published or analytic value with
ours, by a rule. `html_of` writes the page of `meshpacs-sim reproduce`.
"""

import importlib
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from fractions import Fraction
from html import escape
from pathlib import Path
from typing import Literal

import msgspec
import numpy as np

import meshpacs_sim
from meshpacs.common.errors import LocalFault
from meshpacs_sim.figures import html_page
from meshpacs_sim.figures.figure import Plot, plain, with_interval
from meshpacs_sim.figures.html_page import Table
from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, curves
from meshpacs_sim.graphs import lattices, power_laws, random_graphs
from meshpacs_sim.graphs.csr import Csr, largest
from meshpacs_sim.statistics.intervals import Estimate, Numbers, mean_of
from meshpacs_sim.strategies.strategy import Copies, LatencyRange, Scene
from meshpacs_sim.table_files import to_csv

NAMES = (
    "exact_floods",
    "mean_field",
    "branching",
    "random_probing",
    "square_root",
    "random_walk",
    "digests",
    "plumtree",
    "lv2002",
    "percolation",
    "bubblestorm",
    "demers1987",
    "search_cost",
)
"""Modules of this package, in the order of the page."""


class Source(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The origin of a value."""

    cite: str
    reading: Literal["read", "second-hand", "recomputed"]
    """How well the source was checked; see `READINGS`."""
    link: str = ""


class Published(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One file in `sim/published/`."""

    title: str
    claim: str
    """The result to reproduce, in one or two sentences."""
    sources: tuple[Source, ...]
    values: dict[str, float] = {}
    """Numbers taken from the text, by name."""


def published(name: str) -> Published:
    """Read the file of a reproduction, from the package or from the project beside it.

    Raises:
        LocalFault: the file is missing or invalid.
    """
    package = Path(meshpacs_sim.__file__).parent
    inside = package / "published" / f"{name}.toml"
    path = inside if inside.exists() else package.parent / "published" / f"{name}.toml"
    try:
        return msgspec.convert(tomllib.loads(path.read_text(encoding="utf-8")), Published)
    except (OSError, ValueError, msgspec.ValidationError) as fault:
        raise LocalFault(f"{path}: {fault}", "Install meshpacs again.") from fault


@dataclass(frozen=True, slots=True)
class Finding:
    """A published or analytic value, and ours."""

    what: str
    expected: float
    """The value as published, or as the formula gives it."""
    ours: Estimate
    rule: str
    """When the value counts as reproduced, in words."""
    passed: bool | None
    """Whether the value was reproduced; None if no source gives a value to compare with."""
    printed: bool = False
    """Whether a paper prints the expected number."""


@dataclass(frozen=True, eq=False)
class Reproduction:
    """All findings for one source."""

    published: Published
    findings: Sequence[Finding]
    pictures: Sequence[Plot]

    @property
    def passed(self) -> bool:
        """Whether none of the findings failed."""
        return all(finding.passed is not False for finding in self.findings)


def with_plot(
    name: str, findings: Sequence[Finding], title: str, series: Sequence[Curve], x: Axis, y: Axis
) -> Reproduction:
    """A reproduction with one plot of one panel."""
    picture = curves(name.replace("_", "-"), title, [Panel("", series)], x, y)
    return Reproduction(published(name), findings, [picture])


def reproduced(name: str) -> Reproduction:
    """Compute one of `NAMES`."""
    module = importlib.import_module(f"meshpacs_sim.reproductions.{name}")
    reproduction: Reproduction = module.reproduce()
    return reproduction


# Rules by which a value counts as reproduced.

STRICT = 0.999
"""Confidence for exact expectations. At 95 % one correct value in twenty would fail. Seeds are
fixed, so the result is always the same."""


def exactly(what: str, expected: int, ours: int) -> Finding:
    """A finding for a count that must equal the expected one."""
    return Finding(what, expected, certain(ours), "equal", expected == ours)


def agreeing(what: str, expected: float, values: Numbers) -> Finding:
    """A finding for the mean of independent observations whose expectation is known exactly."""
    strict = mean_of(values, STRICT)
    passed = strict.low <= expected <= strict.high
    return Finding(what, expected, mean_of(values), "within the 99.9 % interval", passed)


def within(what: str, expected: float, ours: Estimate, share: float) -> Finding:
    """A finding for a value that is expected for large meshes, with relative tolerance `share`."""
    passed = abs(ours.value - expected) <= share * abs(expected)
    return Finding(what, expected, ours, f"within {100 * share:g} %", passed)


def near(what: str, expected: float, ours: Estimate, distance: float) -> Finding:
    """A finding for a value between 0 and 1 that is expected for large meshes.

    Ours may differ by `distance`.
    """
    passed = abs(ours.value - expected) <= distance
    return Finding(what, expected, ours, f"within {distance:g}", passed)


def at_least(what: str, least: float, ours: Estimate) -> Finding:
    """A finding for a claim of the form "at least this much".

    Our whole confidence interval must reach `least`.
    """
    return Finding(what, least, ours, "at least", ours.low >= least)


def certain(value: float) -> Estimate:
    """An `Estimate` for a value without randomness, whose interval has no width."""
    return Estimate(value, value, value, 1)


# Results as a page and as a table.

DIGITS = 5

READINGS = {
    "read": "the text was read for this",
    "second-hand": "the values were read in a text that quotes it",
    "recomputed": "the value follows from a formula, computed here; the text was not read again",
}


def verdict(findings: Sequence[Finding]) -> str:
    """How many values there are, where they come from, and whether they were reproduced."""
    results = [finding.passed for finding in findings]
    printed = sum(finding.printed for finding in findings)
    missed = results.count(False)
    others = f"{results.count(None)} without a verdict, of the others " if None in results else ""
    result = f"{missed} not reproduced" if missed else "all reproduced"
    return f"{len(results)} values, {printed} of them printed in a paper: {others}{result}"


def html_of(made: Sequence[tuple[str, Reproduction]]) -> bytes:
    """The page; the same findings give the same bytes."""
    findings = [finding for _, result in made for finding in result.findings]
    opening = html_page.paragraphs(
        f"{verdict(findings)}. Values that are not printed follow from formulas or claims.\n\n"
        "Scenarios use the same graphs, floods and walkers. Seeds are fixed, so a second run gives "
        "the same page. Intervals have 95 % confidence. A value with an exact expectation must lie "
        "in the 99.9 % interval, because at 95 % one correct value in twenty would fail."
    )
    sections = [(f"r-{name}", result.published.title, _section(result)) for name, result in made]
    return html_page.page(
        "Reproductions of published results", sections, opening, "meshpacs-sim reproduce"
    )


def _section(made: Reproduction) -> str:
    pictures = "".join(
        html_page.figure(picture.title, picture.inline()) for picture in made.pictures
    )
    table = html_page.table(
        Table(
            f"{made.published.title}: all values",
            ("value", "expected", "ours, 95 % interval", "rule", "result"),
            [_row(finding) for finding in made.findings],
        )
    )
    return (
        html_page.paragraphs(made.published.claim)
        + "<ul>\n"
        + "".join(f"<li>{_source(source)}</li>\n" for source in made.published.sources)
        + "</ul>\n"
        + pictures
        + html_page.folded(verdict(made.findings), table)
    )


def _row(finding: Finding) -> tuple[str, ...]:
    expected = "" if finding.passed is None else plain(finding.expected, DIGITS)
    result = {True: "reproduced", False: "NOT REPRODUCED", None: "no verdict"}[finding.passed]
    return (finding.what, expected, with_interval(finding.ours), finding.rule, result)


def _source(source: Source) -> str:
    cite = html_page.link(source.link, source.cite) if source.link else escape(source.cite)
    return f"{cite} ({escape(READINGS[source.reading])})"


def csv_of(made: Sequence[tuple[str, Reproduction]]) -> bytes:
    """All findings as CSV."""
    columns = "reproduction", "what", "expected", "ours", "low", "high", "rule", "passed", "printed"
    rows = []
    for name, reproduction in made:
        for finding in reproduction.findings:
            numbers = map(
                float, (finding.expected, finding.ours.value, finding.ours.low, finding.ours.high)
            )
            rows.append(
                [name, finding.what, *numbers, finding.rule, finding.passed, finding.printed]
            )
    return to_csv(columns, rows)


# Meshes that several reproductions use.

SIZE = 10_000

UNIT = LatencyRange(10_000, 10_000, 0)
"""Equal latencies."""


def sample_meshes() -> dict[str, Csr]:
    """One connected mesh of each kind; of a PLRG and a random graph the largest component."""
    return {
        "8-regular": random_graphs.regular(SIZE, 8, 1),
        "random graph": largest(random_graphs.erdos_renyi(SIZE, 4.0, 1)),
        "PLRG": largest(power_laws.plrg(SIZE, 1, Fraction(4, 5))),
        "Barabási–Albert": power_laws.barabasi_albert(SIZE, 3, 1),
        "Watts–Strogatz": lattices.watts_strogatz(SIZE, 6, 0.1, 1),
        "grid": lattices.grid(100, 100),
    }


def all_online(mesh: Csr, copies: Copies) -> Scene:
    """A scene with all nodes online."""
    return Scene(1, mesh, np.ones(mesh.size, np.bool_), copies, UNIT)
