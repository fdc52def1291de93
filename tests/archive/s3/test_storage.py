"""An archive with its images in a real object store."""

import math
import random
import sqlite3
from contextlib import closing, contextmanager

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.files.folder_id import ArchiveMissing, FolderId
from meshpacs.archive.index.writer import StoreOutcome
from meshpacs.archive.s3 import downloads
from meshpacs.archive.s3.client import Credentials, S3Client
from meshpacs.archive.s3.home_files import BucketAddress, S3HomeFiles
from meshpacs.common.disk import BucketUnavailable, DiskReserveReached
from meshpacs.common.errors import Damaged, LocalFault, Unavailable
from meshpacs.node.replication.storage_proofs import prove
from testbed.seaweedfs import ACCESS_KEY, BUCKET, SECRET_KEY
from tests.archive.versions.test_split_studies import as_of_earlier_release, never_split
from tests.dataset.small_files import blobs, dataset, instance, store, take

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(240)]

STUDY, ALL = "1.2.3.1", 1 << 50


def image(number, size=1000, **what):
    pixels = random.Random(number).randbytes(size)
    return instance(f"1.{number}", pixels=pixels, PatientName="Muster^Anna", **what)


class Site:
    """A home with an open archive, and a folder in the bucket."""

    def __init__(self, home, store):
        self.home, self.store, self.files = home, store, S3HomeFiles(home)
        self.address = BucketAddress(store.new_folder())
        self.files.keep_credentials(Credentials(ACCESS_KEY, SECRET_KEY))
        self.files.note_key_saved(self.files.key(create=True))
        self.open()

    def open(self):
        folder = self.home / "archive"
        self.archive = Archive.open(folder, folder_id=FolderId(self.home, folder, has_run=False))

    def restart(self, *, lose_index=False):
        self.archive.close()
        for file in self.home.glob("archive/index.sqlite*") if lose_index else ():
            file.unlink()
        self.open()

    def move(self, address=None):
        while self.archive.s3.step(address or self.address):
            pass

    def put_away(self, *files):
        """Store these files, and leave all images only in the bucket."""
        roots = [take(self.archive, file).entry.root for file in files]
        self.move()
        self.archive.s3.shrink_cache(ALL)
        assert self.local == []
        return roots

    def read(self, root):
        return b"".join(Contents(self.archive).file_content(root)[1])

    @property
    def local(self):
        return blobs(self.home / "archive")

    @property
    def objects(self):
        return self.store.objects(self.address.url)

    @property
    def versions(self):
        return self.store.versions(self.address.url)

    def overwrite(self, change):
        for key, data in self.objects.items():
            self.store.client.put_object(Bucket=BUCKET, Key=key, Body=change(data))

    def lose_objects(self):
        for key in self.objects:
            self.store.client.delete_object(Bucket=BUCKET, Key=key)


@pytest.fixture
def site(tmp_path, s3_store):
    site = Site(tmp_path, s3_store)
    yield site
    site.archive.close()


@contextmanager
def away():
    def fail(_):
        raise BucketUnavailable("The S3 store cannot be reached.")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(S3Client, "_request", fail)
        yield


def flipped(data):
    return data[:-1] + bytes([data[-1] ^ 1])


def test_images_of_any_size_come_back_the_same_and_the_bucket_shows_nothing(site):
    files = [image(1), image(2, 2 * 2**20), image(3, 19 * 2**20)]
    roots = site.put_away(*files)
    site.restart()
    assert (site.archive.losses(), site.archive.s3.uploaded()[0]) == ((), 3)
    assert [site.read(root) for root in roots] == files
    seen = b"".join(key.encode() + data for key, data in site.objects.items())
    prefix = b"DICM\2\0\0\0UL"  # 21 MiB of ciphertext have any four bytes in 1 of 200 runs
    assert all(prefix in file for file in files)
    for secret in (b"Muster", prefix, STUDY.encode(), roots[0], roots[0].hex().encode()):
        assert secret not in seen


