"""Routes of the admin API for counts, collections and opt-outs."""

from typing import Literal

from meshpacs.common.patient_id import parse_patient_id
from meshpacs.features.research.collections.collections import Collections
from meshpacs.node.core.routes import Routes

ROUTES = Routes()

Action = Literal[
    "show", "progress", "ask", "accept", "prepare", "prepare_all", "release", "decline"
]


@ROUTES.add("POST /v1/count")
async def _count(collections: Collections, *, query: str) -> object:
    return {"clinics": await collections.counts.ask(query)}


@ROUTES.add("GET /v1/collections")
async def _list(collections: Collections) -> object:
    report = collections.status.collection
    return {
        "collections": [await report(collection, matches=False) for collection in collections.all()]
    }


@ROUTES.add("POST /v1/collections/new")
async def _new(
    collections: Collections,
    *,
    name: str,
    clinics: tuple[str, ...],
    community: bool = False,
    query: str = "",
    purpose: str = "",
    permit: str = "",
    until: str = "",
) -> object:
    collection = await collections.create(
        name, clinics, community=community, query=query, purpose=purpose, permit=permit, until=until
    )
    return await collections.status.collection(collection)


@ROUTES.add("POST /v1/collections/one")
async def _one(
    collections: Collections, *, name: str, action: Action = "show", reason: str = ""
) -> object:
    """`name` can also be an id. `ask` first asks the sources; `progress` seeks no new matches."""
    collection = collections.get(name)
    await collections.act(collection, action, reason)
    return await collections.status.collection(collection, matches=action != "progress")


@ROUTES.add("POST /v1/collections/pseudonyms")
async def _pseudonyms(collections: Collections, *, name: str) -> object:
    """Returns `patients`, the rows of the table of pseudonyms. It is audited."""
    return {"patients": await collections.pseudonym_tables.of_collection(collections.get(name))}


@ROUTES.add("POST /v1/reviews/pseudonyms")
async def _review_pseudonyms(collections: Collections, *, name: str) -> object:
    """Returns `patients`, the rows of the table of pseudonyms. It is audited."""
    return {"patients": await collections.pseudonym_tables.of_review(name)}


@ROUTES.add("POST /v1/collections/end")
async def _end(collections: Collections, *, name: str) -> object:
    return {"not_told": await collections.end(collections.get(name))}


@ROUTES.add("POST /v1/patients/opt-out")
async def _opt_out(collections: Collections, *, patient: str, off: bool = False) -> object:
    return {"patients": await collections.opt_out(parse_patient_id(patient), is_on=not off)}


@ROUTES.add("GET /v1/patients/opt-outs")
async def _opt_outs(collections: Collections) -> object:
    return {"patients": await collections.status.opt_outs()}
