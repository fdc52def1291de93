"""`DeliveryService`: sends instances to an AE that only another member can reach.

For a C-MOVE to an AE that a member shares, a node sends that member a delivery order (PROTOCOL 12).
The member fetches the studies, sends them and reports its progress over the same link. If the link
ends before the result, the order is cancelled.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from meshpacs.common import limits, quoting
from meshpacs.common.errors import LocalFault, PeerFault, Unavailable, ungrouped
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.ids import NodeId, short
from meshpacs.common.logger import log
from meshpacs.common.members import Role
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.protocol import messages
from meshpacs.mesh.protocol.messages import Message
from meshpacs.mesh.transport.link import Link, MessageChannel
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.membership.membership import Membership
from meshpacs.node.outgoing.gate import Gate, OtherMember, recipient, retrieve_for, sending_to
from meshpacs.node.outgoing.retrievals import Retrievals
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.granting import Granting
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult, SubOperationCounts, is_uid

HEARTBEAT_S = 2.0
"""Longest time between two progress messages."""

PROGRESS_S = 0.25
"""Shortest time between two progress messages, which bounds the work that goes unreported."""

SILENT_S = 20.0
"""Seconds without reading or sending after which a member counts as lost, as on bulk links."""

ORDER_S = 20.0
"""Seconds in which the order must arrive on a new link."""

RESULT_READ_S = 5.0
"""Seconds that the ordering member has to read the result and close the link.

If this node closed it first, unread data would reset the connection and lose the result.
"""

COMMENT_CHARACTERS = 256
"""Length of a result's comment; DICOM shows 64."""

STATUS_MOST = 0xFFFF

EVERY_MEMBER = "*"
"""The entry of `dicom.shared_for` that stands for all members."""

OrderHandler = Callable[[DeliveryOrder, SubOperationCounts, trio.Event], Awaitable[DeliveryResult]]
"""Sends the ordered instances and updates the counts, until the event is set. Raises nothing."""


class SharedDestinationView(Frozen):
    """An AE that another member sends to (PROTOCOL 12)."""

    title: str
    node: NodeId
    name: str
    """Name of the member."""


class DeliveryInterrupted(Unavailable):
    """The connection to the member that delivers was lost before it reported the result."""


class DeliveryRefused(LocalFault):
    """The AE is at another clinic, which must not get a study."""


