"""Evaluates a plan: simulates it and variants that could improve it, over all repetitions.

`Reachability` computes exactly, without a simulation, which studies opening hours and copies make
available in each hour of the week.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from fractions import Fraction

from meshpacs_sim.planning.copies import StudyCopies
from meshpacs_sim.planning.opening_hours import ALL_WEEK, HOURS, SharedWeek
from meshpacs_sim.planning.plan import Plan
from meshpacs_sim.planning.query_simulation import EngineAnswers, simulate_lookups
from meshpacs_sim.planning.repetition import PriorAvailability, Repetition
from meshpacs_sim.planning.studies import PlanWorkload
from meshpacs_sim.statistics.intervals import Estimate
from meshpacs_sim.statistics.replications import Paired, difference_of, share_over
from meshpacs_sim.units import Progress


class Reachability:
    """The share of old studies that have a holder which is open."""

    def __init__(self, work: PlanWorkload, week: SharedWeek, copies: int) -> None:
        """Examine the holders of some studies of each site."""
        self._week = week
        self._rates = [site.studies_per_day for site in work.plan.site]
        study_copies = StudyCopies(work, week, copies)
        self._holders = [
            Counter(map(study_copies.holders, study_copies.sample(site)))
            for site in range(len(work.plan.site))
        ]
        """For each site, how many of its sampled studies have each set of holders."""
        self._shares: dict[tuple[int, int], Fraction] = {}

    def kept_nowhere_else(self, maker: int) -> Fraction:
        """The share of a site's studies of which no other site has a copy."""
        holders = self._holders[maker]
        return Fraction(holders[1 << maker], holders.total())

    def available_by_hour(self, site: int) -> list[Fraction | None]:
        """For each hour of the week, the share of other sites' studies that a site can fetch.

        Its own opening hours do not matter. None if the other sites make no studies.
        """
        others = [maker for maker in range(len(self._rates)) if maker != site]
        rate = sum(self._rates[maker] for maker in others)
        if not rate:
            return [None] * HOURS

        def share(open_sites: int) -> Fraction:
            open_sites |= 1 << site
            available = (self._rates[maker] * self._share(maker, open_sites) for maker in others)
            return sum(available, Fraction(0)) / rate

        return [self._mean(share, hour) for hour in range(HOURS)]

    def unavailable_by_hour(self, maker: int) -> list[Fraction]:
        """For each hour of the week, the share of a site's studies without an open holder."""
        return [
            self._mean(lambda mask: 1 - self._share(maker, mask), hour) for hour in range(HOURS)
        ]

    def _share(self, maker: int, sites: int) -> Fraction:
        """The share of a site's studies that at least one of `sites` keeps."""
        known = self._shares.get((maker, sites))
        if known is None:
            holders = self._holders[maker]
            kept = sum(count for mask, count in holders.items() if mask & sites)
            known = self._shares[maker, sites] = Fraction(kept, holders.total())
        return known

    def _mean(self, share: Callable[[int], Fraction], hour: int) -> Fraction:
        """The mean over an hour of a share that depends on the open sites."""
        stretches = self._week.stretches(hour * 60, hour * 60 + 60, connected=True)
        return (
            sum(((end - start) * share(mask) for start, end, mask in stretches), Fraction(0)) / 60
        )


@dataclass(slots=True)
class Variant:
    """The plan, or a change to it, with the results of all repetitions."""

    name: str
    copies: int
    week: SharedWeek
    repetitions: list[Repetition] = field(default_factory=list)

    def lookups(self, site: int | None = None) -> int:
        """Number of lookups of other sites' priors in all repetitions, at one site or all sites."""
        return sum(len(repetition.availabilities(site)) for repetition in self.repetitions)

    def share(self, availability: PriorAvailability, site: int | None = None) -> Estimate | None:
        """The share of these lookups with this availability; None if there are none."""
        # In the order of time: with few repetitions, the interval depends on the autocorrelation.
        shares = share_over(
            [
                [found is availability for found in repetition.availabilities(site)]
                for repetition in self.repetitions
            ]
        )
        return None if shares is None else shares.estimate

    def gain_over(self, other: "Variant") -> Paired | None:
        """How much higher the share of priors available at once is than with `other`.

        None if nothing was looked up.
        """
        shares: tuple[list[float], list[float]] = ([], [])
        for pair in zip(self.repetitions, other.repetitions, strict=True):
            if lookups := len(pair[0].availabilities()):
                for values, repetition in zip(shares, pair, strict=True):
                    values.append(repetition.count(PriorAvailability.AT_ONCE) / lookups)
        return difference_of(*shares) if shares[0] else None


