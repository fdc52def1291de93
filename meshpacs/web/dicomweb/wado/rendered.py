"""WADO-RS: sends instances as pictures that browsers show (PS3.18 10.4.1.1.3, 10.4.1.1.5)."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import LEAF_BYTES, MAX_ANIMATED_PIXELS
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.uids import VIDEOS, syntax_keyword
from meshpacs.features.research.datasets.studies import CollectionStudies
from meshpacs.node.outgoing.frames import InstanceFrames
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.transcoding.jobs import PICTURE_FORMATS, Rendering
from meshpacs.web.dicomweb.http.media_types import MediaRange, accepted_media
from meshpacs.web.dicomweb.http.multipart import MultipartWriter
from meshpacs.web.dicomweb.http.responses import instance_address, not_acceptable, warning_header
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.wado.documents import DOCUMENT_TYPES, REPORTS, send_document, send_report
from meshpacs.web.dicomweb.wado.frames import check_numbers, read_frame_list, retrieve_frames
from meshpacs.web.dicomweb.wado.instance_lookup import (
    Reply,
    absence_warning,
    missing_instances,
    retrieval,
)
from meshpacs.web.dicomweb.wado.rendering_parameters import read_rendering
from meshpacs.web.error_responses import error_response

GIF = "image/gif"

PICTURES = tuple(PICTURE_FORMATS)
"""Media types of pictures, the default one first."""

THUMBNAIL_PIXELS = 200
"""Width and height of a thumbnail if the request has none."""

MAX_THUMBNAIL_PIXELS = 256
"""A thumbnail must not show who the patient is (PS3.18 10.4.3.3.4). Text that a device has written
into an ultrasound image cannot be read in this size."""

RENDERED_TOGETHER = 16
"""Frames of an instance that are rendered before the next ones are read."""

WITHOUT_PICTURE = frozenset(
    {
        "AU", "DOC", "ECG", "EPS", "HD", "KO", "PLAN", "PR", "REG", "RTPLAN", "RTRECORD",
        "RTSTRUCT", "SR",
    }
)  # fmt: skip
"""Modalities whose instances have no image."""


class PictureFormat(Frozen):
    """The format in which pictures are sent."""

    media_type: str
    multipart: bool


def choose_picture_format(media: Sequence[MediaRange]) -> PictureFormat | None:
    """Choose the first accepted format; JPEG if any picture is accepted. None without one."""
    for media_type in media:
        multipart = media_type.name in ("multipart/related", "multipart/*")
        content = media_type.parameters.get("type", "*/*").lower() if multipart else media_type.name
        if content in PICTURES:
            return PictureFormat(content, multipart)
        if content in ("image/*", "*/*"):
            return PictureFormat(PICTURES[0], multipart)
    return None


async def retrieve_rendered(node: Served, request: Request) -> ASGIApp:
    """Answer a request for pictures of a study, a series, an instance or some of its frames."""
    rendering, warnings = read_rendering(request.query_params)
    accepted = choose_picture_format(accepted_media(request))
    one = "instance" in request.path_params
    select: SelectFrames = _all_frames
    if "frames" in request.path_params:
        select = partial(_these_frames, read_frame_list(request.path_params["frames"]))
    elif one and accepted is not None and not accepted.multipart and accepted.media_type != GIF:
        select = partial(_these_frames, (1,))
    pictures = _Pictures(node, request, rendering, select, warnings)
    return retrieval(node, request, pictures.send_one if one else pictures.send_all, can_warn=True)


async def retrieve_thumbnail(node: Served, request: Request) -> ASGIApp:
    """Answer a request for one small picture that represents a study, series or instance."""
    rendering, _ = read_rendering(request.query_params)
    width, height = rendering.viewport or (THUMBNAIL_PIXELS, THUMBNAIL_PIXELS)
    rendering = replace(
        rendering,
        viewport=(min(width, MAX_THUMBNAIL_PIXELS), min(height, MAX_THUMBNAIL_PIXELS)),
        overlays=False,  # they may have the patient's name
    )
    select: SelectFrames = _representative_frame
    if "frames" in request.path_params:
        select = partial(_these_frames, read_frame_list(request.path_params["frames"])[:1])

    def thumbnail_of(request: Request, *warnings: str) -> ASGIApp:
        return retrieval(
            node,
            request,
            _Pictures(node, request, rendering, select, warnings, small=True).send_one,
        )

    async def answer(
        source: InstanceStream, entries: tuple[InstanceEntry, ...], reply: Reply
    ) -> ASGIApp | None:
        del reply
        chosen = representative(entries)
        if chosen is None:
            return _no_picture()
        # A retrieval of its own, so that no other instance is fetched.
        uids = {"series": chosen.series_uid, "instance": chosen.sop_uid}
        if isinstance(node, CollectionStudies):
            uids["instance"] = await node.middle_of(chosen.series_uid) or chosen.sop_uid
        warning = absence_warning(node, source.report)
        return thumbnail_of(with_path(request, {**request.path_params, **uids}), warning)

    if "instance" in request.path_params:
        return thumbnail_of(request)
    return retrieval(node, request, answer, can_warn=True)


def representative(entries: Sequence[InstanceEntry]) -> InstanceEntry | None:
    """The instance in the middle of the longest series; None if none has an image.

    Devices count UIDs up, so that their order is usually that of the images.
    """
    series: dict[str, list[InstanceEntry]] = {}
    for entry in entries:
        if entry.modality not in WITHOUT_PICTURE and entry.transfer_syntax not in VIDEOS:
            series.setdefault(entry.series_uid, []).append(entry)
    if not series:
        return None
    longest = max(series.values(), key=len)
    # Longer numbers are greater. Some archives have UIDs with letters, too.
    longest.sort(key=lambda entry: [(len(part), part) for part in entry.sop_uid.split(".")])
    return longest[len(longest) // 2]


def with_path(request: Request, names: Mapping[str, str]) -> Request:
    """The same request for another path; `names` are the UIDs and frames in it."""
    return Request({**request.scope, "path_params": dict(names)}, request.receive)


SelectFrames = Callable[[InstanceFrames], Sequence[int]]
"""Selects the frames of an instance to render. Raises `LocalFault` if they do not exist."""


def _all_frames(frames: InstanceFrames) -> Sequence[int]:
    return range(1, frames.count + 1)


def _representative_frame(frames: InstanceFrames) -> Sequence[int]:
    return (frames.representative,)


def _these_frames(numbers: Sequence[int], frames: InstanceFrames) -> Sequence[int]:
    check_numbers(frames, numbers)
    return numbers


class _Pictures:
    """Sends the pictures for one request."""

    def __init__(
        self,
        node: Served,
        request: Request,
        rendering: Rendering,
        select: SelectFrames,
        warnings: Sequence[str] = (),
        *,
        small: bool = False,
    ) -> None:
        """`small` is for thumbnails: only pictures are sent then."""
        self._node = node
        self._request = request
        self._format = choose_picture_format(accepted_media(request))
        if self._format is not None:
            rendering = replace(rendering, media_type=self._format.media_type)
        self._rendering = rendering
        self._select = select
        self._small = small
        self._warnings = warnings
        self._headers = warning_header(*warnings)

    async def send_one(
        self, source: InstanceStream, entries: tuple[InstanceEntry, ...], reply: Reply
    ) -> ASGIApp | None:
        """Send the pictures of one instance, or its document, report or video."""
        entry = await anext(aiter(source), None)
        if entry is None:
            raise missing_instances(len(entries))
        if entry.sop_class in DOCUMENT_TYPES or entry.sop_class.startswith(REPORTS):
            if self._small:
                return _no_picture()
            if entry.sop_class in DOCUMENT_TYPES:
                return await send_document(self._request, reply, source.study, entry)
            return await send_report(self._node, self._request, reply, source.study, entry)
        if entry.transfer_syntax in VIDEOS:
            names = {**self._request.path_params, "frames": "1"}
            request = with_path(self._request, names)
            return _no_picture() if self._small else await retrieve_frames(self._node, request)
        if refusal := self._refusal(entry):
            return refusal
        try:
            async with source.study.frames(entry, to_render=True) as frames:
                try:
                    numbers = self._select(frames)
                except LocalFault as fault:
                    return error_response(fault)
                await self._send_frames(reply, entry, frames, numbers)
        except LocalFault as fault:
            if reply.started:
                raise
            return not_acceptable(fault.mend, fault.what)
        return None

    async def _send_frames(
        self, reply: Reply, entry: InstanceEntry, frames: InstanceFrames, numbers: Sequence[int]
    ) -> None:
        """Send the pictures of one instance.

        The response is multipart if there are several pictures, or if the client asks for that.
        """
        assert self._format is not None
        several = len(numbers) > 1 and self._format.media_type != GIF
        if several or self._format.multipart:
            writer = MultipartWriter(self._format.media_type)
            await self._send_parts(reply, writer, entry, frames, numbers)
            await reply.end(writer.end())
            return
        (picture,) = await self._render(frames, numbers)
        headers = {**self._headers, "Content-Type": self._format.media_type}
        if len(picture) <= LEAF_BYTES:
            await reply.whole(headers, bytes(picture))
            return
        # A large picture is sent in pieces, so that it is never copied whole.
        await reply.start({**headers, "Content-Length": str(len(picture))})
        await _write(reply, picture[:-LEAF_BYTES])
        await reply.end(bytes(picture[-LEAF_BYTES:]))

    async def send_all(
        self, source: InstanceStream, entries: tuple[InstanceEntry, ...], reply: Reply
    ) -> ASGIApp | None:
        """Send the pictures of all instances that have any."""
        images = {entry for entry in entries if entry.modality not in WITHOUT_PICTURE}
        refusals = [self._refusal(entry) for entry in images]
        if not images or all(refusals):
            return refusals[0] if refusals else _no_picture()
        assert self._format is not None
        self._headers = warning_header(*self._warnings, absence_warning(self._node, source.report))
        writer = MultipartWriter(self._format.media_type)
        async for entry in source:
            if entry not in images:
                continue
            images.discard(entry)
            if self._refusal(entry):
                what = (
                    f"It is not rendered: it is stored as {syntax_keyword(entry.transfer_syntax)}."
                )
                await self._send_part(reply, writer, entry, "text/plain", what.encode())
                continue
            try:
                async with source.study.frames(entry, to_render=True) as frames:
                    await self._send_parts(reply, writer, entry, frames, self._select(frames))
            except LocalFault as fault:
                # The others are still useful, but the client must learn of this gap.
                await self._send_part(reply, writer, entry, "text/plain", str(fault).encode())
        if images:
            raise missing_instances(len(images))
        await reply.end(writer.end())
        return None

    def _refusal(self, entry: InstanceEntry) -> ASGIApp | None:
        """The response if an image cannot be rendered in a form that the request accepts."""
        if self._format is None:
            return not_acceptable(f"Accept {', '.join(PICTURES)}.")
        if not self._node.renderable:
            return not_acceptable(
                "`pip install 'meshpacs[pixel]'` enables that.", "This node cannot render images."
            )
        if entry.transfer_syntax not in self._node.renderable:
            return not_acceptable(
                "Retrieve the whole instance.",
                f"This node cannot decode {syntax_keyword(entry.transfer_syntax)}.",
            )
        return None

    async def _render(self, frames: InstanceFrames, numbers: Sequence[int]) -> list[memoryview]:
        """Render frames together.

        Raises:
            MeshError: that is not possible; the error says why.
        """
        if self._rendering.media_type == GIF and len(numbers) * frames.pixels > MAX_ANIMATED_PIXELS:
            raise LocalFault(
                f"An animation of {len(numbers)} frames would be too large.",
                "Request some frames, as in frames/1,2,5/rendered, or accept image/jpeg.",
            )
        return await frames.rendered(replace(self._rendering, frames=tuple(numbers)))

    async def _send_parts(
        self,
        reply: Reply,
        writer: MultipartWriter,
        entry: InstanceEntry,
        frames: InstanceFrames,
        numbers: Sequence[int],
    ) -> None:
        """Send each picture as a part. An animated GIF is a single part."""
        media_type = self._rendering.media_type
        together = len(numbers) if media_type == GIF else RENDERED_TOGETHER
        for start in range(0, len(numbers), together):
            for picture in await self._render(frames, numbers[start : start + together]):
                await self._send_part(reply, writer, entry, media_type, picture)

    async def _send_part(
        self,
        reply: Reply,
        writer: MultipartWriter,
        entry: InstanceEntry,
        media_type: str,
        content: bytes | memoryview,
    ) -> None:
        if not reply.started:
            await reply.start({**self._headers, "Content-Type": writer.content_type})
        headers = {
            "Content-Type": media_type,
            "Content-Length": str(len(content)),
            "Content-Location": instance_address(self._request, entry),
        }
        await reply.write(writer.part_head(headers))
        await _write(reply, content)


async def _write(reply: Reply, content: bytes | memoryview) -> None:
    """Send a part of the body in pieces, as each is copied several times on its way."""
    view = memoryview(content)
    for start in range(0, len(view), LEAF_BYTES):
        await reply.write(bytes(view[start : start + LEAF_BYTES]))


def _no_picture() -> ASGIApp:
    return not_acceptable(
        "Retrieve it whole, or its metadata.",
        "It has no image that could be shown, as plans and waveforms have none.",
    )
