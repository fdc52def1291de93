"""Routes of the admin API for counts, collections and opt-outs."""

from typing import Literal, Protocol

from meshpacs.node.core.routes import Body, Parameters, Routes
from meshpacs.node.patients.identity import parse_patient_id
from meshpacs.node.research.collections.manager import Collections


class Node(Protocol):
    collections: Collections


ROUTES = Routes[Node]()


class CountBody(Body):
    query: str


class NewBody(Body):
    name: str
    clinics: tuple[str, ...]
    community: bool = False
    query: str = ""
    purpose: str = ""
    permit: str = ""
    until: str = ""


class CollectionBody(Body):
    name: str
    """Or its id."""
    action: Literal[
        "show", "progress", "ask", "accept", "prepare", "prepare_all", "release", "decline"
    ] = "show"
    """`ask`: first ask the sources. `progress`: do not look for new matches."""
    reason: str = ""


class EndBody(Body):
    name: str


class OptOutBody(Body):
    patient: str
    off: bool = False


@ROUTES.post("/v1/count", CountBody)
async def _count(node: Node, body: CountBody) -> object:
    return {"clinics": await node.collections.counts.ask(body.query)}


@ROUTES.get("/v1/collections")
async def _list(node: Node, _parameters: Parameters) -> object:
    report = node.collections.reports.collection
    return {"collections": [await report(each, matches=False) for each in node.collections.all()]}


@ROUTES.post("/v1/collections/new", NewBody)
async def _new(node: Node, body: NewBody) -> object:
    collection = await node.collections.create(
        body.name, body.clinics, community=body.community, query=body.query, purpose=body.purpose,
        permit=body.permit, until=body.until,
    )  # fmt: skip
    return await node.collections.reports.collection(collection)


@ROUTES.post("/v1/collections/one", CollectionBody)
async def _one(node: Node, body: CollectionBody) -> object:
    collection = node.collections.get(body.name)
    await node.collections.act(collection, body.action, body.reason)
    return await node.collections.reports.collection(collection, matches=body.action != "progress")


@ROUTES.post("/v1/collections/end", EndBody)
async def _end(node: Node, body: EndBody) -> object:
    return {"not_told": await node.collections.end(node.collections.get(body.name))}


@ROUTES.post("/v1/patients/opt-out", OptOutBody)
async def _opt_out(node: Node, body: OptOutBody) -> object:
    patient = parse_patient_id(body.patient)
    return {"patients": await node.collections.opt_out(patient, is_on=not body.off)}


@ROUTES.get("/v1/patients/opt-outs")
async def _opt_outs(node: Node, _parameters: Parameters) -> object:
    return {"patients": await node.collections.reports.opt_outs()}
