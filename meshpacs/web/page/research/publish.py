"""The view "Publish as a case": a form, and then the review."""

from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_DIAGNOSIS_CHARACTERS, MAX_DISCUSSION_CHARACTERS
from meshpacs.features.export.medium import spread
from meshpacs.features.research.teaching.publishing import Draft, SeriesChoice
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.research.cases import frame_in
from meshpacs.web.page.view_base import Views, done, get, post
from meshpacs.web.page.viewer.images import check_uid
from meshpacs.web.users import UserRole

PICTURES = 5
"""Pictures offered of each series, besides the one that was shown in the viewer."""

SERIES = "series-"
"""The name of a series' box, before its UID."""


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
        _, choices, _ = await publishing.outline(study)
        key = draft.image, draft.frame
        if image := asked.get("image"):
            key = image, frame_in(asked.get("frame", ""))
        series = []
        for choice in choices:
            places = {
                n
                for n, image in enumerate(choice.images)
                if image in (key, (draft.image, draft.frame))
            }
            places.update(spread(len(choice.images), PICTURES))
            series.append((choice, [(n + 1, *choice.images[n]) for n in sorted(places)]))
        communities = self._node.cases.communities()
        return self._writer.page(
            request, "publish.html", draft=draft,
            fields=_fields(draft, choices), key=key, series=series,
            communities={community.id: community.definition.name for community in communities},
            most=(MAX_DIAGNOSIS_CHARACTERS, MAX_DISCUSSION_CHARACTERS),
        )  # fmt: skip

    @post("/publish", UserRole.STAFF)
    async def prepare(self, request: Request) -> Response:
        form = await read_form(request)
        publishing = self._node.publishing
        study = check_uid(form.get("study", ""))
        shown_community = self._node.cases.chosen(form.get("draft_of", ""))[0]
        fields = dict(form)
        if present := await publishing.draft_of(shown_community, study):
            _, choices, _ = await publishing.outline(study)
            fields = form.merged(_fields(present, choices))
        # The viewer's image is a change, although the form was shown with it.
        image, _, frame = (form if "proposed" in form else fields).get("key", "").rpartition(" ")
        series = tuple(name.removeprefix(SERIES) for name in fields if name.startswith(SERIES))
        if not series:  # a draft without series has all
            raise LocalFault("No series is selected.")
        community, diagnosis, discussion = (
            fields.get(name, "") for name in ("community", "diagnosis", "discussion")
        )
        draft = Draft(community, study, diagnosis, discussion, series, image, frame_in(frame))
        return done(request, f"/publish/{await publishing.prepare(draft)}", "cases.drafted")

    @get("/publish/{name}", UserRole.STAFF)
    async def review(self, request: Request) -> Response:
        name = request.path_params["name"]
        draft, view = await self._node.publishing.review(name)
        (community,) = self._node.cases.chosen(draft.community)
        return self._writer.page(
            request, "publish_review.html", name=name,
            draft=draft, view=view, community=community.definition.name,
            members=[self._node.names().get(source, "") for source in community.definition.sources],
            edit="/publish?" + urlencode({"study": draft.study_uid, "community": community.id}),
        )  # fmt: skip

    @post("/publish/{name}", UserRole.STAFF)
    async def publish(self, request: Request) -> Response:
        name = request.path_params["name"]
        publishing = self._node.publishing
        form = await read_form(request)
        draft, view = await publishing.review(name)
        form.check((draft, view.state))
        if "discard" in form:
            await self._node.reviews.discard(name)
            return done(request, f"/images/{draft.study_uid}", "review.discarded")
        case = await publishing.publish(name)
        return done(request, f"/cases/{draft.community}/{case.study_uid}", "cases.published")


def _fields(draft: Draft, choices: list[SeriesChoice]) -> dict[str, str]:
    """A draft as the fields of its form."""
    ticked = draft.series or [choice.series_uid for choice in choices]
    return {
        "community": draft.community,
        "diagnosis": draft.diagnosis,
        "discussion": draft.discussion,
        "key": f"{draft.image} {draft.frame}",
    } | {SERIES + uid: "on" for uid in ticked}
