"""The places of a graph file's nodes on the Earth, and the distances between them.

The Internet Topology Zoo gives most nodes `Latitude` and `Longitude`, but not those that stand for
other networks or for a junction of links (`hyperedge`). Nodes in one town have the same place.
"""

import math
from collections.abc import Mapping

import numpy as np

from meshpacs_sim.graphs.csr import Floats
from meshpacs_sim.graphs.file_edges import is_decimal

EARTH_RADIUS_M = 6_371_009
"""The mean radius."""

ATTRIBUTES = (("latitude", "lat"), ("longitude", "lon", "lng", "long"))
"""Their usual names, in lower case. `x` and `y` are not among them: they are places on a page."""


def place_of(attributes: Mapping[str, object]) -> tuple[float, float]:
    """Latitude and longitude of a node in degrees; NaN if one is missing or impossible."""
    texts = {key.lower(): str(value).strip() for key, value in attributes.items()}
    found = [next((texts[key] for key in keys if key in texts), "") for keys in ATTRIBUTES]
    if all(map(is_decimal, found)):
        latitude, longitude = (float(text.replace(",", ".")) for text in found)
        if abs(latitude) <= 90 and abs(longitude) <= 360:
            return latitude, longitude
    return math.nan, math.nan


def great_circle_m(here: Floats, there: Floats) -> Floats:
    """The distances between places of shape (n, 2), by the haversine formula."""
    here, there = np.radians(here), np.radians(there)
    north, east = np.sin((there - here).T / 2) ** 2
    haversine = north + np.cos(here[:, 0]) * np.cos(there[:, 0]) * east
    return np.asarray(2 * EARTH_RADIUS_M * np.arcsin(np.sqrt(np.minimum(1, haversine))))
