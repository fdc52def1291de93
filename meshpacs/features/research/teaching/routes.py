"""Routes of the admin API for teaching cases."""

from meshpacs.features.research.teaching.case_search import CaseSearch
from meshpacs.features.research.teaching.publishing import Draft, Publishing
from meshpacs.node.core.routes import Routes

ROUTES = Routes()
ROUTES.call("GET /v1/cases", "publishing", Publishing.own, "cases")


@ROUTES.add("POST /v1/cases/prepare")
async def _prepare(publishing: Publishing, *, case: Draft) -> object:
    """Returns the name of its `review`."""
    return {"review": await publishing.prepare(case)}


@ROUTES.add("POST /v1/cases/publish")
async def _publish(publishing: Publishing, *, review: str) -> object:
    return await publishing.publish(review)


@ROUTES.add("POST /v1/cases/withdraw")
async def _withdraw(publishing: Publishing, *, community: str, study_uid: str) -> object:
    await publishing.withdraw(community, study_uid)
    return {"withdrawn": study_uid}


@ROUTES.add("POST /v1/cases/find")
async def _find(
    cases: CaseSearch,
    *,
    text: str = "",
    community: str = "",
    after: str = "",
    like: tuple[str, str, int] | None = None,
) -> object:
    """`like` is an image: Study Instance UID, SOP Instance UID and frame."""
    descriptor = await cases.descriptor(*like) if like else b""
    return await cases.find(text, descriptor, community, after)
