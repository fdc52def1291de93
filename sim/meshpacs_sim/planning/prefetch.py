"""Appointments, and the prefetch of their priors by the rules of real nodes.

Each new study of a plan is an examination. A node selects among the priors that it can find at that
moment. The results count the priors that it would select if it knew all of them.

The cache has no limit, and nothing is prefetched before the simulated week begins.
"""

from bisect import bisect_right, insort
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate
from math import log

from meshpacs.mesh.protocol.prng import draw, word
from meshpacs.mesh.replication.priors import Prior, choose_priors, next_fetches
from meshpacs_sim.planning.opening_hours import DAY, SharedWeek
from meshpacs_sim.planning.plan import Prefetch
from meshpacs_sim.planning.studies import PlanWorkload, Study
from meshpacs_sim.simulation.transfers import FETCH, PREFETCH, Transfer, TransferModel
from meshpacs_sim.units import MINUTE_US

REGIONS = 5
"""Body regions, which are equally frequent."""

_APPOINTMENT = word(b"plan appointment")


@dataclass(slots=True, eq=False)
class _Prior:
    """A prior of one appointment, and how much of it the site has."""

    study: Study
    site: int
    holders: int
    is_opened: bool
    """Whether the prior is opened, provided that the patient comes and the rule selects it."""
    left: int
    """Bytes that the site still lacks. Only valid while no transfer is running."""
    transfer: Transfer | None = None

    @property
    def lacking(self) -> int:
        return self.left if self.transfer is None else self.transfer.left

    @property
    def size_elsewhere(self) -> int:
        """Bytes that the site lacked at the start: 0 if it is a holder, else the study's size."""
        return 0 if self.holders >> self.site & 1 else self.study.size_bytes


@dataclass(slots=True, eq=False)
class _Appointment:
    site: int
    minute: int
    known_minute: int
    """The minute in which the node begins to prefetch for this appointment."""
    comes: bool
    regions: frozenset[str]
    priors: dict[Prior, _Prior]
    selections: dict[int, list[_Prior]] = field(default_factory=dict)
    """The selected priors, by the set of sites that were online at the search."""


@dataclass(slots=True)
class PrefetchResult:
    """The prefetch counts of one site.

    A prior is counted only if it was selected and opened, and the site had no copy of it.
    """

    opened: int = 0
    local: int = 0
    online_in_time: int = 0
    """Priors with a holder that was online together with the site between booking and
    appointment."""
    local_if_online: int = 0
    bytes: int = 0
    """Bytes that were prefetched in all."""
    no_show_bytes: int = 0
    unopened_bytes: int = 0


