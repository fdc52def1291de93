"""The meeting place: serves the page that opens links, and connects browsers with their clinics.

Everything is below `/s`, so that a reverse proxy need not pass on anything else of this node. The
secret of a link follows its `#`, which browsers send to nobody.

It needs no sign-in. A node that is not a meeting place answers there only while it lists a link to
its own page, and connects browsers only with itself. Browsers that view a study together can go on
passing images to each other after the link has ended, until their next request to the clinic.
"""

import hmac
import time
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha1

import msgspec
import trio
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Mount, Route, WebSocketRoute
from starlette.websockets import WebSocket, WebSocketDisconnect

from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.ice_server import IceServer
from meshpacs.common.ids import NodeId, short
from meshpacs.common.logger import log
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.config import Config
from meshpacs.node.core.hooks import ViewerConnection
from meshpacs.web.admin_authentication import ON_TOKEN
from meshpacs.web.page.view_base import STATIC, KeptFiles, PageWriter
from meshpacs.web.page.viewer.viewer_tools import NAMES, attribute_names
from meshpacs.web.sharing.sealed_channel import NODE_BYTES

ROOT = "/s"

MAX_BROWSERS = 64
"""Maximum browsers that are connected at the same time."""

MAX_BROWSERS_OF_ONE = 16
"""Maximum browsers from one network address, which a whole practice may share."""

MAX_MESSAGE_BYTES = 80 * 1024

TURN_S = 12 * 3600
"""How long a password for the TURN server is valid."""


class MeetingPlace:
    """This node as the meeting place of browsers and clinics."""

    def __init__(
        self, node: WholeNode, writer: PageWriter, has_own_links: Callable[[], bool] = bool
    ) -> None:
        """A node that is not a meeting place connects browsers only to itself.

        It does so only if it `has_own_links`.
        """
        self._has_own_links = has_own_links
        self._node = node
        self._writer = writer
        self._browsers: dict[str, int] = {}

    def routes(self) -> list[BaseRoute]:
        return [
            Route(ROOT, self._page),
            Route(f"{ROOT}{NAMES}", attribute_names),
            Mount(f"{ROOT}/static/{{digest}}", KeptFiles(directory=STATIC)),
            WebSocketRoute(f"{ROOT}/connect/{{clinic}}", self._connect),
        ]

    @property
    def _config(self) -> Config:
        return self._node.context.config.config

    def _connects(self, clinic: NodeId) -> bool:
        is_own = clinic == self._node.node and self._has_own_links()
        return is_own or bool(self._config.sharing_meeting_place)

    async def _page(self, request: Request) -> Response:
        if not self._connects(self._node.node):
            raise HTTPException(404)
        below = {**request.scope, "root_path": request.scope.get("root_path", "") + ROOT}
        return self._writer.page(Request(below), "shared.html")

    async def _connect(self, socket: WebSocket) -> None:
        """Relay the messages between a browser and a clinic, until one of them leaves."""
        address = socket.client.host if socket.client else ""
        await socket.accept()
        with suppress(WebSocketDisconnect):
            error = await self._serve(socket, address)
            if error:
                await socket.send_text(msgspec.json.encode({"error": error}).decode())
            await socket.close()

    async def _serve(self, socket: WebSocket, address: str) -> str:
        """Connect a browser to its clinic, and relay their messages until the end.

        Returns the reason if the browser could not be connected, else an empty string.
        """
        clinic = None
        with suppress(ValueError):
            beginning = bytes.fromhex(socket.path_params["clinic"])
            if len(beginning) == NODE_BYTES:
                clinic = self._node.browser_relay.find(beginning)
        if clinic is None or not self._connects(clinic):
            return "unknown"
        if (
            sum(self._browsers.values()) >= MAX_BROWSERS
            or self._browsers.get(address, 0) >= MAX_BROWSERS_OF_ONE
        ):
            return "busy"
        self._browsers[address] = self._browsers.get(address, 0) + 1
        try:
            ice = ice_servers(self._config, time.time)
            async with self._node.browser_relay.connect(clinic, address, ice) as connection:
                if on_token := socket.scope.get("state", {}).get(ON_TOKEN):
                    on_token()  # lifts the deadline for unauthenticated connections
                log.info("browser_connected", clinic=short(clinic))
                await _pass_on(socket, connection, ice)
        except MeshError as fault:
            log.info("browser_not_connected", clinic=short(clinic), cause=fault.what)
            return "away"
        finally:
            self._browsers[address] -= 1
            if not self._browsers[address]:
                del self._browsers[address]
        return ""


async def _pass_on(
    socket: WebSocket, connection: ViewerConnection, ice: tuple[IceServer, ...]
) -> None:
    servers = [
        {"urls": server.url, "username": server.username, "credential": server.credential}
        for server in ice
    ]
    await socket.send_text(msgspec.json.encode({"connected": True, "ice": servers}).decode())

    async def from_browser() -> None:
        with suppress(Unavailable):
            # A text has no bytes, and neither has the last event, by which the browser leaves.
            while message := (await socket.receive()).get("bytes"):
                if len(message) > MAX_MESSAGE_BYTES:
                    break
                await connection.send(message)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(from_browser)
        with suppress(WebSocketDisconnect, Unavailable):
            while True:
                await socket.send_bytes(await connection.receive())
        nursery.cancel_scope.cancel()


def ice_servers(config: Config, wall_s: Callable[[], float]) -> tuple[IceServer, ...]:
    """The configured STUN and TURN servers, with a password that expires.

    coturn checks it by `use-auth-secret`, as draft-uberti-behave-turn-rest describes.
    """
    if not config.sharing_turn_secret:
        return tuple(IceServer(url) for url in config.sharing_turn)
    user = str(int(wall_s()) + TURN_S)
    digest = hmac.digest(config.sharing_turn_secret.encode(), user.encode(), sha1)
    password = b64encode(digest).decode()
    return tuple(IceServer(url, user, password) for url in config.sharing_turn)
