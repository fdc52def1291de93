"""The view "Scheduled": the modality worklist with its progress and priors, and its form.

A refresh asks other clinics for priors only after a change here, or every ten minutes.
"""

import hashlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import cached_property
from urllib.parse import urlencode

import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import short
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.structs import Frozen, asdict, replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, stripped_text, tag_of
from meshpacs.dataset.person_names import person_name, readable_names
from meshpacs.dicom.ae_registry import read_ae_registry
from meshpacs.dicom.scp.modality_worklist import Worklist
from meshpacs.dicom.scp.worklist_day import (
    PAGE_ROWS,
    Day,
    Examination,
    as_study,
    find_scheduled,
    key_of,
    read_day,
    timelines_of,
)
from meshpacs.dicom.scp.worklist_entries import (
    Entry,
    cancel_entry,
    checked_entry,
    entry_of,
    find_entry,
    save_entry,
)
from meshpacs.dicom.scp.worklist_files import Step
from meshpacs.dicom.scp.worklist_warnings import Warnings, warnings_of
from meshpacs.features.attachments.referrals import find_referrals, move_referrals
from meshpacs.features.practice_software.hl7.department_store import Decision, DepartmentStore
from meshpacs.features.practice_software.model.results import ResultState
from meshpacs.features.prefetch.views import PriorsView
from meshpacs.features.prefetch.worklist import prefetched_priors
from meshpacs.features.reports.report_states import ReportStates
from meshpacs.features.reports.views import ReportState
from meshpacs.node.patients.known_patient import differing_values, known_patient, worklist_warning
from meshpacs.node.patients.patients import InUse
from meshpacs.node.patients.person import patient_in, study_uid_of
from meshpacs.node.patients.timeline import Timeline, omissions
from meshpacs.node.patients.views import Relation, Unsought
from meshpacs.node.restrictions.views import ConsentView
from meshpacs.node.worklist.mpps_status import State
from meshpacs.node.worklist.performed_steps import PerformedView
from meshpacs.query.query import Query
from meshpacs.typed.modalities import MODALITIES, unusual_modality
from meshpacs.web.page.forms import Doubt, Form, day_in, read_form
from meshpacs.web.page.match_decisions import after_rejection, decision_in
from meshpacs.web.page.study_rows import (
    Candidate,
    ShownPatient,
    StudyRow,
    candidates,
    shown_patient,
    study_row,
)
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import HEADERS, Effect, Views, caller_of, done, get, post, texts_of
from meshpacs.web.users import UserRole

PRIORS_SHOWN = 3
"""Maximum certain priors that are listed for an entry, and likewise for each possible patient."""

PRIORS_S = 600
"""An open view searches for priors again after this time, even if nothing has changed here."""

DAYS_SHOWN = 7
"""Days with entries, from today on, that are offered."""


class _Row(Frozen, kw_only=True):
    """One examination."""

    entry: Entry
    subject: ShownPatient
    names: tuple[str, ...]
    referrer: str
    name: str
    """Identifies the examination in URLs; empty if it is from a file in the worklist folder."""
    study_uid: str
    """The UID of the examination's study, once that has images; of several, one to read."""
    mixed: list[StudyRow]
    """The examination's studies that have images of two patients."""
    key: str
    """Identifies the examination when a file is attached to it."""
    attached: list[StudyRow]
    certain: list[StudyRow]
    matching: frozenset[str]
    """The UIDs of the priors that are listed as `certain` without a confirmation."""
    possible: list[Candidate]
    similar: list[Candidate]
    rejected: list[Candidate]
    further: int
    """The number of certain priors that are not listed."""
    state: State
    performed: list[PerformedView]
    has_entry: bool
    prefetched: PriorsView | None
    consent: ConsentView | None
    withholding: list[str]
    """The owners that may have priors which they do not show."""
    unsought: Unsought | None
    warnings: Warnings


