"""`PracticeStore`: the orders, refused messages and proposals that came from practice software.

`features/practice_software/` fills it. The first message creates the file, and each row has a time
at which it expires. Refused messages and proposals wait for staff instead.
"""

import json
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from datetime import UTC, datetime
from hashlib import sha256
from sqlite3 import Connection
from typing import Any, TypeVar

import msgspec
import trio

from meshpacs.common import limits
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.ids import DAY_S, SECOND, Micros
from meshpacs.common.phrases import from_stored, joined, to_stored
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.common.workers import Worker
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.sqlite_store import SqliteStore
from meshpacs.node.decisions.resolver import Outcome, Resolver, Subject, detached_uid
from meshpacs.node.patients.views import StudyPatient

T = TypeVar("T")


KEPT_S = 90 * DAY_S
"""Seconds for which announcements and digests of messages are kept, and orders after their date."""

STRANGER_S = 3 * DAY_S
"""Seconds for which the new ID of a patient whom this clinic has never seen waits for images."""

_ISSUER = "json_extract(CAST(document AS TEXT), '$.patient.issuer')"
_OLD_ID = "json_extract(CAST(document AS TEXT), '$.old.number')"

SCHEMA = f"""
CREATE TABLE IF NOT EXISTS orders (
    name TEXT PRIMARY KEY, expires_s REAL, document BLOB,
    placer TEXT, filler TEXT, accession TEXT, study_uid TEXT, patient_id TEXT
);
CREATE INDEX IF NOT EXISTS by_placer ON orders (placer);
CREATE INDEX IF NOT EXISTS by_filler ON orders (filler);
CREATE INDEX IF NOT EXISTS by_accession ON orders (accession);
CREATE INDEX IF NOT EXISTS by_study ON orders (study_uid);
CREATE INDEX IF NOT EXISTS by_patient ON orders (patient_id);
CREATE INDEX IF NOT EXISTS by_issuer ON orders ({_ISSUER});
CREATE TABLE IF NOT EXISTS refused (
    name TEXT PRIMARY KEY, expires_s REAL, document BLOB, data BLOB
);
CREATE TABLE IF NOT EXISTS counted (
    name TEXT PRIMARY KEY, expires_s REAL, sender TEXT, code TEXT, orders TEXT,
    document BLOB, data BLOB
);
CREATE INDEX IF NOT EXISTS by_department ON counted (sender, code);
CREATE TABLE IF NOT EXISTS departments (
    sender TEXT, code TEXT, expires_s REAL, counted INTEGER DEFAULT 0,
    decision TEXT DEFAULT 'undecided', modality TEXT DEFAULT '', PRIMARY KEY (sender, code)
);
CREATE TABLE IF NOT EXISTS proposals (name TEXT PRIMARY KEY, expires_s REAL, document BLOB);
CREATE TABLE IF NOT EXISTS handled (digest BLOB PRIMARY KEY, expires_s REAL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS updates (digest BLOB PRIMARY KEY, expires_s REAL, sent_s REAL);
CREATE TABLE IF NOT EXISTS ended (digest BLOB, expires_s REAL, document BLOB);
CREATE INDEX IF NOT EXISTS by_digest ON ended (digest);
CREATE TABLE IF NOT EXISTS reports (name TEXT PRIMARY KEY, expires_s REAL, study_uid TEXT);
CREATE TABLE IF NOT EXISTS new_ids (
    name TEXT PRIMARY KEY, expires_s REAL, patient_id TEXT, sent_s REAL
);
CREATE INDEX IF NOT EXISTS by_new_id ON new_ids (patient_id);
CREATE TABLE IF NOT EXISTS announcements (
    name TEXT PRIMARY KEY, expires_s REAL, document BLOB, old_id TEXT, new_id TEXT
);
CREATE INDEX IF NOT EXISTS announced_from ON announcements (old_id);
CREATE INDEX IF NOT EXISTS announced_to ON announcements (new_id);
CREATE INDEX IF NOT EXISTS proposed_for ON proposals ({_OLD_ID});
"""