class DeliveryService:
    """Sends orders to members that share an AE, and carries out their orders."""

    def __init__(
        self,
        context: NodeContext,
        membership: Membership,
        gate: Gate,
        access: ReadAccess,
        granting: Granting,
        retrievals: Retrievals,
    ) -> None:
        """Orders of other members are refused until `share` is called."""
        self._context = context
        self._gate = gate
        self._access = access
        self._granting = granting
        self._retrievals = retrievals
        context.requests.serve_links(messages.LinkPurpose.DELIVERY, self.serve)
        self._membership = membership
        self._running: Counter[NodeId] = Counter()
        """Orders that are carried out now, by ordering member."""
        self._shared_here: tuple[str, ...] = ()
        self._carry_out: OrderHandler | None = None

    # ------------------------------------------------------------ shared AEs

    async def share(self, titles: tuple[str, ...], send: OrderHandler) -> None:
        """Publish that other members can send to these AE titles, and no others.

        `send` carries out their orders.
        """
        self._carry_out = send
        self._shared_here = titles
        await self._membership.publish_destinations(titles)

    def is_shared_here(self, title: str) -> bool:
        """Whether this clinic shares an AE. For any thread."""
        return title in self._shared_here

    def sharers(self, title: str) -> tuple[NodeId, ...]:
        """Other members that share this AE title, sorted by id."""
        return tuple(sorted(view.node for view in self.shared() if view.title == title))

    def shared(self) -> tuple[SharedDestinationView, ...]:
        """AEs that other members share, by AE title."""
        context = self._context
        names = self._context.names()
        shared = [
            SharedDestinationView(title, node, names[node])
            for node, member in context.roster.members().items()
            if node != context.node and member.role is Role.MEMBER
            for title in member.destinations
        ]
        return tuple(sorted(shared, key=lambda view: (view.title, view.name)))

    # ------------------------------------------------------------ orders to other members

    async def _refer(self, member: NodeId, order: DeliveryOrder) -> None:
        """Let a member that has not named the patient fetch the studies of an order from here."""
        context = self._context
        access = self._access
        for study_uid in order.studies:
            await self._gate.check_reader(recipient(), study_uid)
        if access.lists.limits(member) is None:
            return
        for study_uid in order.studies:
            selection = Selection(study_uid, frozenset(order.series), frozenset(order.instances))
            if not await self._retrievals.needs_fetch(selection):
                continue
            with suppress(NoHolderFound):  # the member reports it
                async with self._retrievals.fetch(study_uid) as fetching:
                    async for _ in fetching:
                        pass
        await self._granting.refer(member, await access.unreadable(member, order.studies))
        if await access.unreadable(member, order.studies):
            raise DeliveryRefused(
                "The owner of the study has blocked {name}. Nothing was sent.",
                "The owner can change readers.blocked.",
            ).format(name=context.name_of(member))

    async def deliver(
        self, member: NodeId, order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
    ) -> DeliveryResult:
        """Let another member send to an AE that it shares.

        `tally` follows the member's reports. Setting `stop` ends the order early.

        Raises:
            DeliveryRefused: a study is restricted.
            DeliveryInterrupted: the connection was lost before the end.
            Unavailable: the member cannot be reached, or a study waits after a restore.
            PeerFault: the member breaks the protocol.
        """
        connections = self._context.connections
        to = OtherMember(member, delivery=True)
        withheld = await self._gate.withheld(to)
        if restricted := [uid for uid in order.studies if uid in withheld]:
            raise DeliveryRefused(
                "The study {restricted} is restricted, and {destination} is an AE of {name}. "
                "Nothing was sent.",
                "That clinic can request emergency access. `meshpacs restrict PATIENT --off` at "
                "the study's owner ends the restriction. A migrated study needs `meshpacs migrate "
                "--release`.",
            ).format(
                restricted=restricted[0],
                destination=order.destination,
                name=self._context.name_of(member),
            )
        self._gate.check_current(to)
        await self._refer(member, order)
        log.info(
            "delivery_passed_on",
            peer=short(member),
            destination=order.destination,
            studies=len(order.studies),
        )
        try:
            async with connections.delivery(member) as link:
                try:
                    for study_uid in order.studies:  # the other member may have them already
                        await self._gate.open(recipient(), study_uid, Event.OPENED)
                    return await send_order(link, order, tally, stop)
                except Unavailable as lost:
                    raise DeliveryInterrupted(lost.what, lost.mend) from lost
        except PeerFault as fault:
            connections.report_fault(member, fault.what)
            raise
        except Unavailable as fault:
            log.warning("delivery_failed", peer=short(member), cause=fault.what)
            raise

    async def check(self, title: str) -> SharedDestinationView:
        """Let the member that shares this AE check that it answers (C-ECHO).

        Raises:
            LocalFault: not exactly one other member shares an AE with that title.
            Unavailable: the member cannot be reached, or the member cannot reach the AE.
        """
        shared = [view for view in self.shared() if view.title == title]
        if len(shared) != 1:
            names = ", ".join(view.name for view in shared)
            raise LocalFault(
                phrase("{title} is shared by {names}.", title=title, names=names)
                if shared
                else phrase("No member shares {title}.", title=title),
                "`meshpacs dicom ae list` shows what is known.",
            )
        (view,) = shared
        try:
            result = await self.deliver(
                view.node, DeliveryOrder(title), SubOperationCounts(0), trio.Event()
            )
        except (PeerFault, Unavailable) as fault:
            raise Unavailable(
                "{title} is reached through {name}, which cannot be reached: {cause}", fault.mend
            ).format(title=title, name=view.name, cause=fault.what) from fault
        if not result.succeeded:
            comment = result.comment.rstrip(".")
            raise Unavailable(
                "{title} is reached through {name}, which says: {comment}.",
                "`meshpacs dicom check {quoted_title}` at {name} says more.",
            ).format(
                title=title, name=view.name, comment=comment, quoted_title=quoting.quote(title)
            )
        return view

    # ------------------------------------------------------------ orders of other members

    async def serve(self, link: Link) -> None:
        """Carry out one member's order. Never raises for the member's faults."""
        peer = link.peer
        began_s = trio.current_time()
        try:
            order = await receive_order(link)
            result = await self._carried_out(link, order)
        except PeerFault as fault:
            self._context.connections.report_fault(peer, fault.what)
        except Unavailable as lost:
            log.info("delivery_ended", peer=short(peer), cause=lost.what)
        else:
            log.info(
                "delivery_carried_out",
                peer=short(peer),
                destination=order.destination,
                studies=len(order.studies),
                status=f"{result.status:04X}",
                comment=result.comment,
                took_ms=round((trio.current_time() - began_s) * 1000),
            )

    async def _carried_out(self, link: Link, order: DeliveryOrder) -> DeliveryResult:
        peer = link.peer
        carry_out = self._carry_out
        refusal = self._refusal(peer, order)
        to = OtherMember(peer, order.originator, delivery=True)
        retrieve_for(to)
        withheld = () if refusal else await self._gate.withheld(to)
        if any(uid in withheld for uid in order.studies):
            refusal = "THIS MEMBER MAY NOT HAVE THESE STUDIES"
        if refusal or carry_out is None:

            async def refuse(
                _order: DeliveryOrder, _tally: SubOperationCounts, _stop: trio.Event
            ) -> DeliveryResult:
                await trio.lowlevel.checkpoint()
                return DeliveryResult.refused(refusal or "IT HAS NOT STARTED YET")

            return await carry_out_order(link, order, refuse)
        self._running[peer] += 1
        try:
            with sending_to(order.destination):
                return await carry_out_order(link, order, carry_out)
        finally:
            self._running -= Counter((peer,))  # also removes entries that are 0

    def _refusal(self, peer: NodeId, order: DeliveryOrder) -> str:
        """Why this member's order is refused (PROTOCOL 12.6); empty if it is carried out."""
        context = self._context
        member = context.roster.members().get(peer)
        allowed = context.config.config.shared_for
        if member is None or member.role is not Role.MEMBER:
            return "NOT OF ROLE MEMBER"
        if EVERY_MEMBER not in allowed and peer not in context.listed("dicom.shared_for"):
            log.warning(
                "delivery_refused",
                peer=short(peer),
                name=member.name,
                destination=order.destination,
                mend=f"Add {member.name!r} or its id {short(peer)} to dicom.shared_for.",
            )
            return "THIS MEMBER MAY NOT USE ITS DESTINATIONS"
        if (
            self._running.total() >= limits.MAX_DELIVERIES
            or self._running[peer] >= limits.MAX_DELIVERIES_PER_MEMBER
        ):
            return "TOO MANY ORDERS AT ONCE"
        return ""


