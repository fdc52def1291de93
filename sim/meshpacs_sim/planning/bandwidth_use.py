"""The bandwidth that each site uses, how long transfers take, and warnings about both."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from fractions import Fraction

from meshpacs_sim.figures.figure import percent, plain
from meshpacs_sim.planning.evaluation import Evaluation, Variant
from meshpacs_sim.planning.opening_hours import DAY, HOURS, WEEK, hour_name
from meshpacs_sim.simulation.transfers import COPY, FETCH, MOVE, Transfer, to_bps

FULL = Fraction(4, 5)
"""Share of the bandwidth above which an hour counts as full, because queues start to grow."""

FULL_HOURS = 1
"""Number of full hours a week that triggers a warning."""

LATE_MINUTES = 240
"""A copy is late if it takes more than this many minutes in which both sites are open.

Bandwidth is then the reason, not closing times. The value is half of a working day.
"""

MAX_EXCEPTIONS = Fraction(1, 100)
"""Share of late copies, or of answers that differ from the prediction, that is tolerated.

A larger share triggers a warning.
"""

RELAY_DAY_GIB = 50
"""The daily limit of a relay: the default of `relay.day_gib`."""

FEW_LOOKUPS = 100
"""With fewer lookups of priors from other sites than this, their shares are too uncertain."""


@dataclass(frozen=True, slots=True)
class HourlyLoad:
    """Mean number of bytes in one direction of an internet connection in one hour of the week."""

    queries: Fraction = Fraction(0)
    """Queries and answers."""
    upkeep: Fraction = Fraction(0)
    """All other messages."""
    fetched: Fraction = Fraction(0)
    copied: Fraction = Fraction(0)
    relayed: Fraction = Fraction(0)
    """Images between other sites, fetched or copied."""

    @property
    def total(self) -> Fraction:
        """All bytes."""
        return self.queries + self.upkeep + self.fetched + self.copied + self.relayed


class BandwidthUse:
    """Upload or download of one site's internet connection."""

    def __init__(
        self, evaluation: Evaluation, variant: Variant, site: int, *, is_upload: bool
    ) -> None:
        plan = evaluation.plan
        engine = evaluation.engine
        messages = (engine.up if is_upload else engine.down)[site]
        mbit = plan.site[site].up_mbit if is_upload else plan.site[site].down_mbit
        full_bytes = FULL * to_bps(mbit) * 3600 / 8
        full_hours = 0
        sums = [[0] * 5 for _ in range(HOURS)]
        counts = [0] * HOURS
        for repetition in variant.repetitions:
            images = (repetition.network.up if is_upload else repetition.network.down)[site]
            for hour, (image, message) in enumerate(zip(images, messages, strict=True)):
                upkeep = message.total - message.queries
                sizes = (message.queries, upkeep, image.fetched, image.copied, image.relayed)
                if sum(sizes) > full_bytes:
                    full_hours += 1
                counts[hour % HOURS] += 1
                for kind, size in enumerate(sizes):
                    sums[hour % HOURS][kind] += size
        self.site = site
        self.is_upload = is_upload
        self.mbit = mbit
        self.hours = tuple(
            HourlyLoad(*(Fraction(size, count) for size in sizes)) if count else HourlyLoad()
            for sizes, count in zip(sums, counts, strict=True)
        )
        """The load in each hour from Monday on; hours that were not simulated have no load."""
        week_days = min(plan.days, 7)
        self.open_hours = Fraction(variant.week.open_minutes(site, 0, week_days * DAY), 60)
        """Simulated hours of a week in which the site is open."""
        self.full_hours = full_hours / Fraction(len(variant.repetitions) * plan.days, week_days)
        """Simulated hours of a week with a load above `FULL`."""

    def share(self, hour: int) -> Fraction:
        """The share of the speed that is used in an hour of the week."""
        return self.hours[hour].total * 8 / (3600 * to_bps(self.mbit))

    @property
    def busiest_hour(self) -> int:
        """The hour of the week with the highest load."""
        return max(range(HOURS), key=lambda hour: (self.hours[hour].total, -hour))

    @property
    def busiest_share(self) -> Fraction:
        """The share of the speed that is used in the busiest hour."""
        return self.share(self.busiest_hour)

    @property
    def busiest_mbit(self) -> float:
        """Mbit/s in the busiest hour."""
        return float(self.hours[self.busiest_hour].total * 8 / (3600 * 1_000_000))

    def relayed_gb(self) -> list[float]:
        """Mean GB relayed on each day of the week."""
        days = (self.hours[start : start + 24] for start in range(0, HOURS, 24))
        return [float(sum(hour.relayed for hour in day)) / 1e9 for day in days]

    def mean_mbit(self, purpose: str = "total") -> float:
        """Mean Mbit/s while the site is open, for one field of `HourlyLoad`."""
        if not self.open_hours:
            return 0.0
        size = sum((getattr(hour, purpose) for hour in self.hours), Fraction(0))
        return float(size * 8 / (self.open_hours * 3600 * 1_000_000))


