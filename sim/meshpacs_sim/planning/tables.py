"""The results for a plan in sentences and tables, for the terminal and for the HTML page."""

from collections.abc import Sequence
from dataclasses import astuple
from fractions import Fraction

from meshpacs_sim.figures.figure import NOTHING, ends, percent, plain
from meshpacs_sim.figures.html_page import Table
from meshpacs_sim.planning.bandwidth_use import (
    LATE_MINUTES,
    BandwidthUse,
    TransferTimes,
    bandwidth_uses,
    copies_from,
    fetches_to,
)
from meshpacs_sim.planning.evaluation import Evaluation, Variant
from meshpacs_sim.planning.opening_hours import HOURS, hour_name
from meshpacs_sim.planning.prefetch import PrefetchResult
from meshpacs_sim.planning.repetition import PriorAvailability
from meshpacs_sim.simulation.relayed_transfers import RELAY_MBIT
from meshpacs_sim.statistics.intervals import Estimate

NIGHT_HOURS = (*range(6), 22, 23)

NOTABLE_MBIT = 0.05
"""The summary mentions a variant's additional bandwidth only above this many Mbit/s."""

ROUTERS = (
    "Routers: two sites that others cannot dial exchange images directly if both have `punching`."
    " Otherwise a rented relay carries them at the speed of its connection or, without one, the"
    f" reachable site that can relay most, at up to {RELAY_MBIT} Mbit/s in all. The model does not"
    " stop a relay at its limits of connections and daily volume. Queries between such sites always"
    " take the relay's detour, and nothing passes between them while no reachable site is open;"
    " after hole punching, real nodes go on with searches and running fetches."
)

NO_ABSENCES = "The plan leaves out holidays and outages, which make fewer priors available."


def summary(evaluation: Evaluation) -> list[str]:
    """The main results: first the plan, then each variant, then what they assume."""
    planned = evaluation.planned
    prefetch = _prefetch_summary(planned) if evaluation.plan.prefetch else []
    if not planned.lookups():
        return ["Nobody looked up a prior that was made at another site.", *prefetch]
    lookups = plain(planned.lookups() / len(planned.repetitions))
    at_once, later, never = (
        _percent(planned.share(availability)) for availability in PriorAvailability
    )
    text = (
        f"Of the {lookups} priors that are looked up in {evaluation.plan.days} days and were made"
        f" at another site, {at_once} are available at once, {later} later on the same day, and"
        f" {never} not on that day."
    )
    others = (_variant_summary(evaluation, variant) for variant in evaluation.variants[1:])
    return [text, *others, *prefetch, NO_ABSENCES]


def prefetched(variant: Variant, site: int | None = None) -> PrefetchResult:
    """The prefetch counts summed over all repetitions, of one site or of all sites."""
    results = (
        astuple(result)
        for repetition in variant.repetitions
        for number, result in enumerate(repetition.prefetched)
        if site in {None, number}
    )
    return PrefetchResult(*map(sum, zip(*results, strict=True)))


def _prefetch_cells(variant: Variant, site: int | None = None) -> list[str]:
    found = prefetched(variant, site)
    repeats = len(variant.repetitions)
    shares = (found.local, found.opened), (found.local_if_online, found.online_in_time)
    sizes = found.bytes, found.no_show_bytes, found.unopened_bytes
    return [
        plain(found.opened / repeats),
        *(percent(some / every) if every else NOTHING for some, every in shares),
        *(plain(size / repeats / 1e9) for size in sizes),
    ]


def _prefetch_summary(planned: Variant) -> list[str]:
    opened, local, if_online, size, no_shows, unopened = _prefetch_cells(planned)
    text = (
        f"Prefetch: of the {opened} selected priors from other sites that are opened, {local} are"
        f" there in time, and {if_online} of those whose holder was online in time. Of {size} GB,"
        f" {no_shows} GB are for patients who do not come, and {unopened} GB are not opened."
    )
    return [text] if prefetched(planned).opened else []


