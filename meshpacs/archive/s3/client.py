"""`S3Client`: the requests to an object store, by boto3. Threads may share it.

boto3 repeats a request after throttling, a server's error or a broken connection. If a request
for one object still fails, and the store's answer does not say why, a request for another object
tells a fault of that object (`ObjectUnavailable`) from one of the store.
"""

import base64
import hashlib
import os
import secrets
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from itertools import chain
from math import inf
from pathlib import Path
from typing import Any

from meshpacs.archive.s3 import faults
from meshpacs.archive.s3.location import Location
from meshpacs.common.disk import BucketUnavailable, ObjectUnavailable, ObjectUnreadable
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen

CONNECTIONS = 32

CONNECT_S = 5
READ_S = 30

ATTEMPTS = 3

PAUSE_S = 2.0
"""Seconds for which requests fail at once after the store was not reached, to block no threads."""

MARKER = "archive.id"
"""The marker object. Without it the bucket is not the archive's, and no image counts as lost.

It contains the key's fingerprint, a space, and the id of the home that writes to the folder.
Release 0.3.0 wrote only the fingerprint.
"""


class Credentials(Frozen):
    """An S3 access key.

    If it is empty, the credentials of the AWS environment are used, such as the host's role.
    """

    access_key: str = ""
    secret_key: str = ""


def default_authorities() -> str:
    """The CA certificates that boto3 trusts by default, as PEM."""
    with suppress(ImportError, OSError):
        from botocore.httpsession import get_cert_path

        named = os.environ.get("AWS_CA_BUNDLE") or os.environ.get("REQUESTS_CA_BUNDLE")
        return Path(get_cert_path(named or True)).read_text("ascii", "ignore")
    return ""


