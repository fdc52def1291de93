"""The view "Publish as a case": a form, and then the review."""

from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.limits import MAX_DIAGNOSIS_CHARACTERS, MAX_DISCUSSION_CHARACTERS
from meshpacs.features.export.medium import spread
from meshpacs.features.research.teaching.publishing import Draft
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.research.cases import frame_in
from meshpacs.web.page.view_base import Views, get, post, redirect
from meshpacs.web.page.viewer.images import check_uid
from meshpacs.web.users import UserRole

PICTURES = 5
"""Pictures offered of each series, besides the one that was shown in the viewer."""


class PublishViews(Views):
    """Lets staff publish cases, as `meshpacs case publish` does."""

    @get("/publish", UserRole.STAFF)
    async def form(self, request: Request) -> Response:
        """The form, filled with the study's draft or case if there is one."""
        asked = request.query_params
        publishing = self._node.publishing
        study = check_uid(asked.get("study", ""))
        communities = self._node.cases.chosen(asked.get("community", ""))
        drafts = [
            draft
            for community in communities
            if (draft := await publishing.draft_of(community, study))
        ]
        draft = drafts[0] if drafts else Draft(communities[0].id, study)
        shown = asked.get("image", ""), frame_in(asked.get("frame", ""))
        return await self._form(request, draft, shown if shown[0] else None)

    async def _form(
        self,
        request: Request,
        draft: Draft,
        shown: tuple[str, int] | None = None,
        error: MeshError | None = None,
    ) -> Response:
        _, choices, _ = await self._node.publishing.outline(draft.study_uid)
        key = shown or (draft.image, draft.frame)
        series = []
        for choice in choices:
            places = {
                n
                for n, image in enumerate(choice.images)
                if image in (key, (draft.image, draft.frame))
            }
            places.update(spread(len(choice.images), PICTURES))
            series.append((choice, [(n + 1, *choice.images[n]) for n in sorted(places)]))
        fields = {name: getattr(draft, name) for name in ("community", "diagnosis", "discussion")}
        communities = self._node.cases.communities()
        return self._writer.page(
            request, "publish.html", error=error, draft=draft,
            fields=fields, key=key, series=series,
            communities={community.id: community.definition.name for community in communities},
            most=(MAX_DIAGNOSIS_CHARACTERS, MAX_DISCUSSION_CHARACTERS),
        )  # fmt: skip

    @post("/publish", UserRole.STAFF)
    async def prepare(self, request: Request) -> Response:
        form = await read_form(request)
        community, study, diagnosis, discussion, key = (
            form.get(name, "") for name in ("community", "study", "diagnosis", "discussion", "key")
        )
        image, _, frame = key.rpartition(" ")
        series = form.filled("series")
        draft = Draft(
            community, check_uid(study), diagnosis, discussion, series, image, frame_in(frame)
        )
        try:
            if not series:  # a draft without series has all
                raise LocalFault("No series is selected.")
            return redirect(request, f"/publish/{await self._node.publishing.prepare(draft)}")
        except MeshError as error:
            return await self._form(request, draft, error=error)

    @get("/publish/{name}", UserRole.STAFF)
    async def review(self, request: Request, error: MeshError | None = None) -> Response:
        name = request.path_params["name"]
        draft, view = await self._node.publishing.review(name)
        (community,) = self._node.cases.chosen(draft.community)
        return self._writer.page(
            request, "publish_review.html", error=error, name=name,
            draft=draft, view=view, community=community.definition.name,
            members=[self._node.names().get(source, "") for source in community.definition.sources],
            edit="/publish?" + urlencode({"study": draft.study_uid, "community": community.id}),
        )  # fmt: skip

    @post("/publish/{name}", UserRole.STAFF)
    async def publish(self, request: Request) -> Response:
        name = request.path_params["name"]
        publishing = self._node.publishing
        draft, _ = await publishing.review(name)
        if "discard" in await read_form(request):
            await self._node.reviews.discard(name)
            return redirect(request, f"/images/{draft.study_uid}")
        try:
            case = await publishing.publish(name)
        except MeshError as error:
            return await self.review(request, error)
        return redirect(request, f"/cases/{draft.community}/{case.study_uid}")
