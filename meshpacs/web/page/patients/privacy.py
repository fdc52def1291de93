"""The views that restrict patients, place legal holds and erase studies, as the commands do."""

from collections.abc import Collection
from contextlib import suppress
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.patient_id import PatientId, parse_patient_id
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import (
    STUDY_INSTANCE_UID,
    Level,
    Record,
    first_text,
    stripped_text,
    tag_of,
)
from meshpacs.dataset.person_names import person_name
from meshpacs.node.corrections.patient_corrections import StudyPart
from meshpacs.node.corrections.series_moves import new_study_for
from meshpacs.node.corrections.wording import move_findings
from meshpacs.node.erasure.reasons import EraseReason, HoldReason
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.patients.timeline import Timeline, find_timeline_here
from meshpacs.node.patients.views import Relation
from meshpacs.node.restrictions.objections import Objections
from meshpacs.query.delivery import is_uid
from meshpacs.query.merge import Match
from meshpacs.query.parser import parse_query
from meshpacs.query.query import Query
from meshpacs.web.page.forms import choice, day_in, read_form
from meshpacs.web.page.patients.patient_correction import check_may_correct, series_labels
from meshpacs.web.page.patients.patients import own_patient_id
from meshpacs.web.page.settings.settings import settings_page
from meshpacs.web.page.view_base import Views, done, get, is_from_todo, post
from meshpacs.web.users import UserRole

SHOWN = 200
"""Maximum entries of each list, the newest ones."""

DESCRIBED = ("PatientName", "PatientBirthDate", "PatientID", "StudyDate", "StudyDescription")


