"""The view "Requests": an administrator reviews, releases or declines; and patients' opt-outs."""

from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import parse_patient_id
from meshpacs.features.research.collections.collection_archive import Collection
from meshpacs.features.research.collections.views import OwnPartView
from meshpacs.web.page.forms import invalid_form, read_form
from meshpacs.web.page.research.review import table_download
from meshpacs.web.page.view_base import Effect, Views, done, get, post, redirect
from meshpacs.web.users import UserRole

ACTIONS = ("accept", "prepare", "prepare_all", "release", "decline")


class RequestViews(Views):
    """Shows the collections of which this clinic is a source, as `meshpacs collection` does."""

    @get("/requests", UserRole.ADMINISTRATOR)
    async def list(self, request: Request) -> Response:
        collections = self._node.collections
        views = [
            await collections.status.collection(collection)
            for collection in collections.all()
            if collection.is_source
        ]
        return self._writer.page(request, "requests.html", requests=views)

    def _collection(self, request: Request) -> Collection:
        collection = self._node.collections.get(request.path_params["name"])
        if not collection.is_source:
            raise LocalFault(
                "This clinic does not contribute studies to the collection.",
                "Do this at a clinic that does; `meshpacs collection show NAME` lists them.",
            )
        return collection

    @get("/requests/{name}", UserRole.ADMINISTRATOR)
    async def show(self, request: Request) -> Response:
        """With `?progress` it is a live part, which leads to the view once the work has ended."""
        collection = self._collection(request)
        is_busy = collection.state.work in ("preparing", "releasing")
        if "progress" in request.query_params and not is_busy:
            return redirect(request, f"/requests/{collection.id}")
        view = await self._node.collections.status.collection(collection, matches=not is_busy)
        assert view.own is not None
        is_shown = view.own.work == "reviewing"
        return self._writer.page(
            request,
            "request.html",
            view=view,
            standing=_standing(view.own),
            is_busy=is_busy,
            reviewed=await self._node.reviews.get(view.own.review) if is_shown else None,
        )

    @post("/requests/{name}", UserRole.ADMINISTRATOR)
    async def decide(self, request: Request) -> Response:
        form = await read_form(request)
        collection = self._collection(request)
        if (action := form.get("action", "")) not in ACTIONS:
            raise invalid_form()
        own = (await self._node.collections.status.collection(collection, matches=False)).own
        assert own is not None
        reviewed = await self._node.reviews.get(own.review) if action == "release" else None
        form.check((_standing(own), reviewed.state) if reviewed else _standing(own))
        await self._node.collections.act(collection, action, form.get("reason", ""))
        return done(request, f"/requests/{collection.id}", f"requests.done_{action}")

    @post("/requests/{name}/pseudonyms", UserRole.ADMINISTRATOR, Effect.READS)
    async def pseudonyms(self, request: Request) -> Response:
        tables = self._node.collections.pseudonym_tables
        return await table_download(request, await tables.of_collection(self._collection(request)))

    @post("/privacy/opt-out", UserRole.ADMINISTRATOR)
    async def opt_out(self, request: Request) -> Response:
        """Begin or end a patient's opt-out, and return to the view with the form.

        Beginning one replaces nothing, so only its end is checked.
        """
        form = await read_form(request)
        patient = parse_patient_id(form.get("patient", ""))
        study = form.get("study", "")
        is_on = "off" not in form
        if not is_on:
            views = await self._node.collections.status.opt_outs([patient])
            form.check(next((view.at_us for view in views if view.patient == patient), None))
        await self._node.collections.opt_out(patient, is_on=is_on)
        back = f"/privacy/patient/{quote(study, safe='')}" if study else "/settings/privacy"
        return done(request, back, "requests.opt_out_begun" if is_on else "requests.opt_out_ended")


def _standing(own: OwnPartView) -> tuple[str, str, int]:
    """All that a decision about a request depends on. A release also depends on the review."""
    return own.decision, own.work, own.studies
