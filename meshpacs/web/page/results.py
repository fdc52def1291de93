"""The view that shows the page with which a form was answered, so that Back and reload are safe."""

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshpacs.web.page.form_answers import SecretPage
from meshpacs.web.page.view_base import Views, caller_of, get, session_of


class Results(Views):
    @get("/result/{key}")
    async def show(self, request: Request) -> Response:
        """Show a kept page. One with a secret is dropped when it is first read."""
        key = request.path_params["key"]
        submissions = session_of(caller_of(request)).submissions
        page = submissions.outcome(key)
        if isinstance(page, SecretPage):
            submissions.replace(
                key, self._writer.page(request, "result_gone.html", was_secret=True)
            )
        if isinstance(page, HTMLResponse):
            return page
        return self._writer.page(request, "result_gone.html", was_secret=False)
