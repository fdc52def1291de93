"""Reads the scenario that is stored with results, with the values under which it ran.

A stored scenario has all keys of the release that wrote it. A key that was added later has its
default, unless that release behaved otherwise.
"""

import tomllib
from contextlib import suppress
from typing import Any

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab.scenario import Scenario, flat_values

MAX_LISTED_DIFFERENCES = 3
"""Maximum keys that an error message lists when two scenarios differ."""


def as_it_ran(stored: dict[str, Any]) -> dict[str, Any]:
    """The tables of a stored scenario, with the keys that its release lacked."""
    if stored.get("viewers", {}).get("count"):
        # Viewers use no mesh, and refuse the default that 0.2.0 stored.
        return {name: table for name, table in stored.items() if name != "mesh"}
    former: dict[str, dict[str, Any]] = {}
    if stored.get("workload", {}).get("kind") == "steady":
        former["workload"] = {"gaps": "uniform"}  # in results from before 0.3.0
    if "mesh" in stored:
        former["mesh"] = {"pruning": False}  # in results from before 0.3.0
    if stored.get("copies", {}).get("days"):
        former["copies"] = {"moves": False}  # in results from before 0.6.0
    if stored.get("links", {}).get("reachable_percent", 100) < 100:
        former["links"] = {"punching_percent": 0}  # in results from before 0.10.0
    return stored | {name: values | stored[name] for name, values in former.items()}


def differences(stored: str, new: Scenario) -> str:
    """The keys in which the text of a stored scenario differs; empty if there are none."""
    try:
        tree = as_it_ran(tomllib.loads(stored))
    except tomllib.TOMLDecodeError:
        return ""
    with suppress(LocalFault):  # a key or a value no longer exists
        tree = Scenario.of(tree).tree
    before = flat_values(tree)
    after = flat_values(new.tree)
    keys = [key for key in {**before, **after} if before.get(key) != after.get(key)]
    listed = [
        f"{key} was {_short(before, key)}, is {_short(after, key)}"
        for key in keys[:MAX_LISTED_DIFFERENCES]
    ]
    return "; ".join(listed) + ("; and more" if len(keys) > MAX_LISTED_DIFFERENCES else "")


def _short(values: dict[str, Any], key: str) -> str:
    return str(values.get(key, "not there"))[:60]
