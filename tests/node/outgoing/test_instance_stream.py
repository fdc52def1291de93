"""Instances are given to a C-GET or C-MOVE while others arrive; leaves are read ahead."""

from unittest.mock import patch

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshpacs.common.errors import Damaged
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry, leaf_count
from meshpacs.mesh.fetching.stage_writer import StageWriter
from meshpacs.node.outgoing.instance_stream import AHEAD_CHUNKS, ReadAhead
from tests.dataset.small_files import dataset, store, without_originals
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh


class Disk:
    """An open study and its executor. Records which leaves were read together."""

    def __init__(self):
        self.reads = []
        self.damaged: set[bytes] = set()
        self.slow = trio.Event()
        self.slow.set()

    async def read(self, work):
        self.reads.append([])
        await self.slow.wait()
        return work()

    def stored_leaf_into(self, root, index, place, transfer_syntax):
        del index, transfer_syntax
        self.reads[-1].append(root)
        if root in self.damaged:
            raise Damaged("Its bytes have changed.")
        data = b"leaf " + root
        buffer = place(len(data))
        buffer[:] = data
        return buffer


def leaves(count):
    def root(number):
        return Digest(b"%02d" % number)

    return [
        (InstanceEntry(f"1.{n}", "1.2", "1.3", "CT", "1.4", 5, root(n)), 0) for n in range(count)
    ]


def reading(disk, all_of_them):
    def next_leaves(last, count):
        return all_of_them[all_of_them.index(last) + 1 :][:count]

    return ReadAhead(disk, disk, next_leaves)


async def test_the_next_leaves_are_read_together_while_the_first_is_sent():
    disk, wanted = Disk(), leaves(30)
    ahead = reading(disk, wanted)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ahead.run)
        await wait_all_tasks_blocked()
        for leaf in wanted:
            assert await ahead.leaf(leaf) == b"leaf " + leaf[0].root
            await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert [read[:1] for read in disk.reads[:3]] == [[b"00"], [b"01"], [b"05"]]
    assert max(map(len, disk.reads)) == AHEAD_CHUNKS
    # Nothing is read twice.
    assert sorted(root for read in disk.reads for root in read) == [e.root for e, _ in wanted]


async def test_nothing_is_read_ahead_unless_run_is_running():
    disk, wanted = Disk(), leaves(3)
    ahead = reading(disk, wanted)
    assert [await ahead.leaf(leaf) for leaf in wanted] == [b"leaf 00", b"leaf 01", b"leaf 02"]
    assert disk.reads == [[b"00"], [b"01"], [b"02"]]


async def test_damage_found_while_reading_ahead_is_raised_for_its_leaf():
    disk, wanted = Disk(), leaves(4)
    disk.damaged.add(b"02")
    ahead = reading(disk, wanted)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ahead.run)
        await wait_all_tasks_blocked()
        await ahead.leaf(wanted[0])
        await wait_all_tasks_blocked()
        assert await ahead.leaf(wanted[1]) == b"leaf 01"
        with pytest.raises(Damaged):
            await ahead.leaf(wanted[2])
        assert await ahead.leaf(wanted[3]) == b"leaf 03"
        nursery.cancel_scope.cancel()


async def test_leaves_of_skipped_instances_are_dropped():
    disk, wanted = Disk(), leaves(300)
    ahead = reading(disk, wanted)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ahead.run)
        await wait_all_tasks_blocked()
        for leaf in wanted[::20]:
            await ahead.leaf(leaf)
            await wait_all_tasks_blocked()
            assert len(ahead._read) <= 2 * AHEAD_CHUNKS
        nursery.cancel_scope.cancel()


async def test_a_leaf_is_read_again_if_reading_ahead_is_cancelled():
    disk, wanted = Disk(), leaves(2)
    ahead = reading(disk, wanted)
    got = []

    async def ask():
        got.append(await ahead.leaf(wanted[1]))

    async with trio.open_nursery() as asking:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ahead.run)
            await wait_all_tasks_blocked()
            await ahead.leaf(wanted[0])
            disk.slow = trio.Event()
            asking.start_soon(ask)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        disk.slow.set()
    assert got == [b"leaf 01"]


async def retrieved(node, **narrowed):
    """Everything that a retrieval gives: the plan, and each data set."""
    found = []
    async with node.service.retrievals.retrieve(STUDY, **narrowed) as source:
        planned = await source.entries()
        came = [entry async for entry in source]
        assert sorted(came) == sorted(planned)
        for entry in came:
            leaves = [await source.leaf(entry, n) for n in range(leaf_count(entry.size_bytes))]
            found.append(b"".join(leaves))
            assert len(found[-1]) == entry.size_bytes
    return came, found


