"""An order over a delivery link: progress, end, cancel, silence, and nothing that cannot be."""

import contextlib
import random

import pytest
import trio
import trio.testing

from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.limits import MAX_DELIVERY_INSTANCES, MAX_FAILED_PER_MESSAGE
from meshpacs.mesh.protocol.messages import (
    Deliver,
    Delivered,
    Delivering,
    Ping,
    StopDelivering,
    Unsupported,
)
from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.audit.messages import Event
from meshpacs.node.delivery import (
    ORDER_S,
    RESULT_READ_S,
    SILENT_S,
    DeliveryRefused,
    carry_out_order,
    receive_order,
    send_order,
)
from meshpacs.node.outgoing.gate import LocalUser, sending_to
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult, SubOperationCounts
from tests.costs import sampled
from tests.mesh.fetching.memory_link import End, pipe
from tests.node.whole_nodes import local_mesh, study

ORDER = DeliveryOrder("CT1", ("1.2",), originator="VIEWER", originator_id=7)
DONE = DeliveryResult(0)


async def serve(end, work):
    try:
        await carry_out_order(end, await receive_order(end), work)
    except Unavailable:
        return


async def test_the_ordering_member_receives_progress_and_result(autojump_clock):
    ordering, sending = pipe()
    tally = SubOperationCounts(0)

    async def work(order, counts, stop):
        assert order == ORDER
        counts.total = 3
        counts.completed = 1
        await trio.sleep(0.3)
        assert (tally.total, tally.completed) == (3, 1), "progress is reported during the work"
        sent = len(sending.sent)
        await trio.sleep(9.9)
        assert len(sending.sent) - sent in (4, 5), "unchanged counts are reported every 2 s"
        counts.warning += 1
        counts.failed.append("1.2.3")
        return DeliveryResult(0xA702, "gone")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, sending, work)
        assert await send_order(ordering, ORDER, tally, trio.Event()) == DeliveryResult(
            0xA702, "gone"
        )
        ordering.cut()
    assert tally == SubOperationCounts(
        3, 1, 1, ["1.2.3"], reasons={"The sending member has failed; its log says why.": 1}
    )
    assert (tally.remaining, tally.failures) == (0, 1)


async def test_failed_instances_are_reported_in_several_messages_if_necessary(autojump_clock):
    ordering, sending = pipe()
    tally = SubOperationCounts(0)
    uids = [f"1.2.{number}" for number in range(2 * MAX_FAILED_PER_MESSAGE + 1)]

    async def work(order, counts, stop):
        counts.total = len(uids)
        counts.failed.extend(uids)
        await trio.lowlevel.checkpoint()
        return DONE

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, sending, work)
        assert await send_order(ordering, ORDER, tally, trio.Event()) == DONE
        ordering.cut()
    assert tally.failed == uids


async def test_a_cancelled_order_still_ends_with_a_result(autojump_clock):
    ordering, sending = pipe()
    tally, stop = SubOperationCounts(0), trio.Event()

    async def work(order, counts, stopped):
        counts.total, counts.completed = 9, 4
        stop.set()
        await stopped.wait()
        return DeliveryResult(0xFE00)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, sending, work)
        assert await send_order(ordering, ORDER, tally, stop) == DeliveryResult(0xFE00)
        ordering.cut()
    assert (tally.completed, tally.remaining) == (4, 5)


async def test_a_sending_member_that_is_killed_or_silent_is_lost_and_its_counts_are_kept(
    autojump_clock,
):
    for killed in (True, False):
        ordering, sending = pipe()
        tally = SubOperationCounts(0)

        async def half(end=sending, kill=killed):
            await end.receive()
            await end.send(Delivering(5, 2, 0))
            await trio.sleep(1)
            if kill:
                end.cut()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(half)
            began_s = trio.current_time()
            with pytest.raises(Unavailable, match="ended" if killed else "sent nothing for 20 s"):
                await send_order(ordering, ORDER, tally, trio.Event())
            assert trio.current_time() - began_s == pytest.approx(1 if killed else SILENT_S)
        assert tally == SubOperationCounts(5, 2)


