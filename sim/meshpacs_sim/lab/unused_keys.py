"""Finds the keys of a scenario that have no effect because of the values of other keys."""

from collections.abc import Iterable, Iterator
from dataclasses import MISSING, fields, is_dataclass
from fnmatch import fnmatchcase
from typing import Any

from meshpacs_sim.churn.models import NoChurn
from meshpacs_sim.lab.scenario import Scenario, flat_values
from meshpacs_sim.lab.toml_tables import join
from meshpacs_sim.strategies.placement import PLACEMENTS

_VACATIONS = "copies.holidays copies.vacation_days copies.announced_percent copies.*_off*"
_REQUESTS = "copies.elsewhere_percent copies.popular_percent copies.zipf"
_VISITS = "copies.return_percent copies.return_days copies.priors"
_HOURS = "churn.opens churn.closes churn.days churn.ragged_minutes churn.left_on_percent"
_DIRECT = ("random_probing", "super_nodes", "central_index", "one_hop_dht", "log_dht")
_NO_LEASES = ("none", "owner", "path", "random")

RULES: tuple[tuple[str, tuple[Any, ...], str], ...] = (
    ("fidelity", ("kernel",), "mesh.ping_s mesh.pruning churn.silent_percent copies.hard_off_*"),
    ("mesh.topology.latency", ("",), "mesh.topology.latency_unit"),
    ("search.state", (False,), "search.both_ways"),
    ("search.unaware", (0,), "search.time_out_us"),
    ("search.repaired", (True,), "search.graft_us"),
    ("content.replication.rule", ("none",), "content.earlier_searches"),
    ("copies.days", (0,), "copies.*"),
    ("copies.strategy", (*_NO_LEASES, "even", *PLACEMENTS), "copies.most copies.cache_gb"),
    ("copies.strategy", _NO_LEASES, "copies.least"),
    ("copies.strategy", ("none",), "copies.announced_percent"),
    ("copies.strategy", (*_NO_LEASES, "even", *PLACEMENTS), "copies.moves"),
    ("copies.least", (1,), "copies.moves"),
    ("copies.demand", ("lookups",), _VISITS),
    ("copies.demand", ("visits",), "copies.requests_a_day copies.popular_percent copies.zipf"),
    ("copies.vacation_days", (0,), "copies.announced_percent"),
    ("copies.outages", (0,), "copies.outage_hours"),
    ("copies.lost_disks_percent", (0,), "copies.replaced_days"),
    ("links.reachable_percent", (100,), "links.punching_percent"),
    ("lists.clinics", (0,), "lists.*"),
    ("viewers.count", (0,), "viewers.*"),
    ("viewers.strategy", ("alone",), "viewers.up_mbit viewers.connected_s"),
    ("workload.circle", (1,), "workload.elsewhere_percent"),
    ("workload.elsewhere_percent", (0,), "workload.circle"),
    ("workload.recent_percent", (0,), "workload.recent_studies"),
    ("churn.model", ("none",), _VACATIONS),
    ("churn.stay_on_percent", (100,), f"{_HOURS} {_VACATIONS} churn.silent_percent"),
    ("adversaries.percent", (0,), "adversaries.from_us adversaries.queries adversaries.every_us"),
    ("measure.half_width", (0,), "measure.of"),
)
"""Rules as (key, values, patterns).

If the key has one of the values, the keys that match the patterns have no effect.
"""

NEEDS = {
    "mesh.pruning": ("search.strategy", "everyone"),
    "content.copies": ("content.placement.by", "counted"),
    "copies.even_copies": ("copies.strategy", "even"),
    f"{_REQUESTS} copies.*_a_day copies.study_mb copies.popular_*": ("workload.kind", "steady"),
    f"copies.demand {_VISITS}": ("workload.kind", "steady"),
}
"""Maps patterns of keys to the (key, value) without which those keys have no effect."""


