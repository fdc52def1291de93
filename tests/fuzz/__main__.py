"""Runs one target under Atheris: `python -m tests.fuzz TARGET CORPUS [libFuzzer options]`.

A file instead of a corpus repeats a finding. `scripts/campaign fuzz` starts these processes.
"""

import sys

import atheris

from meshpacs.common.errors import MeshError

with atheris.instrument_imports(include=["meshpacs"]):
    from tests.fuzz.targets import READERS

read = READERS[sys.argv.pop(1)]


def read_one(data: bytes) -> None:
    """A refusal is no finding."""
    try:
        read(data)
    except MeshError:
        return


atheris.Setup(sys.argv, read_one)
atheris.Fuzz()
