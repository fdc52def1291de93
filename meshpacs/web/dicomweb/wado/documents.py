"""WADO-RS: sends documents in their own media types, and reports as text (PS3.18 8.7.4)."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
import trio
from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import replace
from meshpacs.dataset.uids import ENCAPSULATED_PDF
from meshpacs.features.reports.archived import report_in
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.web.dicomweb.http.media_types import accepted_media
from meshpacs.web.dicomweb.http.responses import not_acceptable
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
    request: Request, reply: Reply, study: OpenStudy, entry: InstanceEntry
) -> ASGIApp | None:
    """Send a structured report as one of `REPORT_TYPES`."""
    chosen = _choose(request, REPORT_TYPES)
    if chosen is None:
        return not_acceptable(f"Accept {' or '.join(REPORT_TYPES)}.", "The instance is a report.")
    media_type, multipart = chosen
    write = report_html if media_type == "text/html" else report_text
    text = await trio.to_thread.run_sync(
        lambda: write(_attributes(study, entry), report_in(study, entry.sop_uid)).encode()
    )
    content_type = f"{media_type}; charset=utf-8"
    value = memory_value(text)
    return await send_value(
        request, reply, content_type, value, multipart=multipart, headers=SANDBOX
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
