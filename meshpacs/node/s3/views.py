"""The results of `meshpacs s3`."""

from meshpacs.common.structs import Frozen


class S3View(Frozen):
    """Where the images are."""

    bucket: str
    """The address of the bucket in use; empty if there is none."""
    wanted: str
    """The value of `archive.s3`. If only this is empty, the images are moving back."""
    uploaded: int
    uploaded_bytes: int
    waiting: int
    """Images that are only on the local disk."""
    waiting_bytes: int
    cached_bytes: int
    cache_limit_bytes: int
    deletions: int
    """Objects that are still to be deleted."""
    lost: int
    """Images that neither the bucket nor the local disk has any more."""
    comparing: bool
    key_saved: bool
    problem: str
    """Why transfers fail at present, with the remedy."""