def bandwidth_uses(evaluation: Evaluation, variant: Variant) -> list[BandwidthUse]:
    """Upload and download of every site with the load of a variant."""
    return [
        BandwidthUse(evaluation, variant, site, is_upload=is_upload)
        for site in range(len(evaluation.plan.site))
        for is_upload in (True, False)
    ]


class TransferTimes:
    """The durations of selected transfers, over all repetitions."""

    def __init__(self, variant: Variant, selects: Callable[[Transfer], bool]) -> None:
        networks = [repetition.network for repetition in variant.repetitions]
        selected = [
            transfer for network in networks for transfer in network.transfers if selects(transfer)
        ]
        finished = [transfer for transfer in selected if transfer.done >= 0]
        self.count = len(selected)
        self.unfinished = len(selected) - len(finished)
        self.minutes = sorted(transfer.done + 1 - transfer.first_minute for transfer in finished)
        """Durations of the finished transfers."""
        self.unsent_bytes = sum(transfer.left for transfer in selected)
        self.late = sum(_is_late(variant, transfer, networks[0].minute) for transfer in selected)
        """Transfers, finished or not, that took more than `LATE_MINUTES` with both sites open."""

    def within(self, share: Fraction) -> int | None:
        """The minutes within which this share of all transfers finished.

        None if a smaller share finished at all.
        """
        rank = -(-self.count * share.numerator // share.denominator)
        return self.minutes[rank - 1] if 0 < rank <= len(self.minutes) else None


def copies_from(variant: Variant, site: int) -> TransferTimes:
    """The durations of the copies that a site sends, counted from when the study is made."""
    return TransferTimes(
        variant, lambda transfer: transfer.src == site and COPY <= transfer.rank < MOVE
    )


def fetches_to(variant: Variant, site: int) -> TransferTimes:
    """The durations of a site's fetches, counted from when a holder answers."""
    return TransferTimes(variant, lambda transfer: transfer.dst == site and transfer.rank == FETCH)


def _is_late(variant: Variant, transfer: Transfer, end: int) -> bool:
    stop = transfer.done + 1 if transfer.done >= 0 else end
    if stop - transfer.first_minute <= LATE_MINUTES:
        return False
    both = 1 << transfer.src | 1 << transfer.dst
    stretches = variant.week.stretches(transfer.first_minute, stop, connected=True)
    return (
        sum(last - first for first, last, mask in stretches if mask & both == both) > LATE_MINUTES
    )


def warnings_of(evaluation: Evaluation) -> list[str]:
    """The main warnings: sites that never meet, congestion, late copies."""
    return [
        *_opening_hour_warnings(evaluation),
        *_relay_warnings(evaluation),
        *_bandwidth_warnings(evaluation),
        *_copy_warnings(evaluation),
        *_precision_warnings(evaluation),
    ]


def _opening_hour_warnings(evaluation: Evaluation) -> Iterator[str]:
    sites = evaluation.plan.site
    week = evaluation.planned.week
    for number, site in enumerate(sites):
        if not week.sites[number]:
            yield f"{site.name} is never open: studies made there are not available."
    apart = [
        f"{site.name} and {sites[other].name}"
        for number, site in enumerate(sites)
        for other in range(number + 1, len(sites))
        if week.sites[number] and week.sites[other]
        if not any(mask >> number & mask >> other & 1 for mask in week.masks)
    ]
    if apart:
        yield (
            "Never open at the same time, so they exchange neither queries nor copies: "
            f"{'; '.join(apart)}. They get each other's studies only from a copy at a third site."
        )


def _relay_warnings(evaluation: Evaluation) -> Iterator[str]:
    plan = evaluation.plan
    week = evaluation.planned.week
    if not plan.reachable:
        yield (
            "No site can be dialled, so none can search or fetch from another. Open the mesh port "
            "of one, or rent a small server as a relay (`meshpacs help connect-clinics`)."
        )
        return
    apart = sum(
        end - start
        for (start, end, mask), (_, _, connected) in zip(
            week.stretches(0, WEEK), week.stretches(0, WEEK, connected=True), strict=True
        )
        if mask.bit_count() > 1 and not connected
    )
    if apart:
        yield (
            f"In {plain(apart / 60)} hours a week several sites are open, but none that others "
            "can dial, so they exchange neither queries nor images. Let one more be reached, or "
            "rent a small server as a relay (`meshpacs help connect-clinics`)."
        )
    for use in bandwidth_uses(evaluation, evaluation.planned):
        busiest = max(use.relayed_gb())
        if use.is_upload and busiest * 1e9 > RELAY_DAY_GIB << 30:
            yield (
                f"{plan.site[use.site].name} relays {plain(busiest)} GB on the busiest day of the"
                f" week. Nodes stop after {RELAY_DAY_GIB} GiB, unless `relay.day_gib` is higher."
            )


def _bandwidth_warnings(evaluation: Evaluation) -> Iterator[str]:
    for use in bandwidth_uses(evaluation, evaluation.planned):
        if use.full_hours >= FULL_HOURS:
            name = evaluation.plan.site[use.site].name
            way = "upload" if use.is_upload else "download"
            yield (
                f"{name}'s {way} of {plain(use.mbit)} Mbit/s is more than"
                f" {percent(float(FULL))} full in {plain(float(use.full_hours))} hours a week; the"
                f" busiest is {hour_name(use.busiest_hour)}"
                f" ({percent(float(use.busiest_share))} on average)."
            )


def _copy_warnings(evaluation: Evaluation) -> Iterator[str]:
    for number, site in enumerate(evaluation.plan.site):
        times = copies_from(evaluation.planned, number)
        if times.late > MAX_EXCEPTIONS * times.count:
            unsent = times.unsent_bytes / len(evaluation.works) / 1e9
            yield (
                f"Copies from {site.name} fall behind: {percent(times.late / times.count)} of"
                f" them took more than {LATE_MINUTES // 60} hours in which both sites were open;"
                f" {plain(unsent)} GB were not sent at the end."
            )


def _precision_warnings(evaluation: Evaluation) -> Iterator[str]:
    lookups = evaluation.planned.lookups()
    count = len(evaluation.works[0].lookups)
    if lookups < FEW_LOOKUPS:
        yield (
            f"Only {lookups} priors from elsewhere were looked up in all repetitions, so the shares"
            " are uncertain. Raise `repeats`."
        )
    different = count - evaluation.same_answers
    if different > count * MAX_EXCEPTIONS:
        yield (
            f"In the first repetition, {plain(different)} of {plain(count)} queries were not "
            "answered by the sites that the opening hours predict. Use --thorough."
        )
    if evaluation.engine.refused:
        yield (
            f"{plain(evaluation.engine.refused)} queries of the first repetition were not sent,"
            " because the node was offline or over its rate limit "
            "(`meshpacs help protocol-search`, 4.6)."
        )
