"""The core of a node works without any feature."""

import pytest

from meshpacs.dicom.protocol.messages import StoreRequest
from meshpacs.node.replication.intervals import Intervals
from meshpacs.node.service import NodeService
from tests.dataset.small_files import CT, EXPLICIT, dataset
from tests.dicom.running_server import running_server
from tests.node.whole_nodes import local_mesh, uids
from tests.waiting import until

FAST = Intervals(look_s=0.1, quiet_s=0.1, growing_s=1.0, offer_s=0.5)
STUDY = "1.2.3"


@pytest.mark.journey
async def test_nodes_without_features_store_search_fetch_replicate_and_erase(tmp_path):
    core = {"kind": NodeService, "copy_intervals": FAST, "copies_least": 2}
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**core)
        sued = await mesh.member("Sued", nord, **core, copies_space_gib=1)
        west = await mesh.member("West", nord, kind=NodeService, copies_least=0)
        assert not hasattr(nord.service, "reports")

        async with (
            running_server(nord.service) as server,
            server.associate(pairs=((CT, (EXPLICIT,)),)) as requestor,
        ):
            (context,) = requestor.agreement.of(CT)
            request = StoreRequest(has_data=True, message_id=1, sop_class=CT, sop_uid="1.2.3.1.1")
            await requestor.ask(context.id, request, dataset("1.2.3.1.1", STUDY, "1.2.3.1"))
        assert uids(await west.find()) == [STUDY]

        await until(lambda: sued.service.references(STUDY))
        assert not await west.service.references(STUDY)
        await west.fetch(STUDY)
        assert await west.service.references(STUDY)

        await nord.service.erasures.erase(STUDY, "faulty", confirmed=True)

        async def is_gone():
            return not [node for node in (nord, sued, west) if await node.service.references(STUDY)]

        await until(is_gone)
        assert uids(await west.find()) == []
