"""The health of all clinics, as `health --all` and `peers --all` print it."""

import re
import time
from collections.abc import Iterator

from meshpacs.cli.output import LEVEL_COLOURS, Json, Line, Lines, text
from meshpacs.cli.tables import Table
from meshpacs.common.quantities import in_one_unit, size
from meshpacs.node.core.home import typable

COLUMNS = 100


def clinics_lines(view: Json) -> Lines:
    """Yield a line for each clinic, then all problems with their remedies."""
    yield clinics_table(view)
    yield from own_problem_lines(view)
    yield from other_problem_lines(view)


def clinics_table(view: Json) -> Table:
    """A row for each clinic. One without a current report shows its last one, with its age."""
    figures = "Free", "Full on", "Backup", "No 2nd\ncopy", "Last\nreceived"
    table = Table(
        "Clinic", "Health", "Problems", "Version", *figures, right=figures, max_width=COLUMNS
    )
    for clinic in view["clinics"]:
        level = clinic["level"]
        problems = ", ".join(kind["label"] for kind in clinic["kinds"])
        is_off = clinic["state"] == "off"
        health = text(level, LEVEL_COLOURS[level]) if level else text("unknown", "yellow")
        if level is None and clinic["last_level"]:
            last = f"{_age(clinic['reported_us'])} ago: {problems or 'fine'}"
            problems = last if is_off else f"{clinic['summary']}; {last}"
            health = text("off") if is_off else health
        elif level is None:
            problems = clinic["summary"]
        cells = _figures(clinic) if clinic["last_level"] else [""] * len(figures)
        table.add_row(clinic["name"], health, problems, clinic["version"], *cells)
    return table


def _figures(clinic: Json) -> list[str]:
    free = clinic["disk_free_bytes"]
    full_us = clinic["disk_full_us"]
    only = clinic["only_there"]
    return [
        "unknown" if free is None else size(free),
        time.strftime("%Y-%m-%d", time.localtime(full_us / 1e6)) if full_us else "–",
        _age(clinic["backup_us"]),
        "all" if only is None else str(only),
        _age(clinic["last_image_us"]),
    ]


def _age(unix_us: int) -> str:
    if not unix_us:
        return "never"
    count, unit = in_one_unit(max(0, int(time.time() - unix_us / 1e6) // 60))
    return f"{count} {unit}"


def own_problem_lines(view: Json) -> Iterator[Line]:
    """Yield the problems that this node finds itself, with their remedies."""
    for problem in view["own_troubles"]:
        what = f"{view['clinics'][0]['name']} (here): {problem['what']}"
        yield from _wrapped(what, LEVEL_COLOURS[problem["level"]])
        if problem["mend"]:
            yield from _wrapped(f"  {problem['mend']}")


def other_problem_lines(view: Json) -> Iterator[Line]:
    """Yield the problems that other clinics report, and why some are unknown."""
    for problem in view["troubles"]:
        yield from _wrapped(problem["what"], LEVEL_COLOURS[problem["level"]])
        # A command in backticks would get the `--home` of this node.
        yield from (Line(line.text.replace("`", "'")) for line in _wrapped(f"  {problem['mend']}"))
    for note in view["notes"]:
        yield from _wrapped(note["what"])
        yield from _wrapped(f"  {note['mend']}")


def _wrapped(words: str, style: str = "") -> Iterator[Line]:
    """Break a text into lines of `COLUMNS`, but never within a command."""
    line = ""
    for word in re.findall(r"\s*(?:`[^`]*`|\S)+", words):
        if line and len(typable(line + word)) > COLUMNS:
            yield Line(line, style)
            line = "   "
        line += word
    yield Line(line, style)
