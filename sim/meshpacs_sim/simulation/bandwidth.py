"""A network with limited bandwidth and packet loss: messages queue, and full outboxes drop them.

A message passes up to three queues one after another: its sender's upload, the link's own limit and
its receiver's download. Each queue is first in, first out. The next queue begins with the first
byte that arrives and ends no earlier than the queue before.

Until it leaves, and while it queues for the receiver's download (which TCP reports to the sender),
a message counts towards the sender's outbox for this link. Outboxes have the limits of
`meshpacs.mesh.transport.link`, and their contents are lost with the link. Socket buffers,
acknowledgements and packet headers are not simulated.

Only a `World` with `Conditions` uses this network. It costs one or two more events for each
message, and each message has to be encoded.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.limits import MAX_NOISE_RECORD_BYTES, MAX_OUTBOX_BYTES
from meshpacs.mesh.protocol.messages import Message, Ping, Pong
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.simulation.conditions import Conditions
from meshpacs_sim.simulation.events import Callback, Delivery, DirectDelivery, Event
from meshpacs_sim.simulation.network import (
    Channel,
    Latencies,
    Network,
    Push,
    frame_size,
    outbox_slots,
)

RECORD_HEAD_BYTES = 18
"""Length field and tag of each encrypted record (PROTOCOL 2.2). Each message is counted with its
own record, though messages sent at the same time share one."""

CONTROL_BYTES = 256
"""Assumed size of a connection request, its answer or a FIN, with handshakes."""

SEGMENT_BYTES = 1_448
"""Payload of a TCP segment: 1,500 bytes without the headers of IPv4 and TCP with timestamps."""

DUPLICATE_ACKS = 3
"""Segments after a lost one that trigger its fast retransmission (RFC 5681)."""

RETRIES = 6
"""Maximum losses in a row that are drawn for one message. More would break the link."""

_AT_RECEIVER = Callback.KIND + 1
"""Added to the kind of an event while it waits for the receiver's download."""

_MILLION = 1_000_000

_CONTROL = word(b"loss control")
_DIRECT = word(b"loss direct")