def prefetch_tables(evaluation: Evaluation) -> list[Table]:
    """The table of priors that arrived in time, by site and by variant; none without prefetch."""
    if evaluation.plan.prefetch is None:
        return []
    sites = enumerate(evaluation.plan.site)
    rows = [[site.name, *_prefetch_cells(evaluation.planned, number)] for number, site in sites]
    rows += [
        [f"all sites, {variant.name}", *_prefetch_cells(variant)] for variant in evaluation.variants
    ]
    heads = ["", "opened", "there in time", "if a holder was online", "GB", "GB for no-shows"]
    return [Table("Prefetched priors", [*heads, "GB not opened"], rows)]


def _variant_summary(evaluation: Evaluation, variant: Variant) -> str:
    before, after = (
        _percent(case.share(PriorAvailability.AT_ONCE)) for case in (evaluation.planned, variant)
    )
    pairs = zip(
        bandwidth_uses(evaluation, evaluation.planned),
        bandwidth_uses(evaluation, variant),
        strict=True,
    )
    old, new = max(pairs, key=lambda pair: pair[1].busiest_share - pair[0].busiest_share)
    more_mbit = new.busiest_mbit - old.busiest_mbit
    load = "no site uses noticeably more bandwidth"
    if more_mbit > NOTABLE_MBIT:
        load = (
            f"{evaluation.plan.site[new.site].name} {'sends' if new.is_upload else 'receives'}"
            f" {plain(more_mbit)} Mbit/s more in its busiest hour,"
            f" {percent(float(new.busiest_share))} of its bandwidth"
        )
    gain = f"still {after} at once" if after == before else f"{after} at once instead of {before}"
    return f"With {variant.name}: {gain}; {load}."


def availability_table(evaluation: Evaluation) -> Table:
    """The table of when priors are available at each site."""
    planned = evaluation.planned
    reachability = evaluation.reachability
    rows = []
    for number, site in enumerate(evaluation.plan.site):
        worst = _worst_open_hour(evaluation, number, reachability.available_by_hour(number))
        rows.append([site.name, *_availability_cells(planned, number), worst])
    rows.append(["all sites", *_availability_cells(planned, None), ""])
    heads = ["", "looked up", "at once", "later that day", "not that day", "worst while open"]
    return Table("Priors that were made at another site", heads, rows)


def _availability_cells(variant: Variant, site: int | None) -> list[str]:
    lookups = plain(variant.lookups(site) / len(variant.repetitions))
    return [
        lookups,
        *(_with_interval(variant.share(availability, site)) for availability in PriorAvailability),
    ]


