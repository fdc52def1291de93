"""Shows "To do" and its count, and settles the items that have no other view."""

from math import inf

import trio
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID
from meshpacs.dataset.person_names import readable_names
from meshpacs.features.practice_software.hl7.departments import departments
from meshpacs.features.practice_software.studies import studies_with
from meshpacs.node.audit.messages import Event
from meshpacs.web.page.forms import choice, read_form
from meshpacs.web.page.study_rows import StudyRow, study_row
from meshpacs.web.page.todo.conflicts import conflict_details
from meshpacs.web.page.todo.items import Items, items_for
from meshpacs.web.page.view_base import (
    HEADERS,
    Effect,
    PageWriter,
    Views,
    caller_of,
    done,
    get,
    post,
)
from meshpacs.web.page.worklist.practice import SHOWN, practice_rows
from meshpacs.web.users import UserRole

COUNT_S = 15.0
"""Seconds for which all browsers share a count. Showing the list counts anew."""


class ToDoViews(Views):
    """The forms of most rows go to the views of their features, which then return here."""

    def __init__(self, writer: PageWriter) -> None:
        super().__init__(writer)
        self._counted_s: dict[UserRole, float] = {}

    @get("/todo", UserRole.STAFF)
    async def show(self, request: Request) -> Response:
        node = self._node
        items = await self._collect(caller_of(request).role)
        versions = await node.corrections.studies() if items.conflicts else ()
        conflicts = [
            version for version in versions if version.study_uid in items.conflicts[:SHOWN]
        ]
        return self._writer.page(
            request,
            "todo.html",
            status=200,
            items=items,
            shown=SHOWN,
            rows=await self._study_rows(items),
            conflicts=conflicts,
            **await conflict_details(node, request, conflicts),
            departments=[row for row in await departments(node.practice_store) if row.waiting],
            to_todo="?todo",
            readable_names=readable_names,
            **await practice_rows(node, items.proposals, items.refused, items.results),
        )

    @get("/todo/count", UserRole.STAFF)
    async def count(self, request: Request) -> Response:
        """The count in the top bar, which a page asks for after it has loaded."""
        role = caller_of(request).role
        counts = self._writer.todo_counts
        if trio.current_time() - self._counted_s.get(role, -inf) > COUNT_S:
            await self._collect(role)
        return HTMLResponse(str(counts[role] or ""), headers=HEADERS)

    async def _collect(self, role: UserRole) -> Items:
        items = await items_for(self._node, role)
        self._writer.todo_counts[role] = items.count
        self._counted_s[role] = trio.current_time()
        return items

    async def _study_rows(self, items: Items) -> dict[str, list[StudyRow]]:
        """For each study that a shown item names, one row for each of its patients."""
        names = self._node.names()
        doubts = items.doubts
        lists = doubts.mixed, doubts.changed, doubts.shared_ids, doubts.backlog, doubts.with_order
        uids = {
            *(uid for some in lists for doubt in some[:SHOWN] for uid in doubt.study_uids),
            *(dispute.study_uid for dispute in items.disputes[:SHOWN]),
            *(rejection.study_uid for rejection in items.rejections[:SHOWN]),
            *(erasure.study_uid for erasure in items.repairs[:SHOWN]),
            *(study.study_uid for _, study in items.forwarding[:SHOWN]),
        }
        rows = {}
        for uid in uids:
            matches = await studies_with(self._node, STUDY_INSTANCE_UID, uid)
            rows[uid] = [study_row(self._node, match, names) for match in matches]
        return rows

    @post("/todo/dismiss/{key}", UserRole.STAFF, Effect.ADDS)
    async def dismiss(self, request: Request) -> Response:
        """Add a dismissal. Its key is a digest of the item, so it fits none that has changed."""
        node = self._node
        items = await items_for(node, caller_of(request).role)
        if not (doubts := items.dismissed_by(request.path_params["key"])):
            raise LocalFault(
                "This item has changed, or somebody has settled it.", "Look at To do again."
            )
        await node.corrections.dismissals.add(doubt.key for doubt in doubts)
        is_repair = any(erasure.id == doubts[0].key for erasure in items.repairs)
        detail = f"dismissed {'a possible repair' if is_repair else 'a doubt about the patient'}"
        for uid in sorted({uid for doubt in doubts for uid in doubt.study_uids}):
            node.audit.note(Event.CHANGED, uid, detail=detail)
        return done(request, "/todo", "todo.done_dismiss")

    @post("/todo/rejections/{note}", UserRole.ADMINISTRATOR)
    async def decide_rejection(self, request: Request) -> Response:
        form = await read_form(request)
        notes = self._node.rejections
        decisions = {"accept": notes.accept, "dismiss": notes.dismiss}
        decide = choice(decisions.__getitem__, form.get("decision", ""))
        note_uid = request.path_params["note"]
        form.check(any(note.note_uid == note_uid and note.why for note in notes.all()))
        await decide(note_uid)
        return done(request, "/todo", f"todo.done_{form['decision']}")

    @post("/todo/forwarding/{rule}/{study}", UserRole.ADMINISTRATOR)
    async def decide_forwarding(self, request: Request) -> Response:
        form = await read_form(request)
        forwarding = self._node.forwarding
        decisions = {"retry": forwarding.retry, "dismiss": forwarding.dismiss}
        decide = choice(decisions.__getitem__, form.get("decision", ""))
        item = request.path_params["rule"], request.path_params["study"]
        form.check(
            item in [(rule, study.study_uid) for rule, study in await forwarding.undecided()]
        )
        await decide(*item)
        return done(request, "/todo", f"todo.done_{form['decision']}")
