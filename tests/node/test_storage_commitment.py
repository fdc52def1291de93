"""Requests for storage commitment survive a kill, within limits, and what is committed."""

from contextlib import asynccontextmanager

import pytest
import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.disk import DiskReserveReached
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import SECOND
from meshpacs.common.instances import InstanceReference
from meshpacs.node import storage_commitment as module
from meshpacs.node.storage_commitment import (
    GIVE_UP_US,
    GIVEN_UP,
    OPEN,
    SHOWN_GIVEN_UP_US,
    CommitmentCheck,
    CommitmentResult,
    CommitmentStore,
    RequestNotAccepted,
    retry_at,
)
from tests.mesh.fetching.fetch_nodes import CT, STUDY, instance


def test_waits_between_attempts_grow_from_a_minute_to_an_hour_for_a_day():
    asked = now = 1_700_000_000 * SECOND
    waits, attempts = [], 0
    while True:
        attempts += 1
        due = retry_at(attempts, asked, now)
        if due is None:
            break
        waits.append((due - now) // SECOND)
        now = due
    assert waits[:8] == [60, 120, 240, 480, 960, 1920, 3600, 3600]
    assert now - asked == GIVE_UP_US == 24 * 3600 * SECOND
    assert sum(waits) == 24 * 3600
    assert all(0 < wait <= 3600 for wait in waits)


def test_the_wait_is_an_hour_at_most_after_many_attempts():
    assert retry_at(10_000, 0, 0) == 3600 * SECOND


ONE, TWO = InstanceReference("1.2", "1.2.1"), InstanceReference("1.2", "1.2.2")


class Wall:
    """A wall clock that a test sets."""

    def __init__(self):
        self.now = 1_700_000_000 * SECOND

    def __call__(self):
        return self.now


@asynccontextmanager
async def kept(folder, wall=None):
    commitments = await CommitmentStore.open(folder / "c.sqlite", wall or Wall())
    try:
        yield commitments
    finally:
        with trio.move_on_after(5, shield=True):
            await commitments.close()


async def ask(commitments, *references, title="CT1", uid="1.9"):
    return await commitments.keep(title, "192.0.2.7", "MESHPACS", uid, references or (ONE,))


async def test_requests_are_still_there_after_a_kill(tmp_path):
    async with kept(tmp_path) as first:
        asked = await ask(first, TWO, ONE)
        # Not closed: as a kill leaves it.
        async with kept(tmp_path) as second:
            assert await second.open_requests() == (asked,)
            assert await second.references(asked) == (TWO, ONE)
    assert (asked.title, asked.host, asked.called) == ("CT1", "192.0.2.7", "MESHPACS")
    assert (asked.uid, asked.instances, asked.state) == ("1.9", 2, OPEN)
    assert (tmp_path / "c.sqlite").stat().st_mode & 0o077 == 0


async def test_a_repeated_request_is_the_same_transaction_until_it_has_ended(tmp_path):
    async with kept(tmp_path) as commitments:
        asked = await ask(commitments)
        assert await ask(commitments) == asked
        await commitments.reported(asked)
        assert await commitments.open_requests() == ()
        again = await ask(commitments)
        assert await commitments.open_requests() == (again,)
        assert not again.duplicate


async def test_a_transaction_uid_used_for_other_instances_is_a_duplicate(tmp_path):
    async with kept(tmp_path) as commitments:
        first = await ask(commitments, ONE)
        second = await ask(commitments, TWO)
        assert (first.duplicate, second.duplicate) == (False, True)
        for each in (first, second):
            await commitments.reported(each)
        assert not (await ask(commitments, ONE)).duplicate
        assert (await ask(commitments, TWO)).duplicate
        # Of another requestor it is another transaction.
        assert not (await ask(commitments, TWO, title="MR1")).duplicate


async def test_failed_attempts_are_counted_and_the_request_is_given_up_after_a_day(tmp_path):
    wall = Wall()
    async with kept(tmp_path, wall) as commitments:
        asked = await ask(commitments)
        assert commitments.left_s(asked) <= 0
        tried = await commitments.attempt_failed(asked, "It is off.", "Switch it on.")
        assert (tried.attempts, commitments.left_s(tried)) == (1, 60)
        assert await commitments.open_requests() == (tried,)
        assert commitments.until_given_up_s(tried) == GIVE_UP_US / SECOND
        wall.now += GIVE_UP_US
        over = await commitments.attempt_failed(tried, "It is off.", "Switch it on.")
        assert over.state == GIVEN_UP
        assert await commitments.open_requests() == ()
        view = await commitments.view()
        assert (view.open, view.given_up) == (0, 1)
        (shown,) = view.transactions
        assert (shown.what, shown.mend, shown.state) == ("It is off.", "Switch it on.", GIVEN_UP)
        assert (shown.calling, shown.transaction_uid, shown.attempts) == ("CT1", "1.9", 2)
        wall.now += SHOWN_GIVEN_UP_US
        assert (await commitments.view()).given_up == 0


async def test_waiting_for_a_person_is_not_an_attempt(tmp_path):
    async with kept(tmp_path) as commitments:
        asked = await ask(commitments)
        waits = await commitments.waits(asked, "Nobody knows its port.", "Say it.")
        assert (waits.attempts, waits.what) == (0, "Nobody knows its port.")
        assert await commitments.open_requests() == (waits,)
        assert await commitments.waits(waits, waits.what, waits.mend) is waits


async def test_open_requests_are_limited_in_total_and_for_each_requestor(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "MAX_OPEN_COMMITMENTS_PER_AE", 2)
    monkeypatch.setattr(module, "MAX_OPEN_COMMITMENTS", 3)
    async with kept(tmp_path) as commitments:
        asked = [await ask(commitments, uid=f"1.{number}") for number in range(2)]
        with pytest.raises(RequestNotAccepted, match="CT1 has 2 requests"):
            await ask(commitments, uid="1.2")
        assert await ask(commitments, uid="1.1") == asked[1]  # a repeat needs no room
        await ask(commitments, title="MR1")
        with pytest.raises(RequestNotAccepted, match="3 requests"):
            await ask(commitments, title="MR2")
        await commitments.reported(asked[0])
        monkeypatch.setattr(module, "MAX_OPEN_COMMITMENT_INSTANCES", 3)
        with pytest.raises(RequestNotAccepted):
            await ask(commitments, ONE, TWO, title="MR2")
        await ask(commitments, ONE, title="MR2")


async def test_the_oldest_ended_requests_are_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "MAX_CLOSED_COMMITMENTS", 2)
    async with kept(tmp_path) as commitments:
        waits = await ask(commitments, uid="1.0")
        for number in range(1, 5):
            await commitments.reported(await ask(commitments, uid=f"1.{number}"))
        assert await commitments.open_requests() == (waits,)
        assert not (await ask(commitments, TWO, uid="1.1")).duplicate
        assert (await ask(commitments, TWO, uid="1.4")).duplicate