async def test_the_work_is_cancelled_when_the_ordering_member_is_gone(autojump_clock):
    ordering, sending = pipe()
    given_up = trio.Event()

    async def work(order, counts, stop):
        try:
            await trio.sleep(3600)
        finally:
            given_up.set()
        return DONE

    async with trio.open_nursery() as nursery:
        await ordering.send(Deliver(ORDER))
        nursery.start_soon(serve, sending, work)
        await trio.sleep(3)
        ordering.cut()
        with trio.fail_after(1):
            await given_up.wait()


async def test_the_work_is_cancelled_when_the_ordering_member_does_not_read(autojump_clock):
    ordering, sending = pipe(1)

    async def work(order, counts, stop):
        await trio.sleep(3600)
        return DONE

    await ordering.send(Deliver(ORDER))
    order = await receive_order(sending)
    with pytest.raises(Unavailable, match="has not read"):
        await carry_out_order(sending, order, work)


async def test_a_member_that_does_not_read_its_order_is_lost(autojump_clock):
    ordering, _theirs = pipe(0)
    with pytest.raises(Unavailable, match="has not read the order"):
        await send_order(ordering, ORDER, SubOperationCounts(0), trio.Event())


async def test_a_link_that_stays_open_after_the_result_is_closed(autojump_clock):
    ordering, sending = pipe()

    async def work(order, counts, stop):
        await trio.lowlevel.checkpoint()
        return DeliveryResult(0xA702, "NO")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, sending, work)
        tally = SubOperationCounts(0)
        assert await send_order(ordering, ORDER, tally, trio.Event()) == DeliveryResult(
            0xA702, "NO"
        )
        began_s = trio.current_time()
    assert trio.current_time() - began_s == pytest.approx(RESULT_READ_S)
    assert tally == SubOperationCounts(0)


IMPOSSIBLE = [
    ([Delivering(2, 3, 0)], PeerFault, "counts 3 of 2"),
    ([Delivering(1, 1, 0, ("1.2",))], PeerFault, "counts 2 of 1"),
    ([Delivering(MAX_DELIVERY_INSTANCES + 1, 0, 0)], PeerFault, "counts 0 of"),
    ([Delivering(3, 0, 0), Delivering(4, 0, 0)], PeerFault, "changed from 3 to 4"),
    ([Delivering(3, 2, 0), Delivering(3, 1, 0)], PeerFault, "decrease"),
    ([Delivering(3, 2, 1), Delivering(3, 2, 0)], PeerFault, "decrease"),
    ([Delivering(3, 0, 0, ("1\\2",))], PeerFault, "invalid UIDs"),
    (
        [Delivering(MAX_DELIVERY_INSTANCES, 0, 0, ("1.2",) * (MAX_FAILED_PER_MESSAGE + 1))],
        PeerFault,
        "too many failed",
    ),
    ([Delivered(DeliveryResult(0x10000))], PeerFault, "invalid status"),
    ([Delivered(DeliveryResult(0, "x" * 257))], PeerFault, "long comment"),
    ([Ping(1)], PeerFault, "Ping"),
    ([Unsupported(19)], Unavailable, "not support delivery orders"),
]


@pytest.mark.parametrize(
    ("messages", "fault", "words"), IMPOSSIBLE, ids=[w for _, _, w in IMPOSSIBLE]
)
async def test_impossible_reports_are_protocol_errors(messages, fault, words):
    ordering, sending = pipe()
    for message in messages:
        await sending.send(message)
    with pytest.raises(fault, match=words):
        await send_order(ordering, ORDER, SubOperationCounts(0), trio.Event())


async def test_another_message_or_an_invalid_order_is_a_protocol_error(autojump_clock):
    for message, words in ((Ping(1), "Ping"), (Deliver(DeliveryOrder("A\\B")), "not an AE title")):
        ordering, sending = pipe()
        await ordering.send(message)
        with pytest.raises(PeerFault, match=words):
            await receive_order(sending)
    _, sending = pipe()
    with pytest.raises(Unavailable, match=f"within {ORDER_S:.0f} s"):
        await receive_order(sending)


