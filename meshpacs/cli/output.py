"""Output of commands: text that is safe in a terminal, questions and progress.

Importing this file loads no heavy library, so that `--help` stays quick.
"""

import json
import os
import re
import shutil
import sys
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from io import UnsupportedOperation
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import click

from meshpacs.admin_client.wording import safe
from meshpacs.node.core.home import typable

if TYPE_CHECKING:
    from rich.console import Console
    from rich.text import Text

    from meshpacs.common.tally import Tally


Json = dict[str, Any]

PIPED_COLUMNS = 160
"""Width of output that does not go to a terminal."""

LISTED = 20
"""Maximum entries that `listed` shows."""

LEVEL_COLOURS = {"fine": "green", "degraded": "yellow", "broken": "red"}


_UNBROKEN = re.compile(r"`[^`]*`|meshpacs [a-z][^`]*$")
"""Matches commands in a text, which are never wrapped, so that they can be copied."""


class Line(NamedTuple):
    """A line of output that has a style, such as `bold red`, or goes to standard error."""

    text: str
    style: str = ""
    err: bool = False


class Block(Protocol):
    """Output that lays itself out: a `Table`."""

    def print(self) -> None: ...


Printable = str | Line | Block

Lines = Iterator[Printable]


def warning(words: str, style: str = "") -> Line:
    """Return a line for standard error."""
    return Line(words, style, err=True)


def print_lines(*lines: Printable, err: bool = False) -> None:
    """Print lines without control characters, and with `--home` in the commands that they name.

    Write a command that is to be typed at another clinic without backticks: it then stays as it is.
    """
    for item in lines:
        line = Line(item) if isinstance(item, str) else item
        if not isinstance(line, Line):
            line.print()
            continue
        stream = sys.stderr if err or line.err else sys.stdout
        words = safe(typable(line.text))
        if stream.isatty():
            words = "\n".join(map(_wrapped, words.split("\n")))
            if line.style and not os.environ.get("NO_COLOR"):
                colour = line.style.removeprefix("bold").strip() or None
                words = click.style(words, fg=colour, bold="bold" in line.style or None)
        click.echo(words, err=err or line.err)


def _wrapped(line: str) -> str:
    """Break a line at spaces to fit the terminal. UIDs and commands stay whole."""
    joined = _UNBROKEN.sub(lambda found: found[0].replace(" ", "\0"), line)
    return textwrap.fill(
        joined,
        shutil.get_terminal_size().columns,
        subsequent_indent=line.removesuffix(line.lstrip()),
        break_long_words=False,
        break_on_hyphens=False,
    ).replace("\0", " ")


def ask(question: str, *lines: Printable) -> None:
    """Show lines and a question on standard error. The command ends unless the answer is yes."""
    print_lines(*lines, err=True)
    click.confirm(safe(question), abort=True, err=True)


def can_ask() -> bool:
    """Whether a user would see a question and can answer it. No script may wait for one."""
    return sys.stdin.isatty() and sys.stderr.isatty() and not is_for_script()


def ask_secret(name: str, *, twice: bool = False, shown: bool = False) -> str:
    """Ask for a secret. A script gives it on standard input, in any encoding of a text file."""
    from meshpacs.common.text_files import encoding_of

    if sys.stdin.isatty():
        return str(click.prompt(name, hide_input=not shown, confirmation_prompt=twice, err=True))
    stdin: Any = sys.stdin
    with suppress(AttributeError, UnsupportedOperation):  # a line has been read already
        stdin.reconfigure(errors="surrogateescape")
        encoding = encoding_of(stdin.buffer.peek(8), "The input")
        if encoding != "utf-8":  # unmarked bytes are in the system's encoding
            stdin.reconfigure(encoding=encoding, errors="replace")
    return sys.stdin.readline().rstrip("\r\n")


def is_for_script() -> bool:
    """Whether the running command was given `--json`; it then shows no progress."""
    context = click.get_current_context(silent=True)
    return context is not None and bool(context.params.get("as_json"))


