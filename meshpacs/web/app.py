"""The application at `web.listen`.

The page at `/`, DICOMweb at `/dicomweb` and below `/collections/NAME`, links to shared studies at
`/s`, metrics at `/metrics`.
"""

from collections.abc import Sequence

from starlette.middleware.cors import CORSMiddleware
from starlette.types import ASGIApp, Receive, Scope, Send

from meshpacs.features.whole_node import WholeNode
from meshpacs.web.callers import Callers
from meshpacs.web.dicomweb.app import dicomweb_app
from meshpacs.web.dicomweb.collection_root import COLLECTION_PATH
from meshpacs.web.dicomweb.http.responses import COLLECTION_ROOT, ROOT
from meshpacs.web.metrics import PATH as METRICS
from meshpacs.web.metrics import MetricsApp
from meshpacs.web.page.app import page_app
from meshpacs.web.proxy import ReverseProxies
from meshpacs.web.viewer_package import ViewerFiles


def web_app(
    node: WholeNode,
    callers: Callers,
    public_url: str = "",
    cors_origins: Sequence[str] = (),
    full_viewer: ViewerFiles | None = None,
    sharing: ASGIApp | None = None,
    trusted_proxies: Sequence[str] = (),
) -> ASGIApp:
    """Return the page, DICOMweb, links and metrics as one ASGI application.

    `public_url` is the address of a reverse proxy. Its path is not part of the requests' paths.
    `cors_origins` are other sites whose pages may use DICOMweb, with a token but without cookies.
    `sharing` makes and opens links to studies.
    """
    dicomweb = dicomweb_app(node, callers)
    page = page_app(node, callers, full_viewer)
    metrics = MetricsApp(node, callers)
    if cors_origins:
        dicomweb = CORSMiddleware(
            dicomweb,
            [origin.rstrip("/").lower() for origin in cors_origins],
            allow_methods=["GET", "POST", "PUT", "DELETE"],
            allow_headers=["*"],
            expose_headers=["*"],
        )
    proxies = ReverseProxies(public_url, trusted_proxies)

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        path = scope.get("path", "")
        serve = dicomweb if path == ROOT or path.startswith(f"{ROOT}/") else page
        if found := COLLECTION_PATH.match(path):
            serve = dicomweb
            scope = {**scope, COLLECTION_ROOT: found["root"]}
        if sharing is not None and f"{path}/".startswith(("/s/", "/share/")):
            serve = sharing
        if path == METRICS:
            serve = metrics
        await serve(proxies.original(scope), receive, send)

    return app
