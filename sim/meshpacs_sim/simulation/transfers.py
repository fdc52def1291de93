"""Transfers of images between sites, minute by minute, without single messages.

In each minute a site sends and receives as many bytes as its bandwidth allows, less those of the
engine's own messages. A transfer runs while both of its sites are open. Fetches, which users wait
for, go first, then prefetches, first copies, second copies and so on; among equals the oldest goes
first. The rest of a transfer continues in the next minute, so each takes at least one minute.

`relayed_transfers.py` says which transfers pass a third site.

This is a model; real nodes do not schedule transfers in this way.
"""

import heapq
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from math import inf

from meshpacs_sim.simulation.relayed_transfers import RELAY_MBIT, Routers

# Ranks of transfers. Further copies have the ranks 2, 3 and so on; moves come last.
FETCH = 0
PREFETCH = 0.5
COPY = 1
MOVE = 100


@dataclass(slots=True)
class Transfer:
    """One study sent from one site to another."""

    rank: float
    number: int
    """Transfers are numbered in the order in which they are requested."""
    study: int
    src: int
    dst: int
    size_bytes: int
    first_minute: int
    """The first minute in which the transfer can run."""
    left: int
    """Bytes still to be sent."""
    done: int = -1
    """The minute in which the transfer ended; -1 until then."""


@dataclass(slots=True)
class Load:
    """Bytes that one direction of an internet connection carried in one hour."""

    fetched: int = 0
    copied: int = 0
    relayed: int = 0
    """Bytes relayed for other sites."""


MessageLoad = Callable[[int, int], tuple[int, int]]
"""For a site and an hour: bytes that the engine's messages take of its upload and download."""


