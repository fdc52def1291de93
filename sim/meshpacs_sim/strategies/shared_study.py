"""Several users open one shared study: their browsers load it from the clinic and from each other.

Browsers do what `meshpacs/web/page/static/sharing/leaves.js` does while users look at the first
image (PROTOCOL 15.7). A test compares `choose_leaf` with the function of that name there. A
connection carries the pieces of all chunks in turn.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, partial
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Annotated, Literal

import numpy as np
from msgspec import Meta

from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.mesh.protocol.prng import Draws
from meshpacs_sim.simulation.bandwidth import FifoQueue
from meshpacs_sim.simulation.network import Latencies
from meshpacs_sim.strategies.strategy import Bools

# ---------------------------------------------------------------- parameters

LEAF_BYTES = 1 << 20

FROM_CLINIC = 2
"""How many chunks a browser loads at the same time from the clinic.

This and the next eight constants have the same values as in the web page.
"""

FROM_BROWSERS = 3
"""How many chunks a browser loads at the same time from other browsers."""

SHOWN = 2
"""Images that the page loads first: one is shown, and one is decoded ahead."""

GROUP = 8
"""Size of a group of browsers that connect to each other."""

POLL_US = 200 * MILLISECOND
"""Time until a browser looks again for a chunk that it can load."""

SLOW_US = 20 * SECOND
"""If another browser has not delivered a chunk in this time, it is requested from the clinic."""

LOADING_US = 30 * SECOND
"""How long a chunk is left to a browser that is loading it from the clinic."""

MUCH_FASTER = 3
"""How many times faster than browsers the clinic must be to be asked for their chunks too.

The durations of the last chunk from the clinic and from a browser are compared.
"""

OUTDATED_US = 30 * SECOND
"""After this time without a chunk from the clinic, a browser tests the clinic's speed again."""

PIECE_BYTES = 64 * 1024

PACKET_BYTES = 1_163
"""Content of a packet."""

HEADER_BYTES = 107
"""Headers of a packet: SCTP 28, DTLS 37, UDP, IP and Ethernet 42 bytes."""

CLINIC = 0
"""Number of the clinic. Browsers have the numbers from 1 on."""

Mbit = Annotated[float, Meta(ge=0.01, le=100_000)]


@dataclass(frozen=True, slots=True)
class Viewers:
    """Users who open one shared study by the same link. Their browsers load it from the clinic and
    from each other (PROTOCOL 15.7). Such a run has no searches.
    """

    count: Annotated[int, Meta(ge=0, le=64)] = 0
    """Number of browsers; 0: none, and the run has searches."""
    strategy: Literal["meshpacs", "in_order", "alone"] = "meshpacs"
    """`meshpacs`: the rule of real browsers, which take the rarest chunks from each other, and ask
    the clinic at random for chunks that no other one has or loads, then also for others if it is
    much faster than browsers. `in_order`: the same, but the first of these chunks. `alone`: each
    browser loads everything from the clinic."""
    study_mb: Annotated[float, Meta(ge=0.01, le=10_000)] = 100.0
    """Size of the study."""
    image_mb: Annotated[float, Meta(ge=0.01, le=10_000)] = 0.5
    """Size of an image, which is divided into chunks of 1 MiB. That of a CT slice is 0.5."""
    clinic_mbit: Mbit = 20.0
    """Upload of the clinic in Mbit/s."""
    down_mbit: Mbit = 50.0
    """Download of each browser."""
    up_mbit: Mbit = 10.0
    """Upload of each browser."""
    opened_s: Annotated[float, Meta(ge=0, le=3_600)] = 2.0
    """Users open the study at random moments within this time."""
    connected_s: Annotated[float, Meta(ge=0, le=3_600)] = 3.0
    """Time from opening until two browsers are connected to each other."""
    lost_percent: Annotated[float, Meta(ge=0, lt=100)] = 0.0
    """The clinic goes offline when a browser has this share of the study; 0: never."""


# ---------------------------------------------------------------- the rule


@dataclass(slots=True, eq=False)
class OtherBrowser:
    """One browser's view of another: a value for each chunk."""

    has: Bools
    loads: Bools
    """The chunks that the other browser is loading from the clinic."""


def choose_leaf(
    missing: Bools,
    browsers: Sequence[OtherBrowser],
    below: Callable[[int], int],
    *,
    from_clinic: bool,
    is_clinic_faster: bool,
) -> int | None:
    """The chunk that is loaded next from the clinic, or from other browsers; None if there is none.

    `below` returns a random number below its argument.
    """
    none = np.zeros_like(missing)
    holders = np.sum([none, *(browser.has for browser in browsers)], axis=0)
    if from_clinic:
        wanted = missing & ~np.any([none, *(browser.loads for browser in browsers)], axis=0)
        wanted &= is_clinic_faster | (holders == 0)
    else:
        wanted = missing & (holders > 0)
    wanted &= holders == holders[wanted].min(initial=len(browsers))
    leaves = np.flatnonzero(wanted)
    return int(leaves[below(len(leaves))]) if len(leaves) else None


