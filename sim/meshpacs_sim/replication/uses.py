"""Which clinics have used which studies, and their caches, for the fast model in `years.py`."""

from collections.abc import Collection, Iterable
from itertools import islice

import numpy as np

from meshpacs.mesh.replication.copy_count import KEPT_DAYS, demand
from meshpacs.mesh.replication.lru import CachedCopy
from meshpacs_sim.replication.holders import Holders
from meshpacs_sim.replication.policy_runner import PolicyRunner
from meshpacs_sim.replication.studies import DAY, Requests, Studies
from meshpacs_sim.strategies.strategy import Bools, Int64s

FORGET_EVERY = 28
"""Days between two clean-ups of uses that are too old to count."""


class Uses:
    """The day of each clinic's latest use of each study."""

    def __init__(self, studies: Studies, first_hour: int) -> None:
        """Begin without any uses. `first_hour` is that of the calendar."""
        self._owners = owners = studies.origins
        by_hour = np.diff(studies.starts)
        self.days = np.repeat(
            (first_hour + np.arange(len(by_hour), dtype=np.int32)) // DAY, by_hour
        )
        """For each study, the day of its latest use, or else of its receipt."""
        self._by_owner = np.zeros(len(owners), np.int32)
        """The day of the owner's latest use of each study.

        It is an array of its own because most uses are by owners.
        """
        self._by_others: dict[int, dict[int, int]] = {}

    def note(self, uses: Requests, day: int) -> list[int]:
        """Record uses, and return the studies among them that several clinics have used."""
        clinics, studies = uses
        self.days[studies] = day
        own = self._owners[studies] == clinics
        self._by_owner[studies[own]] = day
        for study, clinic in zip(studies[~own].tolist(), clinics[~own].tolist(), strict=True):
            self._by_others.setdefault(study, {})[clinic] = day
        by_owner = (self._by_owner[studies] > 0).tolist()
        return [
            study
            for study, owner in zip(studies.tolist(), by_owner, strict=True)
            if len(self._by_others.get(study, ())) + owner > 1
        ]

    def clinics(self, study: int) -> Collection[int]:
        """The clinics that have used a study, without its owner."""
        return self._by_others.get(study, ())

    def demand(self, study: int, day: int) -> float:
        """The demand for a study on a day."""
        days = [int(self._by_owner[study]), *self._by_others.get(study, {}).values()]
        return demand(day - use_day for use_day in days if day - use_day <= KEPT_DAYS)

    def forget_old(self, day: int) -> None:
        """Free the memory of studies that nobody has used for long."""
        if day % FORGET_EVERY == 0:
            self._by_others = {
                study: days
                for study, days in self._by_others.items()
                if day - max(days.values()) <= KEPT_DAYS
            }


class Caches:
    """The studies that clinics have fetched, and hold without a lease."""

    def __init__(self, studies: int, clinics: int, capacity: int) -> None:
        """Begin with empty caches for `capacity` studies each."""
        self.held = Holders(studies, clinics)
        self._capacity = capacity
        self._orders: list[dict[int, int]] = [{} for _ in range(clinics)]
        """The studies of each clinic with the time of their latest use, the oldest first."""

    def has(self, study: int, clinic: int) -> bool:
        """Whether a clinic has a study in its cache."""
        return study in self._orders[clinic]

    def sizes(self) -> list[int]:
        """The number of studies in each cache."""
        return [len(order) for order in self._orders]

    def add(self, studies: Int64s, clinics: Int64s, now_s: int) -> None:
        """Note that each of these clinics has fetched a study, or has used it again."""
        self.held.add(studies, clinics)
        for study, clinic in zip(studies.tolist(), clinics.tolist(), strict=True):
            self._orders[clinic].pop(study, None)
            self._orders[clinic][study] = now_s

    def remove(self, studies: Int64s, clinics: Int64s) -> None:
        """Remove a study from the cache of each of these clinics."""
        self.held.remove(studies, clinics)
        for study, clinic in zip(studies.tolist(), clinics.tolist(), strict=True):
            del self._orders[clinic][study]

    def clear(self, clinic: int) -> None:
        """Empty the cache of a clinic."""
        self.held.remove(np.array(list(self._orders[clinic]), np.int64), clinic)
        self._orders[clinic].clear()

    def excess(self, online: Bools, policy: PolicyRunner, size: int) -> Requests:
        """The studies, of `size` bytes each, that do not fit into the caches of online clinics."""

        def ordered(used_s: dict[int, int]) -> Iterable[int]:
            if not policy.overrides("drop_order"):
                return used_s
            copies = (CachedCopy(when, str(study), size) for study, when in used_s.items())
            return (int(copy.study_uid) for copy in policy.drop_order(copies))

        pairs = [
            (clinic, study)
            for clinic, order in enumerate(self._orders)
            if len(order) > self._capacity and online[clinic]
            for study in islice(ordered(order), len(order) - self._capacity)
        ]
        return Requests(*np.array(pairs, np.int64).reshape(-1, 2).T)
