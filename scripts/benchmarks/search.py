"""Searches by C-FIND and QIDO-RS at one node and at Orthanc, with the same studies in memory."""

import random
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from benchmarks.comparison import NODE, ORTHANC, Comparison, in_turn
from benchmarks.measurement import BenchmarkContext, Figure, at_least, wait_settled
from benchmarks.query import fill_orthanc, time_c_find, use_archives
from benchmarks.web_client import JSON, Server, node_server, orthanc_server
from testbed.dicom_clients import Association, find_client
from testbed.images import Study, stock_all
from testbed.nodes import single_node
from testbed.orthanc import tuned_orthanc

STUDIES = 10_000

C_FIND, QIDO = "C-FIND by Patient ID", "QIDO-RS by Patient ID"
ROWS = {C_FIND: (100, at_least(8)), QIDO: (50, at_least(5))}
"""The searches of a round, and the goal."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Both archives get the same searches, in turn."""
    studies = context.size(STUDIES, 110)
    figures: list[Figure] = []
    with (
        context.temporary_folder_in_memory("search") as folder,
        tuned_orthanc(folder / "orthanc", options={"DicomAlwaysAllowFind": True}) as peer,
        single_node(folder) as node,
        ThreadPoolExecutor(1) as pool,
    ):
        context.say(f"filling the node and Orthanc with {studies} studies")
        filling = pool.submit(fill_orthanc, peer, 0, studies)
        stock_all([folder / "archive"], studies, 1)
        use_archives([folder / "archive"], [node])
        node.up()
        servers = node_server(node), orthanc_server(peer)
        aes = {NODE: (node.dicom_port, "MESHPACS"), ORTHANC: (peer.dicom_port, peer.title)}
        filling.result()
        wait_settled(node.pid)
        draw = random.Random(context.seed)
        for row in filter(context.wants, ROWS):
            count, goal = context.size(ROWS[row][0], 3), ROWS[row][1]
            how = f"per search in {studies} studies; {count} on one connection"
            comparison = Comparison(row, count, how, {ORTHANC: goal})
            for number in range(context.rounds + 1):
                wanted = [Study(draw.randrange(studies)) for _ in range(count)]
                for server in in_turn(servers, number):
                    with (
                        find_client(*aes[server.name]) as client,
                        comparison.measure(server.name, server.pid),
                    ):
                        _search(row, server, client, wanted)
            figures += comparison.figures()
    return figures


def _search(row: str, server: Server, client: Association, wanted: Sequence[Study]) -> None:
    if row == C_FIND:
        for study in wanted:
            time_c_find(client, study)
        return
    paths = [f"/studies?PatientID={study.patient_id}" for study in wanted]
    server.get(paths, JSON, least_bytes=300 * len(paths))
