"""`ExportedDecisions`: lists the owner's decisions for an export, and imports those of an export.

Two clinics may give one Patient ID to two people, so a row names its patient, and never applies to
an ID that belongs to another person here. A consent or a link lets studies leave the clinic, and a
table that comes with a folder may be from anybody's CD. So such a table gives consents and links
only to new Patient IDs.

Restrictions and opt-outs apply before the first image is stored, legal holds after the last. A link
or rejected match yields to the opposite decision of staff here. No import ends a restriction, an
opt-out or a legal hold. Studies that were unreleased, undecided or without consent stay inside the
clinic. With opt-in, a study without consent waits for a consent instead of a release.
"""

import time
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, date, datetime
from functools import partial
from itertools import chain

import trio

from meshpacs.common import limits
from meshpacs.common.acting_user import acting_user
from meshpacs.common.decision_rows import OF_PAIRS, OF_STUDIES, Decision, Kind, possible_originals
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, replace
from meshpacs.features.export.views import CheckedDecisions, Growth
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.match_decisions import MatchDecisions
from meshpacs.node.patients.patient_links import NewDecision
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.restrictions.consent_commands import Consents
from meshpacs.node.restrictions.objections import Objections
from meshpacs.node.restrictions.opt_outs import OptOuts
from meshpacs.node.restrictions.restrictions import Restrictions
from meshpacs.node.restrictions.unreleased import UnreleasedStudies, Wait
from meshpacs.node.restrictions.views import Consent
from meshpacs.query.same_person import Ids, compare
from meshpacs.query.typed_patient import read_birth_date
from meshpacs.typed.days import birth_days

Exported = Sequence[StudyPatient]
"""The patient of each exported study, with its `study_uid`."""

INDIRECT = "The decision was made under a linked or former Patient ID."

BY_NAME = "If the row is right, import the table by its name."

OBJECTIONS = Kind.RESTRICTION, Kind.WITHDRAWAL, Kind.OPT_OUT


class OtherPerson(LocalFault):
    """The Patient ID of a row is another person's at this clinic."""


