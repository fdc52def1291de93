"""Writes a study's files, or an export, into a folder of the user who calls a command.

The node sends them, since the user of its service may not write there.
"""

import json
import os
import shutil
import tarfile
import time
import zipfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import mkstemp
from typing import IO, TYPE_CHECKING

from meshpacs.admin_client.studies import study_files
from meshpacs.cli.output import Json
from meshpacs.common.disk import (
    disk_fault,
    owner_only,
    remove_file,
    remove_folder,
    replace_file,
    sync_file,
)
from meshpacs.common.errors import LocalFault, Unavailable

if TYPE_CHECKING:
    from meshpacs.admin_client.transport import Client

COPY_BYTES = 1024 * 1024

MEDIUM = ("DICOMDIR", "DICOM", "IHE_PDI", "index.html")
"""The files and folders that an export puts into its folder."""

AddFile = Callable[[tarfile.TarInfo, IO[bytes]], None]


def receive_study(client: "Client", study_uid: str, folder: Path) -> int:
    """Write the files of a study in this archive to a folder, and return how many are there now.

    An existing file is never changed. It is counted if it has the same bytes.

    Raises:
        LocalFault: some files exist with other bytes. All other files are written.
        Unavailable: the disk is full or failing, or the node stopped before the end.
    """
    present = 0
    different: list[Path] = []
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with study_files(client, study_uid) as files:
            for name, content in files:
                target = folder / name
                if _write_new(content, target):
                    present += 1
                else:
                    different.append(target)
    except OSError as error:
        raise disk_fault(error, folder) from error
    if different:
        raise LocalFault(
            f"{different[0]} already exists with different content (such files: "
            f"{len(different)}). Files written or already there: {present}.",
            "Move them, or choose an empty folder.",
        )
    return present


def _write_new(content: IO[bytes], target: Path) -> bool:
    """Write a file, whole or not at all. Return False if it exists with other bytes."""
    target.parent.mkdir(exist_ok=True)
    if target.exists():
        with target.open("rb") as existing:
            while piece := content.read(COPY_BYTES):
                if piece != existing.read(len(piece)):
                    return False
            return not existing.read(1)
    handle, name = mkstemp(dir=target.parent, prefix=f"{target.name}.", suffix=".part")
    temporary = Path(name)
    try:
        with os.fdopen(handle, "wb") as out:
            while piece := content.read(COPY_BYTES):
                out.write(piece)
        replace_file(temporary, target)
    finally:
        remove_file(temporary, missing_ok=True)
    return True


def receive_medium(
    client: "Client", body: Json, target: Path, on_progress: Callable[[int], None]
) -> Json:
    """Write an export into a folder or a zip file, whole or not at all, and return its result.

    Raises:
        LocalFault: the node refuses it, or another export is there.
        Unavailable: the disk is full or failing, or the node stopped before the end.
    """
    is_zip = target.suffix.lower() == ".zip"
    for path in (target,) if is_zip or target.is_file() else (target / name for name in MEDIUM):
        if os.path.lexists(path):
            raise LocalFault(f"{path} already exists.", "Remove it, or choose another place.")
    written = 0
    try:
        with (
            (_new_zip if is_zip else _new_folder)(target) as add,
            client.file("/v1/export/medium", body) as packed,
            tarfile.open(fileobj=packed, mode="r|") as files,
        ):
            for member in files:
                content = files.extractfile(member)
                assert content is not None, "the node sends only files"
                if member.name == "result.json":
                    return {**json.load(content), "bytes": written}
                add(member, content)
                on_progress(written := written + member.size)
            raise tarfile.ReadError
    except (tarfile.TarError, ConnectionError) as error:
        raise Unavailable(
            "The node could not complete the export, so nothing was kept.",
            "Its log says why. Then repeat the command.",
        ) from error
    except OSError as error:
        raise disk_fault(error, target) from error


@contextmanager
def _new_folder(folder: Path) -> Iterator[AddFile]:
    """Write an export into a folder, which may have other files, as a USB stick does."""

    def add(member: tarfile.TarInfo, content: IO[bytes]) -> None:
        (folder / member.name).parent.mkdir(parents=True, exist_ok=True)
        with open(folder / member.name, "xb", opener=owner_only) as out:
            shutil.copyfileobj(content, out, COPY_BYTES)
            _make_durable(out)

    is_new = not folder.exists()
    folder.mkdir(parents=True, exist_ok=True)
    try:
        yield add
    except BaseException:
        with suppress(OSError):
            for path in (folder / name for name in MEDIUM):
                remove_folder(path) if path.is_dir() else remove_file(path, missing_ok=True)
            if is_new:
                folder.rmdir()
        raise


@contextmanager
def _new_zip(file: Path) -> Iterator[AddFile]:
    def add(member: tarfile.TarInfo, content: IO[bytes]) -> None:
        info = zipfile.ZipInfo(member.name, time.localtime()[:6])
        info.file_size = member.size
        info.external_attr = 0o644 << 16
        with packed.open(info, "w") as out:
            shutil.copyfileobj(content, out, COPY_BYTES)

    file.parent.mkdir(parents=True, exist_ok=True)
    whole = open(file, "xb", opener=owner_only)  # noqa: SIM115
    try:
        with whole:
            with zipfile.ZipFile(whole, "w") as packed:
                yield add
            _make_durable(whole)
    except BaseException:
        remove_file(file, missing_ok=True)
        raise


def _make_durable(file: IO[bytes]) -> None:
    """Flush a file to the disk: users pull a USB stick out as soon as the command has ended."""
    file.flush()
    sync_file(file.fileno())
