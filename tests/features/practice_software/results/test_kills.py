"""Real nodes and other projects' HL7 receivers: no result is lost, however the node ends.

`RESULTS=1000` makes it a campaign.
"""

import os
import random

import pytest
from pydicom.dataset import FileMetaDataset
from pynetdicom import AE

from meshpacs.dataset.uids import EXPLICIT_LITTLE
from testbed.nodes import free_ports, single_node
from tests.dicom.scp.dates import today
from tests.features.practice_software.results.practice import CT, image
from tests.interop.hl7_receivers import hl7_receiver
from tests.waiting import until

RESULTS = int(os.environ.get("RESULTS", "60"))
BATCH = 20


def store(node, studies):
    modality = AE("CT1")
    modality.add_requested_context(CT, EXPLICIT_LITTLE)
    association = modality.associate("127.0.0.1", node.dicom_port, ae_title="MESHPACS")
    for study in studies:
        data = image(study, StudyDate=today())
        data.file_meta = FileMetaDataset()
        data.file_meta.TransferSyntaxUID = EXPLICIT_LITTLE
        assert association.send_c_store(data).Status == 0
    association.release()


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize("library", ["simple-hl7", "medplum"])
async def test_each_result_arrives_and_is_repeated_only_after_a_kill(tmp_path, library):
    choose, (port,) = random.Random(library), free_ports(1)
    studies, kills = [f"1.2.{number}" for number in range(RESULTS)], range(BATCH, RESULTS, BATCH)
    with single_node(tmp_path) as node:
        node.run("config", "set", f"hl7.send_to=127.0.0.1:{port}", "results.quiet_minutes=0")
        node.up()
        store(node, studies[:BATCH])
        node.kill()
        node.up()
        with hl7_receiver(library, port, tmp_path) as received:
            for at in kills:
                store(node, studies[at - 2 : at + BATCH])
                wanted = at + choose.randrange(-BATCH // 2, BATCH)
                await until(lambda wanted=wanted: len(received()) >= wanted)
                node.kill()
                node.up()
            await until(lambda: {each["values"][-1] for each in received()} == {*studies})
            await until(lambda: not node.client().get("/v1/practice/results")["results"])
            messages = received()
    print(f"{RESULTS} results, {len(kills) + 1} kills, {len(messages) - RESULTS} repeated")
    assert len({each["id"] for each in messages}) == RESULTS >= len(messages) - len(kills)
    assert {(each["family"], each["status"]) for each in messages} == {("Müller", "R")}
