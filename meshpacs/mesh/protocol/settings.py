"""Times and sizes that the engine uses."""

from meshpacs.common.ids import MILLISECOND, SECOND, Micros, NodeId
from meshpacs.common.structs import Frozen


class Settings(Frozen):
    """The engine's times and sizes. Names that end in `_us` are times in microseconds."""

    budget_us: Micros = 10 * SECOND
    """Default time for a query of this node. Viewers give up after about 15 s."""

    budget_most_us: Micros = 30 * SECOND
    """Maximum time for any query. PROTOCOL 4.4."""

    hop_us: Micros = 100 * MILLISECOND
    """Time that each hop subtracts from the remaining time, besides one round trip. PROTOCOL
    4.4."""

    ack_us: Micros = 1 * SECOND
    """An Ask that is not acknowledged within max(this, 4 round trips) closes its branch. PROTOCOL
    2.5."""

    recall_us: Micros = 3 * SECOND
    """Time reserved for recalls before a query's deadline, at most a third of its budget."""

    recall_ack_us: Micros = 1500 * MILLISECOND
    """Time for a member to acknowledge a recall, dialling included. With `ack_us` before it, a
    query is complete within 3 s though one member does not respond."""

    relayed_ack_us: Micros = 4 * SECOND
    """`recall_ack_us` for a member that is called through a relay, which takes three handshakes."""

    keepalive_us: Micros = 30 * SECOND
    """Mean time between pings on a link. PROTOCOL 2.5, from memberlist."""

    pong_us: Micros = 3 * SECOND
    """A ping that is not answered within max(this, 4 round trips) is repeated. PROTOCOL 2.5."""

    misses: int = 3
    """A link ends after this number of unanswered pings, times (own delay + 1). PROTOCOL 2.5."""

    hung_us: Micros = 6 * SECOND
    """A search of this node's archive is overdue after this time. It may wait 5 s for signed notes.
    PROTOCOL 5.13."""

    skew_us: Micros = 26 * 3600 * SECOND
    """If the clocks differ by more, a query is answered with `skewed`. PROTOCOL 4.5.

    It is the span of all time zones, so that a wrong zone stops no search.
    """

    pruning: bool = True
    """Whether this node's queries to everyone are pruned floods. PROTOCOL 4.8."""

    receipts_us: Micros = 500 * MILLISECOND
    """Longest time that receipts wait at one node for slower members. PROTOCOL 5.8."""

    full_mesh: int = 8
    """Largest mesh in which every member connects to every other. PROTOCOL 7."""

    neighbours: int = 6
    """Number of neighbours in a larger mesh: HyParView's active view + 1. PROTOCOL 7."""

    self_dialled: int = 2
    """How many of its neighbours a node dials itself, against eclipse attacks. PROTOCOL 7."""

    relayed_neighbours: int = 3
    """Most control links that a node in a larger mesh calls through relays. PROTOCOL 7.4.

    A relay carries 512 links for queries, so 100 clinics leave it room for their recalls.
    """

    neighbours_most: int = 512
    """Number of neighbours above which a node in a larger mesh refuses links. PROTOCOL 7.

    It is half of `limits.MAX_LINKS`. If few members can be dialled, they carry the links of all
    others.
    """

    dial_us: Micros = 3 * SECOND
    """Time after which a node in a larger mesh dials a further member. PROTOCOL 7.

    The slow dial continues.
    """

    dials_most: int = 16
    """Maximum number of concurrent dials, not counting those slower than `dial_us`. PROTOCOL 7."""

    redial_us: Micros = 2 * SECOND
    """First pause before dialling a member again; it doubles up to `redial_most_us`. PROTOCOL 7."""

    redial_most_us: Micros = 60 * SECOND
    """Maximum pause before dialling a member again; halved for a node without neighbours."""

    shuffle_us: Micros = 4 * 3600 * SECOND
    """Mean time until a node replaces a random neighbour. Each new link costs duplicates until it
    is pruned. PROTOCOL 7.3."""

    frozen_overlay: bool = False
    """Keep the links that the driver makes, and dial nobody: for simulations and counts."""

    frozen_neighbours: tuple[NodeId, ...] = ()
    """With a frozen overlay, the only members that are dialled, redialled and accepted.

    If it is empty, nobody is dialled and nobody is refused.
    """