REMOVABLE = "orders", "refused", "counted", "proposals", "reports", "new_ids", "announcements"
"""The tables whose rows have names, and follow erasures."""

_EXPIRING = "orders", "counted", "reports", "new_ids", "handled", "updates", "ended", "departments"

_EXPIRE_ANNOUNCEMENTS = f"""
WITH RECURSIVE proposed (id) AS (
    SELECT {_OLD_ID} FROM proposals
    UNION SELECT new_id FROM announcements, proposed WHERE old_id = id
) DELETE FROM announcements WHERE expires_s < ? AND old_id NOT IN proposed
"""
"""SQL: it keeps those from which a waiting proposal is derived."""


class Source(Frozen):
    """The program that has sent a message."""

    format: str
    """`hl7` or `gdt`."""
    application: str
    facility: str = ""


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


class EndedReport(Frozen):
    """A report that its sender has withdrawn or replaced. It may still arrive, or be waiting."""

    names: list[str]
    """The digests of its document number and its order numbers; empty for those not given."""
    details: list[str]
    """Likewise for the values that tell the examinations of an order apart."""
    signed_us: Micros
    sent_us: Micros
    is_withdrawn: bool
    study: str = ""
    """The digest of the study in which a report without a number was withdrawn, if it had one."""


class RefusedMessage(Frozen):
    """A message that could not be used, and waits for staff."""

    name: str
    source: Source
    kind: str
    reason: str
    received_s: float
    patients: tuple[StudyPatient, ...]
    """The patients that the message names; empty if they could not be read."""
    study_uid: str
    status: str = ""
    """The status of a report."""
    summary: str = ""
    """A report's numbers and service, and the beginning of its text, to choose its study by."""
    departments: tuple[str, ...] = ()
    """The codes in OBR-24. A decision about one of them retries the message."""
    only: tuple[str, ...] = ()
    """If the message was accepted: the digests of those of its orders that were not applied."""
    accession: str = ""
    """A report's accession number, or else its order number."""

    @property
    def is_report(self) -> bool:
        return self.kind.startswith(("ORU", "MDM"))


class Announcement(Frozen, kw_only=True):
    """A change of a patient as the practice software has sent it."""

    name: str
    source: Source
    received_s: float
    old: StudyPatient
    new: StudyPatient
    values: dict[str, str]
    """The new values, by the fields of a worklist entry."""
    is_merge: bool
    former: frozenset[StudyPatient]
    """The patient as studies, orders and entries had them then."""
    corrections: frozenset[str]
    """The corrections of those studies until then. Any other one ends it for its study."""
    studies: frozenset[str]
    """The stored and the ordered studies that had the former Patient ID then."""


class Proposal(Frozen):
    """A change of a patient in the practice software, which staff may apply to the studies."""

    name: str
    source: Source
    kind: str
    """`correction`, or `link` for a merge, which also links the Patient IDs."""
    received_s: float
    old: StudyPatient
    """The patient as the studies have them."""
    old_sex: str
    new: StudyPatient
    new_sex: str
    study_uids: tuple[str, ...] = ()
    """The studies that it would change."""


def name_for(*parts: object) -> str:
    """A name for a row or file that depends only on `parts`, and reveals no patient."""
    return sha256(msgspec.msgpack.encode(parts)).hexdigest()[:32]