class PrefetchModel:
    """Starts and stops the prefetches of all sites, minute by minute."""

    def __init__(
        self,
        work: PlanWorkload,
        settings: Prefetch,
        week: SharedWeek,
        holders_of: Callable[[Study], int],
        network: TransferModel,
    ) -> None:
        self._work = work
        self._settings = settings
        self._week = week
        self._holders_of = holders_of
        self._network = network
        sites = work.plan.site
        last = work.plan.days * DAY - settings.read_minutes
        self.results = [PrefetchResult() for _ in sites]
        appointments = [visit for visit in self._appointments() if visit.minute < last]
        self._unknown = deque(sorted(appointments, key=lambda visit: visit.known_minute))
        self._unread = deque(appointments)
        self._waiting: list[list[_Appointment]] = [[] for _ in sites]
        """By site, the known appointments that lack priors, in their order."""
        self._running: list[list[_Prior]] = [[] for _ in sites]
        self._online = 0

    def _appointments(self) -> Iterator[_Appointment]:
        """All appointments: the examinations in time order, interspersed with the no-shows."""
        for study in self._work.studies:
            yield self._appointment(study, comes=True)
            missed = self._settings.no_show_percent
            odds = self._settings.booked_percent / 100 * missed / (100 - missed)
            if draw(self._work.seed, study.number, _APPOINTMENT, 0) < odds * 2**64:
                yield self._appointment(study, comes=False)

    def _appointment(self, study: Study, *, comes: bool) -> _Appointment:
        plan = self._work.plan
        settings = self._settings
        site = study.site
        counter = 0 if comes else 1 << 20

        def uniform() -> float:
            nonlocal counter
            counter += 1
            return (draw(self._work.seed, study.number, _APPOINTMENT, counter) >> 11) / 2**53

        def region() -> frozenset[str]:
            return frozenset({str(int(REGIONS * uniform()))})

        minute = known = study.when // MINUTE_US
        if not comes or 100 * uniform() < settings.booked_percent:
            booked = minute + int(60 * settings.lead_hours * log(1 - uniform()))
            midnight = minute - (minute + plan.minutes_ahead(site)) % DAY
            known = max(0, booked, midnight - settings.days * DAY)
        rates = (0 if at == site else other.studies_per_day for at, other in enumerate(plan.site))
        sums = list(accumulate(rates))
        priors: dict[Prior, _Prior] = {}
        while uniform() * (1 + settings.priors_a_patient) >= 1:  # a geometric distribution
            is_elsewhere = sums[-1] and 100 * uniform() < plan.elsewhere_percent
            maker = bisect_right(sums, uniform() * sums[-1]) if is_elsewhere else site
            age = uniform()
            count = self._work.old_count(maker)
            old = self._work.old_study(maker, int(age * count))
            described = Prior(str(len(priors)), f"{age:.12f}", region())
            is_opened = 100 * uniform() < settings.opened_percent
            priors[described] = prior = _Prior(old, site, self._holders_of(old), is_opened, 0)
            prior.left = prior.size_elsewhere
        return _Appointment(site, minute, known, comes, region(), priors)

    def _selected(self, appointment: _Appointment, online: int = -1) -> list[_Prior]:
        """The priors that the prefetch rule selects for an appointment.

        It chooses among the priors at the sites in the mask `online` and at the appointment's own
        site.
        """
        if online not in appointment.selections:
            priors = appointment.priors
            sites = online | 1 << appointment.site
            found = (candidate for candidate, prior in priors.items() if prior.holders & sites)
            chosen = choose_priors(appointment.regions, found, self._settings.priors)
            appointment.selections[online] = [priors[candidate] for candidate in chosen]
        return appointment.selections[online]

    def step(self, minute: int) -> None:
        """Handle the new bookings and the readings of this minute, and update the prefetches."""
        online = self._week.mask(minute)
        changed = [online != self._online or any(not p.lacking for p in r) for r in self._running]
        self._online = online
        while self._unknown and self._unknown[0].known_minute <= minute:
            new = self._unknown.popleft()
            if any(prior.lacking for prior in self._selected(new)):
                insort(self._waiting[new.site], new, key=lambda visit: visit.minute)
                changed[new.site] = True
        while self._unread and self._unread[0].minute + self._settings.read_minutes <= minute:
            changed[self._unread[0].site] = True
            self._read(self._unread.popleft())
        for site, has_changed in enumerate(changed):
            if has_changed and online >> site & 1:
                self._dispatch(site)

    def _sources(self, prior: _Prior) -> list[int]:
        holders = prior.holders & self._online
        return [site for site in range(holders.bit_length()) if holders >> site & 1]

    def _dispatch(self, site: int) -> None:
        self._waiting[site] = waiting = [
            visit for visit in self._waiting[site] if any(p.lacking for p in self._selected(visit))
        ]
        lacking = (p for visit in waiting for p in self._selected(visit, self._online) if p.lacking)
        chosen = next_fetches(lacking, self._sources)
        for prior in self._running[site]:
            if prior not in chosen or (prior.transfer and ~self._online >> prior.transfer.src & 1):
                self._stop(prior)
        for prior in chosen:
            prior.transfer = prior.transfer or self._begin(PREFETCH, prior)
        self._running[site] = chosen

    def _begin(self, rank: float, prior: _Prior) -> Transfer:
        source = self._network.fastest_holder(self._sources(prior), rank, prior.site, prior.left)
        return self._network.begin(rank, prior.study.number, source, prior.site, prior.left)

    def _stop(self, prior: _Prior) -> None:
        if prior.transfer is not None:
            prior.left = prior.transfer.left
            if prior.left:
                self._network.cancel(prior.transfer)
            prior.transfer = None

    def _read(self, appointment: _Appointment) -> None:
        """A physician opens priors. A user's fetch takes over those that have not arrived."""
        site = appointment.site
        selected = self._selected(appointment)
        result = self.results[site]
        since = appointment.known_minute
        until = appointment.minute + 1
        if appointment in self._waiting[site]:
            self._waiting[site].remove(appointment)
        for prior in appointment.priors.values():
            self._stop(prior)
            prefetched = prior.size_elsewhere - prior.left
            result.bytes += prefetched
            if not appointment.comes:
                result.no_show_bytes += prefetched
            elif not prior.is_opened or prior not in selected:
                result.unopened_bytes += prefetched
            elif prior.size_elsewhere:
                met = self._week.first_common_minute(since, until, site, prior.holders) is not None
                result.opened += 1
                if not prior.left:
                    result.local += 1
                if met:
                    result.online_in_time += 1
                if met and not prior.left:
                    result.local_if_online += 1
                if prior.left and self._online >> site & 1 and self._sources(prior):
                    self._begin(FETCH, prior)
