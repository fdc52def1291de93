"""The releases in the table of CHANGES.md, and their files."""

import re
import subprocess
from io import BytesIO
from pathlib import Path
from zipfile import ZipFile

from meshpacs import __version__
from testbed.nodes import NotHere

PROJECT = Path(__file__).parents[1]

CHANGES = (PROJECT / "CHANGES.md").read_text(encoding="utf-8")

COMMITS: dict[str, str] = dict(
    re.findall(r"^\| ([\d.]+) \| \d{4}-\d\d-\d\d \| `([0-9a-f]+)` \|$", CHANGES, re.MULTILINE)
)
"""The commit of each released version, newest first."""

PREVIOUS_RELEASE = next(commit for version, commit in COMMITS.items() if version != __version__)
"""The commit of the newest release before the present version."""


def unpack(commit: str, folder: Path, *paths: str) -> None:
    """Write a release's files, or only those below `paths`, into a folder.

    Raises:
        NotHere: this clone lacks the commit.
    """
    command = ["git", "archive", "--format=zip", "-0", commit, *paths]
    packed = subprocess.run(command, cwd=PROJECT, capture_output=True, check=False)
    if packed.returncode:
        raise NotHere(f"It needs the repository's history with the commit {commit}.")
    with ZipFile(BytesIO(packed.stdout)) as files:
        files.extractall(folder)
