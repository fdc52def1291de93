"""Writes a plain copy of an encrypted backup, or of one file in it.

Users need that copy to take files out by hand, or to read the backup with `meshpacs import`.

The images are decrypted even if `backup.json` is damaged.
"""

from itertools import chain
from pathlib import Path

from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.s3.encryption import BucketKey
from meshpacs.common import disk
from meshpacs.common.errors import Damaged, LocalFault, MeshError
from meshpacs.operation.backup.backup import Show, move_files
from meshpacs.operation.backup.coding import Encrypted
from meshpacs.operation.backup.folder import RECORD, BackupFolder, BackupRecord, copy_images


def decrypt(folder: Path, key: BucketKey, target: Path, show: Show) -> tuple[int, list[str]]:
    """Return the number of decrypted files, and the damaged ones. An interrupted run continues.

    If `backup.json` is damaged, only the images in `archive/` are written.

    Raises:
        LocalFault: the key is wrong, or the target is not empty or in the backup.
    """
    backup = BackupFolder(folder, Encrypted(key))
    plain = BackupFolder(target)
    try:
        record = backup.complete_record()
        damaged = []
    except Damaged:
        record = BackupRecord("")
        damaged = [RECORD]
    _check_outside(target, folder)
    with disk.disk_faults(target):
        if plain.record() != BackupRecord(record.node) and any(target.glob("*")):
            raise LocalFault(f"{target} is not empty.", "Choose an empty folder.")
        disk.make_folder(target)
        plain.write_record(BackupRecord(record.node))
        disk.make_folder(plain.files)
        store = plain.images(create=True)
        done = 0
        unreadable = dict[BlobName, MeshError]()
        removed = [name for name, _ in backup.removed_images()] if record.made_us else []
        names = chain(backup.images(create=False).names(), removed)
        wanted = (name for name in names if not plain.image_path(name).exists())
        for count, _ in copy_images(wanted, backup.open_image, store, unreadable):
            done += count
            show(done, max(done, record.images))
        move_files({store.path(n): plain.removed_path(n) for n in removed if store.has_local(n)})
        for name, digest in record.all_files.items():
            if backup.is_intact(digest):
                backup.extract(digest, plain.stored_file(digest))
                done += 1
            else:
                damaged.append(name)
        if record.made_us:
            plain.write_record(record)
        else:
            disk.remove_file(target / RECORD)
    return done, [*damaged, *(name.file for name in unreadable)]


def decrypt_file(folder: Path, key: BucketKey, target: Path, name: str) -> Path:
    """Write one file of the home into the folder `target`, and return its path.

    Raises:
        LocalFault: the key is wrong, the backup has no good copy, or the target has that file.
    """
    backup = BackupFolder(folder, Encrypted(key))
    path = target / name
    digest = backup.complete_record().files.get(Path(name).as_posix())
    if digest is None or not backup.is_intact(digest):
        raise LocalFault(
            f"{name} is missing or damaged in this backup.",
            "Give its path in the home, such as users.json, or use another backup.",
        )
    _check_outside(target, folder)
    with disk.disk_faults(target):
        if path.exists():
            raise LocalFault(f"{path} already exists.", "Move it away first.")
        backup.extract(digest, path)
    return path


def _check_outside(target: Path, folder: Path) -> None:
    if target.resolve().is_relative_to(folder.resolve()):
        raise LocalFault(f"{target} is in the backup.", "Choose a folder on an encrypted disk.")
