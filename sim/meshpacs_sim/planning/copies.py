"""The sites that keep copies of each study of a plan.

A plan simulates days, while disks fill over years. So the archives are divided into `PERIODS`, and
a sample of each is placed until the sites are full. Without moves the oldest studies come first, as
they did in time. With moves the newest do, which is the state in which moves come to rest.

Old priors are looked up equally often at any age, so a plan understates the gain of moves. Only a
site without a limit of space gets an extra copy for the online hours that it adds.
"""

from collections.abc import Iterable, Sequence
from math import inf

from meshpacs.common.ids import NodeId
from meshpacs.mesh.replication import policy
from meshpacs.mesh.replication.always_on import MOVED_UP_TO
from meshpacs.mesh.replication.extra_copies import KEPT_UP_TO
from meshpacs.mesh.replication.placement import Candidate, choose_holder, is_always_on
from meshpacs_sim.planning.opening_hours import HOURS, SharedWeek
from meshpacs_sim.planning.plan import ANY_SPACE_GB
from meshpacs_sim.planning.studies import PlanWorkload, Study

PERIODS = 256
"""Number of equal periods of the archives. New studies count as those of the last one."""


def _usual_hours(week: SharedWeek, site: int) -> int:
    """The hours of the week in which a site is open for at least half an hour, as bits."""
    return sum(1 << hour for hour in range(HOURS) if 2 * week.open_share(site, hour) >= 1)


class StudyCopies:
    """Chooses the sites that keep copies of each study, by hours and space as real nodes do."""

    def __init__(self, work: PlanWorkload, week: SharedWeek, copies: int) -> None:
        """`copies` includes the original at the site that made the study."""
        self._work = work
        self._others = copies - 1
        plan = work.plan
        sites = range(len(week.sites))
        self._reachable = [week.ever_connected_with(site) for site in sites]
        self._hours = [_usual_hours(week, site) for site in sites]
        self._nodes = [NodeId(bytes([site])) for site in sites]
        self._moves = plan.moves and self._others > 0
        self._limited = {site for site in sites if plan.site[site].space_gb < ANY_SPACE_GB}
        self._full: list[set[int]] = [set() for _ in range(PERIODS)]
        """For each period, the sites that have no space for its studies."""
        if self._limited:
            shares = [KEPT_UP_TO if is_always_on(its) else MOVED_UP_TO for its in self._hours]
            # Old copies make way only if other sites can take them.
            self._moves = self._moves and self._fill(reversed(range(PERIODS)), shares)
            if not self._moves:
                self._fill(range(PERIODS), [1.0] * len(sites))

    def sample(self, site: int) -> list[Study]:
        """`PERIODS` old studies of a site: one of each period, if their age matters."""
        count = self._work.old_count(site) if self._limited else PERIODS
        return [self._work.old_study(site, at * count // PERIODS) for at in range(PERIODS)]

    def copied_to(self, study: Study) -> tuple[int, ...]:
        """The sites that receive a copy, in this order."""
        period = study.turn * PERIODS // max(1, self._work.old_count(study.site))
        return self._complementary(study, self._full[min(period, PERIODS - 1)])

    def sites(self, study: Study) -> tuple[int, ...]:
        """All sites that keep the study, once the copies have arrived."""
        further = () if (site := self._adding_hours(study)) is None else (site,)
        return study.site, *self.copied_to(study), *further

    def holders(self, study: Study) -> int:
        """The `sites` of a study as a bit mask."""
        return sum(1 << site for site in self.sites(study))

    def moves(self, study: Study) -> list[tuple[Study, int, int]]:
        """The moves that a new study causes, each with its study, source and target.

        At a full site that is always on, an old study like this one makes way.
        """
        if not self._moves:
            return []
        old = study._replace(number=study.number - study.turn, when=-1)
        now = self.copied_to(study)
        later = self.copied_to(old)
        hubs = [site for site in now if site not in later and is_always_on(self._hours[site])]
        targets = [site for site in later if site not in now]
        moves = [(old, hub, target) for hub, target in zip(hubs, targets, strict=False)]
        if (further := self._adding_hours(study)) is not None:
            moves.append((study, study.site, further))
        return moves

    def _fill(self, periods: Iterable[int], shares: Sequence[float]) -> bool:
        """Fill these shares of the sites' space; returns whether that was enough for all copies."""
        free = [inf] * len(shares)
        for site in self._limited:
            free[site] = shares[site] * self._work.plan.site[site].space_gb * 1e9
        samples = [self.sample(site) for site in range(len(free)) if self._work.old_count(site)]
        sizes = [self._work.archive_bytes(sample[0].site) / PERIODS for sample in samples]
        is_enough = True
        for period in periods:
            full = self._full[period] = {site for site in self._limited if free[site] <= 0}
            for sample, size in zip(samples, sizes, strict=True):
                study = sample[period]
                chosen = self._complementary(study, full)
                is_enough &= len(chosen) == min(self._others, len(self._candidates(study, set())))
                for site in chosen:
                    free[site] -= size
        return is_enough

    def _candidates(self, study: Study, excluded: set[int]) -> list[Candidate]:
        """The sites that can take a study.

        Among sites with nearly equal hours, real nodes prefer the emptiest; here, chance decides
        which one that is.
        """
        return [
            Candidate(self._nodes[site], self._hours[site], len(study.order), place)
            for place, site in enumerate(study.order)
            if self._reachable[study.site] >> site & 1 and site not in excluded
        ]

    def _complementary(self, study: Study, full: set[int]) -> tuple[int, ...]:
        """The sites that real nodes would choose for the copies that a study needs."""
        able = self._candidates(study, full)
        chosen: list[int] = []
        while able and len(chosen) < self._others:
            hours = [self._hours[site] for site in (study.site, *chosen)]
            holder = choose_holder(able, hours, 0)
            assert holder is not None
            able.remove(holder)
            chosen.append(holder.node[0])
        return tuple(chosen)

    def _adding_hours(self, study: Study) -> int | None:
        """The site, of those with unlimited space, that gets an extra copy for its hours."""
        if not self._moves:
            return None
        holders = (study.site, *self.copied_to(study))
        least = self._others + 1
        nodes = tuple(self._nodes[site] for site in holders)
        facts = policy.Study(str(study.number), 0.0, least, least, most=least + 1, holders=nodes)
        able = self._candidates(study, self._limited.union(holders))
        hours = dict(zip(self._nodes, self._hours, strict=True))
        chosen = policy.POLICY.extend_hours(facts, able, hours)
        return None if chosen is None else chosen.node[0]