def test_no_file_goes_before_its_upload_or_before_the_key_is_saved(site):
    site.put_away()
    take(site.archive, image(1))
    site.archive.s3.shrink_cache(ALL)
    assert len(site.local) == 1
    (site.home / "s3" / "key.saved").unlink()
    site.move()
    site.archive.s3.shrink_cache(ALL)
    assert (len(site.local), len(site.objects)) == (1, 1)


def test_an_upload_counts_only_if_the_store_returns_it(site, monkeypatch):
    site.put_away()
    take(site.archive, image(1))
    put = S3Client.put
    monkeypatch.setattr(S3Client, "put", lambda s, name, parts: put(s, name, map(flipped, parts)))
    site.move()
    (failed,) = site.archive.s3.failed(to_bucket=True)
    assert "does not return" in failed.reason
    assert site.archive.s3.backlog().waiting == 1


@pytest.mark.parametrize("size", [1000, 17 * 2**20])
def test_a_damaged_file_is_not_uploaded_but_listed_as_lost(site, size):
    take(site.archive, image(1, size))
    site.local[0].write_bytes(flipped(site.local[0].read_bytes()))
    site.move()
    assert (len(site.archive.losses()), site.objects) == (1, {})


def test_the_cache_keeps_what_was_read_and_drops_what_was_not(site, monkeypatch):
    files = [image(1, 5 * 2**20, study="1.1"), image(2, study="1.2")]
    roots = site.put_away(*files)
    for at_s, root in ((1000, roots[1]), (2000, roots[0])):
        monkeypatch.setattr("meshpacs.archive.s3.local_files.time.time", lambda at_s=at_s: at_s)
        site.read(root)
        site.archive.s3.fill_cache()
    assert site.archive.s3.backlog().cached_bytes == sum(map(len, files))
    site.archive.s3.shrink_cache(1)
    site.restart()
    with away():
        assert site.read(roots[0]) == files[0]
    assert len(site.local) == 1


def test_one_chunk_needs_a_range_and_a_series_is_requested_ahead(site, monkeypatch):
    (large, *small) = site.put_away(image(1, 9 * 2**20, study="1.9"), *map(image, range(10, 30)))
    asked, get = [], S3Client.get
    monkeypatch.setattr(S3Client, "get", lambda s, *at: asked.append(at) or get(s, *at))
    Contents(site.archive).read_leaf(large, 0)
    assert [start for _, start, _ in asked] == [0]
    for root in small[:10]:
        site.read(root)
    for future, _ in [*site.archive.s3._downloads._segments.values()]:
        future.result()
    assert len(asked) == len(set(asked)) == 21


@pytest.mark.parametrize("speeds", [(1, 1, 1), (1, 12)])
def test_readers_do_not_evict_what_was_requested_ahead_for_each_other(site, monkeypatch, speeds):
    studies = [
        site.put_away(*(image(100 * n + at, 40_000, study=f"1.{n}") for at in range(36)))
        for n in range(1, len(speeds) + 1)
    ]
    for name, files in (("SEGMENT_BYTES", 1), ("AHEAD_BYTES", 6), ("MEMORY_BYTES", 18)):
        monkeypatch.setattr(downloads, name, files * 41_000)
    monkeypatch.setattr(downloads, "UNREAD_S", math.inf)
    asked, workers = [], site.archive.s3._downloads._workers
    submit = workers.submit
    monkeypatch.setattr(workers, "submit", lambda job, **how: asked.append(1) or submit(job, **how))
    for turn in range(36):
        for roots, speed in zip(studies, speeds, strict=True):
            for root in roots[turn * speed :][:speed]:
                site.read(root)
    assert len(asked) == 36 * len(speeds)


