"""`DiskFolder`: a folder on a portable disk, with copies from one member for another (PROTOCOL 13).

Everything in it is encrypted for the receiver. Names and contents tell an outsider nothing but the
sizes of studies and chunks. `disk_format.py` writes and reads the file of one study.

Everything is synchronous. Callers turn an `OSError` into a `portable_disk_fault`.
"""

import getpass
import hashlib
import hmac
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Self, TypeVar

import trio
from nacl.utils import random as random_bytes

from meshpacs.common.disk import FULL, READ_ONLY, remove_file
from meshpacs.common.errors import Damaged, LocalFault, MeshError, Unavailable
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.limits import KIB
from meshpacs.common.structs import Frozen
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.membership.keys import Identity, Keys
from meshpacs.mesh.protocol.codec import Malformed, pack, unpack
from meshpacs.node.core.home import Home
from meshpacs.node.replication.disks.disk_format import (
    FIRST_PART,
    sync_disk_folder,
    write_disk_file,
)

T = TypeVar("T")

FOLDER_PREFIX = "meshpacs-copies-"
KEY_FILE = "disk.key"

FAMILY = b"meshpacs disk "
MAGICS = {False: FAMILY + b"1\n", True: FAMILY + b"2\n"}
"""The first line of the key file, by whether chunks are compressed. It has the format's number."""

DISK_CONTEXT = b"meshpacs/disk/1"

MAX_KEY_FILE_BYTES = 16 * KIB
"""A key file has half a KiB (measured)."""

SECRET_BYTES = 32
SALT_BYTES = 16


class DiskKey(Frozen):
    """The part of the key file that the writer signs."""

    writer: NodeId
    receiver: NodeId
    secret: bytes
    """The secret from which the names and keys of all files are derived."""


class SignedDiskKey(Frozen):
    """A packed `DiskKey` and the writer's signature."""

    body: bytes
    signature: bytes


class KeyFile(Frozen):
    """The key file after its first line."""

    salt: bytes
    receiver: bytes
    """The `_receiver_tag`, by which other members can tell whom the disk is for."""
    for_receiver: bytes
    """A packed `SignedDiskKey`, sealed for the receiver."""
    for_writer: bytes
    """The signed key again, sealed for the writer, so that it can resume an export."""


class OtherReceiver(LocalFault):
    """The copies are for another node."""

    def __init__(self, receiver: NodeId | None) -> None:
        """`receiver` is None if that node is not a member of this mesh."""
        super().__init__("These copies are for another node.")
        self.receiver = receiver


class StoredStudy(Frozen):
    """A study on the disk that is not read yet."""

    path: Path
    """The path of the study's first part."""
    size_bytes: int


