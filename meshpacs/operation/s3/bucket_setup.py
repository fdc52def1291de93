"""Connects a home to a bucket, and handles its key. This works whether or not the node runs."""

from meshpacs.archive.s3.client import Credentials
from meshpacs.archive.s3.encryption import BucketKey
from meshpacs.archive.s3.home_files import BucketAddress, S3HomeFiles
from meshpacs.archive.s3.location import Location
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.config_change import change_settings
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.home import Home


class S3Setup:
    """Sets up a home's bucket. The methods raise a `MeshError` that says what to correct."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._files = S3HomeFiles(home.folder)

    @property
    def has_credentials(self) -> bool:
        return self._files.has_credentials

    def connect(
        self,
        url: str | None,
        login: tuple[str, str] | None,
        region: str | None,
        cache_gib: float | None,
        *,
        new: bool,
        take_over: bool = False,
    ) -> str:
        """Test a bucket, then set `archive.s3` and return its value. None keeps a setting.

        With `new` the bucket's folder may be empty. Another home's folder is only read, unless
        `take_over` is set or the key was typed in.
        """
        files = self._files
        config = load_config(self._home.config)
        url = url or config.s3 or files.address().url
        if not url:
            raise LocalFault("This node uses no bucket.", "Name the bucket's URL.")
        Location.parse(url)
        address = BucketAddress(url, config.s3_region if region is None else region)
        credentials = files.credentials() if login is None else Credentials(*login)
        files.trust(config.ca)
        bucket = files.bucket(address, files.key(create=True), credentials)
        writer = bucket.writer()
        is_unmarked = writer is None  # the folder has no marker object, so it has no archive
        is_in_use = bool(files.address().url)
        starts_anew = is_in_use and new  # the former bucket is lost
        takes_over = not is_unmarked and (take_over or files.s3_key_entered.exists())
        # The test writes an object, so it is skipped in another home's folder.
        if writer is None or takes_over or files.is_writer(writer):
            bucket.try_out()
        if is_in_use and is_unmarked and not new:
            raise LocalFault(
                f"The images are in {files.address().url}, and {url} does not have them.",
                "Copy the objects there first, or use --back first. If they are lost, add --new.",
            )
        settings = {"archive.s3": url, "archive.s3_region": address.region}
        cache = config.s3_cache_gib if cache_gib is None else cache_gib
        files.keep_credentials(credentials)
        change_settings(self._home.config, {**settings, "archive.s3_cache_gib": cache})
        if starts_anew:
            files.keep_address(address)
        if takes_over or starts_anew:
            files.needs_comparison = True
        if takes_over or (is_in_use and is_unmarked):
            files.claim(bucket)
            files.needs_comparison = True  # again: a running node may just have finished one
        return url

    def move_back(self) -> None:
        change_settings(self._home.config, {"archive.s3": ""})

    def key(self) -> str:
        """The key as text, created if necessary.

        A lost key is not replaced while there are encrypted backups: the new key would open none of
        them.
        """
        return self._files.key(create=not self._home.encrypted_backups.exists()).text

    def confirm_key(self, typed: str) -> None:
        """Record that the key has been written on paper."""
        key = BucketKey.parse(typed)
        if key.text != self.key():
            raise LocalFault(
                "This is the key of another archive.", "Write down the key that is shown."
            )
        self._files.note_on_paper(key)

    def enter_key(self, typed: str, *, take_over: bool = True) -> None:
        """Take a key from paper. With `take_over`, `connect` then claims the bucket's folder."""
        self._files.enter_key(BucketKey.parse(typed))
        if take_over:
            self._files.note_key_entered()
