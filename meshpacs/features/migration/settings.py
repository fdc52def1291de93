"""`Settings`: the source of a migration, and when and how fast it is read.

A repeated command keeps the earlier settings. A source that allows few associations needs
`--parallel 1`.
"""

import time
from functools import lru_cache
from typing import Any
from urllib.parse import urlsplit

from meshpacs.common.addresses import is_ae_title
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_MIGRATION_PARALLEL
from meshpacs.common.structs import Frozen, replace
from meshpacs.typed.speed_limits import clean_limits, read_limits, speed_at
from meshpacs.typed.times import DAY_MINUTES
from meshpacs.typed.weekly_hours import Hours, clean_hours, read_hours

METHODS = ("auto", "move", "get")

STEP_MINUTES = 15
"""The precision of the expected time."""

WEEK_S = 7 * DAY_MINUTES * 60


class Settings(Frozen):
    """The settings of a migration, as the administrator has chosen them."""

    source: str = ""
    """The title of a listed AE, or the address of a DICOMweb service."""
    method: str = "auto"
    user: str = ""
    secret: str = ""
    """The password of the user; without one, a bearer token."""
    hours: tuple[str, ...] = ()
    speed: tuple[str, ...] = ()
    parallel: int = 3
    """Studies that are copied at the same time."""
    follow: bool = False
    release_new: bool = False
    """Studies that are copied from now on do not stay inside the clinic."""

    def __repr__(self) -> str:
        return f"Settings({self.source!r})"  # without the secret

    @property
    def is_web(self) -> bool:
        return "://" in self.source

    def changed(self, **typed: Any) -> "Settings":
        """These settings with other values, as a user has typed them."""
        for name, clean in (("hours", clean_hours), ("speed", clean_limits)):
            if name in typed:
                typed[name] = tuple(entry for text in typed[name] for entry in clean(text))
        return replace(self, **typed)

    def check(self) -> None:
        """Raise a `LocalFault` that names a wrong value."""
        if self.is_web:
            _check_address(self.source)
        elif not is_ae_title(self.source):
            raise LocalFault(
                "The source is neither an AE title nor a DICOMweb address.",
                "Write it like OLDPACS or https://pacs.example/dicom-web.",
            )
        elif self.user or self.secret:
            raise LocalFault("Only a DICOMweb address can have a user, a password or a token.")
        if self.method not in (METHODS[:1] if self.is_web else METHODS):
            raise LocalFault("The method can be move or get, and only for an AE.")
        if ":" in self.user or not (self.user + self.secret).isprintable():
            raise LocalFault(
                "The user name contains a colon, or the user name or password contains a control "
                "character."
            )
        if not self.user and not self.secret.isascii():
            raise LocalFault(
                "A token may contain only ASCII characters.", "A password needs a user."
            )
        if not 1 <= self.parallel <= MAX_MIGRATION_PARALLEL:
            raise LocalFault("1 to {limit} studies can be copied at a time.").format(
                limit=MAX_MIGRATION_PARALLEL
            )
        _read_hours(self.hours)
        read_limits(self.speed)

    def speed_at(self, unix_s: float) -> float:
        """The limit in bytes per second; infinity if there is none."""
        return speed_at(read_limits(self.speed), *_in_week(unix_s))

    def is_open(self, unix_s: float) -> bool:
        """Whether a time is within the hours."""
        at = _in_week(unix_s)
        return not self.hours or any(period.applies(*at) for period in _read_hours(self.hours))

    def seconds_for(self, size_bytes: float, bytes_s: float, now_s: float) -> float | None:
        """Seconds to copy `size_bytes` from now on, if the source sends `bytes_s`."""
        step_s = 60 * STEP_MINUTES
        speeds = [
            min(bytes_s, self.speed_at(now_s + at_s)) if self.is_open(now_s + at_s) else 0.0
            for at_s in range(0, WEEK_S, step_s)
        ]
        if not any(speeds):
            return None
        weeks, left = divmod(size_bytes, sum(speeds) * step_s)
        took_s = weeks * WEEK_S
        for speed in speeds:
            if left <= speed * step_s:
                return took_s + (left / speed if speed else 0)
            left -= speed * step_s
            took_s += step_s
        return took_s


def _in_week(unix_s: float) -> tuple[int, int]:
    local = time.localtime(unix_s)
    return local.tm_wday, 60 * local.tm_hour + local.tm_min


@lru_cache(maxsize=8)
def _read_hours(texts: tuple[str, ...]) -> tuple[Hours, ...]:
    return tuple(hours for text in texts for hours in read_hours(text))


def _check_address(address: str) -> None:
    """Check a source's address. No error quotes it, as it may contain a password."""
    if any(char in address for char in "@?#"):
        raise LocalFault(
            "The address must not contain a user, a password or parameters.",
            "Give the user separately.",
        )
    try:
        parts = urlsplit(address)
        (parts.hostname or "").encode("idna")
        is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        is_valid = False
    if not (is_valid and address.isascii() and address.isprintable()) or " " in address:
        raise LocalFault(
            "The source is neither an AE title nor a DICOMweb address.",
            "Write it like OLDPACS or https://pacs.example/dicom-web.",
        )