@pytest.mark.expensive
@pytest.mark.timeout(120)
async def test_a_retrieval_gives_local_instances_first_then_fetched_ones(tmp_path):
    files = {f"{n}": instance(n, size=1_500_000) for n in range(4)}
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        await nord.take_in(tmp_path / "n", {"0": files["0"]})
        await sued.take_in(tmp_path / "s", files)
        came, data = await retrieved(nord)
        assert came[0].sop_uid == f"{STUDY}.1.0"  # what is here goes first
        for number, body in zip((e.sop_uid[-1] for e in came), data, strict=True):
            assert files[number].endswith(body)
        assert len(came) == 4
        # The second time all of it is here.
        assert sorted((await retrieved(nord))[0]) == sorted(came)


@pytest.mark.timeout(120)
async def test_a_corrected_study_is_given_with_its_new_name(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        for name in ("Mutser", "Muster"):
            store(nord.context.archive, dataset(PatientName=name), "1.2.3")
        nord.context.archive.versions.correct_resent_studies()  # the node does so a little later
        async with nord.service.retrievals.retrieve("1.2.3.1") as source:
            (entry,) = await source.entries()
            assert await source.is_corrected()
            async with source.study.converted(entry, entry.transfer_syntax) as data:
                assert without_originals(bytes(data)) == dataset(PatientName="Muster")


@pytest.mark.timeout(120)
async def test_a_local_retrieval_does_not_slow_the_copies(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "n", {"0": instance(0)})
        pacer = nord.service.context.connections.pacer
        async with nord.service.retrievals.retrieve(STUDY):
            assert pacer.transfers == 0
        async with nord.service.retrievals.retrieve("1.2.9"):  # it is sought at other members
            assert pacer.transfers == 1
        assert pacer.transfers == 0


@pytest.mark.timeout(120)
async def test_a_single_series_or_instance_can_be_retrieved(tmp_path):
    files = {f"{n}": instance(n, series=f"{n % 2 + 1}") for n in range(4)}
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "n", files)
        came, _ = await retrieved(nord, series=frozenset({f"{STUDY}.2"}))
        assert sorted(e.sop_uid for e in came) == [f"{STUDY}.2.1", f"{STUDY}.2.3"]
        came, _ = await retrieved(nord, instances=frozenset({f"{STUDY}.1.2"}))
        assert [e.sop_uid for e in came] == [f"{STUDY}.1.2"]


@pytest.mark.timeout(120)
async def test_a_study_that_no_member_has_is_an_error_with_the_number_of_silent_members(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        with pytest.raises(NoHolderFound) as caught:
            await retrieved(nord)
        assert caught.value.silent == 0
        sued = await mesh.member("Süd", nord)
        await sued.stop()
        with pytest.raises(NoHolderFound) as caught:
            await retrieved(nord)
        assert caught.value.silent == 1


@pytest.mark.expensive
async def test_a_viewer_gets_the_image_it_shows_first_and_then_the_whole_series(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("meshpacs.mesh.fetching.viewing.WINDOW_BYTES", 1)  # one after another
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        await sued.take_in(tmp_path / "a", {f"{n}": instance(n, size=50_000) for n in range(40)})
        archive, series = nord.context.archive, frozenset({f"{STUDY}.1"})

        async def view(number):
            wanted = f"{STUDY}.1.{number}"
            async with nord.service.retrievals.retrieve(
                STUDY, series=series, instances=frozenset({wanted}), viewing=True
            ) as source:
                given = [entry async for entry in source]
                assert [entry.sop_uid for entry in given] == [wanted]
                assert len(await source.leaf(given[0], 0)) == given[0].size_bytes
                return source._fetch

        await view(5)
        assert len(archive.study_entries(STUDY)) == 1, "It may be only for a thumbnail."
        # Several threads store the images, so only their arrival has a fixed order.
        with patch.object(StageWriter, "add", autospec=True, side_effect=StageWriter.add) as add:
            fetch = await view(37)
        assert add.call_args_list[0].args[1].sop_uid == f"{STUDY}.1.37"
        with trio.fail_after(60):
            await fetch.ended.wait()
        assert len(archive.study_entries(STUDY)) == 40
        with pytest.raises(NoHolderFound):
            await view(99)
