"""Stored changes are durable, and a crash can only cut off the last append."""

import errno
import itertools
import os
import tempfile
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Self

import pytest
import trio
import trio.testing

from meshpacs.common import disk
from meshpacs.common.disk import write_durably
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.mesh import roster_store
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.protocol.messages import RosterItems
from meshpacs.mesh.roster_store import KINDS, MARK_BYTES, Kind, RosterLog, RosterStore
from tests.mesh.membership.sample_mesh import Mesh, identity, mesh_of

ANNA = NodeId(b"a" * 32)
BERT = NodeId(b"b" * 32)


@pytest.fixture
def log(tmp_path: Path) -> RosterLog:
    return RosterLog(tmp_path / "roster.log")


def test_records_are_read_in_the_order_of_their_appends(log: RosterLog) -> None:
    assert log.read() == ([], "")
    log.append([("entry", b"one"), ("record", b"")])
    log.append([("admission", b"x" * 5000)])
    assert log.read() == ([("entry", b"one"), ("record", b""), ("admission", b"x" * 5000)], "")


def test_an_append_cut_off_at_any_byte_is_moved_aside(log: RosterLog) -> None:
    log.append([("entry", b"one")])
    whole = log.path.stat().st_size
    log.append([("record", b"two")])
    data = log.path.read_bytes()
    for size in range(whole + 1, len(data)):
        log.path.write_bytes(data[:size])
        records, message = log.read()
        assert records == [("entry", b"one")], size
        kept = whole if size < whole + MARK_BYTES else whole + MARK_BYTES
        if size > kept:
            assert f"The last {size - kept} bytes" in message
            assert log.path.with_name("roster.log.torn").read_bytes() == data[kept:size]
        log.append([("record", b"again")])
        assert log.read() == ([("entry", b"one"), ("record", b"again")], "")


def test_an_append_whose_end_was_not_written_is_moved_aside(log: RosterLog) -> None:
    log.append([("entry", b"one")])
    whole = log.path.stat().st_size
    log.append([("record", b"two")])
    data = bytearray(log.path.read_bytes())
    data[whole + 5 :] = bytes(len(data) - whole - 5)
    log.path.write_bytes(data)
    assert log.read()[0] == [("entry", b"one")]


def test_a_file_cut_off_in_its_first_line_is_replaced(log: RosterLog) -> None:
    log.path.write_bytes(b"meshpacs/ro")
    assert log.read() == ([], "")
    log.append([("entry", b"one")])
    assert log.read() == ([("entry", b"one")], "")


@pytest.mark.parametrize("sector", [512, 4096])
def test_an_append_that_lacks_any_sector_is_moved_aside(log: RosterLog, sector: int) -> None:
    first: list[tuple[Kind, bytes]] = [("entry", b"one"), ("record", b"two" * 100)]
    log.append(first)
    before = log.path.stat().st_size
    last: list[tuple[Kind, bytes]] = [("admission", bytes([i]) * 900) for i in range(1, 12)]
    log.append(last)
    data = log.path.read_bytes()
    for at in range(before - before % sector, len(data), sector):
        torn = bytearray(data)
        gone = slice(max(before, at), at + sector)
        torn[gone] = bytes(len(data[gone]))
        log.path.write_bytes(torn)
        records, message = log.read()
        assert records == [*first, *last][: len(records)], at
        assert 2 <= len(records) < 13
        assert "were torn" in message
        assert log.read() == (records, "")


def test_damage_before_the_last_append_is_reported_and_nothing_is_removed(log: RosterLog) -> None:
    log.append([("entry", b"one"), ("record", b"two")])
    log.append([("record", b"three")])
    data = bytearray(log.path.read_bytes())
    data[data.index(b"one")] ^= 1
    log.path.write_bytes(data)
    with pytest.raises(Damaged, match=r"roster\.log is damaged"):
        log.read()
    assert log.path.read_bytes() == data
    log.path.write_bytes(b"something else")
    with pytest.raises(Damaged):
        log.read()


def test_a_record_of_unknown_kind_is_damage(log: RosterLog) -> None:
    log.append([("entry", b"one")])
    data = bytearray(log.path.read_bytes())
    at = data.index(b"one") - 1
    data[at] = 9
    data[at + 4 :] = zlib.crc32(bytes(data[at : at + 4])).to_bytes(4, "big")
    log.path.write_bytes(data)
    with pytest.raises(Damaged):
        log.read()


def test_a_failed_append_is_removed(log: RosterLog, monkeypatch: pytest.MonkeyPatch) -> None:
    log.append([("entry", b"one")])

    def full(handle: int) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", full)
        with pytest.raises(OSError, match="No space"):
            log.append([("entry", b"two")])
    assert log.read() == ([("entry", b"one")], "")


