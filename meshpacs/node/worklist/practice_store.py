"""`PracticeStore`: unites the tables of practice software, and applies erasures to all of them.

`features/practice_software/` fills them.
"""

import json
from collections import Counter

from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import Worker
from meshpacs.node.core.context import NodeContext
from meshpacs.node.decisions.resolver import Outcome, Resolver, Subject
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.announced_changes import AnnouncedChanges, Announcement
from meshpacs.node.worklist.placed_orders import PlacedOrder, PlacedOrders
from meshpacs.node.worklist.practice_file import KEPT_S, PracticeFile
from meshpacs.node.worklist.refused_messages import RefusedMessage, RefusedMessages
from meshpacs.node.worklist.repeated_messages import RepeatedMessages


class PracticeStore(Component):
    """The store of a running node. Each change is durable on return."""

    _context: NodeContext

    def __post_init__(self) -> None:
        self.file = file = PracticeFile(self._context)
        self.repeated = RepeatedMessages(file)
        self.orders = PlacedOrders(file)
        self.refused = RefusedMessages(file)
        self.changes = AnnouncedChanges(file)
        self.worker = Worker("practice_messages", file.expire, 3600, on_stop=file.close)
        self.ignored = Counter[str]()
        """For each kind of message, how many have needed no action since the start."""

    def now_s(self) -> float:
        return self.file.now_s()

    async def count_waiting(self) -> int:
        """The number of refused messages and proposals."""
        counts = "SELECT count(*) FROM refused UNION ALL SELECT count(*) FROM proposals"
        return sum(count for (count,) in await self.file.rows(counts))

    async def reconcile(self, resolver: Resolver) -> None:
        """Remove the rows of erased studies and patients; detach orders from reassigned studies."""

        async def studies() -> list[str]:
            select = "SELECT study_uid FROM orders UNION SELECT study_uid FROM reports"
            return [uid for (uid,) in await self.file.rows(select)]

        if not self.file.exists:
            return
        among = "IN (SELECT value FROM json_each(?))"
        uids, numbers = map(
            json.dumps, (list(await resolver.decided(studies)), resolver.erased_ids())
        )
        source = f"orders WHERE study_uid {among} OR patient_id {among}"
        orders = await self.file.select(PlacedOrder, source, uids, numbers)
        rows = [(order.name, _subject_of(order)) for order in orders]
        select = (
            f"SELECT name, expires_s, study_uid, '' FROM reports WHERE study_uid {among} UNION ALL"
            f" SELECT name, expires_s, '', patient_id FROM new_ids WHERE patient_id {among}"
        )
        for name, expires_s, uid, number in await self.file.rows(select, uids, numbers):
            patient = StudyPatient(number, "", "", "")
            rows.append((name, Subject(uid, patient, expires_s - KEPT_S, is_checked=not number)))
        source = f"announcements WHERE old_id {among} OR new_id {among}"
        for change in await self.file.select(Announcement, source, numbers, numbers):
            renamed = replace(change.new, number=change.old.number)
            named = change.old, change.new, renamed, *change.former
            rows += ((change.name, Subject("", patient, change.received_s)) for patient in named)
        for proposal in await self.changes.proposals():
            patients = proposal.old, proposal.new
            rows += (
                (proposal.name, Subject("", patient, proposal.received_s)) for patient in patients
            )
        for message in (
            *await self.refused.waiting(),
            *await self.file.select(RefusedMessage, "counted"),
        ):
            for patient in await self._patients_in(message, resolver):
                subject = Subject(
                    message.study_uid,
                    patient,
                    message.received_s,
                    is_checked=False,
                    is_waiting=True,
                )
                rows.append((message.name, subject))
        found = await resolver.resolve(rows)
        await self.file.remove([name for name in found if found[name] is Outcome.ERASED])
        for order in (order for order in orders if found.get(order.name) is Outcome.REASSIGNED):
            await self.orders.detach(order)

    async def _patients_in(self, message: RefusedMessage, resolver: Resolver) -> list[StudyPatient]:
        """The patients of a refused message. An unreadable one has any erased ID in its bytes."""
        if message.patients:
            return list(message.patients)
        select = (
            "SELECT value FROM json_each(?),"
            " (SELECT name, data FROM refused UNION ALL SELECT name, data FROM counted)"
            " WHERE name = ? AND instr(data, CAST(value AS BLOB))"
        )
        erased = resolver.erased_ids(message.received_s)
        rows = await self.file.rows(select, json.dumps(erased), message.name) if erased else []
        return [StudyPatient(number, "", "", "") for (number,) in (*rows, ("",))]


def _subject_of(order: PlacedOrder) -> Subject:
    """A cancelled order is no appointment. It waits for the messages that it may have overtaken."""
    subject = Subject(order.study_uid, order.patient, order.received_s)
    return (
        subject._replace(is_waiting=True) if order.cancelled else subject._replace(day=order.date)
    )