# ---------------------------------------------------------------- the ordering member


async def send_order(
    pipe: MessageChannel, order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
) -> DeliveryResult:
    """Send an order and wait for its result. It updates `tally`; setting `stop` ends it early.

    Raises:
        Unavailable: the link is lost or silent, or the member's version has no delivery orders.
        PeerFault: a message breaks the protocol.
    """
    with ungrouped():
        async with trio.open_nursery() as nursery:
            await _send(
                pipe,
                messages.Deliver(order),
                f"The member has not read the order for {SILENT_S:.0f} s.",
            )
            nursery.start_soon(_forward_stop, pipe, stop)
            result = await _receive_result(pipe, tally)
            nursery.cancel_scope.cancel()
    return result


async def _send(pipe: MessageChannel, message: Message, if_not_read: str) -> None:
    with trio.move_on_after(SILENT_S):
        await pipe.send(message)
        return
    raise Unavailable(if_not_read, "Check whether that node is running.")


async def _forward_stop(pipe: MessageChannel, stop: trio.Event) -> None:
    await stop.wait()
    await pipe.send(messages.StopDelivering())


async def _receive_result(pipe: MessageChannel, tally: SubOperationCounts) -> DeliveryResult:
    while True:
        message = None
        with trio.move_on_after(SILENT_S):
            message = await pipe.receive()
        match message:
            case None:
                raise Unavailable(
                    "The member has sent nothing for {seconds:.0f} s.",
                    "Check whether that node is running.",
                ).format(seconds=SILENT_S)
            case messages.Delivering():
                _update_tally(tally, message)
            case messages.Delivered(result):
                if result.status > STATUS_MOST or len(result.comment) > COMMENT_CHARACTERS:
                    raise PeerFault("A delivery's result has an invalid status or a long comment.")
                return result
            case messages.Unsupported():
                raise Unavailable(
                    "The member's version of meshpacs does not support delivery orders.",
                    "Update meshpacs there.",
                )
            case _:
                raise PeerFault(f"A {type(message).__name__} came on a link for a delivery.")


def _update_tally(tally: SubOperationCounts, progress: messages.Delivering) -> None:
    """Add a progress report. Counts must be possible and never decrease (PROTOCOL 12.4)."""
    done = progress.completed + progress.warning + len(tally.failed) + len(progress.failed)
    if progress.total > limits.MAX_DELIVERY_INSTANCES or done > progress.total:
        raise PeerFault(f"A delivery counts {done} of {progress.total} instances.")
    if tally.total not in (0, progress.total):
        raise PeerFault(f"A delivery's total changed from {tally.total} to {progress.total}.")
    if progress.completed < tally.completed or progress.warning < tally.warning:
        raise PeerFault("A delivery's counts decrease.")
    if len(progress.failed) > limits.MAX_FAILED_PER_MESSAGE or not all(
        map(is_uid, progress.failed)
    ):
        raise PeerFault("A delivery reports too many failed instances at once, or invalid UIDs.")
    tally.total = progress.total
    tally.completed = progress.completed
    tally.warning = progress.warning
    for sop_uid in progress.failed:
        tally.fail(sop_uid, "The sending member has failed; its log says why.")


