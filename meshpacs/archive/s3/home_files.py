"""`S3HomeFiles`: the folder `s3/` of a home. It outlasts the index, and backups have it.

Only one home writes to a bucket's folder: the one whose id is in the folder's marker. No backup has
that id, so a restored home only reads until a user takes the folder over.
"""

import os
import re
import secrets
from contextlib import suppress
from pathlib import Path

from meshpacs.archive.s3.bucket import Bucket
from meshpacs.archive.s3.client import Credentials, S3Client, default_authorities
from meshpacs.archive.s3.encryption import KEY_BYTES, BucketKey
from meshpacs.archive.s3.location import Location
from meshpacs.common.authorities import read_authorities
from meshpacs.common.disk import disk_faults, make_folder, read_secret, write_secret
from meshpacs.common.errors import LocalFault
from meshpacs.common.home_layout import HomeLayout
from meshpacs.common.json_file import JsonFile
from meshpacs.common.structs import Frozen
from meshpacs.common.text_files import decoded


class BucketAddress(Frozen):
    """The values of `archive.s3` and `archive.s3_region`. Empty: no bucket."""

    url: str = ""
    region: str = ""


class S3HomeFiles(HomeLayout):
    """The files in `s3/`. Commands and the running node both use them, so nothing is cached."""

    def __init__(self, home: Path) -> None:
        self.folder = home
        self._folder = self.s3_key.parent
        self._credentials = JsonFile(self.s3_credentials, Credentials, "repeat `meshpacs s3 move`")
        self._address = JsonFile(self.s3_address, BucketAddress, "repeat `meshpacs s3 move`")

    def _write(self, file: Path, text: str) -> None:
        with disk_faults(self._folder):
            make_folder(file.parent)
            write_secret(file, text.encode())

    def _remove(self, file: Path) -> None:
        with disk_faults(self._folder):
            file.unlink(missing_ok=True)

    def key(self, *, create: bool = False) -> BucketKey:
        """The key. No new one is created once a bucket is in use.

        Raises:
            LocalFault: it is missing or damaged.
        """
        if create and not self.s3_key.exists() and not self.address().url:
            self._write(self.s3_key, BucketKey(os.urandom(KEY_BYTES)).text)
        try:
            return BucketKey.parse(decoded(read_secret(self.s3_key), str(self.s3_key)))
        except (LocalFault, OSError) as error:
            raise LocalFault(
                "{s3_key} is missing, damaged or not private.",
                "Copy it from a backup, or type it with `meshpacs s3 key --enter`.",
            ).format(s3_key=self.s3_key) from error

    def enter_key(self, key: BucketKey) -> None:
        """Store a key that a user has typed in from paper.

        Raises:
            LocalFault: the bucket in use has another one.
        """
        if self.address().url:
            try:
                is_right = self.key().text == key.text
            except LocalFault:
                is_right = self.bucket(self.address(), key).is_marked()
            if not is_right:
                raise LocalFault(
                    "The images in the bucket are encrypted with a different key.",
                    "Check the key that you wrote down.",
                )
        with suppress(LocalFault):  # an encrypted backup may need the key that is replaced
            if (old := self.key()).text != key.text:
                self._write(self.former / f"key.{old.fingerprint}", old.text)
        self._write(self.s3_key, key.text)
        self.note_on_paper(key)

    def note_key_entered(self) -> None:
        """Let the next `s3 move` take the bucket's folder over."""
        self._write(self.s3_key_entered, "")

    def note_on_paper(self, key: BucketKey) -> None:
        """Record that a user has typed this key, or saved it in a file outside the home."""
        self.note_key_saved(key)
        self._write(self.s3_key_typed, "\n".join(sorted({*self.on_paper(), key.fingerprint})))

    def on_paper(self) -> list[str]:
        """The fingerprints of the keys that were typed from paper, or saved in a file."""
        with suppress(OSError):
            return re.findall("[0-9a-f]{16}", self.s3_key_typed.read_text("ascii", "replace"))
        return []

    def note_key_saved(self, key: BucketKey) -> None:
        """Record that this key is safe: in a verified plain backup, or on paper."""
        self._write(self.s3_key_saved, key.fingerprint)

    def is_key_saved(self) -> bool:
        try:
            return self.s3_key_saved.read_bytes() == self.key().fingerprint.encode()
        except (LocalFault, OSError):
            return False

    @property
    def has_credentials(self) -> bool:
        return self.s3_credentials.exists()

    def credentials(self) -> Credentials:
        if not self.has_credentials:
            raise LocalFault("The node has no credentials for S3.", "Run `meshpacs s3 move URL`.")
        return self._credentials.read()

    def keep_credentials(self, login: Credentials) -> None:
        with disk_faults(self._folder):
            make_folder(self._folder)
        self._credentials.write(login)

    @property
    def trusted(self) -> Path | None:
        """The file of CA certificates for the store; None unless `archive.ca` adds any."""
        return self.s3_trusted if self.s3_trusted.exists() else None

    def trust(self, ca: str) -> None:
        """Write or remove the file of CA certificates according to the setting `archive.ca`.

        boto3 accepts only one file, so the file also contains the default certificates.

        Raises:
            LocalFault: its file has no certificate.
        """
        if not ca:
            self._remove(self.s3_trusted)
            return
        text = f"{default_authorities()}\n{read_authorities(ca, 'archive.ca')}"
        with suppress(OSError):
            if self.s3_trusted.read_bytes() == text.encode():
                return
        self._write(self.s3_trusted, text)

    def address(self) -> BucketAddress:
        """The address of the bucket that has images of this archive.

        It is kept until all images have been moved back.
        """
        return self._address.read()

    def keep_address(self, address: BucketAddress) -> None:
        self._address.write(address)

    @property
    def needs_comparison(self) -> bool:
        """Whether the index and the bucket may differ, as after a restore."""
        return self.s3_compare.exists()

    @needs_comparison.setter
    def needs_comparison(self, needed: bool) -> None:
        if needed:
            self._write(self.s3_compare, "")
        else:
            self._remove(self.s3_compare)

    @property
    def writer_id(self) -> str:
        """This home's id in the bucket's marker; empty until it has claimed a folder."""
        with disk_faults(self._folder), suppress(FileNotFoundError):
            text = self.s3_writer.read_text("ascii", "replace")
            return text if re.fullmatch("[0-9a-f]{32}", text) else ""
        return ""

    def note_restored(self) -> None:
        """Keep this home from claiming a folder of release 0.3.0, which names no writer."""
        self._write(self.s3_restored, "")

    def is_writer(self, writer: str) -> bool:
        """Whether this home may write to a folder whose marker has this id."""
        return not self.s3_restored.exists() and writer in ("", self.writer_id)

    def claim(self, bucket: Bucket) -> None:
        """Make this home the writer of the bucket's folder. It can be repeated after a crash."""
        if not self.writer_id:  # first, so that no marker has an id which this home has lost
            self._write(self.s3_writer, secrets.token_hex(16))
        bucket.mark(self.writer_id)
        self._remove(self.s3_key_entered)
        self._remove(self.s3_restored)

    def bucket(
        self, address: BucketAddress, key: BucketKey | None = None, login: Credentials | None = None
    ) -> Bucket:
        """Create a `Bucket`, by default with the stored key and credentials. No request is sent.

        Raises:
            LocalFault: the extra `s3` or the key is missing.
        """
        key = key or self.key()
        login = login or self.credentials()
        location = Location.parse(address.url)
        return Bucket(S3Client(location, key.fingerprint, address.region, login, self.trusted), key)