@pytest.mark.parametrize("damage", [flipped, lambda data: data[:100]])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_damaged_file_of_the_cache_is_replaced_by_the_object(site, damage, restarts):
    root = take(site.archive, image(1)).entry.root
    site.move()
    site.local[0].write_bytes(damage(image(1)))
    if restarts:
        site.restart()
    assert Contents(site.archive).read_leaf(root, 0) == image(1)[-len(dataset_of(image(1))) :]
    assert site.archive.losses() == ()


def dataset_of(file):
    return file[144 + int.from_bytes(file[140:144], "little") :]


@pytest.mark.parametrize("damage", [flipped, lambda data: data[:-1], lambda _: b"", None])
def test_a_damaged_or_missing_object_is_lost_and_not_deleted(site, damage):
    (root,) = site.put_away(image(1))
    site.overwrite(damage) if damage else site.lose_objects()
    before = site.versions
    with pytest.raises(Damaged):
        site.read(root)
    site.move()
    assert (len(site.archive.losses()), site.versions) == (1, before)


def test_verification_uploads_a_damaged_object_again_or_lists_it_as_lost(site):
    (gone,) = site.put_away(image(1))
    entry = take(site.archive, image(2)).entry
    site.move()
    site.archive.verify(gone, entry.transfer_syntax)
    site.archive.s3.fill_cache()
    assert len(site.local) == 1
    site.overwrite(flipped)
    site.archive.verify(entry.root, entry.transfer_syntax)
    with pytest.raises(Damaged):
        site.archive.verify(gone, entry.transfer_syntax)
    site.put_away()
    assert site.read(entry.root) == image(2)


def test_while_the_store_is_away_images_are_stored_and_none_counts_as_lost(site):
    (root,) = site.put_away(image(1))
    with away():
        with pytest.raises(Unavailable, match="cannot be reached"):
            site.read(root)
        with pytest.raises(BucketUnavailable):
            prove(site.archive, b"key", root, 0)
        site.restart()
        assert take(site.archive, image(2)).outcome is StoreOutcome.STORED
        assert take(site.archive, image(1, InstanceNumber="7")).outcome is StoreOutcome.CONFLICT
        assert take(site.archive, image(1)).outcome is StoreOutcome.UNCHANGED
    site.put_away()
    assert (len(site.objects), site.archive.losses()) == (3, ())


def test_metadata_names_a_store_that_is_away_and_the_text_index_does_not_take_it_for_empty(site):
    site.put_away(image(1))
    metadata = Contents(site.archive).metadata
    with away():
        assert metadata.of_series(STUDY, "1.2.3.1.1").missing == 1
        with pytest.raises(BucketUnavailable):
            metadata.of_series(STUDY, "1.2.3.1.1", keep=False)


def test_another_bucket_is_refused_and_an_emptied_one_loses_nothing_by_itself(site):
    (root,) = site.put_away(image(1))
    with pytest.raises(BucketUnavailable, match="does not have this archive"):
        site.move(BucketAddress(site.store.new_folder()))
    assert site.read(root) == image(1)
    marker = next(iter(site.objects)).rpartition("/")[0] + "/archive.id"
    site.store.client.delete_object(Bucket=BUCKET, Key=marker)
    site.lose_objects()
    site.restart()
    with pytest.raises(BucketUnavailable, match="does not have this archive"):
        site.read(root)
    assert site.archive.losses() == ()


def test_an_image_sent_again_with_other_meta_information_replaces_its_object(site):
    (root,) = site.put_away(instance("1.1"))
    site.read(root)
    store(site.archive, dataset("1.1"), "1.1")
    sent_again = site.read(root)
    site.archive.s3.fill_cache()
    site.put_away()
    assert site.read(root) == sent_again != instance("1.1")


def test_a_deletion_removes_all_versions_also_of_a_lost_image(site):
    roots = site.put_away(image(1), image(2), image(3, study="1.2"))
    site.overwrite(flipped)
    with pytest.raises(Damaged):
        site.read(roots[0])
    site.archive.remove_study(STUDY, site.archive.study_entries(STUDY))
    site.restart()
    site.move()
    assert (len(site.versions), len(set(site.versions))) == (2, 1)


