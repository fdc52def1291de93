"""Serves the tools of the viewer: names of attributes, and entries in the audit log."""

from functools import cache

import msgspec
from pydicom.datadict import DicomDictionary  # type: ignore[attr-defined]
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.errors import LocalFault
from meshpacs.node.audit.messages import Event
from meshpacs.node.outgoing.gate import LocalUser, Recipient, noted_as
from meshpacs.node.service import NodeService
from meshpacs.query.delivery import is_uid
from meshpacs.web.page.view_base import HEADERS, Views, get, post
from meshpacs.web.users import UserRole

NAMES = "/attribute-names"

PICTURE_USES = {"save": "saved a picture", "print": "printed a picture"}


class ViewerTools(Views):
    @get(NAMES)
    async def names(self, request: Request) -> Response:
        return await attribute_names(request)

    @post("/images/{study}/picture/{use}", UserRole.STAFF)
    async def note(self, request: Request) -> Response:
        return await note_picture(
            self._node, LocalUser(), request.path_params["study"], request.path_params["use"]
        )


async def note_picture(node: NodeService, to: Recipient, study_uid: str, use: str) -> Response:
    """Pass the gate before a browser saves or prints a picture, which it makes itself."""
    if use not in PICTURE_USES or not is_uid(study_uid) or not any(map(str.isdigit, study_uid)):
        raise LocalFault("The address names no picture.", "Use the buttons of the viewer.")
    with noted_as(PICTURE_USES[use]):
        await node.gate.open(to, study_uid, Event.EXPORTED)
    return JSONResponse({}, headers=HEADERS)


async def attribute_names(_request: Request) -> Response:
    """The names of the standard's attributes (PS3.6), by tag."""
    headers = HEADERS | {"Cache-Control": "private, max-age=86400"}
    return Response(_names(), headers=headers, media_type="application/json")


@cache
def _names() -> bytes:
    return msgspec.json.encode({f"{tag:08X}": entry[2] for tag, entry in DicomDictionary.items()})
