"""Installs the previous release, so that campaigns can run clinics that have not been updated."""

import subprocess
import sys
import venv
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from platformdirs import user_cache_path

from testbed.nodes import NodeProcess, NotHere, local_addresses
from tests.releases import PREVIOUS_RELEASE, unpack

INTERPRETER = "Scripts/python.exe" if sys.platform == "win32" else "bin/python"
"""In the folder of a virtual environment."""


@dataclass
class Clinic(NodeProcess):
    """A node of the present program, or of one that is installed elsewhere."""

    release: Path | None = None
    """The interpreter that has the other program; None: it runs the present one."""
    node: str = ""
    """Its ID."""

    def command(self, *arguments: str) -> list[str]:
        """A `meshpacs` command line for this home."""
        if self.release is None:
            return super().command(*arguments)
        # -I: neither the working directory nor PYTHONPATH, which can have the present program.
        program = [str(self.release), "-I", "-m", "meshpacs.cli"]
        return [*program, "--home", str(self.home), *arguments]

    def create(self, *words: str) -> None:
        """Create its node by `init` or `join INVITE`."""
        self.node = self.run(*words, "--name", self.name, *local_addresses())["node"]


def install_release() -> Path:
    """Install the release into the user's cache; return its virtual environment.

    Raises:
        NotHere: the history or the packages cannot be had.
    """
    folder = user_cache_path("meshpacs", appauthor=False) / "releases" / PREVIOUS_RELEASE
    complete = folder / "complete"
    if complete.exists():
        return folder
    with TemporaryDirectory() as source:
        unpack(PREVIOUS_RELEASE, Path(source))
        venv.create(folder, clear=True, with_pip=True)
        constraints = str(Path(source) / "scripts" / "constraints.txt")
        python = str(folder / INTERPRETER)
        install = [python, "-m", "pip", "install", "-qq", "-c", constraints, source]
        if subprocess.run(install, check=False).returncode:
            raise NotHere("pip cannot install the release's packages.")
    complete.touch()
    return folder
