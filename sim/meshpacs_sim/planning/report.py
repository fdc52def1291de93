"""Writes the results for a plan: an HTML page, CSV tables, and the plan with all its defaults."""

from collections.abc import Iterable, Sequence
from fractions import Fraction
from pathlib import Path

import meshpacs
from meshpacs_sim.figures import html_page
from meshpacs_sim.figures.figure import Plot
from meshpacs_sim.figures.table_plots import Row, week
from meshpacs_sim.lab import toml_tables
from meshpacs_sim.planning import tables
from meshpacs_sim.planning.bandwidth_use import bandwidth_uses, warnings_of
from meshpacs_sim.planning.evaluation import Evaluation
from meshpacs_sim.planning.opening_hours import HOURS, hour_name
from meshpacs_sim.planning.repetition import PriorAvailability
from meshpacs_sim.simulation.transfers import FETCH, MOVE, PREFETCH
from meshpacs_sim.table_files import to_csv, writing
from meshpacs_sim.units import HOUR_US

PAGE = "plan.html"

TRANSFER_COLUMNS = (
    "variant",
    "repeat",
    "kind",
    "from",
    "to",
    "bytes",
    "began_minute",
    "through_minute",
)


def write(evaluation: Evaluation, out: Path) -> list[Path]:
    """Write all files into a folder; the same results give the same bytes.

    Raises:
        LocalFault: they cannot be written.
    """
    files = {
        PAGE: html_of(evaluation),
        "plan.toml": toml_tables.to_toml(toml_tables.dump(evaluation.plan)).encode(),
        "sites.csv": _csv(_site_rows(evaluation)),
        "hours.csv": _csv(_hour_rows(evaluation)),
        "lines.csv": _csv(_bandwidth_rows(evaluation)),
        "transfers.csv": to_csv(TRANSFER_COLUMNS, _transfer_rows(evaluation)),
    }
    with writing(out):
        out.mkdir(parents=True, exist_ok=True)
        for name, content in files.items():
            (out / name).write_bytes(content)
    return [out / name for name in files]


def html_of(evaluation: Evaluation) -> bytes:
    """The HTML page."""
    plan = evaluation.plan
    plots = "".join(html_page.figure(plot.title, plot.inline()) for plot in _plots(evaluation))
    planned, *others = (
        "".join(html_page.table(table) for table in tables.bandwidth_tables(evaluation, variant))
        for variant in evaluation.variants
    )
    sections = [
        ("had", "Availability", html_page.table(tables.availability_table(evaluation))),
        ("help", "What would help", html_page.table(tables.variant_table(evaluation))),
        *(("prefetch", "Prefetch", html_page.table(t)) for t in tables.prefetch_tables(evaluation)),
        ("week", "Hour by hour", plots),
        ("alone", "Unavailable studies", html_page.table(tables.unavailable_table(evaluation))),
        (
            "lines",
            "Bandwidth",
            planned + html_page.folded("Bandwidth of the other variants", "".join(others)),
        ),
        ("how", "Method", html_page.listed(tables.method(evaluation))),
        ("plan", "The plan", html_page.verbatim(toml_tables.to_toml(toml_tables.dump(plan)))),
    ]
    opening = html_page.listed(tables.summary(evaluation))
    if warnings := warnings_of(evaluation):
        opening += (
            '<section class="cautions" aria-labelledby="cautions">\n'
            f'<h2 id="cautions">Warnings</h2>\n{html_page.listed(warnings)}</section>\n'
        )
    closing = html_page.paragraphs(
        f"Made by meshpacs-sim {meshpacs.__version__} with seed {plan.seed}. This page loads"
        " nothing from elsewhere."
    )
    return html_page.page(plan.name, sections, opening, closing)


