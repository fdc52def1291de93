"""Routes of the admin API for teaching cases."""

from typing import Protocol

from meshpacs.node.core.routes import Body, Parameters, Routes
from meshpacs.node.research.teaching.case_search import CaseSearch
from meshpacs.node.research.teaching.publishing import Draft, Publishing


class Node(Protocol):
    cases: CaseSearch
    publishing: Publishing


ROUTES = Routes[Node]()


class PrepareBody(Body):
    case: Draft


class PublishBody(Body):
    review: str


class WithdrawBody(Body):
    community: str
    study_uid: str


class FindBody(Body):
    text: str = ""
    community: str = ""
    after: str = ""
    like: tuple[str, str, int] | None = None
    """Study Instance UID, SOP Instance UID and frame of an image."""


@ROUTES.post("/v1/cases/prepare", PrepareBody)
async def _prepare(node: Node, body: PrepareBody) -> object:
    return {"review": await node.publishing.prepare(body.case)}


@ROUTES.post("/v1/cases/publish", PublishBody)
async def _publish(node: Node, body: PublishBody) -> object:
    return await node.publishing.publish(body.review)


@ROUTES.post("/v1/cases/withdraw", WithdrawBody)
async def _withdraw(node: Node, body: WithdrawBody) -> object:
    await node.publishing.withdraw(body.community, body.study_uid)
    return {"withdrawn": body.study_uid}


@ROUTES.get("/v1/cases")
async def _list(node: Node, _parameters: Parameters) -> object:
    return {"cases": await node.publishing.own()}


@ROUTES.post("/v1/cases/find", FindBody)
async def _find(node: Node, body: FindBody) -> object:
    like = await node.cases.descriptor(*body.like) if body.like else b""
    return await node.cases.find(body.text, like, body.community, body.after)