class PrivacyViews(Views):
    """A view for a study, one for its patient, and the lists of all decisions."""

    @get("/settings/privacy", UserRole.ADMINISTRATOR)
    async def lists(self, request: Request) -> Response:
        node = self._node
        restricted = sorted(await node.restrictions.all(), key=lambda view: -view.at_us)
        erasures = await node.erasure_list.erasures()
        return settings_page(
            self._writer,
            request,
            "settings_privacy.html",
            restrictions=restricted,
            opt_outs=await node.collections.status.opt_outs(),
            holds=await node.holds.holds(),
            # Restrictions that apply have a list of their own, or are another clinic's matter.
            erasures=[
                erasure
                for erasure in sorted(
                    erasures, key=lambda row: not (row.returned and row.returned.withheld)
                )
                if not erasure.kept_by or erasure.state == "waiting"
            ],
            shown=SHOWN,
            founder=node.context.is_founder,
        )

    # ------------------------------------------------------------ a patient

    @get("/privacy/patient/{study}", UserRole.ADMINISTRATOR)
    async def patient(self, request: Request) -> Response:
        """Show a patient's restrictions and opt-outs.

        The address identifies the patient by a study, because it must not contain patient data.
        """
        node = self._node
        uid = _study_in(request)
        timeline = await find_timeline_here(node.patients, uid)
        person = timeline.person
        own = await own_patient_id(node, person)
        restrictions = [
            view
            for view in await node.restrictions.all()
            for own_id in filter(None, [own])
            if str(own_id) in view.linked
            or (view.number == own_id.number and view.issuer in ("", own_id.issuer))
        ]
        # Only the timeline has the confirmed studies without a Patient ID.
        found = *(await node.patients.studies(person)).matches, *timeline.of(Relation.SAME)
        uids = list(dict.fromkeys(map(study_uid_of, found)))
        covered = await node.restrictions.preview(own) if own else ()
        studies = await self._described(uid, *uids[:SHOWN])
        return self._writer.page(
            request,
            "privacy_patient.html",
            unconfirmed=await self._unconfirmed(timeline, but=covered),
            also_restricted=await self._under_other_ids(node.restrictions, own),
            also_opted_out=await self._under_other_ids(node.opt_outs, own),
            uid=uid,
            study=studies.get(uid),
            studies=sorted(studies.items(), key=lambda item: item[1]["StudyDate"], reverse=True),
            patient_id=str(own) if own else "",
            restrictions=restrictions,
            opt_outs=await node.collections.status.opt_outs(person.numbers),
        )

    async def _unconfirmed(
        self, timeline: Timeline, but: Collection[str] = ()
    ) -> list[dict[str, str]]:
        """The possible and similar matches that this clinic owns. It cannot decide about others."""
        node = self._node
        return [
            _description(match.record)
            for match in (*timeline.of(Relation.POSSIBLE), *timeline.of(Relation.SIMILAR))[:SHOWN]
            if study_uid_of(match) not in but
            if await node.context.executor.read(node.ownership.owns, study_uid_of(match))
        ]

    async def _under_other_ids(
        self, objections: Objections, patient_id: PatientId | None
    ) -> list[dict[str, str]]:
        """The studies with a linked or corrected ID that a patient's objection would cover."""
        if patient_id is None:
            return []
        archive = self._node.context.archive
        uids = await objections.preview(patient_id)
        studies = await self._node.context.executor.read(archive.study_patients, list(uids))
        records = (record for study in studies.values() for record in study.records)
        described = (_description(record) for record in records)
        return [study for study in described if study["PatientID"].strip() != patient_id.number]

    @post("/privacy/restrict", UserRole.ADMINISTRATOR)
    async def restrict(self, request: Request) -> Response:
        """Restrict a patient or lift the restriction, and show how the other clinics responded."""
        form = await read_form(request)
        restrictions = self._node.restrictions
        patient = form.get("patient", "").strip()
        study = form.get("study", "")
        if "off" in form:
            listed = await restrictions.all()
            since_us = {str(PatientId(view.number, view.issuer)): view.at_us for view in listed}
            form.check(since_us.get(patient))
        elif study:  # the patient's view has named the other IDs
            others = await self._under_other_ids(restrictions, parse_patient_id(patient))
            form.check(sorted({other["PatientID"] for other in others}))
        view = await (restrictions.lift if "off" in form else restrictions.restrict)(patient)
        back = f"/privacy/patient/{quote(study, safe='')}" if study else "/settings/privacy"
        return self._writer.page(request, "restricted.html", view=view, back=back)

    @post("/privacy/consent", UserRole.STAFF)
    async def consent(self, request: Request) -> Response:
        """Record or withdraw a consent.

        The user then returns to the patient of the form's `study`, or to the schedule of its `day`.
        """
        form = await read_form(request)
        consents = self._node.consents
        study = quote(form.get("study", ""), safe="")
        day = day_in(form.get("day", ""))
        back = f"/patients/{study}" if study else f"/scheduled?day={day}"
        patient = form.get("patient", "")
        form.check((await consents.view(parse_patient_id(patient))).consent)
        if "withdraw" in form:
            view = await consents.withdraw(patient)
            return self._writer.page(request, "restricted.html", view=view, back=back)
        await consents.give(patient, form.get("date", ""))
        return done(request, back, "privacy.consent_recorded")

    # ------------------------------------------------------------ a study

    @get("/privacy/study/{study}", UserRole.ADMINISTRATOR)
    async def study(self, request: Request) -> Response:
        node = self._node
        uid = _study_in(request)
        state = await node.study_states.of(uid)
        erasures = await node.erasure_list.erasures(uid)
        return self._writer.page(
            request,
            "privacy_study.html",
            uid=uid,
            study=(await self._described(uid)).get(uid),
            state=state,
            series=await series_labels(node, uid),
            holds=[hold for hold in await node.holds.holds() if hold.study_uid == uid],
            erasures=[erasure for erasure in erasures if not erasure.kept_by],
            founder=node.context.is_founder,
            hold_reasons=list(HoldReason),
            erase_reasons=list(EraseReason),
        )

    @post("/privacy/study/{study}/hold", UserRole.ADMINISTRATOR)
    async def hold(self, request: Request) -> Response:
        form = await read_form(request)
        uid = _study_in(request)
        back = f"/privacy/study/{quote(uid, safe='')}"
        holds = [hold for hold in await self._node.holds.holds() if hold.study_uid == uid]
        if "off" in form:
            form.check(sorted(hold.at_us for hold in holds))
            await self._node.holds.end_hold(uid)
            return done(request, back, "privacy.hold_ended")
        form.check(any(hold.node == self._node.node for hold in holds))
        await self._node.holds.hold(uid, choice(HoldReason, form.get("reason", "")))
        return done(request, back, "privacy.hold_placed")

    @post("/privacy/study/{study}/erase", UserRole.ADMINISTRATOR)
    async def erase(self, request: Request) -> Response:
        """Show the plan. Erase only if the plan that a user has confirmed is still the same."""
        form = await read_form(request)
        uid = _study_in(request)
        series = form.get("series", "").split()
        erasures = self._node.erasures
        study = (await self._described(uid)).get(uid)
        reason = choice(EraseReason, form.get("reason", ""))
        view = await erasures.erase(uid, reason, series=series)
        unconfirmed = []
        if "confirmed" in form:
            form.check((view.instances, view.bytes, view.patients))
            view = await erasures.erase(uid, reason, series=series, confirmed=True)
        elif reason == EraseReason.REQUESTED:
            with suppress(MeshError):  # a mixed or withheld study has no timeline
                unconfirmed = await self._unconfirmed(
                    await find_timeline_here(self._node.patients, uid)
                )
        return self._writer.page(
            request,
            "erase.html",
            uid=uid,
            study=study,
            view=view,
            reason=reason,
            unconfirmed=unconfirmed,
            series=" ".join(series),
        )

    @post("/privacy/study/{study}/move", UserRole.STAFF)
    async def move(self, request: Request) -> Response:
        """Show what a move of a series would do, carry it out, or undo it."""
        form = await read_form(request)
        uid = _study_in(request)
        moves = self._node.moves
        series = form.get("series", "")
        typed = form.get("to_study", "").strip()
        part = StudyPart((series,))
        await check_may_correct(self._node, request, form)
        target = await self._study_named(typed) if typed else new_study_for(uid, part)
        if "undo" in form:
            await moves.undo(uid, part, target, confirmed=True)
            return done(request, f"/privacy/study/{quote(uid, safe='')}", "privacy.moved_back")
        view = await moves.move(uid, part, target, confirmed=False)
        if "confirmed" in form:
            form.check((view.images, view.source_patient, view.target_patient))
            view = await moves.move(uid, part, target, confirmed=True)
        return self._writer.page(
            request,
            "move_series.html",
            uid=uid,
            view=view,
            findings=list(move_findings(view)),
            series=series,
            target=target if typed else "",
            typed=typed,
        )

    async def _study_named(self, text: str) -> str:
        """The UID of the one study in this archive that has this accession number or UID."""
        uids: set[str] = set()
        for tag in (tag_of("AccessionNumber"), STUDY_INSTANCE_UID):
            query = Query(Level.STUDY, ((tag, (text,)),), tuple(sorted({tag, STUDY_INSTANCE_UID})))
            found = (await self._node.finder.find_quickly(query, local_only=True)).matches
            uids |= {
                study_uid_of(match) for match in found if stripped_text(match.record, tag) == text
            }
        if len(uids) != 1:
            raise LocalFault(
                "Studies in this archive with this accession number or UID: {n}.",
                "Type the UID of the right study.",
            ).format(n=len(uids))
        return uids.pop()

    @post("/privacy/erasures", UserRole.ADMINISTRATOR)
    async def decide(self, request: Request) -> Response:
        """Stop or approve an erasure, undo its move, or keep a study that was sent again."""
        form = await read_form(request)
        erasures = self._node.erasures
        erasure_id = form.get("id", "")
        study = form.get("study", "")
        back = f"/privacy/study/{quote(study, safe='')}" if study else "/settings/privacy"
        back = "/todo" if is_from_todo(request) else back
        states = {
            view.id: (view.state, bool(view.returned and view.returned.withheld))
            for view in await self._node.erasure_list.erasures(study)
        }
        form.check(states.get(erasure_id))
        if "keep" in form:
            await erasures.keep(erasure_id)
            return done(request, back, "privacy.kept_returned")
        if "undo_move" in form:
            await self._node.moves.undo_with_erasure(erasure_id)
            return done(request, back, "privacy.moved_back")
        if "approve" in form:
            await erasures.approve(erasure_id)
            return done(request, back, "privacy.approved")
        await erasures.stop(erasure_id)
        return done(request, back, "privacy.stopped")

    async def _described(self, *uids: str) -> dict[str, dict[str, str]]:
        """The attributes by which a user recognises studies, by UID. Erased studies are missing."""
        keys = ["StudyInstanceUID=" + "\\".join(dict.fromkeys(uids)), *DESCRIBED]
        matches: tuple[Match, ...] = ()
        with suppress(MeshError):
            query = replace(parse_query(keys, Level.STUDY), named=())
            matches = (await self._node.finder.find_quickly(query)).matches
        return {study_uid_of(match): _description(match.record) for match in matches}


def _description(record: Record) -> dict[str, str]:
    values = {keyword: first_text(record, tag_of(keyword)) for keyword in DESCRIBED}
    return values | {"PatientName": person_name(values["PatientName"])}


def _study_in(request: Request) -> str:
    uid: str = request.path_params["study"]
    if not is_uid(uid):
        raise LocalFault("The address names no study.", "Open one from the list of studies.")
    return uid