def _plots(evaluation: Evaluation) -> list[Plot]:
    """Availability and load of the uploads by hour of the week."""
    plan = evaluation.plan
    planned = evaluation.planned
    reachability = evaluation.reachability
    available: list[Row] = [
        (
            site.name,
            [
                float(share)
                if share is not None and planned.week.open_share(number, hour)
                else None
                for hour, share in enumerate(reachability.available_by_hour(number))
            ],
        )
        for number, site in enumerate(plan.site)
    ]
    uploads: list[Row] = [
        (plan.site[use.site].name, [float(use.share(hour)) for hour in range(HOURS)])
        for use in bandwidth_uses(evaluation, planned)
        if use.is_upload
    ]
    clock = f"by {plan.site[0].name}'s clock"
    return [
        week(
            "had",
            "Share of the priors made elsewhere that each site can fetch",
            available,
            f"share of studies, {clock}; white: closed",
            bad_is_low=True,
        ),
        week(
            "uploads",
            "Load of each site's upload",
            uploads,
            f"share of the bandwidth, {clock}",
            bad_is_low=False,
        ),
    ]


def _csv(rows: Iterable[dict[str, object]]) -> bytes:
    rows = list(rows)
    return to_csv(list(rows[0]), [list(row.values()) for row in rows])


def _site_rows(evaluation: Evaluation) -> Iterable[dict[str, object]]:
    for variant in evaluation.variants:
        for number, site in enumerate(evaluation.plan.site):
            counts = [
                sum(repetition.count(availability, number) for repetition in variant.repetitions)
                for availability in PriorAvailability
            ]
            row = {"variant": variant.name, "copies": variant.copies, "site": site.name}
            columns = "priors_from_elsewhere", "at_once", "later_that_day", "not"
            yield row | dict(zip(columns, (sum(counts), *counts), strict=True))


def _hour_rows(evaluation: Evaluation) -> Iterable[dict[str, object]]:
    planned = evaluation.planned
    reachability = evaluation.reachability
    counts = [[[0] * len(PriorAvailability) for _ in range(HOURS)] for _ in evaluation.plan.site]
    for repetition in planned.repetitions:
        for result in repetition.results:
            if result.is_from_elsewhere:
                hour = result.lookup.when // HOUR_US % HOURS
                counts[result.lookup.site][hour][result.availability] += 1
    for number, site in enumerate(evaluation.plan.site):
        for hour, share in enumerate(reachability.available_by_hour(number)):
            yield {
                "site": site.name,
                "hour": hour,
                "name": hour_name(hour),
                "open": _decimal(planned.week.open_share(number, hour)),
                "reachable": "" if share is None else _decimal(share),
                "looked_up": sum(counts[number][hour]),
                "at_once": counts[number][hour][PriorAvailability.AT_ONCE],
                "later_that_day": counts[number][hour][PriorAvailability.LATER],
            }


def _bandwidth_rows(evaluation: Evaluation) -> Iterable[dict[str, object]]:
    for variant in evaluation.variants:
        for use in bandwidth_uses(evaluation, variant):
            for hour, load in enumerate(use.hours):
                yield {
                    "variant": variant.name,
                    "site": evaluation.plan.site[use.site].name,
                    "way": "up" if use.is_upload else "down",
                    "hour": hour,
                    "name": hour_name(hour),
                    "question_bytes": round(load.queries),
                    "upkeep_bytes": round(load.upkeep),
                    "fetched_bytes": round(load.fetched),
                    "copied_bytes": round(load.copied),
                    "share_of_width": _decimal(use.share(hour)),
                    "relayed_bytes": round(load.relayed),
                }


def _transfer_rows(evaluation: Evaluation) -> Iterable[Sequence[object]]:
    names = [site.name for site in evaluation.plan.site]
    for variant in evaluation.variants:
        for repeat, repetition in enumerate(variant.repetitions):
            for transfer in repetition.network.transfers:
                yield (
                    variant.name,
                    repeat,
                    {FETCH: "fetch", PREFETCH: "prefetch", MOVE: "move"}.get(transfer.rank, "copy"),
                    names[transfer.src],
                    names[transfer.dst],
                    transfer.size_bytes,
                    transfer.first_minute,
                    transfer.done if transfer.done >= 0 else "",
                )


def _decimal(value: Fraction) -> str:
    return f"{float(value):.6f}"
