"""The DICOMweb address of one person: the same requests, for this person's studies only.

Viewers look for priors by PatientID alone, and would show those of another clinic's
patient with the same Patient ID. The address names the person by one of the studies, so that it
contains no patient data and stays valid.
"""

from collections.abc import Iterable, Iterator
from functools import partial

from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.types import ASGIApp

from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.structs import replace
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.patients.person import Person
from meshpacs.web.dicomweb.http.responses import no_holder
from meshpacs.web.dicomweb.operations import Endpoint, Operation

PERSON = "meshpacs.person"
"""Key in a request's ASGI scope: the `Person` to whose studies the search is restricted."""


def patient_operations(operations: Iterable[Operation]) -> Iterator[Operation]:
    """The operations that search and retrieve, for the studies of one person."""
    for operation in operations:
        if operation.method == "GET" and operation.path.startswith(
            ("/studies", "/series", "/instances")
        ):
            yield replace(
                operation,
                name=f"{operation.name}OfPatient",
                path=f"/patients/{{patient}}{operation.path}",
                what=f"{operation.what[:-1]}, of one person's studies.",
                endpoint=partial(_answer, operation.endpoint),
                statuses=tuple(sorted({*operation.statuses, 404})),
            )


async def _answer(endpoint: Endpoint, node: WholeNode, request: Request) -> ASGIApp:
    """Answer a request unless it is for another person's study."""
    study = request.path_params.get("study")
    try:
        person = await node.patients.person_of(request.path_params["patient"])
        other = person if study is None else await node.patients.person_of(study)
    except NoHolderFound as fault:
        return no_holder(fault)
    if other is not person and not person.has(other.study):
        what = "The study belongs to another patient."
        return JSONResponse({"what": what, "mend": "Open it from the list of studies."}, 404)
    if study and "series" not in request.path_params and not node.is_only_member:
        # A viewer begins with the whole study. Its user may have chosen another clinic's patient.
        await node.patients.check_one_patient(study)
    request.scope[PERSON] = person
    return await endpoint(node, request)


def person_in(request: Request) -> Person | None:
    """The person to whose studies a request is restricted; None if it covers all studies."""
    person = request.scope.get(PERSON)
    assert person is None or isinstance(person, Person)
    return person
