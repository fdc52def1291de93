"""Reports the progress of a fetch to a function such as `tqdm`."""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Protocol

from meshpacs.admin_client.transport import Json


class Progress(Protocol):
    """Passes on the steps of a work, and shows how many of `total` are done."""

    def __call__(self, steps: Iterable[int], /, *, total: int) -> Iterable[object]: ...


def follow_fetch(events: Iterator[Json], progress: Progress) -> Json:
    """Give `progress` a step for each instance as it arrives; return the fetch's last event."""
    last = next(event for event in events if _total(event) or event["event"] == "fetched")
    total = _total(last)

    def arrivals() -> Iterator[int]:
        nonlocal last
        reported = 0
        for event in chain([last], events):
            last = event
            arrived = min(event["instances"], total)
            yield from range(reported, arrived)
            reported = max(reported, arrived)

    steps = arrivals()
    for _ in chain(progress(steps, total=total), steps):  # `progress` may stop before the end
        pass
    return last


def _total(event: Json) -> int:
    """The number of instances of a fetch; 0 while no holder has listed them."""
    return int(event["instances" if event["event"] == "fetched" else "instances_total"])