def test_an_image_stored_again_after_its_deletion_keeps_an_object(site):
    for _ in range(2):
        (root,) = site.put_away(image(1))
        site.restart()
        site.move()
        assert site.read(root) == image(1)
        site.archive.remove_study(STUDY, site.archive.study_entries(STUDY))
    site.move()
    assert site.versions == []


def test_a_deletion_during_the_upload_leaves_no_object(site, monkeypatch):
    site.put_away()
    take(site.archive, image(1))
    put = S3Client.put

    def delete_and_put(*arguments):
        site.archive.remove_study(STUDY, site.archive.study_entries(STUDY))
        put(*arguments)

    monkeypatch.setattr(S3Client, "put", delete_and_put)
    site.move()
    assert site.versions == []


@pytest.mark.parametrize("is_downloaded", [False, True])
def test_hiding_needs_no_connection_and_can_be_undone(site, is_downloaded):
    (root,) = site.put_away(image(1))
    with away():
        assert site.archive.hidden.hide(STUDY, "x", lambda *_: True) == 1
        with pytest.raises(Unavailable):
            site.archive.hidden.restore("x")
    if is_downloaded:
        site.move()
        assert site.versions == []
    assert Contents(site.archive).read_file("x", root, 0, 9999) == image(1)
    assert site.archive.hidden.restore("x") == 1
    site.put_away()
    assert site.read(root) == image(1)


def test_a_damaged_file_of_the_cache_is_not_what_stays_of_a_hidden_image(site):
    root = take(site.archive, image(1)).entry.root
    site.move()
    site.local[0].write_bytes(flipped(image(1)))
    site.archive.hidden.hide(STUDY, "x", lambda *_: True)
    site.move()
    assert site.archive.hidden.files("x")[root].read_bytes() == image(1)


def test_a_comparison_does_not_trust_the_size_of_an_object(site):
    root = take(site.archive, image(1)).entry.root
    site.move()
    site.overwrite(lambda data: data[:-10])
    site.files.needs_comparison = True
    site.move()
    assert Contents(site.archive).read_leaf(root, 0) == dataset_of(image(1))


def test_a_missing_file_does_not_stop_the_trimming_of_the_cache(site):
    for number in (1, 2):
        take(site.archive, image(number))
    site.move()
    site.local[0].unlink()
    site.put_away()


def test_a_hidden_image_is_not_indexed_again_and_its_deletion_reaches_the_bucket(site):
    site.put_away(image(1))
    site.archive.hidden.hide(STUDY, "x", lambda *_: True)
    site.restart(lose_index=True)
    assert site.archive.study_uids() == ()
    site.archive.hidden.delete("x")
    site.move()
    assert (site.versions, site.archive.hidden.names()) == ([], ())


def test_a_lost_index_is_rebuilt_from_bucket_and_disk_but_not_from_the_disk_alone(site):
    take(site.archive, image(1), own=False)
    roots = site.put_away(image(2, 3 * 2**20))
    take(site.archive, image(3))
    site.move()
    take(site.archive, image(4))
    before = site.archive.study_entries(STUDY), site.archive.own_entries(STUDY)
    backlog, versions = site.archive.s3.backlog(), site.versions
    with away(), pytest.raises(ArchiveMissing, match="rebuilt from the S3 bucket"):
        site.restart(lose_index=True)
    site.open()
    assert (site.archive.study_entries(STUDY), site.archive.own_entries(STUDY)) == before
    assert site.archive.repaired.index_rebuilt
    assert (site.archive.s3.backlog(), site.versions) == (backlog, versions)
    assert site.read(roots[0]) == image(2, 3 * 2**20)


def test_an_index_that_is_rebuilt_from_the_bucket_knows_the_owners(site):
    site.archive.manifests.keep(STUDY, b"first", 1, b"signed")
    take(site.archive, image(1), own=False)
    take(site.archive, image(2), own=False)
    site.put_away(image(2))
    site.restart(lose_index=True)
    assert site.archive.manifests.of(STUDY) == {b"first": (1, b"signed")}
    assert [entry.sop_uid for entry in site.archive.own_entries(STUDY)] == ["1.2"]


