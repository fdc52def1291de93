"""Helpers for the health checks of all features."""

import time

from meshpacs.common.ids import Micros

CHECK_S = 2.0
"""Seconds that a health check may wait for the disk; all together less than a command waits."""


def counted(number: int, one: str, many: str) -> str:
    """A number with its noun."""
    return f"{number} {one if number == 1 else many}"


def day_of(unix_us: Micros) -> str:
    """The weekday and date of a time."""
    return time.strftime("%A, %Y-%m-%d", time.localtime(unix_us // 1_000_000))
