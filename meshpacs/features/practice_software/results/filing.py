"""`Filing`: keeps the receivers' charts in line with the decisions about their studies.

It gathers the facts for the rules in `model/charts.py`, and carries out their verdicts.

If an erasure is stopped, the chart keeps the result. A later withdrawal then has the accession
number, but not the numbers of the erased order.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from datetime import UTC, datetime
from functools import partial

from meshpacs.common.ids import SECOND
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import logged
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, stripped_text
from meshpacs.dataset.dates import parse_da
from meshpacs.features.practice_software.model import charts
from meshpacs.features.practice_software.model.charts import Fate, Filed, Provenance, StudyNow
from meshpacs.features.practice_software.model.results import (
    Channel,
    OrderReference,
    ResultState,
    ResultView,
)
from meshpacs.features.practice_software.proposals import as_announced, awaits_new_id
from meshpacs.features.practice_software.results.outbox import Outbox
from meshpacs.features.practice_software.results.own_study import OwnStudy, own_study
from meshpacs.features.practice_software.studies import (
    former_patients,
    grouped_orders,
    own_studies_with,
    senders_of,
)
from meshpacs.node.decisions.resolver import Resolver, is_another_person
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.placed_orders import OrderNumbers
from meshpacs.node.worklist.practice_file import name_for
from meshpacs.query.order import ACCESSION
from meshpacs.query.reported_images import NO_IMAGES
from meshpacs.query.same_person import Ids, Reason, compare

RECENT_S = 7 * 24 * 3600
"""The age up to which a study without an order counts as an examination of this clinic."""

OF_EXAMINATION = "service", "procedure_id", "step_id"
"""The details of an order that a receiver may file by."""


class Filing(Component):
    _node: NodeService
    outbox: Outbox
    migration_source: Callable[[], str]
    _remove_unread: Callable[[Collection[Filed]], Awaitable[object]]
    """Removes the GDT files that the practice software has not read yet."""

    def __post_init__(self) -> None:
        self._context = self._node.context
        self._decisions = self._node.decisions

    # ------------------------------------------------------------ following decisions

    async def reconcile(self, resolver: Resolver) -> None:
        """Withdraw what is in the wrong chart, and forget the studies that are gone."""
        if not self.outbox.exists:
            return
        await self._recall_sent(resolver)
        for uid in await self.outbox.studies(await resolver.decided(self.outbox.studies)):
            study = await own_study(self._context, uid)
            (reason, left) = await resolver.erasure(uid)
            has_images = not reason or any(entry.modality not in NO_IMAGES for entry in left)
            now = StudyNow((), reason, has_images, {entry.sop_uid for entry in left})
            await self.follow(uid, study, now)
            if study is None and not resolver.is_only_hidden(uid):
                await self.outbox.forget(uid)
        await self._resume_decided()

    async def _resume_decided(self) -> None:
        """Queue the results again that have waited for a decision about a new Patient ID."""
        for row in await self.outbox.in_state(ResultState.REFUSED):
            if row.reason != charts.NEW_ID:
                continue
            study = await own_study(self._context, row.study_uid)
            if study and not await awaits_new_id(self._node, study.patient, study.uid):
                await self.outbox.set_state(row, ResultState.WAITING, self._context.clock.wall())

    async def follow(self, study_uid: str, study: OwnStudy | None, now: StudyNow) -> None:
        """Apply the fate of each message about a study."""
        people = [
            alias
            for patient in (study.patients if study else ())
            for alias in self._decisions.known_as(patient)
        ]
        if study and await self.is_wrong_entry(study):
            _, released_for = await self.outbox.doubt(study_uid)
            now = replace(now, is_wrong_entry=released_for != _digest_of(study.patient))
        fates: dict[Fate, list[Filed]] = {fate: [] for fate in Fate}
        for filed in await self.outbox.filed(study_uid):
            addressed = filed.patient
            if not charts.has_chart(addressed, people):
                addressed = self._decisions.identities.latest(addressed, study_uid)
            if not charts.has_chart(addressed, people):
                addressed = await self.addressee(addressed, study_uid)
            fate = charts.fate_of(replace(filed, patient=addressed), replace(now, people=people))
            fates[fate].append(filed)
            present = next(
                (person for person in people if charts.has_chart(addressed, [person])), None
            )
            if fate is Fate.STAYS and present and present != filed.patient:
                await self.outbox.file(replace(filed, patient=present))  # keeps no former name
        if fates[Fate.WITHDRAWN]:
            await self.outbox.withdraw(study_uid, self._context.clock.wall())
        elif forgotten := fates[Fate.FORGOTTEN]:
            with logged("gdt_result_not_removed"):
                await self._remove_unread(
                    [message for message in forgotten if message.channel is Channel.GDT]
                )
            await self.outbox.unfile(forgotten)

    async def addressee(self, patient: StudyPatient, study_uid: str) -> StudyPatient:
        """The patient who has a chart now, after the changes in the practice software."""
        latest = self._decisions.identities.latest(patient, study_uid)
        return await as_announced(self._node, self._decisions.known_as(latest)[0], study_uid)

    async def _recall_sent(self, resolver: Resolver) -> None:
        """Note again the results that were forgotten with an erasure that has been stopped."""
        forgotten = await self.outbox.forgotten(
            await resolver.decided(self.outbox.forgotten_studies)
        )
        is_back = self._node.erasures.is_brought_back
        for row in await self._context.executor.read(
            lambda: [message for message in forgotten if is_back(message.study_uid)]
        ):
            await self.file_as_sent(row)

    async def file_as_sent(self, row: ResultView) -> None:
        """Note a result as being in the present patient's chart, if it is still in the archive."""
        context = self._context
        report = row.report_uid
        study = await own_study(context, row.study_uid)
        if not (study and study.examined):
            return  # earlier decisions withdraw nothing
        if report and not await context.executor.read(context.archive.studies_of, [report]):
            return
        (order, *_), accession = await self.references(study, row.channel)
        filed = Filed(row.id, row.channel, study.uid, report, order, study.patient, accession)
        await self.outbox.file(filed)

    # ------------------------------------------------------------ before sending

    async def grouped(self, study: OwnStudy) -> set[str]:
        """The accession numbers of the further orders that a study was made for."""
        found = await grouped_orders(self._node, study.patient.number)
        return {accession for uid, accession in found if uid == study.uid} - {study.accession}

    async def references(
        self, study: OwnStudy, channel: Channel
    ) -> tuple[list[OrderReference], str]:
        """The orders that a study's results answer, or an empty one, and the accession number.

        The numbers of another person's order are left out, as the receiver may file by them.
        """
        orders = await self.outbox.orders(study.uid, channel)
        numbers = {alias.number for alias in self._decisions.known_as(study.patient)}
        is_reassigned = await self.is_reassigned(study)
        former = {
            patient.number for patient in await former_patients(self._context, study.records[0])
        }
        # A correction to another person may keep the Patient ID. Orders under that ID then count
        # only if the practice software has ordered for this person, too.
        stale = former if is_reassigned and not await self._as_ordered(study.patient) else set()
        if own := [order for number, order in orders if number in numbers - stale]:
            issuer = study.patient.issuer and self._node.patients.own_issuer  # not a CD's issuer
            return [replace(order, issuer=order.issuer or issuer) for order in own], study.accession
        if not orders:
            return await self._without_order(study, is_reassigned=is_reassigned)
        _, order = orders[0]
        details = {key: text for key, text in order.details.items() if key not in OF_EXAMINATION}
        return [replace(order, numbers=OrderNumbers(), issuer="", details=details)], ""

    async def _without_order(
        self, study: OwnStudy, *, is_reassigned: bool
    ) -> tuple[list[OrderReference], str]:
        """Like `references`. Another clinic's identifiers are left out, too."""
        patient = study.patient
        node = self._node
        if await self._is_from_elsewhere(study):
            issuers = [person.issuer for person in await self._as_ordered(patient)]
            is_foreign = issuers or await self._has_foreign_issuer(patient)
            issuer = "".join(issuers[-1:]) or node.patients.own_issuer
            return [OrderReference(issuer=issuer if is_foreign else "")], ""
        others = [
            order.patient
            for order in await node.practice_store.orders.for_study("", study.accession)
        ]
        found = await own_studies_with(node, ACCESSION, study.accession)
        others += (patient_in(match.record) for match in found)
        is_own = all(self._decisions.is_probably_same(patient, other) for other in others)
        return [OrderReference()], study.accession if is_own and not is_reassigned else ""

    def revision(self) -> object:
        """A value that changes with each correction, move and confirmed match."""
        return self._context.revision.now(), self._node.patients.links.all()

    async def has_several_charts(self, study: OwnStudy, opened: OpenStudy) -> bool:
        """Whether a study is mixed, or was received here under Patient IDs that are not linked.

        Such IDs may be one person's, but nothing says which of them the receiver files by.
        """
        received = map(patient_in, study.records)
        if not all(
            self._decisions.is_probably_same(study.patient, patient) for patient in received
        ):
            return True
        return self._node.patients.is_mixed(await opened.patients())

    async def reason_to_wait(
        self, study: OwnStudy, orders: Sequence[OrderReference], *, is_signed_here: bool
    ) -> str:
        """Why the node must not send a study's results; empty if it may.

        `is_signed_here` says that a doctor of this clinic has signed the result's report.
        """
        patient = study.patient
        (withdrawals, released_for) = await self.outbox.doubt(study.uid)
        people = self._decisions.known_as(patient)
        store = self._node.practice_store
        is_ordered = orders[0].numbers != OrderNumbers() or any(
            charts.has_chart(message.patient, people)
            for message in await self.outbox.filed(study.uid)
        )
        is_known = bool(await self._as_ordered(patient))
        if people[0].issuer in self._members_issuers() and not (is_ordered or is_known):
            return charts.ID_OF_A_MEMBER  # not even staff may send it
        former = await former_patients(self._context, study.records[0])
        has_own_id = is_ordered or any(person.number != patient.number for person in former)
        is_from_elsewhere = not has_own_id and await self._is_from_elsewhere(study)
        ordered = [order.patient for order in await store.orders.of_patients(patient.number)]
        stored = (
            set()
            if is_ordered
            else await self._others_with_id(study, is_from_elsewhere=is_from_elsewhere)
        )
        others = {
            other
            for other in (*ordered, *stored)
            if not self._decisions.is_probably_same(patient, other)
        }
        renamed = {
            other
            for other in others
            if other not in ordered and self._may_be_nickname(patient, other)
        }
        is_name_confirmed = any(
            compare(patient, other, Ids.ONE_ISSUER).is_identified for other in stored
        )
        return charts.reason_to_wait(
            Provenance(
                is_ordered=is_ordered,
                is_known=is_known,
                is_id_shared=bool(others - renamed),
                is_name_doubtful=bool(renamed) and not is_name_confirmed,
                is_from_elsewhere=is_from_elsewhere,
                is_owner_unknown=not has_own_id
                and await self._is_owner_unknown(study, is_signed_here=is_signed_here),
                is_reassigned=await self.is_reassigned(study),
                is_wrong_entry=await self.is_wrong_entry(study),
                awaits_new_id=await awaits_new_id(self._node, patient, study.uid),
                was_withdrawn=withdrawals > 0,
                is_released=released_for == _digest_of(patient),
            )
        )

    async def _others_with_id(
        self, study: OwnStudy, *, is_from_elsewhere: bool
    ) -> set[StudyPatient]:
        """The patients of this clinic's other studies with a study's Patient ID."""
        found = await own_studies_with(self._node, PATIENT_ID, study.patient.number)
        others = {
            patient_in(match.record)
            for match in found
            if stripped_text(match.record, STUDY_INSTANCE_UID) != study.uid
        }
        return {other for other in others if is_from_elsewhere or await self._may_be_ours(other)}

    async def _may_be_ours(self, patient: StudyPatient) -> bool:
        """Whether a Patient ID may be this clinic's. Others cast no doubt on its examinations.

        A member's issuer is foreign even without any order, unless the practice software uses it.
        So is the issuer of a CD that staff have linked with another Patient ID of this clinic.
        """
        own = self._node.patients.own_issuer
        linked = self._node.patients.links.linked_ids(patient.patient_id)
        has_other_id = any(one.issuer == own and one.number != patient.number for one in linked)
        if patient.issuer in self._members_issuers() or (has_other_id and patient.issuer != own):
            return await self._node.practice_store.orders.has_issuer(patient.issuer)
        return not await self._has_foreign_issuer(patient)

    def _members_issuers(self) -> set[str]:
        """The issuers of the members that do not share this clinic's Patient IDs."""
        return set(self._context.issuers().values()) - {"", self._node.patients.own_issuer}

    def _may_be_nickname(self, one: StudyPatient, other: StudyPatient) -> bool:
        """Whether only the given names differ, and staff have not rejected the match."""
        is_renamed = compare(one, other, Ids.ONE_ISSUER) is Reason.GIVEN_NAME
        return is_renamed and not self._decisions.is_rejected(one, other)

    async def release(self, study_uid: str) -> None:
        """Let the node send a study's results for as long as it has its present patient."""
        if study := await own_study(self._context, study_uid):
            await self.outbox.release(study_uid, _digest_of(study.patient))

    async def is_wrong_entry(self, study: OwnStudy) -> bool:
        steps = self._node.performed_steps
        return await steps.is_wrong_entry(study.uid, study.accession, study.patient.number)

    async def _as_ordered(self, patient: StudyPatient) -> list[StudyPatient]:
        """A patient as the orders for this person have them."""
        orders = await self._node.practice_store.orders.of_patients(patient.number)
        return [
            order.patient
            for order in orders
            if self._decisions.is_probably_same(patient, order.patient)
        ]

    async def is_reassigned(self, study: OwnStudy) -> bool:
        """Whether a correction has given a study to another person."""
        return any(
            is_another_person(patient, study.patient)
            and not self._decisions.is_same(patient, study.patient)
            for patient in await former_patients(self._context, study.records[0])
        )

    async def _has_foreign_issuer(self, patient: StudyPatient) -> bool:
        """Without any order, the node cannot tell the practice software's issuer from another."""
        if patient.issuer in ("", self._node.patients.own_issuer):
            return False
        return await self._node.practice_store.orders.has_only_other_issuers(patient.issuer)

    async def under_other_ids(self, study: OwnStudy) -> set[str]:
        """The instances that other clinics have for their own records, as after a CD."""
        return await self._context.executor.read(self._node.ownership.under_other_ids, study.uid)

    async def _is_owner_unknown(self, study: OwnStudy, *, is_signed_here: bool) -> bool:
        """Whether a study without an order may be about another clinic's patient."""
        node = self._node
        context = self._context
        senders = await senders_of(context, study.uid)
        is_shared = bool(senders) and all(map(node.delivery.is_shared_here, senders))
        marks = await context.executor.read(context.archive.marks, study.uid)
        others = await context.executor.read(node.ownership.others, study.uid)
        withdrawing = await context.executor.read(node.ownership.withdrawing, study.uid)
        has_own_id = bool(others.versions and await self.under_other_ids(study))
        has_other_owner = bool(others.versions or withdrawing) and not has_own_id
        is_undecided = bool(marks.undecided) and not is_signed_here
        if not (is_shared or is_undecided or has_other_owner) or context.is_only_member:
            return False
        return not await node.arrival_gate.orders.includes(study.records[0])

    async def _is_from_elsewhere(self, study: OwnStudy) -> bool:
        """Whether a study has a foreign issuer, came in a file, or came long after it was made."""
        if await self._has_foreign_issuer(study.patient):
            return True
        senders = await senders_of(self._context, study.uid)
        if self.migration_source() in senders:
            return False
        if not senders or not parse_da(day := study.text("StudyDate")):
            return not senders
        made_s = datetime.strptime(day.replace(".", ""), "%Y%m%d").replace(tzinfo=UTC).timestamp()
        read = self._context.executor.read
        since = partial(self._context.archive.own_entries, study.uid)
        return await read(since, round(max(1, made_s + RECENT_S) * SECOND)) == await read(since, 0)


def _digest_of(patient: StudyPatient) -> str:
    return name_for(patient.number, patient.birth_date)