@dataclass(slots=True)
class Evaluation:
    """All results for a plan."""

    plan: Plan
    works: list[PlanWorkload]
    """The studies and lookups of each repetition."""
    engine: EngineAnswers
    """The result of simulating the plan's first repetition with the real protocol."""
    same_answers: int
    """Number of lookups in the first repetition that were answered as predicted.

    That is, by the same sites as the opening hours suggest.
    """
    thorough: bool
    """Whether the real protocol has simulated all repetitions and variants."""
    variants: list[Variant]
    """The simulated variants. The first is the plan itself."""

    @property
    def planned(self) -> Variant:
        """The variant that is the plan itself, unchanged."""
        return self.variants[0]

    @property
    def reachability(self) -> Reachability:
        """The availability of studies by hour, as planned."""
        return Reachability(self.works[0], self.planned.week, self.planned.copies)


def evaluate(plan: Plan, progress: Progress, *, thorough: bool = False) -> Evaluation:
    """Simulate a plan and its variants.

    The real protocol simulates the first repetition of the plan. The other repetitions and variants
    assume that every open site answers; with `thorough`, the real protocol simulates them too.
    """
    works = [PlanWorkload(plan, repeat) for repeat in range(plan.repeats)]
    variants = _variants(plan, works)
    planned = variants[0]
    weeks = len({id(variant.week) for variant in variants})
    simulations = weeks * plan.repeats if thorough else 1
    steps = simulations * plan.days * 24 + len(variants) * plan.repeats
    done = 0

    def step(*_: int) -> None:
        nonlocal done
        done += 1
        progress(done, steps)

    engine = simulate_lookups(works[0], planned.week, step)
    simulated = {(0, id(planned.week)): engine}
    """The engine's answers by repetition and opening hours. Copies do not change who answers."""
    for variant in variants:
        week = variant.week
        for repeat, work in enumerate(works):
            key = repeat, id(week)
            if thorough and key not in simulated:
                simulated[key] = simulate_lookups(work, week, step)
            variant.repetitions.append(
                Repetition(work, week, variant.copies, simulated.get(key), engine.message_bytes)
            )
            step()
    same = sum(
        lookup.open_sites(planned.week) == engine.answered(lookup) for lookup in works[0].lookups
    )
    return Evaluation(plan, works, engine, same, thorough, variants)


def _variants(plan: Plan, works: list[PlanWorkload]) -> list[Variant]:
    """The plan and its variants: one more copy, the best site always on, and both together.

    The best site is the one that makes the most lookups answerable by staying on.
    """
    week = plan.week
    variants = [Variant("as planned", plan.holders, week)]
    more_copies = plan.holders + 1
    if more_copies <= plan.max_holders:
        variants.append(Variant(f"{more_copies} copies", more_copies, week))
    closing = [site for site, spans in enumerate(week.sites) if spans != ALL_WEEK]
    if closing:
        weeks = {site: week.with_always_open(site) for site in closing}
        best = max(closing, key=lambda site: (_answerable(plan, works, weeks[site]), -site))
        name = f"{plan.site[best].name} always on"
        variants.append(Variant(name, plan.holders, weeks[best]))
        if more_copies <= plan.max_holders:
            variants.append(Variant(f"{more_copies} copies and {name}", more_copies, weeks[best]))
    return variants


def _answerable(plan: Plan, works: list[PlanWorkload], week: SharedWeek) -> int:
    """Number of lookups of priors from elsewhere for which a holder is open."""
    copies = StudyCopies(works[0], week, plan.holders)
    return sum(
        bool(copies.holders(lookup.study) & (lookup.open_sites(week) | 1 << lookup.site))
        for work in works
        for lookup in work.lookups
        if lookup.study.site != lookup.site
    )
