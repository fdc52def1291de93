"""The interface of search strategies: a scene and searches in, outcomes out.

A `Scene` is one moment of a mesh: which nodes are online, how they are linked, who holds what. A
search takes seconds and a session takes hours, so nothing changes during a search. (The engine's
simulation of the real protocol shows what happens when something does.)

Every strategy keeps these rules:

- Copies at the origin, the node that asks, are not searched for and do not count.
- Nothing is sent over a link of the overlay that has an end offline.
- The same scene, searches and parameters give the same outcomes to the last bit, and each search
  the same whatever other searches are done with it. All random numbers are drawn by the scene's
  seed and the search's number (`meshpacs_sim.kernel.compiler`).
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from functools import cached_property
from typing import Annotated, Protocol, Self

import numpy as np
import numpy.typing as npt
from msgspec import Meta

from meshpacs_sim.graphs.csr import Csr
from meshpacs_sim.units import Bounded

Bools = npt.NDArray[np.bool_]
Int32s = npt.NDArray[np.int32]
Int64s = npt.NDArray[np.int64]

Share = Annotated[float, Meta(ge=0, le=1)]


class Kind(IntEnum):
    """Message types. The value is the column in `Outcomes.kinds`.

    All strategies use the protocol's envelope, so that strategies are compared and not encodings: a
    query is as long as an Ask, an answer as long as a Part.
    """

    ASK = 0
    """A signed query."""
    GOT = 1
    """The protocol's acknowledgement of an Ask."""
    CLOSED = 2
    """The protocol's end of a branch; also the answer of a node, asked directly, without a copy."""
    PART = 3
    """An answer with rows or names, encrypted and padded to 1 KiB; each hop counts."""
    PART_4 = 4
    """A `PART` that is padded to 4 KiB."""
    PART_16 = 5
    """A `PART` that is padded to 16 KiB."""
    PART_64 = 6
    """A `PART` that is padded to 64 KiB; further names are cut off."""
    CHECK = 7
    """A random walker asks the origin whether to continue, or the reply; as long as a Cancel."""
    NOTICE = 8
    """Plumtree's IHAVE, GRAFT or PRUNE; as long as a Cancel."""


# tests/sim/strategies/test_strategy.py measures the sizes of the protocol's messages. Entry,
# envelope and membership sizes belong to no protocol here: they are defaults nobody has measured.

SIZES: tuple[int, ...] = (288, 12, 13, 1_086, 4_158, 16_446, 65_600, 24, 24)
"""Bytes of each kind of message, frame included; the Ask is for a patient's studies by ID."""

NAME_BYTES = 34
"""A node's name in an answer: a NodeId and msgpack's two bytes before it."""

