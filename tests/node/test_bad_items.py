"""One bad item costs one item: each job, with faults at its first, a middle and its last one."""

import errno
import shutil
from contextlib import asynccontextmanager, nullcontext
from functools import cache, partial
from itertools import product
from pathlib import Path

import pytest
import trio

from meshpacs.archive.files.blob_store import BlobStore
from meshpacs.archive.s3 import client
from meshpacs.archive.s3.encryption import ObjectId
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.common import disk
from meshpacs.common.backoff import Backoff
from meshpacs.common.disk import BucketUnavailable
from meshpacs.common.errors import LocalFault
from meshpacs.common.instances import LeafDigests
from meshpacs.dataset.dates import DAY_US
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.features.migration import work
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.outgoing import metadata_preparation
from meshpacs.node.outgoing.gate import LinkVisitor
from meshpacs.node.replication.disks import disk_export
from meshpacs.node.search import text_indexing
from meshpacs.operation.backup.restore import check, restore
from meshpacs.operation.health.views import PeerState
from meshpacs.operation.repair import image_repair, scrubbing
from meshpacs.operation.s3 import service
from meshpacs.operation.s3.bucket_setup import S3Setup
from tests.archive.s3.faulty_store import BROKEN_OFF, faulty_store
from tests.costs import sampled, sampled_rows
from tests.dataset.small_files import EXPLICIT, blobs, instance
from tests.features.export.test_archive_export import export, listed, reused
from tests.features.migration.old_pacs import OldPacs, attach, migrate
from tests.node.replication.copy_counts import COPYING, kept
from tests.node.whole_nodes import local_mesh, wait_for_state
from tests.operation.backup.backed_up_nodes import back_up_plain
from tests.operation.s3.test_service import connect, quiet, settled
from tests.waiting import until

pytestmark = [pytest.mark.expensive, pytest.mark.filterwarnings("ignore::UserWarning")]

UIDS = [f"1.2.3.{number}" for number in range(7)]
BAD = UIDS[::3]
GOOD = [uid for uid in UIDS if uid not in BAD]

COLD = 403, "InvalidObjectState"


def root_of(file):
    digests = LeafDigests()
    digests.update(memoryview(file)[file_meta_of(file).offset :])
    return digests.finish()[1]