async def test_a_damaged_file_is_renamed_and_reported(tmp_path):
    async with kept(tmp_path) as commitments:
        await ask(commitments)
    (tmp_path / "c.sqlite").write_bytes(b"nothing of ours" * 1000)
    async with kept(tmp_path) as commitments:
        assert "c.sqlite was damaged" in (await commitments.view()).repaired
        assert await commitments.open_requests() == ()
        await ask(commitments)
    assert (tmp_path / "c.sqlite.damaged").exists()
    async with kept(tmp_path) as commitments:
        assert (await commitments.view()).repaired == ""
        assert len(await commitments.open_requests()) == 1


async def test_a_request_on_a_full_disk_is_refused_as_a_whole(tmp_path):
    async with kept(tmp_path) as commitments:
        asked = await ask(commitments)
        (pages,) = commitments.connect().execute("PRAGMA page_count").fetchone()
        commitments.connect().execute(
            f"PRAGMA max_page_count = {pages}"
        )  # what a full disk looks like
        many = tuple(InstanceReference(f"1.{n}", f"{n * 7919}") for n in range(20_000))
        with pytest.raises(RequestNotAccepted, match="full"):
            await ask(commitments, *many, uid="1.8")
        assert await commitments.open_requests() == (asked,)


async def test_a_failing_disk_is_not_reported_as_too_many_requests(tmp_path):
    async with kept(tmp_path) as commitments:
        asked = await ask(commitments)
        commitments.connect().execute("DROP TABLE transactions")
        with pytest.raises(Unavailable) as caught:
            await commitments.references(asked)
        assert not isinstance(caught.value, RequestNotAccepted)
    with pytest.raises(Unavailable):
        await CommitmentStore.open(tmp_path / "no folder" / "c.sqlite", Wall())


