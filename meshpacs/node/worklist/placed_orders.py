"""`PlacedOrders`: stores the orders of practice software, and finds them by their numbers."""

from datetime import UTC, datetime
from sqlite3 import Connection

import msgspec

from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.node.decisions.resolver import detached_uid
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.practice_file import ISSUER, KEPT_S, PracticeFile, Source


class OrderNumbers(Frozen):
    """The values by which a sender identifies an examination. A message may give only some."""

    placer: str = ""
    filler: str = ""
    step: str = ""
    """Distinguishes the examinations of one order: procedure and step ID, and perhaps `#2`."""
    of_appointment: bool = False
    """Whether these are an appointment's numbers. Senders number appointments and orders apart."""
    accession: str = ""
    study_uid: str = ""
    service: str = ""
    side: str = ""

    def agree_with(self, other: "OrderNumbers") -> bool:
        """Whether both can be of one step of an order."""
        steps = zip(self.step.split("#"), other.step.split("#"), strict=False)
        pairs = (self.placer, other.placer), (self.filler, other.filler), *steps
        return all(one == two for one, two in pairs if one and two)


class PlacedOrder(Frozen):
    """An order. It is kept longer than its worklist entry, for results and repeated messages."""

    name: str
    """The name of its entry's file."""
    source: Source
    numbers: OrderNumbers
    patient: StudyPatient
    accession: str
    study_uid: str
    date: str
    description: str
    details: dict[str, str]
    """Values of the request that a result repeats."""
    received_s: float
    """The arrival time of the last message that changed the order."""
    cancelled: bool = False
    sent_s: float = 0
    """When that message was sent, by its sender's clock; 0 if that is unknown."""


class PlacedOrders(Component):
    """The table `orders`."""

    _file: PracticeFile

    async def save(self, order: PlacedOrder) -> None:
        day_s = datetime.strptime(order.date, "%Y%m%d").replace(tzinfo=UTC).timestamp()
        await self._file.execute(
            "REPLACE INTO orders VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
            order.name, max(day_s, order.received_s) + KEPT_S, msgspec.json.encode(order),
            order.numbers.placer or None, order.numbers.filler or None, order.accession,
            order.study_uid, order.patient.number,
        )  # fmt: skip

    async def standing(self) -> list[PlacedOrder]:
        """All orders that are not cancelled."""
        return [
            order for order in await self._file.select(PlacedOrder, "orders") if not order.cancelled
        ]

    async def numbers(self) -> list[tuple[str, str, str]]:
        """The Study Instance UID, accession number and Patient ID of each order that stands."""
        return await self._file.rows(
            "SELECT study_uid, accession, patient_id FROM orders"
            " WHERE json_extract(CAST(document AS TEXT), '$.cancelled') IS NOT 1"
        )

    async def for_study(self, study_uid: str, accession: str = "") -> list[PlacedOrder]:
        """The orders of any patient with either value, including cancelled ones."""
        source = "orders WHERE study_uid = ? OR accession = ?"
        return await self._file.select(PlacedOrder, source, study_uid, accession)

    async def with_numbers(self, numbers: OrderNumbers) -> list[PlacedOrder]:
        """The orders of any sender with these numbers, including cancelled ones."""
        source = "orders WHERE placer = ? OR filler = ?"
        found = await self._file.select(PlacedOrder, source, numbers.placer, numbers.filler)
        return [order for order in found if order.numbers.agree_with(numbers)]

    async def of_patients(self, *patient_ids: str) -> list[PlacedOrder]:
        """The orders with these Patient IDs of any issuer, including cancelled ones."""
        source = "orders WHERE patient_id IN (SELECT value FROM json_each(?))"
        return await self._file.select(
            PlacedOrder, source, msgspec.json.encode(patient_ids).decode()
        )

    async def has_issuer(self, issuer: str) -> bool:
        select = f"SELECT 1 FROM orders WHERE {ISSUER} = ? LIMIT 1"
        return bool(await self._file.rows(select, issuer))

    async def has_only_other_issuers(self, issuer: str) -> bool:
        """Whether there are orders, and none of them has this Issuer of Patient ID."""
        orders = "EXISTS (SELECT 1 FROM orders"
        select = f"SELECT {orders}) AND NOT {orders} WHERE {ISSUER} = ?)"
        return await self._file.rows(select, issuer) == [(1,)]

    async def detach(self, order: PlacedOrder) -> None:
        """Give an order the new UID of its entry, unless a message has changed it meanwhile."""
        new = replace(order, study_uid=detached_uid(order.study_uid, order.patient))

        def work(con: Connection) -> None:
            rows = con.execute("SELECT document FROM orders WHERE name = ?", (order.name,))
            if [msgspec.json.decode(document, type=PlacedOrder) for (document,) in rows] == [order]:
                update = "UPDATE orders SET study_uid = ?, document = ? WHERE name = ?"
                con.execute(update, (new.study_uid, msgspec.json.encode(new), order.name))

        await self._file.do(work)
