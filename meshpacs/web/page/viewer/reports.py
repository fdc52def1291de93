"""The reports of a study: the panel beside the viewer, its editor, and the printed letter."""

from collections.abc import Collection
from functools import partial
from typing import Annotated, Any

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen, field, replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level
from meshpacs.features.reports.marks import KeyViews, Token, Uid
from meshpacs.features.reports.views import DraftView, KeyImages
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.view_json import to_json
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import Query
from meshpacs.web.page.study_rows import clinic_names, find_owners, find_study, study_row
from meshpacs.web.page.view_base import (
    HEADERS,
    Views,
    get,
    post,
    read_own_json,
    texts_of,
)
from meshpacs.web.page.viewer.images import awaited, check_uid
from meshpacs.web.page.viewer.report_html import for_viewer, report_html
from meshpacs.web.users import UserRole, signer_name

MAX_SERIES = 5_000


class EditorBody(Frozen):
    """The state of an editor; see `DraftView`."""

    id: Token
    editor: Token
    user: str
    text: str
    key_images: KeyImages = ()
    key_views: KeyViews = ()
    seen_images: Annotated[dict[Uid, int], msgspec.Meta(max_length=MAX_SERIES)] = field(
        default_factory=dict
    )
    seen_patient: Annotated[str, msgspec.Meta(max_length=64)] = ""
    awaited: int | None = None
    """The images that the user knows to be announced by MPPS, and missing."""
    revision: int = 0
    seen: tuple[str, ...] = ()
    """The signed reports that the editor's panel shows."""
    seen_drafts: tuple[int, ...] = ()
    """The revisions of the user's drafts that the editor's panel shows."""
    digest: str = ""
    """The `study_digest` of the patient and the images that the viewer shows."""


class ReportViews(Views):
    @get("/images/{study}/reports")
    async def panel(self, request: Request) -> Response:
        """The signed reports as HTML for the panel and the panes, and the user's own drafts."""
        values = await self._values(request)
        user = self._user(request)
        drafts = await self._node.reports.store.drafts(values["study"])
        own = [draft for draft in drafts if user and draft.user == user.name]
        others = sorted({draft.user for draft in drafts if draft not in own})
        final = [r for r in values["reports"] if r.status.is_final and not r.is_withdrawn]
        document = {
            "html": self._writer.write(request, "report_list.html", others=others, **values),
            **for_viewer(texts_of(request), values["included"]),
            "seen": [report.uid for report in values["reports"]],
            "is_reported": bool(final),
            "reported_by": ", ".join(dict.fromkeys(r.signer or r.clinic for r in final)),
            "drafts": to_json(own),
            "signer": user.signs_as if user and user.may_report else "",
        }
        return JSONResponse(document, headers=HEADERS)

    @get("/images/{study}/reports/prior")
    async def of_prior(self, request: Request) -> Response:
        """A study's signed reports as HTML, for the panel of the study that it is compared with."""
        values = await self._values(request)
        owners = clinic_names(self._node, await find_owners(self._node, values["study"]))
        html = self._writer.write(request, "prior_reports.html", owners=owners, **values)
        return JSONResponse({"html": html}, headers=HEADERS)

    @post("/images/{study}/reports/draft", UserRole.STAFF)
    async def save(self, request: Request) -> Response:
        """Store a draft. By `is_new`, an editor notices that it was signed or discarded."""
        draft, _ = await self._read(request)
        earlier = await self._node.reports.store.drafts(draft.study_uid)
        saved = await self._node.reports.save_draft(draft)
        is_new = all(stored.id != draft.id for stored in earlier)
        document = {"id": saved.id, "revision": saved.revision, "is_new": is_new}
        return JSONResponse(document, headers=HEADERS)

    @post("/images/{study}/reports/sign", UserRole.STAFF)
    async def sign(self, request: Request) -> Response:
        """Sign the text that the user sees, and delete its draft."""
        draft, body = await self._read(request)
        await self._check_current(draft, body.seen_drafts)
        if body.awaited is not None and body.awaited < await awaited(self._node, draft.study_uid):
            raise LocalFault(
                "The modality has just announced further images.", "Wait for them, or sign again."
            )
        report = await self._node.reports.sign(
            draft.study_uid,
            draft.text,
            signer=signer_name(self._user(request)),
            key=draft.id,
            key_images=draft.key_images,
            key_views=draft.key_views,
            seen=body.seen,
            digest=body.digest,
        )
        await self._node.reports.save_draft(replace(draft, text="", key_images=(), key_views=()))
        return JSONResponse({"uid": report.uid}, headers=HEADERS)

    @get("/images/{study}/reports/print", UserRole.STAFF)
    async def letter(self, request: Request) -> Response:
        """All reports of a study under the letterhead, so that none lacks its addenda."""
        values = await self._values(request)
        config = self._node.context.config.config
        values["reports"] = [report for report in values["reports"] if not report.is_program_result]
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (values["study"],)),), order=NEWEST_FIRST)
        found = (await self._node.finder.find_quickly(query)).matches
        self._node.patients.refuse_mixed(found)
        self._node.audit.note(Event.EXPORTED, values["study"], detail="printed the report")
        lines = config.reports_letterhead or (config.name,)
        included = replace(
            values["included"], has_late_images=any(report.has_late_images for report in found)
        )
        values["report_html"] = partial(report_html, texts_of(request), included)
        values["awaited"] = await awaited(self._node, values["study"])
        return self._writer.page(request, "report_letter.html", letterhead=lines, **values)

    async def _check_current(self, draft: DraftView, seen: Collection[int]) -> None:
        """Refuse an editor whose draft is gone, or that does not show the user's newest texts."""
        drafts = await self._node.reports.store.drafts(draft.study_uid)
        own = [stored for stored in drafts if stored.user == draft.user]
        is_gone = draft.revision and all(stored.id != draft.id for stored in own)
        elsewhere = {stored.revision for stored in own if stored.editor != draft.editor}
        if is_gone or not elsewhere <= {draft.revision, *seen}:
            raise LocalFault(
                "Your draft was changed in another tab or at another computer. Nothing was signed.",
                "Check the text, and then sign again.",
            )

    async def _read(self, request: Request) -> tuple[DraftView, EditorBody]:
        """Read the draft in a request, and the whole body.

        A user without the right to report is refused.
        """
        signer_name(self._user(request))
        body = await read_own_json(request, EditorBody)
        study = check_uid(request.path_params["study"])
        draft = DraftView(
            body.id, study, body.user, body.text, body.key_images, body.revision, body.editor,
            key_views=body.key_views, seen_images=body.seen_images, seen_patient=body.seen_patient,
        )  # fmt: skip
        return draft, body

    async def _values(self, request: Request) -> dict[str, Any]:
        node = self._node
        study = check_uid(request.path_params["study"])
        included = await node.reports.whole(study)
        found = await find_study(node, study)
        rows = [study_row(node, match, node.names()) for match in found]
        return {
            "study": study,
            "rows": rows,
            "reports": included.reports,
            "included": included,
            "report_html": partial(report_html, texts_of(request), included),
        }
