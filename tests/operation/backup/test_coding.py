"""Encrypted backups show nothing, need their key, and otherwise work like plain ones."""

import json
import shutil
from functools import partial
from pathlib import Path

import pytest

from meshpacs.archive.s3.encryption import SEALED_BYTES, SEGMENT_BYTES, BucketKey
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.problems import Health
from meshpacs.operation.backup.backup import backup_age, encrypted_backups, only_backup
from meshpacs.operation.backup.coding import Encrypted
from meshpacs.operation.backup.decryption import decrypt, decrypt_file
from meshpacs.operation.backup.folder import BackupFolder, BackupRecord, KeyNeeded
from meshpacs.operation.backup.old_home import OldHome
from meshpacs.operation.backup.restore import check, restore
from meshpacs.operation.s3.bucket_setup import S3Setup
from tests.node.whole_nodes import local_mesh, study, uids
from tests.operation.backup import backed_up_nodes
from tests.operation.backup.backed_up_nodes import (
    own_backup_disk,  # noqa: F401
    quiet,
    uid,
)
from tests.operation.backup.test_backup import images_in

pytestmark = pytest.mark.usefixtures("own_backup_disk")

OTHER = BucketKey(bytes(32))

save = partial(backed_up_nodes.save, encrypt=None)
"""Without an option, as users run it."""


def visible_bytes(folder: Path) -> bytes:
    """The names and contents of all files."""
    files = filter(Path.is_file, folder.rglob("*"))
    return b"\n".join(bytes(path.relative_to(folder)) + path.read_bytes() for path in files)


@pytest.mark.parametrize("size", [0, 1, SEGMENT_BYTES, SEGMENT_BYTES + 1])
def test_a_file_of_any_size_comes_back_unless_it_is_cut_or_extended(tmp_path, size):
    backup, data = BackupFolder(tmp_path, Encrypted(OTHER)), b"x" * size
    backup.files.mkdir()
    with backup.working_in(tmp_path / "work"):
        digest = backup.add_file(lambda path: path.write_bytes(data))
        assert backup.plain_file(digest).read_bytes() == data
    stored = backup.stored_file(digest).read_bytes()
    for changed in {b"", stored[:-1], stored[:SEALED_BYTES], stored + b"x"} - {stored}:
        backup.stored_file(digest).write_bytes(changed)
        assert not backup.is_intact(digest)


def test_a_record_may_be_longer_than_a_segment_and_a_change_of_it_is_noticed(tmp_path):
    backup, file = BackupFolder(tmp_path, Encrypted(OTHER)), tmp_path / "backup.json"
    backup.write_record(record := BackupRecord("ab", name="x" * SEGMENT_BYTES))
    assert backup.record() == record
    label = json.loads(file.read_bytes())
    assert label["format"] == 2, "older releases must refuse it"
    file.write_text(json.dumps(label | {"sealed": label["sealed"][4:]}))
    with pytest.raises(Damaged):
        backup.record()


@pytest.fixture
async def nord(tmp_path):
    """A running node with two studies, and their encrypted backup in `disk`."""
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1), "b": study(2)})
        nord.disk = tmp_path / "disk"
        await save(nord, nord.disk)
        nord.paper = S3HomeFiles(nord.home.folder).key()
        yield nord


@pytest.mark.journey
async def test_the_disk_shows_nothing_and_is_restored_with_the_paper_alone(nord):
    await nord.service.deletion.delete(uid(1), confirmed=True, even_if_last=True)
    done, home = await save(nord, nord.disk), nord.home
    assert (done.copied, done.recoverable, done.is_encrypted) == (0, 1, True)
    keys = home.identity_key, home.founder_key, home.mesh_secret, home.s3_key
    planted = [*map(Path.read_bytes, keys), uid(1).encode(), uid(2).encode(), b"1.2.840.10008"]
    planted += [path.name[:64].encode() for path in home.archive.glob("blobs/*/*.dcm")]
    assert list(filter(visible_bytes(nord.disk).__contains__, planted)) == []
    await nord.stop()
    shutil.rmtree(home.folder)
    with pytest.raises(KeyNeeded):
        restore(nord.disk, home, quiet)
    with pytest.raises(LocalFault, match="with a different key"):
        restore(nord.disk, home, quiet, key=OTHER)
    assert not home.folder.exists()
    restore(nord.disk, home, quiet, key=nord.paper)
    await nord.start()
    assert uids(await nord.find(local_only=True)) == [uid(2)]
    assert (await nord.service.backups.restore(nord.disk, uid(1))).restored == 1
    assert [each.level for each in backup_age(nord.context)] == [Health.FINE]
    assert not home.backup_work.exists()


@pytest.mark.expensive
async def test_it_counts_only_after_the_key_was_typed_back(nord, tmp_path):
    (problem,) = backup_age(nord.context)
    assert (problem.level, "does not count" in problem.what) == (Health.DEGRADED, True)
    assert not S3HomeFiles(nord.home.folder).is_key_saved()
    await save(nord, tmp_path / "plain", encrypt=False)  # which has the key, but is no paper
    with pytest.raises(LocalFault):
        S3Setup(nord.home).confirm_key(OTHER.text)
    assert problem in backup_age(nord.context)
    S3Setup(nord.home).confirm_key(nord.paper.text)
    assert [each.level for each in backup_age(nord.context)] == [Health.FINE]


