"""The places of a graph file's nodes on the Earth, and the distances between them.

The Internet Topology Zoo gives most nodes `Latitude` and `Longitude`, but not those that stand for
other networks or for a junction of links (`hyperedge`). Nodes in one town have the same place.
"""

import math
from collections.abc import Mapping, Sequence

import numpy as np

from meshpacs_sim.graphs.csr import Floats
from meshpacs_sim.graphs.file_edges import is_decimal

EARTH_RADIUS_M = 6_371_009
"""The mean radius."""

ATTRIBUTES = (("latitude", "lat"), ("longitude", "lon", "lng", "long"))
"""Their usual names, in lower case. `x` and `y` are not among them: they are places on a page."""


def place_of(attributes: Mapping[str, object]) -> tuple[float, float]:
    """Latitude and longitude of a node as the file has them; NaN if one is missing."""
    texts = {key.lower(): str(value).strip() for key, value in attributes.items()}
    found = [next((texts[key] for key in keys if key in texts), "") for keys in ATTRIBUTES]
    if all(map(is_decimal, found)):
        latitude, longitude = (float(text.replace(",", ".")) for text in found)
        return latitude, longitude
    return math.nan, math.nan


def possible_places(places: Floats, names: Sequence[str]) -> tuple[Floats, list[str]]:
    """The places with NaN for those that cannot be degrees, and a note if there are such."""
    wrong = (np.abs(places[:, 0]) > 90) | (np.abs(places[:, 1]) > 360)
    notes = [
        f"Impossible coordinates are ignored ({wrong.sum():,} of {len(names):,} nodes), so they "
        f"give no latencies: {names[at]!r} has latitude {places[at, 0]:.10g} and longitude "
        f"{places[at, 1]:.10g}. Convert them to degrees, or exchange the two if they are swapped."
        for at in np.flatnonzero(wrong)[:1]
    ]
    return np.where(wrong[:, None], np.nan, places), notes


def great_circle_m(here: Floats, there: Floats) -> Floats:
    """The distances between places of shape (n, 2), by the haversine formula."""
    here, there = np.radians(here), np.radians(there)
    north, east = np.sin((there - here).T / 2) ** 2
    haversine = north + np.cos(here[:, 0]) * np.cos(there[:, 0]) * east
    return np.asarray(2 * EARTH_RADIUS_M * np.arcsin(np.sqrt(np.minimum(1, haversine))))
