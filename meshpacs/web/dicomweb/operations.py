"""Describes the requests that DICOMweb answers. `app.py` has the table of them."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.common.structs import Frozen

Endpoint = Callable[[Any, Request], Awaitable[ASGIApp]]
"""Answers a request, given the node or a collection and the request. Raises `MeshError`."""

DICOM = "application/dicom"
DICOM_JSON = "application/dicom+json"
DICOM_XML = "application/dicom+xml"


class Parameter(Frozen):
    """A query parameter."""

    name: str
    what: str
    """The parameter's description, as a sentence."""
    type: str = "string"
    """The parameter's type, as in JSON Schema."""


ACCEPT = Parameter("accept", "Replaces the Accept header.")


class Operation(Frozen):
    """One method at one path."""

    name: str
    """The name in PS3.18 table H-1, without blanks."""
    method: str
    path: str
    """Relative to the DICOMweb base URL. Names in braces are those in `PATH_PARAMETERS`."""
    what: str
    """The description of the request, as a sentence."""
    endpoint: Endpoint
    returns: tuple[str, ...]
    """Media types of the answer, the default one first."""
    parameters: tuple[Parameter, ...] = (ACCEPT,)
    body: tuple[str, ...] = ()
    """Media types that the request's body can have."""
    statuses: tuple[int, ...] = (200,)
    """HTTP status codes besides those that any request can have."""


PATH_PARAMETERS: Mapping[str, str] = {
    "patient": "Study Instance UID of any study of the patient",
    "study": "Study Instance UID",
    "series": "Series Instance UID",
    "instance": "SOP Instance UID",
    "frames": "Frame numbers with commas, from 1",
    "tag": "The end of a BulkDataURI: a tag, after those of its sequences and their item numbers",
    "workitem": "UID of a work item",
    "aetitle": "AE title of a subscriber",
}
"""The meaning of each path parameter."""
