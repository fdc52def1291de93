"""DICOMweb below `/collections/NAME`: the same operations, on a collection's archive alone."""

import re
from collections.abc import Iterable, Iterator
from functools import partial

from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.features.research.datasets.studies import CollectionStudies
from meshpacs.features.whole_node import WholeNode
from meshpacs.web.callers import CALLER, SAFE_METHODS
from meshpacs.web.dicomweb.operations import Endpoint, Operation
from meshpacs.web.error_responses import error_json
from meshpacs.web.users import UserRole

COLLECTION_PATH = re.compile(
    r"(?P<root>/collections/[^/]+)/($|(studies|series|instances|wado|openapi\.json)(/|$))"
)
"""Other paths below `/collections` are views of the page."""


def collection_operations(operations: Iterable[Operation]) -> Iterator[Operation]:
    """The operations on studies, for a collection."""
    for operation in operations:
        what = operation.what.replace("the archives of all clinics", "the collection")
        yield replace(operation, what=what, endpoint=partial(_answer, operation.endpoint))


async def _answer(endpoint: Endpoint, node: WholeNode, request: Request) -> ASGIApp:
    is_administrator = request.scope[CALLER].role == UserRole.ADMINISTRATOR
    try:
        studies = node.datasets.open(
            request.path_params["collection"], is_administrator=is_administrator
        )
    except LocalFault as fault:
        return JSONResponse(error_json(fault), 404)
    if request.method not in SAFE_METHODS and not _may_store(studies):
        mend = "Only the reader of a project stores segmentations and reports."
        return JSONResponse({"what": "This collection is read-only.", "mend": mend}, 403)
    return await endpoint(studies, request)


def _may_store(studies: CollectionStudies) -> bool:
    return studies.collection.is_reader and not studies.collection.definition.community
