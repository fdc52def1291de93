"""Finds the file system that a path is on: network shares, and missing mounts."""

import errno
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from meshpacs.common.errors import LocalFault

MOUNTED = Path("/proc/self/mounts")
PLANNED = Path("/etc/fstab")

NETWORK_TYPES = {
    "cifs": "SMB", "smb3": "SMB", "smbfs": "SMB", "nfs": "NFS", "nfs4": "NFS", "sshfs": "SSHFS",
    "ceph": "CephFS", "glusterfs": "GlusterFS", "rclone": "rclone", "s3fs": "S3",
}  # fmt: skip
"""The usual name of each network file system, by its type on Linux."""

ONLY_IMAGES = "Keep the home on a local disk, and put only the images on the share: archive.images."


def _table(file: Path) -> Iterator[tuple[Path, str]]:
    """Yield the mount point and type of each line of a file in fstab(5) format.

    A missing file yields nothing.
    """
    with suppress(OSError):
        for fields in map(bytes.split, file.read_bytes().splitlines()):
            if len(fields) >= 3 and not fields[0].startswith(b"#"):
                point = re.sub(rb"\\([0-3][0-7]{2})", lambda m: bytes([int(m[1], 8)]), fields[1])
                yield Path(os.fsdecode(point)), os.fsdecode(fields[2])


def network_type(path: Path) -> str:
    """The network file system that a path is on, such as `SMB`; empty if none is recognized."""
    path = Path(os.path.realpath(path))
    if path.drive.startswith("\\\\"):  # Windows resolves a mapped drive to its share
        return "SMB"
    kind = ""
    # A later mount hides the earlier ones at and below it.
    for point, mount_type in _table(MOUNTED):
        if path.is_relative_to(point) and not (kind and point == point.parent):
            kind = mount_type
    return NETWORK_TYPES.get(kind.removeprefix("fuse."), "")


def network_fault(folder: Path) -> LocalFault | None:
    """The reason why a folder cannot hold databases and keys; None if it is on a local disk.

    SQLite's write-ahead log needs locks and shared memory of one host (sqlite.org/wal.html).
    """
    if not (kind := network_type(folder)):
        return None
    return LocalFault(
        "{folder} is on a network file system ({kind}), where databases can be damaged.",
        ONLY_IMAGES,
    ).format(folder=folder, kind=kind)


def absent_mount(path: Path) -> Path | None:
    """The mount point above a path that `/etc/fstab` lists, and that is not mounted now."""
    path = Path(os.path.realpath(path))
    mounted = dict(_table(MOUNTED))
    for point, _ in _table(PLANNED) if mounted else ():
        if point != point.parent and path.is_relative_to(point) and point not in mounted:
            return point
    return None


def are_apart(one: Path, other: Path) -> bool:
    """Whether two folders are on different mounts, so that no file can be renamed between them.

    Returns False if one of them is missing.
    """
    try:
        if one.stat().st_dev != other.stat().st_dev:
            return True
        # For two mounts of one disk. Linux compares the mounts before it looks for the file.
        (one / ".absent").rename(other / ".absent")
    except OSError as error:
        return error.errno == errno.EXDEV
    return False
