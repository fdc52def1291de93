"""The page's texts in several languages.

`text/` has a catalogue for each language: a folder with a file for each section. A text that
depends on a number has the forms `one` and `other`, and may have `two`.
"""

import re
import tomllib
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import cache
from pathlib import Path

from meshpacs.common import quantities
from meshpacs.common.structs import Frozen

FOLDER = Path(__file__).parent / "text"

DEFAULT = "en"

GROUPS = {"en": ",", "de": "."}
"""The thousands separator."""

POINTS = {"en": ".", "de": ","}
"""The decimal point."""

DAYS = {"en": "{0}-{1}-{2}", "de": "{2}.{1}.{0}"}
"""The format of a date, from year, month and day."""

_FORMS: Mapping[object, str] = {1: "one", 2: "two"}

_AGES = {"min": "mesh.minutes_ago", "h": "mesh.hours_ago", "d": "mesh.days_ago"}

_DATE = re.compile(r"(\d{4})[-.]?(\d{2})[-.]?(\d{2})")
_TIME = re.compile(r"(\d\d):?(\d\d)?")


class Texts(Frozen):
    """The texts of one language. They are plain text, not HTML."""

    language: str
    _texts: Mapping[str, Mapping[str, str | Mapping[str, str]]]

    def __call__(self, key: str, **values: object) -> str:
        """The text `section.name` with its values filled in. `n` chooses singular or plural."""
        section, _, name = key.partition(".")
        text = self._texts[section][name]
        if not isinstance(text, str):
            text = text.get(_FORMS.get(values["n"], "other"), text["other"])
        for placeholder, value in values.items():
            if isinstance(value, int):
                values[placeholder] = self.number(value)
        return text.format_map(values)

    def event(self, name: str, fields: Mapping[str, object], user: str) -> str:
        """The text of an event in the history.

        A value that an older release did not store is shown as `?`.
        """
        known = self._texts["events"][name]
        wanted = dict.fromkeys(re.findall(r"{(\w+)}", str(known)), "?")
        values = wanted | dict(fields) | {"n": fields.get("instances")}
        text = self(f"events.{name}", **values)
        return self("mesh.event_by", event=text, user=user) if user else text

    def section(self, name: str) -> Mapping[str, str | Mapping[str, str]]:
        """All texts of a section, for a script."""
        return self._texts[name]

    def number(self, value: int) -> str:
        """A whole number with groups of three digits."""
        return f"{value:,}".replace(",", GROUPS[self.language])

    def decimal(self, value: float) -> str:
        """A number with one decimal place."""
        return f"{value:.1f}".replace(".", POINTS[self.language])

    def size(self, count: int) -> str:
        """A number of bytes in the largest unit that fits, in powers of 1000."""
        return quantities.size(count).replace(".", POINTS[self.language])

    def moment(self, unix_us: int) -> str:
        """A time by this host's clock, with the day if it is not today."""
        if not unix_us:
            return self("layout.never")
        then = datetime.fromtimestamp(unix_us / 1e6, UTC).astimezone()
        time = then.strftime("%H:%M")
        today = datetime.now(UTC).astimezone().date()
        return time if then.date() == today else f"{self.day_of(unix_us)}, {time}"

    def day_of(self, unix_us: int) -> str:
        """The day of a time by this host's clock."""
        return self.day(datetime.fromtimestamp(unix_us / 1e6, UTC).astimezone().strftime("%Y%m%d"))

    def age(self, unix_us: int, *, now_us: int) -> str:
        """How long ago a time was, in minutes, hours or days; 0 is `never`."""
        if not unix_us:
            return self("layout.never")
        count, unit = quantities.in_one_unit((now_us - unix_us) // 60_000_000)
        return self(_AGES[unit], n=count) if count > 0 else self("mesh.just_now")

    def day(self, date: str) -> str:
        """Format a DICOM date (YYYYMMDD, or with separators). Any other text is left unchanged."""
        found = _DATE.fullmatch(date.strip())
        return DAYS[self.language].format(*found.groups()) if found else date

    def clock(self, time: str) -> str:
        """Format a DICOM time as HH:MM; empty if the text is not a time."""
        found = _TIME.match(time.strip())
        return f"{found[1]}:{found[2] or '00'}" if found else ""

    def day_time(self, date: str, time: str) -> str:
        """A DICOM date, and the time if there is one."""
        return f"{self.day(date)} {self.clock(time)}".strip()


@cache
def texts_in(language: str) -> Texts:
    """The texts of a language that has a catalogue."""
    files = sorted((FOLDER / language).glob("*.toml"))
    return Texts(language, {file.stem: tomllib.loads(file.read_text("utf-8")) for file in files})


@cache
def languages() -> tuple[str, ...]:
    """The languages that have a catalogue."""
    return tuple(sorted(folder.name for folder in FOLDER.iterdir() if folder.is_dir()))


def preferred_language(chosen: str, accepted: str) -> str:
    """The language that a user has chosen, else the first known one of Accept-Language."""
    known = languages()
    for choice in [chosen, *accepted.split(",")]:
        language = choice.partition(";")[0].strip().lower().partition("-")[0]
        if language in known:
            return language
    return DEFAULT
