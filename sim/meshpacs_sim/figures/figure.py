"""The common style of all plots, and numbers as text.

matplotlib is used without pyplot, so there is no global state and no display. The same numbers give
the same bytes.
"""

import io
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from html import escape
from math import floor, inf, isfinite, log10
from typing import TYPE_CHECKING, Any

from meshpacs_sim.statistics.intervals import Estimate

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.axis import Axis
    from matplotlib.figure import Figure


UNKNOWN = "unknown"

NOTHING = "–"
"""The placeholder for a value for which there were no observations."""

THIN = "\N{NARROW NO-BREAK SPACE}"
"""Separates thousands, because commas and points mean different things in different countries."""


def plain(value: float, digits: int = 3) -> str:
    """A number with `digits` significant digits and separated thousands. Whole numbers up to six
    digits stay whole.

    There is no exponent between a millionth and a billion.
    """
    if not isfinite(value):
        return UNKNOWN
    if value < 0:
        return f"\N{MINUS SIGN}{plain(-value, digits)}"
    if value == 0:
        return "0"
    size = floor(log10(float(f"{value:.{digits - 1}e}")))
    if not -6 <= size < 9:
        return f"{value:.{digits - 1}e}"
    if value == round(value) and size < 6:
        return _apart(f"{value:,.0f}")
    decimals = max(0, digits - 1 - size)
    text = _apart(f"{round(value, digits - 1 - size):,.{decimals}f}")
    return text.rstrip("0").rstrip(".") if "." in text else text


def _apart(text: str) -> str:
    return text.replace(",", THIN)


def percent(share: float) -> str:
    """A fraction of 1 as a percentage. Only exact values are written as 0 % or 100 %."""
    if share in {0.0, 1.0}:
        return f"{share * 100:.0f} %"
    hundred = share * 100
    if 0 < hundred < 0.05:
        return f"{plain(hundred, 2)} %"
    if 99.95 <= hundred < 100:
        return f"{100 - float(f'{100 - hundred:.1g}'):.6g} %"
    return f"{hundred:.1f} %"


def ends(estimate: Estimate, *, share: bool = False) -> str:
    """Both ends of a confidence interval as text; empty if they round to the same number."""
    say = percent if share else plain
    low = UNKNOWN if estimate.low == -inf else say(estimate.low)
    high = UNKNOWN if estimate.high == inf else say(estimate.high)
    if low == high:
        return f"interval {UNKNOWN}" if low == UNKNOWN else ""
    return f"{low} to {high}"


def with_interval(estimate: Estimate | None, *, share: bool = False) -> str:
    """A value and its interval."""
    if estimate is None:
        return NOTHING
    value = (percent if share else plain)(estimate.value)
    interval = ends(estimate, share=share)
    return f"{value} ({interval})" if interval else value


COLOURS = ("#0072B2", "#D55E00", "#009E73", "#CC79A7", "#56B4E9", "#E69F00", "#000000")
"""Colours that colour-blind readers can tell apart.

The source is Okabe & Ito 2008, jfly.uni-koeln.de/color. Their yellow is left out, because it is
hard to see on white.
"""

MARKERS = ("o", "s", "^", "D", "v", "P", "X", "<", ">", "p", "h")
"""Marker shapes. With seven colours they distinguish 77 series; in black and white, 11."""

DASHES: tuple[Any, ...] = ((4, 2), (1.5, 2), (6, 2, 1.5, 2), (3, 4), (8, 4))
"""Lengths of dashes and gaps, in line widths."""

INK = "#222222"
FAINT = "#8A8A8A"

WIDTH = 7.2
"""Inches between the margins of a printed page; 691 pixels on a screen."""

PANEL_HEIGHT = 4.0
"""Height of one panel with its axes, in inches."""

FURTHER_PANEL_HEIGHT = 2.9
"""Height of each further panel, in inches."""

LEGEND_LINE_HEIGHT = 0.19
"""Height of one line of a legend, in inches."""

LEGEND_CHARACTERS = 105
"""Characters that fit into one line of a legend."""

