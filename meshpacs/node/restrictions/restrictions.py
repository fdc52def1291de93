"""`Restrictions`: keeps the studies of certain patients inside this clinic (PROTOCOL 11.8).

The table of restricted patients decides what other members see of this archive. Signed notes about
the studies are derived from it, and make other members hide and remove their copies.

A restriction also covers studies that were deleted here, studies without a Patient ID that staff
have confirmed, and other clinics' additions. It outlasts a restore, a handover, an unlinking, and a
study's new ID or issuer. It never covers a study that is corrected to another person.
"""

from collections.abc import Collection, Iterable

import trio

from meshpacs.common import quoting
from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.patient_id import PatientId, may_be, parse_patient_id
from meshpacs.common.problems import Problem
from meshpacs.common.structs import replace
from meshpacs.mesh.signed_notes.study_notes import ALL_VERSIONS, Act, Erasure, ErasureState
from meshpacs.node.audit.messages import RESTRICTED_HERE, RESTRICTION_LIFTED, Event
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.outgoing.gate import Gate, LinkVisitor
from meshpacs.node.restrictions.objections import Objections
from meshpacs.node.restrictions.patient_studies import Coverage
from meshpacs.node.restrictions.reports import RestrictionReports
from meshpacs.node.restrictions.table import (
    Objection,
    Purpose,
)
from meshpacs.node.restrictions.views import RestrictionView

HEARD_S = 5.0
"""Seconds to wait for other members to say that they have hidden their copies."""

REASON = "restricted"


