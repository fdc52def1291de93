"""Links for images use BBR where the system allows it, and work without it."""

import socket
from pathlib import Path

import pytest
import trio

from meshpacs.mesh.transport.congestion import ask_for_bbr
from tests.mesh.fetching.fetch_nodes import fetch_nodes

ALLOWED = Path("/proc/sys/net/ipv4/tcp_allowed_congestion_control")
needs_bbr = pytest.mark.skipif(
    not (ALLOWED.exists() and "bbr" in ALLOWED.read_text()), reason="this system has no BBR"
)


@needs_bbr
async def test_bbr_replaces_the_default_of_the_system() -> None:
    async with trio.SocketStream(trio.socket.socket()) as stream:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")
        assert ask_for_bbr(stream)
        assert stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 3) == b"bbr"


@needs_bbr
async def test_links_for_fetches_and_copies_ask_for_it(tmp_path: Path) -> None:
    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        for dial in (bert.bulk, bert.copies):
            async with dial(anna.node) as link:
                assert link.has_bbr


@pytest.mark.parametrize("option", [None, 9999], ids=["not Linux", "refused"])
async def test_a_system_without_it_is_no_error(option, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trio.socket, "TCP_CONGESTION", option, raising=False)
    async with trio.SocketStream(trio.socket.socket()) as stream:
        assert not ask_for_bbr(stream)
