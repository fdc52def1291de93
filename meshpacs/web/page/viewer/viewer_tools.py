"""Serves the viewer's tools: names of attributes, measurements, removals, audit entries."""

from functools import cache
from hashlib import sha256

import msgspec
from pydicom.datadict import DicomDictionary  # type: ignore[attr-defined]
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import (
    SERIES_INSTANCE_UID,
    STUDY_INSTANCE_UID,
    Level,
    stripped_text,
    tag_of,
)
from meshpacs.features.reports.marks import Measurement, Token
from meshpacs.features.whole_node import WholeNode
from meshpacs.json_xml.keywords import text_in
from meshpacs.node.audit.messages import Event
from meshpacs.node.erasure.reasons import EraseReason
from meshpacs.node.outgoing.gate import LocalUser, Recipient, noted_as
from meshpacs.query.delivery import is_uid
from meshpacs.query.query import Query
from meshpacs.web.admin_authentication import read_body
from meshpacs.web.page.view_base import HEADERS, Effect, Views, caller_of, get, post, read_own_json
from meshpacs.web.page.viewer.images import check_uid
from meshpacs.web.page.viewer.presentation_states import MANUFACTURER, Author
from meshpacs.web.page.viewer.stored_annotations import read_marks, store_states
from meshpacs.web.users import UserRole

NAMES = "/attribute-names"

PICTURE_USES = {"save": "saved a picture", "print": "printed a picture"}

MAKER = "Modality", "Manufacturer", "ManufacturerModelName"

ADDED = {(modality, MANUFACTURER, "") for modality in ("DOC", "XC", "PR")}
"""The `MAKER` of attachments and saved measurements. Reports have a model name."""


class MeasurementsBody(Frozen):
    user: str
    made: tuple[Measurement, ...] = ()
    removed: tuple[Token, ...] = ()


class ViewerTools(Views):
    @get(NAMES)
    async def names(self, request: Request) -> Response:
        return await attribute_names(request)

    @post("/images/{study}/picture/{use}", UserRole.STAFF, Effect.ADDS)
    async def note(self, request: Request) -> Response:
        return await note_picture(
            self._node, LocalUser(), request.path_params["study"], request.path_params["use"]
        )

    @post("/images/{study}/marks", UserRole.STAFF, Effect.ADDS)
    async def save_measurements(self, request: Request) -> Response:
        """Store measurements in a series of their own. This clinic owns it like an attachment."""
        node = self._node
        study_uid = check_uid(request.path_params["study"])
        body = await read_body(request.receive)
        name = caller_of(request).name
        marks = read_marks(body).marks
        issuer = text_in(await node.attachments.check(study_uid), "IssuerOfPatientID")
        await node.attachments.learn_owners(study_uid)
        images = frozenset(mark.image for mark in marks)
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

    @get("/images/{study}/measurements", UserRole.STAFF)
    async def measurements(self, request: Request) -> Response:
        """The user's measurements that are not stored with the study."""
        study_uid = check_uid(request.path_params["study"])
        name = caller_of(request).name
        found = await self._node.reports.measurements.of(study_uid, name)
        return JSONResponse(msgspec.to_builtins(found), headers=HEADERS)

    @post("/images/{study}/measurements", UserRole.STAFF, Effect.ADDS)
    async def keep_measurements(self, request: Request) -> Response:
        study_uid = check_uid(request.path_params["study"])
        body = await read_own_json(request, MeasurementsBody)
        await self._node.reports.measurements.change(study_uid, body.user, body.made, body.removed)
        return JSONResponse({}, headers=HEADERS)

    @post("/images/{study}/series/{series}/remove", UserRole.STAFF)
    async def remove(self, request: Request) -> Response:
        """Erase an attachment or saved measurements. Other series need an administrator.

        With `check` in the query, it only refuses what it would not erase.
        """
        study_uid = check_uid(request.path_params["study"])
        series = check_uid(request.path_params["series"])
        keys = (STUDY_INSTANCE_UID, (study_uid,)), (SERIES_INSTANCE_UID, (series,))
        query = Query(Level.SERIES, keys, tuple(sorted(map(tag_of, MAKER))))
        found = (await self._node.finder.find_quickly(query, local_only=True)).matches
        makers = {
            tuple(stripped_text(match.record, tag_of(name)) for name in MAKER) for match in found
        }
        if not makers or not makers <= ADDED:
            raise LocalFault(
                "This is neither an attachment nor a saved measurement of this clinic.",
                "An administrator of the clinic that owns it can erase it.",
            )
        view = await self._node.erasures.erase(
            study_uid,
            EraseReason.FAULTY,
            series=[series],
            confirmed="check" not in request.query_params,
        )
        return JSONResponse({"waiting": view.waiting}, headers=HEADERS)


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