class ScheduledViews(Views):
    """Lists the worklist, and changes the entries that staff have made."""

    @cached_property
    def _worklist(self) -> Worklist:
        return Worklist.of(self._node.context.home, self._node.context.config.config)

    @get("/scheduled")
    async def show(self, request: Request) -> Response:
        """Show the scheduled steps of one `day`, beginning at index `start`.

        Steps without a date appear on every day. The priors are searched at all clinics, so an open
        view gets no content while its digest `seen` is the present one.
        """
        today = f"{datetime.now(UTC).astimezone():%Y%m%d}"
        asked = request.query_params
        day = day_in(asked.get("day", "")).replace("-", "") or today
        start = _start_in(asked)
        found = await read_day(self._worklist, self._node.performed_steps, day)
        seen = await self._digest(day, today, found)
        if asked.get("seen") == seen:
            return Response(None, 204, HEADERS)
        of_day = found.examinations
        counts = found.counts
        names = self._node.names()
        shown = of_day[start : start + PAGE_ROWS]
        reports = await ReportStates.read(self._node, self._node.reports)
        await self._node.prefetch.catch_up()
        timelines = await timelines_of(shown, self._node)
        states = await reports.shown(
            [match for timeline in timelines for match, _ in timeline.studies],
            {node: absence for timeline in timelines for node, absence in timeline.absent.items()},
        )
        scheduled = await self._node.patients.scheduled()
        offered = {today, day, *sorted(day for day in counts if day > today)[: DAYS_SHOWN - 1]}
        return self._writer.page(
            request,
            "scheduled.html",
            today=today,
            refresh=urlencode({"day": asked.get("day", ""), "start": start, "seen": seen}),
            states=states,
            day=day,
            days=[(day, counts[day] + counts[""]) for day in sorted(offered)],
            rows=[await self._row(*pair, states) for pair in zip(shown, timelines, strict=True)],
            previous=max(0, start - PAGE_ROWS) if start else None,
            following=start + PAGE_ROWS if start + PAGE_ROWS < len(of_day) else None,
            missing=sorted(
                {names.get(n) or short(n) for timeline in timelines for n in timeline.uncovered}
            ),
            omitted=omissions(*timelines),
            unusable=found.unusable,
            messages=await self._node.practice_store.count_waiting()
            + len(await self._node.results.outbox.in_state(ResultState.REFUSED)),
            undecided=[
                department.code
                for department in await DepartmentStore(self._node.practice_store).all()
                if department.kept and department.decision is Decision.UNDECIDED
            ],
            id_warning=lambda entry: worklist_warning(entry.patient, scheduled),
            iso_day=_iso_day,
            first_row=start,
            priors_shown=PRIORS_SHOWN,
            has_issuer=bool(self._node.patients.own_issuer),
        )

    async def _digest(self, day: str, today: str, found: Day) -> str:
        """A digest of all that this node knows of a day by itself. It also changes with time.

        Today's studies count for every day, since a referral has the date on which it is attached.
        """
        context = self._node.context
        returned = STUDY_INSTANCE_UID, tag_of("NumberOfStudyRelatedSeries")
        query = Query(Level.STUDY, ((tag_of("StudyDate"), (day, today)),), returned)
        studies = await context.executor.read(context.archive.search, query)
        series = [row.record for row in studies.rows]
        state = day, found, series, context.revision.now(), context.clock.wall_s() // PRIORS_S
        return hashlib.sha256(repr(state).encode()).hexdigest()[:24]

    async def _row(
        self, examination: Examination, timeline: Timeline, states: Mapping[str, ReportState]
    ) -> _Row:
        step = examination.step
        progress = examination.progress
        entry = entry_of(step)
        names = self._node.names()
        all_own, attached, certain = examination.studies(self._node, timeline)
        is_done = {uid: states.get(uid) in (ReportState.REPORTED, None) for uid in all_own}
        own = min(all_own, key=is_done.__getitem__, default="")
        prefetched = prefetched_priors(self._node.prefetch, examination, own)
        selected = prefetched.studies if prefetched else ()
        certain.sort(key=lambda match: study_uid_of(match) not in selected)
        shown = max(PRIORS_SHOWN, len(selected))
        return _Row(
            entry=entry,
            subject=shown_patient(timeline.person.study),
            names=readable_names(entry.patient_name),
            referrer=person_name(entry.referrer),
            name=step.file.stem if step.file.parent == self._worklist.entries_folder else "",
            study_uid=own,
            mixed=[
                study_row(self._node, match, names)
                for match in timeline.of(Relation.SAME)
                if study_uid_of(match) in all_own and self._node.patients.is_mixed(match.patients)
            ],
            key=key_of(step),
            attached=[study_row(self._node, match, names) for match in attached],
            certain=[study_row(self._node, match, names) for match in certain[:shown]],
            matching=timeline.matching,
            possible=candidates(self._node, timeline, Relation.POSSIBLE),
            similar=candidates(self._node, timeline, Relation.SIMILAR),
            rejected=candidates(self._node, timeline, Relation.REJECTED),
            further=len(certain[shown:]),
            state=progress.state,
            performed=[await self._node.performed_steps.view(step) for step in progress.steps],
            has_entry=examination.has_entry,
            prefetched=prefetched,
            consent=await self._node.consents.if_required(timeline.person.patient.patient_id),
            withholding=sorted(map(self._node.context.name_of, timeline.withholding)),
            unsought=timeline.unsought,
            warnings=warnings_of(step),
        )

    @post("/scheduled/{entry}/match", UserRole.STAFF)
    async def decide(self, request: Request) -> Response:
        """Confirm or reject a possible prior, or undo a rejection; return to the entry's row."""
        key = request.path_params["entry"]
        asked = request.query_params
        form = await read_form(request)
        step = await find_scheduled(self._node, key)
        study = as_study(step, self._node)
        by = caller_of(request).name
        day = day_in(asked.get("day", ""))
        back = f"/scheduled?day={day}&start={_start_in(asked)}#{key_of(step)}"
        if "undo" in form:
            await self._node.match_decisions.undo_rejection(study, form["undo"], by)
        else:
            person = self._node.patients.scheduled_person(study)
            other, same = await decision_in(form, self._node.patients, person)
            await self._node.match_decisions.decide_scheduled(study, other, by, same=same)
            if not same:
                rejected = await self._node.patients.person_of(other)
                patients = patient_in(study.record), rejected.patient
                return await after_rejection(self._writer, request, patients, back)
        return done(request, back, "scheduled.undone" if "undo" in form else "scheduled.linked")

    # ------------------------------------------------------------ the form

    @get("/scheduled/{entry}", UserRole.STAFF)
    async def form(self, request: Request) -> Response:
        """The form of an entry. A `new` one may be for a `day`, or for the patient of a `study`."""
        name = request.path_params["entry"]
        asked = request.query_params
        if name != "new":
            step = await trio.to_thread.run_sync(find_entry, self._node.context.home, name)
            return await self._form(request, entry_of(step))
        now = datetime.now(UTC).astimezone()
        entry = Entry(date=day_in(asked.get("day", "")) or f"{now:%Y%m%d}", time=f"{now:%H%M}")
        if "study" in asked:
            person = await self._node.patients.person_of(asked["study"])
            patient = person.patient
            own = self._node.patients.own_issuer
            # Another clinic's Patient ID may be somebody else's here.
            number = next(
                (
                    patient_id.number
                    for patient_id in person.numbers
                    if own and patient_id.issuer == own
                ),
                "",
            )
            entry = replace(
                entry,
                patient_name=patient.patient_name,
                patient_id=number,
                birth_date=patient.birth_date,
                sex=stripped_text(person.study.record, tag_of("PatientSex")),
            )
        return await self._form(request, entry)

    @post("/scheduled/{entry}", UserRole.STAFF)
    async def save(self, request: Request) -> Response:
        """Add an entry, or change the fields of one that the user has changed."""
        form = await read_form(request)
        home = self._node.context.home
        name = request.path_params["entry"]
        old = "" if name == "new" else name
        step = await trio.to_thread.run_sync(find_entry, home, old) if old else None
        stored = entry_of(step) if step else None
        if stored:
            typed = _changed_by(form, stored, texts_of(request))
        else:
            typed = Entry(**_values_in(form))
        entry = checked_entry(typed, datetime.now(UTC).astimezone(), stored)
        usual = {stored and stored.modality, *await self._node.finder.modalities()}
        is_meant = "unusual" in form or entry.modality in usual
        if not is_meant and (warning := unusual_modality(entry.modality)):
            raise Doubt(warning, "unusual")
        is_same = stored and (stored.patient, stored.accession) == (entry.patient, entry.accession)
        if "anyway" not in form and not is_same:
            await self._check_patient(entry, step, texts_of(request))
        if "consent" in form:  # first, as sending the form again repeats it without harm
            await self._node.consents.give(entry.patient_id)
        entry = await trio.to_thread.run_sync(save_entry, home, typed, old)
        if stored:
            step = await trio.to_thread.run_sync(find_entry, home, old)
            await move_referrals(self._node, stored, step)
        return done(request, f"/scheduled?day={_iso_day(entry.date)}", "scheduled.saved")

    async def _check_patient(self, entry: Entry, old: Step | None, texts: Texts) -> None:
        """Raise `Doubt` if the archive or another entry contradicts an entry's patient."""
        former = entry_of(old).patient if old else None
        try:
            await self._node.patients.check_unused(
                entry.patient, entry.accession, in_worklist=True, replaced=former
            )
        except InUse as in_use:
            warning = in_use.what
        else:
            known = await differing_values(self._node.patients, entry.patient)
            name, day = person_name(known.patient_name), texts.day(known.birth_date)
            warning = joined(
                name and phrase("The archive has the name {name} for this Patient ID.", name=name),
                day
                and phrase("The archive has the birth date {day} for this Patient ID.", day=day),
            )
        if not warning:
            return
        remedy = phrase("Nothing was saved. Correct the entry, or confirm it above.")
        if old and await find_referrals(self._node, old, entry_of(old).patient):
            follows = phrase(
                "The referral of this examination follows it to this patient. If it belongs to "
                "the former one, schedule a new examination instead."
            )
            remedy = joined(remedy, follows)
        raise Doubt(LocalFault(warning, remedy), "anyway")

    @post("/scheduled/new/patient", UserRole.STAFF, Effect.READS)
    async def look_up(self, request: Request) -> Response:
        """The form's values for a Patient ID. It is posted, to keep the ID out of addresses."""
        form = await read_form(request)
        texts = texts_of(request)
        known = await known_patient(self._node.patients, form.get("patient_id", "").strip())
        family, _, given = known.patient_name.partition("^")
        fields = {
            "family": family,
            "given": given.rstrip("^"),
            "birth_date": _iso_day(known.birth_date),
            "sex": known.sex,
        }
        parts = person_name(known.patient_name), texts.day(known.birth_date)
        patient = " · ".join(filter(None, parts))
        note = texts("scheduled.known", patient=patient) if patient else ""
        return JSONResponse({"fields": fields, "note": note}, headers=HEADERS)

    @post("/scheduled/{entry}/cancel", UserRole.STAFF)
    async def cancel(self, request: Request) -> Response:
        name = request.path_params["entry"]
        home = self._node.context.home
        form = await read_form(request)
        form.check(entry_of(await trio.to_thread.run_sync(find_entry, home, name)))
        entry = await trio.to_thread.run_sync(cancel_entry, home, name)
        return done(request, f"/scheduled?day={_iso_day(entry.date)}", "scheduled.cancelled")

    async def _form(self, request: Request, entry: Entry) -> Response:
        usual = sorted(await self._node.finder.modalities())
        return self._writer.page(
            request,
            "scheduled_entry.html",
            name=request.path_params["entry"],
            fields=_fields_of(entry, texts_of(request)),
            modalities=list(dict.fromkeys((*usual, *MODALITIES))),
            stations=await trio.to_thread.run_sync(self._stations),
            asks_consent=self._node.consents.recorded.is_required,
        )

    def _stations(self) -> Sequence[str]:
        with suppress(LocalFault):  # the view "Mesh" lists the error in the file
            aes = read_ae_registry(self._node.context.home.ae_registry_file)
            return sorted({ae.title for ae in aes if "worklist" in ae.services})
        return ()


