"""Runs an HL7 receiver that is built on another project's library."""

import json
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from testbed.nodes import wait_listening

HERE = Path(__file__).parent


@contextmanager
def hl7_receiver(library, port, folder):
    """Yields a function that returns the messages so far; see `hl7_receiver.js`."""
    if not (shutil.which("node") and (HERE / "node_modules" / "simple-hl7").exists()):
        pytest.skip("needs `scripts/setup --peers`")
    file, command = (
        folder / "received.jsonl",
        ["node", HERE / "hl7_receiver.js", library, str(port)],
    )
    with file.open("ab") as output, subprocess.Popen(command, stdout=output) as process:
        try:
            wait_listening(port, process)
            yield lambda: [*map(json.loads, file.read_bytes().split(b"\n")[:-1])]
        finally:
            process.kill()