async def test_messages_other_than_a_stop_are_protocol_errors_and_end_the_work():
    ordering, sending = pipe()

    async def work(order, counts, stop):
        await trio.sleep(3600)
        return DONE

    await ordering.send(StopDelivering())
    await ordering.send(Ping(1))
    with pytest.raises(PeerFault, match="Ping"):
        await carry_out_order(sending, ORDER, work)


async def test_programming_errors_are_not_reported_as_a_lost_link():
    _, sending = pipe()

    async def work(order, counts, stop):
        await trio.lowlevel.checkpoint()
        raise KeyError

    with pytest.raises(ExceptionGroup):
        await carry_out_order(sending, ORDER, work)

    class Bad(End):
        async def receive(self):
            raise KeyError

    with pytest.raises(ExceptionGroup):
        await send_order(Bad(sending._out, sending._in), ORDER, SubOperationCounts(0), trio.Event())


def random_message(draw):
    """A message of a delivery, with counts and names that may be wrong."""
    number = draw.choice((0, 0, 1, 2, 3, MAX_DELIVERY_INSTANCES, 2**62))
    uids = tuple(draw.choice(("1.2", "", "Süd", "9" * 65)) for _ in range(draw.randrange(3)))
    return draw.choice(
        (
            Deliver(DeliveryOrder("CT1", uids, originator_id=number)),
            Delivering(number, draw.choice((0, 1, number)), 0, uids),
            Delivering(3, draw.randrange(3), 0),
            Delivered(DeliveryResult(number % 70_000, "x" * draw.choice((0, 300)))),
            StopDelivering(),
            Ping(1),
        )
    )


@pytest.mark.parametrize("seed", sampled(range(200), every=4))
async def test_random_messages_cause_only_protocol_errors_or_a_lost_link(seed, autojump_clock):
    print("seed", seed)
    draw = random.Random(seed)
    ordering, sending = pipe()
    for _ in range(draw.randrange(8)):
        await sending.send(random_message(draw))
    sending.cut()
    tally = SubOperationCounts(0)
    with contextlib.suppress(PeerFault, Unavailable):
        await send_order(ordering, ORDER, tally, trio.Event())
    assert 0 <= tally.completed + tally.warning + tally.failures <= tally.total
    assert tally.total <= MAX_DELIVERY_INSTANCES
    assert set(tally.failed) <= {"1.2"}

    async def work(order, counts, stop):
        assert not order.fault()
        with trio.move_on_after(draw.random()):
            await stop.wait()
        return DONE

    ordering, sending = pipe()
    for _ in range(draw.randrange(4)):
        await sending.send(random_message(draw))
    sending.cut()
    with contextlib.suppress(PeerFault, Unavailable):
        await carry_out_order(ordering, await receive_order(ordering), work)


async def test_a_restricted_study_is_not_ordered_from_another_clinic(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        uid = "1.2.826.0.1.1"
        await nord.service.restrictions.restrict(patient_of(nord.context.archive, uid).number)
        with pytest.raises(DeliveryRefused, match="is restricted, and WARD is an AE of Sued"):
            await nord.service.delivery.deliver(
                sued.context.node,
                DeliveryOrder("WARD", (uid,)),
                SubOperationCounts(0),
                trio.Event(),
            )


async def test_the_audit_log_names_each_ae_to_which_a_study_is_sent(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        for title in ("WARD", "VIEWER"):
            with sending_to(title):
                await nord.service.gate.open(LocalUser(), "1.2.3", Event.OPENED)
        await nord.service.audit.write()
        text = "".join(file.read_text() for file in nord.home.audit_log.glob("*.json*"))
        assert ("sent to the AE WARD" in text, "sent to the AE VIEWER" in text) == (True, True)
