"""The system's clock, for all layers that may read one."""

import time

from meshpacs.common.ids import Micros


def wall_us() -> Micros:
    """Return the Unix time in microseconds."""
    return time.time_ns() // 1000
