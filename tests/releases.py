"""Reads the table of releases in CHANGES.md."""

import re
from pathlib import Path

from meshpacs import __version__

CHANGES = (Path(__file__).parents[1] / "CHANGES.md").read_text(encoding="utf-8")

COMMITS: dict[str, str] = dict(
    re.findall(r"^\| ([\d.]+) \| \d{4}-\d\d-\d\d \| `([0-9a-f]+)` \|$", CHANGES, re.MULTILINE)
)
"""The commit of each released version, newest first."""

PREVIOUS_RELEASE = next(commit for version, commit in COMMITS.items() if version != __version__)
"""The commit of the newest release before the present version."""