class FileOnFullDisk:
    """A file that can grow by `free` bytes; with `failing` it cannot be truncated then."""

    def __init__(self, path: Path, free: int, *, failing: bool = False) -> None:
        self._file = path.open("ab", buffering=0)
        self._free = free
        self._failing = failing

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    def write(self, data: memoryview) -> int:
        if not self._free:
            raise OSError(errno.ENOSPC, "No space left on device")
        taken = self._file.write(data[: self._free])
        self._free -= taken
        return taken

    def truncate(self, size: int) -> int:
        if self._failing and self._free == 0:
            raise OSError(errno.EIO, "Input/output error")
        return self._file.truncate(size)

    def __getattr__(self, name: str) -> object:
        return getattr(self._file, name)


@pytest.mark.parametrize("failing", [False, True], ids=["full", "failing"])
@pytest.mark.parametrize("first", [False, True])
@pytest.mark.parametrize("free", [0, 1, 7, 20])
def test_an_append_that_a_full_disk_cut_off_does_not_damage_the_next(
    log: RosterLog, monkeypatch: pytest.MonkeyPatch, free: int, *, first: bool, failing: bool
) -> None:
    if not first:
        log.append([("entry", b"one")])
    with monkeypatch.context() as patch:
        file = FileOnFullDisk(log.path, free, failing=failing)
        patch.setattr(Path, "open", lambda *_, **__: file)
        with pytest.raises(OSError, match="No space"):
            log.append([("entry", b"that is torn")])
    log.append([("entry", b"two")])
    before = [] if first else [("entry", b"one")]
    assert log.read() == ([*before, ("entry", b"two")], "")


async def test_settled_waits_until_changes_are_on_the_disk(log: RosterLog) -> None:
    boots: dict[NodeId, int] = {}
    store = RosterStore(log, boots.update, RosterItems)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.run)
        await store.settled()
        store.keep_roster([b"e"], [b"a"], [b"r"])
        store.keep_boot(ANNA, 7)
        await store.settled()
        assert log.read()[0] == [("entry", b"e"), ("admission", b"a"), ("record", b"r")]
        assert boots == {ANNA: 7}
        store.keep_boot(ANNA, 8)
        store.keep_boot(ANNA, 9)
        await store.settled()
        assert boots == {ANNA: 9}
        nursery.cancel_scope.cancel()


async def test_a_failed_write_is_reported_and_repeated(
    log: RosterLog, autojump_clock: trio.testing.MockClock
) -> None:
    kept: dict[NodeId, int] = {}
    full = True

    def keep(boots: Mapping[NodeId, int]) -> None:
        if full:
            raise OSError(28, "No space left on device")
        kept.update(boots)

    store = RosterStore(log, keep, lambda: RosterItems(records=(b"e",)))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.run)
        store.keep_roster([b"e"], [], [])
        store.keep_boot(ANNA, 7)
        with pytest.raises(LocalFault, match="disk is full"):
            await store.settled()
        store.keep_boot(BERT, 1)
        full = False
        await store.settled()
        assert kept == {ANNA: 7, BERT: 1}
        assert log.read()[0] == [("entry", b"e")], "written once, though the boots failed"
        assert not store.problem
        nursery.cancel_scope.cancel()


# ---------------------------------------------------------------- rewriting a long log


def read_back(log: RosterLog, mesh: Mesh) -> Roster:
    roster = Roster(mesh.mesh)
    kept, torn = log.read()
    assert not torn
    roster.merge(*([signed for kind, signed in kept if kind == wanted] for wanted in KINDS))
    return roster


async def test_repeated_node_records_do_not_fill_the_disk(
    log: RosterLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(roster_store, "SLACK_BYTES", 4096)
    mesh = mesh_of("bert")
    news = mesh.roster.everything()
    store = RosterStore(log, dict[NodeId, int]().update, mesh.roster.everything)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.run)
        sizes = []
        for number in range(2, 202):
            store.keep_roster(news.entries, news.admissions, news.records)
            await store.settled()
            sizes.append(log.size_bytes())
            news = RosterItems(records=(mesh.record(identity("bert"), f"bert {number}", number),))
        store.keep_roster((), (), news.records)
        await store.settled()
        nursery.cancel_scope.cancel()
    assert max(sizes) < 12_000
    assert sum(after < before for before, after in itertools.pairwise(sizes)) > 5
    assert read_back(log, mesh).heads() == mesh.roster.heads()


