"""The speed of copies is the one that transfers have lately reached."""

import pytest
import trio

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MIB
from meshpacs.node.outgoing.copy_progress import MAX_COPIES, VALID_S, CopyProgress

HOLDER = NodeId(bytes(32))
STUDY = "1.2.3"


async def transfer(progress, *, bytes_s, chunks, links=1):
    """Send over links that share a connection, and each request a chunk when one has arrived."""
    with progress.transferring():
        for _ in range(links):
            progress.note_sent(HOLDER, STUDY, MIB, is_ahead=True)
        for _ in range(chunks):
            await trio.sleep(links * MIB / bytes_s)
            for _ in range(links):
                progress.note_sent(HOLDER, STUDY, MIB, is_ahead=False)


@pytest.mark.parametrize("links", [1, 4])
async def test_the_speed_is_known_once_the_first_chunks_have_arrived(autojump_clock, links):
    progress = CopyProgress()
    await transfer(progress, bytes_s=125_000, chunks=0, links=links)
    assert progress.bytes_s() == 0
    await transfer(progress, bytes_s=125_000, chunks=1, links=links)
    assert progress.bytes_s() == pytest.approx(125_000)


async def test_an_idle_time_does_not_lower_the_speed(autojump_clock):
    progress = CopyProgress()
    for _ in range(2):
        await transfer(progress, bytes_s=250_000, chunks=3)
        await trio.sleep(3600)
        assert progress.bytes_s() == pytest.approx(250_000)


@pytest.mark.parametrize(("before", "after"), [(2_500_000, 250_000), (250_000, 2_500_000)])
async def test_a_new_speed_replaces_the_former_one_within_minutes(autojump_clock, before, after):
    progress = CopyProgress()
    await transfer(progress, bytes_s=before, chunks=1000)
    await transfer(progress, bytes_s=after, chunks=150 * after // MIB)
    assert progress.bytes_s() == pytest.approx(after)


async def test_the_speed_is_forgotten_after_hours_without_a_transfer(autojump_clock):
    progress = CopyProgress()
    await transfer(progress, bytes_s=250_000, chunks=3)
    await trio.sleep(VALID_S + 1)
    assert progress.bytes_s() == 0


async def test_sent_bytes_count_until_the_lease_comes(autojump_clock):
    progress = CopyProgress()
    await transfer(progress, bytes_s=250_000, chunks=2)
    assert progress.unfinished == {(HOLDER, STUDY): 3 * MIB}
    progress.note_finished(HOLDER, STUDY)
    assert not progress.unfinished


async def test_copies_that_never_finish_take_limited_memory():
    progress = CopyProgress()
    for number in range(2 * MAX_COPIES):
        progress.note_sent(HOLDER, f"1.{number}", 1, is_ahead=True)
    assert len(progress.unfinished) == MAX_COPIES
