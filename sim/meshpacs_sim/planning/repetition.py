"""Simulates one repetition of a plan: when each prior is available, and the transfers of images.

`simulation/transfers.py` moves copies and fetched images within the bandwidths.

A fetch uses the holder from which it would finish first, and its study does not count as a copy.
"""

import heapq
from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum
from heapq import merge

from meshpacs_sim.planning.copies import StudyCopies
from meshpacs_sim.planning.opening_hours import DAY, SharedWeek
from meshpacs_sim.planning.prefetch import PrefetchModel, PrefetchResult
from meshpacs_sim.planning.query_simulation import EngineAnswers
from meshpacs_sim.planning.studies import Lookup, PlanWorkload, Study
from meshpacs_sim.simulation.transfers import COPY, FETCH, MOVE, MessageLoad, TransferModel
from meshpacs_sim.units import MINUTE_US


class PriorAvailability(IntEnum):
    """When a prior is available."""

    AT_ONCE = 0
    """The site has the prior itself, or a holder answers the lookup."""
    LATER = 1
    """The site and a holder are open together before midnight."""
    NOT_THAT_DAY = 2


@dataclass(frozen=True, slots=True)
class LookupResult:
    """The result of one lookup."""

    lookup: Lookup
    availability: PriorAvailability

    @property
    def is_from_elsewhere(self) -> bool:
        """Whether the prior was made at another site."""
        return self.lookup.study.site != self.lookup.site


class Repetition:
    """Simulates all studies and lookups of one repetition, and keeps the results."""

    def __init__(
        self,
        work: PlanWorkload,
        week: SharedWeek,
        copies: int,
        answers: EngineAnswers | None,
        message_bytes: MessageLoad,
    ) -> None:
        """Simulate the repetition.

        Without `answers`, every open site is assumed to answer. The bandwidth that `message_bytes`
        takes is not available for images.
        """
        self._work = work
        self._week = week
        self._answers = answers
        plan = work.plan
        self._copies = StudyCopies(work, week, copies)
        self.network = TransferModel(
            plan.speeds_mbit,
            plan.days,
            week.mask,
            message_bytes,
            plan.copy_bytes,
            reachable=plan.reachable,
            punching=plan.punching_sites,
            rented_relays=plan.rented_relays,
        )
        self.results: list[LookupResult] = []
        self.prefetched: list[PrefetchResult] = []
        """The prefetch results of each site; empty unless the plan has `[prefetch]`."""
        self._prefetch: PrefetchModel | None = None
        if plan.prefetch is not None:
            holders_of = self._copies.holders
            self._prefetch = PrefetchModel(work, plan.prefetch, week, holders_of, self.network)
            self.prefetched = self._prefetch.results
        self._holders: dict[int, int] = {}
        """The sites that have each new study by now."""
        self._arrivals_seen = 0
        """Number of finished transfers that `_holders` includes."""
        self._delayed_fetches: list[tuple[int, int, Study, int]] = []
        """Heap of fetches that start when a holder opens: minute, lookup number, study, site."""
        self._run()

    def availabilities(self, site: int | None = None) -> list[PriorAvailability]:
        """The availability of each looked-up prior from another site, at one site or all sites."""
        return [
            result.availability
            for result in self.results
            if result.is_from_elsewhere and site in {None, result.lookup.site}
        ]

    def count(self, availability: PriorAvailability, site: int | None = None) -> int:
        """The number of other sites' priors with this availability, at one site or all sites."""
        return self.availabilities(site).count(availability)

    def _run(self) -> None:
        work = self._work
        end = self._work.plan.days * DAY
        events: Iterable[Study | Lookup] = merge(
            work.studies, work.lookups, key=lambda event: event.when
        )
        for event in events:
            self._advance(event.when // MINUTE_US)
            if isinstance(event, Study):
                self._add_study(event)
            else:
                self._look_up(event)
        self._advance(end)
        assert self.network.minute == end

    def _advance(self, minute: int) -> None:
        """Start delayed fetches, move images, and record the copies that have arrived."""
        while self._delayed_fetches and self._delayed_fetches[0][0] <= minute:
            start, _, study, site = heapq.heappop(self._delayed_fetches)
            self._move_images(start)
            self._fetch(study, site, self._week.mask(start))
        self._move_images(minute)
        arrived = self.network.arrived
        for transfer in arrived[self._arrivals_seen :]:
            if transfer.rank >= COPY and transfer.study in self._holders:
                self._holders[transfer.study] |= 1 << transfer.dst
        self._arrivals_seen = len(arrived)

    def _move_images(self, minute: int) -> None:
        while self._prefetch is not None and self.network.minute < minute:
            self._prefetch.step(self.network.minute)
            self.network.advance(self.network.minute + 1)
        self.network.advance(minute)

    def _add_study(self, study: Study) -> None:
        self._holders[study.number] = 1 << study.site
        for rank, site in enumerate(self._copies.copied_to(study), COPY):
            self.network.begin(rank, study.number, study.site, site, study.size_bytes)
        for moved, source, target in self._copies.moves(study):
            self.network.begin(MOVE, moved.number, source, target, moved.size_bytes)

    def _look_up(self, lookup: Lookup) -> None:
        study = lookup.study
        site = lookup.site
        minute = lookup.when // MINUTE_US
        holders = self._holders_of(study)
        availability = PriorAvailability.AT_ONCE
        if not holders >> site & 1:
            engine = self._answers
            answered = engine.answered(lookup) if engine else lookup.open_sites(self._week)
            answered &= holders
            fetches_images = self._work.fetches_images(lookup)
            if answered:
                if fetches_images:
                    self._fetch(study, site, answered)
            else:
                midnight = self._midnight_after(minute, site)
                start = self._week.first_common_minute(minute + 1, midnight, site, holders)
                availability = (
                    PriorAvailability.NOT_THAT_DAY if start is None else PriorAvailability.LATER
                )
                if start is not None and fetches_images:
                    heapq.heappush(self._delayed_fetches, (start, lookup.number, study, site))
        self.results.append(LookupResult(lookup, availability))

    def _midnight_after(self, minute: int, site: int) -> int:
        """The end of the day by the site's clock, or of the simulated time."""
        local = minute + self._work.plan.minutes_ahead(site)
        return min(minute + DAY - local % DAY, self._work.plan.days * DAY)

    def _holders_of(self, study: Study) -> int:
        return self._holders[study.number] if study.when >= 0 else self._copies.holders(study)

    def _fetch(self, study: Study, site: int, candidates: int) -> None:
        """Fetch images from the candidate that has the study and would end first."""
        holders = self._holders_of(study) & candidates & ~(1 << site)
        if holders:
            sites = (other for other in range(holders.bit_length()) if holders >> other & 1)
            source = self.network.fastest_holder(sites, FETCH, site, study.size_bytes)
            self.network.begin(FETCH, study.number, source, site, study.size_bytes)