class PracticeStore(Component):
    """The store of a running node. Each change is durable on return."""

    _context: NodeContext

    def __post_init__(self) -> None:
        self._store = SqliteStore(self._context.home.practice, SCHEMA, "PRAGMA secure_delete = ON")
        self.worker = Worker("practice_messages", self._expire, 3600, on_stop=self._store.close)
        self.retries: dict[str, Callable[[RefusedMessage, bytes, str], Awaitable[None]]] = {}
        """For each format, the function that applies a refused message, or raises `LocalFault`.

        Its last argument is the study that staff have chosen for a report, or "".
        """
        self.proposing = trio.Lock()
        """Held from deriving proposals until they are stored."""
        self.ignored = Counter[str]()
        """For each kind of message, how many have needed no action since the start."""

    @property
    def is_used(self) -> bool:
        return self._store.exists

    @property
    def file(self) -> SqliteStore:
        """For `DepartmentStore`, which has the tables `departments` and `counted`."""
        return self._store

    def now_s(self) -> float:
        return self._context.clock.wall() / SECOND

    async def _rows(self, statement: str, *values: object) -> list[Any]:
        return await self._store.execute(statement, *values) if self.is_used else []

    async def _select(self, kind: type[T], source: str, *values: object) -> list[T]:
        rows = await self._rows(f"SELECT document FROM {source} ORDER BY rowid", *values)
        return [msgspec.json.decode(document, type=kind) for (document,) in rows]

    async def _expire(self) -> None:
        if self.is_used:
            for table in _EXPIRING:
                await self._rows(f"DELETE FROM {table} WHERE expires_s < ?", self.now_s())
            await self._rows(_EXPIRE_ANNOUNCEMENTS, self.now_s())
            await self._store.empty_log()

    async def count_waiting(self) -> int:
        """The number of refused messages and proposals."""
        counts = "SELECT count(*) FROM refused UNION ALL SELECT count(*) FROM proposals"
        return sum(count for (count,) in await self._rows(counts))

    async def remove(self, names: Collection[str]) -> None:
        """Remove the rows with these names, and overwrite their bytes."""
        if names and self.is_used:
            for table in REMOVABLE:
                await self._store.execute_many(f"DELETE FROM {table} WHERE name = ?", zip(names))
            await self._store.empty_log()

    # ------------------------------------------------------------ repeated messages

    async def was_handled(self, digest: bytes) -> bool:
        return bool(await self._rows("SELECT 1 FROM handled WHERE digest = ?", digest))

    async def note_handled(self, *digests: bytes) -> None:
        """Remember a message. Call it after its effect, which a crash may therefore repeat."""
        rows = [(digest, self.now_s() + KEPT_S) for digest in digests]
        await self._store.execute_many("REPLACE INTO handled VALUES (?, ?)", rows)

    async def forget_handled(self, *digests: bytes) -> None:
        await self._store.execute_many("DELETE FROM handled WHERE digest = ?", zip(digests))

    async def note_update(self, source: Source, patient_id: str, sent_s: float) -> bool:
        """Remember when a patient's data was sent. False if its sender has sent later data."""
        statement = (
            "INSERT INTO updates VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE"
            " SET expires_s = ?2, sent_s = ?3 WHERE sent_s <= ?3 RETURNING 1"
        )
        row = name_for(source, patient_id), self.now_s() + KEPT_S, sent_s
        return bool(await self._store.execute(statement, *row))

    async def note_new_id(self, source: Source, old: str, new: str, sent_s: float) -> None:
        """Remember that a sender has replaced a Patient ID. Its messages may still have either."""
        statement = (
            "INSERT INTO new_ids VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE"
            " SET expires_s = ?2, patient_id = ?3, sent_s = ?4 WHERE sent_s <= ?4"
        )
        row = name_for("new ID", source, old), self.now_s() + KEPT_S, new, sent_s
        await self._store.execute(statement, *row)

    async def later_ids(self, source: Source, patient_id: str, after_s: float = 0) -> list[str]:
        """The IDs that a sender has given a patient after this time, one after the other."""
        select = "SELECT patient_id, sent_s FROM new_ids WHERE name = ? AND sent_s > ?"
        found: list[str] = []
        while patient_id not in found[:-1] and (
            rows := await self._rows(select, name_for("new ID", source, patient_id), after_s)
        ):
            patient_id, sent_s = rows[0]
            after_s = after_s and sent_s
            found.append(patient_id)
        return found

    async def was_given(self, patient_id: str, after_s: float) -> bool:
        """Whether a patient has got this ID by a message that was sent after this time."""
        select = "SELECT 1 FROM new_ids WHERE patient_id = ? AND sent_s > ?"
        return bool(await self._rows(select, patient_id, after_s))

    async def note_study(self, name: str, study_uid: str) -> None:
        """Remember the study of a report, under a name that its later versions will have, too."""
        row = name, self.now_s() + KEPT_S, study_uid
        await self._store.execute("REPLACE INTO reports VALUES (?, ?, ?)", *row)

    async def noted_study(self, *names: str) -> str:
        """The study of the first of these reports that has one; empty if none has."""
        for name in filter(None, names):
            for (uid,) in await self._rows("SELECT study_uid FROM reports WHERE name = ?", name):
                return str(uid)
        return ""

    async def note_ended(self, patient_id: str, report: EndedReport) -> None:
        row = name_for(patient_id), self.now_s() + KEPT_S, msgspec.json.encode(report)
        await self._store.execute("INSERT INTO ended VALUES (?, ?, ?)", *row)

    async def ended(self, patient_id: str) -> list[EndedReport]:
        return await self._select(EndedReport, "ended WHERE digest = ?", name_for(patient_id))

    # ------------------------------------------------------------ orders

    async def save_order(self, order: PlacedOrder) -> None:
        day_s = datetime.strptime(order.date, "%Y%m%d").replace(tzinfo=UTC).timestamp()
        await self._store.execute(
            "REPLACE INTO orders VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
            order.name, max(day_s, order.received_s) + KEPT_S, msgspec.json.encode(order),
            order.numbers.placer or None, order.numbers.filler or None, order.accession,
            order.study_uid, order.patient.number,
        )  # fmt: skip

    async def orders(self) -> list[PlacedOrder]:
        """All orders that are not cancelled."""
        return [order for order in await self._select(PlacedOrder, "orders") if not order.cancelled]

    async def order_numbers(self) -> list[tuple[str, str, str]]:
        """The Study Instance UID, accession number and Patient ID of each order that stands."""
        return await self._rows(
            "SELECT study_uid, accession, patient_id FROM orders"
            " WHERE json_extract(CAST(document AS TEXT), '$.cancelled') IS NOT 1"
        )

    async def orders_for(self, study_uid: str, accession: str = "") -> list[PlacedOrder]:
        """The orders of any patient with either value, including cancelled ones."""
        source = "orders WHERE study_uid = ? OR accession = ?"
        return await self._select(PlacedOrder, source, study_uid, accession)

    async def orders_with(self, numbers: OrderNumbers) -> list[PlacedOrder]:
        """The orders of any sender with these numbers, including cancelled ones."""
        source = "orders WHERE placer = ? OR filler = ?"
        found = await self._select(PlacedOrder, source, numbers.placer, numbers.filler)
        return [order for order in found if order.numbers.agree_with(numbers)]

    async def orders_of(self, *patient_ids: str) -> list[PlacedOrder]:
        """The orders with these Patient IDs of any issuer, including cancelled ones."""
        source = "orders WHERE patient_id IN (SELECT value FROM json_each(?))"
        return await self._select(PlacedOrder, source, msgspec.json.encode(patient_ids).decode())

    async def has_order_with_issuer(self, issuer: str) -> bool:
        select = f"SELECT 1 FROM orders WHERE {_ISSUER} = ? LIMIT 1"
        return bool(await self._rows(select, issuer))

    async def has_only_other_issuers(self, issuer: str) -> bool:
        """Whether there are orders, and none of them has this Issuer of Patient ID."""
        orders = "EXISTS (SELECT 1 FROM orders"
        select = f"SELECT {orders}) AND NOT {orders} WHERE {_ISSUER} = ?)"
        return await self._rows(select, issuer) == [(1,)]

    # ------------------------------------------------------------ refused messages

    async def refuse(
        self,
        source: Source,
        kind: str,
        data: bytes,
        fault: MeshError,
        patients: tuple[StudyPatient, ...] = (),
    ) -> bool:
        """Like `keep_refused`, for a message that has just arrived."""
        message = RefusedMessage(name_for(data), source, kind, "", self.now_s(), patients, "")
        return await self.keep_refused(message, data, fault)

    async def keep_refused(self, message: RefusedMessage, data: bytes, fault: MeshError) -> bool:
        """Keep a message for staff, only once if it is repeated. False: too many are waiting."""
        name = message.name
        refused = replace(message, reason=_reason(fault))

        def work(con: Connection) -> bool:
            others = "SELECT count(*), total(length(data)) FROM refused WHERE name != ?"
            count, size = con.execute(others, (name,)).fetchone()
            if count >= limits.MAX_REFUSED_MESSAGES or size + len(data) > limits.MAX_REFUSED_BYTES:
                return False
            row = name, msgspec.json.encode(refused), data
            con.execute("INSERT OR IGNORE INTO refused VALUES (?, NULL, ?, ?)", row)
            return True

        return await self._store.do(work)

    async def refused(self) -> list[RefusedMessage]:
        """The waiting messages, the oldest first."""
        found = await self._select(RefusedMessage, "refused")
        return [replace(message, reason=from_stored(message.reason)) for message in found]

    async def refused_patients(self, patient_id: str) -> set[StudyPatient]:
        """The patients with an ID in the waiting messages, except in reports."""
        found = []
        quoted = msgspec.json.encode(patient_id)
        for table in ("refused", "counted"):
            found += await self._select(RefusedMessage, f"{table} WHERE instr(document, ?)", quoted)
        return {
            p
            for message in found
            for p in message.patients
            if p.number == patient_id and not message.is_report
        }

    async def is_refused(self, name: str) -> bool:
        return bool(await self._rows("SELECT 1 FROM refused WHERE name = ?", name))

    async def retry(self, name: str, study_uid: str = "") -> None:
        """Apply a refused message, and remove it. Staff may choose the study of a report.

        Raises:
            LocalFault: it is not waiting, or is refused again. Without a chosen study, it then
                waits with this reason.
        """
        rows = await self._rows("SELECT document, data FROM refused WHERE name = ?", name)
        if not rows:
            raise not_waiting()
        refused = msgspec.json.decode(rows[0][0], type=RefusedMessage)
        try:
            await self.retries[refused.source.format](refused, rows[0][1], study_uid)
        except LocalFault as fault:
            if study_uid:
                raise
            document = msgspec.json.encode(replace(refused, reason=_reason(fault)))
            with trio.CancelScope(shield=True):
                await self._rows("UPDATE refused SET document = ? WHERE name = ?", document, name)
            raise
        await self.remove([name])

    # ------------------------------------------------------------ proposals

    async def announce(self, new: Announcement, *, is_seen: bool) -> None:
        kept_s = KEPT_S if is_seen else STRANGER_S
        row = new.name, new.received_s + kept_s, msgspec.json.encode(new)
        insert = "REPLACE INTO announcements VALUES (?, ?, ?, ?, ?)"
        await self._store.execute(insert, *row, new.old.number, new.new.number)

    async def keep_announcements(self, needed: Collection[Announcement]) -> None:
        """Keep announcements for the full time, since a study of their patient has arrived."""
        if rows := [
            (change.received_s + KEPT_S, change.name) for change in needed if not change.former
        ]:
            update = "UPDATE announcements SET expires_s = ?1 WHERE name = ?2 AND expires_s < ?1"
            await self._store.execute_many(update, rows)

    async def announcements(self, patient_id: str, after: str = "") -> list[Announcement]:
        """The changes of the patients with an ID, since the announcement with the name `after`."""
        since = "SELECT total(rowid) FROM announcements WHERE name = ?"
        source = f"announcements WHERE old_id = ? AND rowid > ({since})"
        return await self._select(Announcement, source, patient_id, after)

    async def announcements_naming(self, patient_id: str) -> list[Announcement]:
        """The changes from or to a Patient ID."""
        source = "announcements WHERE old_id = ?1 OR new_id = ?1"
        return await self._select(Announcement, source, patient_id)

    async def announced_ids(self) -> set[str]:
        return {
            old_id for (old_id,) in await self._rows("SELECT DISTINCT old_id FROM announcements")
        }

    async def forget_change(self, source: Source, patient_id: str, until_s: float) -> None:
        """Remove the changes of a patient that were announced until a time."""
        select = "SELECT name FROM new_ids WHERE name = ? AND sent_s <= ?"
        rows = await self._rows(select, name_for("new ID", source, patient_id), until_s)
        earlier = [
            change.name
            for change in await self.announcements(patient_id)
            if change.received_s <= until_s
        ]
        await self.remove([*earlier, *(name for (name,) in rows)])

    async def set_proposals(self, patient_id: str, proposals: Collection[Proposal]) -> None:
        """Replace the proposals for a Patient ID."""
        stored = await self._select(Proposal, f"proposals WHERE {_OLD_ID} = ?", patient_id)
        for new in (proposal for proposal in proposals if proposal not in stored):
            row = new.name, msgspec.json.encode(new)
            await self._store.execute("REPLACE INTO proposals VALUES (?, NULL, ?)", *row)
        await self.remove(
            {proposal.name for proposal in stored} - {proposal.name for proposal in proposals}
        )

    async def proposals(self) -> list[Proposal]:
        return await self._select(Proposal, "proposals")

    # ------------------------------------------------------------ decisions

    async def reconcile(self, resolver: Resolver) -> None:
        """Remove the rows of erased studies and patients; detach orders from reassigned studies."""

        async def studies() -> list[str]:
            select = "SELECT study_uid FROM orders UNION SELECT study_uid FROM reports"
            return [uid for (uid,) in await self._rows(select)]

        if not self.is_used:
            return
        among = "IN (SELECT value FROM json_each(?))"
        uids, numbers = map(
            json.dumps, (list(await resolver.decided(studies)), resolver.erased_ids())
        )
        source = f"orders WHERE study_uid {among} OR patient_id {among}"
        orders = await self._select(PlacedOrder, source, uids, numbers)
        rows = [(order.name, _subject_of(order)) for order in orders]
        select = (
            f"SELECT name, expires_s, study_uid, '' FROM reports WHERE study_uid {among} UNION ALL"
            f" SELECT name, expires_s, '', patient_id FROM new_ids WHERE patient_id {among}"
        )
        for name, expires_s, uid, number in await self._rows(select, uids, numbers):
            patient = StudyPatient(number, "", "", "")
            rows.append((name, Subject(uid, patient, expires_s - KEPT_S, is_checked=not number)))
        source = f"announcements WHERE old_id {among} OR new_id {among}"
        for change in await self._select(Announcement, source, numbers, numbers):
            renamed = replace(change.new, number=change.old.number)
            named = change.old, change.new, renamed, *change.former
            rows += ((change.name, Subject("", patient, change.received_s)) for patient in named)
        for proposal in await self.proposals():
            patients = proposal.old, proposal.new
            rows += (
                (proposal.name, Subject("", patient, proposal.received_s)) for patient in patients
            )
        for message in (*await self.refused(), *await self._select(RefusedMessage, "counted")):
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
        await self.remove([name for name in found if found[name] is Outcome.ERASED])
        for order in (order for order in orders if found.get(order.name) is Outcome.REASSIGNED):
            await self._detach(order)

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
        rows = await self._rows(select, json.dumps(erased), message.name) if erased else []
        return [StudyPatient(number, "", "", "") for (number,) in (*rows, ("",))]

    async def _detach(self, order: PlacedOrder) -> None:
        """Give an order the new UID of its entry, unless a message has changed it meanwhile."""
        new = replace(order, study_uid=detached_uid(order.study_uid, order.patient))

        def work(con: Connection) -> None:
            rows = con.execute("SELECT document FROM orders WHERE name = ?", (order.name,))
            if [msgspec.json.decode(document, type=PlacedOrder) for (document,) in rows] == [order]:
                update = "UPDATE orders SET study_uid = ?, document = ? WHERE name = ?"
                con.execute(update, (new.study_uid, msgspec.json.encode(new), order.name))

        await self._store.do(work)


def _subject_of(order: PlacedOrder) -> Subject:
    """A cancelled order is no appointment. It waits for the messages that it may have overtaken."""
    subject = Subject(order.study_uid, order.patient, order.received_s)
    return (
        subject._replace(is_waiting=True) if order.cancelled else subject._replace(day=order.date)
    )


def not_waiting() -> LocalFault:
    return LocalFault("No such message is waiting.", "Somebody may have dealt with it already.")


def _reason(fault: MeshError) -> str:
    return to_stored(joined(fault.what, fault.mend))