@dataclass(slots=True)
class FifoQueue:
    """A queue with limited bandwidth, first in, first out."""

    bps: int
    """The bandwidth in bits per second; 0 for no limit."""
    free_at: Micros = 0
    """When the queue will have sent all the bytes that it has accepted."""
    bytes: int = 0
    """Bytes accepted so far."""

    def carry(self, first: Micros, last: Micros, size: int) -> tuple[Micros, Micros]:
        """Accept `size` bytes that arrive from time `first` to time `last`.

        Returns the times at which their first and last byte leave the queue.
        """
        self.bytes += size
        if not self.bps:
            return first, last
        begin = max(first, self.free_at)
        self.free_at = end = max(last, begin - (-size * 8 * SECOND // self.bps))
        return begin, end


@dataclass(slots=True)
class Transmission:
    """One event on its way through the queues."""

    channel: Channel
    event: Event
    size: int
    sequence: int = 0
    departs: Micros | None = None
    """When the event leaves the outbox; None while it waits for the sender's upload."""
    first: Micros = 0
    last: Micros = 0
    """When its first and last byte reach the receiver's download."""
    withdrawn: bool = False
    """Whether the event was never sent: its sender crashed, or its link closed or was blocked."""


@dataclass(slots=True)
class Uplink(FifoQueue):
    """A host's upload, and the transmissions that wait for it."""

    queue: deque[Transmission] = field(default_factory=deque)
    scheduled: bool = False
    """Whether the next transmission is scheduled."""


@dataclass(slots=True)
class Outbox:
    """The outbox of one channel, and the limits of its link."""

    limit: FifoQueue
    loss_ppm: int
    salt: int
    """Separates the random numbers of control links from those of direct links."""
    unsent: deque[Transmission] = field(default_factory=deque)
    """Transmissions that may not have left yet."""
    at_receiver: deque[tuple[Micros, int]] = field(default_factory=deque)
    """Messages that wait for the receiver's download, as (end of the wait, bytes)."""
    bytes: int = 0
    """Size of `unsent`, of `at_receiver`, and of the events that wait for a blocked channel."""
    last_departure: Micros = 0
    """When the most recent transmission leaves. No later transmission may leave before it."""
    last_arrival: Micros = 0
    """When the latest transmission that has left arrives."""

    def remove_sent(self, now: Micros) -> None:
        """Remove the transmissions that have left, and the messages that have been received."""
        unsent = self.unsent
        while unsent and unsent[0].departs is not None and unsent[0].departs <= now:
            transmission = unsent.popleft()
            self.bytes -= transmission.size
            self.last_arrival = transmission.last
        while self.at_receiver and self.at_receiver[0][0] <= now:
            self.bytes -= self.at_receiver.popleft()[1]


class LimitedNetwork(Network):
    """The network of a simulation with `Conditions`."""

    def __init__(
        self,
        seed: int,
        size: int,
        latency: Latencies,
        push: Push,
        conditions: Conditions,
        clock: Callable[[], Micros],
    ) -> None:
        """`clock` returns the simulated time."""
        super().__init__(seed, size, latency, push)
        self._conditions = conditions
        self._clock = clock
        bandwidths = conditions.host_bandwidths(seed, size)
        self.up = [Uplink(bandwidth.up_bps) for bandwidth in bandwidths]
        """Upload of each host."""
        self.down = [FifoQueue(bandwidth.down_bps) for bandwidth in bandwidths]
        """Download of each host."""
        self._special_links = {(link.src, link.dst): link for link in conditions.roads}
        self._outboxes: dict[int, Outbox] = {}
        """The outboxes by the `id` of their channels, which live as long as the network does."""
        self._callbacks = 0
        self._encoded: tuple[Message | None, int] = (None, 0)
        """The last message and its size."""

    # ------------------------------------------------------------ sending

    def send(self, channel: Channel, event: Event, now: Micros) -> bool:
        """As `Network.send`, but low bandwidths fill outboxes too."""
        if isinstance(event, Delivery | DirectDelivery) and self._full(channel, event.message, now):
            channel.dropped += 1
            return False
        if channel.blocks:
            channel.waiting.append(event)
            self._outbox(channel).bytes += self._size(event)
        elif not channel.lost(event):
            self.transmit(channel, event, now)
        return True

    def _full(self, channel: Channel, message: Message, now: Micros) -> bool:
        """Whether the channel's outbox cannot take this message."""
        outbox = self._outbox(channel)
        outbox.remove_sent(now)
        waiting = len(channel.waiting) + len(outbox.unsent) + len(outbox.at_receiver)
        too_large = outbox.bytes + self._message_size(message) > MAX_OUTBOX_BYTES
        return waiting >= outbox_slots(message) or too_large

    def transmit(self, channel: Channel, event: Event, now: Micros) -> None:
        """Send an event over the sender's upload, after everything else that waits for it."""
        outbox = self._outbox(channel)
        up = self.up[channel.src]
        transmission = Transmission(channel, event, self._size(event))
        outbox.bytes += transmission.size
        urgent = isinstance(event, Delivery) and isinstance(event.message, Ping | Pong)
        if urgent:  # it overtakes the waiting messages, as in `Link.post`
            departed = sum(frame.departs is not None for frame in outbox.unsent)
            outbox.unsent.insert(departed, transmission)
        else:
            outbox.unsent.append(transmission)
        if up.queue or up.free_at > now:
            up.queue.insert(0 if urgent else len(up.queue), transmission)
            self._schedule_next(channel.src)
        else:
            self._depart(transmission, now)

    def _schedule_next(self, host: int) -> None:
        """Schedule the next transmission for when the host's upload is free."""
        up = self.up[host]
        while up.queue and up.queue[0].withdrawn:
            up.queue.popleft()
        if up.queue and not up.scheduled:
            up.scheduled = True
            self._at(up.free_at, partial(self._upload_free, host))

    def _upload_free(self, host: int) -> None:
        up = self.up[host]
        up.scheduled = False
        while up.queue and up.queue[0].withdrawn:
            up.queue.popleft()
        if up.queue:
            self._depart(up.queue.popleft(), self._clock())
            self._schedule_next(host)

    def _depart(self, transmission: Transmission, now: Micros) -> None:
        """Begin to send over the sender's upload. From now on the arrival is known."""
        channel = transmission.channel
        size = transmission.size
        outbox = self._outbox(channel)
        _, sent = self.up[channel.src].carry(now, now, size)
        start, sent = outbox.limit.carry(now, sent, size)
        latency_us = channel.latency_us
        last = sent + latency_us + self._retransmission_delay(channel, outbox, size)
        last = max(last, channel.busy_until + channel.spacing_us)
        duration_us = sent - start
        # Retransmissions and a slow reader keep the message in the outbox.
        outbox.last_departure = max(outbox.last_departure, last - latency_us - duration_us)
        channel.busy_until = last
        channel.sequence += 1
        transmission.sequence = channel.sequence
        transmission.departs = outbox.last_departure
        transmission.first = last - duration_us
        transmission.last = last
        reach = Callback(partial(self._reach_receiver, transmission))
        kind = _AT_RECEIVER + transmission.event.KIND
        self._push((last, channel.dst, channel.src, channel.sequence, kind, reach))

    def transmit_later(self, channel: Channel, event: Event, now: Micros, delay_us: Micros) -> None:
        """Transmit an event after a delay. Other events do not wait for it."""
        self._at(now + delay_us, lambda: self.transmit(channel, event, now + delay_us))

    def _at(self, when: Micros, run: Callable[[], None]) -> None:
        self._callbacks += 1
        self._push((when, -1, -2, self._callbacks, Callback.KIND, Callback(run)))

    def _reach_receiver(self, transmission: Transmission) -> None:
        """Pass a transmission to its receiver's download."""
        if transmission.withdrawn:
            return
        channel = transmission.channel
        now = transmission.last
        outbox = self._outbox(channel)
        download = self.down[channel.dst]
        begin, end = download.carry(transmission.first, now, transmission.size)
        if begin > now:
            outbox.at_receiver.append((begin, transmission.size))
            outbox.bytes += transmission.size
        event = transmission.event
        self._push((end, channel.dst, channel.src, transmission.sequence, event.KIND, event))

    def _size(self, event: Event) -> int:
        if isinstance(event, Delivery | DirectDelivery):
            return self._message_size(event.message)
        return CONTROL_BYTES

    def _message_size(self, message: Message) -> int:
        """Encrypted size. Cached for the last message, as a flood sends it to many neighbours."""
        known, size = self._encoded
        if known is not message:
            size = frame_size(message)
            size += RECORD_HEAD_BYTES * -(-size // (MAX_NOISE_RECORD_BYTES - RECORD_HEAD_BYTES + 2))
            self._encoded = (message, size)
        return size

    def _outbox(self, channel: Channel) -> Outbox:
        outbox = self._outboxes.get(id(channel))
        if outbox is None:
            pair = (channel.src, channel.dst)
            special = self._special_links.get(pair)
            usual = self._conditions
            link_bps = usual.link_bps if special is None else special.bps
            # TCP's acknowledgements come no faster than the receiver's download takes data, so a
            # single sender never sends faster than that.
            limits = [bps for bps in (link_bps, self.down[channel.dst].bps) if bps]
            outbox = self._outboxes[id(channel)] = Outbox(
                FifoQueue(min(limits, default=0)),
                usual.loss_ppm if special is None else special.loss_ppm,
                _CONTROL if self._control.get(pair) is channel else _DIRECT,
            )
        return outbox

    # ------------------------------------------------------------ losses

    def _retransmission_delay(self, channel: Channel, outbox: Outbox, size: int) -> Micros:
        """How long a message waits for a lost segment; mostly 0.

        At most one segment of a message is lost, which is slightly too few if losses are common. It
        is sent again after a round trip if enough segments follow it, else after the timeout, which
        doubles with every further loss (RFC 6298).
        """
        if not outbox.loss_ppm:
            return 0
        segments = -(-size // SEGMENT_BYTES)
        place = (channel.src << 32) + channel.dst
        turn = channel.sequence * (RETRIES + 2)

        def below(number: int, bound: int) -> int:
            return draw(self._seed, place, outbox.salt, turn + number) * bound >> 64

        if below(0, _MILLION) >= segments * outbox.loss_ppm:
            return 0
        round_trip = 2 * channel.latency_us
        timeout = max(self._conditions.rto_us, 2 * round_trip)
        delay = round_trip if below(1, segments) + DUPLICATE_ACKS < segments else timeout
        for retry in range(RETRIES):
            if below(2 + retry, _MILLION) >= outbox.loss_ppm:
                break
            timeout *= 2
            delay += timeout
        return delay

    # ------------------------------------------------------------ events that have not left

    def block(self, channel: Channel) -> None:
        """Stop a channel. Events that have already left still arrive; all others wait."""
        if not channel.blocks:
            withdrawn = self._withdraw(channel)
            channel.waiting.extend(transmission.event for transmission in withdrawn)
            self._outbox(channel).bytes += sum(frame.size for frame in withdrawn)
        super().block(channel)

    def unblock(self, channel: Channel, now: Micros) -> None:
        """Remove one reason for blocking. When none is left, the waiting events are sent."""
        if channel.blocks == 1:
            self._subtract_waiting(channel)
        super().unblock(channel, now)

    def _subtract_waiting(self, channel: Channel) -> None:
        self._outbox(channel).bytes -= sum(map(self._size, channel.waiting))

    def node_crashed(self, host: int) -> None:
        """Drop everything in the outboxes of a crashed node."""
        for channels in (self._control, self._direct):
            for channel in channels.values():
                if channel.src == host:
                    self._subtract_waiting(channel)
                    channel.waiting.clear()
                    self._withdraw(channel)

    def link_closed(self, src: int, dst: int, serial: int, grace_us: Micros) -> None:
        """Drop the data that `src` has not sent within `grace_us` of closing a control link."""
        self._at(self._clock() + grace_us, lambda: self._drop(self.control(src, dst), serial))

    def _drop(self, channel: Channel, serial: int) -> None:
        def closed(event: Event) -> bool:
            return isinstance(event, Delivery) and event.serial <= serial

        outbox = self._outbox(channel)
        kept = deque[Transmission]()
        for transmission in outbox.unsent:
            if transmission.departs is None and closed(transmission.event):
                transmission.withdrawn = True
                outbox.bytes -= transmission.size
            else:
                kept.append(transmission)
        outbox.unsent = kept
        outbox.bytes -= sum(self._size(event) for event in channel.waiting if closed(event))
        channel.waiting = deque(event for event in channel.waiting if not closed(event))

    def _withdraw(self, channel: Channel) -> list[Transmission]:
        """Remove everything that has not left from the outbox."""
        now = self._clock()
        outbox = self._outbox(channel)
        outbox.remove_sent(now)
        withdrawn = list(outbox.unsent)
        outbox.unsent.clear()
        for transmission in withdrawn:
            transmission.withdrawn = True
            outbox.bytes -= transmission.size
            if transmission.departs is not None:
                self.up[channel.src].bytes -= transmission.size
        if withdrawn and withdrawn[0].departs is not None:
            # A transmission that was only delayed on the link releases the time it reserved there.
            outbox.last_departure = now
            channel.busy_until = outbox.last_arrival
            outbox.limit.free_at = min(outbox.limit.free_at, withdrawn[0].departs)
        return withdrawn
