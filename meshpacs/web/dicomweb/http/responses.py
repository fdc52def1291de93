"""Headers and refusals that the services of DICOMweb share."""

import re
from collections.abc import Mapping
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import JSONResponse

from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.query.query import CompletenessReport, MemberAnswer, Status
from meshpacs.web.error_responses import error_json
from meshpacs.web.proxy import PUBLIC_URL

ROOT = "/dicomweb"

COLLECTION_ROOT = "meshpacs.collection_root"
"""Key in a request's ASGI scope: the path of the collection that it is for, if any."""

MAX_NAMED = 20
"""Maximum missing members that a header names. Some proxies refuse headers above 4 KiB."""

_NEEDS_QUOTING = re.compile(r"[^a-z0-9./]")
_HOST_AND_PORT = re.compile(r"[A-Za-z0-9.-]+:[0-9]{1,5}")

NO_STORE = {"Cache-Control": "no-store"}
"""Keeps patient data out of all caches."""


def root_address(request: Request) -> str:
    """The base URL of DICOMweb: the configured one, or else the one that the client used.

    Some clients, such as dicomweb-client, leave the port out of `Host`. Unless a proxy has
    forwarded the request, the port on which it arrived is then used.
    """
    study = request.path_params.get("patient")
    root = f"{ROOT}/patients/{quote(study)}" if study else ROOT  # see `patient_root.py`
    root = quote(request.scope.get(COLLECTION_ROOT, "")) or root
    if configured := request.scope.get(PUBLIC_URL):
        return f"{configured}{root}"
    scheme = request.headers.get("x-forwarded-proto", "")
    host = request.headers.get("host", "")
    if not scheme and _HOST_AND_PORT.fullmatch(host):  # the usual case, without parsing a URL
        return f"{request.scope['scheme']}://{host}{root}"
    url = request.base_url
    if scheme in ("http", "https"):
        url = url.replace(scheme=scheme)
    proxied = scheme or "x-forwarded-for" in request.headers
    if url.port is None and not proxied:
        url = url.replace(port=request.scope["server"][1])
    return str(url).rstrip("/") + root


def instance_address(request: Request, entry: InstanceEntry) -> str:
    """The address of an instance of the requested study."""
    study = request.path_params["study"]
    return root_address(request) + instance_path(study, entry.series_uid, entry.sop_uid)


def instance_path(study_uid: str, series_uid: str, sop_uid: str) -> str:
    """The path of an instance, relative to the base URL of DICOMweb."""
    return quoted(f"/studies/{study_uid}/series/{series_uid}/instances/{sop_uid}")


def quoted(path: str) -> str:
    """A path with UIDs as it stands in an address. Valid UIDs need no quoting, which is slow."""
    return quote(path) if _NEEDS_QUOTING.search(path) else path


def warning_header(*texts: str) -> dict[str, str]:
    """The Warning header (PS3.18 8.4.3) with the texts that are not empty, if there are any."""
    return {"Warning": ", ".join(map(_warning, filter(None, texts)))} if any(texts) else {}


def _warning(text: str) -> str:
    """One entry of the Warning header. Characters that a header cannot contain become `?`."""
    possible = "".join(char if _latin(char) else "?" for char in text)
    escaped = possible.replace("\\", "\\\\").replace('"', '\\"')
    return f'299 meshpacs "{escaped}"'


def missing_members(report: CompletenessReport, names: Mapping[NodeId, str]) -> str:
    """A sentence that names the members whose studies may be missing; empty if there are none."""
    missing = [m for m in report.asked if m.status is not Status.ANSWERED and not m.is_covered]
    limited = ""
    if report.withholding:
        owners = (_latin(names.get(n, "")) or n.hex()[:8] for n in report.withholding[:MAX_NAMED])
        limited = f" These answer only for a named patient, or not at all: {', '.join(owners)}."
    if not missing:
        return limited.strip()
    shown = ", ".join(
        f"{_latin(names.get(member.node, '')) or member.node.hex()[:8]} ({_status(member, report)})"
        for member in missing[:MAX_NAMED]
    )
    if len(missing) > MAX_NAMED:
        shown += f" and {len(missing) - MAX_NAMED} others"
    answered = sum(member.status is Status.ANSWERED for member in report.asked)
    gaps = "".join(f" {member.absence.what}" for member in missing[:MAX_NAMED] if member.absence)
    return f"{answered} of {len(report.asked)} clinics answered. Missing: {shown}.{limited}{gaps}"


def _status(member: MemberAnswer, report: CompletenessReport) -> str:
    is_late = report.cancelled and member.status is Status.UNREACHABLE
    return "no answer yet" if is_late else member.status


def _latin(name: str) -> str:
    """The name if a header can contain it (RFC 9110 5.5), otherwise an empty string."""
    return name if name.isprintable() and all(ord(letter) < 256 for letter in name) else ""


def not_acceptable(
    mend: str, what: str = "Nothing that the request accepts can be sent."
) -> JSONResponse:
    """The refusal of a request that accepts nothing that can be sent."""
    return JSONResponse({"what": what, "mend": mend}, 406)


def no_holder(fault: NoHolderFound) -> JSONResponse:
    """The response if no holder of a study is found: 503 if members were silent, else 404."""
    return JSONResponse(error_json(fault), 503 if fault.silent else 404)
