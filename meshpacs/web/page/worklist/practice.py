"""The view "Practice software": waiting messages and results, and the approval of senders."""

from collections.abc import Mapping, Sequence

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.dataset.person_names import person_name
from meshpacs.features.practice_software import proposals, waiting
from meshpacs.features.practice_software.hl7 import departments
from meshpacs.features.practice_software.hl7.server import is_listed
from meshpacs.features.practice_software.results.own_study import own_study
from meshpacs.features.practice_software.studies import own_studies_with
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.corrections.findings import entry_findings
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.worklist.practice_store import Proposal, RefusedMessage
from meshpacs.web.page.study_rows import StudyRow, study_row
from meshpacs.web.page.view_base import Views, get, post, read_form, redirect
from meshpacs.web.users import UserRole

SHOWN = 100
"""Refused messages that are shown, the oldest first, and as many proposals and results."""

CHOICES = 6
"""The newest studies of its patient that are offered for a report. The command takes any."""


def senders(node: WholeNode) -> Mapping[str, object]:
    """The values of `practice_senders.html`: each recent sender, and whether it is listed now."""
    hosts = node.context.config.config.hl7_hosts
    recent = node.practice_software.hl7_senders.all()
    return {"senders": [(each, is_listed(each.host, hosts)) for each in recent]}


class PracticeViews(Views):
    """Shows and handles the messages of practice software, as `meshpacs practice` does."""

    @get("/practice", UserRole.STAFF)
    async def show(
        self, request: Request, error: LocalFault | None = None, dismissal: Sequence[str] = ()
    ) -> Response:
        view = await waiting.waiting(self._node, self._node.practice_software.hl7_senders)
        results, context = await self._node.results.unsent(), self._node.context
        return self._writer.page(
            request,
            "practice.html",
            refused=[(each, await self._choices(each)) for each in view.refused[:SHOWN]],
            departments=view.departments,
            ignored=view.ignored,
            proposals=[(each, await self._studies_of(each)) for each in view.proposals[:SHOWN]],
            results=[(e, await own_study(context, e.study_uid)) for e in results[:SHOWN]],
            further=len(view.refused[SHOWN:]) + len(view.proposals[SHOWN:]) + len(results[SHOWN:]),
            refused_hosts=view.refused_hosts,
            done="dismissed" if dismissal else request.query_params.get("done"),
            findings=dismissal,
            error=error,
            readable=person_name,
        )

    async def _studies_of(self, proposal: Proposal) -> list[StudyRow]:
        found = await own_studies_with(self._node, PATIENT_ID, proposal.old.number)
        changed = (each for each in found if study_uid_of(each) in proposal.study_uids)
        return [study_row(self._node, each, self._node.names()) for each in changed]

    async def _choices(self, message: RefusedMessage) -> list[StudyRow]:
        found, names = await waiting.studies_to_choose(self._node, message), self._node.names()
        return [study_row(self._node, each, names) for each in found[:CHOICES]]

    @post("/practice", UserRole.STAFF)
    async def decide(self, request: Request) -> Response:
        """Confirm a proposed change, or retry or dismiss messages.

        The name of the pressed button is the action, and its value names the messages.
        """
        form = await read_form(request)
        try:
            if "confirm" in form:
                done = (await proposals.confirm(self._node, form["confirm"])).kind
            elif "retry" in form:
                retried = await waiting.retry(
                    self._node, form["retry"].split(), form.get("study", "")
                )
                done = "refused" if retried.reasons else "applied"
            else:
                view = await waiting.dismiss(self._node, form.get("dismiss", "").split(" "))
                if findings := [*entry_findings(view.entries_to_check, view.entries_examined)]:
                    return await self.show(request, dismissal=findings)
                done = "dismissed"
        except LocalFault as fault:
            return await self.show(request, fault)
        return redirect(request, f"/practice?done={done}")

    @post("/practice/department", UserRole.STAFF)
    async def decide_department(self, request: Request) -> Response:
        form = await read_form(request)
        decision = form.get("decision", "")
        try:
            decided = await departments.decide(
                self._node,
                form.get("code", ""),
                decision,
                sender=form.get("sender"),
                modality=form.get("modality", "") if decision == "imaging" else "",
            )
        except LocalFault as fault:
            return await self.show(request, fault)
        return redirect(request, f"/practice?done={'refused' if decided.reasons else 'applied'}")

    @post("/practice/results", UserRole.STAFF)
    async def decide_result(self, request: Request) -> Response:
        form = await read_form(request)
        try:
            await self._node.results.decide(form.get("result", ""), send="send" in form)
        except LocalFault as fault:
            return await self.show(request, fault)
        return redirect(request, "/practice")

    @get("/settings/practice/senders", UserRole.ADMINISTRATOR)
    async def recent_senders(self, request: Request) -> Response:
        """The list of recent senders in the settings, which refreshes itself."""
        values = senders(self._node)
        return self._writer.page(request, "practice_senders.html", status=200, **values)

    @post("/settings/practice/approve", UserRole.ADMINISTRATOR)
    async def approve(self, request: Request) -> Response:
        host = (await read_form(request)).get("host", "").partition("%")[0]
        hosts = dict.fromkeys((*self._node.context.config.config.hl7_hosts, host))
        await self._node.change_settings({"hl7.hosts": tuple(hosts)})
        return redirect(request, "/settings/practice?done=saved")
