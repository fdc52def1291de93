"""All stored images are read again within the stated time, and damaged ones are replaced."""

import pytest
import trio

from meshpacs.dataset.dates import DAY_US
from meshpacs.node.repair.scrubbing import Scrubbing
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
    now_us = 1_800_000_000_000_000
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
        assert any("damaged 1 image" in trouble.what for trouble in health.troubles)
