"""Writes the files of a run into a folder that may also have the user's files."""

import hashlib
import json
import os
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

from meshpacs.common.errors import Damaged
from meshpacs_sim.table_files import writing

MANIFEST_FILE = "manifest.json"
SCENARIO_FILE = "scenario.toml"

INDEX_FILE = "sweep.json"
"""Lists the runs in a sweep's folder."""

RESOLVED_FILE = "resolved-scenario.toml"
"""A scenario file that repeats a sweep, with all defaults and the values of `--set`."""

PART = ".meshpacs-part"
"""Suffix of a file that is being written."""

FIRST_TABLES = ("queries", "loads", "messages", "availability", "totals")
"""The tables of runs from before 0.3.0, whose manifests do not list their files."""


def read_manifest(folder: Path) -> dict[str, Any] | None:
    """The manifest in a folder; None if it is missing, damaged or of another program."""
    return read_json(folder / MANIFEST_FILE, "code")


def read_json(file: Path, *keys: str) -> dict[str, Any] | None:
    """The object in a file; None if it cannot be read or lacks one of these keys."""
    with suppress(OSError, ValueError):
        found = json.loads(file.read_text(encoding="utf-8"))
        return found if isinstance(found, dict) and found.keys() >= set(keys) else None
    return None


def is_half_written(folder: Path) -> bool:
    """Whether a process was killed while it wrote results into this folder."""
    return (folder / (MANIFEST_FILE + PART)).exists()


def files_of_run(folder: Path) -> set[str]:
    """The names of the files in a folder that belong to the run stored there."""
    manifest = read_manifest(folder)
    if manifest is None:
        return set()
    form = "parquet" if (folder / "queries.parquet").exists() else "csv"
    tables = manifest.get("tables") or [f"{name}.{form}" for name in FIRST_TABLES]
    return {MANIFEST_FILE, SCENARIO_FILE, *(Path(name).name for name in tables)}


def checksum(content: bytes) -> str:
    """The checksum that a manifest has for a file of its run."""
    return hashlib.sha256(content).hexdigest()


def damaged_files(folder: Path) -> list[str]:
    """The files of a run that are missing, cut off or changed; unknown for runs before 0.6.0."""
    damaged = []
    for name, expected in (read_manifest(folder) or {}).get("checksums", {}).items():
        try:
            if checksum((folder / Path(name).name).read_bytes()) != expected:
                damaged.append(name)
        except OSError:
            damaged.append(name)
    return damaged


def checked_files(folder: Path) -> set[str]:
    """The names of a run's files, after a check of their content.

    Raises:
        Damaged: one is not as the run has written it. A CSV file that is cut off may still parse.
    """
    if damaged := damaged_files(folder):
        raise Damaged(
            f"{folder / damaged[0]} cannot be read: it is missing, cut off or changed.",
            "Run the scenario again.",
        )
    return files_of_run(folder)


def write_files(files: dict[str, bytes], folder: Path) -> list[str]:
    """Replace the run in a folder. Returns the names of the folder's other files, which are kept.

    If the run needs the name of such a file, the file is renamed with a numbered suffix. The
    manifest is removed first and added last, so that it never describes tables of another run.

    Raises:
        LocalFault: the files cannot be written.
    """
    names = sorted(files, key=lambda name: name == MANIFEST_FILE)
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for name in reversed(names):
            with (folder / (name + PART)).open("wb") as file:
                file.write(files[name])
                file.flush()
                os.fsync(file.fileno())
    except OSError:
        for name in names:
            with suppress(OSError):
                (folder / (name + PART)).unlink()
        with writing(folder):
            raise
    with writing(folder):
        for name in sorted(files_of_run(folder), key=lambda name: name != MANIFEST_FILE):
            (folder / name).unlink(missing_ok=True)
        for name in names:
            if os.path.lexists(folder / name):
                spare = (folder / f"{name}.{number}" for number in count(1))
                (folder / name).rename(next(path for path in spare if not os.path.lexists(path)))
            (folder / (name + PART)).rename(folder / name)
        return sorted(path.name for path in folder.iterdir() if path.name not in files)
