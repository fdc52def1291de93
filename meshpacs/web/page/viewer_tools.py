"""Serves the viewer's tools: names of attributes, saved measurements, entries in the audit log."""

from functools import cache
from hashlib import sha256

import msgspec
from pydicom.datadict import DicomDictionary  # type: ignore[attr-defined]
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.errors import LocalFault
from meshpacs.features.whole_node import WholeNode
from meshpacs.json_xml.keywords import text_in
from meshpacs.node.audit.messages import Event
from meshpacs.node.outgoing.gate import LocalUser, Recipient, noted_as
from meshpacs.query.delivery import is_uid
from meshpacs.web.admin_authentication import read_body
from meshpacs.web.page.images import check_uid
from meshpacs.web.page.presentation_states import Author
from meshpacs.web.page.stored_annotations import read_marks, store_states
from meshpacs.web.page.view_base import HEADERS, Views, caller_of, get, post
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

    @post("/images/{study}/marks", UserRole.STAFF)
    async def save_measurements(self, request: Request) -> Response:
        """Store measurements in a series of their own. This clinic owns it like an attachment."""
        node, study_uid = self._node, check_uid(request.path_params["study"])
        body, name = await read_body(request.receive), caller_of(request).name
        marks = read_marks(body).marks
        issuer = text_in(await node.attachments.check(study_uid), "IssuerOfPatientID")
        await node.attachments.learn_owners(study_uid)
        images = frozenset(each.image for each in marks)
        found = await node.retrievals.find_metadata(study_uid, instances=images)
        series = f"{node.node.hex()}/{name}/{sha256(body).hexdigest()}"
        await store_states(
            node,
            study_uid,
            found.documents(),
            marks,
            issuers=dict.fromkeys(images, issuer),
            author=Author(name, series, ""),
            came_from=f"measured by {name}",
        )
        return JSONResponse({}, headers=HEADERS)


async def note_picture(node: WholeNode, to: Recipient, study_uid: str, use: str) -> Response:
    """Check access and log an export before a browser saves or prints a picture.

    The browser makes the picture itself, so this request is what passes the gate.
    """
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
