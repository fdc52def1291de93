"""The table of a home's files is complete, and its columns are true."""

import inspect
import re
import shutil
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from meshpacs.archive.files.blob_store import SUBFOLDERS
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.common.errors import MeshError
from meshpacs.common.home_layout import (
    ANEW,
    FAILS,
    HOME_FILES,
    NO,
    NONE,
    SOURCE_ONLY,
    STOPS,
    UNREAD,
    HomeLayout,
    home_file,
)
from meshpacs.dicom.ae_registry import read_ae_registry
from meshpacs.dicom.tls_key_store import (
    create_credentials,
    own_authority,
    read_credentials,
    read_trusted,
)
from meshpacs.dicom.x509_certificates import make_certificate
from meshpacs.node.core.home import Home
from meshpacs.node.core.pending_changes import pending_changes
from meshpacs.node.restrictions.table import Purpose
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.operation.backup import protected_files
from meshpacs.operation.backup.backup import (
    back_up,
    backups_made,
    encrypted_backups,
    key_files,
    on_archive_disk,
)
from meshpacs.operation.backup.folder import BackupFolder
from meshpacs.operation.backup.old_home import OldHome
from meshpacs.operation.backup.restore import restore
from meshpacs.web.page.studies.study_filters import kept_filters
from meshpacs.web.sharing.shares import Shares
from meshpacs.web.tokens import read_tokens
from meshpacs.web.users import read_users
from meshpacs.web.viewer_package import ViewerFiles
from tests.costs import sampled
from tests.features.migration.old_pacs import OldPacs, attach, migrate
from tests.node.used_home import (
    PATIENT,
    add_step,
    add_work_item,
    files_in,
    refuse_message,
    use_everything,
)
from tests.node.whole_nodes import local_mesh
from tests.operation.backup.test_coding import visible_bytes

H = HomeLayout

AFTER_A_FAULT = {
    H.temporary, H.damaged_stores, H.former, H.unconfirmed_key, H.torn_roster, H.next_viewer,
    H.replaced, H.restoring, H.damaged_unreleased, H.inherited_backup, H.backup_work,
    H.damaged_decisions, H.unreadable, H.backup_failure, H.unlisted, H.collection_images_aside,
}  # fmt: skip
"""Rows of which a home has no file while all goes well."""

ELSEWHERE = {
    H.logs, H.images_path, H.s3_key_entered, H.unreleased, H.opt_outs_file, H.compaction,
    H.public_address, H.local_senders, H.waiting_deletions,
}  # fmt: skip
"""Those that need Windows, a second disk, a router, a third clinic, an earlier release or a week,
or end with `s3 move`."""


def quiet(*_):
    pass


@pytest.fixture(scope="module")
def used(tmp_path_factory):
    folder = tmp_path_factory.mktemp("used")
    home, seen = trio.run(use_everything, folder, folder / "backup")
    restore(folder / "backup", restored := Home(folder / "restored"), quiet)
    seen |= files_in(restored)
    return SimpleNamespace(home=home, seen=seen, backup=folder / "backup")


@pytest.mark.expensive
def test_the_table_has_each_file_of_a_home_in_which_every_feature_was_used(used):
    assert [name for name in used.seen if home_file(name) is None] == []
    unused = {*HOME_FILES} - {*map(home_file, used.seen)} - AFTER_A_FAULT - ELSEWHERE
    assert [row.name for row in unused] == [], "Use their features in used_home.py."


@pytest.mark.expensive
def test_a_backup_has_the_files_that_the_table_says(used):
    saved = BackupFolder(used.backup).complete_record().files
    names = (name for name in files_in(used.home) if home_file(name) is not H.archive)
    expected = {name for name in names if home_file(name).backup is not NO}
    for marker in used.home.collections.glob(f"*/{SOURCE_ONLY}"):
        expected = {name for name in expected if marker.parent.name not in name}
    assert {name for name in saved if home_file(name) is not H.archive} == expected


@pytest.mark.expensive
def test_an_encrypted_backup_has_the_same_files_and_shows_none(used):
    backup = BackupFolder.open(used.backup.with_name("encrypted"), used.home)
    files = backup.complete_record().files
    assert files.keys() == BackupFolder(used.backup).complete_record().files.keys()
    visible = visible_bytes(backup.folder)
    assert not re.search(rb"Hidden|1\.2\.826|SQLite format|PRIVATE KEY", visible)
    for name, digest in files.items():
        beginning = (used.home.folder / name).read_bytes()[:24]
        assert len(beginning) < 24 or beginning not in visible, name
        assert digest.encode() not in visible


@pytest.mark.expensive
def test_only_the_files_that_the_table_says_name_patients(used):
    for name in files_in(used.home):
        if re.search(PATIENT, (used.home.folder / name).read_bytes()):
            assert home_file(name).patients is not NONE, name


