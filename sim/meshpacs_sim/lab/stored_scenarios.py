"""Compares the scenario of stored results with a new one."""

import tomllib
from contextlib import suppress
from typing import Any

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab.former_defaults import as_it_ran
from meshpacs_sim.lab.scenario import COORDINATES, Scenario, flat_values
from meshpacs_sim.lab.topology import Snap

MAX_LISTED_DIFFERENCES = 3
"""Maximum keys that an error message lists when two scenarios differ."""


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
    topology = new.mesh.topology
    if COORDINATES in keys and isinstance(topology, Snap) and not topology.read().places:
        keys.remove(COORDINATES)  # it has no effect
    listed = [
        f"{key} was {_short(before, key)}, is {_short(after, key)}"
        for key in keys[:MAX_LISTED_DIFFERENCES]
    ]
    return "; ".join(listed) + ("; and more" if len(keys) > MAX_LISTED_DIFFERENCES else "")


def _short(values: dict[str, Any], key: str) -> str:
    return str(values.get(key, "not there"))[:60]