class S3Client:
    """One folder of a bucket."""

    def __init__(
        self,
        location: Location,
        folder: str,
        region: str,
        login: Credentials,
        trusted: Path | None = None,
    ) -> None:
        """Create the client without sending a request.

        `trusted` is a file of CA certificates that replace those of boto3.

        Raises:
            LocalFault: boto3 is not installed, or refuses the settings.
        """
        try:
            import boto3
            from botocore.config import Config
            from botocore.exceptions import BotoCoreError
        except ImportError:
            raise LocalFault(
                "Images in S3 need the extra `s3`.",
                "Install it (`meshpacs help install`), and restart.",
            ) from None
        config = Config(
            connect_timeout=CONNECT_S,
            read_timeout=READ_S,
            max_pool_connections=CONNECTIONS,
            retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
            # Many stores lack the newer checksums. Content-MD5 and the encryption verify the bytes.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            s3={"addressing_style": "path" if location.endpoint else "auto"},
        )
        try:
            session = boto3.Session(
                login.access_key or None, login.secret_key or None, region_name=region or None
            )
            self._s3 = session.client(
                "s3",
                endpoint_url=location.endpoint or None,
                config=config,
                verify=trusted and str(trusted),
            )
        except (BotoCoreError, ValueError) as error:
            raise LocalFault("The settings of S3 cannot be used: {error}").format(
                error=error
            ) from error
        self._bucket = location.bucket
        self._prefix = f"{location.prefix}{folder}/"
        self._failed: tuple[float, BucketUnavailable] | None = None

    @contextmanager
    def _request(self) -> Iterator[None]:
        from botocore.exceptions import BotoCoreError, ClientError
        from botocore.parsers import ResponseParserError
        from urllib3.exceptions import HTTPError

        if (failed := self._failed) and time.monotonic() < failed[0]:
            raise BucketUnavailable(failed[1].what, failed[1].mend)
        try:
            yield
        except ClientError as error:
            raise faults.refusal(error.response) from error
        except (BotoCoreError, HTTPError, OSError, ResponseParserError, KeyError) as error:
            fault = faults.no_answer(error, self._s3.meta.endpoint_url)
            if not isinstance(fault, faults.Unexplained):
                self._pause(fault)
            raise fault from error

    def _pause(self, fault: BucketUnavailable) -> None:
        self._failed = time.monotonic() + PAUSE_S, fault

    def _at(self, name: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": self._prefix + name}

    def get(self, name: str, start: int, count: int) -> tuple[bytes, int] | None:
        """A range of an object, and the object's size; None if it does not exist."""
        for is_repeated in (False, True):  # the store may have come back just before the marker
            try:
                return self._get(name, start, count)
            except faults.Unexplained as fault:
                if name == MARKER or not self._has_marker():
                    raise
                if is_repeated:
                    raise faults.of_object(fault, ObjectUnreadable) from fault
        raise AssertionError

    def _has_marker(self) -> bool:
        try:
            return self._get(MARKER, 0, 1) is not None
        except faults.Unexplained as fault:
            if not fault.code:
                self._pause(fault)
            raise

    def _get(self, name: str, start: int, count: int) -> tuple[bytes, int] | None:
        try:
            with self._request():
                answer = self._s3.get_object(
                    **self._at(name), Range=f"bytes={start}-{start + count - 1}"
                )
                with answer["Body"]:
                    data = (
                        answer["Body"].read() if answer.get("ContentLength", inf) <= count else None
                    )
        except BucketUnavailable as fault:
            if fault.code == "NoSuchKey":
                return None
            if fault.code == "InvalidRange":  # it is shorter
                return b"", 0
            raise
        if data is None:
            raise BucketUnavailable(
                "The S3 store does not answer with a range.", "Check a proxy in front of it."
            )
        total = answer.get("ContentRange", "").rpartition("/")[2]
        return data, int(total) if total.isdecimal() else len(data)

    def put(self, name: str, parts: Iterable[bytes]) -> None:
        """Write an object from its parts.

        If `parts` raises, no object appears. Every part but the last must have at least 5 MiB.
        """
        try:
            self._put(name, parts)
        except faults.Unexplained as fault:
            if name == MARKER or not fault.code or not self._has_marker():
                raise
            self._put(probe := f"probe-{secrets.token_hex(8)}", [b"probe"])
            with suppress(BucketUnavailable):
                self._delete(probe)
            raise faults.of_object(fault, ObjectUnavailable) from fault

    def _put(self, name: str, parts: Iterable[bytes]) -> None:
        remaining = iter(parts)
        at = self._at(name)
        first, second = next(remaining), next(remaining, None)
        if second is None:
            with self._request():
                self._s3.put_object(**at, **_body(first))
            return
        with self._request():
            at["UploadId"] = self._s3.create_multipart_upload(**at)["UploadId"]
        try:
            done = []
            for number, part in enumerate(chain((first, second), remaining), 1):
                with self._request():
                    answer = self._s3.upload_part(**at, PartNumber=number, **_body(part))
                    done.append({"PartNumber": number, "ETag": answer["ETag"]})
            with self._request():
                self._s3.complete_multipart_upload(**at, MultipartUpload={"Parts": done})
        except BaseException:
            with suppress(BucketUnavailable), self._request():  # else `abort_uploads` does it
                self._s3.abort_multipart_upload(**at)
            raise

    def abort_uploads(self) -> None:
        """Remove the parts of interrupted uploads, which no listing of objects shows."""
        for upload in self._listed("list_multipart_uploads", "", "Uploads"):
            with self._request():
                self._s3.abort_multipart_upload(
                    Bucket=self._bucket, Key=upload["Key"], UploadId=upload["UploadId"]
                )

    def delete(self, name: str) -> None:
        """Remove an object with all its versions. A plain deletion would only hide them."""
        try:
            self._delete(name)
        except faults.Unexplained as fault:
            if fault.code in faults.DENIED or not self._has_marker():
                raise
            raise faults.of_object(fault, ObjectUnavailable) from fault

    def _delete(self, name: str) -> None:
        at = self._at(name)
        versions = []
        try:
            listed = self._listed("list_object_versions", name, "Versions", "DeleteMarkers")
            versions = [
                version.get("VersionId") for version in listed if version["Key"] == at["Key"]
            ]
        except BucketUnavailable as fault:
            if fault.code not in ("NotImplemented", "501"):
                raise
            versions = [None]  # this store has no versions
        for version in versions:
            one = at | ({"VersionId": version} if version else {})
            try:
                with self._request():
                    self._s3.delete_object(**one)
            except BucketUnavailable as fault:
                lock = None
                if fault.code in (*faults.DENIED, "InvalidRequest"):  # of AWS; of MinIO
                    with suppress(BucketUnavailable), self._request():
                        lock = faults.lock(self._s3.head_object(**one))
                if lock is None:
                    raise
                raise lock from fault

    def objects(self) -> Iterator[tuple[str, int, datetime]]:
        """Name, size and time of upload of all objects."""
        for entry in self._listed("list_objects_v2", "", "Contents"):
            yield entry["Key"].removeprefix(self._prefix), entry["Size"], entry["LastModified"]

    def _listed(self, operation: str, name: str, *keys: str) -> Iterator[Any]:
        paginator = self._s3.get_paginator(operation)
        with self._request():
            for page in paginator.paginate(Bucket=self._bucket, Prefix=self._prefix + name):
                for key in keys:
                    yield from page.get(key, ())


def _body(data: bytes) -> dict[str, object]:
    digest = hashlib.md5(data, usedforsecurity=False).digest()
    return {"Body": data, "ContentMD5": base64.b64encode(digest).decode()}