@pytest.mark.expensive
def test_an_import_reads_the_files_that_the_table_says(used, monkeypatch):
    read, path = {H.archive}, OldHome._path

    def noting(old, file):
        read.add(home_file(file.relative_to(used.home.folder).as_posix()))
        return path(old, file)

    monkeypatch.setattr(OldHome, "_path", noting)
    with closing(OldHome(used.home.folder)) as old:
        assert all((old.notes, old.unreleased, *map(old.objections, Purpose), old.study_uids()))
        assert all(old.staff_decisions())
    assert read == {row for row in HOME_FILES if row.imported}


@pytest.mark.expensive
async def test_a_restore_goes_without_a_damaged_file_only_if_the_node_makes_it_anew(used, tmp_path):
    backup = BackupFolder(shutil.copytree(used.backup, tmp_path / "backup"))
    files = backup.complete_record().files
    (backup.files / files["history.json"]).write_bytes(b"garbage")
    assert restore(backup.folder, Home(tmp_path / "1"), quiet).damaged_files == ("history.json",)
    (backup.files / files["notes.sqlite"]).write_bytes(b"garbage")
    with pytest.raises(MeshError, match=r"notes\.sqlite is missing or damaged"):
        restore(backup.folder, Home(tmp_path / "2"), quiet)


# ---------------------------------------------------------------- damage


def intact_images(archive):
    entries = [entry for uid in archive.study_uids() for entry in archive.study_entries(uid)]
    for entry in entries:
        archive.verify(entry.content.root, entry.content.transfer_syntax)
    return entries and not archive.losses()


async def recorded(node):
    await node.service.history.load()
    return await node.service.history._write()


async def undoable(node):
    return await node.service.moves._read()


async def audited(node):
    return "migration from OLD" in str(await node.service.audit.who("", ""))


async def reviewed(node):
    reviews = node.service.reviews
    return [await reviews.subjects(name) for name in await reviews.changed_at()]


async def migrates(node):
    await attach(node, OldPacs())
    return await migrate(node.service.migration)


def signs(node):
    return make_certificate(own_authority(node.home), "CT1", ["localhost"])


FEATURES = {
    H.users_file: lambda node: read_users(node.home.users_file),
    H.tokens_file: lambda node: read_tokens(node.home.tokens_file),
    H.shares_file: lambda node: Shares(node.home.shares_file, node.context.node).all(),
    H.filters_file: lambda node: kept_filters(node.home.filters_file, "eva"),
    H.ae_registry_file: lambda node: read_ae_registry(node.home.ae_registry_file),
    H.tls_key: lambda node: read_credentials(node.home),
    H.tls_chain: lambda node: read_credentials(node.home),
    H.authority_key: signs,
    H.authority: signs,
    H.page_chain: lambda node: read_credentials(node.home).page_authority,
    H.page_authority: lambda node: read_credentials(node.home).page_authority,
    H.page_authority_key: lambda n: not create_credentials(n.home, n.config, renew=True),
    H.dicom_tls: lambda node: read_trusted(node.home),
    H.viewer: lambda node: ViewerFiles(node.home.viewer).package,
    H.audit_log: audited,
    H.pending_changes: lambda node: pending_changes(node.home.folder),
    H.archive: lambda node: intact_images(node.context.archive),
    H.s3_key: lambda node: S3HomeFiles(node.home.folder).key(),
    H.s3_key_saved: lambda node: S3HomeFiles(node.home.folder).is_key_saved(),
    H.s3_key_typed: lambda node: S3HomeFiles(node.home.folder).on_paper(),
    H.s3_writer: lambda node: S3HomeFiles(node.home.folder).writer_id,
    H.s3_credentials: lambda node: S3HomeFiles(node.home.folder).credentials(),
    H.s3_address: lambda n: n.home.s3_address.exists() and S3HomeFiles(n.home.folder).address(),
    H.patient_links_file: lambda node: node.service.patients.links.all(),
    H.moves_file: undoable,
    H.scheduled: lambda node: entry_files(node.home),
    H.collections: lambda n: intact_images(n.service.collections.get("lungs").executor.archive),
    H.reviews: reviewed,
    # These are made anew.
    H.token_file: lambda node: node.home.admin_token(),
    H.index: lambda node: intact_images(node.context.archive),
    H.notes: lambda node: node.service.holds.hold("1.2.826.0.1.2", "court"),
    H.performed_steps: lambda node: add_step(node, "1.2"),
    H.practice: refuse_message,
    H.work_items: lambda node: add_work_item(node, "1.2"),
    H.commitments: lambda node: node.service.commitments.view(),
    H.copies: lambda node: node.service.copies.overview(),
    H.migration_studies: migrates,
    H.collections_file: lambda node: node.service.collections.all() == (),
    H.history: recorded,
    H.clinics_health: lambda node: node.service.clinics.last_known(),
    H.health_readers: lambda node: node.service.health_sharing.own_report(),
    H.acknowledged_handovers: lambda node: node.service.handovers._acknowledged.now == (),
    H.notified: lambda node: node.service.notifier._file.read() == (),
    H.encrypted_backups: lambda node: encrypted_backups(node.home) == {},
    H.key_files: lambda node: key_files(node.home) == [],
    H.same_disk_backups: lambda node: not on_archive_disk(node.home, node.context.config.config),
    H.backups: lambda node: backups_made(node.home) == {},
}
"""Uses a file in a running node. The result is true if the feature works, and has its data."""

