"""The view "Requests": an administrator reviews, releases or declines; and patients' opt-outs."""

from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.features.research.collections.collection_archive import Collection
from meshpacs.node.patients.patients import parse_patient_id
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.research.review import table_download
from meshpacs.web.page.view_base import Views, get, post, redirect
from meshpacs.web.users import UserRole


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
    async def show(self, request: Request, error: MeshError | None = None) -> Response:
        collection = self._collection(request)
        is_busy = collection.state.work in ("preparing", "releasing")
        view = await self._node.collections.status.collection(collection, matches=not is_busy)
        assert view.own is not None
        is_shown = view.own.work == "reviewing"
        return self._writer.page(
            request,
            "request.html",
            error=error,
            view=view,
            is_busy=is_busy,
            reviewed=await self._node.reviews.get(view.own.review) if is_shown else None,
        )

    @post("/requests/{name}", UserRole.ADMINISTRATOR)
    async def decide(self, request: Request) -> Response:
        form = await read_form(request)
        collection = self._collection(request)
        try:
            action = form.get("action", "")
            reason = form.get("reason", "")
            await self._node.collections.act(collection, action, reason)
        except MeshError as error:
            return await self.show(request, error)
        return redirect(request, f"/requests/{collection.id}")

    @post("/requests/{name}/pseudonyms", UserRole.ADMINISTRATOR)
    async def pseudonyms(self, request: Request) -> Response:
        tables = self._node.collections.pseudonym_tables
        return await table_download(request, await tables.of_collection(self._collection(request)))

    @post("/privacy/opt-out", UserRole.ADMINISTRATOR)
    async def opt_out(self, request: Request) -> Response:
        """Begin or end a patient's opt-out, and return to the view with the form."""
        form = await read_form(request)
        patient = parse_patient_id(form.get("patient", ""))
        study = form.get("study", "")
        await self._node.collections.opt_out(patient, is_on="off" not in form)
        back = f"/privacy/patient/{quote(study, safe='')}" if study else "/settings/privacy"
        return redirect(request, back)
