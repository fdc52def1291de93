"""`meshpacs deidentify`, compared with Orthanc's anonymization of the same study.

Orthanc has stored the study already. Neither syncs its files.
"""

import importlib.util
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from benchmarks.comparison import NODE, ORTHANC, Comparison
from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Stopwatch,
    Unmeasurable,
    at_least,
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
    how = f"per instance; {series.describe(count)}; Orthanc has stored them before; neither syncs"
    comparison = Comparison(series.name, count, how, {ORTHANC: at_least(1)})
    with context.temporary_folder("deidentify") as folder:
        series.write(Study(1), count, folder / "images")
        for number in range(context.rounds + 1):
            context.say(f"round {number}" if number else "warming up")
            _command(folder, count, comparison)
            try:
                _orthanc(folder, count, comparison)
            except NotHere as error:
                context.say(str(error))
    return comparison.figures()


def _command(folder: Path, count: int, comparison: Comparison) -> None:
    command = [sys.executable, "-m", "meshpacs.cli", "deidentify", "images", "copies", "--json"]
    command += ["--allow-faces", "CT", "--allow-faces", "MR"]  # the series may show a head
    settle_system(count)
    before = os.times()
    with Stopwatch() as watch:
        done = subprocess.run(command, cwd=folder, capture_output=True, check=False)
    comparison.add(NODE, watch.s, sum(os.times()[2:4]) - sum(before[2:4]))  # of ended children
    if done.returncode or json.loads(done.stdout)["written"] != count:
        raise Unmeasurable(f"The command has not written all files: {done.stderr!r}")
    for name in ("copies", "copies.review"):
        shutil.rmtree(folder / name)


def _orthanc(folder: Path, count: int, comparison: Comparison) -> None:
    with tuned_orthanc(folder / "orthanc", options={"SyncStorageArea": False}) as server:
        server.import_files(*sorted((folder / "images").iterdir()))
        (study,) = server.ask("/studies")
        settle_system(count)
        with comparison.measure(ORTHANC, server.process.pid):
            server.ask(f"/studies/{study}/anonymize", {})
        if server.ask("/statistics")["CountInstances"] != 2 * count:
            raise Unmeasurable("Orthanc has not anonymized all instances.")
    shutil.rmtree(folder / "orthanc")
