"""Describes DICOMweb for API clients: in WADL (PS3.18 8.9 and annex H), and as OpenAPI.

Both are written from the table of operations.
"""

import re
from collections.abc import Sequence
from http import HTTPStatus
from xml.etree import ElementTree as ET

from meshpacs import __version__
from meshpacs.web.dicomweb.operations import PATH_PARAMETERS, Operation

WADL = "application/vnd.sun.wadl+xml"

Json = dict[str, object]

ANY_STATUS = (400, 401, 406, 500, 502, 503)
"""Status codes that any request can have."""

STATUSES = {
    200: "All that is requested.",
    201: "Created.",
    202: "Accepted. If instances are not stored, the answer lists them with the reasons.",
    204: "Nothing matches, and the answer would have no parts.",
    206: "Partial content. The Warning header says what is missing.",
    400: "The request is wrong.",
    401: "The token is missing or wrong.",
    403: "The token does not allow this.",
    404: "No clinic has it.",
    406: "Nothing can be sent in a form that the request accepts.",
    409: "Nothing is stored or changed. The answer says why.",
    413: "The request is too large.",
    415: "The body has an unsupported media type.",
    416: "The range is outside of the value.",
    500: "Stored data is damaged, or meshpacs has an error.",
    502: "Another clinic's node has sent something wrong.",
    503: "Clinics that may have it do not answer, or this node cannot answer now.",
}
"""The meaning of each status code."""


# ---------------------------------------------------------------- WADL


def wadl(operations: Sequence[Operation], root: str) -> bytes:
    """Return the Capabilities Description of all operations; `root` is the address of DICOMweb."""
    application = ET.Element("application", xmlns="http://wadl.dev.java.net/2009/02")
    resources = ET.SubElement(application, "resources", base=root)
    by_path = {"": resources}
    for operation in operations:
        path = ""
        for segment in operation.path.strip("/").split("/"):
            above = by_path[path]
            path = f"{path}/{segment}"
            if path not in by_path:
                by_path[path] = _add_resource(above, segment)
        _add_method(by_path[path], operation)
    document: bytes = ET.tostring(application, "utf-8", xml_declaration=True)
    return document


def _add_resource(above: ET.Element, segment: str) -> ET.Element:
    resource = ET.SubElement(above, "resource", path=segment)
    for name in _names(segment):
        ET.SubElement(resource, "param", name=name, style="template", required="true")
    return resource


def _add_method(resource: ET.Element, operation: Operation) -> None:
    method = ET.SubElement(resource, "method", name=operation.method, id=operation.name)
    ET.SubElement(method, "doc").text = operation.what
    request = ET.SubElement(method, "request")
    accept = ET.SubElement(
        request, "param", name="Accept", style="header", default=operation.returns[0]
    )
    for media_type in operation.returns:
        ET.SubElement(accept, "option", value=media_type)
    for parameter in operation.parameters:
        ET.SubElement(request, "param", name=parameter.name, style="query")
    for media_type in operation.body:
        ET.SubElement(request, "representation", mediaType=media_type)
    for status in _statuses(operation):
        response = ET.SubElement(method, "response", status=str(status))
        for media_type in _media_types(operation, status):
            ET.SubElement(response, "representation", mediaType=media_type)


# ---------------------------------------------------------------- OpenAPI


def openapi(operations: Sequence[Operation], root: str) -> Json:
    """Return the OpenAPI document of all operations; `root` is the address of DICOMweb."""
    paths: dict[str, Json] = {}
    for operation in operations:
        paths.setdefault(operation.path, {})[operation.method.lower()] = _openapi_of(operation)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "meshpacs DICOMweb",
            "version": __version__,
            "description": "Searches, retrieves and stores studies of all clinics (PS3.18).",
        },
        "servers": [{"url": root}],
        "security": [{"token": []}, {"password": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "password": {"type": "http", "scheme": "basic"},
            },
            "schemas": {
                "Error": {
                    "type": "object",
                    "required": ["what", "mend"],
                    "properties": {
                        "what": {"type": "string", "description": "What is wrong."},
                        "mend": {"type": "string", "description": "The remedy."},
                    },
                }
            },
        },
    }


def _openapi_of(operation: Operation) -> Json:
    document: Json = {
        "operationId": operation.name,
        "summary": operation.what,
        "parameters": [
            *({
                "name": name,
                "in": "path",
                "required": True,
                "description": PATH_PARAMETERS[name],
                "schema": {"type": "string"},
            } for name in _names(operation.path)),
            *({
                "name": parameter.name,
                "in": "query",
                "description": parameter.what,
                "schema": {"type": parameter.type},
            } for parameter in operation.parameters),
        ],
        "responses": {
            str(status): {
                "description": STATUSES[status],
                "content": {
                    media_type: {"schema": _schema(media_type)}
                    for media_type in _media_types(operation, status)
                },
            }
            for status in _statuses(operation)
        },
    }  # fmt: skip
    if operation.body:
        document["requestBody"] = {
            "required": True,
            "content": {media_type: {"schema": {}} for media_type in operation.body},
        }
    return document


def _schema(media_type: str) -> Json:
    return {"$ref": "#/components/schemas/Error"} if media_type == "application/json" else {}


# ---------------------------------------------------------------- both


def _names(path: str) -> list[str]:
    """The names of the parameters in a path, which are written in braces."""
    return re.findall(r"\{(\w+)", path)


def _statuses(operation: Operation) -> list[int]:
    return sorted({*operation.statuses, *ANY_STATUS})


def _media_types(operation: Operation, status: int) -> tuple[str, ...]:
    """The media types of the answer with this status."""
    if status == HTTPStatus.NO_CONTENT:
        return ()
    succeeded = status < HTTPStatus.BAD_REQUEST or status == HTTPStatus.CONFLICT
    return operation.returns if succeeded else ("application/json",)