class TransferModel:
    """The internet connections of all sites and the transfers between them."""

    def __init__(
        self,
        speeds_mbit: Sequence[tuple[float, float]],
        days: int,
        online: Callable[[int], int],
        standing: MessageLoad,
        copy_bytes: Callable[[int, int], float] = lambda *_: inf,
        *,
        reachable: int = -1,
        punching: int = 0,
        rented_relays: int = 0,
    ) -> None:
        """Begin without transfers.

        Args:
            speeds_mbit: upload and download of each site.
            days: length of the simulation.
            online: for a minute, a bit mask of the sites that are open and can connect.
            standing: load by the engine's messages.
            copy_bytes: for a site and a minute, the bytes of copies that it may send, and receive,
                also as a relay.
            reachable: a bit mask of the sites that others can dial.
            punching: a bit mask of the sites at which hole punching works.
            rented_relays: a bit mask of the sites that are rented relays.
        """
        self._routers = Routers(reachable, punching, rented_relays, _bytes_per_minute(RELAY_MBIT))
        self._relays: dict[int, int] = {}
        """The sites that can relay in this minute, and the bytes that each may still relay."""
        self._online = online
        self._standing = standing
        self._copy_bytes = copy_bytes
        self._speeds = [
            (_bytes_per_minute(up), _bytes_per_minute(down)) for up, down in speeds_mbit
        ]
        hours = days * 24
        self.up = [[Load() for _ in range(hours)] for _ in speeds_mbit]
        self.down = [[Load() for _ in range(hours)] for _ in speeds_mbit]
        self.transfers: list[Transfer] = []
        self.arrived: list[Transfer] = []
        """Finished transfers, in the order in which they ended."""
        self._queues: dict[float, dict[tuple[int, int], deque[Transfer]]] = {}
        """The open transfers, by rank, then by (src, dst)."""
        self._unfinished = 0
        self._unsent = [Counter[float]() for _ in speeds_mbit]
        """Bytes that each site has still to send, by rank."""
        self.minute = 0

    def begin(self, rank: float, study: int, src: int, dst: int, size_bytes: int) -> Transfer:
        """Request a transfer from the present minute on."""
        number = len(self.transfers)
        transfer = Transfer(rank, number, study, src, dst, size_bytes, self.minute, size_bytes)
        self.transfers.append(transfer)
        queues = self._queues.setdefault(rank, {})
        queues.setdefault((src, dst), deque()).append(transfer)
        self._unfinished += 1
        self._unsent[src][rank] += size_bytes
        return transfer

    def cancel(self, transfer: Transfer) -> None:
        """End a transfer without sending the rest."""
        self._queues[transfer.rank][transfer.src, transfer.dst].remove(transfer)
        self._unfinished -= 1
        self._unsent[transfer.src][transfer.rank] -= transfer.left
        transfer.left = 0

    def fastest_holder(self, holders: Iterable[int], rank: float, dst: int, size_bytes: int) -> int:
        """The holder from which a new transfer would end first; among equals the first one.

        A holder first sends its backlog of this rank and of more urgent ones, at the speed of its
        upload. The new transfer may then be slowed down by a relay.
        """

        def minutes(src: int) -> float:
            upload = self._speeds[src][0]
            backlog = sum(size for other, size in self._unsent[src].items() if other <= rank)
            speed = upload
            if self._routers.needs_relay(src, dst):
                relays = self._routers.relay_speeds(self._online(self.minute), self._speeds)
                relayed = max(relays.values(), default=upload)
                speed = min(upload, relayed)
            return backlog / upload + size_bytes / speed

        return min(holders, key=minutes)

    def advance(self, minute: int) -> None:
        """Simulate until the beginning of this minute."""
        while self._unfinished and self.minute < minute:
            self._run_minute(self.minute)
            self.minute += 1
        self.minute = max(self.minute, minute)

    def _run_minute(self, minute: int) -> None:
        online = self._online(minute)
        hour = minute // 60
        up = []
        down = []
        for site, (upload, download) in enumerate(self._speeds):
            sent, received = self._standing(site, hour)
            up.append(max(0, upload - sent // 60))
            down.append(max(0, download - received // 60))
        self._relays = self._routers.relay_speeds(online, self._speeds)
        limited = False
        for rank in sorted(self._queues):
            if rank >= COPY and not limited:
                limited = True
                for site in range(len(self._speeds)):
                    limit = self._copy_bytes(site, minute)
                    up[site], down[site] = (int(min(left[site], limit)) for left in (up, down))
            queues = {pair: queue for pair, queue in self._queues[rank].items() if queue}
            self._queues[rank] = queues
            heads = [
                (queue[0].first_minute, queue[0].number, pair)
                for pair, queue in queues.items()
                if online >> pair[0] & 1 and online >> pair[1] & 1
            ]
            heapq.heapify(heads)
            while heads:
                pair = heapq.heappop(heads)[2]
                queue = queues[pair]
                if self._send(queue[0], minute, up, down):
                    queue.popleft()
                    if queue:
                        heapq.heappush(heads, (queue[0].first_minute, queue[0].number, pair))

    def _send(self, transfer: Transfer, minute: int, up: list[int], down: list[int]) -> bool:
        """Send as much of a transfer as the bandwidths allow. Returns whether it has ended."""
        src = transfer.src
        dst = transfer.dst
        size = min(transfer.left, up[src], down[dst])
        if self._routers.needs_relay(src, dst):
            size = self._relay(size, minute, up, down)
        transfer.left -= size
        up[src] -= size
        down[dst] -= size
        self._unsent[src][transfer.rank] -= size
        for load in (self.up[src][minute // 60], self.down[dst][minute // 60]):
            if transfer.rank < COPY:
                load.fetched += size
            else:
                load.copied += size
        if transfer.left:
            return False
        transfer.done = minute
        self._unfinished -= 1
        self.arrived.append(transfer)
        return True

    def _relay(self, size: int, minute: int, up: list[int], down: list[int]) -> int:
        """Relay up to `size` bytes through the site that can relay most; return how many."""

        def most(site: int) -> int:
            return min(self._relays[site], up[site], down[site])

        relay = max(self._relays, key=most)
        size = min(size, most(relay))
        self._relays[relay] -= size
        up[relay] -= size
        down[relay] -= size
        for loads in (self.up, self.down):
            loads[relay][minute // 60].relayed += size
        return size


def to_bps(mbit: float) -> int:
    """A speed in bits per second."""
    return round(mbit * 1_000_000)


def _bytes_per_minute(mbit: float) -> int:
    return to_bps(mbit) * 60 // 8
