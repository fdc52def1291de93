"""Writes the HTML page of `meshpacs-sim report`: result, plots, warnings, tables, methods."""

from collections.abc import Sequence
from html import escape
from pathlib import Path

from meshpacs.common.errors import LocalFault
from meshpacs_sim.figures import html_page
from meshpacs_sim.figures.figure import NOTHING, ends, percent, plain
from meshpacs_sim.figures.html_page import Table
from meshpacs_sim.reports.comparisons import comparisons_of, warnings_of
from meshpacs_sim.reports.policy_comparisons import policy_differences
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.result_plots import plots_of
from meshpacs_sim.reports.summaries import Finding, Summary, summary_of
from meshpacs_sim.statistics.intervals import Estimate

SIDE_BY_SIDE = 6
"""Maximum groups that are shown as columns of one table; further groups get more tables."""

CHIEF = (
    "retrievable",
    "discovered",
    "messages",
    "bytes",
    "upkeep_bytes",
    "latency_p50_ms",
    "reached",
)
"""Measures in the first table."""

CHIEF_OF_COPIES = ("found_rare", "found_popular", "served_elsewhere", "served_latest")
"""Measures that come first in that table, if the scenario has them."""

CHIEF_OF_VIEWERS = ("clinic_sent", "first_complete_s", "last_complete_s", "held", "exchanged_s")
"""Measures in the first table of a scenario with `[viewers]`."""

OF_SEARCHES = ("measures", "copies", "messages")
"""The sections about searches, which are left out for a scenario with `[viewers]`."""

HEADS = {
    "found_rare": "rare studies found",
    "found_popular": "popular studies found",
    "served_elsewhere": "requests for other clinics' studies served",
    "served_latest": "latest prior served",
    "retrievable_or_local": "found a copy online, or had one",
    "retrievable": "found a copy online",
    "discovered": "discovered a holder",
    "messages": "messages per query",
    "bytes": "bytes per query",
    "upkeep_bytes": "bytes of upkeep per node and hour",
    "latency_p50_ms": "milliseconds to the first copy (median)",
    "reached": "other nodes that learnt of a query",
}


SOURCES = (
    (
        "Shares have Wilson's score interval; correlated trials count as fewer.",
        "Wilson 1927, J. Am. Stat. Assoc. 22:209",
        "https://doi.org/10.1080/01621459.1927.10502953",
    ),
    (
        "With five or more seeds each run is one observation, and means have Student's interval.",
        "Student 1908, Biometrika 6:1",
        "https://doi.org/10.1093/biomet/6.1.1",
    ),
    (
        "Fewer seeds count as one long run; its interval comes from 10 to 30 batch means.",
        "Schmeiser 1982, Operations Research 30:556",
        "https://doi.org/10.1287/opre.30.3.556",
    ),
    (
        "Batches are long enough when von Neumann's ratio finds their means uncorrelated.",
        "Fishman 1978, Management Science 24:510",
        "https://doi.org/10.1287/mnsc.24.5.510",
    ),
    (
        "MSER-5 finds out whether the warm-up was long enough.",
        "White 1997, Simulation 69:323",
        "https://doi.org/10.1177/003754979706900601",
    ),
    (
        "Intervals of medians and 99th percentiles lie between two observations, by their ranks.",
        "Woodruff 1952, J. Am. Stat. Assoc. 47:635",
        "https://doi.org/10.1080/01621459.1952.10483443",
    ),
    (
        "The Gini coefficient of load is over all nodes: 0 is equal, 1 is all on one node.",
        "Damgaard & Weiner 2000, Ecology 81:1139",
        "https://doi.org/10.1890/0012-9658(2000)081[1139:DIIPSO]2.0.CO;2",
    ),
    (
        "Strategies are compared in pairs, on the same meshes with the same queries.",
        "Law 2015, Simulation Modeling and Analysis, 11.2",
        "https://www.worldcat.org/isbn/9780073401324",
    ),
)
"""Each statistical method, its publication, and the publication's URL."""


def report(results: Path, out: Path, *, manifest: bool = True) -> None:
    """Write the page for a folder of results from `run` or `sweep`.

    The same results give the same bytes. So does the same scenario, if the manifest with its time
    and host is left out.

    Raises:
        LocalFault: there are no results, or the page cannot be written.
        Damaged: a table cannot be read.
    """
    html = html_of(ResultFolder.load(results), manifest=manifest)
    try:
        out.parent.mkdir(parents=True, exist_ok=True)
        out.write_bytes(html)
    except OSError as error:
        raise LocalFault(f"{out} cannot be written: {error}.", "Name another --out.") from error