@pytest.mark.parametrize("step", ["write", "fsync", "rename"])
async def test_a_log_that_cannot_be_rewritten_stays_in_use(
    log: RosterLog, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    monkeypatch.setattr(roster_store, "SLACK_BYTES", 1)
    mesh = mesh_of("bert")
    store = RosterStore(log, dict[NodeId, int]().update, mesh.roster.everything)
    news = mesh.roster.everything()
    before = b""

    def fails(*_: object, **__: object) -> None:
        nonlocal before
        before = log.path.read_bytes()
        raise OSError(28, "No space left on device")

    def maybe_full(path: Path, data: bytes) -> None:
        with monkeypatch.context() as patch:
            if no_space:
                where, what = steps[step]
                patch.setattr(where, what, fails)
            write_durably(path, data)

    steps = {"write": (tempfile, "mkstemp"), "fsync": (os, "fsync"), "rename": (Path, "replace")}
    no_space = True
    monkeypatch.setattr(roster_store, "write_durably", maybe_full)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.run)
        store.keep_roster(news.entries, news.admissions, news.records)
        await store.settled()
        renewed = mesh.record(identity("bert"), "Bert", 2)
        store.keep_roster((), (), (renewed,))
        await store.settled()
        assert before
        assert log.path.read_bytes().startswith(before)
        assert read_back(log, mesh).heads() == mesh.roster.heads()
        no_space = False
        store.keep_roster((), (), (renewed,))
        with trio.fail_after(10):
            while log.path.read_bytes().startswith(before):
                await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    assert read_back(log, mesh).heads() == mesh.roster.heads()
    assert list(log.path.parent.iterdir()) == [log.path], "no half-written file is left"


async def test_at_most_twice_the_roster_waits_for_a_full_disk(
    log: RosterLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    mesh = mesh_of("bert")
    store = RosterStore(log, dict[NodeId, int]().update, mesh.roster.everything)
    waiting: list[int] = []

    def full(_log: RosterLog, records: list[tuple[str, bytes]]) -> None:
        waiting.append(len(records))
        raise OSError(28, "No space left on device")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.run)
        with monkeypatch.context() as patch:
            patch.setattr(RosterLog, "append", full)
            for number in range(2, 100):
                store.keep_roster((), (), (mesh.record(identity("bert"), "bert", number),))
                with pytest.raises(LocalFault):
                    await store.settled()
        store.keep_boot(ANNA, 1)
        await store.settled()
        nursery.cancel_scope.cancel()
    kept = mesh.roster.everything()
    assert max(waiting) <= 2 * sum(map(len, (kept.entries, kept.admissions, kept.records))) + 1
    late = mesh_of()
    late.roster.merge(kept.entries, kept.admissions)
    late.roster.merge(records=[signed for kind, signed in log.read()[0] if kind == "record"])
    known = late.roster.record(identity("bert").node)
    assert known is not None
    assert known.record.number == 99, "the newest is among them"


def test_a_rewritten_log_is_used_though_its_folder_could_not_be_made_durable(
    log: RosterLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    log.append([("record", b"one"), ("record", b"two"), ("record", b"three")])
    longer: list[tuple[Kind, bytes]] = [("record", b"x" * 500)]
    shorter: list[tuple[Kind, bytes]] = [("record", b"y")]
    for records in (longer, shorter):

        def fails(_folder: Path) -> None:
            raise OSError(errno.EIO, "Input/output error")

        with monkeypatch.context() as patch:
            patch.setattr(disk, "sync_folder", fails)
            with pytest.raises(OSError, match="Input/output"):
                log.rewrite(records)
        log.append([("entry", b"later")])
        assert log.read() == ([*records, ("entry", b"later")], "")


async def test_changes_are_written_though_the_length_of_the_log_is_unknown(
    log: RosterLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fails(_log: RosterLog) -> int:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(RosterLog, "size_bytes", fails)
    store = RosterStore(log, lambda _: None, RosterItems)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.run)
        for signed in (b"one", b"two"):
            store.keep_roster((signed,), (), ())
            await store.settled()
        nursery.cancel_scope.cancel()
    assert log.read()[0] == [("entry", b"one"), ("entry", b"two")]


async def test_a_rewritten_log_has_items_that_are_not_in_the_roster_yet(
    log: RosterLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    everything = RosterItems(entries=(b"known",))
    store = RosterStore(log, lambda _: None, lambda: everything)
    await store.write_ahead("entry", b"new")
    monkeypatch.setattr(store, "_rewrite_at", 0)
    await store._rewrite_if_long()
    assert log.read()[0] == [("entry", b"known"), ("entry", b"new")]
    everything = RosterItems(entries=(b"known", b"new"))
    monkeypatch.setattr(store, "_rewrite_at", 0)
    await store._rewrite_if_long()
    assert log.read()[0] == [("entry", b"known"), ("entry", b"new")]
