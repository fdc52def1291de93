"""Searches by C-FIND and QIDO-RS at one node and at Orthanc, with the same studies in memory."""

import io
import random
import zipfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from benchmarks.comparison import NODE, ORTHANC, Comparison, in_turn
from benchmarks.measurement import BenchmarkContext, Figure, Unmeasurable, at_least, wait_idle
from benchmarks.query import time_c_find, use_archives
from benchmarks.web_client import JSON, Server, node_server, orthanc_server
from testbed.dicom_clients import FindClient, find_client
from testbed.images import SMALL_SIDE, Study, slices, stock_all
from testbed.nodes import single_node
from testbed.orthanc import Orthanc, tuned_orthanc

STUDIES = 10_000
FILLED_AT_ONCE = 500
"""Studies in one request that fills Orthanc."""

C_FIND, QIDO = "C-FIND by Patient ID", "QIDO-RS by Patient ID"
LIST = "101 studies, as OHIF requests them"
ROWS = {C_FIND: (100, at_least(8)), QIDO: (50, at_least(5)), LIST: (3, None)}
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
        filling = pool.submit(_fill, peer, studies)
        stock_all([folder / "archive"], studies, 1)
        use_archives([folder / "archive"], [node])
        node.up()
        servers = node_server(node), orthanc_server(peer)
        aes = {NODE: (node.dicom_port, "MESHPACS"), ORTHANC: (peer.dicom_port, peer.title)}
        filling.result()
        wait_idle(node.pid)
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


def _search(row: str, server: Server, client: FindClient, wanted: Sequence[Study]) -> None:
    if row == C_FIND:
        for study in wanted:
            time_c_find(client, study)
        return
    paths = [f"/studies?PatientID={study.patient_id}" for study in wanted]
    if row == LIST:
        paths = ["/studies?limit=101&offset=0&fuzzymatching=false"] * len(wanted)
    server.get(paths, JSON, least_bytes=300 * len(paths))


def _fill(server: Orthanc, studies: int) -> None:
    """Send the studies of `stock_all`, in zip files of many studies each."""
    for first in range(0, studies, FILLED_AT_ONCE):
        packed = io.BytesIO()
        with zipfile.ZipFile(packed, "w") as file:
            for number in range(first, min(first + FILLED_AT_ONCE, studies)):
                for content in slices(Study(number), 1, side=SMALL_SIDE):
                    file.writestr(f"{number}.dcm", content)
        server.ask("/instances", packed.getvalue())
    stored = server.ask("/statistics")["CountStudies"]
    if stored != studies:
        raise Unmeasurable(f"Orthanc has {stored} of {studies} studies.")