def html_of(folder: ResultFolder, *, manifest: bool = True) -> bytes:
    """The page as bytes."""
    summaries = [summary_of(group) for group in folder.groups]
    pictures = plots_of(folder, summaries)
    figures = "".join(html_page.figure(picture.title, picture.inline()) for picture in pictures)
    warnings = warnings_of(folder, summaries)
    sections = [
        ("result", "Result", _result(summaries, has_warnings=bool(warnings))),
        ("pictures", "Plots", figures or html_page.paragraphs("There is nothing to plot.")),
        ("cautions", "Warnings", _warnings(warnings)),
        ("compared", "Comparison", _compared(folder, summaries)),
        ("measures", "All measures", _measures(summaries)),
        ("copies", "By number of copies", _by_copies(summaries)),
        ("messages", "Messages by type", _kinds(summaries)),
        ("scenario", "Scenario", _scenario(folder)),
        ("how", "Methods", _methods()),
    ]
    if _has_viewers(summaries):
        sections = [section for section in sections if section[0] not in OF_SEARCHES]
    if manifest:
        sections.append(("manifest", "Manifest", _manifest(folder)))
    # The text is the author's, and may mention values that `--set` has replaced.
    opening = html_page.paragraphs(folder.about and f"About the scenario file: {folder.about}")
    sections = [(anchor, title, html) for anchor, title, html in sections if html]
    closing = html_page.paragraphs("Made by meshpacs-sim. This page loads nothing from elsewhere.")
    return html_page.page(folder.name, sections, opening, closing)


def _has_viewers(summaries: Sequence[Summary]) -> bool:
    return any(summary.group.scenario.viewers.count for summary in summaries)


def _warnings(warnings: Sequence[str]) -> str:
    if not warnings:
        return ""
    return f'<div class="cautions">\n{html_page.listed(warnings)}</div>\n'


def _result(summaries: Sequence[Summary], *, has_warnings: bool) -> str:
    keys = [key for key in CHIEF_OF_COPIES if any(summary.estimate(key) for summary in summaries)]
    either = "retrievable_or_local"
    if any(
        summary.estimate(either) not in (None, summary.estimate("retrievable"))
        for summary in summaries
    ):
        keys.append(either)
    keys += CHIEF_OF_VIEWERS if _has_viewers(summaries) else CHIEF
    rows = [
        [summary.group.name, *(_cell(summary.findings[key]) for key in keys)]
        for summary in summaries
    ]
    heads = ["", *(HEADS.get(key, summaries[0].findings[key].label) for key in keys)]
    html = html_page.table(Table(f"Main measures, {_with_intervals(summaries)}", heads, rows))
    if has_warnings:
        html += '<p>Read the <a href="#cautions">warnings</a> before you rely on it.</p>\n'
    return html


def _compared(folder: ResultFolder, summaries: Sequence[Summary]) -> str:
    html = ""
    if policies := policy_differences(summaries):
        html += html_page.table(policies)
    compared = comparisons_of(folder.groups)
    if compared:
        rows = [
            [
                comparison.group.name,
                comparison.other.name,
                _points(comparison.differences["retrievable"]),
                _points(comparison.differences["discovered"]),
                _text(comparison.differences["messages"]),
                _text(comparison.differences["bytes"]),
            ]
            for comparison in compared
        ]
        heads = ["", "minus", *(HEADS[key] for key in CHIEF[:4])]
        caption = "Differences on the same meshes with the same queries"
        html += html_page.table(Table(caption, heads, rows))
        html += html_page.paragraphs(
            "If an interval does not contain 0, chance does not explain the difference."
            " Differences of shares are in percentage points."
        )
    return html


def _with_intervals(summaries: Sequence[Summary]) -> str:
    confidence = summaries[0].group.scenario.measure.confidence
    return f"each value above its {100 * confidence:g} % interval"


def _points(estimate: Estimate | None) -> str:
    if estimate is None:
        return NOTHING
    value, low, high = (100 * share for share in (estimate.value, estimate.low, estimate.high))
    return _text(Estimate(value, low, high, estimate.n))


