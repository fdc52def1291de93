"""A clinic's folder in a real object store. Its cache has space for one image."""

from collections.abc import Iterator

from meshpacs.archive.s3.client import Credentials
from meshpacs.archive.s3.home_files import BucketAddress, S3HomeFiles
from meshpacs.common.limits import GIB
from meshpacs.node.core.config_change import change_settings
from meshpacs.node.core.home import Home
from meshpacs.operation.s3.bucket_setup import S3Setup
from testbed.seaweedfs import ACCESS_KEY, SECRET_KEY, SeaweedFS
from tests.campaigns.lifecycle.images import Image, Version, images_in, versions_in

CACHE_BYTES = 1000


class ClinicBucket:
    def __init__(self, store: SeaweedFS) -> None:
        self._url = store.new_folder()
        self._bucket = None
        self._read: dict[object, bytes] = {}

    def connect(self, home: Home) -> None:
        """Set a home up, before its first start. A restored one takes the folder over."""
        if self._bucket is None:
            files = S3HomeFiles(home.folder)
            files.keep_credentials(Credentials(ACCESS_KEY, SECRET_KEY))
            files.note_key_saved(files.key(create=True))
            settings = {"archive.s3": self._url, "archive.s3_cache_gib": CACHE_BYTES / GIB}
            change_settings(home.config, settings)
            self._bucket = files.bucket(BucketAddress(self._url))
        elif home.s3_restored.exists():
            S3Setup(home).connect(None, None, None, None, new=False, take_over=True)

    def images(self) -> set[Image]:
        """Those that have an object."""
        return set().union(*map(images_in, self._objects()))

    def versions(self) -> set[Version]:
        return set().union(*map(versions_in, self._objects()))

    def _objects(self) -> Iterator[bytes]:
        for content, _, _ in self._bucket.listing():
            if content not in self._read:
                self._read[content] = bytes(self._bucket.segment(content, 0).data)
            yield self._read[content]