@cache
def image(uid):
    """The only image of a study. Their digests have the order of their UIDs, as jobs use either."""
    values = {"study": uid, "series": f"{uid}.1", "PatientID": "4711", "PatientName": "Muster^Eva"}
    files = (instance(f"{uid}.1.1", AccessionNumber=str(n), **values) for n in range(1000))
    return next(file for file in files if root_of(file)[0] // 32 == UIDS.index(uid))


def files_in(folder):
    """The studies whose image is intact in a folder of blobs."""
    found = {path.read_bytes() for path in blobs(folder)}
    return [uid for uid in UIDS if image(uid) in found]


def file_of(folder, uid):
    (path,) = (path for path in blobs(folder) if root_of(image(uid)).hex() in path.name)
    return path


def flip(path):
    path.write_bytes(path.read_bytes()[:-1] + b"?")


async def ignore(*_):
    pass


class Site:
    """A node whose images are on its disk or in a bucket, and can fail there."""

    def __init__(self, mesh, store, place, monkeypatch):
        self.mesh, self.store, self.folder = mesh, store, mesh.folder
        self.in_bucket, self.fault = place.startswith("bucket"), place.split()[1]
        self.unreadable, self.saved = set(), {}

        def failing(opener, name_of):
            def opened(*arguments):
                if name_of(*arguments) in self.unreadable:
                    raise OSError(errno.EIO, "Input/output error")
                return opener(*arguments)

            return opened

        local = failing(BlobStore.open_local, lambda store, name: self._id(store.path(name)))
        monkeypatch.setattr(BlobStore, "open_local", local)
        monkeypatch.setattr(disk, "open_private", failing(disk.open_private, self._id))

    @staticmethod
    def _id(path, *_):
        """A replaced file is readable."""
        return Path(path).exists() and (Path(path), Path(path).stat().st_ino)

    async def start(self, *, with_images=True, **flags):
        self.node = await self.mesh.founder(**flags)
        await until(lambda: self.node.context.archive.is_checked)
        if with_images:
            await self.fill()
        elif self.in_bucket:
            await connect(self.node, self.store.url)
        return self.node

    async def fill(self):
        for uid in UIDS:
            await self.node.take_in(self.folder / uid, {"1": image(uid)})
        if self.in_bucket:
            await connect(self.node, self.store.url)
            await settled(self.node, uploaded=len(UIDS))

    def key(self, uid):
        key = S3HomeFiles(self.node.home.folder).key(create=True)
        return f"{key.fingerprint}/{key.name(ObjectId(root_of(image(uid)), EXPLICIT))}"

    def spoil(self):
        if self.in_bucket and self.fault == "damaged":
            self.saved = {self.key(uid): self.store.objects[self.key(uid)] for uid in BAD}
            self.store.objects |= {key: data[:-1] for key, data in self.saved.items()}
        elif self.in_bucket:
            bad = {self.key(uid): self.store.objects[self.key(uid)] for uid in BAD}
            fault, objects = COLD if self.fault == "cold" else BROKEN_OFF, self.store.objects
            self.store.fault = lambda method, key: (
                method == "GET" and key in bad and objects.get(key) is bad[key] and fault
            )
        for uid in () if self.in_bucket else BAD:
            path = file_of(self.node.home.archive, uid)
            if self.fault == "damaged":
                self.saved[path] = path.read_bytes()
                flip(path)
            else:
                self.unreadable.add(self._id(path))

    def mend(self):
        """Let the disk or the store return the images again."""
        self.store.fault = lambda *_: None
        self.unreadable.clear()
        for place, data in self.saved.items():
            if self.in_bucket:
                self.store.objects[place] = data
            else:
                place.write_bytes(data)

    async def named_by_health(self):
        troubles = (await self.node.service.health.report()).troubles
        return [uid for uid in UIDS if any(uid in each.what for each in troubles)]

    async def save(self, name="backup"):
        return await trio.to_thread.run_sync(
            back_up_plain, self.node.home, self.folder / name, quiet
        )

    async def readable(self):
        await export(self.node, self.folder / "readable")
        return sorted(each.StudyInstanceUID for each in listed(self.folder / "readable").values())


@pytest.fixture
async def site(tmp_path, place, monkeypatch):
    monkeypatch.setattr(service, "POLL_S", 0.02)
    monkeypatch.setattr(service, "CACHE_YIELDS_BYTES", 0)
    monkeypatch.setattr(client, "ATTEMPTS", 1)
    monkeypatch.setattr(disk_export, "is_on_own_disk", lambda *_: False)
    monkeypatch.setattr(work, "RETRY_S", Backoff(0.02, 0.02))
    monkeypatch.setattr(work, "POLL_S", 0.02)
    monkeypatch.setattr(scrubbing.Scrubbing, "check_due", scrubbing.Scrubbing.check_next, False)
    monkeypatch.setattr(scrubbing.Scrubbing, "check_next", lambda _: trio.sleep_forever())
    for reader in (metadata_preparation, text_indexing, image_repair):  # would meet faults first
        monkeypatch.setattr(reader, "POLL_S", 1e9)
    with faulty_store() as store:
        async with local_mesh(tmp_path) as mesh:
            yield Site(mesh, store, place, monkeypatch)


# Each job returns its closing count, and the studies that have arrived.


async def backup(site):
    await site.start()
    site.spoil()
    return (await site.save()).tally, files_in(site.folder / "backup" / "archive")


async def archive_export(site):
    await site.start()
    site.spoil()
    return (await export(site.node, site.folder / "out")).tally, await site.readable()


async def patient_export(site):
    node, written = await site.start(), []
    site.spoil()

    @asynccontextmanager
    async def new_file(*_):
        async def write(data):
            written.append(bytes(data))

        yield write

    view = await (await node.service.exports.for_patient(UIDS)).write(new_file, lambda _: "")
    return view.tally, [uid for uid in UIDS if f"{uid}.1.1".encode() in b"".join(written)]


async def periodic_check(site):
    node = await site.start()
    site.spoil()
    checks, now_us = node.service.scrubbing, node.context.clock.wall()
    checks.progress = scrubbing.RereadProgress(now_us - 100 * DAY_US)
    while not checks.progress.completed_us:
        await checks.check_due()
    return (await node.service.status.report()).archive.tally, await site.readable()


async def s3_move(site):
    """To the bucket, or from there to the disk."""
    node = await site.start()
    site.spoil()
    if site.in_bucket:
        S3Setup(node.home).move_back()
        await node.service.reload()
    else:
        await connect(node, site.store.url)
    while any(not row.is_fault for row in (await node.service.s3.view()).tally.not_done):
        await trio.sleep(0.02)
    moved = [uid for uid in UIDS if site.key(uid) in site.store.objects]
    return (await node.service.s3.view()).tally, (
        files_in(node.home.archive) if site.in_bucket else moved
    )


async def portable_disk(site):
    node, folder = await site.start(with_images=False, **COPYING), site.folder / "disk"
    other = await site.mesh.member("Sued", node, **COPYING)
    await until(lambda: node.context.roster.members()[other.context.node].hours)
    await other.stop()
    await site.fill()
    await until(lambda: len(kept(node)) == len(UIDS))
    site.spoil()
    folder.mkdir()
    tally = (await node.service.copies.export_to_disk(folder, "Sued", ignore)).tally
    assert await site.named_by_health() == BAD
    await node.stop()
    await other.start()
    await until(lambda: other.service.copies.store)
    taken = (await other.service.copies.import_from_disk(folder, ignore)).tally
    assert (taken.expected, taken.done, taken.complete) == (len(GOOD), len(GOOD), True)
    arrived = [*other.context.archive.study_uids()]
    await other.stop()
    await node.start()
    return tally, arrived


async def restore_home(site):
    node, folder = await site.start(), site.folder / "backup"
    await site.save()
    for uid in BAD:
        flip(file_of(folder / "archive", uid))
        site.store.objects.pop(site.key(uid), None)
    assert_adds_up(check(folder, quiet).tally)
    await node.stop()
    shutil.rmtree(node.home.folder)
    restored = await trio.to_thread.run_sync(restore, folder, node.home, quiet)
    arrived = files_in(node.home.archive)
    await node.start()
    await until(lambda: len(node.context.archive.losses()) == len(BAD))
    return restored.tally, arrived


async def restore_archive(site):
    node, folder = await site.start(), site.folder / "backup"
    await site.save()
    site.spoil()
    await site.readable()
    for uid in BAD:
        flip(file_of(folder / "archive", uid))
    return (await node.service.backups.restore(folder)).tally, await site.readable()


async def migration(site):
    node, pacs = await site.start(with_images=False), OldPacs(broken={f"{e}.1.1" for e in BAD})
    for number, uid in enumerate(UIDS):
        pacs.add(uid, day=f"202{number}0101")
    view = await migrate(await attach(node, pacs), parallel=1)
    if site.in_bucket:
        await settled(node, uploaded=len(GOOD))
    return view.tally, await site.readable()


def assert_adds_up(tally):
    assert (tally.expected, tally.done, tally.complete) == (len(UIDS), len(GOOD), False)
    assert [(row.study_uid, row.count, row.is_fault) for row in tally.not_done] == [
        (uid, 1, True) for uid in BAD
    ]
    assert not any("internet" in row.reason for row in tally.not_done)


PLACES = "disk damaged", "disk unreadable", "bucket damaged", "bucket unreadable"

READING = backup, archive_export, patient_export, periodic_check, s3_move, portable_disk


@pytest.mark.parametrize(
    ("job", "place"),
    [
        *sampled_rows(product((*READING, restore_archive), PLACES), every=3),
        *sampled_rows(product((restore_home, migration), PLACES[::2]), every=3),
        (backup, "bucket cold"),
    ],
)
async def test_all_other_items_arrive_the_counts_add_up_and_health_is_true(site, job):
    tally, arrived = await job(site)
    assert arrived == GOOD
    assert_adds_up(tally)
    if job is migration:
        troubles = (await site.node.service.health.report()).troubles
        assert any("3 studies" in each.what and each.level for each in troubles)
    else:
        assert await site.named_by_health() == BAD


@pytest.mark.parametrize("place", ["disk intact"])
async def test_an_object_that_the_store_refuses_blocks_no_other_upload(site):
    node = await site.start()
    bad = {*map(site.key, BAD)}
    site.store.fault = lambda method, key: method == "PUT" and key in bad and (500, "InternalError")
    await connect(node, site.store.url)
    assert_adds_up((await settled(node, waiting=len(BAD), failed=len(BAD))).tally)
    assert any("upload of 3 images" in each.what for each in node.service.s3.problems())
    site.mend()
    await node.service.s3.retry()
    assert (await settled(node, failed=0)).tally.done == len(UIDS)


@pytest.mark.parametrize("place", sampled(PLACES, every=3))
@pytest.mark.parametrize("source", ["its place", "backup", "clinic"])
async def test_the_node_repairs_images_by_itself_and_health_follows(site, source):
    node = await site.start()
    if source == "backup":
        await site.save()
    elif source == "clinic":
        other = await site.mesh.member("Sued", node)
        for uid in BAD:
            await other.fetch(uid)
        if site.in_bucket:
            await settled(node)
            await node.stop()  # forgets the objects in its memory
            await node.start()
            await wait_for_state(node, "Sued", PeerState.LINKED)
    site.spoil()
    assert not (await site.save("second")).tally.complete
    assert await site.named_by_health() == BAD
    if source == "its place":
        await node.service.image_repair.repair()
        assert await site.named_by_health() == BAD
        site.mend()
    await node.service.image_repair.repair()
    assert await site.named_by_health() == []
    assert await site.readable() == UIDS
    assert all(node.context.archive.own_entries(uid) for uid in UIDS)
    assert (await site.save("second")).tally.complete


@pytest.mark.parametrize("place", ["bucket cold"])
async def test_an_image_in_cold_storage_stays_in_the_index_until_a_user_restores_it(site):
    node = await site.start()
    await site.save()
    site.spoil()
    assert await site.readable() == GOOD
    await node.service.image_repair.repair()
    troubles = (await node.service.health.report()).troubles
    assert any("cold storage" in each.what for each in troubles)
    assert not node.context.archive.losses()
    assert (await node.service.backups.restore(site.folder / "backup")).restored == len(BAD)
    assert await site.named_by_health() == []


@pytest.mark.parametrize("place", PLACES[:2])
async def test_a_repair_keeps_deletions_erasures_corrections_and_restrictions(site):
    node = await site.start()
    second = instance("1.2.9", study=BAD[1], series=f"{BAD[1]}.1", PatientID="4711")
    await node.take_in(site.folder / "second", {"1": second})
    await site.save()
    values = typed_values("Meier, Eva", None, None, None)
    await node.service.patient_corrections.correct(BAD[2], "", values, confirmed=True)
    await node.service.restrictions.restrict("4711")
    site.spoil()
    await site.readable()
    await node.service.deletion.delete(BAD[0], confirmed=True, even_if_last=True)
    await node.service.erasures.erase(BAD[1], "other", confirmed=True)
    await node.service.image_repair.repair()
    assert await site.readable() == [*GOOD, BAD[2]]
    assert listed(site.folder / "readable")[f"{BAD[2]}.1.1"].PatientName == "Meier^Eva"
    assert BAD[2] in await node.service.gate.withheld(LinkVisitor())
    assert not node.context.archive.unreadable.all()


@pytest.mark.parametrize("place", ["disk gone"])
async def test_an_image_with_a_reused_uid_is_restored_and_stays_inactive(site):
    node = await site.start()
    other = instance(f"{UIDS[1]}.1.1", study="1.1", series="1.1.1", PatientID="0815")
    await node.take_in(site.folder / "other", {"1": other})
    await site.save()
    for path in blobs(node.home.archive):
        path.unlink()
    await site.readable()
    tally = (await node.service.backups.restore(site.folder / "backup")).tally
    assert (tally.expected, tally.done) == (len(UIDS) + 1,) * 2
    assert await site.readable() == UIDS
    assert reused(site.folder / "readable") == ["0815"]


@pytest.mark.parametrize("place", ["disk damaged"])
async def test_health_names_no_study_as_soon_as_the_images_are_sent_again(site):
    await site.start()
    site.spoil()
    await site.save()
    await site.readable()
    await site.fill()
    assert await site.named_by_health() == []


@pytest.mark.parametrize("place", ["disk damaged"])
async def test_a_portable_disk_names_a_study_that_lacks_a_lost_image(site):
    node, folder = await site.start(with_images=False, **COPYING), site.folder / "disk"
    other = await site.mesh.member("Sued", node, **COPYING)
    await until(lambda: node.context.roster.members()[other.context.node].hours)
    await other.stop()
    second = instance("1.2.9", study=BAD[0], series=f"{BAD[0]}.1", PatientID="4711")
    await node.take_in(site.folder / "in", {"1": image(BAD[0]), "2": second})
    await until(lambda: kept(node))
    file_of(node.home.archive, BAD[0]).unlink()
    await site.readable()
    folder.mkdir()
    copies = node.service.copies
    while not (view := await copies.export_to_disk(folder, "Sued", ignore)).studies:
        await trio.sleep(0.02)  # replication notes the loss
    assert [(row.study_uid, row.is_fault) for row in view.tally.not_done] == [(BAD[0], True)]


@pytest.mark.parametrize("place", ["disk unreadable"])
async def test_the_index_of_a_patient_export_says_that_an_image_is_missing(site):
    node, shown = await site.start(), []
    values = {"PatientID": "4711", "PatientName": "Muster^Eva"}
    second = instance("1.2.9", study=BAD[0], series=f"{BAD[0]}.1", **values)
    await node.take_in(site.folder / "second", {"1": second})
    site.spoil()
    medium = await node.service.exports.for_patient(BAD[:1])
    await medium.write(lambda *_: nullcontext(ignore), lambda studies: shown.extend(studies) or "")
    assert [each.missing for each in shown] == [1]


@pytest.mark.parametrize("place", ["bucket unreadable"])
async def test_a_rebuilt_index_gets_an_unreadable_object_once_the_store_returns_it(site):
    node = await site.start()
    await node.stop()
    site.spoil()
    for path in node.home.archive.glob("index.sqlite*"):
        path.unlink()
    await node.start()
    assert [*node.context.archive.study_uids()] == GOOD
    assert any("cannot read 3 images" in e.what for e in node.service.image_repair.problems())
    site.mend()
    await node.service.image_repair.repair()
    await settled(node, uploaded=len(UIDS))
    assert [*node.service.image_repair.problems()] == []


@pytest.mark.parametrize("place", ["bucket down"])
async def test_a_store_that_is_down_ends_a_job_with_one_message(site):
    node = await site.start()
    site.store.fault = lambda *_: (403, "InvalidAccessKeyId")
    for job in (site.save, site.readable, partial(node.service.exports.for_patient, UIDS)):
        with pytest.raises(BucketUnavailable, match="access key"):
            await job()
    assert not node.context.archive.unreadable.all()
    assert not node.context.archive.losses()


@pytest.mark.parametrize("place", ["disk gone"])
async def test_a_backup_whose_disk_is_removed_ends_the_restore(site):
    folder = site.folder / "backup"
    await site.start()
    await site.save()
    with pytest.raises(LocalFault, match="no backup in"):
        await trio.to_thread.run_sync(
            restore, folder, site.mesh.new_node("New").home, lambda *_: shutil.rmtree(folder)
        )


@pytest.mark.parametrize("place", ["disk damaged"])
async def test_an_image_that_cannot_be_written_again_does_not_end_the_repair(site):
    node = await site.start()
    await site.save()
    site.spoil()
    (blocked := file_of(node.home.archive, BAD[0])).unlink()
    blocked.mkdir()
    await site.readable()
    await node.service.image_repair.repair()
    assert await site.named_by_health() == BAD[:1]


@pytest.mark.parametrize("place", ["disk damaged"])
async def test_a_backup_says_that_a_damaged_image_is_an_erased_one(site):
    node = await site.start()
    site.spoil()
    await node.service.erasures.erase(BAD[0], "other", confirmed=True)
    rows = (await site.save()).tally.not_done
    assert [row.study_uid for row in rows] == ["", *BAD[1:]]
    assert "It is erased or restricted" in rows[0].reason


@pytest.mark.parametrize("place", ["disk gone"])
async def test_a_portable_disk_has_a_study_that_has_just_arrived_or_says_so(site):
    node, folder = await site.start(with_images=False, **COPYING), site.folder / "disk"
    other = await site.mesh.member("Sued", node, **COPYING)
    await until(lambda: node.context.roster.members()[other.context.node].hours)
    await other.stop()
    folder.mkdir()
    await node.take_in(site.folder / "in", {"1": image(GOOD[0])})
    view = await node.service.copies.export_to_disk(folder, "Sued", ignore)
    assert view.studies or view.arriving
