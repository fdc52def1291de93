"""Callbacks for options that take a list, date, time, rate or modality.

The command gets the normalised value, and tells the user if that differs from the typed one.
Readers that need msgspec are imported late, so that `--help` stays quick.
"""

from collections.abc import Callable
from datetime import date
from typing import Any, NamedTuple

import click

from meshpacs.cli.output import print_lines, warning
from meshpacs.common.errors import LocalFault
from meshpacs.typed import days, lists, modalities, numbers, times

Clean = str | tuple[str, ...]


class Reader(NamedTuple):
    """The `callback` of an option or argument.

    For a repeated option, it returns the entries of all its values together.
    """

    read: Callable[[str], Clean]
    unit: str = ""
    """The unit of a number, for the message that says how it was read."""

    def __call__(self, ctx: click.Context, option: click.Parameter, value: Any) -> Any:
        if isinstance(value, tuple):
            return tuple(
                entry for text in value for entry in _entries(self.read_one(ctx, option, text))
            )
        return value and self.read_one(ctx, option, value)

    def read_one(self, ctx: click.Context, option: click.Parameter, text: str) -> Clean:
        try:
            # An empty list stays an entry: `--series ""` must not come to mean all series.
            clean = self.read(text) or text
        except LocalFault as fault:
            raise click.BadParameter(str(fault)) from None
        name = option.opts[0] if isinstance(option, click.Option) else ""
        shown = f"{clean} {self.unit}" if self.unit and clean != text.strip() else clean
        ctx.meta.setdefault(__name__, []).append((name, text, shown))
        return clean


def say_readings() -> None:
    """Tell the user which values the callbacks have rewritten.

    The callbacks cannot print this themselves, because the command may be restarted as another user
    and run them again.
    """
    for reading in click.get_current_context().meta.pop(__name__, ()):
        say_reading(*reading)


def say_reading(name: str, typed: str, clean: Clean) -> None:
    """Say on standard error how a value was read, unless only its case or spaces differ."""
    entries = _entries(clean)
    if [entry.casefold().split() for entry in entries] != [typed.casefold().split()]:
        read = " and ".join(map(repr, entries))
        line = " ".join(filter(None, ("Read", name, f"{typed!r} as {read}.")))
        print_lines(warning(line.replace("\\\\", "\\")))  # `repr` doubles the backslashes of DICOM


def _entries(clean: Clean) -> tuple[str, ...]:
    return (clean,) if isinstance(clean, str) else clean


def _hours(text: str) -> Clean:
    from meshpacs.typed.weekly_hours import clean_hours

    return clean_hours(text)


def _speed(text: str) -> Clean:
    from meshpacs.typed.speed_limits import clean_limits

    return clean_limits(text)


def _key(word: str, *, for_ae: bool = False) -> str:
    from meshpacs.query.parser import clean_key

    return clean_key(word, today(), for_ae=for_ae)


def amount(_ctx: click.Context, _option: click.Parameter, text: str | None) -> float | None:
    """The `callback` of an option that takes a non-negative number, with or without decimals."""
    try:
        return None if text is None else click.FloatRange(0)(numbers.read_number(text))
    except LocalFault as fault:
        raise click.BadParameter(str(fault)) from None
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a number.") from None


def age(ctx: click.Context, option: click.Parameter, text: str | None) -> int | None:
    """The `callback` of an option that takes an age, as days."""
    reader = Reader(lambda text: str(days.read_age(text, today())), "days")
    return None if text is None else int(str(reader.read_one(ctx, option, text)))


def gigabytes(ctx: click.Context, option: click.Parameter, text: str | None) -> float | None:
    """The `callback` of an option that takes a size, as GB."""
    reader = Reader(lambda text: f"{numbers.read_gigabytes(text):.12g}", "GB")
    return None if text is None else float(str(reader.read_one(ctx, option, text)))


def read_query(text: str) -> str:
    """Read a text query that a command has joined from its arguments."""
    from meshpacs.query.typed_text import clean_text

    say_reading("", text, clean := text and clean_text(text))
    return clean


def today() -> date:
    return date.today()  # noqa: DTZ011 - the local day


LIST = Reader(lists.read_list)
WORDS = Reader(lists.read_words)
"""The reader for a list whose entries have no spaces."""
DAY = Reader(lambda text: str(days.read_day(text, today())))
DAY_AHEAD = Reader(lambda text: str(days.read_day(text, today(), ahead=True)))
BIRTH_DATE = Reader(lambda text: str(days.read_birth_day(text, today())))
TIME = Reader(times.read_time)
DURATION = Reader(times.read_duration)
HOURS = Reader(_hours)
SPEED = Reader(_speed)
MODALITY = Reader(modalities.read_modality)
KEYS = Reader(_key)
"""The reader for `KEY=VALUE` arguments of a query; other words stay unchanged."""
AE_KEYS = Reader(lambda word: _key(word, for_ae=True))
"""Like `KEYS`, for a query to another AE."""
