"""Names the cause of a failed request to S3, from the store's answer or the lack of one."""

import time
from collections.abc import Mapping
from email.utils import mktime_tz, parsedate_tz
from typing import Any
from urllib.parse import urlsplit

from meshpacs.common.authorities import tls_failure, unanswered_http
from meshpacs.common.disk import (
    BucketUnavailable,
    ObjectInColdStorage,
    ObjectLocked,
    ObjectUnavailable,
)
from meshpacs.common.phrases import phrase

DENIED = ("AccessDenied", "403")

FULL = ("QuotaExceeded", "XMinioStorageFull", "XMinioAdminBucketQuotaExceeded")

FULL_WORDS = ("quota is reached", "storage cap exceeded")
"""What Garage and Backblaze B2 say in the message of an `AccessDenied`."""

BUSY = ("SlowDown", "ServiceUnavailable", "503")

MAX_SKEW_S = 15 * 60
"""S3 refuses a signature whose time differs more from its own."""

NEW_CREDENTIALS = phrase("Give the right credentials to `meshpacs s3 move` (`meshpacs help s3`).")

UNLOCK = phrase(
    "Lift its retention or legal hold in the store, or use a bucket without Object Lock."
)


class Unexplained(BucketUnavailable):
    """A fault that may be the store's, or only one object's."""


def refusal(response: Mapping[str, Any]) -> BucketUnavailable:
    """The fault for an error that the store has sent, as boto3 has parsed it."""
    error = response.get("Error", {})
    http = response.get("ResponseMetadata", {})
    code = str(error.get("Code", ""))[:40]
    status = http.get("HTTPStatusCode", 0)
    date = parsedate_tz(http.get("HTTPHeaders", {}).get("date", ""))
    skew_s = abs(mktime_tz(date) - time.time()) if date else 0
    fault = _refusal(code, status, str(error.get("Message", "")).lower(), skew_s)
    fault.code = code
    return fault


def _refusal(code: str, status: int, message: str, skew_s: float) -> BucketUnavailable:
    if code == "RequestTimeTooSkewed" or (code in DENIED and skew_s > MAX_SKEW_S):
        return BucketUnavailable(
            "The clocks of this host and of the S3 store differ by {minutes} minutes."
            if skew_s > 60
            else "The clocks of this host and of the S3 store differ.",
            "Correct the clock that is wrong, preferably with NTP.",
        ).format(minutes=round(skew_s / 60))
    if code in FULL or status == 507 or any(words in message for words in FULL_WORDS):
        return BucketUnavailable(
            "The S3 bucket is full, or has reached its quota.",
            "Raise the quota, or add space to the store.",
        )
    if "cap exceeded" in message:  # Backblaze B2 also limits downloads and requests
        return BucketUnavailable(
            "The S3 account has reached its cap on downloads or requests.",
            "Raise the cap at the provider.",
        )
    if "object lock" in message or "worm protected" in message:
        return ObjectLocked("Object Lock forbids deleting an object in the S3 bucket.", UNLOCK)
    match code:
        case "InvalidObjectState":
            return ObjectInColdStorage(
                "An object is in cold storage, from which S3 does not return it.",
                "Restore it in the store, and remove the lifecycle rule that moves images there.",
            )
        case "InvalidAccessKeyId":
            return BucketUnavailable("The S3 store does not know the access key.", NEW_CREDENTIALS)
        case "SignatureDoesNotMatch":
            return BucketUnavailable("The secret key for S3 is wrong.", NEW_CREDENTIALS)
        case "ExpiredToken":
            return BucketUnavailable("The credentials for S3 have expired.", NEW_CREDENTIALS)
        case "NoSuchBucket":
            return BucketUnavailable(
                "The S3 store has no bucket of this name.", "Create it, or correct the address."
            )
        case "AuthorizationHeaderMalformed" | "PermanentRedirect":
            return BucketUnavailable(
                "The S3 bucket is in another region.",
                "Give its region to `meshpacs s3 move --region`.",
            )
        case _:
            pass
    fault = BucketUnavailable(
        "The S3 store refuses a request with {code!r}.",
        "Check the credentials and their permissions (`meshpacs help s3`)."
        if code in DENIED
        else "Check the bucket, its region, and the store's state.",
    ).format(code=code)
    is_unexplained = code in DENIED or (status >= 500 and status != 501 and code not in BUSY)
    return Unexplained(fault.what, fault.mend) if is_unexplained else fault


def no_answer(error: Exception, endpoint: str) -> BucketUnavailable:
    """The fault for a request that got no complete answer."""
    from botocore import exceptions
    from urllib3.exceptions import ProtocolError

    address = urlsplit(endpoint)
    if failure := tls_failure(error, address.netloc):
        return BucketUnavailable(failure.what, failure.mend)
    if isinstance(error, exceptions.NoCredentialsError):
        return BucketUnavailable("The node has no credentials for S3.", NEW_CREDENTIALS)
    if address.scheme == "http" and isinstance(
        error, ProtocolError | exceptions.ConnectionClosedError
    ):
        dropped = unanswered_http(address.netloc)
        return Unexplained(dropped.what, dropped.mend)
    fault = BucketUnavailable(
        "The S3 store cannot be reached ({name}).",
        "Check the internet connection, archive.s3, and the store's state.",
    ).format(name=type(error).__name__)
    is_unconnected = isinstance(error, exceptions.ConnectionError)
    return fault if is_unconnected else Unexplained(fault.what, fault.mend)


def of_object(fault: Unexplained, kind: type[ObjectUnavailable]) -> ObjectUnavailable:
    """Blame a fault on a single object, after the store has worked for another one."""
    # An object to which access is denied may well be intact.
    is_denied = fault.code in DENIED
    found = ObjectUnavailable(
        "The S3 store fails for one object ({cause}), although it works for others.",
        "Check the object's permissions and encryption settings in the store."
        if is_denied
        else "Check the store's disks and its log.",
    ).format(cause=fault.code or type(fault.__cause__).__name__)
    found = found if is_denied else kind(found.what, found.mend)
    found.code = fault.code
    return found


def lock(head: Mapping[str, Any]) -> ObjectLocked | None:
    """The fault for an object that cannot be deleted, if its headers show a lock."""
    if head.get("ObjectLockLegalHoldStatus") == "ON":
        return ObjectLocked("Object Lock forbids deleting an object in the S3 bucket.", UNLOCK)
    if (until := head.get("ObjectLockRetainUntilDate")) and until.timestamp() > time.time():
        return ObjectLocked(
            "Object Lock forbids deleting an object in the S3 bucket until {date}.", UNLOCK
        ).format(date=until.date().isoformat())
    return None