def test_moving_back_empties_the_bucket_and_older_releases_can_open_the_index_again(site):
    def version():
        with closing(sqlite3.connect(site.home / "archive" / "index.sqlite")) as con:
            return con.execute("PRAGMA user_version").fetchone()[0]

    files = [image(number, 3 * 2**20 if number == 1 else 1000) for number in range(1, 70)]
    roots = site.put_away(*files)
    site.restart()
    assert version() == 2
    site.move(BucketAddress())
    site.restart()
    with away():
        assert [site.read(root) for root in roots] == files
    assert (site.versions, version(), site.archive.s3.is_on) == ([], 1, False)


def test_nothing_moves_back_unless_all_fits_on_the_disk(site, monkeypatch):
    site.put_away(image(1), image(2))
    space = site.archive._storage.blobs.space
    monkeypatch.setattr(space, "_keep_free_bytes", 1)
    monkeypatch.setattr(space, "free_bytes", lambda: space.keep_free_bytes + 2000)
    with pytest.raises(DiskReserveReached, match="the images from S3"):
        site.move(BucketAddress())
    assert site.local == []


def test_a_lost_key_is_never_replaced_by_another_one(site):
    (root,) = site.put_away(image(1))
    paper = site.files.key()
    (site.home / "s3" / "key").unlink()
    site.restart()
    with pytest.raises(Unavailable, match="s3 key --enter"):
        site.move()
    with pytest.raises(LocalFault, match="a different key"):
        site.files.enter_key(S3HomeFiles(site.home / "other").key(create=True))
    site.files.enter_key(paper)
    assert site.read(root) == image(1)


@pytest.fixture
def other(site, tmp_path):
    """A second home with the key and the address of `site`, whose bucket has one image."""
    site.put_away(image(1))
    (tmp_path / "other").mkdir()
    other = Site(tmp_path / "other", site.store)
    other.files.enter_key(site.files.key())
    other.address = site.address
    yield other
    other.archive.close()


def test_after_a_takeover_only_the_new_home_writes_and_it_knows_all_objects(site, other):
    take(other.archive, image(2, study="1.2"))
    other.move()
    assert (other.archive.s3.is_read_only, len(site.objects)) == (True, 1)
    site.put_away(image(3))
    other.files.claim(other.files.bucket(other.address))
    site.archive.remove_study(STUDY, site.archive.study_entries(STUDY))
    take(site.archive, image(4))
    site.move()
    assert (site.archive.s3.is_read_only, len(site.objects)) == (True, 2)
    other.archive.s3.check_bucket()
    other.move()
    assert (other.archive.s3.uploaded()[0], len(site.objects)) == (3, 3)


def test_a_folder_of_release_0_3_0_is_claimed_by_its_home_but_not_by_a_restored_one(site, other):
    marker = next(iter(site.objects)).rpartition("/")[0] + "/archive.id"
    site.store.client.put_object(Bucket=BUCKET, Key=marker, Body=site.files.key().fingerprint)
    site.files.s3_writer.unlink()
    other.files.note_restored()
    take(other.archive, image(2))
    other.move()
    site.restart()
    site.put_away(image(3))
    assert (other.archive.s3.is_read_only, len(site.objects)) == (True, 2)
    assert site.files.bucket(site.address).writer() == site.files.writer_id != ""


def test_a_strangers_series_is_found_in_the_bucket_after_an_update(site, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(
            "meshpacs.archive.index.patient_and_study_rows.is_another_persons", never_split
        )
        site.put_away(image(1), instance("1.2", series="3.9", PatientName="Fremd^Karl"))
    as_of_earlier_release(site.home)
    site.restart()
    site.archive.split_studies.split_next()
    assert site.archive.split_studies.with_two_patients() == [STUDY]
