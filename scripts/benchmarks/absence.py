"""Searches in the grown mesh while practices are off, whose studies the hub keeps."""

from time import sleep

from benchmarks.measurement import Figure, Stopwatch, ratio, under
from benchmarks.practice import Practice
from meshpacs.node.replication.absences import VALID_S
from testbed.grown_mesh import EAST, HUB, NORTH, SOUTH
from testbed.images import Study
from testbed.namespaces import entered
from testbed.nodes import Broken
from testbed.past_years import FIRST_STUDY

AT_HOLDER = "a search at the hub: all practices off : on"
AT_PRACTICE = "a search at North: South and East off : on"


def bench(practice: Practice) -> list[Figure]:
    """Time a search by Patient ID at the hub and at a practice, and the stops."""
    mesh = practice.mesh
    stops_ms = []

    def stop(name: str) -> None:
        with Stopwatch() as watch:
            mesh.switch_off(name)
        stops_ms.append(1000 * watch.s)

    north_on, hub_on = (_searches(practice, name, "all on") for name in (NORTH, HUB))
    try:
        stop(SOUTH)
        stop(EAST)
        two_off = [_searches(practice, name, "South and East off") for name in (NORTH, HUB)]
        stop(NORTH)
        hub_alone = _searches(practice, HUB, "all practices off")
    finally:
        for name in (NORTH, SOUTH, EAST):
            mesh.restore(name)
    mesh.wait_linked()
    return [
        north_on,
        hub_on,
        *two_off,
        hub_alone,
        ratio(AT_HOLDER, hub_alone.values, hub_on.values, under(1.5)),
        ratio(AT_PRACTICE, two_off[0].values, north_on.values, under(1.5)),
        Figure("the stop of a practice", "ms", tuple(stops_ms), "with its statement"),
    ]


def _searches(practice: Practice, name: str, state: str) -> Figure:
    took_ms = []
    query = {"keys": [f"PatientID={Study(FIRST_STUDY).patient_id}"]}
    for _ in range(practice.context.rounds):
        sleep(VALID_S + 0.1)  # so that no confirmation is used twice
        with entered(name), Stopwatch() as watch:
            found = practice.mesh.clinics[name].ask("/v1/find", query)
        if not found["covered"]:
            raise Broken(f"A search at {name} has a gap with {state}: {found['report']}")
        took_ms.append(1000 * watch.s)
    return Figure(f"a search at {name}, {state}", "ms", tuple(took_ms), "by Patient ID")
