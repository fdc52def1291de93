"""A plug-in that gives each archive of the tests a bucket, and a cache of a tenth.

    pytest -p tests.archive.s3.everywhere tests/archive

Before an image is read, all are uploaded and the cache is trimmed.
"""

import re
import threading
from contextlib import suppress

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.s3.client import Credentials
from meshpacs.archive.s3.downloads import Downloads
from meshpacs.archive.s3.home_files import BucketAddress, S3HomeFiles
from meshpacs.common.errors import MeshError
from testbed.seaweedfs import ACCESS_KEY, SECRET_KEY

OF_LOCAL_FILES = (
    "test_a_choice_can_be_changed_until_the_other_versions_are_removed",
    "test_a_corrected_image_that_comes_back_is_not_kept_twice",
    "test_a_large_instance_resumes_behind_the_leaves_it_has",
    "test_a_missing_index_is_rebuilt_from_the_blobs",
    "test_a_rebuilt_index_shows_the_same_one_of_two_conflicting_instances",
    "test_a_start_lists_lost_instances_until_they_are_stored_again",
    "test_a_study_that_its_device_sends_again_gets_the_new_name",
    "test_a_version_that_was_kept_inactive_replaces_a_lost_one_when_it_comes_again",
    "test_damaged_instances_are_not_exported",
    "test_damaged_leaves_are_never_returned",
    "test_each_series_gets_its_own_correction",
    "test_every_real_file_is_stored_or_refused_with_its_reason",
    "test_of_two_conflicting_instances_the_first_one_is_visible_after_a_power_cut",
    "test_other_content_with_the_same_uid_is_a_conflict",
    "test_the_same_bytes_in_another_transfer_syntax_are_other_content",
    "test_the_same_image_in_another_transfer_syntax_changes_nothing",
    "test_what_other_members_list_is_kept_without_a_conflict",
)
"""Tests that look at the local files of images, or damage them and expect a loss."""


def pytest_collection_modifyitems(items):
    for item in items:
        if re.search("/s3/|verified_leaves", item.nodeid) or item.originalname in OF_LOCAL_FILES:
            item.add_marker(pytest.mark.skip(reason="it has a bucket of its own, or needs files"))


@pytest.fixture(autouse=True)
def _with_bucket(s3_store, monkeypatch, tmp_path_factory):
    homes, moves, moving = {}, {}, threading.Lock()
    init, open_archive, open_blob = Archive.__init__, Archive.open.__func__, Downloads.open

    def init_with_files(archive, storage, report, issuer, issuers=dict, _files=None):
        folder = storage.blobs.index_folder
        if folder not in homes:
            files = S3HomeFiles(tmp_path_factory.mktemp("home"))
            files.keep_credentials(Credentials(ACCESS_KEY, SECRET_KEY))
            files.note_key_saved(files.key(create=True))
            homes[folder] = files, BucketAddress(s3_store.new_folder())
        init(archive, storage, report, issuer, issuers, homes[folder][0])

    def open_with_bucket(cls, folder, **options):
        archive = open_archive(cls, folder, **options)
        s3, address = archive.s3, homes[folder][1]
        if not s3.is_on:
            s3.step(address)

        def move():
            while s3.step(address):
                pass
            s3.fill_cache()
            s3.shrink_cache(s3.backlog().cached_bytes - s3.uploaded()[1] // 10)

        moves[s3._downloads] = move, archive._storage.index._write_lock
        return archive

    def move_and_open(downloads, name):
        move, writing = moves.get(downloads, (None, moving))
        if move and not writing.locked() and moving.acquire(blocking=False):
            try:
                with suppress(MeshError):
                    move()
            finally:
                moving.release()
        return open_blob(downloads, name)

    monkeypatch.setattr(Archive, "__init__", init_with_files)
    monkeypatch.setattr(Archive, "open", classmethod(open_with_bucket))
    monkeypatch.setattr(Downloads, "open", move_and_open)
