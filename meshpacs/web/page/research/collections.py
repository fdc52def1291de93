"""The view "Collections": their state, the gallery of series with its labels, and the viewer."""

from functools import partial
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import PATIENT_ID, first_text
from meshpacs.features.research.datasets.labels import parse_label
from meshpacs.features.research.datasets.series import PAGE_SERIES, UNLABELLED, gallery
from meshpacs.features.research.datasets.studies import CollectionStudies
from meshpacs.features.research.datasets.views import GalleryView
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.routes import SendEvents
from meshpacs.node.core.view_json import Json
from meshpacs.query.merge import Match
from meshpacs.web.admin_json import EventStream
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import (
    HEADERS,
    PageWriter,
    Views,
    caller_of,
    get,
    post,
    redirect,
    texts_of,
)
from meshpacs.web.page.viewer.images import Images, check_uid
from meshpacs.web.page.viewer.stacks import text
from meshpacs.web.users import UserRole

KEYS = 9

FILTERED_LABELS = 100
"""The number of most used labels that the filter offers."""


class CollectionViews(Views):
    """The collections that this node reads. Images come from DICOMweb below the same path."""

    @get("/collections")
    async def overview(self, request: Request) -> Response:
        report = partial(self._node.collections.status.collection, matches=False)
        views = [await report(dataset) for dataset in self._node.datasets.all()]
        return self._writer.page(request, "collections.html", views=views)

    @get("/collections/{name}")
    async def gallery(self, request: Request) -> Response:
        studies = open_collection(self._node, request)
        error = None
        asked = {name: request.query_params.get(name, "") for name in ("text", "label", "keys")}
        typed = request.query_params.get("page", "")
        page = max(1, int(typed[:9])) if typed.isdecimal() else 1
        labels = await self._node.datasets.labels(studies.collection)
        keys = list[str]()
        try:
            pairs = [parse_label(part) for part in asked["keys"].split(",") if part.strip()]
            keys = ["=".join(pair) for pair in pairs[:KEYS]]
            found = await gallery(studies, labels, asked["text"], asked["label"], page)
        except LocalFault as fault:
            error = fault
            found = GalleryView((), 0, {})
        # The shortcuts go into each address, so that a key keeps its label when others are added.
        keys = keys or sorted([label for label in found.labels if "," not in label][:KEYS])
        asked["keys"] = asked["keys"] or ", ".join(keys)
        filters = {*list(found.labels)[:FILTERED_LABELS], asked["label"]} - {"", UNLABELLED}
        return self._writer.page(
            request, "gallery.html", error=error,
            view=await self._node.collections.status.collection(studies.collection, matches=False),
            found=found, asked=asked, query=urlencode(asked), keys=keys, page=page,
            pages=-(-found.total // PAGE_SERIES), unlabelled=UNLABELLED,
            filters=sorted(filters),
            is_reader=studies.collection.is_reader, can_render=bool(studies.renderable),
        )  # fmt: skip

    @post("/collections/{name}/labels", UserRole.STAFF)
    async def label(self, request: Request) -> Response:
        """Add a label to the selected series. If all of them already have it, remove it instead.

        `gallery.js` decides that by the labels that it shows, and sends a field for each series.
        """
        studies = open_collection(self._node, request)
        datasets = self._node.datasets
        form = await read_form(request)
        key, value = parse_label(form.get("set", ""))
        if not (chosen := form.filled("series")):
            raise LocalFault("No series is selected.", "Select one, and then a label.")
        before = await datasets.labels(studies.collection)
        present = {uid: before.get(uid, {}).get(key, "") for uid in chosen}
        if set(present.values()) == {value}:
            value = ""
        sent = form.merged(present)
        _, labels = await datasets.label(studies, {u: {key: sent.get(u, value)} for u in chosen})
        if "application/json" in request.headers.get("accept", ""):
            return JSONResponse(labels, headers=HEADERS)
        return redirect(request, f"/collections/{studies.collection.id}?{request.url.query}")

    @get("/collections/{name}/images/{study}")
    async def viewer(self, request: Request) -> Response:
        collection = open_collection(self._node, request).collection
        studies = [check_uid(request.path_params["study"])]
        return self._writer.page(
            request, "gallery_images.html", collection=collection, studies=studies
        )

    @get("/collections/{name}/images/{study}/contents")
    async def contents(self, request: Request) -> ASGIApp:
        images = CollectionImages(self._writer, open_collection(self._node, request))
        study = check_uid(request.path_params["study"])
        texts = texts_of(request)

        async def work(send: SendEvents) -> None:
            if not (result := await images.find(study, {})).matches:
                raise LocalFault(
                    "This study is not in the collection.", "It is withdrawn, or not fetched yet."
                )
            await send({"event": "contents", **images.describe(texts, result)})
            await send({"event": "marks", **await images.annotations(texts, study, result)})
            await send({"event": "end", "missing": []})

        return EventStream(work)


def open_collection(node: WholeNode, request: Request) -> CollectionStudies:
    """The collection that a path names, if the caller may read it."""
    is_administrator = caller_of(request).role is UserRole.ADMINISTRATOR
    return node.datasets.open(request.path_params["name"], is_administrator=is_administrator)


class CollectionImages(Images):
    """Describes a study of a collection for the viewer."""

    def __init__(self, writer: PageWriter, studies: CollectionStudies) -> None:
        super().__init__(writer)
        self._served = studies

    def _person(self, texts: Texts, match: Match) -> Json:
        return {
            "names": [first_text(match.record, PATIENT_ID)],
            "born": "",
            "sex": text(match.record, "PatientSex"),
            "number": texts("collections.pseudonymised_study"),
        }