class DiskFolder(Frozen):
    path: Path
    writer: NodeId
    receiver: NodeId
    secret: bytes
    is_compressed: bool

    @classmethod
    def create(
        cls,
        disk: Path,
        identity: Identity,
        crypto: RosterCrypto,
        receiver: Keys,
        *,
        is_compressed: bool = False,
    ) -> Self:
        """Create a folder on this disk, with a new key."""
        salt = random_bytes(SALT_BYTES)
        secret = random_bytes(SECRET_BYTES)
        body = pack(DiskKey(identity.node, receiver.node, secret))
        signed = pack(SignedDiskKey(body, crypto.sign(DISK_CONTEXT, body)))
        file = KeyFile(
            salt,
            _receiver_tag(salt, receiver.node),
            crypto.seal(receiver.link, signed),
            crypto.seal(identity.link.public, signed),
        )
        path = disk / f"{FOLDER_PREFIX}{random_bytes(4).hex()}"
        path.mkdir()
        write_disk_file(path / KEY_FILE, MAGICS[is_compressed] + pack(file))
        sync_disk_folder(disk)
        return cls(path, identity.node, receiver.node, secret, is_compressed)

    @classmethod
    def open(
        cls, path: Path, identity: Identity, crypto: RosterCrypto, members: Iterable[NodeId]
    ) -> Self:
        """Open a folder that this node has written, or that is for this node.

        Raises:
            OtherReceiver: it is for another node.
            Damaged: the key file was changed, or not signed by the member that it names.
            LocalFault: a newer version has written it.
        """
        with (path / KEY_FILE).open("rb") as key_file:
            data = key_file.read(MAX_KEY_FILE_BYTES)
        is_compressed = data.startswith(MAGICS[True])
        if data.startswith(FAMILY) and not data.startswith(MAGICS[is_compressed]):
            raise LocalFault(
                f"{path} was written by a newer version of meshpacs.", "Update meshpacs here."
            )
        try:
            file = unpack(KeyFile, data.removeprefix(MAGICS[is_compressed]))
            link = identity.link
            opened = crypto.unseal(link.public, link.private, file.for_receiver)
            opened = opened or crypto.unseal(link.public, link.private, file.for_writer)
            if opened is None:
                tags = {_receiver_tag(file.salt, node): node for node in members}
                receiver = tags.get(file.receiver)
                raise _damaged(path) if receiver == identity.node else OtherReceiver(receiver)
            signed = unpack(SignedDiskKey, opened)
            key = unpack(DiskKey, signed.body)
        except Malformed as error:
            raise _damaged(path) from error
        if not crypto.ever_signed(key.writer, DISK_CONTEXT, signed.body, signed.signature):
            raise _damaged(path)
        return cls(path, key.writer, key.receiver, key.secret, is_compressed)

    # ------------------------------------------------------------ studies

    def name(self, study_uid: str, root: Digest) -> str:
        """The name of a study in this state."""
        named = hmac.digest(self.secret, study_uid.encode() + b"\0" + root, "sha256")
        return named[:16].hex()

    def study_path(self, name: str) -> Path:
        """The first part of a study's file. FAT32 needs several folders for many files."""
        return self.path / name[:2] / f"{name[2:]}{FIRST_PART}"

    def names(self) -> set[str]:
        """The names of all complete studies."""
        return {study.path.parent.name + study.path.stem for study in self._studies()}

    def studies(self) -> list[StoredStudy]:
        """All complete studies, in the order in which they were written."""
        return sorted(
            self._studies(), key=lambda study: (study.path.stat().st_mtime, study.path.name)
        )

    def _studies(self) -> Iterator[StoredStudy]:
        for folder in self._folders():
            sizes: dict[str, dict[str, int]] = {}
            with os.scandir(folder) as entries:
                for entry in entries:
                    stem, _, part = entry.name.partition(".")
                    if part.isdigit() and entry.is_file(follow_symlinks=False):
                        sizes.setdefault(stem, {})[f".{part}"] = entry.stat().st_size
            for stem, parts in sizes.items():
                if FIRST_PART in parts:
                    yield StoredStudy(folder / f"{stem}{FIRST_PART}", sum(parts.values()))

    def _folders(self) -> list[Path]:
        return sorted(path for path in self.path.iterdir() if _is_real_folder(path))

    def remove_others(self, kept: set[str]) -> int:
        """Remove all studies but these, and the remains of interrupted exports.

        Symbolic links are removed, too: somebody may have put them there so that this node changes
        files elsewhere. Returns how many complete studies were removed.
        """
        removed = 0
        for path in self.path.iterdir():
            if path.is_symlink():
                remove_file(path)
        for folder in self._folders():
            for path in sorted(folder.iterdir()):  # first parts first: without one it is incomplete
                if folder.name + path.stem not in kept or not path.suffix[1:].isdigit():
                    if path.suffix == FIRST_PART and not path.is_symlink():
                        removed += 1
                    remove_file(path)
        return removed


def copy_folders(disk: Path) -> list[Path]:
    """The folders with copies on a disk or in a folder, or that folder itself if it has copies."""
    folders = [disk, *filter(_is_real_folder, sorted(disk.glob(f"{FOLDER_PREFIX}*")))]
    return [folder for folder in folders if (folder / KEY_FILE).is_file()]


def _is_real_folder(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()


def is_on_own_disk(folder: Path, home: Home) -> bool:
    """Whether a folder is on this host's own disk, so that probably no portable disk is mounted."""
    own = {path.stat().st_dev for path in (home.folder, Path(home.folder.anchor))}
    return folder.stat().st_dev in own


def _receiver_tag(salt: bytes, receiver: NodeId) -> bytes:
    return hashlib.sha256(b"meshpacs/disk-for/1\0" + salt + receiver).digest()


def _damaged(path: Path) -> Damaged:
    return Damaged(
        f"{path / KEY_FILE} is damaged, and without it nothing in its folder can be read.",
        "Delete the folder, and have the other clinic write the disk again.",
    )


def _user() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError):  # the user has an id, but no name
        return str(os.getuid())


def portable_disk_fault(error: OSError, disk: Path) -> MeshError:
    """The error of a portable disk, with its remedy."""
    if isinstance(error, FileNotFoundError | NotADirectoryError):
        return LocalFault(f"There is no folder {disk}.", "Connect the disk, and mount it there.")
    if error.errno in READ_ONLY:
        user = _user()
        return LocalFault(
            f"The node may not read or write {disk}. It runs as the user {user}.",
            f"Mount the disk for this user: FAT and exFAT with the option uid={user}; on other "
            f"disks make a folder that belongs to {user}.",
        )
    if error.errno in FULL:
        return Unavailable(
            f"The disk at {disk} is full.", "Delete something there, or use another."
        )
    return Unavailable(
        f"The disk at {disk} has failed: {error.strerror or type(error).__name__}.",
        "Connect it again and repeat the command, which continues where it stopped.",
    )


async def on_disk(disk: Path, work: Callable[[], T]) -> T:
    """Run work on a portable disk in a thread."""
    try:
        return await trio.to_thread.run_sync(work)
    except OSError as error:
        raise portable_disk_fault(error, disk) from error