PART_NAMES = tuple((size - 64) // NAME_BYTES for size in (1_024, 4_096, 16_384, 65_536))
"""Names that fit into an answer of each size (`meshpacs.mesh.protocol.answers` uses 64 bytes)."""

ENTRY_BYTES = 80
"""An index entry: a content's key and a holder's name, 32 bytes each, and their encoding."""

ENVELOPE_BYTES = 110
"""Frame, sender, number and signature of a message with index entries."""

MEMBERSHIP_BYTES = 60
"""The notice that a node has come or gone: its name, an address, a number."""


@dataclass(frozen=True, eq=False)
class Copies:
    """The holders of each content, as compressed rows."""

    starts: Int64s
    """Shape (contents + 1,): where each content's row begins in `holders`."""
    holders: Int32s
    """Shape (copies,): for each content its holders in rising order, online or not."""

    @classmethod
    def of_holders(cls, holders: Sequence[Sequence[int]]) -> Self:
        """Build the rows from the sorted holders of each content."""
        starts = np.zeros(len(holders) + 1, np.int64)
        np.cumsum([len(nodes) for nodes in holders], out=starts[1:])
        return cls(starts, np.array([node for nodes in holders for node in nodes], np.int32))

    @property
    def contents(self) -> int:
        """Number of contents."""
        return len(self.starts) - 1

    @cached_property
    def counts(self) -> Int64s:
        """Shape (contents,): the number of holders of each content."""
        return np.diff(self.starts)

    def of(self, content: int) -> Int32s:
        """The holders of one content."""
        return self.holders[self.starts[content] : self.starts[content + 1]]


@dataclass(frozen=True, slots=True)
class LatencyRange:
    """One-way latencies, drawn for each direction as by `simulation.network.Latency`."""

    low_us: int = 2_000
    high_us: int = 40_000
    jitter_us: int = 5_000

    def __post_init__(self) -> None:
        """Check the numbers.

        Raises:
            ValueError: a message could arrive at once, which leaves the order of arrival undefined.
        """
        if not 1 <= self.low_us <= self.high_us or self.jitter_us < 0:
            raise ValueError(
                f"latencies are {self.low_us} to {self.high_us} us with {self.jitter_us} us of "
                "jitter; they must be at least 1 us, and low_us at most high_us"
            )


@dataclass(frozen=True, eq=False)
class Scene:
    """One moment of one mesh."""

    seed: int
    """All random numbers of a strategy are drawn from it."""
    overlay: Csr
    up: Bools
    """Shape (n,): which nodes are online."""
    copies: Copies
    roads: LatencyRange = field(default_factory=LatencyRange)
    """Latencies between nodes."""
    link_latencies_us: Int64s | None = None
    """Shape (2E,): latencies that replace `roads` between neighbours, as in `overlay.ends`."""


@dataclass(frozen=True, eq=False)
class Searches:
    """Searches for one content each; all arrays have shape (q,)."""

    origins: Int32s
    """The nodes that ask. They are online."""
    contents: Int32s
    numbers: Int64s | None = None
    """The number of each search, which selects its random numbers; by default counted from 0.

    To split the searches of one scenario among several scenes, continue counting.
    """


@dataclass(frozen=True, eq=False)
class Outcomes:
    """The result of each search; all arrays but `kinds` and `load` have shape (q,)."""

    discovered: Bools
    """The origin has learnt of at least one holder, online or not."""
    retrievable: Bools
    """At least one of these holders is online."""
    copies_found: Int32s
    """Number of holders that the origin has learnt of."""
    kinds: Int64s
    """Shape (q, len(SIZES)): messages sent by `Kind`, with answers and acknowledgements."""
    duplicates: Int64s
    """Queries that reached a node which had already been asked."""
    hops: Int32s
    """Hops from the origin to the first copy found; -1 without one."""
    latency_us: Int64s
    """Time until the origin knew of the first copy; -1 without one."""
    reached: Int32s
    """Number of other nodes that learn that somebody searches for this content: the disclosure."""
    load: Int64s
    """Shape (n,): messages that each node received, over all searches."""

    @cached_property
    def messages(self) -> Int64s:
        """Messages of all kinds sent for each search."""
        sent: Int64s = self.kinds.sum(axis=1)
        return sent

    @cached_property
    def bytes(self) -> Int64s:
        """Bytes sent for each search, with frames but without TLS."""
        return self.kinds @ np.array(SIZES, np.int64)


@dataclass(frozen=True, slots=True)
class Upkeep:
    """The cost of a strategy without any searches; totals over the whole mesh."""

    messages: int
    bytes: int
    could_tell: float
    """Nodes that know who holds a content without holding it; mean over contents."""


class Strategy(Protocol):
    """A search strategy: a frozen dataclass whose fields are its parameters."""

    @property
    def name(self) -> str:
        """The strategy's name in scenarios and plots."""
        ...

    def search(self, scene: Scene, searches: Searches) -> Outcomes:
        """Do all searches, independently of each other."""
        ...

    def upkeep(self, scene: Scene, joins: int, leaves: int, changes: int) -> Upkeep:
        """The cost of nodes that joined and left, and of copies that were added."""
        ...


@dataclass(frozen=True)
class Parameters(Bounded):
    """Base of strategies: checks that fields are within the bounds of their `msgspec.Meta`."""

    def upkeep(
        self,
        scene: Scene,  # noqa: ARG002 - subclasses use the arguments
        joins: int,  # noqa: ARG002
        leaves: int,  # noqa: ARG002
        changes: int,  # noqa: ARG002
    ) -> Upkeep:
        """No upkeep, unless a strategy maintains an index or a structure of its own."""
        return Upkeep(0, 0, 0.0)
