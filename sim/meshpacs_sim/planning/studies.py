"""The random studies and lookups of a plan.

Every value is drawn from the seed, a number and a word. So the studies and lookups are the same
whatever copies, opening hours and bandwidths are compared (common random numbers).
"""

from bisect import bisect_right
from collections.abc import Iterator
from itertools import accumulate, pairwise
from statistics import fmean
from typing import NamedTuple

from meshpacs.common.ids import Micros
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.planning.opening_hours import DAY, WEEK, SharedWeek
from meshpacs_sim.planning.plan import Plan
from meshpacs_sim.simulation.distributions import SCALE, exponential, pick, rank_of
from meshpacs_sim.units import MINUTE_US
from meshpacs_sim.workload import clinics
from meshpacs_sim.workload.clinics import CODES, MODALITIES, OFFICE

_SITE_SHIFT = 40
"""The number of a study or lookup has a counter in its low 40 bits, and the site above them."""

_FIRST_NEW = 1 << 39
"""Number of a site's first study during the simulated days; older ones have lower numbers."""

_REPEAT = word(b"plan repeat")
_STUDIES = word(b"plan studies")
_LOOKUPS = word(b"plan questions")
_STUDY = word(b"plan study")
_ORDER = word(b"plan order")
_LOOKUP = word(b"plan question")


class Study(NamedTuple):
    """One simulated study."""

    number: int
    when: Micros
    """When the study was made; negative for studies older than the simulated days."""
    site: int
    """The site at which the study was made."""
    modality: int
    instances: int
    size_bytes: int
    order: tuple[int, ...]
    """The other sites, in the order in which they get copies if their hours are nearly equal."""

    @property
    def turn(self) -> int:
        """The study's number within its site; later studies have higher ones."""
        return self.number - (self.site << _SITE_SHIFT)