# ---------------------------------------------------------------- the sending member


async def receive_order(pipe: MessageChannel) -> DeliveryOrder:
    """Receive the order that a new link was opened for.

    Raises:
        Unavailable: the link is lost, or no order arrives.
        PeerFault: another message arrived, or an invalid order.
    """
    with trio.move_on_after(ORDER_S):
        message = await pipe.receive()
        if not isinstance(message, messages.Deliver):
            raise PeerFault(f"A {type(message).__name__} came instead of a delivery order.")
        fault = message.order.fault()
        if fault:
            raise PeerFault(fault)
        return message.order
    raise Unavailable("No order came within {seconds:.0f} s.").format(seconds=ORDER_S)


async def carry_out_order(
    pipe: MessageChannel, order: DeliveryOrder, work: OrderHandler
) -> DeliveryResult:
    """Carry out an order, and report progress and result. Cancels the work when the link ends.

    Raises:
        Unavailable: the link was lost before the end.
        PeerFault: a message breaks the protocol.
    """
    reporter = _ProgressReporter(pipe)
    with ungrouped():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reporter.receive_stop)
            nursery.start_soon(reporter.report_progress)
            result = await work(order, reporter.tally, reporter.stop)
            await reporter.send_result(result)
            nursery.cancel_scope.cancel()
    return result


class _ProgressReporter:
    """Uses the link while an order is carried out. No message is cancelled while it is sent."""

    def __init__(self, pipe: MessageChannel) -> None:
        self._pipe = pipe
        self._reported_failures = 0
        self._reported_counts = (0, 0, 0)
        self._work_done = trio.Event()
        self._progress_ended = trio.Event()
        self._link_closed = trio.Event()
        self.tally = SubOperationCounts(0)
        self.stop = trio.Event()

    async def receive_stop(self) -> None:
        """Read until the other member closes the link, which is an error before the result."""
        while True:
            try:
                message = await self._pipe.receive()
            except Unavailable:
                self._link_closed.set()
                if self._work_done.is_set():
                    return
                raise
            if not isinstance(message, messages.StopDelivering):
                raise PeerFault(f"A {type(message).__name__} came while an order is carried out.")
            self.stop.set()

    async def report_progress(self) -> None:
        """Report changed counts at intervals, and unchanged ones as a heartbeat."""
        reported_s = -math.inf
        while not self._work_done.is_set():
            if self._has_changed() or trio.current_time() >= reported_s + HEARTBEAT_S:
                await self._send_progress()
                reported_s = trio.current_time()
            with trio.move_on_after(PROGRESS_S):
                await self._work_done.wait()
        self._progress_ended.set()

    async def send_result(self, result: DeliveryResult) -> None:
        """Send the last counts and the result, and let the other member read them."""
        self._work_done.set()
        await self._progress_ended.wait()
        self.tally.may_grow = False
        await self._send_progress()
        await self._send(messages.Delivered(result))
        with trio.move_on_after(RESULT_READ_S):
            await self._link_closed.wait()

    @property
    def _reportable(self) -> SubOperationCounts:
        """The counts, or zeros while the total may grow: a reported total is fixed."""
        return SubOperationCounts(0) if self.tally.may_grow else self.tally

    def _has_changed(self) -> bool:
        tally = self._reportable
        counts = (tally.total, tally.completed, tally.warning)
        return counts != self._reported_counts or len(tally.failed) > self._reported_failures

    async def _send_progress(self) -> None:
        """Send all changes, in as many messages as the failed instances need."""
        tally = self._reportable
        while True:
            start = self._reported_failures
            failed = tuple(tally.failed[start : start + limits.MAX_FAILED_PER_MESSAGE])
            self._reported_failures += len(failed)
            self._reported_counts = (tally.total, tally.completed, tally.warning)
            # Each message counts only the failures that it names; the receiver adds them up.
            await self._send(
                messages.Delivering(tally.total, tally.completed, tally.warning, failed)
            )
            if self._reported_failures >= len(tally.failed):
                return

    async def _send(self, message: Message) -> None:
        await _send(self._pipe, message, f"The ordering member has not read for {SILENT_S:.0f} s.")
