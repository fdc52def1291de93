"""The routes of a review, which other views show by the macro in `templates/review.html`."""

import re
from urllib.parse import quote

import trio
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.deidentification.pseudonym_table import FILE, PseudonymRow, table_file
from meshpacs.deidentification.views import Decisions, Mask, ReviewView
from meshpacs.web.page.forms import invalid_form, read_form
from meshpacs.web.page.view_base import (
    HEADERS,
    Effect,
    Views,
    caller_of,
    csv_delimiter,
    done,
    get,
    post,
    redirect,
    status_answer,
    texts_of,
)
from meshpacs.web.users import UserRole


class ReviewViews(Views):
    """Lets the role that a review names look at it, and change it."""

    async def _name(self, request: Request) -> str:
        name: str = request.path_params["name"]
        role = await self._node.reviews.role(name)
        if role is None or not caller_of(request).role.includes(UserRole(role)):
            raise LocalFault("There is no such review.", "Prepare it again.")
        return name

    async def _view(self, request: Request) -> ReviewView:
        return await self._node.reviews.view(await self._name(request))

    @get("/reviews/{name}", UserRole.STAFF)
    async def show(self, request: Request) -> Response:
        """Show more of a review's words and series than fit into the view that embeds it."""
        first = {name: _number(request.query_params.get(name, "0")) for name in ("word", "series")}
        return self._page(request, "review_more.html", view=await self._view(request), first=first)

    @get("/reviews/{name}/progress", UserRole.STAFF)
    async def progress(self, request: Request) -> Response:
        """The live part of a preparation, and then the view that shows the review."""
        view = await self._view(request)
        if view.is_ready or view.fault:
            return redirect(request, _own_address(request.query_params.get("back", "")))
        return self._page(request, "review_progress.html", view=view)

    @get("/reviews/{name}/series/{series}", UserRole.STAFF)
    async def series(self, request: Request) -> Response:
        """The pictures of a series, in which masks are drawn."""
        name = await self._name(request)
        series = await self._node.reviews.series(name, request.path_params["series"])
        return self._page(request, "review_series.html", series=series)

    def _page(self, request: Request, template: str, **values: object) -> Response:
        name = request.path_params["name"]
        back = _own_path(request.query_params.get("back", ""))
        return self._writer.page(request, template, status=200, name=name, back=back, **values)

    @get("/reviews/{name}/series/{series}/{number}", UserRole.STAFF)
    async def picture(self, request: Request) -> Response:
        series = request.path_params["series"]
        number = _number(request.path_params["number"])
        file = await self._node.reviews.picture(await self._name(request), series, number)
        return Response(file, 200, HEADERS, "image/jpeg")

    @post("/reviews/{name}/pseudonyms", UserRole.STAFF, Effect.READS)
    async def pseudonyms(self, request: Request) -> Response:
        tables = self._node.collections.pseudonym_tables
        return await table_download(request, await tables.of_review(await self._name(request)))

    @post("/reviews/{name}", UserRole.STAFF)
    async def decide(self, request: Request) -> Response:
        """Apply the decisions in any of the review's forms.

        The field `shown` lists the words for which the form had check boxes, and `about` the
        series that it has judged. A tick or a mask changes nothing but itself.
        """
        name = await self._name(request)
        form = await read_form(request)
        values = form.filled
        if about := values("about"):
            form.check([(await self._node.reviews.series(name, key)).state for key in about])

        def masks(numbers: tuple[str, ...] | list[str]) -> tuple[Mask, ...]:
            if len(numbers) != 4:
                return ()
            left, top, width, height = map(_number, numbers)
            is_similar = bool(form.get("similar"))
            return (Mask("".join(values("series")), (left, top, width, height), is_similar),)

        removed = masks("".join(values("remove")).split())
        decisions = Decisions(
            tick=values("tick"),
            not_ticked=tuple(set(values("shown")) - set(values("tick"))),
            add_masks=() if removed else masks(form.get("suspect", "").split() or values("box")),
            remove_masks=removed,
            leave_out=values("leave_out"),
            take_back=values("take_back"),
            looked_at=values("looked_at"),
            not_looked_at=values("not_looked_at"),
            allow_faces=values("allow_faces"),
            withhold_faces=values("withhold_faces"),
            shows_no_face=values("shows_no_face"),
            may_show_face=values("may_show_face"),
        )
        await self._node.reviews.decide(name, decisions)
        if not form.get("next"):  # the script saves a tick
            return status_answer(texts_of(request)("review.saved"))
        return done(request, _own_address(form["next"]), "review.decided")


async def table_download(request: Request, rows: list[PseudonymRow]) -> Response:
    """A table of pseudonyms as a file for the user's spreadsheet."""
    file = await trio.to_thread.run_sync(table_file, rows, csv_delimiter(request))
    headers = HEADERS | {"Content-Disposition": f'attachment; filename="{FILE}"'}
    return Response(file, 200, headers, "text/csv")


def _number(text: str) -> int:
    if not re.fullmatch("[0-9]{1,9}", text):
        raise invalid_form()
    return int(text)


def _own_address(path: str) -> str:
    return quote(_own_path(path), "/?&=%#+:")


def _own_path(path: str) -> str:
    """The path if it belongs to this page, else `/studies`; never the address of another site."""
    return path if re.match(r"/\w", path) else "/studies"
