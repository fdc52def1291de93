"""Times, counts and states as commands write them."""

from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Any

_LATEST_S = 2**33
"""A time that every platform can still write as a date."""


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


def coming_day(unix_us: int, *, now: datetime | None = None) -> str:
    """Write a time of the next six days as `Thu 07:00`, and any other as 2027-01-07."""
    then = datetime.fromtimestamp(min(unix_us / 1e6, _LATEST_S), UTC).astimezone()
    today = (now or datetime.now(UTC)).astimezone().date()
    is_near = today <= then.date() <= today + timedelta(days=6)
    return then.strftime("%a %H:%M" if is_near else "%Y-%m-%d")


def iso_day(date: str) -> str:
    """Write a DICOM date as 2027-01-07; any other text stays as it is."""
    return f"{date[:4]}-{date[4:6]}-{date[6:]}" if len(date) == 8 and date.isdecimal() else date


def milliseconds(micros: int | None) -> str:
    """Write microseconds as milliseconds, with a decimal below ten."""
    if micros is None:
        return "–"
    return f"{micros / 1000:.1f} ms" if micros < 10_000 else f"{micros / 1000:.0f} ms"


def plural(count: int, one: str, many: str = "") -> str:
    """Write a number with its noun: `1 study`, `3 studies`."""
    return f"{count} {one if count == 1 else many or one + 's'}"


def count_studies(count: int) -> str:
    return plural(count, "study", "studies")


@cache
def labels(section: str) -> dict[str, str]:
    """The page's English names of states and reasons, which commands use, too."""
    import tomllib

    file = Path(__file__).parents[1] / "web" / "page" / "text" / "en" / f"{section}.toml"
    return tomllib.loads(file.read_text("utf-8"))


def verdict_words(member: dict[str, Any]) -> tuple[str, str]:
    """The verdict on a member, and its colour."""
    fine = "green" if member["verdict"] in ("online", "relayed") else ""
    colour = fine if member["finding"]["level"] == "fine" else "red"
    return labels("verdicts")[member["verdict"]], colour


def safe(value: object) -> str:
    """Replace control characters, so that untrusted text cannot move the cursor or change colours.

    Such text comes from files or from other members.
    """
    return "".join(c if c.isprintable() or c == "\n" else "\ufffd" for c in str(value))
