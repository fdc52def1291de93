"""Remembers, counts and keeps the orders of a message that make no worklist entry."""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen, replace
from meshpacs.features.practice_software.hl7 import fields
from meshpacs.features.practice_software.hl7.codec import Code, Message, Place, Refusal
from meshpacs.features.practice_software.hl7.department_store import DepartmentStore
from meshpacs.features.practice_software.hl7.services import Purpose
from meshpacs.features.practice_software.model.examinations import Intent
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.placed_orders import OrderNumbers
from meshpacs.node.worklist.practice_file import Source, name_for
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.node.worklist.refused_messages import RefusedMessage


class OtherOrder(Frozen):
    """An order or appointment that was not recognized as imaging."""

    numbers: OrderNumbers
    intent: Intent
    purpose: Purpose
    place: Place
    """The field at which it is refused if it is doubtful."""
    department: str = ""

    def refusal(self) -> Refusal:
        fault = LocalFault(
            "It is not certain that this is an order for imaging.",
            "If it is, change the worklist by hand, and have the sender name the modality.",
        )
        if self.department:
            fault = LocalFault(
                "It is not certain that the department {code} does imaging.",
                "Decide that once, on the page or with `meshpacs practice department`.",
            ).format(code=self.department)
        return Refusal(self.place, Code.TABLE_VALUE_NOT_FOUND, fault)


def service_digest(source: Source, numbers: OrderNumbers) -> str:
    """Identifies one service of an order. A blood test may share its number with an examination."""
    return name_for(source, numbers.of_appointment, numbers.placer, numbers.filler, numbers.service)


def _digests(source: Source, *orders: OrderNumbers) -> list[bytes]:
    """The digests by which the node remembers orders that are not for imaging."""
    return [
        bytes.fromhex(name_for(source, order.of_appointment, position, number))
        for order in orders
        for position, number in enumerate((order.placer, order.filler))
        if number
    ]


async def was_counted(store: PracticeStore, source: Source, numbers: OrderNumbers) -> bool:
    return any([await store.repeated.was_handled(digest) for digest in _digests(source, numbers)])


async def was_doubted(store: PracticeStore, source: Source, numbers: OrderNumbers) -> bool:
    return await store.repeated.was_handled(bytes.fromhex(service_digest(source, numbers)))


async def forget(store: PracticeStore, source: Source, orders: Iterable[OrderNumbers]) -> None:
    """Forget that these orders were only counted, so that their cancellations no longer are."""
    await store.repeated.forget_handled(*_digests(source, *orders))


async def set_aside(
    node: NodeService,
    message: Message,
    arrival: fields.Arrival,
    others: Sequence[OtherOrder],
    *,
    has_imaging: bool,
) -> None:
    """Count a message's other orders, and keep those that staff may declare imaging.

    If the message `has_imaging` orders, its doubtful ones wait apart, so as not to hold those up.

    Raises:
        Refusal: the whole message has to wait.
    """
    store = node.practice_store
    source = fields.source_of(message.first("MSH"))

    def part(orders: Sequence[OtherOrder], codes: Iterable[str]) -> RefusedMessage:
        only = tuple(service_digest(source, order.numbers) for order in orders)
        departments = tuple(sorted(set(codes) - {""}))
        # It differs from the name of a message that is being retried, which is removed afterwards.
        name = name_for(arrival.name, arrival.data, departments, only)
        received_s = arrival.received_s or store.now_s()
        whole = fields.as_waiting(message, name, node.patients.own_issuer, received_s)
        return replace(whole, departments=departments, only=only)

    if doubtful := [order for order in others if order.purpose is Purpose.DOUBTFUL]:
        waiting = part(doubtful, (order.department for order in doubtful))
        await store.repeated.note_handled(*map(bytes.fromhex, waiting.only))
        refusal = doubtful[0].refusal()
        waits_apart = has_imaging and await store.refused.keep(waiting, arrival.data, refusal)
        if not waits_apart:
            raise refusal

    table = DepartmentStore(store)
    kept = defaultdict[str, list[OtherOrder]](list)
    counted = [order for order in others if order.purpose is not Purpose.DOUBTFUL]
    for order in counted:
        lacks_department = not (order.department or order.numbers.of_appointment)
        if order.purpose is Purpose.PRESUMED_OTHER:
            kept[order.department].append(order)
        elif order.intent is Intent.CANCEL and lacks_department:
            # Keep it with the order that it cancels, in case staff declare that one imaging.
            for code in await table.codes_with(_digests(source, order.numbers)):
                kept[code].append(order)
    departments = {*kept, *(order.department for order in counted)} - {""}
    await table.count(source.application, departments)
    for code, orders in kept.items():
        placed = (order.numbers for order in orders if order.intent is not Intent.CANCEL)
        await table.keep(code, part(orders, [code]), arrival.data, _digests(source, *placed))
    await store.repeated.note_handled(*_digests(source, *(order.numbers for order in counted)))
