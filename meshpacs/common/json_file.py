"""Reads and writes the private JSON files of a home, such as `users.json`."""

from pathlib import Path
from typing import TypeVar

import msgspec

from meshpacs.common.disk import disk_faults, read_secret, write_secret
from meshpacs.common.errors import Damaged

T = TypeVar("T", bound=msgspec.Struct)


def read_json_file(file: Path, document: type[T], start_again: str) -> T:
    """Read a file; a missing one has the defaults. `start_again` ends the remedy for a damaged one.

    Raises:
        LocalFault: other users of the host can read it.
        Damaged: it has been changed by hand, and is wrong.
    """
    try:
        return msgspec.json.decode(read_secret(file) if file.exists() else b"{}", type=document)
    except msgspec.DecodeError as error:
        remedy = "Restore it from a backup, or delete it and {again}."
        raise Damaged("{file} cannot be read: {error}.", remedy).format(
            file=file, error=error, again=start_again
        ) from error


def write_json_file(file: Path, document: msgspec.Struct) -> None:
    """Replace a file durably."""
    with disk_faults(file):
        write_secret(file, msgspec.json.format(msgspec.json.encode(document), indent=1) + b"\n")
