"""The routes of "Help".

They need no sign-in: the manual is public, and it says what to do about a forgotten password.
"""

import trio
from starlette.requests import Request
from starlette.responses import FileResponse, Response

from meshpacs import __version__
from meshpacs.common.errors import LocalFault
from meshpacs.common.manual import INDEX, find_page, manual_pictures
from meshpacs.web.page.help.articles import read_article
from meshpacs.web.page.help.search import MAX_QUERY_CHARACTERS, search_manual
from meshpacs.web.page.view_base import Views, get, media_type_of, redirect

HITS_SHOWN = 30


class HelpViews(Views):
    """Serves the manual. A request chooses from the list of its files, and never gives a path."""

    @get("/help", role=None)
    async def index(self, request: Request) -> Response:
        """Search the manual for `q`. Without a query, lead to the list of all pages."""
        query = request.query_params.get("q", "").strip()[:MAX_QUERY_CHARACTERS]
        if not query:
            return redirect(request, f"/help/{INDEX}")
        hits = await trio.to_thread.run_sync(search_manual, query)
        return self._writer.page(
            request,
            "help_search.html",
            query=query,
            hits=hits[:HITS_SHOWN],
            count=len(hits),
            version=__version__,
        )

    @get("/help/{name}", role=None)
    async def show(self, request: Request) -> Response:
        """Show a page of the manual."""
        file = await trio.to_thread.run_sync(find_page, request.path_params["name"])
        if file is None:
            return self._not_found(request)
        article = await trio.to_thread.run_sync(read_article, file)
        return self._writer.page(request, "help.html", article=article, version=__version__)

    @get("/help/pictures/{name}", role=None)
    async def picture(self, request: Request) -> Response:
        """Send a picture of the manual."""
        pictures = await trio.to_thread.run_sync(manual_pictures)
        file = pictures.get(request.path_params["name"])
        if file is None:
            return self._not_found(request)
        headers = {"Cache-Control": "max-age=3600"}  # an update changes it under the same name
        return FileResponse(file, media_type=media_type_of(file.name), headers=headers)

    def _not_found(self, request: Request) -> Response:
        fault = LocalFault("There is no such page.", "Choose one above.")
        return self._writer.page(request, "error.html", status=404, error=fault)