SERIES = 40
"""Maximum number of series in one plot; more cannot be distinguished."""

SHORT_RANGE = 100
"""A logarithmic axis that spans less than this factor also has labels at twos and fives."""

STYLE: Any = {
    # Text becomes outlines of matplotlib's own font, which are the same on every host.
    "svg.fonttype": "path",
    "svg.hashsalt": "meshpacs",
    "pdf.fonttype": 42,  # TrueType; many publishers refuse the default, Type 3
    "font.family": ["DejaVu Sans"],
    "font.size": 9.5,
    "text.parse_math": False,  # names can contain $
    "text.color": INK,
    "axes.edgecolor": FAINT,
    "axes.labelcolor": INK,
    "axes.titlesize": 10.5,
    "axes.titlelocation": "left",
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.grid": True,
    "axes.axisbelow": True,
    "axes.formatter.use_mathtext": False,
    "axes.unicode_minus": True,
    "grid.color": "#E4E4E4",
    "grid.linewidth": 0.8,
    "xtick.color": INK,
    "ytick.color": INK,
    "lines.linewidth": 1.7,
    "lines.markersize": 5.5,
    "legend.frameon": False,
    "legend.handlelength": 3.0,
    "legend.fontsize": 8.5,
    "figure.facecolor": "white",
    "figure.constrained_layout.w_pad": 0.08,
    "figure.constrained_layout.h_pad": 0.06,
    "path.simplify": False,  # the result would depend on the resolution
}


@dataclass(frozen=True, eq=False)
class Plot:
    """A finished plot."""

    name: str
    """Name of the file without suffix: letters, digits and dashes."""
    title: str
    description: str
    """A text alternative with the plot's numbers, for readers who cannot see the plot."""
    figure: "Figure"

    def svg(self) -> bytes:
        """An SVG file; the same bytes for the same plot and version of matplotlib."""
        return self._saved("svg", {"Date": None, "Creator": None})

    def png(self, dots_per_inch: int = 200) -> bytes:
        """A PNG file, for programs that do not read SVG."""
        return self._saved("png", {"Software": None}, dpi=dots_per_inch)

    def pdf(self) -> bytes:
        """A PDF file with embedded fonts, for papers."""
        return self._saved("pdf", {"CreationDate": None, "Creator": None, "Producer": None})

    def inline(self) -> str:
        """An SVG element for an HTML page, without a fixed width and with the description as its
        label.

        Its ids are unique among the plots of a page.
        """
        text = self.svg().decode()
        element = text[text.index("<svg") :]
        prefix = f"{self.name}-"
        element = re.sub(r'(\bid=")', rf"\g<1>{prefix}", element)
        element = re.sub(r'(xlink:href="#|url\(#)', rf"\g<1>{prefix}", element)
        element = re.sub(r"<!--.*?-->\n?|<metadata>.*?</metadata>\n?", "", element, flags=re.DOTALL)
        element = element.replace("*{stroke-linejoin", f"#{prefix}figure_1 *{{stroke-linejoin", 1)
        found = re.match(r'<svg [^>]*?viewBox="([^"]+)"[^>]*>', element)
        assert found is not None
        label = escape(f"{self.title}. {self.description}")
        head = (
            f'<svg xmlns:xlink="http://www.w3.org/1999/xlink" viewBox="{found[1]}" role="img"'
            f' aria-label="{label}" xmlns="http://www.w3.org/2000/svg">'
        )
        return head + element[found.end() :].rstrip()

    def _saved(self, kind: str, metadata: dict[str, None], **options: Any) -> bytes:
        from matplotlib import rc_context

        file = io.BytesIO()
        with rc_context(STYLE):
            self.figure.savefig(file, format=kind, metadata=metadata, **options)
        return file.getvalue()


