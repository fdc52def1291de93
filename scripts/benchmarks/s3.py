"""A node with its images in SeaweedFS, compared with one with local files, and with plain GETs."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from time import sleep

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Stopwatch,
    Unmeasurable,
    at_least,
    ratio,
    settle_system,
)
from benchmarks.web_client import FILES, node_server
from meshpacs.archive.s3.downloads import REQUESTS
from meshpacs.archive.s3.home_files import S3Files
from meshpacs.common.limits import GIB
from testbed.dicom_clients import NODELAY, store
from testbed.images import Study
from testbed.nodes import NodeProcess, NotHere, single_node
from testbed.seaweedfs import BUCKET, ENVIRONMENT, SeaweedFS, seaweedfs

IMAGES = 400
"""Of each study."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Each round stores a new study at both nodes, and reads it when it has left the cache."""
    series = context.series[0]
    count = series.count(context.size(IMAGES, 10))
    os.environ.update(ENVIRONMENT)
    took: dict[str, list[float]] = {name: [] for name in ("local", "s3", "upload", "read", "get")}
    with context.temporary_folder("s3") as folder, ExitStack() as stack:
        try:
            server = stack.enter_context(seaweedfs(folder / "store"))
        except NotHere as error:
            raise Unmeasurable(str(error)) from error
        local, node = (stack.enter_context(single_node(folder / name)) for name in ("a", "b"))
        url, files, known = server.new_folder(), S3Files(node.home), set[str]()
        for each in (local, node):
            each.up()
        files.note_key_saved(files.key(create=True))
        web = node_server(node)
        for number in range(context.rounds + 1):
            context.say(f"round {number}" if number else "warming up")
            study, images = Study(number), folder / "images"
            size = series.write(study, count, images)
            node.run("s3", "move", url, "--cache-gib", str(size * (number + 1) / 10 / GIB))
            for name, each in (("local", local), ("s3", node)):
                settle_system(count)
                took[name].append(store(each.dicom_port, "MESHPACS", [images], NODELAY))
            with Stopwatch() as watch:
                _wait_for_zero(node, "waiting")
            took["upload"].append(watch.s + took["s3"][-1])
            node.run("s3", "move", url, "--cache-gib", "0")
            _wait_for_zero(node, "cached_bytes")
            keys = set(server.versions(url)) - known
            known |= keys
            took["get"].append(_plain_gets(server, keys))
            with Stopwatch() as watch:
                web.get([f"/studies/{study.uid}"], FILES, size * 0.99)
            took["read"].append(watch.s)
            shutil.rmtree(images)
    took = {name: seconds[1:] for name, seconds in took.items()}

    def rate(name: str, key: str, how: str) -> Figure:
        return Figure(name, "MB/s", tuple(size / 1e6 / s for s in took[key]), how)

    return [
        rate("C-STORE with local files", "local", f"{series.describe(count)}, TCP_NODELAY=1"),
        rate("C-STORE with S3", "s3", "the same, with a cache of a tenth"),
        ratio("C-STORE: S3 : local", took["local"], took["s3"], at_least(0.8)),
        rate("until all is uploaded", "upload", "from the first C-STORE; with reading it back"),
        rate("plain GETs", "get", f"the study's objects, by boto3 in {REQUESTS} threads"),
        rate("a study that is not cached", "read", "by WADO-RS"),
        ratio("not cached : plain GETs", took["get"], took["read"], at_least(0.7)),
    ]


def _wait_for_zero(node: NodeProcess, key: str) -> None:
    while (state := node.client().get("/v1/s3"))[key]:
        if state["problem"]:
            raise Unmeasurable(state["problem"])
        sleep(0.3)


def _plain_gets(server: SeaweedFS, keys: set[str]) -> float:
    def get(key: str) -> int:
        return len(server.client.get_object(Bucket=BUCKET, Key=key)["Body"].read())

    with ThreadPoolExecutor(REQUESTS) as pool, Stopwatch() as watch:
        sum(pool.map(get, keys))
    return watch.s