IN_FOLDER = {
    H.archive: "blobs/*/*.dcm", H.collections: "*/archive/blobs/*/*.dcm", H.viewer: "viewer.json",
    H.dicom_tls: "trusted/*", H.reviews: "*/*.sqlite",
}  # fmt: skip


def cut_short(path):
    """A text file or a log that ends between two entries would look like an older one."""
    data = path.read_bytes()
    ends = {".toml": data.find(b'= "') + 3, ".log": 40}
    path.write_bytes(data[: ends.get(path.suffix, len(data) // 2)])


DAMAGES = {
    "deleted": lambda path: path.unlink(),
    "cut short": cut_short,
    "garbage": lambda path: path.write_bytes(b"\xff\xfe\x00garbage\n" * 500),
}

DAMAGEABLE = [
    row
    for row in HOME_FILES
    if row
    not in {
        *AFTER_A_FAULT,
        *ELSEWHERE,
        H.collection_images,  # damaged for `H.collections`
        H.locks,
        H.sqlite_logs,
        H.restored,
        H.s3_restored,
        H.heard_since_restore,
    }
]


async def works(row, node):
    with suppress(MeshError):
        result = FEATURES[row](node)
        return bool(await result if inspect.isawaitable(result) else result)
    return False


@pytest.fixture(scope="module")
def templates(used, tmp_path_factory):
    """The used home and its backup, without the reserve and the empty subfolders of blobs.

    A start or a backup recreates them in less time than it takes to copy them.
    """

    def recreated(folder, names):
        empty = (name for name in {*names} & {*SUBFOLDERS} if not any(Path(folder, name).iterdir()))
        return ["reserve", *empty]

    folder = tmp_path_factory.mktemp("templates")
    shutil.copytree(used.home.folder, folder / "home", ignore=recreated)
    shutil.copytree(used.backup, folder / "backup", ignore=recreated)
    return folder


@pytest.fixture(autouse=True, scope="module")
def _each_key_is_checked_once():
    """A backup tests the primes of RSA keys, which takes as long as all its other work."""
    with pytest.MonkeyPatch.context() as patch:
        load = cache(protected_files.load_pem_private_key)
        patch.setattr(protected_files, "load_pem_private_key", load)
        yield


@pytest.fixture
async def node(templates, tmp_path):
    """A stopped node with a copy of the used home."""
    async with local_mesh(tmp_path) as mesh:
        node = mesh.new_node("North")
        shutil.copytree(templates / "home", node.home.folder)
        yield node


@pytest.mark.journey
async def test_the_features_work_while_no_file_is_damaged(node):
    assert pending_changes(node.home.folder)  # a running node takes them at once
    await node.start()
    rows = [row for row in FEATURES if row.damaged is FAILS and row is not H.pending_changes]
    assert [row.name for row in rows if not await works(row, node)] == []


@pytest.mark.expensive
async def test_a_database_that_was_set_aside_stops_the_start_only_if_the_table_says_so(node):
    for name in (f"{row.name}.damaged" for row in HOME_FILES if row.name.endswith(".sqlite")):
        (node.home.folder / name).touch()
        if home_file(name).damaged is STOPS:
            with pytest.raises(MeshError, match=name):
                await node.start()
            (node.home.folder / name).unlink()
    await node.start()


@pytest.mark.slow
@pytest.mark.parametrize("damage", sampled(["garbage", "deleted", "cut short"], every=3))
@pytest.mark.parametrize("row", DAMAGEABLE, ids=lambda row: row.name)
async def test_a_damaged_file_ends_as_the_table_says(templates, node, tmp_path, row, damage):
    path = node.home.folder / row.name
    if path.is_dir():
        path = min(path.glob(IN_FOLDER.get(row, "*")))
    path.touch()  # `running.json` is there only after a kill
    name = path.relative_to(node.home.folder).as_posix()
    backup = BackupFolder(shutil.copytree(templates / "backup", tmp_path / "backup"))
    good = backup.complete_record().files.get(name)

    async def check_backup():
        if row.is_protected:
            with suppress(MeshError):
                await trio.to_thread.run_sync(back_up, node.home, backup.folder, quiet)
            assert good in backup.complete_record().files.values()
            assert backup.is_intact(good)

    DAMAGES[damage](path)
    await check_backup()
    if row.required if damage == "deleted" else row.damaged is STOPS:
        with pytest.raises(MeshError):
            await node.start()
    else:
        await node.start()
        if row.damaged is FAILS:
            assert not await works(row, node)
        elif row in FEATURES:
            assert await works(row, node)
        else:
            assert row.damaged in (ANEW, UNREAD) or damage == "deleted"
    await check_backup()
