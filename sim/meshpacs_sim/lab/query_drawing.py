"""Collects the table `overlay`: the links, the holders and the path of `measure.drawn_query`.

The column `what` tells the rows apart. A `link` has both ends in `node` and `peer`. A `query` is a
first arrival, with sender, receiver, `hop` and `arrived_us`; a `duplicate` is a later one. A
`recall` goes directly from the origin to a node whose answer is missing; `reached` in `queries`
counts that node, and the plot does not. `origin`, `holder`, `offline` and `place` mark a node, and
so does `receiver` if no path is known.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import pyarrow as pa

from meshpacs.common.ids import Micros
from meshpacs_sim.graphs.csr import Floats

MAX_DRAWN_NODES = 500
"""Largest mesh that is drawn; a larger one is not readable, and its layout takes minutes."""

OVERLAY = pa.schema(
    [("what", pa.string()), ("node", pa.int32()), ("peer", pa.int32()), ("hop", pa.int32()),
     ("arrived_us", pa.int64()), ("latitude", pa.float64()), ("longitude", pa.float64())]
)  # fmt: skip
"""One row for each link, marked node and arrival of the query. Unused nodes and hops are -1."""


class QueryArrival(NamedTuple):
    """A message that has brought the query to a node."""

    sender: int
    receiver: int
    hop: int
    """The number of links from the origin; 0 if the message does not tell."""
    when_us: Micros
    """Only that of a node's first arrival is used."""
    is_recall: bool = False
    """Whether the origin has sent it directly, after the flood had missed an answer."""


@dataclass
class QueryDrawing:
    """The mesh at the start of one query, and the messages that spread the query."""

    origin: int
    """-1 if nobody was online to ask."""
    links: Sequence[tuple[int, int]]
    offline: Sequence[int]
    holders: Sequence[int]
    arrivals: list[QueryArrival] = field(default_factory=list)
    """A node's first one brought it the query, and all later ones are duplicates."""
    receivers: Sequence[int] = ()
    """The nodes that received any message, for a strategy that keeps no path."""
    started_us: Micros = 0
    """When the origin sent the query, on the clock of `arrivals`."""
    places: Mapping[int, Floats] = field(default_factory=dict)
    """Latitude and longitude of the nodes that have them."""

    def table(self) -> Any:
        """The rows, as a pyarrow table."""
        marked = {
            "origin": [self.origin] if self.origin >= 0 else [],
            "holder": self.holders,
            "offline": self.offline,
            "receiver": self.receivers,
        }
        rows: list[Any] = [(what, node, -1, -1) for what, nodes in marked.items() for node in nodes]
        rows += [("link", node, peer, -1) for node, peer in self.links]
        rows += [("place", node, -1, -1, None, *place) for node, place in self.places.items()]
        first_hops = {self.origin: 0}
        for sender, receiver, told, when_us, is_recall in self.arrivals:
            hop = told or first_hops.get(sender, 0) + 1
            what = "recall" if is_recall else "duplicate" if receiver in first_hops else "query"
            arrived_us = None if receiver in first_hops else when_us - self.started_us
            rows.append((what, sender, receiver, hop, arrived_us))
            first_hops.setdefault(receiver, hop)
        columns = [dict(zip(OVERLAY.names, row, strict=False)) for row in rows]
        return pa.Table.from_pylist(columns, OVERLAY)
