"""Network file systems and absent disks are recognized from the system's tables."""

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


def test_a_key_on_a_share_gets_no_advice_that_cannot_help(tmp_path):
    (tmp_path / "key").touch()
    (tmp_path / "key").chmod(0o755)
    with pytest.raises(LocalFault, match=r"\(SMB\).*archive.images"):
        read_secret(tmp_path / "key")
