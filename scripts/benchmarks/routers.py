"""A fetch through a hole in both clinics' routers, compared with one through a forwarded port."""

from dataclasses import dataclass, field

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Stopwatch,
    Unmeasurable,
    ratio,
    under,
)
from testbed.images import Study
from testbed.internet import Quality
from testbed.line import device_bytes
from testbed.namespaces import entered
from testbed.nodes import NotHere
from testbed.routers import Router, routed_mesh, router_of

HOLDER, FETCHER = "West", "East"

LINE = Quality(upload_mbit=20, download_mbit=100, delay_s=0.02)

IMAGES = 190
"""100 MB of CT."""


@dataclass(frozen=True, slots=True)
class _Fetches:
    """One value for each round."""

    seconds: list[float] = field(default_factory=list)
    relay_percents: list[float] = field(default_factory=list)


def bench(context: BenchmarkContext) -> list[Figure]:
    """Fetch the same study in two meshes, which differ in the holder's router."""
    series = context.series[0]
    count = series.count(context.size(IMAGES, 8))
    try:
        punched = _measure(context, Router.DROPS, count)
        forwarded = _measure(context, Router.FORWARDS, count)
    except NotHere as error:
        raise Unmeasurable(str(error)) from error
    how = f"{series.describe(count)}; {LINE.upload_mbit} Mbit/s, {2000 * LINE.delay_s:.0f} ms"
    share = "of the bytes that the fetching clinic receives"
    return [
        Figure("through both routers", "s", tuple(punched.seconds), how),
        Figure("with a forwarded port", "s", tuple(forwarded.seconds), how),
        ratio("both routers : forwarded port", punched.seconds, forwarded.seconds, under(1.1)),
        Figure("sent to the relay", "%", tuple(punched.relay_percents), share, under(1)),
    ]


def _measure(context: BenchmarkContext, holders_router: Router, count: int) -> _Fetches:
    context.say(f"the holder's router {holders_router.name.lower()}")
    routers = {HOLDER: holders_router, FETCHER: Router.DROPS}
    study = Study(1)
    fetches = _Fetches()
    with context.temporary_folder("routers") as folder, routed_mesh(folder, routers, LINE) as mesh:
        context.series[0].write(study, count, folder / "files")
        with entered(HOLDER):
            mesh.clinics[HOLDER].import_files(folder / "files")
        for _ in range(context.rounds):
            relay_before = mesh.bytes_to_relay()
            before, _ = device_bytes(router_of(FETCHER))
            with Stopwatch() as watch:
                done = mesh.fetch(FETCHER, study)
            if done["instances"] != count:
                raise Unmeasurable(f"The fetch brought {done['instances']} of {count} instances.")
            after, _ = device_bytes(router_of(FETCHER))
            to_relay = mesh.bytes_to_relay() - relay_before
            fetches.seconds.append(watch.s)
            fetches.relay_percents.append(100 * to_relay / (after - before))
            mesh.clinics[FETCHER].run("delete", study.uid, "--yes")
    return fetches
