"""WADO-RS: sends whole instances (PS3.18 10.4)."""

from collections.abc import Sequence
from functools import partial

from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_CONVERTED_BYTES
from meshpacs.common.structs import Frozen
from meshpacs.dataset.uids import EXPLICIT_LITTLE, syntax_keyword
from meshpacs.dicom.scu.c_store import syntaxes_for
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.web.callers import CALLER
from meshpacs.web.dicomweb.http.media_types import MediaRange, accepted_media
from meshpacs.web.dicomweb.http.responses import not_acceptable
from meshpacs.web.dicomweb.operations import DICOM
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.wado.instance_lookup import Reply, retrieval, retrieval_warning
from meshpacs.web.dicomweb.wado.instance_sender import InstanceSender
from meshpacs.web.dicomweb.wado.zip_file import ZIP, send_zip
from meshpacs.web.error_responses import error_json
from meshpacs.web.users import UserRole

AS_STORED = "*"


class AcceptedSyntaxes(Frozen):
    """The transfer syntaxes that a client accepts."""

    syntaxes: tuple[str, ...]
    """UIDs, or `AS_STORED`; the preferred ones first. Empty: it accepts no DICOM files."""
    default: bool
    """Whether the client names no transfer syntax.

    It then gets explicit little endian if possible (PS3.18 8.7.3.5.2), else the stored syntax,
    which most clients can read too.
    """

    def choose(self, entry: InstanceEntry, decodable: frozenset[str]) -> str | None:
        """The transfer syntax for an instance; None if no accepted one is possible."""
        if AS_STORED in self.syntaxes or entry.transfer_syntax in self.syntaxes:
            return entry.transfer_syntax
        possible = syntaxes_for(entry, decodable, None)
        if entry.size_bytes > MAX_CONVERTED_BYTES:
            possible = (entry.transfer_syntax,)
        for syntax in self.syntaxes:
            if syntax in possible:
                return syntax
        return entry.transfer_syntax if self.default else None


def accepted_syntaxes(media: Sequence[MediaRange], *, multipart: bool) -> AcceptedSyntaxes:
    """Read which transfer syntaxes are accepted for files as parts, or for a single file."""
    syntaxes: list[str] = []
    default = False
    for media_type in media:
        if multipart:
            content = media_type.parameters.get("type", "*/*").lower()
            names = {"multipart/related", "multipart/*", "*/*"}
        else:
            content = media_type.name
            names = {DICOM}
        if media_type.name not in names or content not in (DICOM, "application/*", "*/*"):
            continue
        syntax = media_type.parameters.get("transfer-syntax")
        if syntax is None and content == DICOM:
            default = True
            syntaxes.append(EXPLICIT_LITTLE)
        else:
            syntaxes.append(syntax or AS_STORED)
    return AcceptedSyntaxes(tuple(syntaxes), default)


async def retrieve_instances(node: Served, request: Request) -> ASGIApp:
    """Answer a request for the instances of a study or a series, or for one instance."""
    media = accepted_media(request)
    caller = request.scope[CALLER]
    # OHIF needs single instances to show them. API clients may retrieve whatever their role is.
    is_whole = caller.session is not None and "instance" not in request.path_params
    is_zip = media[0].name == ZIP
    if (is_zip or is_whole) and caller.session and not caller.role.includes(UserRole.STAFF):
        fault = LocalFault(
            f"A download needs the role staff, and you have the role {caller.role}.",
            "An administrator can change that under Settings.",
        )
        return JSONResponse(error_json(fault), 403)
    if is_zip:
        return retrieval(node, request, partial(send_zip, node, request), export=True)
    accepted = accepted_syntaxes(media, multipart=True)
    multipart = bool(accepted.syntaxes) or "instance" not in request.path_params
    if not multipart:
        accepted = accepted_syntaxes(media, multipart=False)
    if not accepted.syntaxes:
        return not_acceptable(f'Accept multipart/related; type="{DICOM}"; transfer-syntax=*.')

    async def answer(
        source: InstanceStream, entries: tuple[InstanceEntry, ...], reply: Reply
    ) -> ASGIApp | None:
        chosen: dict[InstanceEntry, str] = {}
        for entry in entries:
            decodable = frozenset[str]() if node.failed_to_decode(entry) else node.decodable
            if syntax := accepted.choose(entry, decodable):
                chosen[entry] = syntax
        if not chosen:
            stored = sorted({syntax_keyword(entry.transfer_syntax) for entry in entries})
            return not_acceptable(
                f"The images are stored in {', '.join(stored)}. Accept transfer-syntax=*."
            )
        sender = InstanceSender(
            source,
            request,
            reply,
            multipart=multipart,
            left_out=len(entries) - len(chosen),
            warning=await retrieval_warning(node, request, source),
            stored_if_damaged=accepted.default,
        )
        await sender.run(chosen)
        return None

    return retrieval(node, request, answer, export=is_whole, can_warn=True)
