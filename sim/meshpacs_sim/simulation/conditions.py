"""Network conditions of a simulation: bandwidth of each node, packet loss and reachability."""

from dataclasses import dataclass, replace
from itertools import accumulate
from typing import Annotated

from msgspec import Meta

from meshpacs.common.ids import MILLISECOND
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.simulation.distributions import rank_of
from meshpacs_sim.units import Bounded, NonNegative, Positive

LossPpm = Annotated[int, Meta(ge=0, le=500_000)]
"""Lost segments per million, up to half of them: with more, TCP does not work."""

_BANDWIDTH = word(b"line")
_DIAL_ONLY = word(b"dial only")
_PUNCHING = word(b"punching")


@dataclass(frozen=True)
class Bandwidth(Bounded):
    """The bandwidth of a node's internet connection."""

    down_bps: NonNegative = 0
    """Download, in bits per second; 0 for no limit."""
    up_bps: NonNegative = 0
    """Upload, in bits per second; 0 for no limit."""
    share: NonNegative = 1
    """Weight of this entry when bandwidths are drawn for nodes."""


BANDWIDTHS = {
    "adsl": Bandwidth(16_000_000, 1_000_000),
    "vdsl": Bandwidth(50_000_000, 10_000_000),
    "cable": Bandwidth(250_000_000, 25_000_000),
    "mobile": Bandwidth(30_000_000, 8_000_000),
    "fibre": Bandwidth(1_000_000_000, 1_000_000_000),
}
"""Common types of access. Speeds are assumptions for a site some way from the exchange; ADSL2+ has
at most 24 and 1.4 Mbit/s (ITU-T G.992.5)."""


@dataclass(frozen=True)
class LinkConditions(Bounded):
    """Bandwidth and loss of one direction of one link that differs from the others."""

    src: int | str
    """Number or name of the sending node."""
    dst: int | str
    """Number or name of the receiving node."""
    bps: NonNegative = 0
    """Bits per second; 0 for no limit."""
    loss_ppm: LossPpm = 0
    """Lost segments per million."""


@dataclass(frozen=True)
class Conditions(Bounded):
    """Bandwidth and loss of all nodes and links."""

    lines: tuple[Bandwidth, ...] = ()
    """Types of internet access, drawn for the nodes by `share`; without any there is no limit."""
    line_of: tuple[int, ...] = ()
    """For each node the index of its entry in `lines`, instead of drawing it."""
    link_bps: NonNegative = 0
    """Limit of each direction of each link, in bits per second; 0 for no limit."""
    loss_ppm: LossPpm = 0
    """Lost segments per million. Links are TCP streams: a loss delays the message and everything
    after it on the same link."""
    roads: tuple[LinkConditions, ...] = ()
    """Directions of links with another `bps` and `loss_ppm` than `link_bps` and `loss_ppm`."""
    reachable_percent: Annotated[int, Meta(ge=1, le=100)] = 100
    """Percentage of nodes that others can dial.

    The rest are behind routers and reached through relays (PROTOCOL 14). Less than 100 needs
    `overlay = "own"`.
    """
    rto_us: Positive = 200 * MILLISECOND
    """Shortest TCP retransmission timeout: that of Linux (RFC 6298 has 1 s)."""
    punching_percent: Annotated[int, Meta(ge=0, le=100)] = 100
    """Percentage of the nodes behind routers at which hole punching works (PROTOCOL 14.8).

    Two of these connect directly, once a relay has passed on the call.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        if any(not 0 <= number < len(self.lines) for number in self.line_of):
            raise ValueError(f"line_of: lines has the entries 0 to {len(self.lines) - 1}")
        if self.lines and not any(line.share for line in self.lines):
            raise ValueError("lines: no entry has a share")

    @property
    def is_ideal(self) -> bool:
        """Whether there are no limits, losses or routers, so that hole punching has no effect."""
        return replace(self, punching_percent=100) == Conditions()

    def dial_only(self, seed: int, size: int) -> frozenset[int]:
        """The hosts that others cannot dial."""
        hosts = sorted(range(size), key=lambda host: draw(seed, host, _DIAL_ONLY, 0))
        return frozenset(hosts[-(-size * self.reachable_percent // 100) :])

    def punching(self, seed: int, size: int) -> frozenset[int]:
        """The hosts behind routers at which hole punching works."""
        hosts = sorted(self.dial_only(seed, size), key=lambda host: draw(seed, host, _PUNCHING, 0))
        return frozenset(hosts[: round(len(hosts) * self.punching_percent / 100)])

    def host_bandwidths(self, seed: int, size: int) -> list[Bandwidth]:
        """The bandwidth of each host.

        Raises:
            ValueError: `line_of` does not have one for each host.
        """
        if self.line_of:
            if len(self.line_of) != size:
                raise ValueError(f"line_of: {len(self.line_of)} entries for {size} hosts")
            return [self.lines[number] for number in self.line_of]
        if not self.lines:
            return [Bandwidth()] * size
        shares = list(accumulate(line.share for line in self.lines))
        return [
            self.lines[rank_of(shares, draw(seed, host, _BANDWIDTH, 0))] for host in range(size)
        ]
