"""Network file systems and absent disks are recognized from the system's tables."""

import os
import sys
from pathlib import Path

import pytest

from meshpacs.common import mounts
from meshpacs.common.disk import read_secret
from meshpacs.common.errors import LocalFault


@pytest.fixture(autouse=True)
def tables(tmp_path, monkeypatch):
    (tmp_path / "mounted").write_text(
        "/dev/sda1 / ext4 rw 0 0\n"
        "systemd-1 /mnt/nas autofs rw 0 0\n"
        "nas:/pacs /mnt/nas nfs4 rw 0 0\n"
        "/dev/sdb1 /mnt/nas/local ext4 rw 0 0\n"
        "//nas/pacs /mnt/Bilder\\040Süd cifs rw 0 0\n"
        f"//nas/home {tmp_path} smb3 rw 0 0\n",
        encoding="utf-8",
    )
    (tmp_path / "planned").write_text(
        "# /dev/sdd1 /srv ext4\nUUID=1 / ext4\nUUID=2 none swap\n\n"
        "nas:/pacs /mnt/nas/ nfs\n/dev/sdc1\t/mnt/usb\text4 nofail\n"
    )
    monkeypatch.setattr(mounts, "MOUNTED", tmp_path / "mounted")
    monkeypatch.setattr(mounts, "PLANNED", tmp_path / "planned")


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/mnt/nas/a", "NFS"),
        ("/mnt/nas/local/a", ""),
        ("/mnt/nas2", ""),
        ("/mnt/Bilder Süd", "SMB"),
    ],
)
def test_the_innermost_mount_decides(path, kind):
    assert mounts.network_type(Path(path)) == kind


def test_a_disk_is_absent_if_it_is_planned_and_not_mounted():
    assert mounts.absent_mount(Path("/mnt/usb/north")) == Path("/mnt/usb")
    assert not any(mounts.absent_mount(Path(each)) for each in ("/mnt/nas/a", "/srv/a"))


def test_folders_of_one_file_system_share_a_disk_unless_one_is_missing(tmp_path):
    assert mounts.share_disk(tmp_path, tmp_path.parent)
    assert not mounts.share_disk(tmp_path, tmp_path / "missing")


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.parametrize(
    ("one", "other", "is_shared"),
    [
        ("/dev/sda1 ext4", "/dev/sda2 ext4", True),
        ("/dev/sda1 ext4", "/dev/sdb1 ext4", False),
        ("/dev/sda1 btrfs", "/dev/sda1 btrfs", True),
        ("/dev/sda1 ext4", "/dev/dm-0 xfs", True),
        ("/dev/sdb1 ext4", "/dev/dm-0 xfs", False),
        ("tank/a zfs", "tank/b zfs", True),
        ("tank/a zfs", "usb/a zfs", False),
        ("/dev/sda1 ext4", "nas:/pacs nfs4", False),
        ("nas:/a nfs4", "other:/a nfs4", False),
    ],
)
def test_two_file_systems_can_be_on_one_disk(tmp_path, monkeypatch, one, other, is_shared):
    sysfs = tmp_path / "sys"
    (names := sysfs / "class" / "block").mkdir(parents=True)
    for path in ("sda/sda1", "sda/sda2", "sdb/sdb1", "dm-0"):
        (device := sysfs / "devices" / path).mkdir(parents=True)
        (names / device.name).symlink_to(device)
        if "/" in path:
            (device / "partition").touch()
    (names / "dm-0" / "slaves").mkdir()
    (names / "dm-0" / "slaves" / "sda2").symlink_to(names / "sda2")
    monkeypatch.setattr(mounts, "SYSFS", sysfs)

    class Folder(type(tmp_path)):
        def stat(self, **_):
            return os.stat_result((0, 0, int(self.name), *[0] * 7))

    folders = Folder(tmp_path / "1"), Folder(tmp_path / "2")
    mounts.MOUNTED.write_text(
        "\n".join(
            line.replace(" ", f" {folder} ")
            for line, folder in zip((one, other), folders, strict=True)
        )
    )
    assert mounts.share_disk(*folders) is is_shared


def test_a_key_on_a_share_gets_no_advice_that_cannot_help(tmp_path):
    (tmp_path / "key").touch()
    (tmp_path / "key").chmod(0o755)
    with pytest.raises(LocalFault, match=r"\(SMB\).*archive.images"):
        read_secret(tmp_path / "key")
