"""`LocalNetwork`: finds nodes of the same mesh on the local network by mDNS (RFC 6762).

Nodes announce their port, and keyed digests of their mesh and node ids. An observer without these
ids learns only that meshpacs runs there, and can recognize the same node again.
"""

import hashlib
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial

import trio

from meshpacs.common.ids import MeshId, NodeId
from meshpacs.common.logger import log

CLOSE_S = 1.0
"""Seconds that a stopping node waits for its mDNS goodbye to be sent."""

MAX_ADDRESSES = 16
"""Maximum addresses that are kept for one node."""

MAX_FOUND = 1000
"""Maximum nodes that are remembered, because anybody on the local network can announce some."""


def mesh_tag(mesh: MeshId) -> str:
    """The tag that nodes of this mesh announce."""
    return hashlib.sha256(b"meshpacs/mdns/1\0" + mesh).hexdigest()[:16]


def node_tag(mesh: MeshId, node: NodeId) -> str:
    """The tag that the given node announces in its mesh."""
    return hashlib.sha256(b"meshpacs/mdns/1\0" + mesh + node).hexdigest()[:16]


class LocalNetwork:
    """Addresses of a mesh's nodes on the local network, by their tags."""

    def __init__(self, mesh: MeshId) -> None:
        self._mesh = mesh
        self._found: dict[tuple[str, str], Sequence[str]] = {}
        """The addresses found, by the local interface address and the announced name.

        The name begins with the node's tag.
        """
        self.changed = trio.Event()
        """An event that is set, and replaced, when a node has been found."""

    def addresses(self, node: NodeId) -> tuple[str, ...]:
        """The addresses at which the given node was found on the local network."""
        return self.all_addresses(node_tag(self._mesh, node))[:MAX_ADDRESSES]

    def all_addresses(self, tag: str = "") -> tuple[str, ...]:
        """Addresses of all nodes that were found, or of the node with this tag."""
        found = (addresses for (_, name), addresses in self._found.items() if name.startswith(tag))
        return tuple(dict.fromkeys(address for addresses in found for address in addresses))

    async def run(self, node: NodeId | None, port: int, own: Sequence[str]) -> None:
        """Look for nodes until cancelled, on the interfaces with these local IPv4 addresses.

        Unless the port is None, this node is announced too.
        """
        token = trio.lowlevel.current_trio_token()
        opened = ExitStack()

        def found(address: str, name: str, addresses: Sequence[str]) -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(self._note, (address, name), addresses)

        def start() -> None:
            from meshpacs.mesh.transport.mdns import Interface  # zeroconf is slow to import

            tags = mesh_tag(self._mesh), node_tag(self._mesh, node) if node else ""
            for address in own[:MAX_ADDRESSES]:
                opened.callback(Interface(address, *tags, port, partial(found, address)).close)

        try:
            await trio.to_thread.run_sync(start)
            await trio.sleep_forever()
        except OSError as error:
            log.info("local_network_not_searched", cause=str(error))
        finally:
            with trio.move_on_after(CLOSE_S, shield=True):
                await trio.to_thread.run_sync(opened.close, abandon_on_cancel=True)
            self._found.clear()

    def _note(self, key: tuple[str, str], addresses: Sequence[str]) -> None:
        """Keep the addresses of a node, or forget one that has left."""
        self._found.pop(key, None)
        if addresses and len(self._found) < MAX_FOUND:
            self._found[key] = addresses[:MAX_ADDRESSES]
            self.changed.set()
            self.changed = trio.Event()
