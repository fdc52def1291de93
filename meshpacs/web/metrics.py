"""Metrics of a node for Prometheus, at `/metrics`."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from math import inf

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import Receive, Scope, Send

from meshpacs.common.ids import SECOND
from meshpacs.features.forwarding.views import UNSENT, RuleView, State
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.replication.views import CopiesView, PopularStudyView
from meshpacs.operation.health.clinic_views import ClinicsView, ClinicView
from meshpacs.operation.health.views import CounterView, PeerState, PeerView, StatusView
from meshpacs.web.callers import Callers
from meshpacs.web.error_responses import ErrorHandler

PATH = "/metrics"

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

UNKNOWN = 3
"""The health of a clinic without a current report. Like a problem, it is above 0."""

CLINIC_FIGURES = {
    "health": "0: fine, 1: something needs attention, 2: broken, 3: off or unknown",
    "last_health": "The health in its last report",
    "reported_seconds": "Unix time of its last report",
    "disk_free_bytes": "Free space on its archive's disk",
    "disk_full_seconds": "Unix time at which that disk will be full",
    "backup_seconds": "Unix time of its last good backup; 0 for never",
    "studies_only_there": "Studies without a copy elsewhere; +Inf without replication",
    "last_image_seconds": "Unix time of its last received image; 0 for never",
}

_ESCAPES = str.maketrans({"\\": r"\\", "\n": r"\n", '"': r"\""})


class Gauge:
    """A family of samples, in the text format of Prometheus."""

    kind = "gauge"
    suffix = ""

    def __init__(
        self, name: str, what: str, value: float | None = None, labels: Sequence[str] = ()
    ) -> None:
        self._name = name + self.suffix
        self._labels = labels
        self.lines = [f"# HELP {self._name} {what}\n# TYPE {self._name} {self.kind}\n"]
        if value is not None:
            self.add_metric((), value)

    def add_metric(self, labels: Sequence[str], value: float) -> None:
        pairs = sorted(zip(self._labels, labels, strict=True))
        named = ",".join(f'{name}="{text.translate(_ESCAPES)}"' for name, text in pairs)
        number = "+Inf" if value == inf else float(value)
        self.lines.append(f"{self._name}{named and '{' + named + '}'} {number}\n")


class Counter(Gauge):
    kind = "counter"
    suffix = "_total"


class MetricsApp:
    """The ASGI application, for API clients with a token and signed-in users."""

    def __init__(self, node: WholeNode, callers: Callers) -> None:
        self._node = node
        self._callers = callers
        self._answer = ErrorHandler(self._metrics)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._callers.may_read_metrics(scope):
            await self._answer(scope, receive, send)
            return
        body = {
            "what": "The token is missing or wrong.",
            "mend": "Make one with `meshpacs token add prometheus --role metrics`.",
        }
        challenge = {"WWW-Authenticate": 'Bearer realm="meshpacs"'}
        await JSONResponse(body, 401, challenge)(scope, receive, send)

    async def _metrics(self, request: Request) -> Response:
        node = self._node
        metrics = collect(
            await node.health.status(),
            await node.status.peers(),
            await node.copies.overview(),
            node.status.counters(),
            await node.copies.popular.of_node(),
        )
        searches = _searches(node.absences.searches)
        sees_all = self._callers.may_monitor_clinics(request.scope)
        clinics = _clinics(await node.clinics.last_known()) if sees_all else ()
        rules = _forwarding(await node.forwarding.views())
        families = (*metrics, searches, *rules, *clinics)
        text = "".join(line for metric in families for line in metric.lines)
        return Response(text, media_type=CONTENT_TYPE)


def collect(
    status: StatusView,
    peers: Collection[PeerView],
    copies: CopiesView,
    counters: Iterable[CounterView],
    popular: Sequence[PopularStudyView] = (),
) -> Iterator[Gauge]:
    """All metrics. Labels have names of clinics and no patient data."""
    archive = status.archive
    cache = copies.cache
    most_bytes = copies.cache.most_bytes
    for name, what, value in (
        ("health", "0: fine, 1: something needs attention, 2: broken", int(status.level)),
        ("studies", "Studies in this archive", archive.studies),
        ("instances", "Instances in this archive", archive.instances),
        ("archive_bytes", "Size of this archive", archive.bytes),
        ("disk_free_bytes", "Free space on the archive's disk", archive.disk_free_bytes),
        ("conflicts", "Instances that wait for a decision", archive.conflicts),
        ("uptime_seconds", "Time since the start", status.uptime_us / 1e6),
        ("neighbours", "Members with a control link", status.neighbours),
        ("studies_only_here", "Own unrestricted studies without another copy", copies.only_here),
        ("studies_owed_copies", "Own unrestricted studies with too few copies", copies.owed),
        ("studies_popular", "Own studies whose demand gives them further copies", copies.popular),
        ("cache_studies", "Fetched studies without a lease", cache.studies),
        ("cache_bytes", "Size of the cache", cache.bytes),
        ("cache_limit_bytes", "copies.cache_gib", inf if most_bytes is None else most_bytes),
    ):
        yield Gauge(f"meshpacs_{name}", what, value)
    yield Counter("meshpacs_cache_dropped", "Studies dropped from the cache", cache.dropped)
    yield from _popular(popular)
    info = Gauge("meshpacs_info", "This node", labels=("name", "version"))
    info.add_metric((status.name, status.version), 1)
    yield info
    troubles = Gauge(
        "meshpacs_trouble",
        "The level of each problem, labelled with its text and remedy",
        # `what` has numbers that change. An alert needs a label that stays until the problem ends.
        labels=("trouble", "what", "mend"),
    )
    for problem in status.troubles:
        labels = problem.identity, problem.what, problem.mend
        troubles.add_metric(labels, int(problem.level))
    yield troubles
    yield from _members(peers)
    traffic = Counter(
        "meshpacs_traffic_bytes", "Traffic with other nodes", labels=("purpose", "direction")
    )
    sums: dict[tuple[str, str], int] = {}
    for counter in counters:
        for direction, size in (("in", counter.bytes_in), ("out", counter.bytes_out)):
            key = (counter.purpose, direction)
            sums[key] = sums.get(key, 0) + size
    for key, size in sums.items():
        traffic.add_metric(key, size)
    yield traffic


def _searches(counts: Mapping[str, int]) -> Counter:
    searches = Counter(
        "meshpacs_searches",
        "Searches: complete, covered by copies, or with a gap",
        labels=("answer",),
    )
    for answer, count in counts.items():
        searches.add_metric((answer,), count)
    return searches


def _forwarding(rules: Iterable[RuleView]) -> Iterator[Gauge]:
    prefix = "meshpacs_forwarding"
    studies = Gauge(f"{prefix}_studies", "Studies of each rule", labels=("rule", "state"))
    since = Gauge(
        f"{prefix}_waiting_since_seconds",
        "Unix time since which the oldest study has waited; 0 if none",
        labels=("rule",),
    )
    for rule in rules:
        for state in (*UNSENT, State.SENT):
            studies.add_metric((rule.name, state), getattr(rule, state))
        since.add_metric((rule.name,), rule.waiting_since_us // SECOND)
    yield from (studies, since)


def _members(peers: Iterable[PeerView]) -> Iterator[Gauge]:
    prefix = "meshpacs_member"
    name = ("name",)
    up = Gauge(f"{prefix}_up", "Whether it answers", labels=name)
    verdict = Gauge(f"{prefix}_verdict", "1 for its present verdict", labels=(*name, "verdict"))
    since = Gauge(
        f"{prefix}_verdict_since_seconds", "Unix time of its verdict; 0 if unknown", labels=name
    )
    round_trip = Gauge(f"{prefix}_round_trip_seconds", "Round trip to a neighbour", labels=name)
    offset = Gauge(f"{prefix}_clock_offset_seconds", "Its clock minus this node's", labels=name)
    failed = Counter(
        f"{prefix}_failed_transfers",
        "Fetches and copies from it that stalled or broke off",
        labels=name,
    )
    for peer in peers:
        down = peer.state in (PeerState.UNREACHABLE, PeerState.SUSPENDED)
        up.add_metric((peer.name,), int(not down))
        verdict.add_metric((peer.name, peer.verdict), 1)
        since.add_metric((peer.name,), peer.since_us // 1_000_000)
        if peer.round_trip_us is not None:
            round_trip.add_metric((peer.name,), peer.round_trip_us / 1e6)
        if peer.clock_offset_us is not None and not down:
            offset.add_metric((peer.name,), peer.clock_offset_us / 1e6)
        failed.add_metric((peer.name,), peer.failed_transfers)
    yield from (up, verdict, since, round_trip, offset, failed)


def _clinics(view: ClinicsView) -> Iterator[Gauge]:
    """The table and the problems of `health --all`, from the last reports."""
    prefix = "meshpacs_clinic"
    name = ("name",)
    info = Gauge(f"{prefix}_info", "Each clinic", labels=(*name, "version", "state", "problems"))
    gauges = {
        key: Gauge(f"{prefix}_{key}", what, labels=name) for key, what in CLINIC_FIGURES.items()
    }
    for clinic in view.clinics:
        problems = ", ".join(kind.label for kind in clinic.kinds)
        info.add_metric((clinic.name, clinic.version, clinic.state, problems), 1)
        for key, value in _figures(clinic).items():
            if value is not None:
                gauges[key].add_metric((clinic.name,), value)
    troubles = Gauge(
        f"{prefix}_trouble",
        "A problem that other clinics report, and its remedy",
        labels=(*name, "kind", "what", "mend"),
    )
    for problem in view.troubles:
        troubles.add_metric(
            (problem.clinic, problem.kind, problem.what, problem.mend), problem.level
        )
    yield from (info, *gauges.values(), troubles)


def _figures(clinic: ClinicView) -> dict[str, float | None]:
    """A clinic's `CLINIC_FIGURES`. Unknown ones are None or missing."""
    if clinic.last_level is None:
        return {"health": UNKNOWN}
    return {
        "health": UNKNOWN if clinic.level is None else clinic.level,
        "last_health": clinic.last_level,
        "reported_seconds": clinic.reported_us // SECOND,
        "disk_free_bytes": clinic.disk_free_bytes,
        "disk_full_seconds": clinic.disk_full_us // SECOND or None,
        "backup_seconds": clinic.backup_us // SECOND,
        "studies_only_there": inf if clinic.only_there is None else clinic.only_there,
        "last_image_seconds": clinic.last_image_us // SECOND,
    }


def _popular(studies: Sequence[PopularStudyView]) -> Iterator[Gauge]:
    """The most used studies that this clinic owns.

    They are labelled by rank, because a UID could identify a patient.
    """
    prefix = "meshpacs_popular_study"
    rank = ("rank",)
    demand = Gauge(
        f"{prefix}_demand",
        "Clinics that use the own study of this rank, weighted by age",
        labels=rank,
    )
    copies = Gauge(f"{prefix}_copies", "Its copies at the owner and with a lease", labels=rank)
    wanted = Gauge(
        f"{prefix}_wanted_copies",
        "The copies that it should have, and why",
        labels=(*rank, "reason"),
    )
    for at, study in enumerate(studies, 1):
        demand.add_metric((str(at),), study.demand)
        copies.add_metric((str(at),), study.copies)
        wanted.add_metric((str(at), study.reason), study.wanted)
    yield from (demand, copies, wanted)