class ExportedDecisions(Component):
    _context: NodeContext
    _ownership: Ownership
    _restrictions: Restrictions
    _opt_outs: OptOuts
    _consents: Consents
    _unreleased: UnreleasedStudies
    _holds: LegalHolds
    _matches: MatchDecisions
    _audit: AuditLog

    def __post_init__(self) -> None:
        self._resolver = self._restrictions.resolver
        self._links = self._matches.links

    # ------------------------------------------------------------ export

    async def rows(self, exported: Exported, *, every: bool) -> list[Decision]:
        """The decisions about these studies and their patients; with `every` about all patients."""
        short = self._resolver.shortened
        by_study = {study.study_uid: study for study in exported}
        by_id = {short(study.patient_id): study for study in exported if study.number}
        rows = [
            self._about(Kind.CONSENT, consent.patient, consent.date, consent.by)
            for consent in await self._consents.all()
        ]
        rows += (
            Decision(
                Kind.HOLD,
                study_uid=hold.study_uid,
                date=_day(hold.at_us),
                by=hold.name,
                reason=hold.reason,
            )
            for hold in await self._holds.holds()
            if hold.study_uid in by_study
        )
        rows += await self._context.executor.read(lambda: list(self._other_rows(exported)))

        def exported_as(number: str, issuer: str, study_uid: str) -> StudyPatient | None:
            return by_id.get(short(PatientId(number, issuer))) or by_study.get(study_uid)

        found = []
        for row in rows:
            one = exported_as(row.patient_id, row.issuer, row.study_uid)
            other = exported_as(row.other_patient_id, row.other_issuer, row.other_study_uid)
            if row.decision is Kind.REJECTION:  # it names two people
                found += [row] if every or (one and other) else []
            elif one and row.patient_id and row.decision is not Kind.LINK:
                uid = row.study_uid or one.study_uid
                name = one.patient_name
                born = one.birth_date
                found.append(replace(row, study_uid=uid, patient_name=name, birth_date=born))
            elif every or one or other:
                found.append(row)
        return sorted(found, key=lambda row: list(Kind).index(row.decision))

    def _other_rows(self, exported: Exported) -> Iterator[Decision]:
        yield from self._objections(self._restrictions, Kind.RESTRICTION, exported)
        yield from self._objections(self._opt_outs, Kind.OPT_OUT, exported)
        lacking = self._consents.recorded.lacking()
        for study in exported:
            if study.study_uid in self._unreleased:
                waits = self._unreleased.waits.get(study.study_uid) not in (None, Wait.NOTHING)
                kind = Kind.UNDECIDED if waits else Kind.UNRELEASED
                yield Decision(kind, study_uid=study.study_uid)
            if study.study_uid in lacking:
                row = self._about(Kind.NO_CONSENT, study.patient_id, "", "")
                yield replace(row, study_uid=study.study_uid)
        for kind, links in zip(OF_PAIRS, (self._links.all(), self._links.rejected()), strict=True):
            for link in links:
                ids = link.first, link.second
                one, other = link.patients or (
                    StudyPatient(patient.number, patient.issuer, "", "") for patient in ids
                )
                yield Decision(
                    kind, one.number, one.issuer, self._implied(one.issuer, other.issuer),
                    one.study_uid, _day(link.at_us), link.by, "", one.patient_name, one.birth_date,
                    other.number, other.issuer, other.patient_name, other.birth_date,
                    other.study_uid,
                )  # fmt: skip

    def _objections(self, part: Objections, kind: Kind, exported: Exported) -> Iterator[Decision]:
        """The listed objections, and one for each further Patient ID whose studies they cover."""
        rows: dict[PatientId, Decision] = {}
        for entry in part.entries():
            named = Kind.WITHDRAWAL if entry.is_withdrawal else kind
            rows[entry.patient] = self._about(named, entry.patient, _day(entry.at_us), entry.by)
        covered = part.studies()
        listed = {(row.patient_id, row.issuer) for row in rows.values()}
        yield from rows.values()
        for uid, number, issuer in (
            (study.study_uid, study.number, study.issuer) for study in exported
        ):
            if uid in covered and (number, issuer) not in listed:
                listed.update([(number, issuer)] if number else ())
                first = rows.get(covered[uid], Decision(kind))
                row = self._about(first.decision, PatientId(number, issuer), first.date, first.by)
                if number:
                    yield replace(row, study_uid=uid, reason=INDIRECT)
                else:  # only the study can be named
                    yield Decision(Kind.UNRELEASED, study_uid=uid, reason=f"A linked {kind}.")

    def _about(self, kind: Kind, patient: PatientId, date: str, by: str) -> Decision:
        issuer = self._resolver.with_issuer(patient, self._context.node).issuer
        return Decision(kind, patient.number, issuer, self._implied(issuer), date=date, by=by)

    def _implied(self, *issuers: str) -> str:
        """The given issuers that are this clinic's or a predecessor's, joined by backslashes."""
        members = self._context.roster.issuers
        ours = {issuer for node, issuer in members.items() if self._ownership.is_ours(node)}
        ours.update(name for name in issuers if self._resolver.is_issued_here(PatientId("", name)))
        return "\\".join(sorted(ours.intersection(issuers) - {""}))

    async def stays_inside(self, patient: PatientId) -> bool:
        """Whether a study of this patient would be restricted, or lack a required consent."""
        if await self._restrictions.covering(patient):
            return True
        read = self._context.executor.read
        return self._consents.recorded.is_required and not await read(
            self._consents.recorded.of, patient
        )

    # ------------------------------------------------------------ import

    async def check(self, rows: Sequence[Decision], issuer: str) -> CheckedDecisions:
        """What would speak against these rows. Changes nothing."""
        return await self._context.executor.read(self._check, rows, issuer)

    def _check(self, rows: Sequence[Decision], issuer: str) -> CheckedDecisions:
        faults = self._faults(rows, issuer, is_named=True)
        named = list(map(_numbers, rows))
        numbers = {number for numbers in named for number in numbers}
        absent = numbers - self._with_studies(numbers)
        sought = {original: number for number in absent for original in possible_originals(number)}
        originals = {sought[original]: original for original in self._with_studies(sought)}
        valid = [row for row, fault in zip(rows, faults, strict=True) if fault is None]
        return CheckedDecisions(
            [str(fault) if isinstance(fault, OtherPerson) else "" for fault in faults],
            [
                next(
                    (
                        originals[number]
                        for number in numbers
                        if number in originals and not row.study_uid
                    ),
                    "",
                )
                for row, numbers in zip(rows, named, strict=True)
            ],
            [[number for number in numbers if number in absent] for numbers in named],
            self._growth(valid, issuer),
        )

    def _with_studies(self, numbers: Collection[str]) -> set[str]:
        return (
            {study.patient.number for study in self._resolver.owned(numbers)} if numbers else set()
        )

    def _growth(self, rows: Sequence[Decision], issuer: str) -> dict[str, Growth]:
        """What these rows would add to each list that has a limit."""
        found = {}
        for name, kinds, limit in (
            ("restricted patients", OBJECTIONS[:2], limits.MAX_RESTRICTED_PATIENTS),
            ("opt-outs", OBJECTIONS[2:], limits.MAX_OPT_OUTS),
        ):
            old = {entry.patient for entry in self._part(kinds[0]).entries()}
            new = {
                patient
                for row in rows
                if row.decision in kinds
                for patient in self._ids(row, issuer)
            } - old
            found[name] = Growth(len(old), limit, sorted(map(str, new)))
        pairs = (self._pair(row, issuer) for row in rows if row.decision in OF_PAIRS)
        keys = {
            repr(sorted(map(repr, pair))) for pair in pairs if self._links.between(*pair) is None
        }
        count = len(self._links.all()) + len(self._links.rejected())
        found["links and rejected matches"] = Growth(count, limits.MAX_PATIENT_LINKS, sorted(keys))
        return found

    async def take_over(
        self, rows: Sequence[Decision], issuer: str, *, is_named: bool
    ) -> list[str]:
        """Apply rows; this can be repeated. Returns for each row why it was not applied, or "".

        `issuer` is the one that the imported images get if they name none. `is_named` says that a
        user has named the table itself. Legal holds must be applied after their studies are
        imported, and all other rows before.

        Raises:
            LocalFault: a row is incomplete, or there would be too many objections.
        """
        read = self._context.executor.read
        consents = list[Consent]()
        faults = await read(partial(self._faults, rows, issuer, is_named=is_named))
        valid = [row for row, fault in zip(rows, faults, strict=True) if fault is None]
        # Objections go first, because the consents below depend on them.
        for kind in OBJECTIONS:
            ids = {
                patient
                for row in valid
                if row.decision is kind
                for patient in self._ids(row, issuer)
            }
            if new := ids - self._listed(kind):
                await self._part(kind).add(new, is_withdrawal=kind is Kind.WITHDRAWAL)
        objected = self._consents.objected()
        pairs = dict[int, NewDecision]()
        for at, row in enumerate(rows):
            if faults[at] is not None:
                continue
            try:
                if row.decision is Kind.CONSENT:
                    consents += await read(self._consents_of, row, issuer, objected)
                elif row.decision in OF_PAIRS:
                    by = row.by or acting_user().name
                    same = row.decision is Kind.LINK
                    pairs[at] = NewDecision(*self._pair(row, issuer), by, same)
                elif row.decision in OF_STUDIES:
                    await self._keep_study(row)
            except LocalFault as fault:
                faults[at] = fault
        refusals = await self._matches.add_decisions(list(pairs.values())) if pairs else []
        for at, refusal in zip(pairs, refusals, strict=True):
            faults[at] = refusal
        await self._consents.adopt(consents, ())
        for consent in consents:
            self._audit.note(Event.CHANGED, patient=consent.patient, detail="consent taken over")
        return [str(fault or "") for fault in faults]

    def _part(self, kind: Kind) -> Objections:
        return self._opt_outs if kind is Kind.OPT_OUT else self._restrictions

    def _listed(self, kind: Kind) -> set[PatientId]:
        entries = self._part(kind).entries()
        return {
            entry.patient for entry in entries if kind is Kind.WITHDRAWAL or not entry.is_withdrawal
        }

    def _ids(self, row: Decision, issuer: str) -> set[PatientId]:
        """The IDs that the patient's images have here: some files may name their issuer."""
        issuers = {row.issuer or issuer, _issuer_here(row, row.issuer, issuer)}
        ids = {self._resolver.shortened(PatientId(row.patient_id, name)) for name in issuers}
        of_any = {PatientId(row.patient_id, "")}  # an objection without an issuer covers all
        return of_any if row.decision in OBJECTIONS and of_any <= ids else ids

    def _pair(self, row: Decision, issuer: str) -> tuple[StudyPatient, StudyPatient]:
        issuer = issuer or self._context.config.config.issuer
        return StudyPatient(
            row.patient_id, _issuer_here(row, row.issuer, issuer), row.patient_name,
            self._born(row.birth_date), row.study_uid,
        ), StudyPatient(
            row.other_patient_id, _issuer_here(row, row.other_issuer, issuer),
            row.other_patient_name, self._born(row.other_birth_date), row.other_study_uid,
        )  # fmt: skip

    def _today(self) -> date:
        return datetime.fromtimestamp(self._context.clock.wall_s(), UTC).astimezone().date()

    def _born(self, cell: str) -> str:
        """A birth date as a DA value. A cell that does not mean exactly one day stays as it is."""
        days = birth_days(cell, self._today())
        return f"{days[0]:%Y%m%d}" if len(days) == 1 else cell

    def _faults(
        self, rows: Sequence[Decision], issuer: str, *, is_named: bool
    ) -> list[LocalFault | None]:
        """For each row, the reason to doubt its patient, if any. Rows that change nothing pass."""
        listed = {kind: self._listed(kind) for kind in OBJECTIONS}
        faults = []
        for row in rows:
            row.check()
            kind = row.decision
            ids = self._ids(row, issuer)
            if kind in OBJECTIONS:
                ids -= listed[kind]
            elif kind is Kind.CONSENT:
                ids = {patient for patient in ids if not self._consents.recorded.of(patient)}
            elif not (kind is Kind.NO_CONSENT and self._gets_own_consent(row)):
                ids = set()
            name = row.patient_name
            born = self._born(row.birth_date)
            patients = [
                StudyPatient(patient.number, patient.issuer, name, born) for patient in sorted(ids)
            ]
            if kind in OF_PAIRS and self._links.between(*(pair := self._pair(row, issuer))) is None:
                patients = list(pair)
            found = [self._fault(row, patient, is_named=is_named) for patient in patients]
            faults.append(next(filter(None, found), None))
        return faults

    def _gets_own_consent(self, row: Decision) -> bool:
        """Whether this clinic's consent for the row's Patient ID will decide about its study."""
        is_absent = self._context.archive.absent_studies([row.study_uid])
        return bool(row.patient_id and self._consents.recorded.is_required and is_absent)

    def _fault(self, row: Decision, patient: StudyPatient, *, is_named: bool) -> LocalFault | None:
        """Why a row must not be applied to a patient; None if it may be."""
        short = self._resolver.shortened
        # An objection without an issuer covers the Patient ID of every issuer.
        covers_all_issuers = row.decision in OBJECTIONS and not patient.issuer
        studies = {
            study.study_uid
            for study in self._resolver.owned({patient.number} - {""})
            if short(study.patient) == short(patient.patient_id) or covers_all_issuers
        }
        found = self._context.archive.study_patients(studies or {patient.study_uid})
        records = chain.from_iterable(study.records for study in found.values())
        here = [person for person in map(patient_in, records) if person.number == patient.number]
        is_described = patient.patient_name or patient.birth_date or row.study_uid
        if is_described and (doubt := self._doubt(patient, here)):
            return doubt
        only_keeps_inside = is_described and row.decision in (*OBJECTIONS, Kind.NO_CONSENT)
        if (studies or here) and not (is_named or only_keeps_inside):
            return LocalFault("This clinic already has studies with that Patient ID.", BY_NAME)
        if row.decision is Kind.CONSENT and not (is_named or row.study_uid):
            return LocalFault("The export has no study with that Patient ID.", BY_NAME)
        return None

    def _doubt(self, patient: StudyPatient, here: Sequence[StudyPatient]) -> OtherPerson | None:
        """Why a row's patient may not be the person who has that Patient ID `here`, if so.

        An ambiguous birth date confirms nobody, but contradicts if each of its meanings does.
        """

        def is_confirmed(born: str) -> bool:
            described = replace(patient, birth_date=born)
            return all(
                compare(person, described, Ids.ONE_ISSUER).is_id_confirmed for person in here
            )

        meanings = [f"{day:%Y%m%d}" for day in birth_days(patient.birth_date, self._today())]
        if not meanings or any(map(is_confirmed, meanings)):
            if is_confirmed(patient.birth_date):
                return None
            try:
                read_birth_date(patient.birth_date, self._today())
            except LocalFault as unclear:
                what = f"The name does not confirm Patient ID {patient.number}. {unclear.what}"
                return OtherPerson(what, unclear.mend)
        return OtherPerson(
            f"At this clinic, Patient ID {patient.number} has a different name and birth date.",
            "Import the patients of another clinic with --issuer NAME. If it is the same "
            "person, correct patient_name and birth_date in the table.",
        )

    def _consents_of(self, row: Decision, issuer: str, objected: Collection[str]) -> list[Consent]:
        day = self._consents.checked_day(row.date)
        new = [
            patient for patient in self._ids(row, issuer) if not self._consents.recorded.of(patient)
        ]
        if new and row.patient_id in objected:
            raise LocalFault(
                "A patient with this ID is or was restricted here.",
                "If the consent is newer, record it with `meshpacs patient consent`.",
            )
        by = row.by or acting_user().name
        now_us = self._context.clock.wall()
        return [Consent(patient, by, now_us, day) for patient in sorted(new)]

    async def _keep_study(self, row: Decision) -> None:
        uid = row.study_uid
        executor = self._context.executor
        if row.decision is Kind.HOLD:
            if not self._holds.is_held(uid):
                await self._holds.hold(uid, row.reason or "taken over from an export")
            return
        if uid in self._unreleased or (
            row.decision is Kind.NO_CONSENT and self._consents.recorded.is_required
        ):
            return
        if not await executor.read(executor.archive.absent_studies, [uid]):
            raise LocalFault(
                "The study is already here, and is released.",
                "To keep it inside, use `meshpacs restrict PATIENT_ID`.",
            )
        wait = Wait.DECISION if row.decision is Kind.UNDECIDED else None
        await trio.to_thread.run_sync(self._unreleased.add, uid, wait)


def _numbers(row: Decision) -> list[str]:
    """The Patient IDs in a row about patients."""
    return (
        []
        if row.decision in OF_STUDIES
        else list(filter(None, (row.patient_id, row.other_patient_id)))
    )


def _issuer_here(row: Decision, named: str, default: str) -> str:
    return default if not named or named in row.implied_issuers.split("\\") else named


def _day(at_us: Micros) -> str:
    return time.strftime("%Y-%m-%d", time.localtime(at_us // SECOND))
