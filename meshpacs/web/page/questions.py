"""The views "Questions" and "Send to a clinic"."""

import secrets
from contextlib import suppress
from functools import partial

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_QUESTION_CHARACTERS
from meshpacs.dataset.attributes import Level
from meshpacs.dataset.dicom_json import readable
from meshpacs.features.questions.views import QuestionView
from meshpacs.node.patients.person import study_uid_of
from meshpacs.query.query import Query
from meshpacs.web.page.forms import choice, read_form
from meshpacs.web.page.view_base import HEADERS, Effect, Views, done, get, post, texts_of
from meshpacs.web.page.viewer.report_html import report_html
from meshpacs.web.users import UserRole


class QuestionViews(Views):
    """Lets staff send and answer questions, as `meshpacs question` does."""

    @get("/questions", UserRole.STAFF)
    async def inbox(self, request: Request) -> Response:
        """Received and sent questions. With `part`, only the list, which refreshes itself."""
        offset = choice(int, request.query_params.get("offset", "0"))
        template = "question_list.html" if "part" in request.query_params else "questions.html"
        found = await self._node.questions.page(offset)
        return self._writer.page(request, template, found=found, offset=offset)

    @get("/questions/count", UserRole.STAFF)
    async def count(self, _request: Request) -> Response:
        """The count of questions that the navigation bar shows."""
        return HTMLResponse(str(self._node.questions.count() or ""), headers=HEADERS)

    @get("/images/{study}/questions", UserRole.STAFF)
    async def beside_images(self, request: Request) -> Response:
        """The questions about a study, a part of the viewer that refreshes itself."""
        found = await self._node.questions.about(request.path_params["study"])
        return self._writer.page(request, "study_questions.html", questions=found)

    @get("/questions/new/{study}", UserRole.STAFF)
    async def form(self, request: Request) -> Response:
        """The form, with the patient's studies in this archive. No other clinic is asked."""
        node = self._node
        study = request.path_params["study"]
        person = await node.patients.person_of(study)
        read = node.context.executor.read
        await read(node.questions.rules.check_study, study)
        query = person.narrowed(Query(Level.STUDY))
        assert query is not None
        found = filter(person.has, (await node.patients.search(query, local_only=True)).matches)
        studies = {study_uid_of(match): readable(match.record) for match in (person.study, *found)}
        return self._writer.page(
            request,
            "question_new.html",
            study=study,
            patient=person.patient,
            studies=sorted(studies.items(), key=lambda item: item[1].get("StudyDate", ""))[::-1],
            receivers=node.questions.clinics(),
            needs_consent=await read(node.questions.rules.without_consent, tuple(studies)),
            fields={"urgency": "routine"},
            key=secrets.token_hex(16),
            longest=MAX_QUESTION_CHARACTERS,
        )

    @post("/questions/new/{study}", UserRole.STAFF, Effect.ADDS)
    async def send(self, request: Request) -> Response:
        form = await read_form(request)
        sent = await self._node.questions.send(
            form.get("to", ""),
            form.filled("study"),
            form.get("text", ""),
            urgent=form.get("urgency") == "urgent",
            consent="consent" in form,
            key=form.get("key", ""),
            doctor=self._doctor(request),
        )
        return done(request, f"/questions/{sent.id}", "questions.done_sent", clinic=sent.clinic)

    @get("/questions/{question}", UserRole.STAFF)
    async def show(self, request: Request) -> Response:
        """Show a question with its answers.

        With `part`, show only the question and its state, which does not open it. `answers` is
        then the number of answers that the view has.
        """
        questions = self._node.questions
        name = request.path_params["question"]
        if "part" in request.query_params:
            question = None
            with suppress(LocalFault):  # the part says that the question has gone
                question = await questions.view(name)
            count = str(len(question.answers)) if question else ""
            has_new_answer = request.query_params.get("answers", count) != count
            return self._writer.page(
                request, "question_state.html", question=question, has_new_answer=has_new_answer
            )
        question = await questions.open(name)
        studies = await questions.reports(name)
        return self._writer.page(
            request,
            "question.html",
            question=question,
            has_new_answer=False,
            progress=_progress(question),
            studies=studies,
            reports={report.uid: report for whole in studies.values() for report in whole.reports},
            own_reports=questions.own_reports(studies.values()),
            report_html=partial(report_html, texts_of(request)),
            fields={},
            longest=MAX_QUESTION_CHARACTERS,
        )

    @post("/questions/{question}", UserRole.STAFF)
    async def reply(self, request: Request) -> Response:
        """Withdraw or decline a question, or add an answer, which replaces none."""
        questions = self._node.questions
        name = request.path_params["question"]
        form = await read_form(request)
        doctor = self._doctor(request)
        if "withdraw" in form or "decline" in form:
            form.check(_progress(await questions.view(name)))
        if "withdraw" in form:
            view = await questions.withdraw(name)
        elif "decline" in form:
            view = await questions.decline(name, form.get("reason", ""), doctor=doctor)
        else:
            text = form.get("text", "")
            view = await questions.answer(name, text, report="report" in form, doctor=doctor)
        result = view.state if view.state in ("withdrawn", "declined") else "answered"
        return done(request, f"/questions/{view.id}", f"questions.done_{result}")

    def _doctor(self, request: Request) -> str:
        """The name by which the user signs reports; empty without that right."""
        user = self._user(request)
        return user.signs_as if user and user.may_report else ""


def _progress(question: QuestionView) -> tuple[bool, int]:
    """What a user who withdraws or declines a question has judged."""
    return question.state == "withdrawn", len(question.answers)
