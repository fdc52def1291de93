"""`RestrictionReports`: says what a restriction covers, and which clinics still show a study."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial

from meshpacs.common.ids import NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.common.phrases import counted, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, replace
from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.released_studies import Laboratories
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.restrictions.patient_studies import Coverage
from meshpacs.node.restrictions.table import Objection
from meshpacs.node.restrictions.views import MovedStudy, RestrictionView
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.node.study_state.views import ReceiptState


class RestrictionReports(Component):
    """Builds the reports from stored manifests and receipts.

    It asks no member, as a request would name restricted studies.
    """

    _context: NodeContext
    _store: NoteStore
    _ownership: Ownership
    _erasures: Erasures

    async def views(
        self,
        entries: Sequence[Objection],
        coverage: Coverage,
        unheard: Mapping[PatientId, Collection[NodeId]],
    ) -> tuple[RestrictionView, ...]:
        """The state of these restrictions. `unheard` are the members that missed the search."""
        studies: dict[PatientId, list[str]] = {entry.patient: [] for entry in entries}
        for uid, patients in coverage.patients.items():
            for patient in studies.keys() & patients:
                studies[patient].append(uid)
        linked: dict[PatientId, list[str]] = {}
        for patient_id, patient in sorted(pair for ids in coverage.ids.values() for pair in ids):
            if patient_id != patient:
                linked.setdefault(patient, []).append(str(patient_id))
        views = await self._context.executor.read(
            lambda: [self._view(entry, studies[entry.patient], coverage) for entry in entries]
        )
        forwarded_to = self._context.hooks.forwarded_to
        outdated = set(self._context.outdated_archives())
        return tuple(
            [
                replace(
                    await self._with_receipts(view, studies[entry.patient]),
                    linked=tuple(linked.get(entry.patient, ())),
                    unheard=self._names(set(unheard.get(entry.patient, ())) - outdated),
                    forwarded_to=await forwarded_to(studies[entry.patient]),
                )
                for entry, view in zip(entries, views, strict=True)
            ]
        )

    async def problems(self, coverage: Coverage, unseen: int) -> tuple[Problem, ...]:
        """The notices for `health`. `unseen` counts inherited studies outside the coverage."""
        found = []
        here = len(coverage.studies)
        archive = self._context.archive
        if here:
            absent = partial(archive.absent_studies, coverage.studies)
            here -= len(await self._context.executor.read(absent))
        if here:
            what = phrase(
                "{studies} of restricted patients", studies=counted(here, "study", "studies")
            )
            remedy = "Make backups: `meshpacs backup FOLDER`."
            found.append(
                Problem(Health.FINE, "{what}: no other clinic keeps copies.", remedy).format(
                    what=what
                )
            )
        if unseen:
            studies = counted(unseen, "restricted study", "restricted studies")
            what = phrase(
                "This clinic has taken over {studies} that it does not have.", studies=studies
            )
            remedy = "Run `meshpacs import OLD_HOME`, with the former owner's home or a backup."
            found.append(Problem(Health.FINE, what, remedy))
        return tuple(found)

    def _view(
        self, entry: Objection, studies: Sequence[str], coverage: Coverage
    ) -> RestrictionView:
        """The part of a view that comes from the archive. Runs in a worker thread."""
        archive = self._context.archive
        issuers = self._context.roster.issuers
        absent = archive.absent_studies(studies)
        moved = sorted(set(studies) - coverage.by_present_id - set(absent))
        owners = {owner for uid in studies for owner in self._showing(uid)}
        foreign = {
            self._ownership.owner_of(origin)
            for study in archive.patient_studies([entry.patient.number])
            if study.study_uid not in coverage.studies and not study.former
            for origin in study.origins
            if entry.patient.issuer in ("", study.patient.issuer or issuers.get(origin))
        }
        former = set(filter(self._ownership.has_left, owners))
        return RestrictionView(
            number=entry.patient.number,
            issuer=entry.patient.issuer,
            by=entry.by,
            at_us=entry.at_us,
            restricted=True,
            patient_names=archive.patient_names(uid for uid in studies if uid not in moved),
            studies=len(studies),
            absent=len(absent),
            absent_studies=absent,
            foreign_owners=self._names(foreign - {self._context.node}),
            moved=tuple(
                MovedStudy(uid, str(patient_of(archive, uid) or ""), archive.patient_names([uid]))
                for uid in moved
            ),
            other_owners=self._names(owners - former),
            former_owners=self._names(former),
            restricting_owners=self._names({n for uid in studies for n in self._keeping(uid)}),
        )

    def _showing(self, study_uid: str) -> list[NodeId]:
        """The other owners of a study that have not restricted it."""
        notes = self._store.table.notes
        ownership = self._ownership
        signers = {signed.note.by for signed in notes.restrictions(self._store.digest(study_uid))}
        return [
            ownership.owner_of(origin)
            for origin in ownership.origins(study_uid)
            if ownership.owner_of(origin) != self._context.node
            and signers.isdisjoint(notes.line_of(origin))
        ]

    def _keeping(self, study_uid: str) -> list[NodeId]:
        """The other members that have restricted a study, and so keep it."""
        notes = self._store.table.notes.restrictions(self._store.digest(study_uid))
        owners = (self._ownership.owner_of(signed.note.by) for signed in notes)
        return [owner for owner in owners if owner in self._context.other_archives()]

    async def _with_receipts(
        self, view: RestrictionView, studies: Collection[str]
    ) -> RestrictionView:
        states: dict[str, set[ReceiptState]] = {}
        notes = await self._erasures.listing.own_restrictions(studies)
        for note in notes:
            for receipt in note.receipts:
                if receipt.node != self._context.node:
                    states.setdefault(receipt.name, set()).add(receipt.state)
        showing = {
            receipt.name for note in notes for receipt in note.receipts if receipt.shows_own_part
        }
        showing.update(view.other_owners)
        owners = (*showing, *view.restricting_owners)
        hidden = []
        waiting = []
        unsupporting = set[str]()
        for name, found in sorted(states.items()):
            if ReceiptState.UNSUPPORTED in found:
                unsupporting.add(name)
            elif found & {ReceiptState.OPEN, ReceiptState.POSTPONED}:
                waiting.append(name)
            elif found - {ReceiptState.HEARD} and name not in owners:
                hidden.append(name)
        return replace(
            view,
            other_owners=tuple(sorted(showing)),
            hidden=tuple(hidden),
            laboratories=Laboratories.union(note.laboratories for note in notes),
            deleted=tuple(name for name in hidden if ReceiptState.HIDDEN not in states[name]),
            waiting=tuple(waiting),
            unsupporting=tuple(sorted(unsupporting)),
        )

    def _names(self, nodes: Iterable[NodeId]) -> tuple[str, ...]:
        return tuple(sorted(map(self._context.name_of, nodes)))
