"""A correction reaches a second owner that has never fetched the first owner's images."""

import pytest
import trio

from meshpacs.dataset.attributes import PATIENT_NAME
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.test_additions import shown
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive


@pytest.mark.parametrize("is_signer_off", [False, True])
async def test_a_second_owner_follows_a_correction(tmp_path, is_signer_off):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        south, east = await mesh.member("South", north), await mesh.member("East", north)
        for number, owner in enumerate((south, east)):
            await owner.take_in(tmp_path / f"in{number}", {"a": instance(number)})
        if is_signer_off:
            await east.stop()
        values = {PATIENT_NAME: "Neu^Eva"}
        await south.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
        if is_signer_off:
            await trio.sleep(10)
            await south.stop()
            await east.start()
            await trio.sleep(30)
            await south.start()
        await until(lambda: shown(east, PATIENT_NAME) == {"Neu^Eva"}, limit_s=300)
