"""Decides which transfers of a plan need a relay, and how much each site can relay.

If others can dial neither of two sites, and hole punching fails at one of them, a third site relays
their transfers and needs as much of its own internet connection, in both directions.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

RELAY_MBIT = 20
"""Speed of all transfers together that one clinic relays: the default of `relay.limits`.

A rented relay has no such limit.
"""


@dataclass(frozen=True, slots=True)
class Routers:
    """How the sites can connect. Sets of sites are bit masks."""

    reachable: int
    """The sites that others can dial."""
    punching: int
    """The sites at which hole punching works."""
    rented_relays: int
    clinic_limit: int
    """`RELAY_MBIT` in bytes per minute."""

    def needs_relay(self, src: int, dst: int) -> bool:
        both = 1 << src | 1 << dst
        return not self.reachable & both and self.punching & both != both

    def relay_speeds(self, online: int, speeds: Sequence[tuple[int, int]]) -> dict[int, int]:
        """The `online` sites that relay, and the bytes that each can relay in a minute.

        `speeds` has each site's upload and download. Clinics relay only while no rented relay is
        online.
        """
        reachable = self.reachable & online
        rented = reachable & self.rented_relays
        limit = inf if rented else self.clinic_limit
        return {
            site: int(min(limit, upload, download))
            for site, (upload, download) in enumerate(speeds)
            if (rented or reachable) >> site & 1
        }
