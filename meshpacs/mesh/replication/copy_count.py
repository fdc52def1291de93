"""How many clinics shall hold a study.

A study's *demand* is the number of distinct clinics that have opened or retrieved it, its holders
and its owner included. Each counts by the age of its latest use. The number of copies grows with
the square root of the demand: this minimises the expected size of a search (Cohen and Shenker,
"Replication strategies in unstructured peer-to-peer networks", 2002).
"""

import math
from collections import Counter
from collections.abc import Iterable

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_RETRIEVALS_PER_DAY
from meshpacs.common.structs import Frozen

DAY_S = 86_400

HALF_LIFE_DAYS = 14
"""Days after which a use counts half."""

KEPT_DAYS = 8 * HALF_LIFE_DAYS
"""Days after which a use is forgotten; it would count less than 0.4 %."""

PER_ROOT = 1.4
"""Copies per square root of the demand, rounded up. Two clinics never give a third copy (1.98),
three within a week always do (at least 2.17), and five within a day or two give a fourth."""

LOWER_BELOW = 0.7
"""Hysteresis: the number of copies falls only when this share of the lower number would do. Three
clinics keep the third copy for two to three weeks."""


class DailyLimit:
    """Limits the uses that each member reports per day, so that none can fill another's table."""

    def __init__(self) -> None:
        self._day = 0
        self._counts: Counter[NodeId] = Counter()

    def take(self, member: NodeId, day: int, count: int = 1) -> int:
        """Count up to `count` more uses on this day; return how many are within the limit."""
        if day != self._day:
            self._day = day
            self._counts.clear()
        taken = min(count, MAX_RETRIEVALS_PER_DAY - self._counts[member])
        self._counts[member] += taken
        return taken


class CopyPolicy(Frozen):
    """Minimum and maximum number of clinics that hold a study, its owner included."""

    least: int = 2
    most: int = 4


def demand(days_ago: Iterable[float]) -> float:
    """The demand for a study, from the age of each clinic's latest use."""
    return math.fsum(0.5 ** (max(0, age) / HALF_LIFE_DAYS) for age in days_ago)


def wanted_copies(policy: CopyPolicy, demand: float, present: int) -> int:
    """How many clinics shall hold a study; `present` is the number wanted until now."""
    exact = PER_ROOT * math.sqrt(demand)
    wanted = math.ceil(min(exact, demand))  # a study that one clinic uses needs no second copy
    if wanted < present and exact > LOWER_BELOW * (present - 1):
        wanted = present
    return max(policy.least, min(wanted, policy.most))
