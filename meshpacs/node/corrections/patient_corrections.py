"""`PatientCorrections`: corrects a patient's name, Patient ID, birth date and sex by hand.

`archive/versions/corrected_version.py` applies a correction; `corrections.py` publishes it.

A correction also applies to the study's later images. After an undo, what was added meanwhile, such
as reports, gets the patient of the other images. An undo leaves two patients if the study came with
two, and may do so if it was fetched again since the correction.

A study that goes to another patient leaves its worklist entry, order and work items with the former
one, under a new Study Instance UID. So does a new Patient ID, unless it is linked or announced.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial

import trio

from meshpacs.archive.index.stored_corrections import replaces_person
from meshpacs.archive.versions.corrected_version import PatientCorrection
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId, may_be, parse_patient_id
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Component, Frozen, field, replace
from meshpacs.common.workers import logged
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, Record, attribute_by_keyword, first_text
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import SentResults
from meshpacs.node.corrections.absent_patients import AbsentPatients
from meshpacs.node.corrections.accession_numbers import AccessionNumbers
from meshpacs.node.corrections.corrections import Corrections, difference_views
from meshpacs.node.corrections.new_patient import NewPatient, corrected
from meshpacs.node.corrections.views import (
    CorrectedStudyView,
    OrderView,
    PatientCorrectionView,
    UncorrectableView,
)
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.outgoing.gate import Gate, LocalUser
from meshpacs.node.outgoing.retrievals import Retrievals
from meshpacs.node.ownership.absent_studies import AbsentStudies
from meshpacs.node.patients.patients import Patients, Search
from meshpacs.node.patients.person import (
    BIRTH_DATE,
    PERSON_TAGS,
    describe_person,
    patient_id_in,
    patient_in,
    study_uid_of,
)
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.restrictions.opt_outs import OptOuts
from meshpacs.node.restrictions.restrictions import Restrictions
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.node.worklist.ordered_studies import OrderedStudies
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.query import typed_patient
from meshpacs.query.delivery import is_uid
from meshpacs.query.merge import Match
from meshpacs.query.mixed_studies import COMPARED_TAGS, patient_of
from meshpacs.query.order import ACCESSION, STUDY_DATE, STUDY_TIME
from meshpacs.query.query import Query
from meshpacs.query.same_person import Ids, compare, compare_records

DESCRIPTION, SEX = (
    attribute.tag
    for keyword in ("StudyDescription", "PatientSex")
    if (attribute := attribute_by_keyword(keyword)) is not None
)


class StudyPart(Frozen):
    """Some series and instances of a study. If none are named, it is the whole study."""

    series: tuple[str, ...] = ()
    instances: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.series or self.instances)

    @property
    def scope(self) -> int:
        """The `PatientCorrection.scope` of a correction of this part."""
        if self.instances:
            return 2
        return 1 if self.series else 0

    def has(self, series_uid: str, sop_uid: str) -> bool:
        return not self or series_uid in self.series or sop_uid in self.instances

    def select(self, study_uid: str, entries: Collection[InstanceEntry]) -> list[InstanceEntry]:
        """The instances of a study that are in this part.

        Raises:
            LocalFault: it names something that the study does not have.
        """
        for kind, missing in (
            ("series", set(self.series) - {entry.series_uid for entry in entries}),
            ("instance", set(self.instances) - {entry.sop_uid for entry in entries}),
        ):
            if missing:
                raise LocalFault(
                    "The study {uid} has no {kind} {n} in this archive.",
                    "`meshpacs find --level image StudyInstanceUID={uid}` shows the UIDs.",
                ).format(uid=study_uid, kind=kind, n=min(missing))
        return [entry for entry in entries if self.has(entry.series_uid, entry.sop_uid)]


WHOLE_STUDY = StudyPart()


class _CheckedValues(Frozen):
    """The values of a correction, and what `PatientCorrectionView` says about them."""

    values: Mapping[int, str] | None
    differing: int = 0
    own_alternative: PatientId | None = None
    kept_issuers: tuple[str, ...] = ()
    orders: tuple[OrderView, ...] = ()
    of_study: Mapping[str, Mapping[int, str]] = field(default_factory=dict)
    """The values of those studies that get more than `values`, by UID."""


class PatientCorrections(Component):
    """Corrects this clinic's studies, and with a founder's key also copies of other clinics'."""

    _context: NodeContext
    _corrections: Corrections
    _audit: AuditLog
    _search: Search
    _patients: Patients
    _restrictions: Restrictions
    _opt_outs: OptOuts
    _decisions: NodeDecisions
    _practice: PracticeStore
    _gate: Gate
    _absent: AbsentStudies
    _absent_patients: AbsentPatients
    _retrievals: Retrievals
    _orders: OrderedStudies

    def __post_init__(self) -> None:
        self._accessions = AccessionNumbers(
            self._context.home, self._practice, self._orders, self._decisions
        )
        self._new_patient = NewPatient(self._context, self._patients, self._corrections.ownership)

    async def correct(
        self,
        study_uid: str,
        patient: str,
        values: Mapping[int, str] | None,
        part: StudyPart = WHOLE_STUDY,
        *,
        confirmed: bool,
        is_listed: bool = False,
        is_merge: bool = False,
        keeps_person: bool = False,
        local_only: bool = False,
    ) -> PatientCorrectionView:
        """Correct a study, all studies with a Patient ID, or some images of a study.

        `values` are from `typed_values`; None withdraws the corrections. Unless confirmed, this is
        a dry run. `is_listed` says that the source of a migration lists the studies; no other
        clinic is asked about them then. `is_merge` says that both Patient IDs are linked. The
        link carries restrictions and opt-outs over, and the new ID may have studies under a former
        name. `keeps_person` says that the merge is made, and not taken back: weight and allergies
        stay. With `local_only`, no other clinic is asked about the new patient.

        Raises:
            LocalFault: there is no such study, only others can correct it, two people would be
                shown as one, or others would get a restricted patient's study.
            Unavailable: a study was deleted here, and cannot be fetched now.
        """
        patient_id = parse_patient_id(patient, self._patients.own_issuer) if patient else None
        unheard = () if is_listed else await self._fetch_absent(study_uid, patient_id)
        # Only a complete patient can replace two different ones.
        one_patient = not (values is None or is_listed or values.keys() >= COMPARED_TAGS)
        found = await self._named_studies(study_uid, patient_id, part, one_patient=one_patient)
        studies, elsewhere = await self._correctable(found)
        rows = [match for match in found if study_uid_of(match) in studies]

        checked = _CheckedValues(None)
        still_merged: tuple[str, ...] = ()
        if values is None:
            still_merged = self._check_undo(studies, part)
        elif is_listed or is_merge or local_only:
            checked = await self._check_given(
                rows, values, local_only=is_listed or local_only, is_merge=is_merge
            )
        else:
            checked = await self._check_typed(rows, values)
        wanted = {
            uid: PatientCorrection(
                uid,
                checked.of_study.get(uid, checked.values),
                await self._selector(uid, patient_id, part),
                came_from=self._context.node.hex(),
                scope=part.scope,
                history=self._corrections.history(uid),
                keeps_person=keeps_person,
            )
            for uid in studies
        }
        left = () if is_merge else await self._keep_objections(rows, wanted, confirmed=confirmed)

        # Entries and results are read before and after, to report what the correction did to them.
        is_by_staff = confirmed and not is_listed
        entries = await self._entries_of(studies) if is_by_staff else set()
        hooks = self._context.hooks
        sent_before = SentResults() if is_listed else await hooks.sent_results(studies)
        sent_after = sent_before
        two_patients: tuple[str, ...] = ()
        views = await self._apply(studies, wanted, part, confirmed=confirmed, is_listed=is_listed)
        if confirmed:  # at once, as the notes end the share links of a study whose patient changed
            with logged("corrections_stopped"):
                await self._corrections.publish()
        if is_by_staff:  # a migration's many corrections are left to the worker
            with logged("decisions_not_applied"):
                await self._decisions.reconcile(studies)
            entries -= await self._entries_of(studies)
            sent_after = await hooks.sent_results(studies)
            two_patients = await self._with_two_patients(views)
        return PatientCorrectionView(
            studies=tuple(views),
            elsewhere=elsewhere,
            differing=checked.differing,
            corrected=confirmed,
            entries_detached=tuple(sorted(entries)),
            has_results=sent_before.studies > 0,
            results_withdrawn=sent_after.withdrawals > sent_before.withdrawals,
            two_patients=two_patients,
            still_merged=still_merged,
            forwarded_to=await hooks.forwarded_to([view.study_uid for view in views]),
            own_alternative=checked.own_alternative,
            kept_issuers=checked.kept_issuers,
            objections_left=left,
            unheard=unheard,
            orders=checked.orders,
        )

    async def _fetch_absent(self, study_uid: str, patient_id: PatientId | None) -> tuple[str, ...]:
        """Fetch the named own studies that are not here: even a dry run reads their images.

        Returns the members that may have further ones, and have not answered.
        """
        unheard: tuple[str, ...] = ()
        if study_uid or patient_id is None:
            uids = await self._absent.uids([study_uid])
        else:
            unheard = await self._absent_patients.refill()
            query = _query(attributes.PATIENT_ID, patient_id.number)
            known = await self._patients.known_studies(query)
            with_id = (match for match in known if patient_id_in(match.record) == patient_id)
            uids = await self._absent.uids(list(map(study_uid_of, with_id)))
            if unheard and not known:
                raise Unavailable(
                    "No study in this archive has the Patient ID {id}.",
                    "Try again when {names} can be reached.",
                ).format(id=patient_id, names=", ".join(unheard))
        for uid in uids:
            await self._retrievals.fetch_whole(uid)
        return unheard

    async def _correctable(
        self, found: Collection[Match]
    ) -> tuple[dict[str, Match], tuple[UncorrectableView, ...]]:
        """The studies that this clinic can correct, by UID, and those that only others can.

        Raises:
            LocalFault: this clinic can correct none of them.
        """
        studies: dict[str, Match] = {}
        others: dict[str, tuple[str, ...]] = {}
        for match in found:
            uid = first_text(match.record, attributes.STUDY_INSTANCE_UID)
            if names := await self._clinics_of(uid, match):
                others[uid] = names
            else:
                studies[uid] = match
        if not studies:
            clinics = sorted({name for names in others.values() for name in names})
            raise LocalFault(
                "Only {clinics} can correct this, as its owner.",
                "The founding clinic can, too, once it has fetched the study.",
            ).format(clinics=", ".join(clinics))
        return studies, tuple(UncorrectableView(uid, names) for uid, names in others.items())

    async def _apply(
        self,
        studies: Mapping[str, Match],
        wanted: Mapping[str, PatientCorrection],
        part: StudyPart,
        *,
        confirmed: bool,
        is_listed: bool,
    ) -> list[CorrectedStudyView]:
        """Correct the archive if `confirmed`, and describe each study whose images change."""
        context = self._context
        run = context.executor.write if confirmed else context.executor.read
        views = []
        for uid, match in studies.items():
            work = partial(
                context.archive.corrections.correct_patient, wanted[uid], confirmed=confirmed
            )
            changes = await run(work)
            if not changes.images:
                continue
            view = CorrectedStudyView(
                study_uid=uid,
                study_date=first_text(match.record, STUDY_DATE),
                description=first_text(match.record, DESCRIPTION).strip(),
                images=changes.images,
                differences=difference_views(changes.differences),
                taken_along=changes.taken_along,
            )
            views.append(view)
            if confirmed:
                self._note(view, part, is_undone=wanted[uid].values is None, is_listed=is_listed)
        return views

    async def _check_given(
        self,
        rows: Sequence[Match],
        values: Mapping[int, str],
        *,
        local_only: bool,
        is_merge: bool,
    ) -> _CheckedValues:
        """Check the values of a migration, a merge or an entry, which are used as they are."""
        others = await self._others_with_id(rows, values, local_only=local_only)
        differing = await self._check_one_person(
            rows, values, others, local_only=local_only, is_merge=is_merge
        )
        if _replaces_any(rows, values):  # these sources leave out a sex that stays
            values = {SEX: first_text(rows[0].record, SEX), **values}
        return _CheckedValues(values, differing)

    async def _check_typed(
        self, rows: Collection[Match], values: Mapping[int, str]
    ) -> _CheckedValues:
        """Check the values that staff have typed, and add issuer, sex and accession number."""
        new_patient = self._new_patient
        values = await new_patient.with_issuer(rows, values)
        own_id = await new_patient.own_alternative(rows, values)
        others = await self._others_with_id(rows, values, local_only=False)
        differing = await self._check_one_person(rows, values, others, own_alternative=own_id)
        sex = "" if SEX in values else await new_patient.sex(rows, values, others)
        # A former patient's sex is emptied, so the new one's is needed even if it is equal.
        is_replaced = _replaces_any(rows, values)
        if sex and (is_replaced or any(first_text(row.record, SEX) != sex for row in rows)):
            values = {**values, SEX: sex}
        issuers = {patient_id_in(row.record).issuer for row in rows}
        return _CheckedValues(
            values,
            differing,
            own_alternative=own_id,
            kept_issuers=tuple(sorted(issuers - {"", own_id.issuer})) if own_id else (),
            orders=await self._accessions.choices(rows, values),
            of_study={
                uid: {**await self._accessions.replacement(uid, rows, values), **values}
                for uid in set(map(study_uid_of, rows))
            },
        )

    async def _selector(
        self, study_uid: str, patient_id: PatientId | None, part: StudyPart
    ) -> Callable[[Record], bool]:
        """The test for the images to correct. It rejects those that another owner withholds."""
        is_selected = partial(_is_selected, patient_id, part)
        own = await self._gate.check_reader(LocalUser(), study_uid, or_part=True)
        if own is None:
            return is_selected
        uids = {entry.sop_uid for entry in own}
        return lambda record: (
            first_text(record, attributes.SOP_INSTANCE_UID) in uids and is_selected(record)
        )

    def _check_undo(self, undone: Collection[str], part: StudyPart) -> tuple[str, ...]:
        """Check that this clinic may undo the corrections of some studies.

        Returns the other studies of the merges that this ends. The undo of a part ends none.
        """
        for uid in undone:
            self._corrections.check_can_withdraw(uid)
        if part.series or part.instances:
            return ()
        return tuple(sorted(self._decisions.identities.merged_with(undone)))

    async def _with_two_patients(self, studies: Collection[CorrectedStudyView]) -> tuple[str, ...]:
        mixed = []
        for study in studies:
            people = await self._patients.people_in(study.study_uid)
            if any(self._patients.is_mixed(person.study.patients) for person in people):
                mixed.append(study.study_uid)
        return tuple(mixed)

    def _note(
        self, study: CorrectedStudyView, part: StudyPart, *, is_undone: bool, is_listed: bool
    ) -> None:
        """Record that a study was corrected."""
        self._context.revision.advance()
        what = ", ".join(dict.fromkeys(difference.keyword for difference in study.differences))
        verb = "correction withdrawn" if is_undone else "corrected"
        if is_listed:
            verb += " as the old PACS lists it"
        of_part = f" in {', '.join((*part.series, *part.instances))}" if part else ""
        self._audit.note(Event.CHANGED, study.study_uid, detail=f"{verb}: {what}{of_part}")
        source = "migration" if is_listed else "staff"
        log.info("study_corrected", study=study.study_uid, source=source)

    async def _entries_of(self, study_uids: Collection[str]) -> set[str]:
        """The accession numbers of the worklist entries that refer to these studies."""
        entries = await trio.to_thread.run_sync(entry_files, self._context.home)
        return {entry.accession for entry in entries if entry.study_uid in study_uids}

    async def _named_studies(
        self, study_uid: str, patient_id: PatientId | None, part: StudyPart, *, one_patient: bool
    ) -> tuple[Match, ...]:
        """The study with this UID, or else all studies with this Patient ID."""
        if study_uid:
            return await self._studies_here(study_uid, patient_id, part, one_patient=one_patient)
        if part:
            raise LocalFault(
                "A series or instance is named without its study.", "Name the study, too."
            )
        if patient_id is None:
            raise LocalFault("Neither a study nor a patient is named.", "Name one of them.")
        return await self._studies_with(patient_id)

    async def _studies_here(
        self, study_uid: str, patient_id: PatientId | None, part: StudyPart, *, one_patient: bool
    ) -> tuple[Match, ...]:
        """A study in this archive, once for each patient in it."""
        if not is_uid(study_uid):
            raise LocalFault(
                "{uid!r} is not a Study Instance UID.", "Copy one from `meshpacs find`."
            ).format(uid=study_uid)
        found = await self._search(
            _query(attributes.STUDY_INSTANCE_UID, study_uid), local_only=True
        )
        if not found.matches:
            raise LocalFault(
                "The study {uid} is not in this archive.",
                "Correct it at the clinic that owns it; `meshpacs find` shows who has it.",
            ).format(uid=study_uid)
        in_study = found.matches
        if part:
            archive = self._context.archive
            entries = await self._context.executor.read(archive.study_entries, study_uid)
            part.select(study_uid, entries)
            query = _query(attributes.STUDY_INSTANCE_UID, study_uid)
            tags = (*query.returns, attributes.SERIES_INSTANCE_UID, attributes.SOP_INSTANCE_UID)
            query = replace(query, level=Level.IMAGE, returns=tuple(sorted(tags)))
            images = (await self._search(query, local_only=True)).matches
            chosen = {patient_in(m.record) for m in images if _is_selected(None, part, m.record)}
            in_study = tuple(m for m in in_study if patient_in(m.record) in chosen)
        matches = tuple(
            match
            for match in in_study
            if patient_id is None or may_be(patient_id_in(match.record), patient_id)
        )
        if not matches or (one_patient and len({patient_id_in(m.record) for m in matches}) > 1):
            patients = "; ".join(describe_patient(match.record) for match in found.matches)
            raise LocalFault(
                "The study {uid} has images of {patients}.",
                "Choose a patient with `--patient PATIENT_ID`.",
            ).format(uid=study_uid, patients=patients)
        return matches

    async def _studies_with(self, patient_id: PatientId) -> tuple[Match, ...]:
        """All studies with a Patient ID, here and at other clinics."""
        found = await self._search(
            _query(attributes.PATIENT_ID, patient_id.number), local_only=not patient_id.issuer
        )
        matches = tuple(
            match for match in found.matches if patient_id_in(match.record) == patient_id
        )
        if not matches:
            raise LocalFault(
                "No study has the Patient ID {id}.",
                "`meshpacs find PatientID=ID IssuerOfPatientID --json` shows the issuer.",
            ).format(id=patient_id)
        for match in matches:
            if compare_records(matches[0].record, match.record, Ids.LINKED).is_other:
                raise LocalFault(
                    "The Patient ID {id} has studies of {patient} and of {other}.",
                    "Correct the studies one by one: `meshpacs correct STUDY_UID`.",
                ).format(
                    id=patient_id,
                    patient=describe_patient(matches[0].record),
                    other=describe_patient(match.record),
                )
        return matches

    async def _clinics_of(self, study_uid: str, match: Match) -> tuple[str, ...]:
        """The names of the clinics that can correct a study; empty if this clinic can."""
        archive = self._context.archive
        context = self._context
        owners, held = await context.executor.read(
            lambda: (self._corrections.ownership.parts(study_uid), archive.study_entries(study_uid))
        )
        if held and (context.node in owners or context.is_founder):
            return ()
        if context.node in owners:
            raise LocalFault(
                "The study {uid} is not in this archive.", "First: `meshpacs fetch {uid}`."
            ).format(uid=study_uid)
        names = context.names()
        members: Collection[NodeId] = owners or match.holders
        return tuple(sorted(names.get(node, short(node)) for node in members))

    async def _keep_objections(
        self,
        rows: Collection[Match],
        wanted: Mapping[str, PatientCorrection],
        *,
        confirmed: bool,
    ) -> tuple[PatientId, ...]:
        """Check that no restricted patient gets an unrestricted ID, and carry opt-outs over.

        Returns the patients whose objections end for a study, as it becomes another person's.
        """
        archive = self._context.archive
        executor = self._context.executor
        restricted = await executor.read(self._restrictions.studies)
        opted_out = (await self._opt_outs.coverage()).by_present_id
        left = set[PatientId]()
        for match in rows:
            uid = study_uid_of(match)
            if uid in restricted or uid in opted_out:
                preview = partial(archive.corrections.correct_patient, wanted[uid], confirmed=False)
                changes = (await executor.read(preview)).differences
                after = {**match.record, **{change.tag: change.used for change in changes}}
                new_id = patient_id_in(after)
                is_other = compare_records(match.record, after, Ids.LINKED).is_other
                if new_id == patient_id_in(match.record):
                    continue
                freed = await self._restrictions.left_by(uid, new_id, patient_of(after))
                opted_in = await self._opt_outs.left_by(uid, new_id, patient_of(after))
                left |= freed | opted_in
                if is_other:
                    continue
                if uid in restricted and not freed:
                    await self._restrictions.check_stays(restricted[uid], new_id)
                is_carried = confirmed and uid in opted_out and not opted_in
                if is_carried and new_id.number and not await self._opt_outs.covering(new_id):
                    await self._opt_outs.add([new_id])
        return tuple(sorted(left))

    async def _others_with_id(
        self, rows: Collection[Match], values: Mapping[int, str], *, local_only: bool
    ) -> list[Match]:
        """The other studies with the Patient IDs that these get, if their patient changes."""
        if not values.keys() & (PERSON_TAGS - {SEX}):
            return []
        studies = set(map(study_uid_of, rows))
        others: list[Match] = []
        for patient_id in dict.fromkeys(patient_id_in(corrected(m.record, values)) for m in rows):
            if not patient_id.number:
                continue
            found = await self._search(
                _query(attributes.PATIENT_ID, patient_id.number),
                local_only=local_only or not patient_id.issuer,
            )
            others += (
                other
                for other in found.matches
                if study_uid_of(other) not in studies and patient_id_in(other.record) == patient_id
            )
        return others

    async def _check_one_person(
        self,
        rows: Collection[Match],
        values: Mapping[int, str],
        others: Collection[Match],
        *,
        local_only: bool = False,
        is_merge: bool = False,
        own_alternative: PatientId | None = None,
    ) -> int:
        """Check that the corrected studies do not get another person's Patient ID.

        Returns how many of the `others` with that ID have another name or birth date.
        """
        differing = set()
        for match in rows:
            after = corrected(match.record, values)
            patient_id = patient_id_in(after)
            before = patient_id_in(match.record)
            if not patient_id.number:
                continue
            for other in others:
                if patient_id_in(other.record) != patient_id:
                    continue
                reason = compare_records(other.record, after, Ids.LINKED)
                was_stranger = compare_records(other.record, match.record, Ids.LINKED).is_other
                if reason.is_consistent or (was_stranger and patient_id == before):
                    continue
                if is_merge and reason.is_other:
                    raise LocalFault(
                        "The Patient ID {id} belongs to {person}.",
                        "If that study is from elsewhere, first correct its Patient ID.",
                    ).format(id=patient_id, person=describe_person(patient_in(other.record)))
                if own_alternative and patient_id != own_alternative:
                    raise _other_issuers(patient_id, patient_in(other.record), own_alternative)
                if (patient_id != before and not is_merge) or reason.is_other:
                    raise _two_people(
                        patient_id, patient_in(other.record), moved=patient_id != before
                    )
                differing.add(study_uid_of(other))
            if patient_id != before and not (local_only or is_merge):
                await self._check_not_scheduled(patient_in(after))
        return len(differing)

    async def _check_not_scheduled(self, patient: StudyPatient) -> None:
        """Check that orders and worklist entries do not have a Patient ID only for other people.

        Many modalities drop an order's issuer, so that its images get this clinic's.
        """
        entries = await trio.to_thread.run_sync(entry_files, self._context.home)
        known = [order.patient for order in await self._practice.orders.of_patients(patient.number)]
        known += (entry.patient for entry in entries if entry.patient.number == patient.number)
        known = [
            other
            for other in known
            if patient.issuer in ("", other.issuer, self._patients.own_issuer)
        ]
        if known and not any(
            compare(other, patient, Ids.LINKED).is_probable_and_no_twin for other in known
        ):
            raise _two_people(patient.patient_id, known[-1], moved=True)


