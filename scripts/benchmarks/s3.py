"""A node with its images in SeaweedFS, compared with one with local files, and with plain GETs.

The ratio of C-STORE is unsteady, because the uploads and SeaweedFS compete with it for the cores.
Unlike the plain GETs, the node decrypts and verifies each image, and writes it to its cache.
"""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from time import sleep

from benchmarks.comparison import NODE, Comparison
from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Unmeasurable,
    at_least,
    paused,
    settle_system,
)
from benchmarks.web_client import FILES, node_server
from meshpacs.archive.s3.downloads import REQUESTS
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.common.limits import GIB
from testbed.dicom_clients import NODELAY, store
from testbed.images import Study
from testbed.nodes import NodeProcess, NotHere, single_node
from testbed.seaweedfs import BUCKET, ENVIRONMENT, SeaweedFS, seaweedfs

IMAGES = 400
"""Of each study."""

LOCAL, PLAIN = "local files", f"boto3 in {REQUESTS} threads"


def bench(context: BenchmarkContext) -> list[Figure]:
    """Each round stores a new study at both nodes, and reads it when it has left the cache."""
    series = context.series[0]
    count = series.count(context.size(IMAGES, 10))
    os.environ.update(ENVIRONMENT)
    how = f"per instance; {series.describe(count)}"
    storing = Comparison("C-STORE with a cache of a tenth", count, how, {LOCAL: at_least(0.8)})
    uploading = Comparison("the same until all is uploaded and read back", count, how, {})
    # No goal: unlike boto3, the node decrypts, verifies and caches each image.
    reading = Comparison("WADO-RS, not cached", count, how, {})
    with context.temporary_folder("s3") as folder, ExitStack() as stack:
        try:
            server = stack.enter_context(seaweedfs(folder / "store"))
        except NotHere as error:
            raise Unmeasurable(str(error)) from error
        local, node = (stack.enter_context(single_node(folder / name)) for name in ("a", "b"))
        url, files, known = server.new_folder(), S3HomeFiles(node.home), set[str]()
        for each in (local, node):
            each.up()
        files.note_key_saved(files.key(create=True))
        web = node_server(node)
        for number in range(context.rounds + 1):
            context.say(f"round {number}" if number else "warming up")
            study, images = Study(number), folder / "images"
            size = series.write(study, count, images)
            node.run("s3", "move", url, "--cache-gib", str(size * (number + 1) / 10 / GIB))
            settle_system(count)
            with paused(node.pid), storing.measure(LOCAL, local.pid):
                store(local.dicom_port, "MESHPACS", [images], NODELAY)
            settle_system(count)
            with paused(local.pid), uploading.measure(NODE, node.pid):
                with storing.measure(NODE, node.pid):
                    store(node.dicom_port, "MESHPACS", [images], NODELAY)
                _wait_for_zero(node, "waiting")
            node.run("s3", "move", url, "--cache-gib", "0")
            _wait_for_zero(node, "cached_bytes")
            keys = set(server.versions(url)) - known
            known |= keys
            settle_system(count)
            with paused(local.pid, node.pid), reading.measure(PLAIN):
                _plain_gets(server, keys)
            settle_system(count)
            with paused(local.pid), reading.measure(NODE, node.pid):
                web.get([f"/studies/{study.uid}"], FILES, size * 0.99)
            shutil.rmtree(images)
    return [*storing.figures(), *uploading.figures(), *reading.figures()]


def _wait_for_zero(node: NodeProcess, key: str) -> None:
    while (state := node.client().get("/v1/s3"))[key]:
        if state["problem"]:
            raise Unmeasurable(state["problem"])
        sleep(0.3)


def _plain_gets(server: SeaweedFS, keys: set[str]) -> None:
    def get(key: str) -> int:
        return len(server.client.get_object(Bucket=BUCKET, Key=key)["Body"].read())

    with ThreadPoolExecutor(REQUESTS) as pool:
        sum(pool.map(get, keys))