@pytest.mark.expensive
async def test_an_exchanged_image_is_found_and_replaced(nord):
    one, other = nord.disk.glob("archive/blobs/*/*")
    one.write_bytes(other.read_bytes())
    assert check(nord.disk, quiet, key=nord.paper).damaged_images == 1
    assert (await save(nord, nord.disk, verify=True)).copied == 1
    assert check(nord.disk, quiet, nord.home).damaged_images == 0


@pytest.mark.expensive
async def test_no_fault_leads_to_a_plain_backup(nord, tmp_path):
    BackupFolder(nord.disk).write_record(BackupRecord(nord.context.node.hex()))
    with pytest.raises(LocalFault, match="not encrypted"):
        await save(nord, nord.disk)
    shutil.rmtree(nord.disk)
    await nord.service.change_settings({"backup.encrypt": False})
    assert (await save(nord, nord.disk, new=True)).is_encrypted
    nord.home.config.write_text(nord.home.config.read_text() + "\nmistake")
    assert (await save(nord, tmp_path / "second")).is_encrypted


@pytest.mark.expensive
async def test_a_plain_folder_stays_plain_and_health_says_so(nord, tmp_path):
    await save(nord, plain := tmp_path / "plain", encrypt=False)
    with pytest.raises(LocalFault, match="not encrypted"):
        await save(nord, plain, encrypt=True)
    await nord.service.change_settings({"backup.folder": str(plain)})
    assert not (await save(nord, plain)).is_encrypted
    assert any("not encrypted" in each.what for each in backup_age(nord.context))
    await nord.service.change_settings({"backup.encrypt": False})
    assert not any("not encrypted" in each.what for each in backup_age(nord.context))
    assert not (await save(nord, tmp_path / "second")).is_encrypted


@pytest.mark.expensive
async def test_a_plain_disk_still_alternates_with_an_encrypted_one_at_its_path(nord, tmp_path):
    with pytest.raises(LocalFault, match="is encrypted"):
        await save(nord, nord.disk, encrypt=False)
    await save(nord, path := tmp_path / "mounted", encrypt=False)
    path.rename(tmp_path / "older")
    assert (await save(nord, path, new=True)).is_encrypted
    path.rename(tmp_path / "newer")
    (tmp_path / "older").rename(path)
    assert not (await save(nord, path)).is_encrypted
    assert str(path) not in encrypted_backups(nord.home)
    shutil.rmtree(path)
    (tmp_path / "newer").rename(path)
    BackupFolder(path).write_record(BackupRecord(nord.context.node.hex()))
    with pytest.raises(LocalFault, match="not encrypted"):
        await save(nord, path)


@pytest.mark.expensive
async def test_a_replaced_key_is_kept_and_backups_wait_for_it(nord):
    S3Setup(nord.home).enter_key(OTHER.text)
    with pytest.raises(KeyNeeded):
        await save(nord, nord.disk)
    (former,) = nord.home.former.iterdir()
    nord.home.s3_key.unlink()
    with pytest.raises(LocalFault, match="is missing"):
        S3Setup(nord.home).key()
    S3Setup(nord.home).enter_key(former.read_text())
    assert (await save(nord, nord.disk)).copied == 0


@pytest.mark.expensive
async def test_the_last_good_copy_of_a_file_can_be_taken_out(nord):
    await nord.stop()
    good = nord.home.config.read_bytes()
    nord.home.config.write_text("[")
    (fault,) = (await save(nord, nord.disk)).faults()
    assert "--decrypt HOME --file config.toml" in fault.mend
    with pytest.raises(LocalFault, match="already exists"):
        decrypt_file(nord.disk, nord.paper, nord.home.folder, "config.toml")
    nord.home.config.unlink()
    decrypt_file(nord.disk, nord.paper, nord.home.folder, "config.toml")
    assert nord.home.config.read_bytes() == good


@pytest.mark.expensive
async def test_a_decrypted_copy_is_a_plain_backup_or_without_the_record_its_images(nord, tmp_path):
    await nord.service.deletion.delete(uid(1), confirmed=True, even_if_last=True)
    done = await save(nord, nord.disk)
    with pytest.raises(LocalFault, match="--decrypt"):
        OldHome(nord.disk)
    plain = tmp_path / "plain"
    assert decrypt(nord.disk, nord.paper, plain, quiet)[1] == []
    found = check(plain, quiet)
    assert (found.record, found.damaged_files, found.damaged_images) == (done.record, (), 0)
    assert images_in(plain) == 1
    for target in (plain, nord.disk / "plain"):
        with pytest.raises(LocalFault, match=r"not empty|in the backup"):
            decrypt(nord.disk, nord.paper, target, quiet)
    (nord.disk / "backup.json").write_text("garbage")
    assert decrypt(nord.disk, nord.paper, tmp_path / "rest", quiet) == (1, ["backup.json"])
    assert [path.read_bytes() for path in (tmp_path / "rest").rglob("*.dcm")] == [study(2)]


@pytest.mark.expensive
async def test_the_node_removes_decrypted_lists_that_nobody_uses(nord):
    with only_backup(nord.home):
        nord.home.backup_work.mkdir()
        await nord.service.backup_schedule.worker.catch_up()
        assert nord.home.backup_work.exists()
    await nord.service.backup_schedule.worker.catch_up()
    assert not nord.home.backup_work.exists()
