"""Routes of the admin API for rejection notes."""

from typing import Literal

from meshpacs.node.core.routes import Routes
from meshpacs.node.rejections.rejections import Rejections

ROUTES = Routes()
ROUTES.call("GET /v1/rejections", "rejections", Rejections.all, "rejections")


@ROUTES.add("POST /v1/rejections")
async def _decide(
    rejections: Rejections, *, note_uid: str, decision: Literal["accept", "dismiss", "withdraw"]
) -> object:
    decisions = {
        "accept": rejections.accept,
        "dismiss": rejections.dismiss,
        "withdraw": rejections.withdraw,
    }
    return {"rejections": [await decisions[decision](note_uid)]}
