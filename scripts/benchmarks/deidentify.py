"""`meshpacs deidentify`, compared with Orthanc's anonymization of the same study."""

import importlib.util
import json
import shutil
import subprocess
import sys
from pathlib import Path

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Stopwatch,
    Unmeasurable,
    at_least,
    ratio,
    settle_system,
)
from testbed.images import Study
from testbed.nodes import NotHere
from testbed.orthanc import tuned_orthanc

COUNT = 1000


def bench(context: BenchmarkContext) -> list[Figure]:
    """Each round runs the command, and then Orthanc if it is installed."""
    if importlib.util.find_spec("rapidocr"):
        raise Unmeasurable("This benchmark is for an installation without the extra ocr.")
    series = context.series[0]
    count = series.count(context.size(COUNT, 40))
    ours: list[float] = []
    theirs: list[float] = []
    with context.temporary_folder("deidentify") as folder:
        series.write(Study(1), count, folder / "images")
        for number in range(context.rounds):
            context.say(f"round {number + 1}")
            ours.append(count / _command(folder, count))
            try:
                theirs.append(count / _orthanc(folder, count))
            except NotHere as error:
                context.say(str(error))
    how = f"{series.describe(count)}; the whole command, from files to files"
    figures = [Figure("meshpacs deidentify", "/s", tuple(ours), how)]
    if theirs:
        how = "POST /studies/ID/anonymize of the stored study, without syncing; import not counted"
        figures += [
            Figure("Orthanc", "/s", tuple(theirs), how),
            ratio("meshpacs : Orthanc", ours, theirs, at_least(1)),
        ]
    return figures


def _command(folder: Path, count: int) -> float:
    command = [sys.executable, "-m", "meshpacs.cli", "deidentify", "images", "copies", "--json"]
    settle_system(count)
    with Stopwatch() as watch:
        done = subprocess.run(command, cwd=folder, capture_output=True, check=False)
    if done.returncode or json.loads(done.stdout)["written"] != count:
        raise Unmeasurable(f"The command has not written all files: {done.stderr!r}")
    for name in ("copies", "copies.review"):
        shutil.rmtree(folder / name)
    return watch.s


def _orthanc(folder: Path, count: int) -> float:
    with tuned_orthanc(folder / "orthanc", options={"SyncStorageArea": False}) as server:
        server.import_files(*sorted((folder / "images").iterdir()))
        (study,) = server.ask("/studies")
        settle_system(count)
        with Stopwatch() as watch:
            server.ask(f"/studies/{study}/anonymize", {})
        if server.ask("/statistics")["CountInstances"] != 2 * count:
            raise Unmeasurable("Orthanc has not anonymized all instances.")
    shutil.rmtree(folder / "orthanc")
    return watch.s
