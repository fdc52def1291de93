"""The admin API's routes for reviews."""

import base64
from typing import Protocol

from meshpacs.deidentification.views import Decisions, ReviewView
from meshpacs.errors import LocalFault
from meshpacs.node.core.routes import Body, Parameters, Routes
from meshpacs.node.reviews.reviews import Reviews


class Node(Protocol):
    @property
    def reviews(self) -> Reviews: ...


class DecideBody(Body):
    name: str
    decisions: Decisions


class PictureBody(Body):
    name: str
    series: str
    number: int


ROUTES = Routes[Node]()


async def _view(node: Node, name: str) -> ReviewView:
    if (view := await node.reviews.get(name)) is None:
        raise LocalFault("There is no such review.", "Prepare it again.")
    return view


@ROUTES.get("/v1/reviews/show")
async def _show(node: Node, parameters: Parameters) -> ReviewView:
    return await _view(node, parameters.get("name", ""))


@ROUTES.post("/v1/reviews/decide", DecideBody)
async def _decide(node: Node, body: DecideBody) -> ReviewView:
    await node.reviews.decide(body.name, body.decisions)
    return await _view(node, body.name)


@ROUTES.post("/v1/reviews/picture", PictureBody)
async def _picture(node: Node, body: PictureBody) -> dict[str, str]:
    file = await node.reviews.picture(body.name, body.series, body.number % 2**31)
    return {"jpeg": base64.b64encode(file).decode()}
