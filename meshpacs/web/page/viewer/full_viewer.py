"""The full viewer: an unmodified build of OHIF, at `/viewer`.

It loads its files from `/`, so they are served there. Behind a proxy with a path prefix, that
prefix is written into the files. Only these files may evaluate scripts, which the viewer's JPEG
2000 decoder needs.
"""

import gzip
import re
from base64 import b64encode
from hashlib import sha256
from pathlib import Path
from urllib.parse import quote

import trio
from markupsafe import Markup
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import FileResponse, Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_VIEWER_UPLOAD_BYTES, MIB
from meshpacs.web.page.advice import advice_text
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.settings.settings import settings_page
from meshpacs.web.page.view_base import (
    HEADERS,
    STATIC,
    Effect,
    Views,
    address,
    caller_of,
    done,
    get,
    media_type_of,
    post,
    static_digest,
    texts_of,
)
from meshpacs.web.uploads import uploaded_file
from meshpacs.web.users import UserRole
from meshpacs.web.viewer_package import KEEP_PACKED, add_viewer, remove_viewer, tested_version

POLICY = (
    "default-src 'none'; script-src 'self' 'unsafe-eval' blob: {inline}; worker-src 'self' blob:; "
    "style-src 'self' 'unsafe-inline'; img-src 'self' blob: data:; font-src 'self' data:; "
    "media-src 'self' blob:; connect-src 'self' blob: data:; manifest-src 'self'; "
    "frame-ancestors 'none'; form-action 'none'; base-uri 'none'; object-src 'self' blob:; "
    "frame-src 'self' blob:"
)
"""The Content Security Policy; `{inline}` takes the digests of the scripts in `index.html`."""

ROOTS = {
    ".html": (b'="/',),
    ".css": (b"url(/",),
    ".js": (b'__webpack_require__.p = "/', b"browserImportFunction('/"),
}
"""How the viewer's files of each kind refer to `/`."""


class FullViewer(Views):
    """Serves the viewer, and lets administrators add and remove it as `meshpacs viewer` does."""

    @get("/settings/viewer", UserRole.ADMINISTRATOR)
    async def show(self, request: Request) -> Response:
        """The viewer in use, and the form for its package."""
        return settings_page(
            self._writer,
            request,
            "settings_viewer.html",
            viewer=self._writer.viewer_files,
            tested=tested_version(),
            limit=MAX_VIEWER_UPLOAD_BYTES,
            too_large=advice_text(texts_of(request).language, str(_too_large())),
        )

    @post("/settings/viewer", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def add(self, request: Request) -> Response:
        """Install the viewer package in the request's body.

        Only the tested package is accepted, because its scripts run with the rights of the users.
        """
        node = self._node
        async with uploaded_file(node, request, MAX_VIEWER_UPLOAD_BYTES, _too_large) as file:
            added = await trio.to_thread.run_sync(add_viewer, node.context.home.viewer, file.path)
        return done(request, "/settings/viewer", "settings.viewer_added", version=added.version)

    @post("/settings/viewer/remove", UserRole.ADMINISTRATOR)
    async def remove(self, request: Request) -> Response:
        (await read_form(request)).check(self._writer.viewer_files.own)
        await trio.to_thread.run_sync(remove_viewer, self._node.context.home.viewer)
        return done(request, "/settings/viewer", "settings.viewer_removed")

    @get("/viewer")
    @get("/viewer/{path:path}")
    async def index(self, request: Request) -> Response:
        """Serve the viewer's `index.html` at the URLs that its scripts generate.

        The address of its study list, which is turned off, leads to the view "Studies".
        """
        file = self._writer.viewer_files.find("index.html")
        if file is None:
            raise LocalFault(
                "The full viewer is not installed.",
                "An administrator can add it under Settings.",
            )
        html = await trio.to_thread.run_sync(_read, file, _root(request))
        scripts = re.findall(rb"<script>(.*?)</script>", html, re.DOTALL)
        digests = [b64encode(sha256(script).digest()).decode() for script in scripts]
        policy = POLICY.format(inline=" ".join(f"'sha256-{digest}'" for digest in digests))
        headers = HEADERS | {"Content-Security-Policy": policy}
        if not request.path_params.get("path"):
            headers["Refresh"] = f"0; url={address(request, '/studies')}"
        lock = Markup('<script type="module" src="{}" data-user="{}"></script>').format(
            address(request, f"/static/{static_digest()}/session.js"), caller_of(request).name
        )
        return Response(html + lock.encode(), headers=headers, media_type="text/html")

    @get("/app-config.js", role=None)
    async def configuration(self, request: Request) -> Response:
        """The file with which the viewer is configured."""
        del request
        headers = {"Cache-Control": "no-cache"}
        return FileResponse(
            STATIC / "full-viewer.js", headers=headers, media_type="text/javascript"
        )

    async def file(self, request: Request) -> Response:
        """One of the viewer's own files.

        Raises:
            HTTPException: there is no such file.
        """
        name = request.path_params["name"]
        file = self._writer.viewer_files.find(name)
        package = self._writer.viewer_files.package
        if file is None or package is None:
            raise HTTPException(404)
        tag = f'"{package.version}{package.sha512[:16]}"'
        headers = {
            "Cache-Control": "private, no-cache",
            "Content-Security-Policy": POLICY.format(inline=""),
            "ETag": tag,
            "Vary": "Accept-Encoding",
            "X-Content-Type-Options": "nosniff",
        }
        if request.headers.get("if-none-match") == tag:
            return Response(status_code=304, headers=headers)
        media_type = media_type_of(name)
        root = _root(request)
        is_compressed = "gzip" in request.headers.get("accept-encoding", "")
        if is_compressed:
            headers["Content-Encoding"] = "gzip"
            if root == b"/" or Path(name).suffix not in ROOTS:
                return FileResponse(file, headers=headers, media_type=media_type)
        content = await trio.to_thread.run_sync(_read, file, root)
        if is_compressed:
            content = await trio.to_thread.run_sync(gzip.compress, content, 3)
        return Response(content, headers=headers, media_type=media_type)


def _too_large() -> LocalFault:
    return LocalFault(
        "The file has more than {mib} MiB: it has been unpacked, or is not the viewer's package.",
        KEEP_PACKED,
    ).format(mib=MAX_VIEWER_UPLOAD_BYTES // MIB)


def _root(request: Request) -> bytes:
    return quote(address(request, "/"), safe="/%").encode()


def _read(file: Path, root: bytes) -> bytes:
    """The content of a compressed file, with its references to `/` replaced by `root`."""
    content = gzip.decompress(file.read_bytes())
    for reference in ROOTS.get(Path(file.stem).suffix, ()):
        content = content.replace(reference, reference[:-1] + root)
    return content
