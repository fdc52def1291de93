"""Output of commands: text that is safe in a terminal, progress, times, sizes.

Importing this file loads no heavy library, so that `--help` stays quick.
"""

import json
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from meshpacs.dataset.person_names import readable_names
from meshpacs.node.core.home import typable

if TYPE_CHECKING:
    from rich.console import Console
    from rich.text import Text


Json = dict[str, Any]

PIPED_COLUMNS = 160
"""Width of output that does not go to a terminal."""

LISTED = 20
"""Entries that `print_list` shows."""

LEVEL_COLOURS = {"fine": "green", "degraded": "yellow", "broken": "red"}


def console(*, to_stderr: bool = False) -> "Console":
    """Return a rich console for standard output or standard error."""
    from rich.console import Console

    stream = sys.stderr if to_stderr else sys.stdout
    width = None if stream.isatty() else PIPED_COLUMNS
    return Console(file=stream, width=width, highlight=False, emoji=False)


def safe(value: object) -> str:
    """Replace control characters: text from files and members cannot move the cursor or colour."""
    return "".join(c if c.isprintable() or c == "\n" else "\ufffd" for c in str(value))


def text(value: object, style: str = "") -> "Text":
    """Return safe text for a table, not interpreted as rich's markup."""
    from rich.text import Text

    return Text(safe(typable(str(value))), style=style)


def print_json(document: Json) -> None:
    """Print one document for programs."""
    click.echo(json.dumps(document, indent=2, ensure_ascii=False))


def print_list(lines: Sequence[str], *, err: bool = False) -> None:
    """Print the first lines of a list, and how many more there are."""
    for line in lines[:LISTED]:
        click.echo(f"  {safe(line)}", err=err)
    if len(lines) > LISTED:
        click.echo(f"  and {len(lines) - LISTED} more; --json shows all.", err=err)


@contextmanager
def progress_text(description: str, *, quiet: bool) -> Iterator[Callable[[str], None]]:
    """Show a text that can be changed on standard error, if that is a terminal."""
    if quiet or not sys.stderr.isatty():
        yield lambda _: None
        return
    from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

    columns = (SpinnerColumn(), TextColumn("{task.description}"), TimeElapsedColumn())
    with Progress(*columns, console=console(to_stderr=True), transient=True) as progress:
        task = progress.add_task(description, total=None)
        yield lambda changed: progress.update(task, description=changed)


@contextmanager
def if_interrupted(advice: Callable[[], str]) -> Iterator[None]:
    """Let the program say after Ctrl-C what was done, and how to go on."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        interrupt.add_note(safe(typable(advice())))
        raise


def clock(unix_us: int, *, now: datetime | None = None) -> str:
    """Write a time as 14:02, with the date if it is not today; 0 is `never`."""
    if not unix_us:
        return "never"
    then = datetime.fromtimestamp(unix_us / 1e6, UTC).astimezone()
    today = (now or datetime.now(UTC)).astimezone().date()
    return then.strftime("%H:%M" if then.date() == today else "%Y-%m-%d %H:%M")


def day(unix_us: int) -> str:
    """Write the day of a time as `Thursday, 2027-01-07`."""
    return datetime.fromtimestamp(unix_us / 1e6, UTC).astimezone().strftime("%A, %Y-%m-%d")


def milliseconds(micros: int | None) -> str:
    """Write microseconds as milliseconds, with a decimal below ten."""
    if micros is None:
        return "–"
    return f"{micros / 1000:.1f} ms" if micros < 10_000 else f"{micros / 1000:.0f} ms"


def duration(micros: int) -> str:
    """Write microseconds in their two largest units: `3 h 5 min`."""
    seconds = micros // 1_000_000
    if seconds < 60:
        return f"{seconds} s"
    if seconds < 3600:
        return f"{seconds // 60} min {seconds % 60} s"
    if seconds < 86_400:
        return f"{seconds // 3600} h {seconds % 3600 // 60} min"
    return f"{seconds // 86_400} d {seconds % 86_400 // 3600} h"


def size(count: int) -> str:
    """Write a number of bytes in the largest unit that fits, in powers of 1000."""
    amount = float(count)
    for unit in ("B", "kB", "MB", "GB"):
        if amount < 1000:
            return (
                f"{amount:.0f} {unit}" if unit == "B" or amount >= 100 else f"{amount:.1f} {unit}"
            )
        amount /= 1000
    return f"{amount:.1f} TB"


def person_name(value: str) -> str:
    """Write the first component group that is not empty as `family, given`."""
    return next(iter(readable_names(value)), "")


def plural(count: int, one: str, many: str = "") -> str:
    """Write a number with its noun: `1 study`, `3 studies`."""
    return f"{count} {one if count == 1 else many or one + 's'}"


@contextmanager
def errors_only() -> Iterator[None]:
    """Log only errors while a command runs a node's code; the command itself reports the rest."""
    import structlog

    from meshpacs.node.core.logs import set_up_logs

    before = structlog.get_config()
    set_up_logs("error", "console")
    try:
        yield
    finally:
        structlog.configure(**before)


def count_studies(count: int) -> str:
    return plural(count, "study", "studies")
