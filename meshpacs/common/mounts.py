"""Finds the file system that a path is on: network shares, missing mounts, and disks."""

import errno
import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from meshpacs.common.errors import LocalFault

MOUNTED = Path("/proc/self/mounts")
PLANNED = Path("/etc/fstab")
SYSFS = Path("/sys")

NETWORK_TYPES = {
    "cifs": "SMB", "smb3": "SMB", "smbfs": "SMB", "nfs": "NFS", "nfs4": "NFS", "sshfs": "SSHFS",
    "ceph": "CephFS", "glusterfs": "GlusterFS", "rclone": "rclone", "s3fs": "S3",
}  # fmt: skip
"""The usual name of each network file system, by its type on Linux."""

ONLY_IMAGES = "Keep the home on a local disk, and put only the images on the share: archive.images."


class _Mount(NamedTuple):
    source: str
    point: Path
    kind: str


def _table(file: Path) -> Iterator[_Mount]:
    """Yield the lines of a file in fstab(5) format.

    A missing file yields nothing.
    """
    with suppress(OSError):
        for fields in map(bytes.split, file.read_bytes().splitlines()):
            if len(fields) >= 3 and not fields[0].startswith(b"#"):
                point = re.sub(rb"\\([0-3][0-7]{2})", lambda m: bytes([int(m[1], 8)]), fields[1])
                source, kind = os.fsdecode(fields[0]), os.fsdecode(fields[2])
                yield _Mount(source, Path(os.fsdecode(point)), kind)


def _mount_of(real_path: Path) -> _Mount:
    """The mount that a path is on. Its source and kind are empty if the system has no table."""
    found = _Mount("", real_path, "")
    # A later mount hides the earlier ones at and below it.
    for mount in _table(MOUNTED):
        is_root = mount.point == mount.point.parent
        if real_path.is_relative_to(mount.point) and not (found.kind and is_root):
            found = mount
    return found


def network_type(path: Path) -> str:
    """The network file system that a path is on, such as `SMB`; empty if none is recognized."""
    path = Path(os.path.realpath(path))
    if path.drive.startswith("\\\\"):  # Windows resolves a mapped drive to its share
        return "SMB"
    return NETWORK_TYPES.get(_mount_of(path).kind.removeprefix("fuse."), "")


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
    mounted = {mount.point for mount in _table(MOUNTED)}
    for _, point, _ in _table(PLANNED) if mounted else ():
        if point != point.parent and path.is_relative_to(point) and point not in mounted:
            return point
    return None


def share_disk(one: Path, other: Path) -> bool:
    """Whether two folders are known to be on one disk; False if one of them is missing.

    They are if they have one file system, which includes bind mounts and a network share. On Linux
    they also are on partitions, logical volumes or subvolumes of one device, or in one ZFS pool.
    """
    try:
        return one.stat().st_dev == other.stat().st_dev or bool(_disks(one) & _disks(other))
    except OSError:
        return False


def _disks(folder: Path) -> set[str]:
    """The names of the disks under a folder; empty if they are unknown."""
    if sys.platform != "linux":
        return set()
    mount = _mount_of(folder.resolve())
    if mount.kind == "zfs":
        return {f"zfs:{mount.source.partition('/')[0]}"}
    number = folder.stat().st_dev
    device = SYSFS / "dev" / "block" / f"{os.major(number)}:{os.minor(number)}"
    if not device.exists() and mount.source.startswith("/dev/"):  # Btrfs has numbers of its own
        device = SYSFS / "class" / "block" / Path(mount.source).resolve().name
    return _whole_disks(device) if device.exists() else set()


def _whole_disks(device: Path) -> set[str]:
    """Follow a block device in sysfs down through partitions, LVM, encryption and RAID."""
    device = device.resolve()
    if (device / "partition").exists():
        device = device.parent
    below = {name for lower in device.glob("slaves/*") for name in _whole_disks(lower)}
    return below or {device.name}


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
