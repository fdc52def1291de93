"""WADO-URI: one instance or picture by an address with parameters (PS3.18 9).

Each request is answered like the request of WADO-RS that means the same.
"""

from collections.abc import Mapping
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_PICTURE_PIXELS
from meshpacs.web.dicomweb.operations import DICOM, Parameter
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.wado.instances import retrieve_instances
from meshpacs.web.dicomweb.wado.rendered import retrieve_rendered, with_path

UIDS = {"study": "studyUID", "series": "seriesUID", "instance": "objectUID"}
"""The parameters that name an instance, by their names in the paths of WADO-RS."""

PARAMETERS = (
    Parameter("requestType", "Always `WADO`."),
    *(Parameter(name, f"UID of the {of}.") for of, name in UIDS.items()),
    Parameter("contentType", f"Media type of the answer: a picture, a document, or {DICOM}."),
    Parameter("transferSyntax", f"Transfer syntax for {DICOM}."),
    Parameter("useOrig", f"Whether {DICOM} keeps the stored transfer syntax.", "boolean"),
    Parameter("frameNumber", "Number of the frame, from 1.", "integer"),
    Parameter("windowCenter", "Center of the window.", "number"),
    Parameter("windowWidth", "Width of the window.", "number"),
    Parameter("rows", "Height that the picture must fit into.", "integer"),
    Parameter("columns", "Width that the picture must fit into.", "integer"),
    Parameter("imageQuality", "Quality of JPEG, from 1 to 100.", "integer"),
)

SAME_MEANING = {
    "imagequality": "quality",
    "annotation": "annotation",
    "region": "region",
    "presentationuid": "presentationuid",
}
"""The WADO-RS name of each WADO-URI parameter, by its name in lower case.

The last two exist only in WADO-URI.
"""


async def retrieve_by_uri(node: Served, request: Request) -> ASGIApp:
    """Answer a request for one instance, as a DICOM file or a picture."""
    given = {name.lower(): value.strip() for name, value in request.query_params.items()}
    if given.get("requesttype", "").upper() != "WADO":
        raise LocalFault("The parameter requestType is not WADO.", "Add requestType=WADO.")
    names = {of: given.get(name.lower(), "") for of, name in UIDS.items()}
    if missing := [UIDS[of] for of, uid in names.items() if not uid]:
        raise LocalFault(f"The parameter {missing[0]} is missing.", "Copy the UIDs from a search.")
    if given.get("anonymize"):
        raise LocalFault("anonymize is not supported.", "Remove names after the retrieval.")
    accept = given.get("contenttype", "")
    if DICOM in accept.lower():
        as_stored = given.get("useorig", "").lower() == "true"  # Horos and OsiriX send it
        syntax = given.get("transfersyntax") or ("*" if as_stored else "")
        accept = f"{DICOM}; transfer-syntax={syntax}" if syntax else DICOM
        return await retrieve_instances(node, _rewritten(request, names, {"accept": accept}))
    if "framenumber" in given:
        names["frames"] = given["framenumber"]
    query = {new: given[old] for old, new in SAME_MEANING.items() if given.get(old)}
    query["accept"] = accept or "*/*"
    query |= _window(given) | _viewport(given)
    return await retrieve_rendered(node, _rewritten(request, names, query))


def _rewritten(request: Request, names: Mapping[str, str], query: Mapping[str, str]) -> Request:
    rewritten = with_path(request, names)
    rewritten.scope["query_string"] = urlencode(query).encode()
    return rewritten


def _window(given: Mapping[str, str]) -> dict[str, str]:
    center, width = given.get("windowcenter"), given.get("windowwidth")
    if not center and not width:
        return {}
    if not center or not width:
        raise LocalFault("The window is incomplete.", "Add both windowCenter and windowWidth.")
    return {"window": f"{center},{width},linear"}


def _viewport(given: Mapping[str, str]) -> dict[str, str]:
    sides = [given.get(name, "") for name in ("columns", "rows")]
    if not any(sides):
        return {}
    for name, side in zip(("columns", "rows"), sides, strict=True):
        if side and not (side.isascii() and side.isdigit() and int(side[:9]) > 0):
            raise LocalFault(f"{name} is {side!r}.", "Use a whole number from 1.")
    # One side alone leaves the other free.
    width, height = (int(side[:9]) if side else 0 for side in sides)
    width, height = width or MAX_PICTURE_PIXELS // height, height or MAX_PICTURE_PIXELS // width
    return {"viewport": f"{width},{height}"}