def _first(_count: int) -> int:
    return 0


# ---------------------------------------------------------------- the simulation

Process = Iterator[Micros]
"""An activity that takes simulated time: a generator of the moments at which it resumes."""


@dataclass(slots=True, eq=False)
class Browser:
    """One viewer's browser."""

    number: int
    others: dict[int, OtherBrowser]
    """The browsers to which it connects, by number."""
    has: Bools
    loading: Bools
    from_clinic: Bools
    """The chunks that it is loading from the clinic."""
    below: Callable[[int], int]
    """Returns a random number."""
    opened_us: Micros
    browser_took_us: float = inf
    """How long the last chunk from another browser took to load."""
    clinic_took_us: Micros = 0
    clinic_sent_us: Micros = 0
    """When the last chunk from the clinic arrived."""
    complete_us: Micros = -1
    """When the browser had the whole study; -1: never."""


class SharedStudy:
    """The clinic, its study, and the browsers that load it."""

    def __init__(self, table: Viewers, latencies: Latencies, seed: int) -> None:
        self._table = table
        self._latency = cache(lambda src, dst: latencies.table(seed, src, dst)[0])
        image = round(table.image_mb * 1e6)
        leaves = [min(LEAF_BYTES, image - at) for at in range(0, image, LEAF_BYTES)]
        self.sizes = leaves * max(1, round(table.study_mb / table.image_mb))
        self._shown = SHOWN * len(leaves)
        self.up = [_queue(table.clinic_mbit), *(_queue(table.up_mbit) for _ in range(table.count))]
        self.down = [_queue(0), *(_queue(table.down_mbit) for _ in range(table.count))]
        self.browsers = [self._browser(number, seed) for number in range(1, table.count + 1)]
        self.now: Micros = 0
        self.lost_us: Micros = -1
        """When the clinic went offline; -1: never."""
        self._is_over = False
        self._events: list[tuple[Micros, int, Process]] = []
        self._numbers = count()
        for browser in self.browsers:
            self.start(self._connect(browser))
            for leaf in range(len(self.sizes))[: self._shown]:
                self.start(self._show(browser, leaf))
            for number in range(FROM_CLINIC + FROM_BROWSERS):
                self.start(self._load_ahead(browser, from_clinic=number < FROM_CLINIC))

    def _browser(self, number: int, seed: int) -> Browser:
        size = 1 if self._table.strategy == "alone" else GROUP
        first = number - (number - 1) % size
        group = range(first, min(first + size, self._table.count + 1))

        def none() -> Bools:
            return np.zeros(len(self.sizes), np.bool_)

        others = {other: OtherBrowser(none(), none()) for other in group if other != number}
        draws = Draws(seed, b"browser %d" % number)
        opened_us = draws.below("opening", round(self._table.opened_s * SECOND) + 1)
        below = partial(draws.below, "choice")
        return Browser(number, others, none(), none(), none(), below, opened_us)

    def start(self, process: Process) -> None:
        """Add a process that begins at this moment."""
        heappush(self._events, (self.now, next(self._numbers), process))

    def run(self) -> None:
        """Run until no browser can get more."""
        while not self._is_over:
            self.now, _, process = heappop(self._events)
            when = next(process, None)
            if when is not None:
                heappush(self._events, (when, next(self._numbers), process))

    @property
    def clinic_sent(self) -> float:
        """Bytes that the clinic has sent, including headers, as a multiple of the study's size."""
        return self.up[CLINIC].bytes / sum(self.sizes)

    # ------------------------------------------------------------ what browsers know

    def _others(self, browser: Browser, opened_us: Micros) -> list[Browser]:
        """The other browsers of a browser's group that had opened the study by `opened_us`."""
        others = (self.browsers[number - 1] for number in browser.others)
        return [other for other in others if other.opened_us <= opened_us]

    def _connect(self, browser: Browser) -> Process:
        """Connect to the browsers that opened the study earlier."""
        yield browser.opened_us + round(self._table.connected_s * SECOND)
        for other in self._others(browser, browser.opened_us):
            self.start(self._learn(browser, other))
            self.start(self._learn(other, browser))

    def _tell(self, browser: Browser) -> None:
        """Tell the connected browsers which chunks this browser has, and which it is loading."""
        latest_us = self.now - round(self._table.connected_s * SECOND)
        if browser.opened_us <= latest_us:
            for other in self._others(browser, latest_us):
                self.start(self._learn(other, browser))

    def _learn(self, browser: Browser, other: Browser) -> Process:
        has = other.has.copy()
        loads = other.from_clinic.copy()
        yield self.now + self._latency(other.number, browser.number)
        known = browser.others[other.number]
        known.has = has
        known.loads = loads
        yield self.now + LOADING_US
        if known.loads is loads:
            known.loads = np.zeros_like(loads)

    # ------------------------------------------------------------ loading

    def _show(self, browser: Browser, leaf: int) -> Process:
        """Load a chunk of the first images. Without the clinic, nobody can open the study."""
        yield browser.opened_us
        if self.lost_us < 0:
            yield from self._get(browser, leaf)

    def _load_ahead(self, browser: Browser, *, from_clinic: bool) -> Process:
        """Load one chunk after the other, as soon as the first images are there.

        A browser that is alone loads the first chunk that is missing, always from the clinic.
        """
        below = _first if self._table.strategy == "in_order" else browser.below
        yield browser.opened_us
        while True:
            leaf = None
            if self.lost_us >= 0 or browser.has[: self._shown].all():
                missing = ~(browser.has | browser.loading)
                others = [browser.others[other.number] for other in self._others(browser, self.now)]
                leaf = choose_leaf(
                    missing,
                    others,
                    below if others else _first,
                    from_clinic=from_clinic or not others,
                    is_clinic_faster=self._is_clinic_faster(browser),
                )
            if leaf is None:
                yield self.now + POLL_US
            else:
                yield from self._get(browser, leaf, from_clinic=from_clinic)

    def _is_clinic_faster(self, browser: Browser) -> bool:
        """Whether chunks come much faster from the clinic than from browsers, as far as known."""
        is_outdated = self.now > browser.clinic_sent_us + OUTDATED_US
        is_faster = MUCH_FASTER * browser.clinic_took_us < browser.browser_took_us
        return self.lost_us < 0 and (is_outdated or is_faster)

    def _get(self, browser: Browser, leaf: int, *, from_clinic: bool = False) -> Process:
        """Load a chunk from a browser that has it, or else from the clinic."""
        browser.loading[leaf] = True
        tried = set(browser.others if from_clinic else ())
        is_complete = False
        while not is_complete:
            holders = [
                number
                for number, other in browser.others.items()
                if other.has[leaf] and number not in tried
            ]
            if holders:
                sender = holders[browser.below(len(holders))]
                # If this browser fails, the clinic is asked next.
                tried.update(holders)
            elif self.lost_us < 0:
                sender = CLINIC
                browser.from_clinic[leaf] = True
                self._tell(browser)
            else:
                tried.clear()
                yield self.now + POLL_US
                continue
            began = self.now
            is_complete = yield from self._send(sender, browser.number, self.sizes[leaf])
            browser.from_clinic[leaf] = False
            if sender == CLINIC:
                browser.clinic_took_us = self.now - began
                browser.clinic_sent_us = self.now
            else:
                browser.browser_took_us = self.now - began
        browser.loading[leaf] = False
        self._keep(browser, leaf)
        self._tell(browser)

    def _send(self, src: int, dst: int, size: int) -> Generator[Micros, None, bool]:
        """Send a chunk in pieces. Returns whether it has arrived."""
        began = self.now
        yield self.now + self._latency(dst, src)  # the request
        for at in range(0, size, PIECE_BYTES):
            if self._is_given_up(src, began):
                return False
            content = min(PIECE_BYTES, size - at)
            piece = content + HEADER_BYTES * -(-content // PACKET_BYTES)
            first, last = self.up[src].carry(self.now, self.now, piece)
            yield last
            yield self.down[dst].carry(first, last, piece)[1]
        yield self.now + self._latency(src, dst)
        return True

    def _is_given_up(self, src: int, began: Micros) -> bool:
        if self.lost_us >= 0:
            return src == CLINIC
        return src != CLINIC and self.now > began + SLOW_US

    def _keep(self, browser: Browser, leaf: int) -> None:
        browser.has[leaf] = True
        if browser.has.all():
            browser.complete_us = self.now
        if self.lost_us < 0 < self._table.lost_percent <= 100 * browser.has.mean():
            self.lost_us = self.now
        self._is_over = all(self._has_all(viewer) for viewer in self.browsers)

    def _has_all(self, browser: Browser) -> bool:
        """Whether a browser has everything that it can get."""
        if self.lost_us < 0:
            return bool(browser.has.all())
        others = self._others(browser, self.lost_us)
        has_opened = browser.opened_us < self.lost_us
        return not has_opened or not np.any([other.has & ~browser.has for other in others])


def _queue(mbit: float) -> FifoQueue:
    return FifoQueue(round(mbit * 1e6))
