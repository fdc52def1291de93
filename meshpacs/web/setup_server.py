"""Serves the views of `meshpacs setup` on loopback, until the home has a node and a user."""

import socket
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

import trio

from meshpacs.common.addresses import parse_address
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.config import DICOM_LISTEN, HTTP_LISTEN, MESH_LISTEN, WEB_LISTEN
from meshpacs.node.core.home import Home
from meshpacs.node.core.new_settings import prepared_settings
from meshpacs.web.listeners import THIS_HOST
from meshpacs.web.page.setup.clinic_form import prepared_addresses
from meshpacs.web.page.setup.setup import KEY_S, Setup
from meshpacs.web.page.setup.setup_ports import reserved_port
from meshpacs.web.server import serve_http
from meshpacs.web.sessions import Sessions

DEFAULTS = {"web": WEB_LISTEN, "mesh": MESH_LISTEN, "http": HTTP_LISTEN, "dicom": DICOM_LISTEN}


async def serve_setup(home: Home, show: Callable[[str], None]) -> tuple[Sessions, int]:
    """Return the session of the first user, and the port at which its browser waits.

    `show` gets the address with the key.

    Raises:
        LocalFault: the time is over, the page's port is in use, or config.toml has an error.
    """
    prepared = prepared_settings(home)
    web = prepared.get("web_listen", WEB_LISTEN)
    if home.has_node and not web:
        raise LocalFault(
            "The web page of this node is switched off.",
            "`meshpacs config set web.listen={listen}` switches it on.",
        ).format(listen=WEB_LISTEN)

    def reserve(server: str) -> socket.socket:
        others = DEFAULTS.keys() - {server}
        avoided = {port for other in others for _, port in prepared_addresses(prepared, other)}
        return reserved_port(parse_address(DEFAULTS[server])[1], avoided)

    with ExitStack() as stack:
        # They stay in use until the node starts, so that another set-up on this host takes others.
        reserved = {
            server: stack.enter_context(reserve(server))
            for server in DEFAULTS
            if server == "web" or not home.has_node
        }
        ports: dict[str, int] = {server: sock.getsockname()[1] for server, sock in reserved.items()}
        reserved["web"].close()
        if web and web != WEB_LISTEN:
            ports["web"] = parse_address(web, any_port=True)[1] or ports["web"]
        setup = Setup(home, ports)
        async with trio.open_nursery() as nursery:
            serve = partial(serve_http, setting="web")
            address = f"{THIS_HOST}:{ports['web']}"
            await nursery.start(serve, setup.app(), address, setup.finished)
            show(f"http://{address}/setup?key={setup.key}")
            async with trio.open_nursery() as working:
                working.start_soon(setup.restore.worker.run)
                while setup.remaining_s > 0 and not setup.finished.is_set():
                    with trio.move_on_after(setup.remaining_s):
                        await setup.finished.wait()
                working.cancel_scope.cancel()
            if not setup.finished.is_set():
                raise LocalFault(
                    "The set-up was not used for {n:.0f} minutes.",
                    "`meshpacs setup` continues it, with a new address.",
                ).format(n=KEY_S / 60)
    return setup.sessions, ports["web"]
