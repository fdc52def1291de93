"""When each clinic is online: its usual hours, less holidays, vacations, outages and lost disks.

Everything is decided for whole hours. The first two weeks only serve to learn the usual hours. Then
come the days of `[copies]`, and then the searches, in which only churn and crashes count.
"""

from dataclasses import replace
from math import ceil
from typing import NamedTuple

import numpy as np

from meshpacs_sim.churn.models import HOUR, MONDAY_US, OfficeHours
from meshpacs_sim.churn.schedule import Churn, schedule
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.strategies.strategy import Bools, Int64s
from meshpacs_sim.workload.clinics import OFFICE, WEEK

LEARNING_DAYS = 14

YEAR_DAYS = 365


class Absence(NamedTuple):
    """A clinic is away from `start` until before `end`, in hours from the beginning."""

    start: int
    end: int
    clinic: int


class Calendar:
    """The presence of all clinics in each hour."""

    def __init__(
        self,
        table: CopiesTable,
        churn: Churn | None,
        size: int,
        seed: int,
        search_hours: int = 0,
        search_churn: Churn | None = None,
    ) -> None:
        """Draw all absences. During the searches `search_churn` replaces `churn`."""
        self.start = 24 * (LEARNING_DAYS + table.days)
        """The hour in which the searches begin: time 0 of the scenario."""
        self.hours = self.start + search_hours
        start_hour, zones = local_clocks(churn, size, seed)
        self.first_hour = start_hour - self.start
        """The first hour, in hours since 1970."""
        earlier = churn
        if isinstance(churn, OfficeHours):
            earlier = replace(churn, epoch_us=churn.epoch_us - self.start * HOUR)
        self.online = usual_presence(earlier, size, seed, self.start)
        """Shape (hours, clinics): whether each clinic is online in each hour."""
        self._random = np.random.Generator(np.random.PCG64(seed))
        closing: Bools = np.logical_not(self.online.all(axis=0))
        self.joins = np.zeros(size, np.int64)
        """The hour in which each clinic becomes a member: its first usual one from its day on."""
        self.member_days = np.full(size, table.days)
        """The number of days before the searches on which each clinic is a member."""
        for clinic, day in enumerate(table.join_days[:size]):
            if day:
                hours = range(24 * (LEARNING_DAYS + day), self.start)
                self.joins[clinic] = next(
                    (at for at in hours if self.online[at, clinic]), hours[-1]
                )
                self.member_days[clinic] -= day
        self._remove_holidays(table, zones, closing)
        self.announced = self._remove_vacations(table, closing)
        self.outages = self._absences(table.outages, table.outage_hours, size)
        for outage in self.outages:
            self.online[outage.start : outage.end, outage.clinic] = False
        share = table.lost_disks_percent / 100
        self.losses = [
            loss._replace(end=min(loss.end, self.start))
            for loss in self._absences(1, 24 * table.replaced_days + 1, size)
            if self._random.random() < share and loss.start > self.joins[loss.clinic]
        ]
        """The absences caused by lost disks. At the end of each, the clinic is back."""
        for loss in self.losses:
            self.online[loss.start : loss.end, loss.clinic] = False
        shuffled = self._random.permutation(np.flatnonzero(closing)).tolist()
        self.hard_off = set(shuffled[: ceil(len(shuffled) * table.hard_off_percent / 100)])
        """The clinics whose nodes never stop cleanly."""
        for day_off in self._absences(table.days_off, 24, size):
            if closing[day_off.clinic]:
                midnight = (
                    day_off.start - (self.first_hour + day_off.start + zones[day_off.clinic]) % 24
                )
                self.online[midnight : midnight + 24, day_off.clinic] = False
        self.online = np.concatenate(
            (self.online, usual_presence(search_churn or churn, size, seed, search_hours))
        )
        local_hours = self.first_hour + np.arange(self.hours)[:, None] + zones
        self.activity = activity_at(local_hours) * self.online
        """Shape (hours, clinics): how many patients come, in any unit."""
        self.daily_activity = int(self.activity[: 24 * LEARNING_DAYS].sum()) // (
            LEARNING_DAYS * size
        )
        """The activity of an average clinic on an average day."""
        self.activity[: 24 * LEARNING_DAYS] = 0
        for clinic in np.flatnonzero(self.joins).tolist():
            hour = self.joins[clinic]
            self.online[hour, clinic] = True  # even on a holiday
            self.online[:hour, clinic] = False
            self.activity[:hour, clinic] = 0

    def _remove_holidays(self, table: CopiesTable, zones: Int64s, closing: Bools) -> None:
        days = self.start // 24
        count = round(table.holidays * days / YEAR_DAYS)
        for zone in np.unique(zones):
            clinics = np.flatnonzero(closing & (zones == zone))
            for day in self._random.choice(days, min(days, count), replace=False):
                # A day in that zone.
                start = int(day) * 24 - (self.first_hour + int(zone)) % 24
                self.online[max(0, start) : max(0, start + 24), clinics] = False

    def _remove_vacations(self, table: CopiesTable, closing: Bools) -> list[Absence]:
        """Set clinics offline during their vacations; returns the announced ones."""
        announced = []
        for vacation in self._absences(1, 24 * table.vacation_days, len(closing)):
            if closing[vacation.clinic]:
                self.online[vacation.start : vacation.end, vacation.clinic] = False
                if self._random.random() < table.announced_percent / 100:
                    announced.append(vacation)
        return announced

    def _absences(self, a_year: int, hours: int, size: int) -> list[Absence]:
        """Random absences of each clinic after the weeks of learning, in time order."""
        first = 24 * LEARNING_DAYS
        found = []
        for clinic in range(size):
            for year_start in range(first, self.start, 24 * YEAR_DAYS):
                for start in self._random.integers(0, 24 * YEAR_DAYS, a_year).tolist():
                    begin = year_start + start
                    if hours and begin < self.start:
                        found.append(Absence(begin, begin + hours, clinic))
        return sorted(found)


def local_clocks(churn: Churn | None, size: int, seed: int) -> tuple[int, Int64s]:
    """Time 0 of a scenario in hours since 1970, and the time zone of each clinic in hours."""
    if not isinstance(churn, OfficeHours):
        return MONDAY_US // HOUR, np.zeros(size, np.int64)
    zones = [churn.zone_us(seed, clinic) // HOUR for clinic in range(size)]
    return churn.epoch_us // HOUR, np.array(zones, np.int64)


def activity_at(local_hours: Int64s) -> Int64s:
    """The relative activity of a clinic at these local times, in hours since 1970."""
    weekday = (local_hours // 24 + 3) % 7  # 1 January 1970 was a Thursday
    activity: Int64s = np.array(OFFICE)[local_hours % 24] * np.array(WEEK)[weekday]
    return activity


def usual_presence(churn: Churn | None, size: int, seed: int, hours: int) -> Bools:
    """The clinics that are online in the middle of each hour, by the churn model."""
    online = np.ones((hours, size), np.bool_)
    if churn is not None and hours:
        online[:] = False
        for clinic in range(size):
            for span in schedule(churn, seed, clinic, hours * HOUR).spans:
                start, end = ((time_us + HOUR // 2) // HOUR for time_us in span)
                online[start:end, clinic] = True
    return online
