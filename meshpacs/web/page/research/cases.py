"""The view "Cases": the teaching cases of this clinic's communities, by words or similarity."""

from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import MeshError
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.view_base import Views, done, get, post
from meshpacs.web.page.viewer.images import check_uid
from meshpacs.web.users import UserRole

ASKED = ("text", "community", "quiz", "study", "image", "frame", "collection")
"""The view's query parameters. The last four name the image that cases shall resemble."""


class CaseViews(Views):
    """Finds and withdraws cases, as `meshpacs case` does."""

    @get("/cases")
    async def find(self, request: Request) -> Response:
        cases = self._node.cases
        found = None
        error = None
        like = b""
        asked = {name: request.query_params.get(name, "") for name in ASKED}
        try:
            if study := asked["study"]:
                image = check_uid(study), asked["image"], frame_in(asked["frame"])
                like = await cases.descriptor(*image, asked["collection"])
            after = request.query_params.get("after", "")
            found = await cases.find(asked["text"], like, asked["community"], after)
        except MeshError as fault:
            error = fault

        def address(**changes: str) -> str:
            return "/cases?" + urlencode({k: v for k, v in (asked | changes).items() if v})

        return self._writer.page(
            request, "cases.html", error=error, found=found,
            asked=asked, address=address, communities=cases.communities(),
        )  # fmt: skip

    @get("/cases/{name}/{study}")
    async def show(self, request: Request) -> Response:
        name = request.path_params["name"]
        study = check_uid(request.path_params["study"])
        case = await self._node.cases.case(name, study)
        is_quiz = "quiz" in request.query_params
        return self._writer.page(request, "case.html", case=case, is_quiz=is_quiz)

    @post("/cases/{name}/{study}/withdraw", UserRole.STAFF)
    async def withdraw(self, request: Request) -> Response:
        name = request.path_params["name"]
        study = check_uid(request.path_params["study"])
        form = await read_form(request)
        case = await self._node.cases.case(name, study)
        form.check((case.diagnosis, case.discussion))
        await self._node.publishing.withdraw(name, study)
        return done(request, "/cases", "cases.withdrawn")


def frame_in(text: str) -> int:
    """Parse a frame number; 1 if the text is not a number."""
    return int(text[:9]) if text.isdecimal() else 1