class Lookup(NamedTuple):
    """A site searches for a prior study."""

    number: int
    when: Micros
    site: int
    study: Study

    def open_sites(self, week: SharedWeek) -> int:
        """The other sites that should answer: those that are open and can be connected."""
        mask = week.mask(self.when // MINUTE_US)
        origin = 1 << self.site
        return mask & ~origin if mask & origin else 0


class PlanWorkload:
    """All studies and lookups of one repetition, in the order of time."""

    def __init__(self, plan: Plan, repeat: int) -> None:
        """Draw the studies and lookups of repetition number `repeat`."""
        self.plan = plan
        self.seed = draw(plan.seed, repeat, _REPEAT, 0) >> 1
        self._modality_sums = [_modality_sums(plan, site) for site in range(len(plan.site))]
        week = plan.week
        activity = [_activity(plan, week, site) for site in range(len(plan.site))]
        self._busy_shares = [sum(days) / 7 / max(1, *days) for _, days in activity]
        """For each site, the studies of an average day as a share of those of the busiest."""
        studies = [
            self._study(number, _FIRST_NEW + turn, when)
            for number, site in enumerate(plan.site)
            for turn, when in self._times(number, _STUDIES, site.studies_per_day, *activity[number])
        ]
        self.studies = sorted(studies, key=lambda study: (study.when, study.number))
        """The studies that are made during the simulated days."""
        self._by_site: list[list[Study]] = [[] for _ in plan.site]
        for study in self.studies:
            self._by_site[study.site].append(study)
        lookups = [
            self._lookup(number, turn, when)
            for number, site in enumerate(plan.site)
            for turn, when in self._times(number, _LOOKUPS, site.questions_a_day, *activity[number])
        ]
        self.lookups = sorted(lookups, key=lambda lookup: (lookup.when, lookup.number))

    def old_study(self, site: int, turn: int) -> Study:
        """One of the studies that a site made before the simulated days."""
        return self._study(site, turn, -1)

    def old_count(self, site: int) -> int:
        """The number of studies that a site made before the simulated days."""
        return self.plan.archive_days * self.plan.site[site].studies_per_day

    def archive_bytes(self, site: int) -> float:
        """The expected size of the studies that a site made before the simulated days."""
        sums = self._modality_sums[site]
        frequencies = [high - low for low, high in pairwise((0, *sums))]
        mean_bytes = fmean([modality.mean_bytes for modality in MODALITIES], frequencies)
        return self.old_count(site) * self._busy_shares[site] * mean_bytes

    def fetches_images(self, lookup: Lookup) -> bool:
        """Whether the images are fetched if the study is found at another site."""
        return self._below(lookup.number, _LOOKUP, 5, 100) < self.plan.fetched_percent

    def _times(
        self, site: int, purpose: int, per_day: int, sums: list[int], days: list[int]
    ) -> Iterator[tuple[int, Micros]]:
        """The times of a Poisson process whose rate follows the site's activity."""
        if not per_day or not sums[-1]:
            return
        gaps = exponential()
        position = 0
        turn = 0
        while True:
            gap = gaps[pick(draw(self.seed, site, purpose, 2 * turn))]
            position += max(1, gap * max(days) // (per_day * SCALE))
            if position >= sums[-1]:
                return
            minute = bisect_right(sums, position)
            within_minute = draw(self.seed, site, purpose, 2 * turn + 1) * MINUTE_US >> 64
            yield turn, minute * MINUTE_US + within_minute
            turn += 1

    def _study(self, site: int, turn: int, when: Micros) -> Study:
        number = (site << _SITE_SHIFT) + turn
        kind = rank_of(self._modality_sums[site], draw(self.seed, number, _STUDY, 0))
        instances, size_bytes = MODALITIES[kind].draw_size(draw(self.seed, number, _STUDY, 1))
        return Study(number, when, site, kind, instances, size_bytes, self._order(number, site))

    def _order(self, number: int, site: int) -> tuple[int, ...]:
        """The other sites that store studies, in random order, but the site's partner first."""
        sites = self.plan.site
        storing = (other for other in range(len(sites)) if not sites[other].rented_relay)
        others = [other for other in storing if other != site]
        for at in range(len(others) - 1):
            other = at + self._below(number, _ORDER, at, len(others) - at)
            others[at], others[other] = others[other], others[at]
        others.sort(key=lambda other: sites[other].name != sites[site].partner)
        return tuple(others)

    def _lookup(self, site: int, turn: int, when: Micros) -> Lookup:
        number = (site << _SITE_SHIFT) + turn
        plan = self.plan
        maker = site
        rates = [
            0 if other == site else clinic.studies_per_day for other, clinic in enumerate(plan.site)
        ]
        elsewhere = self._below(number, _LOOKUP, 0, 100) < plan.elsewhere_percent
        if any(rates) and (elsewhere or not plan.site[site].studies_per_day):
            sums = list(accumulate(rates))
            maker = bisect_right(sums, self._below(number, _LOOKUP, 1, sums[-1]))
        new_studies = bisect_right(self._by_site[maker], when, key=lambda study: study.when)
        if new_studies and self._below(number, _LOOKUP, 2, 100) < plan.recent_percent:
            study = self._by_site[maker][self._below(number, _LOOKUP, 3, new_studies)]
        else:
            study = self.old_study(maker, self._below(number, _LOOKUP, 4, self.old_count(maker)))
        return Lookup(number, when, site, study)

    def _below(self, number: int, purpose: int, counter: int, bound: int) -> int:
        return draw(self.seed, number, purpose, counter) * bound >> 64


def _modality_sums(plan: Plan, site: int) -> list[int]:
    """Running sums of the modalities' frequencies."""
    studies = plan.site[site].studies_a_day
    frequencies = [modality.per_mille for modality in MODALITIES]
    if isinstance(studies, dict) and any(studies.values()):
        frequencies = [studies.get(code, 0) for code in CODES]
    return list(accumulate(frequencies))


def _activity(plan: Plan, shared_week: SharedWeek, site: int) -> tuple[list[int], list[int]]:
    """Running sums of a site's activity in each minute, and the activity of each weekday."""
    ahead = plan.minutes_ahead(site)
    week = [0] * WEEK
    days = [0] * 8
    for start, end, mask in shared_week.stretches(0, WEEK):
        if mask >> site & 1:
            for minute in range(start, end):
                local = (minute + ahead) % WEEK
                day = local // DAY
                hour = local % DAY // 60
                week[minute] = OFFICE[hour] * clinics.WEEK[day]
                days[day] += week[minute]
    sums = list(accumulate(week[minute % WEEK] for minute in range(plan.days * DAY)))
    return sums, days
