"""`S3Files`: the folder `s3/` of a home. It outlasts the index, and backups have it."""

import os
from pathlib import Path

import msgspec

from meshpacs.archive.s3.bucket import Bucket
from meshpacs.archive.s3.client import Credentials, S3Client
from meshpacs.archive.s3.encryption import KEY_BYTES, BucketKey
from meshpacs.archive.s3.location import Location
from meshpacs.common.disk import disk_faults, make_folder, read_secret, write_secret
from meshpacs.common.errors import LocalFault
from meshpacs.common.json_file import read_json_file, write_json_file

KEY_FILE = "s3/key"


class BucketAddress(msgspec.Struct, frozen=True):
    """The values of `archive.s3` and `archive.s3_region`. Empty: no bucket."""

    url: str = ""
    region: str = ""


class S3Files:
    """The files in `s3/`. Commands and the running node both use them, so nothing is cached."""

    def __init__(self, home: Path) -> None:
        self._key = home / KEY_FILE
        self._folder = folder = self._key.parent
        self._saved = folder / "key.saved"
        self._credentials = folder / "credentials.json"
        self._address = folder / "bucket.json"
        self._compare = folder / "compare"

    def _write(self, file: Path, text: str) -> None:
        with disk_faults(self._folder):
            make_folder(self._folder)
            write_secret(file, text.encode())

    def _remove(self, file: Path) -> None:
        with disk_faults(self._folder):
            file.unlink(missing_ok=True)

    def key(self, *, create: bool = False) -> BucketKey:
        """The key. No new one is created once a bucket is in use.

        Raises:
            LocalFault: it is missing or damaged.
        """
        if create and not self._key.exists() and not self.address().url:
            self._write(self._key, BucketKey(os.urandom(KEY_BYTES)).text)
        try:
            return BucketKey.parse(read_secret(self._key).decode("ascii", "replace"))
        except (LocalFault, OSError) as error:
            raise LocalFault(
                f"{self._key} is missing, damaged or not private.",
                "Copy it from a backup, or type it with `meshpacs s3 key --enter`.",
            ) from error

    def enter_key(self, key: BucketKey) -> None:
        """Take a key that somebody has typed from paper.

        Raises:
            LocalFault: the bucket in use has another one.
        """
        if self.address().url:
            try:
                is_right = self.key().text == key.text
            except LocalFault:
                is_right = self.bucket(self.address(), key).is_marked()
            if not is_right:
                raise LocalFault("The images in the bucket have another key.", "Check the paper.")
        self._write(self._key, key.text)
        self.note_key_saved(key)

    def note_key_saved(self, key: BucketKey) -> None:
        """Record that this key is safe: in a verified backup, or on paper."""
        self._write(self._saved, key.fingerprint)

    def is_key_saved(self) -> bool:
        try:
            return self._saved.read_bytes() == self.key().fingerprint.encode()
        except (LocalFault, OSError):
            return False

    @property
    def has_credentials(self) -> bool:
        return self._credentials.exists()

    def credentials(self) -> Credentials:
        if not self.has_credentials:
            raise LocalFault("The node has no credentials for S3.", "Run `meshpacs s3 move URL`.")
        return read_json_file(self._credentials, Credentials, "repeat `meshpacs s3 move`")

    def keep_credentials(self, login: Credentials) -> None:
        with disk_faults(self._folder):
            make_folder(self._folder)
        write_json_file(self._credentials, login)

    def address(self) -> BucketAddress:
        """The bucket that has images of this archive. It stays until all have come back."""
        return read_json_file(self._address, BucketAddress, "repeat `meshpacs s3 move`")

    def keep_address(self, address: BucketAddress) -> None:
        write_json_file(self._address, address)

    @property
    def needs_comparison(self) -> bool:
        """Whether the index and the bucket may differ, as after a restore."""
        return self._compare.exists()

    @needs_comparison.setter
    def needs_comparison(self, needed: bool) -> None:
        if needed:
            self._write(self._compare, "")
        else:
            self._remove(self._compare)

    def bucket(
        self, address: BucketAddress, key: BucketKey | None = None, login: Credentials | None = None
    ) -> Bucket:
        """A bucket, by default with the stored key and credentials. Sends nothing.

        Raises:
            LocalFault: the extra `s3` or the key is missing.
        """
        key, login = key or self.key(), login or self.credentials()
        client = S3Client(Location.parse(address.url), key.fingerprint, address.region, login)
        return Bucket(client, key)
