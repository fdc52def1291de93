"""Common parts of several commands: arguments, options, and the display of progress."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from meshpacs_sim.table_files import writing

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

scenario_file: Decorator = click.argument(
    "scenario", type=click.Path(path_type=Path), metavar="FILE_OR_EXAMPLE"
)

results: Decorator = click.argument(
    "results", type=click.Path(path_type=Path, file_okay=False), metavar="RESULTS"
)


def out(text: str, *, is_file: bool = False, default: Path | None = None) -> Decorator:
    """The option `--out`, for a folder or a file."""
    path = click.Path(path_type=Path, file_okay=is_file, dir_okay=not is_file)
    return click.option("--out", type=path, default=default, show_default=True, help=text)


form: Decorator = click.option(
    "--format",
    "form",
    type=click.Choice(["parquet", "csv"]),
    default="parquet",
    show_default=True,
    help="Format of the tables.",
)


def copy_example(example: Path, file: Path, next_command: str) -> None:
    """Copy an example to a file that does not exist yet, and print what to do next.

    Raises:
        LocalFault: the file exists, or cannot be written.
    """
    text = example.read_text(encoding="utf-8")
    with writing(file, "Name another file."), file.open("x", encoding="utf-8") as opened:
        opened.write(text)
    click.echo(f"{file}: edit it, then run `meshpacs-sim {next_command} {file}`")


LINE_INTERVAL_S = 10.0
"""Time between two lines of progress where there is no terminal."""

BAR_INTERVAL_S = 0.2
"""Time between two updates of the progress bar."""

BAR_WIDTH = 24


class ProgressDisplay:
    """Prints progress and the remaining time: a bar on a terminal, else a line now and then."""

    def __init__(self, noun: str) -> None:
        """`noun` names the counted items, in the plural."""
        self._noun = noun
        self._started = self._printed = time.monotonic()
        self._before: int | None = None
        self._timed_from = 0
        self._has_terminal = sys.stderr.isatty()

    def __call__(self, done: int, total: int, before: int = 0) -> None:
        """Update the display.

        `before` is how many of the `done` items were already finished when this command started.
        """
        now = time.monotonic()
        is_first = self._before is None
        if self._before is None:
            self._before = before
            if before:
                click.echo(f"{before} of {total} {self._noun} were there", err=True)
        if done > self._before and not self._timed_from:
            self._started = now
            self._timed_from = done  # the first items include compilation
        finished = done == total
        interval = BAR_INTERVAL_S if self._has_terminal else LINE_INTERVAL_S
        is_due = now - self._printed >= interval or (is_first and not done)
        if not is_due and not (finished and self._has_terminal):
            return
        self._printed = now
        text = f"{done:,} of {total:,} {self._noun}"
        if 0 < self._timed_from < done and not finished:
            per_item = (now - self._started) / (done - self._timed_from)
            text += f", {duration(per_item * (total - done))} left"
        if self._has_terminal:
            full = done * BAR_WIDTH // total
            bar = "#" * full + "." * (BAR_WIDTH - full)
            click.echo(f"\r\x1b[K[{bar}] {text}", err=True, nl=False)
        else:
            click.echo(text, err=True)

    def clear(self) -> None:
        """Remove the bar."""
        if self._has_terminal:
            click.echo("\r\x1b[K", err=True, nl=False)


@contextmanager
def progress_of(noun: str) -> Iterator[ProgressDisplay]:
    """Display progress, and remove the bar at the end."""
    display = ProgressDisplay(noun)
    try:
        yield display
    finally:
        display.clear()


def duration(seconds: float) -> str:
    """A duration in seconds, minutes or hours."""
    if seconds < 90:
        return f"{seconds:.0f} s"
    if seconds < 5400:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3600:.1f} h"
