"""Keeps the threads of a test process on one processor, while other test processes use the rest.

Nodes hand thousands of small jobs to threads. Only one thread has the GIL, so a second processor
gains them little, and waking a thread there costs more than the job.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress


@contextmanager
def one_processor() -> Iterator[None]:
    """Pin all threads, if this is a worker of pytest-xdist on Linux."""
    worker = os.environ.get("PYTEST_XDIST_WORKER")
    if sys.platform != "linux" or worker is None:
        yield
        return
    allowed = sorted(os.sched_getaffinity(0))
    _allow([allowed[int(worker.removeprefix("gw")) % len(allowed)]])
    try:
        yield
    finally:
        _allow(allowed)


def _allow(processors: list[int]) -> None:
    for thread in os.listdir("/proc/self/task"):  # noqa: PTH208
        with suppress(ProcessLookupError):  # it has ended
            os.sched_setaffinity(int(thread), processors)
