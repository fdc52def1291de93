"""Helpers for the health checks of all features."""

import time

from meshpacs.common.ids import Micros
from meshpacs.common.phrases import phrase

CHECK_S = 2.0
"""Seconds that a health check may wait for the disk; the sum stays below a command's timeout."""

WEEKDAYS = (
    phrase("Monday"), phrase("Tuesday"), phrase("Wednesday"), phrase("Thursday"), phrase("Friday"),
    phrase("Saturday"), phrase("Sunday"),
)  # fmt: skip


def day_of(unix_us: Micros) -> str:
    """The weekday and date of a time."""
    year, month, day, _, _, _, weekday, *_ = time.localtime(unix_us // 1_000_000)
    template = "{weekday}, {year}-{month:02}-{day:02}"
    return phrase(template, weekday=WEEKDAYS[weekday], year=year, month=month, day=day)
