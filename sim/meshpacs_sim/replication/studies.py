"""The studies that each clinic receives, and the requests for them.

Studies are numbered in the order of time, then of clinics.
"""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from meshpacs.common.errors import LocalFault
from meshpacs_sim.replication.calendar import Calendar
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.visits import NO_PRIOR, latest_priors
from meshpacs_sim.simulation.distributions import popularity
from meshpacs_sim.strategies.strategy import Bools, Int64s

Int16s = npt.NDArray[np.int16]

DAY = 24

TOTALS = (
    "studies",
    *(f"{what}_{kind}" for kind in ("all", "rare", "popular") for what in ("requests", "served")),
    *("disks_lost", "disks_with_losses", "studies_lost", "studies_lost_before_copy"),
    *(f"copies_{what}" for what in ("made", "needless", "removed", "held", "cached")),
    *("fullest", "copy_days", "copies_moved", "most_moves"),
    *("requests_latest", "served_latest"),
)
"""Results of a simulation of copies. docs/simulator.md explains them."""

Progress = Callable[[int, int], None]
"""A progress callback, which receives the numbers of simulated days and of all days."""


def count_lost_disk(totals: dict[str, int], lost: int, copied: int) -> None:
    """Count a lost disk that had the last copy of `lost` studies.

    `copied` of these studies once had another copy.
    """
    totals["studies_lost"] += copied
    totals["studies_lost_before_copy"] += lost - copied
    totals["disks_lost"] += 1
    if copied > 0:
        totals["disks_with_losses"] += 1


class Requests(NamedTuple):
    """The requests of one hour, as arrays of the same length."""

    clinics: Int64s
    """The clinic of each request."""
    studies: Int64s


