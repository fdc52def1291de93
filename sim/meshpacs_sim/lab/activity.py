"""The times and origins of searches that follow the clinics' activity.

A clinic searches as it requests studies in `[copies]`: by its local hour and weekday, and only
while its node is on. All arithmetic is in integers, so every host computes the same times.
"""

from bisect import bisect_right
from itertools import accumulate

import numpy as np

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Micros
from meshpacs.mesh.replication.presence import WEEK
from meshpacs_sim.churn.models import HOUR
from meshpacs_sim.churn.schedule import Churn
from meshpacs_sim.replication.calendar import activity_at, local_clocks, usual_presence


class Activity:
    """The activity of a mesh in the first week of a run, which later weeks repeat."""

    def __init__(self, churn: Churn | None, size: int, seed: int) -> None:
        """Add up the activity of the clinics that are online in each hour.

        Raises:
            LocalFault: no clinic is ever online.
        """
        first_hour, zones = local_clocks(churn, size, seed)
        self._first_hours = first_hour + zones
        self._hourly = [
            int(activity_at(self._first_hours[online] + hour).sum())
            for hour, online in enumerate(usual_presence(churn, size, seed, WEEK))
        ]
        self._sums = [0, *accumulate(weight * HOUR for weight in self._hourly)]
        """The integral of the activity until each hour, and until the end of the week."""
        if not self._sums[-1]:
            raise LocalFault(
                'workload.timing is "activity", but no clinic is online for an hour in a week.',
                'Change the table churn, or use workload.timing = "constant".',
            )

    def time_of(self, *, start: Micros, elapsed: Micros) -> Micros:
        """The time of a query that a constant rate would send `elapsed` after `start`.

        Gaps shrink in busy hours and grow in quiet ones. A week keeps its number of queries.
        """
        weekly = self._sums[-1]
        weeks, hour = divmod(start // HOUR, WEEK)
        at_start = weeks * weekly + self._sums[hour] + start % HOUR * self._hourly[hour]
        weeks, rest = divmod(at_start + elapsed * weekly // (WEEK * HOUR), weekly)
        hour = bisect_right(self._sums, rest) - 1
        return (weeks * WEEK + hour) * HOUR + (rest - self._sums[hour]) // self._hourly[hour]

    def choose(self, *, when: Micros, bits: int) -> int:
        """Draw a clinic in proportion to its activity, with 64 random bits."""
        sums = np.cumsum(activity_at(self._first_hours + when // HOUR))
        return int(np.searchsorted(sums, bits * int(sums[-1]) >> 64, side="right"))
