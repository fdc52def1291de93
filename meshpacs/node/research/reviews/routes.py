"""The admin API's routes for reviews."""

import base64
from typing import Protocol

from meshpacs.deidentification.views import Decisions, ReviewView
from meshpacs.node.core.routes import Body, Parameters, Routes
from meshpacs.node.research.reviews.reviews import Reviews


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


@ROUTES.get("/v1/reviews/show")
async def _show(node: Node, parameters: Parameters) -> ReviewView:
    return await node.reviews.view(parameters.get("name", ""))


@ROUTES.post("/v1/reviews/decide", DecideBody)
async def _decide(node: Node, body: DecideBody) -> ReviewView:
    await node.reviews.decide(body.name, body.decisions)
    return await node.reviews.view(body.name)


@ROUTES.post("/v1/reviews/picture", PictureBody)
async def _picture(node: Node, body: PictureBody) -> dict[str, str]:
    file = await node.reviews.picture(body.name, body.series, body.number % 2**31)
    return {"jpeg": base64.b64encode(file).decode()}
