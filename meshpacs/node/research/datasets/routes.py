"""Routes of the admin API for labels and data sets. `web/admin_files.py` sends the files."""

from contextlib import suppress
from typing import Protocol

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.routes import Body, Routes, SendEvents
from meshpacs.node.core.view_json import to_json
from meshpacs.node.research.collections.collection_archive import Collection
from meshpacs.node.research.collections.manager import Collections
from meshpacs.node.research.datasets.datasets import Datasets
from meshpacs.node.research.datasets.labels import Labels
from meshpacs.node.research.datasets.series import series_of


class Node(Protocol):
    collections: Collections
    datasets: Datasets


ROUTES = Routes[Node]()


class NameBody(Body):
    name: str
    """Of a collection, or its id."""


class LabelsBody(NameBody):
    labels: Labels = {}  # noqa: RUF012 - msgspec copies it
    """An empty value removes a label. Without any series, all labels are returned."""


class StudyBody(NameBody):
    study_uid: str


@ROUTES.post("/v1/collections/labels", LabelsBody)
async def _labels(node: Node, body: LabelsBody) -> object:
    studies = node.datasets.open(body.name)
    if not body.labels:
        return {"changed": 0, "labels": await node.datasets.labels(studies.collection)}
    changed, labels = await node.datasets.label(studies, body.labels)
    return {"changed": changed, "labels": labels}


@ROUTES.stream("/v1/collections/export", NameBody)
async def _export(node: Node, body: NameBody, send: SendEvents) -> None:
    """The series of each study that is here, and last the signed documents."""
    studies = node.datasets.open(body.name)
    collection = studies.collection
    silent, labels = await _ask(node, collection), await node.datasets.labels(collection)
    releases, offered, count = list(collection.releases.values()), collection.offered, 0
    for study_uid in sorted(offered):
        with suppress(Unavailable):  # the export names what it lacks
            await studies.fetch(study_uid)
        if studies.is_here(study_uid) and collection.offered[study_uid] == offered[study_uid]:
            series, count = await series_of(studies, study_uid, labels), count + 1
            await send({"event": "study", "of": len(offered), "series": to_json(series)})
    studies.note(Event.EXPORTED, f"data set of {count} studies")
    signed = [each.hex() for each in (collection.signed, *(each.packed for each in releases))]
    await send({"event": "exported", "id": collection.id, "signed": signed, "silent": silent})


@ROUTES.post("/v1/collections/withdrawn", NameBody)
async def _withdrawn(node: Node, body: NameBody) -> object:
    try:
        collection = node.datasets.open(body.name).collection
    except LocalFault:
        return {"is_known": False, "silent": [], "withdrawn": []}
    silent = await _ask(node, collection)
    return {"is_known": True, "silent": silent, "withdrawn": sorted(collection.withdrawn)}


async def _ask(node: Node, collection: Collection) -> list[str]:
    """Get the newest releases. Returns the clinics that may have withdrawn more."""
    await node.collections.act(collection, "ask")
    silent = collection.silent.intersection(collection.releases)
    return sorted(collection.releases[each].release.clinic for each in silent)