def console(*, to_stderr: bool = False) -> "Console":
    """Return a rich console for standard output or standard error."""
    from rich.console import Console

    stream = sys.stderr if to_stderr else sys.stdout
    width = None if stream.isatty() else PIPED_COLUMNS
    return Console(file=stream, width=width, highlight=False, emoji=False)


def text(value: object, style: str = "") -> "Text":
    """Return safe text for a table, not interpreted as rich's markup."""
    from rich.text import Text

    return Text(safe(typable(str(value))), style=style)


def print_json(document: Json, *, indent: int | None = 2) -> None:
    """Print one document for programs, with all control characters escaped."""
    encoded = json.dumps(document, indent=indent, ensure_ascii=False)
    click.echo(re.sub(r"[\x7f-\x9f]", lambda control: f"\\u{ord(control[0]):04x}", encoded))


def indented(lines: Iterable[str]) -> Iterator[str]:
    return (f"  {line}" for line in lines)


def notice_lines(notices: Iterable[Json]) -> Lines:
    """Yield notices under a heading that sets them apart from problems, and each remedy once.

    A finding which says itself that it needs no action is only for JSON.
    """
    from meshpacs.common.problems import NO_ACTION

    by_remedy: dict[str, list[str]] = {}
    for notice in notices:
        if notice["mend"] != NO_ACTION:
            by_remedy.setdefault(notice["mend"], []).append(notice["what"])
    if by_remedy:
        yield ""
        yield Line("Notices", "bold")
    # Those without a remedy come last, or they would seem to share the next one.
    for remedy in sorted(by_remedy, key=lambda remedy: not remedy):
        yield from indented(by_remedy[remedy])
        if remedy:
            yield textwrap.indent(remedy, "    ")


def listed(entries: Sequence[str], *, err: bool = False) -> Lines:
    """Yield the first entries of a list, and how many more there are."""
    for entry in entries[:LISTED]:
        yield Line(f"  {entry}", err=err)
    if len(entries) > LISTED:
        yield Line(f"  and {len(entries) - LISTED} more; --json shows all.", err=err)


def read_tally(document: Json) -> "Tally":
    import msgspec

    from meshpacs.common.tally import Tally

    return msgspec.convert(document, Tally)


def tally_lines(document: Json, verb: str) -> Lines:
    """Yield the closing count of a job from the JSON of its `Tally`. Faults are warnings."""
    tally = read_tally(document)
    yield Line(tally.summary(verb), "" if tally.complete else "red")
    for is_fault in (True, False):
        rows = [tally.describe(row) for row in tally.not_done if row.is_fault == is_fault]
        yield from listed(rows, err=is_fault)


@contextmanager
def progress_bar(description: str, *, of_bytes: bool = False) -> Iterator[Callable[..., None]]:
    """Show progress on standard error, if that is a terminal and `--json` is not given.

    It yields a function that takes `description`, `completed` and `total`. Until there is a total,
    the bar only shows that work is going on.
    """
    if is_for_script() or not sys.stderr.isatty():
        yield lambda **_: None
        return
    from rich import progress

    columns = [progress.BarColumn(20), progress.TextColumn("{task.description}", markup=False)]
    if of_bytes:
        columns += [progress.DownloadColumn(), progress.TransferSpeedColumn()]
    columns.append(progress.TimeElapsedColumn())
    with progress.Progress(*columns, console=console(to_stderr=True), transient=True) as bar:
        yield partial(bar.update, bar.add_task(description, total=None))


@contextmanager
def progress_text(description: str) -> Iterator[Callable[[str], None]]:
    """Show a `progress_bar` for work of unknown length, with a text that can be changed."""
    with progress_bar(description) as update:
        yield lambda changed: update(description=safe(changed))


@contextmanager
def progress_events(
    first: str, describe: Callable[[Json], str]
) -> Iterator[Callable[[Json], None]]:
    """Show the text `first`, and yield a function that shows each progress event of a stream."""
    with progress_text(first) as show:

        def report(event: Json) -> None:
            if event["event"] == "progress":
                show(describe(event) or first)

        yield report


@contextmanager
def if_interrupted(advice: Callable[[], str]) -> Iterator[None]:
    """If Ctrl-C interrupts the block, add `advice` about the work done and how to continue."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        interrupt.add_note(advice())
        raise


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