class Studies:
    """All studies of a simulation."""

    def __init__(self, table: CopiesTable, calendar: Calendar, seed: int) -> None:
        """Draw when each clinic receives its studies.

        Raises:
            LocalFault: there is no study before the searches.
        """
        self._table = table
        self._seed = seed
        self._random = np.random.Generator(np.random.PCG64(seed))
        self._made = _counts(calendar, table.studies_a_day)
        """Shape (hours + 1, clinics): studies that each clinic has received before each hour."""
        self._asked = _counts(calendar, table.requests_a_day)
        by_hour = np.diff(self._made, axis=0)
        self.starts = np.concatenate(([0], np.cumsum(by_hour.sum(axis=1))))
        """The number of studies before each hour."""
        if not self.starts[calendar.start]:
            raise LocalFault(
                f"No clinic is online in the {table.days} days before the searches.",
                "Raise copies.days, or change the table churn.",
            )
        clinics = np.tile(np.arange(by_hour.shape[1], dtype=np.int16), len(by_hour))
        self.origins: Int16s = np.repeat(clinics, by_hour.ravel())
        """The owner of each study."""
        self._by_clinic = np.argsort(self.origins, kind="stable").astype(np.int32)
        self._first = np.concatenate(([0], np.cumsum(self._made[-1])))
        self._rate_sums = np.cumsum(request_rates(table, len(self), seed))
        self._priors: Int64s | None = None
        if table.demand == "visits":
            self._priors = latest_priors(table, self.origins, self.starts, calendar.joins, seed)

    def __len__(self) -> int:
        return len(self.origins)

    def is_popular(self, studies: Int64s) -> Bools:
        """A mask that marks the popular ones among these studies. With visits there are none."""
        if self._priors is not None:
            return np.zeros(len(studies), np.bool_)
        popular: Bools = studies % self._table.popular_one_in == 0
        return popular

    def requests(self, hour: int) -> Requests:
        """Draw the requests of an hour, for studies that were received before it."""
        return self._lookups(hour) if self._priors is None else self._visits(hour, self._priors)

    def _visits(self, hour: int, priors: Int64s) -> Requests:
        studies = np.arange(*self.starts[hour : hour + 2])
        clinics = self.origins[studies].astype(np.int64)
        opened = []
        for _ in range(self._table.priors):
            has_prior = priors[studies] != NO_PRIOR
            clinics = clinics[has_prior]
            studies = priors[studies[has_prior]]
            opened.append((clinics, studies))
        return Requests(*np.concatenate(opened, axis=1))

    def _lookups(self, hour: int) -> Requests:
        counts = self._asked[hour + 1] - self._asked[hour]
        clinics = np.repeat(np.arange(len(counts)), counts)
        makers = clinics.copy()
        table = self._table
        count = len(clinics)
        elsewhere = self._random.random(count) * 100 < table.elsewhere_percent
        others = self._random.integers(1, len(counts), count)
        makers[elsewhere] = (clinics + others)[elsewhere] % len(counts)
        latest = _latest(self._random, self._made[hour][makers])
        studies = self._by_clinic[self._first[makers] + latest]
        popular_made = -(-self.starts[hour] // table.popular_one_in)
        popular = elsewhere & (self._random.random(count) * 100 < table.popular_percent)
        latest_popular = _latest(self._random, np.full(count, popular_made))
        studies = np.where(popular, latest_popular * table.popular_one_in, studies)
        exists = np.where(popular, latest_popular, latest) >= 0
        if table.zipf and (made := self.starts[hour]):
            drawn = self._random.random(count) * self._rate_sums[made - 1]
            studies = np.where(elsewhere, np.searchsorted(self._rate_sums, drawn), studies)
            exists |= elsewhere
        return Requests(clinics[exists], studies[exists].astype(np.int64))

    def kinds(self, requests: Requests, hour: int) -> dict[str, Bools]:
        """Masks of the requests that count in the totals `all`, `rare`, `popular` and `latest`."""
        clinics, studies = requests
        popular = self.is_popular(studies)
        old = studies < self.starts[hour - DAY]
        elsewhere = old & (self.origins[studies] != clinics)
        kinds = {"all": old, "rare": elsewhere & ~popular, "popular": elsewhere & popular}
        if self._priors is not None:
            latest = self._priors[self.starts[hour] : self.starts[hour + 1]]
            kinds["latest"] = elsewhere & np.isin(studies, latest)
        return kinds

    def searched(self, count: int, hour: int) -> Int64s:
        """The studies that are searched for in an hour: older than a day, rare and popular in turn.

        The rare ones are as old as the popular ones. Simply taking the latest studies would favour
        the clinics that were online last, whose studies are found more often.
        """
        random = np.random.Generator(np.random.PCG64((self._seed, hour)))
        every = self._table.popular_one_in
        made = int(self.starts[hour - DAY] or self.starts[hour])
        studies = _latest(random, np.full(count, -(-made // every))) * every
        rare = studies[::2]
        low = np.maximum(0, rare - every // 2)
        high = np.minimum(made, rare + every // 2 + 1)
        drawn = random.integers(low, np.maximum(low + 1, high - 1))
        studies[::2] = np.minimum(drawn + (drawn >= rare), made - 1)
        return studies


def request_rates(table: CopiesTable, count: int, seed: int) -> npt.NDArray[np.float64]:
    """The relative rate at which other clinics request each of `count` studies.

    If the result is shorter than `count`, its pattern repeats.
    """
    share = table.popular_percent / 100
    every = table.popular_one_in
    if not table.zipf:
        return np.array([share] + [(1 - share) / (every - 1)] * (every - 1))
    lots = np.random.Generator(np.random.PCG64((seed, 1))).random(count)
    ranks = np.argsort(np.lexsort((lots, np.arange(count) % every > 0)))
    return np.diff(np.array((0, *popularity(count, round(100 * table.zipf))), np.float64))[ranks]


def _latest(random: np.random.Generator, made: Int64s) -> Int64s:
    """Choose one of `made` studies, the n-th latest about n times less often than the latest.

    First a power of two is drawn, then a number between it and the next one. The result counts
    from the oldest, 0; it is -1 if there is none.
    """
    exponents = np.frexp(made.astype(np.float64))[1]  # 2^exponent > made
    powers = 1 << random.integers(0, np.maximum(1, exponents))
    back = powers + random.integers(0, powers)
    return np.where(made > 0, made - 1 - (back - 1) % np.maximum(1, made), -1)


def _counts(calendar: Calendar, a_day: int) -> Int64s:
    """Shape (hours + 1, clinics): running sums of events that follow each clinic's activity.

    In the days before the searches, each member that is ever open has exactly `a_day` on average.
    """
    before = np.cumsum(calendar.activity[: calendar.start], axis=0, dtype=np.int64)
    before = before * (a_day * calendar.member_days) // np.maximum(1, before[-1])
    during = np.cumsum(calendar.activity[calendar.start :], axis=0, dtype=np.int64)
    during = before[-1] + during * a_day // max(1, calendar.daily_activity)
    return np.concatenate((np.zeros((1, before.shape[1]), np.int64), before, during))
