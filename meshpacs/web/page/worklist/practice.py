"""The view "Practice software": waiting messages and results, and the approval of senders."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.features.practice_software import proposals, waiting
from meshpacs.features.practice_software.hl7 import departments
from meshpacs.features.practice_software.hl7.department_store import Decision, DepartmentStore
from meshpacs.features.practice_software.hl7.report_studies import is_of_patient
from meshpacs.features.practice_software.hl7.server import is_listed
from meshpacs.features.practice_software.model.results import ResultState, ResultView
from meshpacs.features.practice_software.results.own_study import own_study
from meshpacs.features.practice_software.studies import own_studies_with
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.corrections.wording import entry_findings
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.worklist.announced_changes import Proposal
from meshpacs.node.worklist.refused_messages import RefusedMessage
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.study_rows import StudyRow, study_row
from meshpacs.web.page.view_base import Effect, Views, done, get, is_from_todo, post
from meshpacs.web.users import UserRole

SHOWN = 100
"""Refused messages that are shown, the oldest first, and as many proposals and results."""

CHOICES = 6
"""The newest studies of its patient that are offered for a report. The command takes any."""


class _RefusedRow(NamedTuple):
    message: RefusedMessage
    choices: list[StudyRow]
    of_others: list[StudyRow]
    """The studies with the report's number but other patient data, which may be mistyped."""


def senders(node: WholeNode) -> Mapping[str, object]:
    """The values of `practice_senders.html`: each recent sender, and whether it is listed now."""
    hosts = node.context.config.config.hl7_hosts
    recent = node.practice_software.hl7_senders.all()
    return {"senders": [(sender, is_listed(sender.host, hosts)) for sender in recent]}


async def practice_rows(
    node: WholeNode,
    proposed: Sequence[Proposal],
    refused: Sequence[RefusedMessage],
    results: Sequence[ResultView],
) -> dict[str, object]:
    """The values of `practice_lists.html`: the first items of each kind, with their studies."""
    return {
        "proposals": [
            (proposal, await _studies_of(node, proposal)) for proposal in proposed[:SHOWN]
        ],
        "refused": [await _refused_row(node, message) for message in refused[:SHOWN]],
        "results": [
            (result, await own_study(node.context, result.study_uid)) for result in results[:SHOWN]
        ],
        "further": len(proposed[SHOWN:]) + len(refused[SHOWN:]) + len(results[SHOWN:]),
        "proposed_changes": partial(_proposed_changes, proposed),
        "result_states": partial(_result_states, results),
    }


def _proposed_changes(proposed: Sequence[Proposal], names: str) -> list[object]:
    """What a decision about these messages judges.

    A later message can change a proposal under its name. A refused message never changes.
    """
    return [
        (change.kind, change.old, change.old_sex, change.new, change.new_sex, change.study_uids)
        for change in proposed
        if change.name in names.split()
    ]


def _result_states(results: Sequence[ResultView], chosen: str) -> list[object]:
    """What a decision about the result with this id, or about "all", judges."""
    return [
        (result.id, result.state, result.is_held)
        for result in results
        if chosen == result.id or (chosen == "all" and result.state is not ResultState.INCOMPLETE)
    ]


async def _studies_of(node: WholeNode, proposal: Proposal) -> list[StudyRow]:
    found = await own_studies_with(node, PATIENT_ID, proposal.old.number)
    changed = (study for study in found if study_uid_of(study) in proposal.study_uids)
    return [study_row(node, study, node.names()) for study in changed]


async def _refused_row(node: WholeNode, message: RefusedMessage) -> _RefusedRow:
    of_others = {
        study_uid_of(study): study
        for study in await waiting.studies_named(node, message)
        if not await is_of_patient(node, message.patients, study)
    }
    with_id = await waiting.studies_to_choose(node, message)
    choices = [study for study in with_id if study_uid_of(study) not in of_others]
    names = node.names()
    return _RefusedRow(
        message,
        choices=[study_row(node, study, names) for study in choices[:CHOICES]],
        of_others=[study_row(node, study, names) for study in list(of_others.values())[:CHOICES]],
    )


def _back(request: Request, result: str) -> Response:
    """Return to the list with the form, which then confirms its result."""
    path = "/todo" if is_from_todo(request) else "/practice"
    return done(request, path, f"practice.done_{result}")


class PracticeViews(Views):
    """Shows and handles the messages of practice software, as `meshpacs practice` does."""

    @get("/practice", UserRole.STAFF)
    async def show(self, request: Request, dismissal: Sequence[str] = ()) -> Response:
        """`dismissal` has the findings of a dismissal, if this answers its form."""
        view = await waiting.waiting(self._node, self._node.practice_software.hl7_senders)
        results = await self._node.results.unsent()
        return self._writer.page(
            request,
            "practice.html",
            status=200,
            departments=view.departments,
            ignored=view.ignored,
            refused_hosts=view.refused_hosts,
            findings=dismissal,
            **await practice_rows(self._node, view.proposals, view.refused, results),
        )

    @post("/practice", UserRole.STAFF)
    async def decide(self, request: Request) -> Response:
        """Confirm a proposed change, or retry or dismiss messages.

        The name of the pressed button is the action, and its value names the messages.
        """
        form = await read_form(request)
        names = form.get("confirm") or form.get("retry") or form.get("dismiss", "")
        form.check(_proposed_changes(await self._node.practice_store.changes.proposals(), names))
        if "confirm" in form:
            return _back(request, (await proposals.confirm(self._node, names)).kind)
        if "retry" in form:
            retried = await waiting.retry(self._node, names.split(), form.get("study", ""))
            return _back(request, "refused" if retried.reasons else "applied")
        view = await waiting.dismiss(self._node, names.split(" "))
        if findings := list(entry_findings(view.entries_to_check, view.entries_examined)):
            return await self.show(request, findings)
        return _back(request, "dismissed")

    @post("/practice/department", UserRole.STAFF)
    async def decide_department(self, request: Request) -> Response:
        form = await read_form(request)
        sender, code, decision = (form.get(name, "") for name in ("sender", "code", "decision"))
        old = (await DepartmentStore(self._node.practice_store).decided(sender)).get(code)
        form.check((old.decision, old.modality) if old else (Decision.UNDECIDED, ""))
        modality = form.get("modality", "") if decision == "imaging" else ""
        decided = await departments.decide(
            self._node, code, decision, sender=sender, modality=modality
        )
        return _back(request, "refused" if decided.reasons else "department")

    @post("/practice/results", UserRole.STAFF)
    async def decide_result(self, request: Request) -> Response:
        form = await read_form(request)
        chosen = form.get("result", "")
        form.check(_result_states(await self._node.results.unsent(), chosen))
        await self._node.results.decide(chosen, send="send" in form)
        return _back(request, "queued" if "send" in form else "dismissed")

    @get("/settings/practice/senders", UserRole.ADMINISTRATOR)
    async def recent_senders(self, request: Request) -> Response:
        """The list of recent senders in the settings, which refreshes itself."""
        values = senders(self._node)
        return self._writer.page(request, "practice_senders.html", status=200, **values)

    @post("/settings/practice/approve", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def approve(self, request: Request) -> Response:
        host = (await read_form(request)).get("host", "").partition("%")[0]
        hosts = dict.fromkeys((*self._node.context.config.config.hl7_hosts, host))
        await self._node.change_settings({"hl7.hosts": tuple(hosts)})
        return done(request, "/settings/practice", "practice.done_approved", host=host)