class Restrictions(Objections):
    """Restricts patients, and lifts restrictions."""

    PURPOSE = Purpose.CARE
    STUDY_ACT = Act.RESTRICT
    PATIENT_ACT = Act.PATIENT
    WORKERS = "restrictions", "restricted_copy_search"
    AUDITED = RESTRICTED_HERE

    _erasures: Erasures
    _gate: Gate

    def __post_init__(self) -> None:
        super().__post_init__()
        self._reports = RestrictionReports(
            self._context, self._store, self._ownership, self._erasures
        )

    async def check_stays(self, patient: PatientId, new_id: PatientId) -> None:
        """Check that a restricted patient's new Patient ID is restricted, too.

        Raises:
            LocalFault: it is not.
        """
        if not (await self.coverage()).covering(new_id):
            raise LocalFault(
                "The patient {patient} is restricted to this clinic, and {new_id} is not.",
                "If this is the same person, first run `meshpacs restrict {quoted}`. If not, type "
                "the right name and birth date, too.",
            ).format(patient=patient, new_id=new_id, quoted=quoting.quote(str(new_id)))

    # ------------------------------------------------------------ commands

    async def restrict(self, patient_id: str, *, is_withdrawal: bool = False) -> RestrictionView:
        """Keep a patient's studies inside this clinic, including future ones.

        Raises:
            LocalFault: this is no Patient ID, or there are too many.
        """
        stored = await self.resolver.as_stored(parse_patient_id(patient_id))
        secret = await self._gate.withheld(LinkVisitor())
        # Another owner may use another Patient ID. Only UIDs that were no secret are sent.
        known = await self._context.executor.read(
            lambda: [
                uid
                for uid in self.resolver.of([stored], have_objected=True).studies
                if uid not in secret
            ]
        )
        await self.add([stored], is_withdrawal=is_withdrawal)
        entries = [entry for entry in self.entries() if entry.patient == stored]
        found = await self.search(stored, known)
        (view,) = await self._views(entries)
        with trio.move_on_after(HEARD_S):
            while view.waiting:
                await trio.sleep(0.1)
                (view,) = await self._views(entries)
        # Another clinic may have a study of its own under this clinic's ID, such as an attachment.
        issuer = stored.issuer or self._context.config.config.issuer
        foreign = {
            self._context.name_of(self._ownership.owner_of(origin))
            for patient_id, origin in found.foreign
            if issuer
            and self.resolver.with_issuer(patient_id, origin) == replace(stored, issuer=issuer)
        }
        outdated = map(self._context.name_of, self._context.outdated_archives())
        return replace(
            view,
            foreign_owners=tuple(sorted(foreign.union(view.foreign_owners))),
            unsupporting=tuple(sorted({*view.unsupporting, *outdated})),
        )

    async def lift(self, patient_id: str) -> RestrictionView:
        """Let other clinics find and keep a patient's studies again.

        This includes studies that are restricted only under a former Patient ID.

        Raises:
            LocalFault: the patient is not restricted.
        """
        wanted = parse_patient_id(patient_id)
        async with self._publishing:
            await self._publish()
            before = await self.coverage()
            entry = self._entry(wanted)
            patient = entry.patient if entry else await self.resolver.as_stored(wanted)
            studies = {uid for uid, patients in before.patients.items() if patient in patients}
            if entry:
                await self._end(entry.patient, before)
            released = await self._release(patient)
            if not entry and not released:
                raise self._not_restricted(patient, before)
        self._exchange.contact()
        self._audit.note(Event.CHANGED, patient=patient, detail=RESTRICTION_LIFTED)
        after = await self.coverage()
        archive = self._context.archive
        free = (studies | released) - after.studies.keys()
        still = {other for uid in studies for other in after.patients.get(uid, ())}
        still.update(after.covering(self.resolver.with_issuer(patient, self._context.node)))
        return RestrictionView(
            number=patient.number,
            issuer=patient.issuer,
            by=entry.by if entry else acting_user().name,
            at_us=entry.at_us if entry else self._context.clock.wall(),
            restricted=False,
            patient_names=await self._context.executor.read(archive.patient_names, free),
            studies=len(free),
            still_restricted=tuple(sorted(map(str, still))),
        )

    def _not_restricted(self, wanted: PatientId, coverage: Coverage) -> LocalFault:
        for covered_id, patient in coverage.ids.get(wanted.number, ()):
            if may_be(covered_id, wanted):
                return LocalFault(
                    "The patient {wanted} is restricted under the Patient ID {patient}.",
                    "`meshpacs restrict {quoted} --off` ends that.",
                ).format(wanted=wanted, patient=patient, quoted=quoting.quote(str(patient)))
        return LocalFault(
            "The patient {wanted} is not restricted.",
            "`meshpacs restrict --list` shows all, with their issuers.",
        ).format(wanted=wanted)

    def _entry(self, wanted: PatientId) -> Objection | None:
        """The restriction that a typed Patient ID refers to; None if there is none.

        Raises:
            LocalFault: there are several.
        """
        found = [entry for entry in self.entries() if entry.patient == wanted] or [
            entry
            for entry in self.entries()
            if entry.patient.number.casefold() == wanted.number.casefold()
            and wanted.issuer in ("", entry.patient.issuer)
        ]
        if len(found) > 1:
            raise LocalFault(
                "{wanted} is the Patient ID of {n} restricted patients.",
                "`meshpacs restrict --list` shows all, with their issuers.",
            ).format(wanted=wanted, n=len(found))
        return found[0] if found else None

    async def all(self) -> tuple[RestrictionView, ...]:
        """All restricted patients, and the state of their copies at other clinics."""
        return await self._views(self.entries())

    async def _views(self, entries: Iterable[Objection]) -> tuple[RestrictionView, ...]:
        coverage = await self.coverage()
        members = self._context.other_archives()
        unheard: dict[PatientId, set[NodeId]] = {}
        for number, nodes in self._unheard.items():
            for _, patient in coverage.ids.get(number, ()):
                unheard.setdefault(patient, set()).update(nodes.intersection(members))
        return await self._reports.views(list(entries), coverage, unheard)

    async def problems(self) -> tuple[Problem, ...]:
        """The notices about restricted patients."""
        return await self._reports.problems(await self.coverage(), self._studies.unseen())

    # ------------------------------------------------------------ notes

    async def _write_note(self, study_uid: str, sealed: bytes) -> bool:
        store = self._store
        await store.name_study(study_uid)
        note = await store.write(
            Act.RESTRICT,
            store.digest(study_uid),
            number=ALL_VERSIONS,
            reason=REASON,
            after_s=(store.erased(study_uid, self._context.node) or Erasure()).at_s,
            sealed=sealed,
        )
        if self._context.is_founder and store.table.notes.state(note) is ErasureState.WAITING:
            await store.write(Act.APPROVE, note.digest, as_founder=True)
        return True

    async def _outdated(self, noted: set[str]) -> set[str]:
        """The restricted studies that were erased and then received again.

        Each needs a new note, which tells other owners that the study is back.
        """
        if not noted:
            return set()
        node = self._context.node
        ownership = self._ownership
        erased = (uid for uid in noted if ownership.is_restriction_erased(node, uid))
        return await self._context.executor.read(lambda: set(filter(ownership.owns, erased)))

    async def _announce(self, study_uids: list[str]) -> None:
        await self._context.events.restricted.tell(study_uids)

    async def _note_changed(self, study_uids: Collection[str]) -> None:
        """Mark studies as changed, so that replication evaluates them again."""
        if study_uids:
            archive = self._context.archive
            await self._context.executor.write(archive.note_changed, study_uids)