FIRST_IMAGE, SECOND_IMAGE = (InstanceReference(CT, f"{STUDY}.1.{number}") for number in (1, 2))


@pytest.fixture
def archive(tmp_path):
    with Archive.open(tmp_path / "archive") as opened:
        keep(opened, instance(1, size=3_000_000))
        yield opened


def keep(archive, data):
    receive_instance = archive.write_instance()
    receive_instance.write(data)
    receive_instance.commit()


def blob(archive):
    return next((archive.folder / "blobs").rglob("*.dcm"))


async def test_an_instance_is_committed_if_it_is_here_with_the_same_class(
    archive,
):
    held = CommitmentCheck(ArchiveExecutor(archive))
    assert await held.commitment_result(FIRST_IMAGE, reread=True) is CommitmentResult.COMMITTED
    assert await held.commitment_result(SECOND_IMAGE, reread=True) is CommitmentResult.ABSENT
    other = InstanceReference("1.2.840.10008.5.1.4.1.1.4", FIRST_IMAGE.sop_uid)
    assert await held.commitment_result(other, reread=True) is CommitmentResult.OTHER_CLASS


async def test_all_bytes_are_read_again_for_a_request(archive):
    held = CommitmentCheck(ArchiveExecutor(archive))
    with blob(archive).open("r+b") as file:
        file.seek(2_000_000)
        file.write(b"?")
    assert await held.commitment_result(FIRST_IMAGE, reread=False) is CommitmentResult.COMMITTED
    assert await held.commitment_result(FIRST_IMAGE, reread=True) is CommitmentResult.ABSENT
    assert (
        await held.commitment_result(FIRST_IMAGE, reread=False) is CommitmentResult.ABSENT
    )  # the damage was noted
    assert [loss.sop_uid for loss in archive.losses()] == [FIRST_IMAGE.sop_uid]


async def test_an_instance_whose_file_is_missing_is_absent(archive):
    blob(archive).unlink()
    assert (
        await CommitmentCheck(ArchiveExecutor(archive)).commitment_result(FIRST_IMAGE, reread=True)
        is CommitmentResult.ABSENT
    )


async def test_an_instance_in_conflict_is_not_committed(archive):
    keep(archive, instance(1, variant=1))
    assert (
        await CommitmentCheck(ArchiveExecutor(archive)).commitment_result(FIRST_IMAGE, reread=True)
        is CommitmentResult.IN_CONFLICT
    )


async def test_an_absent_instance_on_a_full_disk_is_reported_as_no_room(archive, monkeypatch):
    def none(*_words):
        raise DiskReserveReached("There is no room.")

    monkeypatch.setattr(archive.disk, "require_space", none)
    assert (
        await CommitmentCheck(ArchiveExecutor(archive)).commitment_result(SECOND_IMAGE, reread=True)
        is CommitmentResult.NO_ROOM
    )
    assert (
        await CommitmentCheck(ArchiveExecutor(archive)).commitment_result(FIRST_IMAGE, reread=True)
        is CommitmentResult.COMMITTED
    )


async def test_nothing_is_committed_on_a_failing_disk(archive, monkeypatch):
    def fails(*_words):
        raise Unavailable("The disk does not answer.")

    monkeypatch.setattr(Contents, "read_leaf", fails)
    assert (
        await CommitmentCheck(ArchiveExecutor(archive)).commitment_result(FIRST_IMAGE, reread=True)
        is CommitmentResult.FAILED
    )