def _fields_of(entry: Entry, texts: Texts) -> dict[str, str]:
    """The texts with which the form shows an entry."""
    family, _, given = entry.patient_name.partition("^")
    return asdict(entry) | {
        "family": family,
        "given": given,
        "birth_date": _iso_day(entry.birth_date),
        "date": _iso_day(entry.date),
        "time": texts.clock(entry.time),
        "referrer": entry.referrer.replace("^", ", ", 1),
    }


def _values_in(fields: Mapping[str, str]) -> dict[str, str]:
    """The typed values by their names in `Entry`. The form has no issuer."""
    name = f"{fields.get('family', '').strip()}^{fields.get('given', '').strip()}"
    values = {key: fields.get(key, "") for key in Entry.__struct_fields__ if key != "issuer"}
    return values | {"patient_name": name}


def _changed_by(form: Form, stored: Entry, texts: Texts) -> Entry:
    """An entry with the user's changes. Other values stay exact, such as a time's seconds."""
    form.check(stored.patient_id)  # else one patient's order would go to another
    present = _fields_of(stored, texts)
    fields = form.merged(present)
    typed = _values_in(fields).items() - _values_in(present).items()
    entry = replace(stored, **dict(typed))
    return entry if entry.patient_id == stored.patient_id else replace(entry, issuer="")


def _start_in(asked: Mapping[str, str]) -> int:
    return int(asked["start"][:6]) if asked.get("start", "").isdecimal() else 0


def _iso_day(day: str) -> str:
    """Convert a DICOM date to YYYY-MM-DD, the format of form fields and addresses."""
    return f"{day[:4]}-{day[4:6]}-{day[6:]}" if len(day) == 8 and day.isdecimal() else day