def _replaces_any(rows: Collection[Match], values: Mapping[int, str]) -> bool:
    return any(replaces_person(row.record, corrected(row.record, values)) for row in rows)


def _other_issuers(patient_id: PatientId, other: StudyPatient, own_id: PatientId) -> LocalFault:
    """The error if a new Patient ID keeps the study's issuer, who has given it to somebody else."""
    return LocalFault(
        "The Patient ID {id} belongs to {person}.",
        "A Patient ID alone keeps the study's issuer, {issuer}. If you mean this clinic's patient, "
        "type {own_id}. If the study belongs to this person, type this name and birth date, too.",
    ).format(id=patient_id, person=describe_person(other), issuer=patient_id.issuer, own_id=own_id)


def _two_people(patient_id: PatientId, other: StudyPatient, *, moved: bool) -> LocalFault:
    """The error if a study would be shown together with another person's."""
    if moved:
        return LocalFault(
            "The Patient ID {id} belongs to {person}.",
            "If the study belongs to this person, type this name and birth date, too. If one "
            "person has two Patient IDs, use `meshpacs patient link`.",
        ).format(id=patient_id, person=describe_person(other))
    return LocalFault(
        "The Patient ID {id} has another study, of {person}.",
        "If this is the same person, correct all studies with this ID (`--patient {number}`). If "
        "not, type the right ID, too.",
    ).format(id=patient_id, person=describe_person(other), number=patient_id.number)