def _unused(scenario: Scenario) -> Iterator[tuple[str, str]]:
    """Patterns of the keys that have no effect, each with the reason.

    Keys of user-defined classes are not checked.
    """
    values = flat_values(scenario.tree)
    for table, key in (("search", "strategy"), ("workload", "kind"), ("churn", "model")):
        if ":" in values[f"{table}.{key}"]:
            values = {name: value for name, value in values.items() if not name.startswith(table)}
    for key, causes, patterns in RULES:
        if values.get(key) in causes:
            yield patterns, f"{key} is {str(values[key]).lower()}"
    for unused, (key, needed) in NEEDS.items():
        if values.get(key) != needed:
            yield unused, f"{key} is not {needed}"
    search = values.get("search.strategy")
    copies = scenario.copies
    links = scenario.links
    if copies.demand == "lookups" and not copies.requests_a_day:
        yield _REQUESTS, "copies.requests_a_day is 0"
    if scenario.viewers.count:
        ends = "measure.queries measure.duration_s measure.half_width measure.of measure.batch"
        yield (
            f"{ends} measure.warm_up_* measure.trace measure.drawn_query fidelity",
            "viewers.count replaces the searches",
        )
    if search in _DIRECT and values["content.replication.rule"] == "none":
        degrees = "mesh.topology.degree mesh.topology.neighbours"
        yield f"mesh.overlay {degrees}", f"{search} does not use the overlay"
    if scenario.mesh.overlay == "own" and values["mesh.topology.kind"] != "meshpacs":
        yield "mesh.topology*", "mesh.overlay is own"
    if scenario.mesh.size <= scenario.mesh.own_topology.settings.full_mesh:
        yield "mesh.topology.neighbours", "all nodes of so small a mesh are neighbours"
    if search == "digests" and scenario.mesh.repaired:
        yield "search.stale", "offline nodes lose their links in this overlay"
    if search and scenario.churn == NoChurn() and not scenario.faults:
        repairs = "search.repaired search.republished search.graft_us"
        yield f"{repairs} search.stale search.unaware search.time_out_us", "no node goes offline"
    for key, replaced in (
        ("copies.zipf", "copies.popular_percent"),
        ("roads.sites_m", "roads.side_m"),
    ):
        if values.get(key):
            yield replaced, f"{key} replaces it"
    if not (links.loss_ppm or any(road.loss_ppm for road in links.roads)):
        yield "links.rto_us", "no segment is lost"
    if values.get("workload.kind") == "clinics" and not copies.days:
        yield "workload.modalities workload.before_days", "copies.days is 0"
    if scenario.fidelity == "engine" and not scenario.measure.half_width:
        yield "measure.batch", "fidelity is engine and measure.half_width is 0"
    if scenario.fidelity == "kernel" and copies.strategy in (*_NO_LEASES, *PLACEMENTS):
        yield "copies.line_mbit", "the kernel makes the copies of this strategy at once"


def _changed_keys(table: Any, path: str = "") -> Iterator[str]:
    """The keys that do not have their defaults. Stored scenarios spell out all the others."""
    for field in fields(table):
        key = join(path, field.name)
        value = getattr(table, field.name)
        default = field.default if field.default_factory is MISSING else field.default_factory()
        if type(value) is not type(default) if is_dataclass(value) else value != default:
            yield key
        if is_dataclass(value):
            yield from _changed_keys(value, key)


def unused_keys(scenarios: Iterable[Scenario]) -> list[str]:
    """A warning for each key that has an effect in none of the scenarios that set it."""
    warnings = {}
    used = set()
    for scenario in scenarios:
        rules = [
            (pattern, why) for patterns, why in _unused(scenario) for pattern in patterns.split()
        ]
        for key in _changed_keys(scenario):
            if reasons := [why for pattern, why in rules if fnmatchcase(key, pattern)]:
                warnings[key] = f"{key} has no effect, because {reasons[0]}."
            else:
                used.add(key)
    return [text for key, text in warnings.items() if key not in used]
