"""The answer to a request to store instances (PS3.18 10.5.3, PS3.3 table I.2-1)."""

from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.logger import log
from meshpacs.common.structs import Mutable, field
from meshpacs.dicom.protocol.statuses import STORE_STATUSES
from meshpacs.dicom.scp.accepted_association import refusal_comment
from meshpacs.node.incoming.file_batch import FileResult
from meshpacs.node.incoming.views import InstanceStored
from meshpacs.web.dicomweb.http import responses
from meshpacs.web.dicomweb.http.data_sets import XmlParts, data_set_writer
from meshpacs.web.dicomweb.http.native_model import dicom_xml
from meshpacs.web.dicomweb.operations import DICOM_JSON, DICOM_XML

Json = dict[str, object]

NOT_USED = 0xB006
"""The Warning Reason for a duplicate instance that is kept only as the inactive version.

Its address returns the other version.
"""

ANOTHER_IS_USED = (
    "Others with their SOP Instance UIDs were stored before. The new ones are kept, and become a "
    "correction or wait for a decision; see `meshpacs conflicts`."
)


class StoreReport(Mutable):
    """The stored and the refused instances of a request."""

    stored: list[InstanceStored] = field(default_factory=list)
    failed: list[Json] = field(default_factory=list)

    def add(self, uids: tuple[str, str], result: FileResult) -> None:
        """Record a file's result. `uids` are its SOP Class UID and SOP Instance UID."""
        if isinstance(result, InstanceStored):
            self.stored.append(result)
        else:
            self.fail(STORE_STATUSES[result.why], refusal_comment(result), *uids)

    def fail(self, status: int, reason: str, sop_class: str = "", sop_uid: str = "") -> None:
        """Record an instance that was not stored, or a part that is not an instance."""
        log.warning("dicomweb_instance_refused", sop_instance=sop_uid, what=reason)
        item: Json = {
            "00000902": {"vr": "LO", "Value": [reason]},
            "00081197": {"vr": "US", "Value": [status]},
        }
        if sop_uid:
            item |= _reference(sop_class, sop_uid)
        self.failed.append(item)

    def response(self, request: Request) -> Response:
        """The response, in XML if the request accepts no JSON."""
        root = responses.root_address(request)
        studies = sorted({stored.study_uid for stored in self.stored})
        document: Json = {}
        if len(studies) == 1:
            document["00081190"] = {"vr": "UR", "Value": [f"{root}/studies/{quote(studies[0])}"]}
        named = [item for item in self.failed if "00081155" in item]
        others = [item for item in self.failed if "00081155" not in item]
        for tag, items in (
            ("00081198", named),  # Failed SOP Sequence
            ("00081199", [_stored_item(stored, root) for stored in self.stored]),
            ("0008119A", others),  # Other Failures Sequence
        ):
            if items:
                document[tag] = {"vr": "SQ", "Value": items}
        status = 200 if not self.failed else 202 if self.stored else 409
        headers = dict(responses.NO_STORE)
        if unused := sum(stored.outcome == "conflict" for stored in self.stored):
            headers |= responses.warning_header(f"Instances not used: {unused}. {ANOTHER_IS_USED}")
        if isinstance(data_set_writer(request), XmlParts):
            return Response(dicom_xml(document), status, headers, DICOM_XML)
        return JSONResponse(document, status, headers, DICOM_JSON)


def _reference(sop_class: str, sop_uid: str) -> Json:
    return {
        "00081150": {"vr": "UI", "Value": [sop_class]},
        "00081155": {"vr": "UI", "Value": [sop_uid]},
    }


def _stored_item(stored: InstanceStored, root: str) -> Json:
    path = responses.instance_path(stored.study_uid, stored.series_uid, stored.sop_uid)
    item = _reference(stored.sop_class, stored.sop_uid)
    item["00081190"] = {"vr": "UR", "Value": [root + path]}
    if stored.outcome == "conflict":
        item["00081196"] = {"vr": "US", "Value": [NOT_USED]}
    return item
