"""Acknowledged instances survive a `kill -9` of the node."""

import random
import sys
from pathlib import Path

import pytest
import trio

from meshpacs.archive.archive import Archive
from meshpacs.common.addresses import parse_address
from meshpacs.common.errors import MeshError
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.dicom.protocol.messages import StoreRequest
from meshpacs.dicom.scu.requestor import AeEndpoint, open_association
from tests.cli.installed_program import ANYWHERE, Live, meshpacs, up
from tests.costs import sampled
from tests.dicom.scp.test_c_store import data_set_of
from tests.mesh.fetching.fetch_nodes import CT, STUDY, instance

pytestmark = [
    pytest.mark.slow,
    pytest.mark.live,
    pytest.mark.timeout(180),
    pytest.mark.skipif(sys.platform == "win32", reason="kill -9"),
]

SENDERS = 4


async def send_until_killed(node: Live, seed: int) -> dict[str, None]:
    """Send on several associations, kill the node, and return the acknowledged instances."""
    host, port = parse_address(node.ready["dicom"][0])
    acknowledged: dict[str, None] = {}
    enough = random.Random(seed).randint(20, 60)

    async def send(first: int) -> None:
        try:
            async with open_association(
                AeEndpoint(host, port, "MESHPACS", f"SENDER{first}"), (CT, (EXPLICIT_LITTLE,))
            ) as requestor:
                for number in range(first, 100_000, SENDERS):
                    uid = f"{STUDY}.1.{number}"
                    request = StoreRequest(
                        has_data=True, message_id=requestor.next_id(), sop_class=CT, sop_uid=uid
                    )
                    data = data_set_of(instance(number, size=50_000))
                    (context,) = requestor.agreement.of(CT)
                    if (await requestor.ask(context.id, request, data)).status == 0:
                        acknowledged[uid] = None
        except* MeshError:
            pass  # the node was killed

    async with trio.open_nursery() as nursery:
        for first in range(SENDERS):
            nursery.start_soon(send, first)
        with trio.fail_after(120):
            while len(acknowledged) < enough:
                await trio.sleep(0.001)
        node.process.kill()
    node.process.wait()
    return acknowledged


@pytest.mark.parametrize("seed", sampled([1, 2, 3], every=4))
def test_acknowledged_instances_survive_a_kill(tmp_path: Path, seed: int) -> None:
    home = tmp_path / "nord"
    assert meshpacs(home, "init", "--name", "Nord", *ANYWHERE).code == 0
    with up(home) as node:
        acknowledged = trio.run(send_until_killed, node, seed)
    with Archive.open(home / "archive") as archive:
        stored = {entry.sop_uid for entry in archive.study_entries(STUDY)}
    lost = sorted(set(acknowledged) - stored)
    assert lost == [], f"seed {seed}: {len(lost)} of {len(acknowledged)} are lost"
    assert len(acknowledged) >= 20