def _measures(summaries: Sequence[Summary]) -> str:
    tables = []
    for first in range(0, len(summaries), SIDE_BY_SIDE):
        beside = summaries[first : first + SIDE_BY_SIDE]
        rows = []
        findings = {key: it for summary in beside for key, it in summary.findings.items()}
        for key, finding in findings.items():
            cells = [_text(summary.estimate(key), share=finding.share) for summary in beside]
            if any(cell != NOTHING for cell in cells):
                rows.append([_sentence(finding.label), *cells])
        heads = ["", *(summary.group.name for summary in beside)]
        tables.append(html_page.table(Table(f"All, {_with_intervals(beside)}", heads, rows)))
    return "".join(tables) + html_page.paragraphs(
        "“unknown”: there are too few observations to bound the interval. –: there was nothing to"
        " observe, or this fidelity does not measure it."
    )


def _by_copies(summaries: Sequence[Summary]) -> str:
    rows = [
        [
            summary.group.name,
            plain(row.copies),
            plain(row.queries),
            _text(row.retrievable, share=True),
            _text(row.discovered, share=True),
            _text(row.messages),
        ]
        for summary in summaries
        for row in summary.by_copies
    ]
    heads = ["", "copies", "queries", *(HEADS[key] for key in CHIEF[:3])]
    return html_page.table(Table("By number of copies, online or not", heads, rows))


def _kinds(summaries: Sequence[Summary]) -> str:
    tables = []
    hourly = "per node and hour"
    rates = {
        "search": "per query",
        "lists": hourly,
        "upkeep": hourly,
        "copies": hourly,
        "attack": hourly,
    }
    for purpose, rate in rates.items():
        rows = [
            [summary.group.name, kind.type, _text(kind.messages), _text(kind.bytes)]
            for summary in summaries
            for kind in summary.kinds
            if kind.purpose == purpose
        ]
        if rows:
            heads = ["", "type", f"messages {rate}", f"bytes {rate}"]
            tables.append(html_page.table(Table(f"{purpose.capitalize()}, {rate}", heads, rows)))
    return "".join(tables) or html_page.paragraphs("No message was sent.")


def _scenario(folder: ResultFolder) -> str:
    # Name and description are already at the top of the page.
    known = {folder.name, " ".join(folder.about.split())}
    paragraphs = (" ".join(paragraph.split()) for paragraph in folder.words.split("\n\n"))
    words = "\n\n".join(paragraph for paragraph in paragraphs if paragraph not in known)
    return html_page.paragraphs(words) + html_page.folded(
        "Scenario file", html_page.verbatim(folder.text)
    )


def _methods() -> str:
    items = "".join(
        f"<li>{escape(what)} {html_page.link(address, name)}.</li>\n"
        for what, name, address in SOURCES
    )
    return f"<ul>\n{items}</ul>\n"


def _manifest(folder: ResultFolder) -> str:
    first = folder.manifests[0]
    machine = first.get("machine", {})
    code = first.get("code", {})
    rows = [
        ["version", str(code.get("version", ""))],
        ["commit", str(code.get("git", "")) or "not run from a clone"],
        ["runs", plain(len(folder.manifests))],
        ["host", f"{machine.get('system', '')}, {machine.get('cores', '')} cores"],
        ["Python", str(machine.get("python", ""))],
        *([name, str(version)] for name, version in machine.get("packages", {}).items()),
    ]
    run_rows = [
        [
            str(manifest.get("digest", ""))[:16],
            str(manifest.get("seed", "")),
            str(manifest.get("queries", "")),
            str(manifest.get("started", "")),
            f"{plain(float(manifest.get('took_s', 0)))} s",
            "yes" if manifest.get("interrupted") else "no",
        ]
        for manifest in folder.manifests
    ]
    heads = ["scenario", "seed", "queries", "started", "duration", "interrupted"]
    return html_page.table(Table("The first run", ["", ""], rows)) + html_page.folded(
        f"All {len(run_rows)} runs", html_page.table(Table("Runs", heads, run_rows))
    )


def _cell(finding: Finding) -> str:
    return _text(finding.estimate, share=finding.share)


def _text(estimate: Estimate | None, *, share: bool = False) -> str:
    """A value, and its interval on a second line."""
    if estimate is None:
        return NOTHING
    value = (percent if share else plain)(estimate.value)
    return f"{value}\n{ends(estimate, share=share)}".strip()


def _sentence(label: str) -> str:
    return label[0].upper() + label[1:]
