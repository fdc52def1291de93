"""Gives a scenario that is stored with results the values under which it ran.

A stored scenario has all keys of the release that wrote it. A key that was added later has its
default, unless that release behaved otherwise.
"""

from pathlib import Path
from typing import Any

from meshpacs_sim.lab.dotted_keys import value_at
from meshpacs_sim.lab.run_folders import INDEX_FILE, MANIFEST_FILE, RESOLVED_FILE, SCENARIO_FILE


def is_stored(file: Path) -> bool:
    """Whether a run or a sweep has written this scenario file."""
    beside = {SCENARIO_FILE: MANIFEST_FILE, RESOLVED_FILE: INDEX_FILE}.get(file.name)
    return beside is not None and file.with_name(beside).exists()


def as_it_ran(stored: dict[str, Any]) -> dict[str, Any]:
    """The tables of a stored scenario, with the keys that its release lacked."""
    if value_at(stored, "viewers.count"):
        # Viewers use no mesh, and refuse the default that 0.2.0 stored.
        return {name: table for name, table in stored.items() if name != "mesh"}
    sweep = stored.get("sweep", {})
    points = [stored, *sweep.get("points", ()), *sweep.get("once", ())]
    for point in points:
        graph_file_table(point).setdefault("coordinates", False)  # in results from before 0.11.0
    former: dict[str, dict[str, Any]] = {}
    if value_at(stored, "workload.kind") == "steady":
        former["workload"] = {"gaps": "uniform"}  # in results from before 0.3.0
    if "mesh" in stored:
        former["mesh"] = {"pruning": False}  # in results from before 0.3.0
    if any(value_at(point, "copies.days") for point in points):
        former["copies"] = {"moves": False}  # in results from before 0.6.0
    if any(value_at(point, "links.reachable_percent") not in (None, 100) for point in points):
        former["links"] = {"punching_percent": 0}  # in results from before 0.10.0
    return stored | {name: values | stored.get(name, {}) for name, values in former.items()}


def graph_file_table(tree: dict[str, Any]) -> dict[str, Any]:
    """The table `mesh.topology` if it selects a graph file; otherwise a new, empty one."""
    table = value_at(tree, "mesh.topology")
    return table if isinstance(table, dict) and table.get("kind") == "snap" else {}
