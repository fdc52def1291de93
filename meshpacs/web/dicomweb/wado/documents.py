"""WADO-RS: sends documents in their own media types, and reports as text (PS3.18 8.7.4)."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
import trio
from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level
from meshpacs.dataset.uids import ENCAPSULATED_PDF
from meshpacs.features.reports.documents import read_reports
from meshpacs.features.reports.included import IncludedReports, included_reports
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import Query
from meshpacs.web.dicomweb.http.media_types import accepted_media
from meshpacs.web.dicomweb.http.responses import not_acceptable, warning_header
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.wado.byte_range import memory_value, send_value, stored_value
from meshpacs.web.dicomweb.wado.instance_lookup import Reply
from meshpacs.web.dicomweb.wado.reports import report_html, report_text

PDF = "application/pdf"
STL = "model/stl"

DOCUMENT_TYPES: Mapping[str, str] = {
    ENCAPSULATED_PDF: PDF,
    "1.2.840.10008.5.1.4.1.1.104.2": "text/xml",  # CDA
    "1.2.840.10008.5.1.4.1.1.104.3": STL,
    "1.2.840.10008.5.1.4.1.1.104.4": "model/obj",
    "1.2.840.10008.5.1.4.1.1.104.5": "model/mtl",
}
"""Media types by SOP class. The type that an instance declares is ignored: it could be HTML."""

REPORTS = "1.2.840.10008.5.1.4.1.1.88."
"""The prefix of the SOP Class UIDs of structured reports."""

REPORT_TYPES = ("text/html", "text/plain")
"""Media types of reports, the default one first."""

DOCUMENT = "00420011"
DOCUMENT_LENGTH = "00420015"

NO_SNIFFING = {"X-Content-Type-Options": "nosniff"}

SANDBOX = {**NO_SNIFFING, "Content-Security-Policy": "sandbox; default-src 'none'"}
"""The header that sandboxes a document, because XML can run scripts in the page's origin.

Browsers do not show a PDF in a sandbox.
"""


async def send_document(
    request: Request, reply: Reply, study: OpenStudy, entry: InstanceEntry
) -> ASGIApp | None:
    """Send the file in an instance of one of `DOCUMENT_TYPES`, without its padding."""
    media_type = DOCUMENT_TYPES[entry.sop_class]
    chosen = _choose(request, (media_type,))
    if chosen is None:
        kind = "a PDF document" if media_type == PDF else "a document"
        return not_acceptable(f"Accept {media_type}.", f"The instance is {kind}.")
    attributes = await trio.to_thread.run_sync(_attributes, study, entry)
    if attributes.get(DOCUMENT, {}).keys() <= {"vr"}:
        return not_acceptable("Retrieve it whole.", "The instance has no document.")
    value = await stored_value(study, entry, DOCUMENT)
    length = attributes.get(DOCUMENT_LENGTH, {}).get("Value", [None])[0]
    if isinstance(length, int) and 0 < length <= value.size:
        value = replace(value, size=length)
    elif media_type not in (PDF, STL) and await value.read(value.size - 1, value.size) == b"\0":
        value = replace(value, size=value.size - 1)
    headers = NO_SNIFFING if media_type == PDF else SANDBOX
    return await send_value(request, reply, media_type, value, multipart=chosen[1], headers=headers)


async def send_report(
    node: Served, request: Request, reply: Reply, study: OpenStudy, entry: InstanceEntry
) -> ASGIApp | None:
    """Send a structured report as one of `REPORT_TYPES`."""
    chosen = _choose(request, REPORT_TYPES)
    if chosen is None:
        return not_acceptable(f"Accept {' or '.join(REPORT_TYPES)}.", "The instance is a report.")
    media_type, multipart = chosen
    write = report_html if media_type == "text/html" else report_text
    included = await _included(node, study, entry)
    view = next((report for report in included.reports if report.uid == entry.sop_uid), None)
    text = await trio.to_thread.run_sync(
        lambda: write(_attributes(study, entry), view, included).encode()
    )
    content_type = f"{media_type}; charset=utf-8"
    headers = SANDBOX | warning_header(*(included.warnings(view) if view else ()))
    return await send_value(
        request, reply, content_type, memory_value(text), multipart=multipart, headers=headers
    )


async def _included(node: Served, study: OpenStudy, entry: InstanceEntry) -> IncludedReports:
    """A study's reports, if an instance is one of them.

    The instance stands alone, with a warning if it has sequels, wherever those may be another
    patient's or not the reader's: in a study with two people, in a part, and in a collection.
    """

    def is_report() -> bool:
        """The instance itself tells, since one that has just arrived may not be indexed yet."""
        found = study.instance_metadata([entry]).instances()
        return bool(read_reports(document for _, document in found))

    unheard: tuple[str, ...] = ()
    lost = frozenset[str]()
    if isinstance(node, WholeNode) and await trio.to_thread.run_sync(is_report):
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study.uid,)),), order=NEWEST_FIRST)
        with suppress(MeshError):
            whole = await node.reports.whole(study.uid)
            node.patients.refuse_mixed((await node.finder.find_quickly(query)).matches)
            if study.part is None:
                return whole
        unheard = await node.reports.update_copy(study.uid)
        lost = await node.reports.lost(study.uid)
    here = await trio.to_thread.run_sync(included_reports, study, [entry])
    # Its images need not be here, so nothing is said about them.
    return IncludedReports(
        reports=here.reports, continued=here.continued, unheard=unheard, lost=lost
    )


def _choose(request: Request, offered: Sequence[str]) -> tuple[str, bool] | None:
    """The preferred media type, and whether it is wanted as a part; None if none is accepted."""
    for media_range in accepted_media(request):
        multipart = media_range.name.startswith("multipart/")
        wanted = (
            media_range.parameters.get("type", "*/*").lower() if multipart else media_range.name
        )
        wanted = "text/xml" if wanted == "application/xml" else wanted
        for media_type in offered:
            if wanted in (media_type, media_type.partition("/")[0] + "/*", "*/*"):
                return media_type, multipart
    return None


def _attributes(study: OpenStudy, entry: InstanceEntry) -> dict[str, Any]:
    """The corrected metadata of an instance. Call it in a worker thread."""
    found = study.instance_metadata([entry])
    for _, document in found.instances():
        return msgspec.json.decode(document, type=dict[str, Any])
    raise LocalFault(f"The instance cannot be read. {found.reasons[entry.sop_uid]}")