@contextmanager
def styled_figure(
    rows: int = 1, columns: int = 1, *, height_in: float = PANEL_HEIGHT, **options: Any
) -> Iterator[tuple["Figure", list["Axes"]]]:
    """Create a figure with its panels; the common style applies inside the block."""
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    with rc_context(STYLE):
        figure = Figure(figsize=(WIDTH, height_in), layout="constrained")
        axes = figure.subplots(rows, columns, squeeze=False, **options)
        yield figure, [ax for row in axes for ax in row]
        # Computing the layout again for a second file would move everything slightly.
        figure.draw_without_rendering()
        figure.set_layout_engine("none")


@contextmanager
def titled_panels(
    titles: Sequence[str], labels: Sequence[str], columns: int = 1, row_in: float = 0, **share: bool
) -> Iterator[tuple["Figure", list["Axes"]]]:
    """A figure with a panel for each title, and below them a legend with these labels.

    `row_in` is the height of a row in inches. Raises `ValueError` if there are no titles, or too
    many.
    """
    refuse_too_many(titles)
    rows = -(-len(titles) // columns)
    height = row_in * rows or PANEL_HEIGHT + FURTHER_PANEL_HEIGHT * (rows - 1)
    height += LEGEND_LINE_HEIGHT * -(-len(labels) // legend_columns(labels)) if labels[1:] else 0
    with styled_figure(rows, columns, height_in=height, **share) as (figure, axes):
        while len(axes) > len(titles):
            axes.pop().remove()
        for ax, title in zip(axes, titles, strict=True):
            ax.set_title(title)
        yield figure, axes
        legend_below(figure, max(axes, key=lambda ax: len(ax.get_legend_handles_labels()[1])))


def bar_of(estimate: Estimate, least: float = -inf, most: float = inf) -> tuple[float, ...]:
    """Low end, value and high end of an error bar, clamped to `least` and `most`.

    An end that is unknown is replaced by the value.
    """
    ends = min(estimate.low, estimate.value), estimate.value, max(estimate.high, estimate.value)
    return tuple(min(most, max(least, end if isfinite(end) else estimate.value)) for end in ends)


def refuse_too_many(series: Sequence[object]) -> None:
    """Check the number of series or panels.

    Raises:
        ValueError: there are none, or more than `SERIES`.
    """
    if not series:
        raise ValueError("there is nothing to draw")
    if len(series) > SERIES:
        raise ValueError(
            f"one picture shows at most {SERIES} series, not {len(series)}; draw fewer at once"
        )


def colour(index: int) -> str:
    """Colour of the series with this number, the same in every plot."""
    return COLOURS[index % len(COLOURS)]


def marker(index: int) -> str:
    """Marker of the series with this number."""
    return MARKERS[index % len(MARKERS)]


def dash(index: int) -> Any:
    """Line style of the series with this number. Only the first is solid, so that a line shows
    through the gaps of those that are drawn over it.
    """
    return (0, DASHES[(index - 1) % len(DASHES)]) if index else "-"


def logarithmic_axis(axis: "Axis") -> None:
    """Label a logarithmic axis with plain numbers. Call it when the limits are set."""
    from matplotlib.ticker import FuncFormatter, LogLocator, NullFormatter

    low, high = axis.get_view_interval()
    steps = (1.0, 2.0, 5.0) if high < SHORT_RANGE * low else (1.0,)
    axis.set_major_locator(LogLocator(10, subs=steps, numticks=12))
    axis.set_major_formatter(FuncFormatter(lambda value, _: plain(value)))
    axis.set_minor_formatter(NullFormatter())


def percent_axis(axis: "Axis") -> None:
    """Label an axis whose values are percentages from 0 to 100."""
    axis.set_ticks([0, 25, 50, 75, 100], ["0 %", "25 %", "50 %", "75 %", "100 %"])


def legend_below(figure: "Figure", axes: "Axes") -> None:
    """Draw the legend below all panels."""
    handles, labels = axes.get_legend_handles_labels()
    if len(labels) > 1:
        columns = legend_columns(labels)
        figure.legend(handles, labels, loc="outside lower left", ncols=columns)


def legend_columns(labels: Sequence[str]) -> int:
    """The columns of a legend with these labels that fit the width of a plot."""
    return max(1, min(4, LEGEND_CHARACTERS // (max(map(len, labels), default=0) + 10)))