def _worst_open_hour(evaluation: Evaluation, site: int, shares: Sequence[Fraction | None]) -> str:
    week = evaluation.planned.week
    known = [
        (share, hour)
        for hour, share in enumerate(shares)
        if share is not None and week.open_share(site, hour)
    ]
    if not known:
        return NOTHING
    share, hour = min(known)
    equal = sum(other == share for other, _ in known)
    local = hour_name((hour + evaluation.plan.minutes_ahead(site) // 60) % HOURS)
    more = f" and {plain(equal - 1)} other hours" if equal > 1 else ""
    return f"{percent(float(share))}\n{local}{more}"


def variant_table(evaluation: Evaluation) -> Table:
    """Availability and cost of each variant."""
    rows = []
    for variant in evaluation.variants:
        at_once, later, never = (variant.share(availability) for availability in PriorAvailability)
        use = max(bandwidth_uses(evaluation, variant), key=lambda use: use.busiest_share)
        busiest = f"{percent(float(use.busiest_share))}, {hour_name(use.busiest_hour)}"
        rows.append(
            [
                variant.name,
                _with_interval(at_once),
                "" if variant is evaluation.planned else _gain(variant, evaluation.planned),
                f"{_percent(later)} / {_percent(never)}",
                f"{_direction_name(evaluation, use)}\n{busiest}",
                _late_copies(evaluation, variant),
            ]
        )
    heads = [
        "",
        "at once",
        "gain (points)",
        "later / not that day",
        "busiest connection",
        f"copies over {LATE_MINUTES // 60} open hours",
    ]
    return Table("What would help: the same patients, lookups and bandwidths", heads, rows)


def _gain(variant: Variant, planned: Variant) -> str:
    gain = variant.gain_over(planned)
    if gain is None:
        return NOTHING
    share = gain.difference
    points = Estimate(100 * share.value, 100 * share.low, 100 * share.high, share.n)
    return _two_lines(plain(points.value), ends(points))


def _late_copies(evaluation: Evaluation, variant: Variant) -> str:
    times = [copies_from(variant, site) for site in range(len(evaluation.plan.site))]
    count = sum(timing.count for timing in times)
    return percent(sum(timing.late for timing in times) / count) if count else NOTHING


def unavailable_table(evaluation: Evaluation) -> Table:
    """The table of studies that no open site has."""
    plan = evaluation.plan
    reachability = evaluation.reachability
    rows = []
    for number, site in enumerate(plan.site):
        shares = reachability.unavailable_by_hour(number)
        night = [shares[hour] for hour in range(HOURS) if hour % 24 in NIGHT_HOURS]
        closed = evaluation.planned.week.longest_closed(number)
        rows.append(
            [
                site.name,
                plain(site.studies_per_day * plan.archive_days),
                percent(float(reachability.kept_nowhere_else(number))),
                percent(float(sum(shares) / HOURS)),
                percent(float(sum(night) / len(night))),
                _duration(closed) if closed else "never closed",
            ]
        )
    heads = [
        "made at",
        "studies kept",
        "kept nowhere else",
        "unavailable, all week",
        "at night (22 to 6)",
        "longest closed",
    ]
    return Table("Studies that are unavailable while sites are closed", heads, rows)


def bandwidth_tables(evaluation: Evaluation, variant: Variant) -> list[Table]:
    """All tables about the bandwidth of a variant."""
    tables = [bandwidth_table(evaluation, variant)]
    if not all(site.reachable for site in evaluation.plan.site):
        tables.append(relay_table(evaluation, variant))
    return [*tables, transfer_table(evaluation, variant)]


def bandwidth_table(evaluation: Evaluation, variant: Variant) -> Table:
    """The bandwidth that each site uses."""
    rows = []
    for use in bandwidth_uses(evaluation, variant):
        messages = 1000 * (use.mean_mbit("queries") + use.mean_mbit("upkeep"))
        share = percent(float(use.busiest_share))
        rows.append(
            [
                _direction_name(evaluation, use),
                plain(use.mbit),
                *(plain(use.mean_mbit(kind), 2) for kind in ("total", "fetched", "copied")),
                plain(messages, 2),
                f"{plain(use.busiest_mbit, 2)} ({share})\n{hour_name(use.busiest_hour)}",
                plain(float(use.full_hours)),
            ]
        )
    heads = [
        "Mbit/s while open",
        "speed",
        "load",
        "fetched",
        "copies",
        "messages (kbit/s)",
        "busiest hour",
        "hours > 80 %",
    ]
    return Table(f"Use of bandwidth, {variant.name}", heads, rows)


def relay_table(evaluation: Evaluation, variant: Variant) -> Table:
    """The traffic that sites relay for those that others cannot dial."""
    days = min(evaluation.plan.days, 7)
    rows = []
    for use in bandwidth_uses(evaluation, variant):
        if use.is_upload and evaluation.plan.site[use.site].reachable:
            relayed = use.relayed_gb()
            hour = max(range(HOURS), key=lambda hour: (use.hours[hour].relayed, -hour))
            mbit = float(use.hours[hour].relayed * 8 / (3600 * 1_000_000))
            rows.append(
                [
                    evaluation.plan.site[use.site].name,
                    plain(sum(relayed) / days),
                    plain(max(relayed)),
                    f"{plain(mbit, 2)} Mbit/s ({percent(mbit / use.mbit)})\n{hour_name(hour)}",
                ]
            )
    heads = ["", "GB a day", "GB on the busiest day", "busiest hour (of the upload)"]
    return Table(f"Images relayed for other sites, {variant.name}", heads, rows)


def transfer_table(evaluation: Evaluation, variant: Variant) -> Table:
    """How long copies and fetched images take."""
    rows = []
    for number, site in enumerate(evaluation.plan.site):
        for name, times in (
            (f"{site.name} fetches", fetches_to(variant, number)),
            (f"{site.name} sends copies", copies_from(variant, number)),
        ):
            if times.count:
                rows.append([name, *_transfer_cells(times, len(evaluation.works))])
    heads = ["", "studies", "half within", "19 of 20 within", "slowest", "unfinished at the end"]
    return Table(f"How long images take, {variant.name}", heads, rows)


def _transfer_cells(times: TransferTimes, repetitions: int) -> list[str]:
    unfinished = plain(times.unfinished / repetitions)
    if times.unfinished:
        unfinished += f"\n{plain(times.unsent_bytes / repetitions / 1e9)} GB"
    within = (times.within(share) for share in (Fraction(1, 2), Fraction(19, 20)))
    return [
        plain(times.count / repetitions),
        *("not reached" if minutes is None else _duration(minutes) for minutes in within),
        _duration(times.minutes[-1]) if times.minutes else NOTHING,
        unfinished,
    ]


def method(evaluation: Evaluation) -> list[str]:
    """A description of the method: which parts ran the real protocol, and which were modelled."""
    plan = evaluation.plan
    engine = evaluation.engine
    took = sorted(engine.took_us)
    median = f"; median time {plain(took[len(took) // 2] / 1000)} ms" if took else ""
    simulated = "all repetitions and variants" if evaluation.thorough else "the first repetition"
    others = (
        ""
        if evaluation.thorough
        else " For all other repetitions and variants it is assumed that every open site answers;"
        " --thorough simulates them, too."
    )
    queries = (
        f"Queries: those of {simulated} were simulated with the protocol code of real nodes,"
        " message by message, with these opening hours and bandwidths"
        f" ({plain(engine.events)} events in the first repetition{median})."
        f" {plain(evaluation.same_answers)} of {plain(len(evaluation.works[0].lookups))} queries"
        f" were answered by exactly the sites that were open.{others}"
    )
    images = (
        "Images: a model sends them minute by minute while both sites are open, limited by the"
        " sender's upload and the receiver's download, fetches before copies, the oldest first."
        " A fetch uses the one holder that would end first; real nodes use several at once and are"
        " often faster. A fetched study does not count as a copy."
    )
    studies = (
        "Studies and queries: random, at rates that follow the hour and the weekday, with sizes by"
        " modality without compression (`meshpacs help simulator`, Content and workloads). All"
        " variants have the same."
    )
    intervals = (
        f"Intervals: 95 %, from {plan.repeats} repetitions of {plan.days} days. Hours of the week"
        f" are by {plan.site[0].name}'s clock, but those of “worst while open” by the site's own."
    )
    omitted = (
        "Not simulated: holidays and outages, open study lists, compression on the way, and that"
        " copies slow down for other traffic, such as the telephone."
    )
    routers = [] if all(site.reachable for site in plan.site) else [ROUTERS]
    return [queries, images, *routers, studies, intervals, omitted]


def _direction_name(evaluation: Evaluation, use: BandwidthUse) -> str:
    return f"{evaluation.plan.site[use.site].name} {'up' if use.is_upload else 'down'}"


def _percent(estimate: Estimate | None) -> str:
    return NOTHING if estimate is None else percent(estimate.value)


def _with_interval(estimate: Estimate | None) -> str:
    if estimate is None:
        return NOTHING
    return _two_lines(percent(estimate.value), ends(estimate, share=True))


def _two_lines(value: str, interval: str) -> str:
    return f"{value}\n{interval}" if interval else value


def _duration(minutes: int) -> str:
    if minutes < 120:
        return f"{minutes} min"
    if minutes < 2880:
        return f"{plain(minutes / 60, 2)} h"
    return f"{plain(minutes / 1440, 2)} days"
