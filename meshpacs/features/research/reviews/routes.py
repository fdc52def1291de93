"""The admin API's routes for reviews."""

import base64

from meshpacs.deidentification.views import Decisions
from meshpacs.features.research.reviews.reviews import Reviews
from meshpacs.node.core.routes import Routes

ROUTES = Routes()


@ROUTES.add("GET /v1/reviews/show")
async def _show(reviews: Reviews, *, name: str = "") -> object:
    return await reviews.view(name)


@ROUTES.add("POST /v1/reviews/decide")
async def _decide(reviews: Reviews, *, name: str, decisions: Decisions) -> object:
    """`tick` and `untick` list words; the other texts are ids of series. Returns the review."""
    await reviews.decide(name, decisions)
    return await reviews.view(name)


@ROUTES.add("POST /v1/reviews/picture")
async def _picture(reviews: Reviews, *, name: str, series: str, number: int) -> object:
    """Returns `jpeg`, in Base64."""
    file = await reviews.picture(name, series, number % 2**31)
    return {"jpeg": base64.b64encode(file).decode()}