def typed_values(
    name: str | None,
    patient_id: str | None,
    birth_date: str | None,
    sex: str | None,
    accession: str | None = None,
) -> dict[int, str]:
    """The values to correct, from user input. None leaves a value as it is.

    A Patient ID without issuer keeps the study's issuer, unless `NewPatient` finds another.

    Raises:
        LocalFault: one of them is invalid, or there is none.
    """
    values: dict[int, str] = {}
    if name is not None:
        values[attributes.PATIENT_NAME] = typed_patient.read_name(name)
    if patient_id is not None:
        typed = parse_patient_id(patient_id)
        values[attributes.PATIENT_ID] = typed_patient.check_characters(typed.number)
        if typed.issuer:
            values[attributes.ISSUER_OF_PATIENT_ID] = typed_patient.check_characters(typed.issuer)
        if max(map(len, (typed.number, typed.issuer))) > typed_patient.MAX_CHARACTERS:
            raise LocalFault(
                "The Patient ID is too long.", "Use at most {limit} characters."
            ).format(limit=typed_patient.MAX_CHARACTERS)
    if birth_date is not None:
        values[BIRTH_DATE] = typed_patient.read_birth_date(
            birth_date, datetime.now(UTC).astimezone().date()
        )
    if sex is not None:
        values[SEX] = typed_patient.read_sex(sex)
    if accession is not None:
        values[ACCESSION] = accession.strip()
    if not values:
        raise LocalFault(
            "No value to correct is given.",
            "Use --name, --patient-id, --birth-date or --sex; or --undo.",
        )
    return values


def _query(tag: int, value: str) -> Query:
    tags = PERSON_TAGS | {attributes.STUDY_INSTANCE_UID, STUDY_DATE, STUDY_TIME, DESCRIPTION, SEX}
    return Query(Level.STUDY, ((tag, (value,)),), returns=tuple(sorted({*tags, ACCESSION})))


def _is_selected(patient_id: PatientId | None, part: StudyPart, record: Record) -> bool:
    uids = (
        first_text(record, attributes.SERIES_INSTANCE_UID),
        first_text(record, attributes.SOP_INSTANCE_UID),
    )
    return part.has(*uids) and (not patient_id or may_be(patient_id_in(record), patient_id))


def describe_patient(record: Record) -> str:
    """A patient's name, birth date and Patient ID."""
    return phrase(
        "{person} ({id})", person=describe_person(patient_in(record)), id=patient_id_in(record)
    )
