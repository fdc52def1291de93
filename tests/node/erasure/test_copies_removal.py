"""A clinic that leaves deletes the studies of others, and never the last copy."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.node.erasure.copies_removal import CopiesRemoval
from tests.features.export.test_archive_export import blob, image, take_in
from tests.node.whole_nodes import local_mesh
from tests.waiting import until


async def remove(node, *, confirmed=True):
    async def ignore(*_):
        pass

    removal = CopiesRemoval(node.context, node.service.ownership, node.service.deletion)
    return await removal.run(ignore, confirmed=confirmed)


async def retire(founder, node, seen_by):
    await founder.service.departures.retire(node.name, confirmed=True)
    await until(lambda: seen_by.context.roster.members()[node.context.node].retired)


@pytest.mark.expensive
async def test_only_copies_go_that_a_staying_clinic_can_read(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued, west = await mesh.member("Sued", nord), await mesh.member("West", nord)
        await take_in(nord, image(1), image(2), image(3), image(6))
        await take_in(west, image(4), image(7))
        await take_in(sued, image(5), image(6, 2))
        await until(lambda: west.context.node in sued.context.other_archives())
        await nord.fetch("1.2.3.7")
        for number in (1, 2, 3, 4, 6, 7):
            await sued.fetch(f"1.2.3.{number}")
        with pytest.raises(LocalFault, match="retire this clinic"):
            await remove(sued)

        await nord.service.holds.hold("1.2.3.2", "retention")
        await until(lambda: sued.service.holds.is_held("1.2.3.2"))
        damaged = blob(nord, "1.2.3.3.1.1")
        damaged.write_bytes(damaged.read_bytes()[:-2] + b"??")
        await retire(nord, west, sued)
        await retire(nord, sued, sued)
        assert (await remove(sued, confirmed=False)).studies == 5
        assert len(sued.context.archive.study_uids()) == 7

        view = await remove(sued)
        assert (view.removed, sorted(view.kept)) == (2, ["1.2.3.2", "1.2.3.3", "1.2.3.4"])
        assert "hold" in view.kept["1.2.3.2"]
        assert [uid[-1] for uid in sued.context.archive.study_uids()] == [*"23456"]

        await nord.fetch("1.2.3.4")
        await nord.stop()
        assert "No answer from Nord" in (await remove(sued)).kept["1.2.3.4"]
