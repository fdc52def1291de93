"""A user's fetch opens more links to a slow holder without BBR, and needs none of them."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio

from meshpacs.common.limits import MAX_PARALLEL_LINKS
from meshpacs.mesh.fetching import holder_sessions, parallel_links
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.fetching.parallel_links import SLOW_BYTES_S, until_slow
from meshpacs.mesh.protocol.messages import Chunk, CompressedChunk
from meshpacs.mesh.transport import encrypted_stream
from meshpacs.mesh.transport.link import Link
from tests.mesh.fetching.fetch_nodes import fetch_nodes, instance
from tests.mesh.fetching.memory_link import pipe


@pytest.fixture(autouse=True)
def _slow_without_bbr(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encrypted_stream, "ask_for_bbr", lambda _: False)
    monkeypatch.setattr(holder_sessions, "until_slow", BulkClient.until_requested)
    monkeypatch.setattr(parallel_links, "LEAF_BYTES", 2000)


@pytest.mark.parametrize("loses_one", [False, True])
async def test_links_share_a_study_also_if_one_is_lost(
    tmp_path: Path, loses_one, monkeypatch
) -> None:
    send, used, all_used = Link.send, set(), trio.Event()

    async def when_all_are_used(link: Link, *messages) -> None:
        if isinstance(messages[0], Chunk | CompressedChunk) and not all_used.is_set():
            used.add(link)
            if len(used) == MAX_PARALLEL_LINKS:
                all_used.set()
                if loses_one:
                    await link.aclose()
            await all_used.wait()
        await send(link, *messages)

    monkeypatch.setattr(Link, "send", when_all_are_used)
    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        anna.take(*map(instance, range(12)))
        await bert.fetch()
        assert (bert.entries(), bert.blamed) == (anna.entries(), [])
        assert loses_one or len(anna.served) == 12


async def test_refused_links_and_a_missing_image_leave_the_first_link_working(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("meshpacs.common.limits.MAX_BULK_LINKS_PER_MEMBER", 1)
    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        anna.take(*map(instance, range(12)))
        anna.change = lambda _root, _index, data: data if anna.served else None
        done = await bert.fetch()
        assert (done.instances, done.missing_total, len(anna.served)) == (11, 1, 12)


async def test_a_holder_invites_none_for_copies_with_bbr_or_beyond_the_limit(
    tmp_path: Path, monkeypatch
) -> None:
    async with fetch_nodes(tmp_path, "anna", "bert", "carl") as nodes, AsyncExitStack() as links:
        anna, bert, carl = nodes

        async def invites(dial) -> bool:
            client = BulkClient(await links.enter_async_context(dial(anna.node)))
            await client.manifests([""])
            return client.more_links

        assert not await invites(bert.copies)
        for number in range(MAX_PARALLEL_LINKS + 1):
            assert await invites(bert.bulk) == (number < MAX_PARALLEL_LINKS)
        monkeypatch.setattr(encrypted_stream, "ask_for_bbr", lambda _: True)
        assert not await invites(carl.bulk)


async def waiting_client(bytes_s: int, monkeypatch: pytest.MonkeyPatch) -> BulkClient:
    received = property(lambda _: round(bytes_s * trio.current_time()))
    monkeypatch.setattr(BulkClient, "received_bytes", received)
    client = BulkClient(pipe()[0])
    client.more_links = True
    await client.want_leaves([bytes(32)])
    return client


@pytest.mark.parametrize(("bytes_s", "is_slow"), [(0, False), (9000, True), (SLOW_BYTES_S, False)])
async def test_neither_a_fast_nor_a_silent_link_is_slow(
    bytes_s, is_slow, monkeypatch, autojump_clock
) -> None:
    with trio.move_on_after(10) as wait:
        await until_slow(await waiting_client(bytes_s, monkeypatch))
    assert wait.cancelled_caught != is_slow
