"""All stored images are read again within the stated time, and damaged ones are replaced."""

from unittest.mock import Mock

import pytest
import trio

from meshpacs.archive.contents import Contents
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import Damaged
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.dataset.dates import DAY_US
from meshpacs.mesh.protocol.messages import LinkPurpose
from meshpacs.operation.repair.scrubbing import Scrubbing, damaged_images
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import LocalNode, local_mesh, study, uids


async def checked(node: LocalNode) -> None:
    """Wait until the start has compared all files, which comes first."""
    with trio.fail_after(30):
        while not node.context.archive.is_checked:
            await trio.sleep(0.01)


@pytest.fixture
def days(monkeypatch):
    """Days that have passed since the test began."""
    passed = [0.0]
    now_us = wall_us()
    monkeypatch.setattr(
        "meshpacs.mesh.engine_driver.Clock.wall", lambda _: now_us + int(passed[0] * DAY_US)
    )
    return passed


async def test_images_are_read_one_by_one_over_the_whole_time(tmp_path, days):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {str(n): study(n) for n in range(9)})
        await checked(nord)
        checks, images = (
            Scrubbing(nord.context, nord.service.image_repair),
            nord.context.archive,
        )
        read = []
        for day in range(0, 100, 5):
            days[0] = day
            while await checks.check_next() < 10:
                pass
            read.append(checks.progress.content)
        assert read[:17] == [min(9, 1 + int(day / 9)) for day in range(0, 85, 5)]
        assert images.rereading.progress(0).completed_us, "then it begins anew"


async def test_a_damaged_image_is_fetched_from_another_clinic_and_reported(tmp_path, days):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await sued.fetch("1.2.826.0.1.1")
        await checked(nord)
        (image,) = nord.home.archive.glob("blobs/*/*.dcm")
        whole = image.read_bytes()
        image.write_bytes(whole[:-1] + b"?")
        await Scrubbing(nord.context, nord.service.image_repair).check_next()
        assert uids(await nord.find(local_only=True)) == ["1.2.826.0.1.1"]
        (again,) = nord.home.archive.glob("*/??/*.dcm")
        assert again.read_bytes()[-1000:] == whole[-1000:]
        assert not nord.context.archive.losses()
        health = await nord.service.health.report()
        assert any("1 image damaged" in trouble.what for trouble in health.troubles)


async def test_a_damaged_image_stays_while_a_member_reads_its_intact_chunks(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"a": instance(1, size=2 * LEAF_BYTES)})
        await sued.fetch(STUDY)
        await checked(nord)
        archive = nord.context.archive
        (entry,) = archive.study_entries(STUDY)
        (image,) = nord.home.archive.glob("blobs/*/*.dcm")
        image.write_bytes(image.read_bytes()[:-1])
        link = Mock(peer=sued.context.node, purpose=LinkPurpose.BULK)
        with nord.service.member_sources.open(link) as source:
            assert await source.chunks([(entry.root, 2)]) == [None]
            await nord.service.image_repair.repair()
            assert list(archive.unreadable.all()) == [(entry.root, entry.transfer_syntax)]
            assert await source.chunks([(entry.root, 0)]) != [None]
        await nord.service.image_repair.repair()
        archive.verify(entry.root, entry.transfer_syntax)
        assert not archive.unreadable.all()
        (problem,) = await damaged_images(nord.context)
        assert "1 image damaged" in problem.what


@pytest.mark.parametrize("damaged", ["owner", "cache"])
async def test_a_repair_is_paced_at_both_ends_even_without_replication(tmp_path, damaged):
    async with local_mesh(tmp_path) as mesh:
        nodes = {"owner": await mesh.founder()}
        nodes["cache"] = await mesh.member("Sued", nodes["owner"])
        await nodes["owner"].take_in(tmp_path / "in", {"a": study(1)})
        await nodes["cache"].fetch("1.2.826.0.1.1")
        archive = nodes[damaged].context.archive
        await checked(nodes[damaged])
        (entry,) = archive.study_entries("1.2.826.0.1.1")
        (image,) = nodes[damaged].home.archive.glob("*/??/*.dcm")
        image.write_bytes(image.read_bytes()[:-1])
        with pytest.raises(Damaged):
            Contents(archive).read_leaf(entry.root, 0)
        pacers = [node.context.connections.pacer for node in nodes.values()]
        for pacer in pacers:
            pacer.prefetching = Mock(wraps=pacer.prefetching)
        await nodes[damaged].service.image_repair.repair()
        assert archive.study_entries("1.2.826.0.1.1") == (entry,)
        assert [pacer.prefetching.call_count for pacer in pacers] == [1, 1]


@pytest.mark.parametrize("finder", ["read", "resending", "start", "unreadable"])
async def test_repaired_damage_is_reported_for_two_weeks_whoever_found_it(tmp_path, days, finder):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await sued.fetch("1.2.826.0.1.1")
        await checked(nord)
        archive = nord.context.archive
        (entry,), progress = archive.study_entries("1.2.826.0.1.1"), archive.rereading.progress(0)
        (image,) = nord.home.archive.glob("blobs/*/*.dcm")
        image.write_bytes(image.read_bytes()[:-1])
        match finder:
            case "read":
                with pytest.raises(Damaged):
                    Contents(archive).read_leaf(entry.root, 0)
            case "resending":
                await nord.take_in(tmp_path / "again", {"a": study(1)})
            case "start":
                await nord.stop()
                await nord.start()
                await checked(nord)
            case "unreadable":
                archive.s3.give_up((entry.root, entry.transfer_syntax))
        await nord.service.image_repair.repair()
        assert not nord.context.archive.losses()
        nord.context.archive.rereading.keep(progress)  # the scrub has read it before the damage
        days[0] = 13
        (problem,) = await damaged_images(nord.context)
        assert "1 image damaged" in problem.what
        days[0] = 15
        assert not await damaged_images(nord.context)
